//! Delays the first requests after a start until the node has its keyspaces and peer links.
//!
//! The links take a few ticks, during which every request for a quorum would be refused.

use std::cell::Cell;
use std::time::Duration;

use coronet_lsm::env::Nanos;

use super::ShardInner;
use crate::node::NodeEnv;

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

#[derive(Default)]
pub(super) struct Startup {
    phase: Cell<Phase>,
}

impl Startup {
    pub(super) fn is_over(&self) -> bool {
        self.phase.get() == Phase::Serving
    }
}

/// Called with each placement view and tick, and after keyspaces are applied. Resumes the
/// connections once startup is over.
pub(super) fn advance_startup<E: NodeEnv>(shard: &ShardInner<E>) {
    let now = shard.env.now();
    let deadline = match shard.startup.phase.get() {
        Phase::AwaitingPlacement if shard.has_placement() => now.after(CONNECT_TIMEOUT),
        Phase::Connecting { deadline } => deadline,
        Phase::AwaitingPlacement | Phase::Serving => return,
    };
    let is_connected = shard.replica_sets.borrow().can_reach_all_members();
    if (!is_connected || shard.keyspaces.is_applying()) && now < deadline {
        return shard.startup.phase.set(Phase::Connecting { deadline });
    }
    shard.startup.phase.set(Phase::Serving);
    shard.connections.for_each(|id, conn| {
        conn.is_held = false;
        shard.connections.mark_dirty(conn, id);
    });
    shard.env.output_ready();
}
