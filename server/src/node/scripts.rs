//! The interpreter of one core: the limits of each script, and the share of all long ones.
//!
//! A script cannot be paused, so long ones could keep a core from its other work. They therefore add
//! to a *debt*, which time pays off. While it is too high, a script that turns out long is "busy".

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use coronet_front_end::describe_error;
use coronet_front_end::script::{ScriptHost, describe_script_refusal};
use coronet_net::ErrorCode;
use coronet_probe::{Bug, seeded};
use coronet_ring::consensus::{
    ScriptAccess, ScriptCall, ScriptForm, ScriptInput, ScriptResult, ScriptRunner,
};
use coronet_ring::key_hash;
use coronet_script::{CpuClock, Limits, Outcome, Sandbox, Script, Stop};

use crate::node::NodeEnv;

/// Both grow with the bytes of the call and its key's object: see [`Interpreter::extend_limits`].
const LONG: Limits = Limits {
    steps: 1_000_000,
    memory_bytes: 8 << 20,
    reply_bytes: 1 << 20,
    cpu_micros: 50_000,
    clock: None,
};
const SHORT: Limits = Limits {
    steps: 10_000,
    memory_bytes: 128 << 10,
    reply_bytes: 32 << 10,
    cpu_micros: 1000,
    clock: None,
};
const MAX_SHORT_SOURCE_BYTES: usize = 4 << 10;
/// Stands in for the clock in a simulation.
const STEPS_PER_MICRO: u64 = 100;
/// What a script has built is then stored or sent, and no admission has expected it.
const BYTES_PER_MICRO: usize = 50;
/// A command outside of Lua may copy the value.
const COPIED_BYTES_PER_MICRO: u64 = 1000;
/// Long scripts get a quarter of the time, and 50 ms at once.
const DEBT_PER_MICRO: u64 = 4;
const MAX_DEBT_MICROS: u64 = 200_000;
/// A higher debt comes from a clock that was set back.
const IMPOSSIBLE_DEBT_MICROS: u64 = 10_000_000;

const MALFORMED: &str = "FAILED ERR a step of the transaction is malformed: report this bug";

#[derive(Debug)]
pub(super) struct Interpreter {
    sandbox: Sandbox,
    clock: Option<CpuClock>,
    /// Microseconds since the Unix epoch.
    paid_off_at: Cell<u64>,
}

impl ScriptRunner for Interpreter {
    fn run(&self, call: &ScriptCall<'_>, input: ScriptInput) -> ScriptResult {
        match call.form {
            ScriptForm::Transaction => self.run_transaction(call, input),
            _ => self.run_step(call, input).0,
        }
    }
}

impl Interpreter {
    pub(super) fn new(env: &impl NodeEnv) -> Self {
        Interpreter {
            sandbox: Sandbox::default(),
            clock: env.cpu_clock(),
            paid_off_at: Cell::new(0),
        }
    }

    /// The steps together have the time and the reply of one long script. If one is refused, all are.
    fn run_transaction(&self, call: &ScriptCall<'_>, mut input: ScriptInput) -> ScriptResult {
        let limits = self.extend_limits(LONG, input.bytes);
        let mut reply = format!("*{}\r\n", call.arguments.len()).into_bytes();
        let (mut has_expiry, mut total_micros) = (false, 0);
        for step in &call.arguments {
            let Some(step) = ScriptCall::decode(step) else { return refuse(MALFORMED) };
            input.seed = key_hash(&input.seed.to_le_bytes());
            let draft = std::mem::take(&mut input.draft);
            let (result, micros) = self.run_step(&step, ScriptInput { draft, ..input });
            let Some(draft) = result.draft else { return result };
            input.draft = draft;
            reply.extend(result.reply);
            has_expiry |= result.has_expiry;
            total_micros += micros;
            if total_micros > limits.cpu_micros || reply.len() > limits.reply_bytes {
                let stop = if reply.len() > limits.reply_bytes { Stop::Reply } else { Stop::Time };
                let reason = describe_stop(stop, &limits);
                return refuse(&format!(
                    "UNSUPPORTED ERR the transaction has changed nothing: {reason}"
                ));
            }
        }
        ScriptResult { reply, draft: Some(input.draft), has_expiry }
    }

    /// Also returns the microseconds that it has taken.
    fn run_step(&self, call: &ScriptCall<'_>, input: ScriptInput) -> (ScriptResult, u64) {
        match call.form {
            ScriptForm::Lua => self.run_lua(call, input),
            ScriptForm::Command => {
                let micros = input.bytes as u64 / COPIED_BYTES_PER_MICRO;
                let max_reply_bytes = LONG.reply_bytes + input.bytes;
                let mut host = ScriptHost::new(call, input, max_reply_bytes);
                let words = Vec::from_iter(call.arguments.iter().map(|word| word.to_vec()));
                let result = match host.execute_command(&words) {
                    Ok(reply) => {
                        ScriptResult { reply, draft: Some(host.draft), has_expiry: host.has_expiry }
                    }
                    Err(reason) => {
                        refuse(&format!("UNSUPPORTED ERR nothing was changed: {reason}"))
                    }
                };
                (result, micros)
            }
            ScriptForm::Reply => {
                let (reply, draft) = (call.source.to_vec(), Some(input.draft));
                (ScriptResult { reply, draft, has_expiry: false }, 0)
            }
            ScriptForm::Transaction => (refuse(MALFORMED), 0),
        }
    }

    fn run_lua(&self, call: &ScriptCall<'_>, input: ScriptInput) -> (ScriptResult, u64) {
        let ScriptInput { now, seed, .. } = input;
        let debt = self.paid_off_at.get().saturating_sub(now);
        let debt = if debt < IMPOSSIBLE_DEBT_MICROS { debt } else { 0 };
        let is_busy = debt > MAX_DEBT_MICROS;
        if is_busy && call.source.len() > MAX_SHORT_SOURCE_BYTES {
            return (refuse(&describe_busy()), 0);
        }
        let [short, long] = [SHORT, LONG].map(|it| self.extend_limits(it, input.bytes));
        let limits = if is_busy { short } else { long };
        let host = ScriptHost::new(call, input, long.reply_bytes);
        let host = Rc::new(RefCell::new(host));
        let outcome = run_call(&self.sandbox, call, limits, seed, Rc::clone(&host));
        if let Some(cost) = estimate_cost(&outcome, &short).filter(|_| !is_busy) {
            self.paid_off_at.set(now + debt + cost * DEBT_PER_MICRO);
        }
        let ScriptHost { draft, has_expiry, .. } = &mut *host.borrow_mut();
        let draft = Some(std::mem::take(draft));
        let micros = outcome.cpu_micros.max(outcome.steps / STEPS_PER_MICRO);
        let result = match outcome.reply {
            Ok(reply) => ScriptResult { reply, draft, has_expiry: *has_expiry },
            Err(Stop::Steps | Stop::Memory | Stop::Time | Stop::Reply) if is_busy => {
                refuse(&describe_busy())
            }
            Err(stop) => ScriptResult {
                draft: draft.filter(|_| seeded(Bug::StoppedScriptWrites)),
                ..refuse(&describe_script_refusal(&describe_stop(stop, &limits)))
            },
        };
        (result, micros)
    }

    /// Any value that can be stored can also be read, compared and returned.
    fn extend_limits(&self, limits: Limits, bytes: usize) -> Limits {
        Limits {
            steps: limits.steps + bytes as u64 / 2,
            memory_bytes: limits.memory_bytes + 4 * bytes,
            reply_bytes: limits.reply_bytes + bytes,
            cpu_micros: limits.cpu_micros + bytes as u64 / 100,
            clock: self.clock,
        }
    }
}

fn run_call(
    sandbox: &Sandbox,
    call: &ScriptCall<'_>,
    limits: Limits,
    seed: u64,
    host: Rc<RefCell<ScriptHost>>,
) -> Outcome {
    let script = Script {
        source: call.source,
        keys: call.key.as_slice(),
        arguments: &call.arguments,
        is_resp3: call.is_resp3,
        is_check: call.access == ScriptAccess::None,
        seed,
    };
    sandbox.run_script(
        &script,
        limits,
        Box::new(move |words| host.borrow_mut().execute_command(words)),
    )
}

/// In microseconds; `None` for a short script.
fn estimate_cost(outcome: &Outcome, short: &Limits) -> Option<u64> {
    let bytes = outcome.memory_bytes.saturating_sub(short.memory_bytes)
        + outcome.reply.as_ref().map_or(0, Vec::len).saturating_sub(short.reply_bytes);
    let is_long = bytes > 0 || outcome.steps > short.steps || outcome.cpu_micros > short.cpu_micros;
    let micros = outcome.cpu_micros.max(outcome.steps / STEPS_PER_MICRO);
    is_long.then_some(micros + (bytes / BYTES_PER_MICRO) as u64)
}

fn refuse(text: &str) -> ScriptResult {
    let reply = format!("-{}\r\n", text.replace(char::is_control, " ")).into_bytes();
    ScriptResult { reply, draft: None, has_expiry: false }
}

fn describe_busy() -> String {
    let text = "long scripts have used up their share of the core: retry later";
    describe_error(ErrorCode::Busy, text)
}

fn describe_stop(stop: Stop, limits: &Limits) -> String {
    match stop {
        Stop::Steps => format!("it exceeds the limit of {} instructions", limits.steps),
        Stop::Memory => format!("it exceeds the limit of {} bytes of memory", limits.memory_bytes),
        Stop::Time => {
            format!("it exceeds the limit of {} ms of CPU time", limits.cpu_micros / 1000)
        }
        Stop::Reply => format!("it exceeds the limit of {} bytes of reply", limits.reply_bytes),
        Stop::Depth => "it exceeds the limit on the depth of calls, patterns or tables".to_owned(),
        Stop::Values => "it exceeds the limit of about 8000 values in a call".to_owned(),
        Stop::Refused(reason) => reason,
    }
}
