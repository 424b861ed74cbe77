//! How far wrong clocks may have moved the cluster time.

use std::time::Duration;

use coronet_lsm::env::{Env, Nanos};

use super::hosts::Host;

/// The cluster time may follow smaller errors, in several moves of up to a second.
const MIN_CLOCK_STEP: Duration = Duration::from_secs(10);
/// Longest time until a node that has started reaches the others: the duration of a fault.
const CLOCK_SETTLE_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct ClockErrors {
    is_observed: bool,
    skew: Duration,
    /// From then on all running nodes have a confirmed time.
    settled_at: Nanos,
}

impl ClockErrors {
    /// Upper bound of the difference between two cluster times so far.
    pub fn skew(&self) -> Duration {
        self.skew
    }

    /// Whether the clocks are observed, and no error has reached the cluster time.
    pub fn is_outvoted(&self) -> bool {
        self.is_observed && self.skew.is_zero()
    }

    /// A step changes the cluster time only if a node starts meanwhile, or if half of the clocks
    /// have one and `can_steps_last` for a minute.
    pub fn observe(&mut self, hosts: &[Host], can_steps_last: bool) {
        self.is_observed = true;
        let now = hosts[0].env.now();
        let running = || hosts.iter().filter(|host| host.is_running);
        if running().any(|host| host.start_result.borrow().is_none()) {
            self.settled_at = now.after(CLOCK_SETTLE_TIME);
        }
        let stepped = running().filter(|host| host.env.wall_error() >= MIN_CLOCK_STEP).count();
        let is_followed =
            now < self.settled_at || (can_steps_last && stepped * 2 >= running().count());
        let errors = hosts.iter().map(|host| host.env.wall_error());
        let largest = errors.filter(|error| is_followed || *error < MIN_CLOCK_STEP).max();
        self.skew = self.skew.max(largest.unwrap_or_default() * 2);
    }
}
