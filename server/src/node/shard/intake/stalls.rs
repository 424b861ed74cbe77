//! Closes the HTTP and Redis connections of a core that has stood still.
//!
//! Their requests carry no time. A client may have given one up, repeated it on another node and
//! written a newer value, which the old request would now undo.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};

use crate::node::NodeEnv;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;

/// The connections that the kernel has accepted during the stall reach the core within this time.
const BACKLOG_TIME: Duration = Duration::from_millis(250);
/// A core that serves input without a tick is busy, which it may be for this many stalls.
const MAX_BUSY_STALLS: u32 = 4;

pub(super) struct Stalls<E: NodeEnv> {
    context: Rc<Context<E>>,
    connections: Rc<Connections<E>>,
    /// `None` before the first tick.
    last_tick: Cell<Option<Nanos>>,
    backlog_until: Cell<Nanos>,
}

impl<E: NodeEnv> Stalls<E> {
    pub(super) fn new(context: &Rc<Context<E>>, connections: &Rc<Connections<E>>) -> Self {
        Stalls {
            context: Rc::clone(context),
            connections: Rc::clone(connections),
            last_tick: Cell::default(),
            backlog_until: Cell::default(),
        }
    }

    pub(super) fn tick(&self, now: Nanos) {
        self.detect(now);
        self.last_tick.set(Some(now));
    }

    /// Call before any input is executed, while no connection is borrowed.
    #[inline]
    pub(super) fn detect(&self, now: Nanos) {
        let pause = self.connections.pauses().take_longest(now);
        let Some(last_tick) = self.last_tick.get() else { return };
        let limit = self.context.config().limits.max_stall;
        let turn = now.since(last_tick);
        if turn > limit
            && (pause > limit || turn > limit * MAX_BUSY_STALLS)
            && !seeded(Bug::StalledCoreReadsOn)
        {
            self.close_front_ends(now, turn);
        }
    }

    /// Whether a new connection may have been waiting since a stall.
    pub(super) fn is_recent(&self, now: Nanos) -> bool {
        self.detect(now);
        self.has_backlog(now)
    }

    /// Like [`Self::is_recent`], after [`Self::detect`].
    pub(super) fn has_backlog(&self, now: Nanos) -> bool {
        now < self.backlog_until.get()
    }

    #[cold]
    fn close_front_ends(&self, now: Nanos, stall: Duration) {
        self.last_tick.set(Some(now));
        self.backlog_until.set(now.after(BACKLOG_TIME));
        let mut ids = Vec::new();
        self.connections
            .table()
            .for_each(|id, conn| ids.extend(conn.front_end.as_ref().map(|_| id)));
        ids.iter().for_each(|id| self.connections.close_unread(*id));
        if !ids.is_empty() {
            self.context.env().log(&format!(
                "{} has stood still for {} ms; closed its {} HTTP and Redis connections, whose \
                 clients may have given up their requests; check for swapping, a CPU quota or a \
                 paused virtual machine",
                self.context.me(),
                stall.as_millis(),
                ids.len()
            ));
        }
    }
}
