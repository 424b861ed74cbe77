//! Runs one Lua script of a Redis client within limits. Decision 0092 has the reasons.
//!
//! The runs of a [`Sandbox`] share an interpreter, which compiles each text once. A script sees only
//! what `globals` builds for it, and its key only through its [`Host`] (`commands`). It pays for its work
//! from a `budget`, also for that of `strings`, their `pattern`s and `joins`. `reply` encodes what it returns.
//!
//! Invariants: after a [`Stop`] no further instruction of the script runs; `pcall` cannot catch it.
//! No table that one script can reach is reachable for another. Garbage is collected only between runs.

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
use std::fmt;
use std::rc::Rc;

use mlua::chunk::ChunkMode;
use mlua::{Function, Lua, LuaOptions, StdLib, Table, Value};

use budget::Budget;
pub use budget::{CpuClock, Limits, Stop};
use globals::Globals;

/// The name of the script in errors, as in Valkey.
const CHUNK_NAME: &str = "@user_script";
/// An interpreter with more memory collects its garbage. If half of this is left, a new one takes its place.
const MAX_REUSED_BYTES: usize = 512 << 10;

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

/// What the functions of the running script share.
#[derive(Default)]
struct Run {
    budget: Budget,
    host: RefCell<Option<Host>>,
    /// The state of `math.random`.
    random: Cell<u64>,
    /// The memory of earlier runs, which does not count.
    earlier_bytes: Cell<usize>,
    /// The script has got its library `string`.
    has_strings: Cell<bool>,
}

/// Runs scripts one after the other.
#[derive(Default)]
pub struct Sandbox {
    run: Rc<Run>,
    spare: RefCell<Option<Interpreter>>,
}

impl fmt::Debug for Sandbox {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sandbox").finish_non_exhaustive()
    }
}

impl Sandbox {
    pub fn run_script(&self, script: &Script<'_>, limits: Limits, host: Host) -> Outcome {
        let run = &self.run;
        run.budget.start_run(limits);
        run.host.replace(Some(host));
        run.random.set(script.seed);
        run.has_strings.set(false);
        let interpreter = self.spare.take().map_or_else(|| Interpreter::new(run), Ok);
        let measure_memory = || interpreter.as_ref().map_or(0, |it| it.lua.used_memory());
        run.earlier_bytes.set(measure_memory());
        let reply =
            interpreter.as_ref().map_err(Clone::clone).and_then(|it| it.evaluate(script, run));
        let memory_bytes = measure_memory().saturating_sub(run.earlier_bytes.get());
        let is_reusable = reply.is_ok() && run.budget.check_running().is_ok();
        let reply = reply.unwrap_or_else(|error| {
            let text = errors::describe_error(&error, &run.budget);
            reply::encode_error(format!("ERR {text}").as_bytes())
        });
        run.host.take();
        let outcome = Outcome {
            reply: run.budget.take_stop().map_or(Ok(reply), Err),
            steps: run.budget.steps(),
            memory_bytes,
            cpu_micros: run.budget.measure_cpu(),
        };
        self.spare.replace(interpreter.ok().filter(|it| is_reusable && it.make_room()));
        outcome
    }
}

struct Interpreter {
    globals: Globals,
    xpcall: Function,
    handler: Function,
    /// The main function of each text. Lua has room for few references outside of its tables.
    compiled: Table,
    no_globals: Table,
    lua: Lua,
}

impl Interpreter {
    fn new(run: &Rc<Run>) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::NONE, LuaOptions::default())?;
        lua.gc_stop();
        Ok(Interpreter {
            globals: Globals::new(&lua, run)?,
            xpcall: lua.globals().raw_get("xpcall")?,
            handler: errors::build_handler(&lua, run)?,
            compiled: lua.create_table()?,
            no_globals: lua.create_table()?,
            lua,
        })
    }

    fn evaluate(&self, script: &Script<'_>, run: &Rc<Run>) -> mlua::Result<Vec<u8>> {
        let globals = self.globals.build_table(&self.lua, script, &run.budget)?;
        budget::enforce_limits(&self.lua, run)?;
        let main = self.compile(script.source)?;
        if script.is_check {
            return Ok(format!("$40\r\n{}\r\n", compute_sha(script.source)).into_bytes());
        }
        main.set_environment(globals)?;
        let result = self.xpcall.call::<(bool, Value)>((&main, &self.handler))?;
        // Otherwise the function would keep the values of this run alive.
        main.set_environment(self.no_globals.clone())?;
        match result {
            (true, value) => reply::encode_value(&value, script.is_resp3, &run.budget),
            (false, error) => errors::encode_failure(&error, &run.budget),
        }
    }

    fn compile(&self, source: &[u8]) -> mlua::Result<Function> {
        let text = self.lua.create_string(source)?;
        if let Some(main) = self.compiled.raw_get(&text)? {
            return Ok(main);
        }
        let chunk = self.lua.load(source).set_name(CHUNK_NAME).set_mode(ChunkMode::Text);
        let main = chunk.into_function()?;
        self.compiled.raw_set(text, &main).map(|()| main)
    }

    /// Returns whether the interpreter can run the next script.
    fn make_room(&self) -> bool {
        let collect = || {
            let is_collected = self.lua.gc_collect().is_ok();
            // A collection starts the collector again.
            self.lua.gc_stop();
            is_collected && self.lua.used_memory() <= MAX_REUSED_BYTES / 2
        };
        self.lua.set_memory_limit(0).is_ok()
            && (self.lua.used_memory() <= MAX_REUSED_BYTES || collect())
    }
}

fn compute_sha(bytes: &[u8]) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}
