//! Gives load balancers time to remove a node before it stops.
//!
//! After SIGTERM the node reports that it is not ready, but serves for `shutdown.delay`. A node
//! whose readiness has not been checked in the last minute stops at once.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use crate::node::NodeCore;
use crate::rt::RtEnv;

/// Shared by the signal thread and all cores.
#[derive(Debug)]
pub(super) struct Drain {
    delay: Duration,
    started: OnceLock<Instant>,
}

impl Drain {
    pub(super) fn new(delay: Duration) -> Self {
        Drain { delay, started: OnceLock::new() }
    }

    pub(super) fn start(&self) {
        self.started.get_or_init(Instant::now);
    }

    /// Called with every tick of every core. Only the control core knows of load balancers.
    pub(super) fn tick(&self, core: &NodeCore<RtEnv>, env: &RtEnv) {
        let Some(started) = self.started.get() else { return };
        core.announce_stop();
        let is_awaited = core.control().is_none_or(|control| control.has_load_balancer());
        if !is_awaited || started.elapsed() >= self.delay {
            env.stop_all();
        }
    }
}
