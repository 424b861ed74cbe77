//! The limits of a run, and what it has used of them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{HookTriggers, Lua, VmState};

use crate::Run;

const INSTRUCTIONS_PER_HOOK: u32 = 8;
/// Reading the clock is a system call.
const STEPS_PER_READING: u64 = 512;
/// One instruction can pass over all memory, as to join or compare strings. The clock is also read
/// once they could have passed over so much.
const BYTES_PER_READING: usize = 16 << 20;
/// Copying so many bytes is a step.
const BYTES_PER_STEP: usize = 16;

/// Returns the CPU time of the calling thread in microseconds.
pub type CpuClock = fn() -> u64;

#[derive(Debug, Clone, Copy, Default)]
pub struct Limits {
    /// A step is an instruction, or as much work of a function.
    pub steps: u64,
    /// All that the script allocates, whether or not it still uses it.
    pub memory_bytes: usize,
    pub reply_bytes: usize,
    pub cpu_micros: u64,
    pub clock: Option<CpuClock>,
}

/// Why a script has ended without a result. Its caller discards its writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    Steps,
    Memory,
    Time,
    Depth,
    Reply,
    /// Of one call; the interpreter has room for about 8000.
    Values,
    /// With the error of the host.
    Refused(String),
}

#[derive(Default)]
pub(crate) struct Budget {
    limits: Cell<Limits>,
    steps: Cell<u64>,
    next_reading: Cell<u64>,
    started_at: Cell<u64>,
    stop: RefCell<Option<Stop>>,
}

impl Budget {
    pub fn start_run(&self, limits: Limits) {
        self.limits.set(limits);
        self.steps.set(0);
        self.next_reading.set(STEPS_PER_READING);
        self.started_at.set(limits.clock.map_or(0, |read| read()));
        self.stop.take();
    }

    pub fn limits(&self) -> Limits {
        self.limits.get()
    }

    pub fn steps(&self) -> u64 {
        self.steps.get().min(self.limits().steps)
    }

    pub fn measure_cpu(&self) -> u64 {
        self.limits().clock.map_or(0, |read| read().saturating_sub(self.started_at.get()))
    }

    /// Call before the work.
    #[inline]
    pub fn spend(&self, steps: u64) -> mlua::Result<()> {
        self.steps.update(|total| total.saturating_add(steps));
        if self.steps.get() < self.next_reading.get() { Ok(()) } else { self.check_limits() }
    }

    pub fn spend_on_bytes(&self, bytes: usize) -> mlua::Result<()> {
        self.spend((1 + bytes / BYTES_PER_STEP) as u64)
    }

    fn check_limits(&self) -> mlua::Result<()> {
        if self.steps.get() > self.limits().steps {
            return Err(self.stop(Stop::Steps));
        }
        if self.measure_cpu() > self.limits().cpu_micros {
            return Err(self.stop(Stop::Time));
        }
        self.next_reading.set(self.steps.get() + STEPS_PER_READING);
        Ok(())
    }

    /// For a buffer outside of the interpreter.
    pub fn check_size(&self, bytes: usize) -> mlua::Result<()> {
        if bytes > self.limits().memory_bytes { Err(self.stop(Stop::Memory)) } else { Ok(()) }
    }

    /// Extends a buffer outside of the interpreter.
    pub fn append(&self, bytes: &[u8], out: &mut Vec<u8>) -> mlua::Result<()> {
        self.check_size(out.len() + bytes.len())?;
        self.spend_on_bytes(bytes.len()).map(|()| out.extend_from_slice(bytes))
    }

    /// Returns the error that unwinds the script. The first reason stays.
    pub fn stop(&self, reason: Stop) -> mlua::Error {
        self.stop.borrow_mut().get_or_insert(reason);
        mlua::Error::runtime("stopped")
    }

    pub fn check_running(&self) -> mlua::Result<()> {
        let reason = self.stop.borrow().clone();
        reason.map_or(Ok(()), |reason| Err(self.stop(reason)))
    }

    pub fn take_stop(&self) -> Option<Stop> {
        self.stop.take()
    }
}

pub(crate) fn enforce_limits(lua: &Lua, run: &Rc<Run>) -> mlua::Result<()> {
    let (max_bytes, run) =
        (run.earlier_bytes.get() + run.budget.limits().memory_bytes, Rc::clone(run));
    let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_HOOK);
    let passed = Cell::new(0);
    lua.set_global_hook(triggers, move |lua, _| {
        passed.update(|bytes| bytes + lua.used_memory() * INSTRUCTIONS_PER_HOOK as usize);
        if passed.get() >= BYTES_PER_READING {
            passed.set(0);
            run.budget.next_reading.set(0);
        }
        run.budget.spend(INSTRUCTIONS_PER_HOOK.into()).map(|()| VmState::Continue)
    })?;
    lua.set_memory_limit(max_bytes).map(drop)
}
