//! Runs one Lua script of a Redis client within limits. Decision 0092 has the reasons.
//!
//! The runs of a [`Sandbox`] share an interpreter, which never collects garbage. A script sees only
//! what `globals` builds for it, and its key only through its [`Host`] (`commands`). It pays for its work
//! from a `budget`, also for that of `strings`, their `pattern`s and `joins`. `reply` encodes what it returns.
//!
//! Invariants: after a [`Stop`] no further instruction of the script runs; `pcall` cannot catch it.
//! No table that one script can reach is reachable for another.

mod budget;
mod commands;
mod errors;
mod globals;
mod joins;
mod pattern;
mod reply;
mod strings;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Value};

use budget::Budget;
pub use budget::{CpuClock, Limits, Stop};

/// The name of the script in errors, as in Valkey.
const CHUNK_NAME: &str = "@user_script";
/// An interpreter with more memory, most of it garbage, runs no further script.
const MAX_REUSED_BYTES: usize = 128 << 10;

#[derive(Debug, Clone, Copy, Default)]
pub struct Script<'a> {
    pub source: &'a [u8],
    pub keys: &'a [&'a [u8]],
    pub arguments: &'a [&'a [u8]],
    /// The protocol of the reply. Commands always reply in RESP2.
    pub is_resp3: bool,
    /// Only compile the text, and reply with its SHA-1.
    pub is_check: bool,
    /// Of `math.random`.
    pub seed: u64,
}

/// Executes a command, and returns its reply in RESP2. An error [stops](Stop::Refused) the script.
pub type Host = Box<dyn FnMut(&[Vec<u8>]) -> Result<Vec<u8>, String>>;

#[derive(Debug)]
pub struct Outcome {
    /// Encoded for the client; may be an error of the script.
    pub reply: Result<Vec<u8>, Stop>,
    pub steps: u64,
    pub memory_bytes: usize,
    /// 0 without a clock.
    pub cpu_micros: u64,
}

/// What the functions of one run share.
struct Run {
    budget: Budget,
    host: RefCell<Host>,
    seed: u64,
    /// The script has got a table of which the interpreter has only one.
    has_shared_table: Cell<bool>,
}

/// Runs scripts one after the other. A new interpreter for each would double the time of a short one.
#[derive(Debug, Default)]
pub struct Sandbox {
    spare: RefCell<Option<Lua>>,
}

impl Sandbox {
    pub fn run_script(&self, script: &Script<'_>, limits: Limits, host: Host) -> Outcome {
        let (budget, has_shared_table) = (Budget::new(limits), Cell::new(false));
        let run = Rc::new(Run { budget, host: host.into(), seed: script.seed, has_shared_table });
        let lua = self
            .spare
            .take()
            .map_or_else(|| Lua::new_with(StdLib::NONE, LuaOptions::default()), Ok);
        let measure_memory = || lua.as_ref().map_or(0, Lua::used_memory);
        let before = measure_memory();
        let reply = lua.clone().and_then(|lua| evaluate(&lua, script, &run));
        let after = measure_memory();
        let is_reusable = reply.is_ok()
            && run.budget.check_running().is_ok()
            && !run.has_shared_table.get()
            && after <= MAX_REUSED_BYTES;
        let reply = reply.unwrap_or_else(|error| {
            let text = errors::describe_error(&error, &run.budget);
            reply::encode_error(format!("ERR {text}").as_bytes())
        });
        self.spare.replace(lua.ok().filter(|_| is_reusable));
        Outcome {
            reply: run.budget.take_stop().map_or(Ok(reply), Err),
            steps: run.budget.steps(),
            memory_bytes: after.saturating_sub(before),
            cpu_micros: run.budget.measure_cpu(),
        }
    }
}

fn evaluate(lua: &Lua, script: &Script<'_>, run: &Rc<Run>) -> mlua::Result<Vec<u8>> {
    lua.gc_stop();
    // The memory and the limit of earlier runs do not count.
    let earlier_bytes = lua.used_memory();
    lua.set_memory_limit(0)?;
    let globals = globals::build_globals(lua, script, run)?;
    let (xpcall, handler) = (lua.globals().raw_get("xpcall")?, errors::build_handler(lua, run)?);
    budget::enforce_limits(lua, run, earlier_bytes)?;
    let chunk = lua.load(script.source).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
    let main = chunk.set_environment(globals).into_function()?;
    if script.is_check {
        return Ok(format!("$40\r\n{}\r\n", compute_sha(script.source)).into_bytes());
    }
    match Function::call::<(bool, Value)>(&xpcall, (main, handler))? {
        (true, value) => reply::encode_value(&value, script.is_resp3, &run.budget),
        (false, error) => errors::encode_failure(&error, &run.budget),
    }
}

fn compute_sha(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}
