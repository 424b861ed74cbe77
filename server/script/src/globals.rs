//! The global names of a script. Each is built at its first use, because most scripts need few.
//!
//! Scripts share the functions, which they cannot change, and get their own copy of each table.

use std::cell::Cell;
use std::rc::Rc;

use mlua::{FromLua, Function, Lua, LuaString, StdLib, Table, Value};

use crate::budget::Budget;
use crate::errors::{build_assert, build_error, describe_error, expose_error, raise_at_caller};
use crate::{Run, Script, Stop, commands, joins, strings};

/// The functions of the base library that reach nothing outside, and whose work is bounded by memory.
const PLAIN_NAMES: &str = "_VERSION getmetatable ipairs next pairs rawequal rawget rawset \
                           select setmetatable tonumber tostring type";
/// Valkey has these; the last three if it is configured so.
const MISSING_FUNCTIONS: &str = "load loadstring getfenv setfenv newproxy";
const MISSING_LIBRARIES: &str = "bit cjson cmsgpack coroutine os struct";
/// Lua stores equal strings once, so the true count would tell a script which ones earlier scripts have used.
const REPORTED_KIB: f64 = 1.0;

// Each chunk gets the functions `spend` and `expose`, and sees the whole interpreter.
const PCALL: &str = "local _, expose = ...
    local function finish(is_ok, ...)
        if is_ok then return true, ... end
        local error = expose((...))
        return false, type(error) == 'table' and rawget(error, 'err') or error
    end
    return function(...) return finish(pcall(...)) end";
/// The real one would run the handler of a stop, and without the hook that counts instructions.
const XPCALL: &str = "local _, expose = ...
    local function finish(handler, is_ok, ...)
        if is_ok then return true, ... end
        return false, (handler(expose((...))))
    end
    return function(body, handler) return finish(handler, pcall(body)) end";
/// Far indexes overflow an integer in the real one.
const UNPACK: &str = "local spend = ...
    return function(list, first, last)
        if type(list) == 'table' then
            spend((tonumber(first) or 1) / 8)
            spend((tonumber(last) or #list) / 8)
        end
        return unpack(list, first, last)
    end";
/// A few elements can make a list seem as long as 2^31.
const TABLE: &str = "local spend = ...
    local function pay_shift(list, at)
        if type(list) == 'table' and tonumber(at) then spend(#list - at) end
    end
    return {
        getn = table.getn, setn = table.setn, maxn = table.maxn,
        foreach = function(list, visit)
            for key, value in next, list do
                local result = visit(key, value)
                if result ~= nil then return result end
            end
        end,
        foreachi = function(list, visit)
            for at = 1, #list do
                local result = visit(at, rawget(list, at))
                if result ~= nil then return result end
            end
        end,
        insert = function(list, ...)
            if select('#', ...) > 1 then pay_shift(list, ...) end
            table.insert(list, ...)
        end,
        remove = function(list, at) pay_shift(list, at) return table.remove(list, at) end,
        sort = function(list, is_less)
            table.sort(list, function(a, b)
                if is_less then return (is_less(a, b)) end
                return a < b
            end)
        end,
    }";

/// The largest library is `math`.
const LIBRARY_MEMBERS: usize = 32;
/// The place in the registry for the library `string` of the running script.
const STRINGS_SLOT: &str = "strings";

pub(crate) struct Globals {
    /// The metatable of the globals of each script, and of strings until it has their library.
    rules: Table,
}

impl Globals {
    pub fn new(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Self> {
        let shared = Shared {
            run: Rc::clone(run),
            values: lua.create_table()?,
            find_member: commands::build_index(lua, run)?,
        };
        let index =
            lua.create_function(move |lua, (owner, name): (Value, LuaString)| match owner {
                Value::Table(globals) => {
                    let value = shared.build_global(lua, &globals, &name.to_string_lossy())?;
                    globals.raw_set(name, &value).map(|()| value)
                }
                _ => shared.open_strings(lua)?.raw_get(name),
            })?;
        let refuse = lua.create_function(|lua, ()| -> mlua::Result<()> {
            Err(raise_at_caller(lua, "Attempt to modify a readonly table"))
        })?;
        let rules = lua.create_table_from([("__index", index), ("__newindex", refuse)])?;
        rules.raw_set("__metatable", false).map(|()| Globals { rules })
    }

    pub fn build_table(
        &self,
        lua: &Lua,
        script: &Script<'_>,
        budget: &Budget,
    ) -> mlua::Result<Table> {
        let globals = lua.create_table_with_capacity(0, 4)?;
        for (name, strings) in [("KEYS", script.keys), ("ARGV", script.arguments)] {
            let list = lua.create_table_with_capacity(strings.len(), 0)?;
            for bytes in strings {
                // Lua hashes only 32 bytes of a string, and compares it with all that agree in those.
                budget.spend_on_bytes(bytes.len())?;
                list.raw_push(lua.create_string(bytes)?)?;
            }
            globals.raw_set(name, list)?;
        }
        lua.set_type_metatable::<LuaString>(Some(self.rules.clone()));
        globals.set_metatable(Some(self.rules.clone())).map(|()| globals)
    }
}

/// What an interpreter has built for its scripts so far. No script gets one of these tables.
struct Shared {
    run: Rc<Run>,
    /// By global name.
    values: Table,
    find_member: Function,
}

impl Shared {
    fn build_global(&self, lua: &Lua, globals: &Table, name: &str) -> mlua::Result<Value> {
        self.run.budget.spend_on_bytes(name.len())?;
        match name {
            "_G" => Ok(Value::Table(globals.clone())),
            "redis" | "server" => {
                let library = lua.create_table()?;
                library.set_metatable(Some(
                    lua.create_table_from([("__index", &self.find_member)])?,
                ))?;
                Ok(Value::Table(library))
            }
            "string" => self.open_strings(lua).map(Value::Table),
            _ => self.copy_value(lua, name),
        }
    }

    fn copy_value(&self, lua: &Lua, name: &str) -> mlua::Result<Value> {
        let mut value: Value = self.values.raw_get(name)?;
        if value.is_nil() {
            value = build_value(lua, name, &self.run)?;
            self.values.raw_set(name, &value)?;
        }
        let Value::Table(library) = value else { return Ok(value) };
        let copy = lua.create_table_with_capacity(0, LIBRARY_MEMBERS)?;
        library.for_each(|name: Value, member: Value| copy.raw_set(name, member))?;
        Ok(Value::Table(copy))
    }

    fn open_strings(&self, lua: &Lua) -> mlua::Result<Table> {
        if self.run.has_strings.replace(true) {
            return lua.named_registry_value(STRINGS_SLOT);
        }
        let open = || {
            let library: Table = lua.unpack(self.copy_value(lua, "string")?)?;
            lua.set_type_metatable::<LuaString>(Some(
                lua.create_table_from([("__index", &library)])?,
            ));
            lua.set_named_registry_value(STRINGS_SLOT, &library).map(|()| library)
        };
        // After a failure halfway, strings could have the unbounded functions as their methods.
        open().map_err(|error| {
            describe_error(&error, &self.run.budget);
            self.run.budget.stop(Stop::Depth)
        })
    }
}

fn build_value(lua: &Lua, name: &str, run: &Rc<Run>) -> mlua::Result<Value> {
    let is_among = |names: &str| names.split(' ').any(|known| known == name);
    match name {
        "string" => strings::open_library(lua, run).map(Value::Table),
        "math" => open_math(lua, run).map(Value::Table),
        "table" => open_tables(lua, run).map(Value::Table),
        "error" => build_error(lua).map(Value::Function),
        "assert" => build_assert(lua).map(Value::Function),
        "collectgarbage" => build_collector(lua).map(Value::Function),
        "gcinfo" => lua.create_function(|_, ()| Ok(REPORTED_KIB)).map(Value::Function),
        "pcall" => run_builtin(lua, PCALL, run),
        "xpcall" => run_builtin(lua, XPCALL, run),
        "unpack" => run_builtin(lua, UNPACK, run),
        _ if is_among(PLAIN_NAMES) => lua.globals().raw_get(name),
        _ if is_among(MISSING_LIBRARIES) => {
            Err(run.budget.stop(Stop::Refused(format!("scripts have no library {name}"))))
        }
        _ if is_among(MISSING_FUNCTIONS) => {
            Err(run.budget.stop(Stop::Refused(format!("scripts have no function {name}"))))
        }
        _ => {
            let text =
                format!("Script attempted to access nonexistent global variable '{name:.64}'");
            Err(raise_at_caller(lua, &text))
        }
    }
}

/// Nothing is freed before the end of the script.
fn build_collector(lua: &Lua) -> mlua::Result<Function> {
    lua.create_function(|_, action: Value| {
        Ok(match action.as_string().map(LuaString::as_bytes).as_deref() {
            Some(b"count") => Value::Number(REPORTED_KIB),
            Some(b"step") => Value::Boolean(true),
            _ => Value::Number(0.0),
        })
    })
}

fn run_builtin<T: FromLua>(lua: &Lua, source: &str, run: &Rc<Run>) -> mlua::Result<T> {
    let (payer, catcher) = (Rc::clone(run), Rc::clone(run));
    // The cast saturates, and `min` turns NaN into the maximum.
    let spend = move |_: &Lua, steps: f64| payer.budget.spend(steps.abs().min(f64::MAX) as u64);
    let expose = move |lua: &Lua, error| expose_error(lua, error, &catcher.budget);
    let helpers = (lua.create_function(spend)?, lua.create_function(expose)?);
    lua.load(source).set_name("=builtin").call(helpers)
}

fn open_tables(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    lua.load_std_libs(StdLib::TABLE)?;
    let library: Table = run_builtin(lua, TABLE, run)?;
    library.raw_set("concat", joins::build_concat(lua, run)?).map(|()| library)
}

/// The real generator has one state for the whole process.
fn open_math(lua: &Lua, run: &Rc<Run>) -> mlua::Result<Table> {
    lua.load_std_libs(StdLib::MATH)?;
    let math: Table = lua.globals().raw_get("math")?;
    let (seeded, run) = (Rc::clone(run), Rc::clone(run));
    let set_seed = move |_: &Lua, seed: f64| {
        seeded.random.set(seed.to_bits());
        Ok(())
    };
    let random = move |lua: &Lua, bounds: (Option<f64>, Option<f64>)| {
        let share = draw_share(&run.random);
        let (low, high) = match bounds {
            (None, _) => return Ok(share),
            (Some(high), None) => (1.0, high.trunc()),
            (Some(low), Some(high)) => (low.trunc(), high.trunc()),
        };
        match low <= high {
            true => Ok(low + (share * (high - low + 1.0)).floor()),
            false => Err(raise_at_caller(lua, "bad argument to 'random' (interval is empty)")),
        }
    };
    math.raw_set("randomseed", lua.create_function(set_seed)?)?;
    math.raw_set("random", lua.create_function(random)?)?;
    Ok(math)
}

/// From 0 to below 1.
fn draw_share(state: &Cell<u64>) -> f64 {
    let digest = sha1_smol::Sha1::from(state.get().to_le_bytes()).digest().bytes();
    state.set(u64::from_le_bytes(digest.first_chunk().copied().unwrap_or_default()));
    (state.get() >> 11) as f64 / (1_u64 << 53) as f64
}
