//! Threads for work that would delay a core, and the mailbox for their results.
//!
//! Invariant: no thread has a lower priority than the cores. All share the locks of the allocator
//! and of the address space, and a busy CPU would not run the holder while a core waits for it.
//! Helpers [`give_way`] instead.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::core::{Envelope, ProcessState};
use super::env::RtEnv;
use super::executor::available_cpus;
use crate::machine::Machine;
use crate::node::{CoreId, CoreMessage};

/// Beside one busy core, a helper that pauses twice as long as it has waited gets 1/4 of the CPU.
const PAUSE_PER_WAIT: u32 = 2;
/// Logins and peer links must not time out on a node under full load.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// Starts a thread on the CPUs outside `core_cpus`; if there are none, on all. Call it on the main
/// thread, which is not pinned.
pub fn spawn_helper(
    name: &str,
    core_cpus: &[usize],
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    spawn_helper_among(name, available_cpus(), core_cpus, work)
}

/// Like [`spawn_helper`], on the best of `cpus`.
pub(crate) fn spawn_helper_among(
    name: &str,
    mut cpus: Vec<usize>,
    core_cpus: &[usize],
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let available = available_cpus();
    cpus.retain(|cpu| available.contains(cpu));
    let machine = Machine::read_cpus();
    let rank = |cpu: &usize| (core_cpus.contains(cpu), machine.cpu(*cpu).is_isolated);
    let best = cpus.iter().map(rank).min();
    cpus.retain(|cpu| Some(rank(cpu)) == best);
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        restrict_to(&cpus);
        work();
    });
    thread.map(drop)
}

/// A thread that `work` starts runs on `cpu` from its first instruction.
pub(super) fn run_on<T>(cpu: usize, work: impl FnOnce() -> T) -> T {
    let available = available_cpus();
    if !available.is_empty() && cpu < libc::CPU_SETSIZE as usize {
        restrict_to(&[cpu]);
    }
    let result = work();
    restrict_to(&available);
    result
}

/// If the kernel refuses, as it does for no CPUs, the thread's affinity stays unchanged.
#[allow(unsafe_code)]
fn restrict_to(cpus: &[usize]) {
    // SAFETY: all zeros is the empty set, the CPUs fit into such a set, and the size is its own.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
    }
}

/// Pauses a helper that competes for its CPU. Call it between two pieces of work, without a lock.
pub(crate) fn give_way() {
    thread_local! {
        static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    }
    std::thread::yield_now();
    let Some(waited) = read_cpu_wait() else { return };
    std::thread::sleep((waited.saturating_sub(WAITED.get()) * PAUSE_PER_WAIT).min(MAX_PAUSE));
    // The wait for the CPU after the pause must not cause the next pause.
    WAITED.set(read_cpu_wait().unwrap_or(waited));
}

/// How long this thread has been ready to run without a CPU.
fn read_cpu_wait() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    text.split(' ').nth(1)?.parse().ok().map(Duration::from_nanos)
}

/// Sends messages to one core from any thread.
#[derive(Clone)]
pub struct Mailbox {
    process: Arc<ProcessState>,
    core: CoreId,
}

impl Mailbox {
    pub fn of(env: &RtEnv) -> Self {
        Mailbox { process: Arc::clone(&env.core.process), core: env.core.id }
    }

    pub fn send(&self, message: CoreMessage) {
        self.process.record_transit(self.core, &message);
        self.process.post(self.core, Envelope::Message(message));
    }
}
