//! Gives load balancers time to remove a node before it stops.
//!
//! After SIGTERM the node reports that it is not ready, but serves for `shutdown.delay`. A node
//! whose readiness has not been checked in the last minute stops at once, unless Redis clients
//! would move to another node. Their running commands end first, because a stopping core would
//! refuse the second request of a command.
//!
//! All cores stop together: an idle data core must still store the hints of running writes, and
//! once one peer link closes, the other nodes stop using this one for the requests of all cores.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::config::Config;
use crate::node::{CoreId, NodeCore, NodeEnv, Shard};
use crate::rt::RtEnv;

/// Longest wait for Redis commands after the delay. FLUSHDB can take much longer.
const MAX_COMMAND_WAIT: Duration = Duration::from_secs(3);

/// Shared by the signal thread and all cores.
#[derive(Debug)]
pub(super) struct Drain {
    delay: Duration,
    started: OnceLock<Instant>,
    /// Requests in flight per executor, 1 until it drains.
    in_flight: Vec<AtomicUsize>,
    /// Whether each executor may still run a Redis command.
    has_commands: Vec<AtomicBool>,
}

impl Drain {
    pub(super) fn new(config: &Config, executors: usize) -> Self {
        let in_flight = (0..executors).map(|_| AtomicUsize::new(1)).collect();
        let has_commands = (0..executors).map(|_| AtomicBool::new(true)).collect();
        Drain { delay: config.shutdown_delay, started: OnceLock::new(), in_flight, has_commands }
    }

    /// Records the requests in flight on a core; returns how many the core must wait for.
    pub(super) fn report_in_flight(&self, core: CoreId, requests: usize) -> usize {
        let Some(own) = self.in_flight.get(core.index()) else { return requests };
        own.store(requests, Ordering::SeqCst);
        self.in_flight.iter().map(|count| count.load(Ordering::SeqCst)).sum()
    }

    pub(super) fn start(&self) {
        self.started.get_or_init(Instant::now);
    }

    /// Called with every tick of every core. Only the primary control core knows of load balancers.
    pub(super) fn tick(&self, core: &NodeCore<RtEnv>, env: &RtEnv) {
        let Some(started) = self.started.get() else { return };
        core.announce_stop();
        let is_awaited = core.control().is_none_or(|control| {
            control.has_load_balancer() || control.cluster().can_hand_over_clients()
        });
        let overtime = started.elapsed().checked_sub(self.delay);
        if !is_awaited
            || overtime.is_some_and(|it| !self.hold_commands(core, env) || it >= MAX_COMMAND_WAIT)
        {
            env.stop_all();
        }
    }

    /// Returns whether any core may still run a Redis command.
    fn hold_commands(&self, core: &NodeCore<RtEnv>, env: &RtEnv) -> bool {
        if let Some(own) = self.has_commands.get(env.core().index()) {
            own.store(core.shard().is_some_and(Shard::hold_redis_commands), Ordering::SeqCst);
        }
        self.has_commands.iter().any(|it| it.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_core_waits_for_the_others() {
        let drain = Drain::new(&Config::default(), 2);
        assert_eq!(drain.report_in_flight(CoreId(0), 0), 1, "the other core has not reported");
        drain.report_in_flight(CoreId(1), 5);
        assert_eq!(drain.report_in_flight(CoreId(0), 0), 5);
        assert_eq!(drain.report_in_flight(CoreId(1), 0), 0);
    }
}
