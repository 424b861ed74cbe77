//! Delays the first requests after a start until the node has its keyspaces and peer links.
//!
//! The links take a few ticks, during which every request for a quorum would be refused.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use crate::node::NodeEnv;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::store::Keyspaces;

/// Longest wait for links and keyspaces; startup takes this long while another node is down.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Phase {
    #[default]
    AwaitingPlacement,
    Connecting {
        deadline: Nanos,
    },
    Serving,
}

pub(in crate::node::shard) struct Startup<E: NodeEnv> {
    context: Rc<Context<E>>,
    keyspaces: Rc<Keyspaces<E>>,
    connections: Rc<Connections<E>>,
    phase: Cell<Phase>,
}

impl<E: NodeEnv> Startup<E> {
    pub fn new(
        context: &Rc<Context<E>>,
        keyspaces: &Rc<Keyspaces<E>>,
        connections: &Rc<Connections<E>>,
    ) -> Self {
        Startup {
            context: Rc::clone(context),
            keyspaces: Rc::clone(keyspaces),
            connections: Rc::clone(connections),
            phase: Cell::default(),
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.phase.get() == Phase::Serving
    }

    /// Called with each placement view and tick, and after keyspaces are applied. Resumes the
    /// connections once startup is over.
    pub fn advance_startup(&self) {
        let now = self.context.env().now();
        let deadline = match self.phase.get() {
            Phase::AwaitingPlacement if self.context.has_placement() => now.after(CONNECT_TIMEOUT),
            Phase::Connecting { deadline } => deadline,
            Phase::AwaitingPlacement | Phase::Serving => return,
        };
        let is_connected = self.context.replica_sets().can_reach_all_members();
        if (!is_connected || self.keyspaces.is_applying()) && now < deadline {
            return self.phase.set(Phase::Connecting { deadline });
        }
        self.phase.set(Phase::Serving);
        self.connections.table().for_each(|id, conn| {
            conn.is_held = false;
            self.connections.table().mark_dirty(conn, id);
        });
        self.context.env().output_ready();
    }
}
