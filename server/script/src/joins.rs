//! The functions that build a long string. Those of Lua intern it in pieces of 8 KiB, and compare
//! each piece with all similar ones, in one call that no limit can interrupt.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::budget::Budget;
use crate::errors::{describe_error, raise_at_caller};
use crate::{Run, Stop};

/// Leaves the interpreter room for the references that `format` itself needs.
const MAX_FORMAT_VALUES: usize = 7900;
const CONVERSION_STEPS: u64 = 16;

type Change = fn(&mut [u8]);

pub(crate) fn replace_in_strings(lua: &Lua, library: &Table, run: &Rc<Run>) -> mlua::Result<()> {
    let changes: [(_, Change); 3] = [
        ("upper", <[u8]>::make_ascii_uppercase),
        ("lower", <[u8]>::make_ascii_lowercase),
        ("reverse", <[u8]>::reverse),
    ];
    for (name, change) in changes {
        let run = Rc::clone(run);
        let function = lua.create_function(move |lua, text: LuaString| {
            let mut out = Vec::new();
            run.budget.append(&text.as_bytes(), &mut out)?;
            change(&mut out);
            lua.create_string(out)
        })?;
        library.raw_set(name, function)?;
    }
    let (run, convert): (_, Function) = (Rc::clone(run), library.raw_get("format")?);
    let format = lua.create_function(move |lua, (pattern, values): (LuaString, MultiValue)| {
        if values.len() > MAX_FORMAT_VALUES {
            return Err(run.budget.stop(Stop::Values));
        }
        format_values(lua, &pattern.as_bytes(), values, &convert, &run.budget)
    })?;
    library.raw_set("format", format)
}

/// `convert`: the real function, which gets one value at a time.
fn format_values(
    lua: &Lua,
    mut pattern: &[u8],
    values: MultiValue,
    convert: &Function,
    budget: &Budget,
) -> mlua::Result<LuaString> {
    let (mut out, mut values, mut position) = (Vec::new(), values.into_iter(), 1);
    while let Some(at) = memchr::memchr(b'%', pattern) {
        budget.append(&pattern[..at], &mut out)?;
        let flags = pattern[at + 1..].iter().take_while(|it| b"-+ #.0123456789".contains(it));
        let end = pattern.len().min(at + flags.count() + 2);
        let conversion = &pattern[at..end];
        pattern = &pattern[end..];
        if conversion == b"%%" {
            budget.append(b"%", &mut out)?;
            continue;
        }
        budget.spend(CONVERSION_STEPS)?;
        position += 1;
        let argument = format!("#{position} to 'format'");
        let Some(value) = values.next() else {
            return Err(raise_at_caller(lua, &format!("bad argument {argument} (no value)")));
        };
        if conversion.ends_with(b"q")
            && let Some(text) = lua.coerce_string(value.clone())?
        {
            append_quoted(&text.as_bytes(), &mut out, budget)?;
            continue;
        }
        let text: LuaString =
            convert.call((lua.create_string(conversion)?, value)).map_err(|error| {
                let text = describe_error(&error, budget).replace("#2 to '?'", &argument);
                raise_at_caller(lua, &text)
            })?;
        budget.append(&text.as_bytes(), &mut out)?;
    }
    budget.append(pattern, &mut out)?;
    lua.create_string(out)
}

fn append_quoted(text: &[u8], out: &mut Vec<u8>, budget: &Budget) -> mlua::Result<()> {
    out.push(b'"');
    for part in text.split_inclusive(|byte| b"\"\\\n\r\0".contains(byte)) {
        let Some((last, plain)) = part.split_last() else { continue };
        budget.append(plain, out)?;
        match last {
            b'"' | b'\\' | b'\n' => out.extend([b'\\', *last]),
            b'\r' => out.extend(b"\\r"),
            0 => out.extend(b"\\000"),
            _ => out.push(*last),
        }
    }
    budget.append(b"\"", out)
}

/// `table.concat`.
pub(crate) fn build_concat(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Function> {
    type Arguments = (Table, Option<LuaString>, Option<f64>, Option<f64>);
    let run = Rc::clone(run);
    lua.create_function(move |lua, (list, separator, first, last): Arguments| {
        let first = first.map_or(1, |it| it as i64);
        let last = last.map_or(list.raw_len() as i64, |it| it as i64);
        let (separator, mut out) = (separator.as_ref().map(LuaString::as_bytes), Vec::new());
        for at in first..=last {
            let value: Value = list.raw_get(at)?;
            let kind = value.type_name();
            let Some(text) = lua.coerce_string(value)? else {
                let text = format!("invalid value ({kind}) at index {at} in table for 'concat'");
                return Err(raise_at_caller(lua, &text));
            };
            if let Some(separator) = separator.as_ref().filter(|_| at > first) {
                run.budget.append(separator, &mut out)?;
            }
            run.budget.append(&text.as_bytes(), &mut out)?;
        }
        lua.create_string(out)
    })
}
