//! Threads for work that would delay a core, and the mailbox for their results.

use std::io;
use std::sync::Arc;

use super::core::{Envelope, ProcessState};
use super::env::RtEnv;
use super::executor::available_cpus;
use crate::node::{CoreId, CoreMessage};

/// A helper gets 1/4 of a CPU that it shares with a busy core. At idle priority, a node under full
/// load would let logins and peer links time out.
const HELPER_NICENESS: libc::c_int = 5;

/// Starts a thread on the CPUs outside `core_cpus`; if there are none, with a lower priority
/// on all. Call it on the main thread, which is not pinned.
pub fn spawn_helper(
    name: &str,
    core_cpus: &[usize],
    work: impl FnOnce() + Send + 'static,
) -> io::Result<()> {
    let mut spare_cpus = available_cpus();
    spare_cpus.retain(|cpu| !core_cpus.contains(cpu));
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        avoid_cores(&spare_cpus);
        work();
    });
    thread.map(drop)
}

/// If the kernel refuses, the thread's affinity and priority stay unchanged.
#[allow(unsafe_code)]
fn avoid_cores(spare_cpus: &[usize]) {
    if spare_cpus.is_empty() {
        // SAFETY: no memory is passed. On Linux it affects only the calling thread.
        unsafe { libc::nice(HELPER_NICENESS) };
        return;
    }
    // SAFETY: all zeros is the empty set, the CPUs come from such a set, and the size is its own.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        spare_cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
    }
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
