//! The library `string`. The functions whose work memory does not bound are replaced.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;

use mlua::{
    FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, MultiValue, StdLib, Table, Value,
};

use crate::errors::{build_refusal, raise_at_caller};
use crate::pattern::{Capture, Pattern};
use crate::{Run, Stop, joins};

/// A replacement may call `gsub` again, which takes much of the stack.
const MAX_NESTED_CALLS: u32 = 8;
const MATCH_STEPS: u64 = 16;

/// The text, the pattern, and a number: the position at which the search begins.
type Query = (LuaString, LuaString, Option<f64>);

struct Strings {
    run: Rc<Run>,
    nested_calls: Cell<u32>,
}

pub(crate) fn open_library(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    lua.load_std_libs(StdLib::STRING)?;
    let library: Table = lua.globals().raw_get("string")?;
    let strings = Rc::new(Strings { run: Rc::clone(run), nested_calls: Cell::new(0) });
    library.raw_set("find", strings.bind(lua, Strings::find)?)?;
    library.raw_set("match", strings.bind(lua, Strings::find_captures)?)?;
    library.raw_set("gmatch", strings.bind(lua, Strings::iterate)?)?;
    library.raw_set("gsub", strings.bind(lua, Strings::substitute)?)?;
    library.raw_set("rep", strings.bind(lua, Strings::repeat)?)?;
    library.raw_set("gfind", library.raw_get::<Function>("gmatch")?)?;
    library.raw_set("dump", build_refusal(lua, run, "string.dump")?)?;
    joins::replace_in_strings(lua, &library, run)?;
    Ok(library)
}

/// Positions count from 1, or backward from -1.
fn to_offset(position: Option<f64>, len: usize) -> usize {
    let position = position.unwrap_or(1.0).trunc();
    let offset = if position < 0.0 { len as f64 + position } else { position - 1.0 };
    (offset as usize).min(len)
}

impl Strings {
    fn bind<A: FromLuaMulti + 'static, R: IntoLuaMulti + 'static>(
        self: &Rc<Self>,
        lua: &Lua,
        function: fn(&Rc<Self>, &Lua, A) -> mlua::Result<R>,
    ) -> mlua::Result<Function> {
        let strings = Rc::clone(self);
        lua.create_function(move |lua, arguments| function(&strings, lua, arguments))
    }

    fn repeat(
        self: &Rc<Self>,
        lua: &Lua,
        (text, count): (LuaString, f64),
    ) -> mlua::Result<LuaString> {
        let text = text.as_bytes();
        let bytes = text.len().saturating_mul(count as usize);
        self.run.budget.check_size(bytes)?;
        self.run.budget.spend_on_bytes(bytes)?;
        lua.create_string(text.repeat(bytes.min(count as usize)))
    }

    /// Also returns whether the pattern matches only at the start.
    fn parse_anchored(&self, lua: &Lua, text: &LuaString) -> mlua::Result<(Pattern, bool)> {
        let text = &text.as_bytes()[..];
        let rest = text.strip_prefix(b"^");
        Ok((Pattern::parse(lua, rest.unwrap_or(text), &self.run.budget)?, rest.is_some()))
    }

    fn search(&self, lua: &Lua, query: &Query) -> mlua::Result<(Pattern, Option<Range<usize>>)> {
        let (text, (mut pattern, is_anchored)) =
            (query.0.as_bytes(), self.parse_anchored(lua, &query.1)?);
        let start = to_offset(query.2, text.len());
        let last = if is_anchored { start } else { text.len() };
        pattern.find(&text, start..last + 1, &self.run.budget).map(|found| (pattern, found))
    }

    fn search_plain(&self, query: &Query) -> mlua::Result<Option<Range<usize>>> {
        let (text, part) = (query.0.as_bytes(), query.1.as_bytes());
        let start = to_offset(query.2, text.len());
        let skipped = memchr::memmem::find(&text[start..], &part);
        self.run.budget.spend_on_bytes(skipped.unwrap_or(text.len() - start) + part.len())?;
        Ok(skipped.map(|skipped| start + skipped..start + skipped + part.len()))
    }

    fn find(
        self: &Rc<Self>,
        lua: &Lua,
        (text, pattern, start, is_plain): (LuaString, LuaString, Option<f64>, bool),
    ) -> mlua::Result<MultiValue> {
        let is_plain = is_plain || !pattern.as_bytes().iter().any(|it| b"^$*+?.([%-".contains(it));
        let query = (text, pattern, start);
        let (pattern, found) = match is_plain {
            true => (Pattern::default(), self.search_plain(&query)?),
            false => self.search(lua, &query)?,
        };
        let Some(found) = found else { return Value::Nil.into_lua_multi(lua) };
        let captures = self.to_values(lua, &query.0.as_bytes(), &pattern.captures)?;
        (found.start + 1, found.end, captures).into_lua_multi(lua)
    }

    fn find_captures(self: &Rc<Self>, lua: &Lua, query: Query) -> mlua::Result<MultiValue> {
        match self.search(lua, &query)? {
            (pattern, Some(found)) => {
                self.to_values(lua, &query.0.as_bytes(), &list_captures(&pattern, found))
            }
            (_, None) => Value::Nil.into_lua_multi(lua),
        }
    }

    /// The iterator gets both strings as bound arguments, so that they stay in the interpreter's memory.
    fn iterate(self: &Rc<Self>, lua: &Lua, both: (LuaString, LuaString)) -> mlua::Result<Function> {
        let (strings, start) = (Rc::clone(self), Cell::new(0));
        let next = lua.create_function(move |lua, (text, pattern): (LuaString, LuaString)| {
            let (text, budget) = (text.as_bytes(), &strings.run.budget);
            let mut pattern = Pattern::parse(lua, &pattern.as_bytes(), budget)?;
            let Some(found) = pattern.find(&text, start.get()..text.len() + 1, budget)? else {
                return Ok(MultiValue::new());
            };
            start.set(found.end + usize::from(found.is_empty()));
            strings.to_values(lua, &text, &list_captures(&pattern, found))
        })?;
        next.bind(both)
    }

    fn to_values(&self, lua: &Lua, text: &[u8], captures: &[Capture]) -> mlua::Result<MultiValue> {
        let to_value = |Capture { range, is_position }: &Capture| {
            self.run.budget.spend(MATCH_STEPS).and(self.run.budget.spend_on_bytes(range.len()))?;
            match is_position {
                true => Ok(Value::Number((range.start + 1) as f64)),
                false => lua.create_string(&text[range.clone()]).map(Value::String),
            }
        };
        captures.iter().map(to_value).collect()
    }

    fn substitute(
        self: &Rc<Self>,
        lua: &Lua,
        (text, pattern, replacement, max): (LuaString, LuaString, Value, Option<f64>),
    ) -> mlua::Result<(LuaString, usize)> {
        let (text, (mut pattern, is_anchored)) =
            (text.as_bytes(), self.parse_anchored(lua, &pattern)?);
        let last_start = if is_anchored { 0 } else { text.len() };
        let (mut out, mut count, mut copied, mut start) = (Vec::new(), 0, 0, 0);
        while max.is_none_or(|max| count < max as usize)
            && let Some(found) = pattern.find(&text, start..last_start + 1, &self.run.budget)?
        {
            self.run.budget.spend(MATCH_STEPS)?;
            self.run.budget.append(&text[copied..found.start], &mut out)?;
            let (whole, captures) = (&text[found.clone()], list_captures(&pattern, found.clone()));
            let values = self.to_values(lua, &text, &captures)?;
            self.append_replacement(lua, &replacement, (whole, values), &mut out)?;
            (count, copied, start) =
                (count + 1, found.end, found.end + usize::from(found.is_empty()));
        }
        self.run.budget.append(&text[copied..], &mut out)?;
        Ok((lua.create_string(out)?, count))
    }

    fn append_replacement(
        &self,
        lua: &Lua,
        replacement: &Value,
        (whole, captures): (&[u8], MultiValue),
        out: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        let chosen = match replacement {
            Value::Table(table) => self.call_nested(|| table.get(captures.front()))?,
            Value::Function(function) => self.call_nested(|| function.call(captures))?,
            template => {
                let template = to_replacement(lua, template)?;
                return self.append_template(lua, &template.as_bytes(), (whole, captures), out);
            }
        };
        match chosen {
            Value::Nil | Value::Boolean(false) => self.run.budget.append(whole, out),
            _ => self.run.budget.append(&to_replacement(lua, &chosen)?.as_bytes(), out),
        }
    }

    fn append_template(
        &self,
        lua: &Lua,
        mut template: &[u8],
        (whole, captures): (&[u8], MultiValue),
        out: &mut Vec<u8>,
    ) -> mlua::Result<()> {
        while let Some(at) = memchr::memchr(b'%', template) {
            self.run.budget.append(&template[..at], out)?;
            match template.get(at + 1).copied().unwrap_or(0) {
                b'0' => self.run.budget.append(whole, out)?,
                digit @ b'1'..=b'9' => {
                    let capture = captures.get(usize::from(digit - b'1'));
                    let capture =
                        capture.ok_or_else(|| raise_at_caller(lua, "invalid capture index"))?;
                    self.run.budget.append(&to_replacement(lua, capture)?.as_bytes(), out)?;
                }
                byte => self.run.budget.append(&[byte], out)?,
            }
            template = template.get(at + 2..).unwrap_or_default();
        }
        self.run.budget.append(template, out)
    }

    fn call_nested(&self, call: impl FnOnce() -> mlua::Result<Value>) -> mlua::Result<Value> {
        if self.nested_calls.get() == MAX_NESTED_CALLS {
            return Err(self.run.budget.stop(Stop::Depth));
        }
        self.nested_calls.update(|calls| calls + 1);
        let result = call();
        self.nested_calls.update(|calls| calls - 1);
        result
    }
}

/// A pattern without captures captures its whole match.
fn list_captures(pattern: &Pattern, range: Range<usize>) -> Vec<Capture> {
    match pattern.captures.is_empty() {
        true => vec![Capture { range, is_position: false }],
        false => pattern.captures.clone(),
    }
}

fn to_replacement(lua: &Lua, value: &Value) -> mlua::Result<LuaString> {
    let describe = || format!("invalid replacement value (a {})", value.type_name());
    lua.coerce_string(value.clone())?.ok_or_else(|| raise_at_caller(lua, &describe()))
}
