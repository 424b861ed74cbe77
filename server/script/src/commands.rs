//! The library `redis`: passes commands to the host, and turns their replies into values.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::budget::Budget;
use crate::errors::{build_refusal, raise_reply};
use crate::reply::format_number;
use crate::{Run, Stop, compute_sha};

/// The work of a command besides its bytes, and that of each argument and part of its reply.
const COMMAND_STEPS: u64 = 100;
const PART_STEPS: u64 = 8;
/// As INFO reports it, and with one byte per part.
const VERSION: (&str, f64) = ("7.2.0", 7.0 * 65_536.0 + 2.0 * 256.0);
const REPL_ALL: f64 = 3.0;

/// The function that gives a script's table `redis` each member at its first use.
pub(crate) fn build_index(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Function> {
    let (run, members) = (Rc::clone(run), lua.create_table()?);
    lua.create_function(move |lua, (library, name): (Table, LuaString)| {
        let mut member: Value = members.raw_get(&name)?;
        if member.is_nil() {
            member = build_member(lua, &name.as_bytes(), &run)?;
            members.raw_set(&name, &member)?;
        }
        library.raw_set(&name, &member).map(|()| member)
    })
}

/// Never a table.
fn build_member(lua: &Lua, name: &[u8], run: &Rc<Run>) -> mlua::Result<Value> {
    Ok(match name {
        b"LOG_DEBUG" | b"REPL_NONE" => Value::Number(0.0),
        b"LOG_VERBOSE" | b"REPL_AOF" => Value::Number(1.0),
        b"LOG_NOTICE" | b"REPL_REPLICA" | b"REPL_SLAVE" => Value::Number(2.0),
        b"LOG_WARNING" => Value::Number(3.0),
        b"REPL_ALL" => Value::Number(REPL_ALL),
        b"SERVER_NAME" => Value::String(lua.create_string("coronet")?),
        b"REDIS_VERSION" | b"VALKEY_VERSION" => Value::String(lua.create_string(VERSION.0)?),
        b"REDIS_VERSION_NUM" | b"VALKEY_VERSION_NUM" => Value::Number(VERSION.1),
        name => build_function(lua, name, run).transpose()?.map_or(Value::Nil, Value::Function),
    })
}

fn build_function(lua: &Lua, name: &[u8], run: &Rc<Run>) -> Option<mlua::Result<Function>> {
    let run = Rc::clone(run);
    Some(match name {
        b"call" => {
            lua.create_function(move |lua, words| call(lua, words, &run)?.map_err(raise_reply))
        }
        b"pcall" => lua.create_function(move |lua, words| {
            call(lua, words, &run)?.or_else(|text| wrap_text(lua, "err", text.as_bytes()))
        }),
        b"status_reply" => {
            lua.create_function(|lua, it: LuaString| wrap_text(lua, "ok", &it.as_bytes()))
        }
        b"error_reply" => lua.create_function(|lua, text: LuaString| {
            let text = &text.as_bytes()[..];
            let text = text.strip_prefix(b"-").unwrap_or(text);
            let kind: &[u8] = if text.contains(&b' ') { b"" } else { b"ERR " };
            wrap_text(lua, "err", &[kind, text].concat())
        }),
        b"sha1hex" => lua.create_function(move |lua, text: Value| {
            // As in Valkey, the `false` of an absent key counts as an empty string.
            let text = lua.coerce_string(text)?.map(|it| it.as_bytes());
            let text = text.as_deref().unwrap_or_default();
            run.budget.spend(text.len() as u64 / 2).map(|()| compute_sha(text))
        }),
        b"replicate_commands" => lua.create_function(|_, ()| Ok(true)),
        // A script could fill the node's log.
        b"log" | b"debug" => lua.create_function(|_, ()| Ok(())),
        b"breakpoint" => lua.create_function(|_, ()| Ok(false)),
        b"acl_check_cmd" => build_refusal(lua, &run, "redis.acl_check_cmd"),
        b"set_repl" => lua.create_function(move |_, targets: f64| match targets == REPL_ALL {
            true => Ok(()),
            false => Err(run.budget.stop(Stop::Refused("all writes are replicated".into()))),
        }),
        b"setresp" => lua.create_function(move |_, version: u8| match version {
            2 => Ok(()),
            _ => Err(run.budget.stop(Stop::Refused("commands reply to scripts in RESP2".into()))),
        }),
        _ => return None,
    })
}

fn wrap_text(lua: &Lua, field: &str, text: &[u8]) -> mlua::Result<Value> {
    lua.create_table_from([(field, lua.create_string(text)?)]).map(Value::Table)
}

/// The inner error is that of the command.
fn call(lua: &Lua, values: MultiValue, run: &Run) -> mlua::Result<Result<Value, String>> {
    let budget = &run.budget;
    budget.spend(COMMAND_STEPS + PART_STEPS * values.len() as u64)?;
    let (mut words, mut bytes) = (Vec::with_capacity(values.len()), 0);
    for value in values {
        let word = match value {
            Value::String(text) => text.as_bytes().to_vec(),
            Value::Integer(number) => format_number(number as f64).into_bytes(),
            Value::Number(number) => format_number(number).into_bytes(),
            _ => return Ok(Err("ERR Command arguments must be strings or integers".to_owned())),
        };
        bytes += word.len();
        budget.check_size(bytes).and(budget.spend_on_bytes(word.len()))?;
        words.push(word);
    }
    if words.is_empty() {
        return Ok(Err("ERR Please specify at least one argument for this call".to_owned()));
    }
    let reply = run.host.borrow_mut().as_mut().map_or(Ok(Vec::new()), |host| host(&words));
    let reply = reply.map_err(|text| budget.stop(Stop::Refused(text)))?;
    budget.spend_on_bytes(reply.len())?;
    match reply.strip_prefix(b"-") {
        Some(text) => Ok(Err(String::from_utf8_lossy(text.trim_ascii_end()).into_owned())),
        None => read_reply(lua, &mut &reply[..], budget).map(Ok),
    }
}

fn read_reply(lua: &Lua, rest: &mut &[u8], budget: &Budget) -> mlua::Result<Value> {
    let malformed = || mlua::Error::runtime("the reply of a command is malformed: report this bug");
    budget.spend(PART_STEPS)?;
    let end = rest.iter().position(|byte| *byte == b'\n').ok_or_else(malformed)?;
    let Some([kind, text @ .., _, _]) = rest.split_off(..end + 1) else { return Err(malformed()) };
    let number = str::from_utf8(text).ok().and_then(|digits| digits.parse::<i64>().ok());
    match (kind, number) {
        (b'+', _) => wrap_text(lua, "ok", text),
        (b':', Some(number)) => Ok(Value::Number(number as f64)),
        (b'$' | b'*', Some(..0)) => Ok(Value::Boolean(false)),
        (b'$', Some(len)) => match rest.split_off(..len as usize + 2) {
            Some([bytes @ .., _, _]) => lua.create_string(bytes).map(Value::String),
            _ => Err(malformed()),
        },
        (b'*', Some(len)) => {
            let list = lua.create_table_with_capacity(len as usize, 0)?;
            (1..=len).try_for_each(|at| list.raw_set(at, read_reply(lua, rest, budget)?))?;
            Ok(Value::Table(list))
        }
        _ => Err(malformed()),
    }
}
