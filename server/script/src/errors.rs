//! The errors of a script, with the texts of Valkey. Those of a limit become a [`Stop`].

use std::fmt;
use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, MultiValue, Value};

use crate::budget::Budget;
use crate::reply::encode_error;
use crate::{CHUNK_NAME, Run, Stop};

/// Built-in functions call each other less deeply.
const MAX_BUILTIN_FRAMES: usize = 8;
/// Unwinding takes as long as so many instructions.
const ERROR_STEPS: u64 = 200;

/// The place in the registry for the value of an [`OwnError`].
const OWN_ERROR_SLOT: &str = "own error";

/// Raised by `error` and `assert`. The interpreter tells its limits only by their texts, which a
/// script could raise, too.
#[derive(Debug)]
struct OwnError;

impl fmt::Display for OwnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("error of the script")
    }
}

impl std::error::Error for OwnError {}

pub(crate) fn build_error(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, (value, level): (Value, Option<f64>)| {
        raise_value(lua, value, level.map_or(1, |it| it as u16))
    })
}

pub(crate) fn build_assert(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|lua, mut values: MultiValue| {
        if !matches!(values.front(), None | Some(Value::Nil | Value::Boolean(false))) {
            return Ok(values);
        }
        values.truncate(2);
        let text = match (values.pop_front(), values.pop_front()) {
            (None, _) => "bad argument #1 to 'assert' (value expected)".to_owned(),
            (_, None | Some(Value::Nil)) => "assertion failed!".to_owned(),
            (_, Some(text)) if is_text(&text) => return raise_value(lua, text, 1),
            (_, Some(other)) => {
                format!("bad argument #2 to 'assert' (string expected, got {})", other.type_name())
            }
        };
        raise_value(lua, Value::String(lua.create_string(text)?), 1)
    })
}

fn is_text(value: &Value) -> bool {
    matches!(value, Value::String(_) | Value::Integer(_) | Value::Number(_))
}

/// A text begins with the position of the caller at `level`, unless that is 0.
fn raise_value(lua: &Lua, mut value: Value, level: u16) -> mlua::Result<MultiValue> {
    if level > 0
        && let Some(text) = lua.coerce_string(value.clone())?
    {
        let position = lua.inspect_stack(level.into(), |frame| {
            Some(format!("{}:{}: ", frame.source().short_src?, frame.current_line()?))
        });
        let text = [position.flatten().unwrap_or_default().as_bytes(), &text.as_bytes()].concat();
        value = Value::String(lua.create_string(text)?);
    }
    lua.set_named_registry_value(OWN_ERROR_SLOT, value)?;
    Err(Error::external(OwnError))
}

/// A function that Valkey has: it ends the script without its writes.
pub(crate) fn build_refusal(
    lua: &Lua,
    run: &Rc<Run>,
    name: &'static str,
) -> mlua::Result<Function> {
    let run = Rc::clone(run);
    lua.create_function(move |_, ()| -> mlua::Result<()> {
        Err(run.budget.stop(Stop::Refused(format!("scripts have no function {name}"))))
    })
}

/// `redis.call` raises the reply of its command.
pub(crate) fn raise_reply(text: String) -> Error {
    Error::external(text)
}

/// An error of a built-in function, at the line that has called it.
pub(crate) fn raise_at_caller(lua: &Lua, text: &str) -> Error {
    Error::runtime(format!("{}:{}: {text}", &CHUNK_NAME[1..], find_line(lua)))
}

/// 1 if a tail call has erased the frame.
fn find_line(lua: &Lua) -> usize {
    let read_line = |level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    };
    (0..MAX_BUILTIN_FRAMES).find_map(read_line).unwrap_or(1)
}

fn find_cause(error: &Error) -> &Error {
    match error {
        Error::CallbackError { cause, .. } => find_cause(cause),
        _ => error,
    }
}

fn lacks_room(error: &Error) -> bool {
    match error {
        Error::BadArgument { cause, .. } => lacks_room(cause),
        _ => matches!(error, Error::StackError),
    }
}

pub(crate) fn describe_error(error: &Error, budget: &Budget) -> String {
    let text = match find_cause(error) {
        Error::SyntaxError { message, .. } => {
            return format!("Error compiling script (new function): {message}");
        }
        Error::ExternalError(reply) => return reply.to_string(),
        cause if lacks_room(cause) => return budget.stop(Stop::Values).to_string(),
        Error::RuntimeError(text) | Error::MemoryError(text) => text.clone(),
        other => other.to_string(),
    };
    let text = text.split("\nstack traceback:").next().unwrap_or_default();
    detect_limit(text.as_bytes(), budget);
    text.to_owned()
}

/// The interpreter reports its own limits as errors with these texts.
fn detect_limit(text: &[u8], budget: &Budget) {
    if text.ends_with(b"not enough memory") {
        budget.stop(Stop::Memory);
    } else if text.ends_with(b"stack overflow") || text == b"error in error handling" {
        budget.stop(Stop::Depth);
    } else if text.ends_with(b"too many results to unpack") {
        budget.stop(Stop::Values);
    }
}

/// What the script gets of an error that it has caught. Raises a stop again.
pub(crate) fn expose_error(lua: &Lua, error: Value, budget: &Budget) -> mlua::Result<Value> {
    let exposed = match error {
        Value::Error(error) if find_cause(&error).downcast_ref::<OwnError>().is_some() => {
            lua.named_registry_value(OWN_ERROR_SLOT)?
        }
        Value::Error(error) => {
            let text = describe_error(&error, budget);
            match find_cause(&error) {
                Error::ExternalError(_) => Value::Table(lua.create_table_from([("err", text)])?),
                _ => Value::String(lua.create_string(text)?),
            }
        }
        Value::String(text) => {
            detect_limit(&text.as_bytes(), budget);
            Value::String(text)
        }
        other => other,
    };
    budget.check_running().and(budget.spend(ERROR_STEPS)).map(|()| exposed)
}

/// Turns an error that ends the script into the text of its reply, while its line is known.
pub(crate) fn build_handler(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Function> {
    let run = Rc::clone(run);
    lua.create_function(move |lua, error: Value| {
        // An error in here would call the handler again.
        let text = describe_failure(lua, error, &run.budget);
        Ok(text.map_err(|error| describe_error(&error, &run.budget)).ok())
    })
}

fn describe_failure(lua: &Lua, error: Value, budget: &Budget) -> mlua::Result<LuaString> {
    let mut text = match expose_error(lua, error, budget)? {
        Value::Table(reply) => match reply.raw_get("err")? {
            Value::String(text) => text.as_bytes().to_vec(),
            _ => b"ERR unknown error".to_vec(),
        },
        Value::String(text) => [b"ERR ", &text.as_bytes()[..]].concat(),
        other => format!("ERR {}", other.to_string()?).into_bytes(),
    };
    text.extend(format!(" script: on {CHUNK_NAME}:{}.", find_line(lua)).bytes());
    lua.create_string(text)
}

/// `error`: from the handler, or from an interpreter that had no room to call it.
pub(crate) fn encode_failure(error: &Value, budget: &Budget) -> mlua::Result<Vec<u8>> {
    let Value::String(text) = error else { return Err(budget.stop(Stop::Depth)) };
    let text = text.as_bytes();
    detect_limit(&text, budget);
    if text.len() > budget.limits().reply_bytes {
        return Err(budget.stop(Stop::Reply));
    }
    Ok(encode_error(&text))
}
