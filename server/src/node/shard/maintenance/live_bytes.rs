//! Estimates the live bytes of the keyspaces whose SSTables have changed, while counters are read.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};

use crate::node::counters::ClientStats;
use crate::node::shard::context::Context;
use crate::node::shard::store::Keyspaces;
use crate::node::{CoreStats, NodeEnv};

/// An estimate reads about 256 to 1,300 blocks per keyspace.
const MIN_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum State {
    Running,
    PausedUntil(Nanos),
}

pub(in crate::node::shard) struct LiveBytesEstimator<E: NodeEnv> {
    context: Rc<Context<E>>,
    keyspaces: Rc<Keyspaces<E>>,
    state: Cell<State>,
}

impl<E: NodeEnv> LiveBytesEstimator<E> {
    pub fn new(context: &Rc<Context<E>>, keyspaces: &Rc<Keyspaces<E>>) -> Self {
        LiveBytesEstimator {
            context: Rc::clone(context),
            keyspaces: Rc::clone(keyspaces),
            state: Cell::new(State::PausedUntil(Nanos::default())),
        }
    }

    /// Returns the last estimates, and starts the next ones if `stats` show that they are due.
    pub fn collect_client_stats(self: &Rc<Self>, stats: &CoreStats) -> ClientStats {
        if matches!(self.state.get(), State::PausedUntil(end) if self.context.env().now() >= end) {
            self.start_estimates(stats);
        }
        let running_estimates = u64::from(matches!(self.state.get(), State::Running));
        ClientStats { running_estimates, ..self.keyspaces.collect_client_stats() }
    }

    fn start_estimates(self: &Rc<Self>, stats: &CoreStats) {
        let mut due = self.keyspaces.all();
        due.retain(|open| {
            let stats = stats.keyspaces.get(&coronet_lsm::KeyspaceId(open.id.0));
            stats.is_some_and(|stats| !open.client_data.is_estimate_current(stats))
        });
        if due.is_empty() {
            return;
        }
        self.state.set(State::Running);
        let estimator = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            for keyspace in due {
                keyspace.estimate_live_bytes().await;
            }
            let end = estimator.context.env().now().after(MIN_PAUSE);
            estimator.state.set(State::PausedUntil(end));
        });
    }
}
