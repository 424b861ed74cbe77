//! The errors of a script, with the texts of Valkey. Those of a limit become a [`Stop`].

use std::rc::Rc;

use mlua::{Error, Function, Lua, LuaString, Value};

use crate::budget::Budget;
use crate::reply::encode_error;
use crate::{CHUNK_NAME, Run, Stop};

/// Built-in functions call each other less deeply.
const MAX_BUILTIN_FRAMES: usize = 8;
/// Unwinding takes as long as so many instructions.
const ERROR_STEPS: u64 = 200;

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

pub(crate) fn describe_error(error: &Error, budget: &Budget) -> String {
    let text = match find_cause(error) {
        Error::SyntaxError { message, .. } => {
            return format!("Error compiling script (new function): {message}");
        }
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
    }
}

/// What the script gets of an error that it has caught. Raises a stop again.
pub(crate) fn expose_error(lua: &Lua, error: Value, budget: &Budget) -> mlua::Result<Value> {
    let exposed = match error {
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
    if text.len() > budget.limits.reply_bytes {
        return Err(budget.stop(Stop::Reply));
    }
    Ok(encode_error(&text))
}
