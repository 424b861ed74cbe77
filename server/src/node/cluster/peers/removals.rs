//! Which nodes this one refuses as removed, and whether it is removed itself.

use std::collections::BTreeSet;

use coronet_ring::{NodeId, Topology};

/// A node that refuses another one as removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Remover {
    pub node: NodeId,
    /// See [`Topology::founding`].
    pub founding: u64,
}

#[derive(Default)]
pub(super) struct Removals {
    founding: u64,
    removed: BTreeSet<NodeId>,
    /// Lost in a change that can no longer be canceled.
    given_up: BTreeSet<NodeId>,
    /// Those that have refused this node since its start.
    removers: BTreeSet<Remover>,
}

impl Removals {
    pub(super) fn follow_topology(&mut self, topology: &Topology) {
        self.founding = topology.founding();
        self.removed.clone_from(topology.removed());
        let lost = topology.change().into_iter().flat_map(|change| change.lost.iter().copied());
        self.given_up = lost.filter(|node| topology.has_given_up(*node)).collect();
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        self.removed.insert(node);
    }

    /// How the node `me` signs its refusal, if `peer` is removed.
    pub(super) fn find_refusal(&self, me: NodeId, peer: NodeId) -> Option<Remover> {
        self.removed.contains(&peer).then_some(Remover { node: me, founding: self.founding })
    }

    /// Returns whether the refusal counts.
    pub(super) fn record_refusal(&mut self, remover: Remover) -> bool {
        self.removers.insert(remover);
        !self.is_overruled(remover)
    }

    pub(super) fn is_self_removed(&self) -> bool {
        self.removers.iter().any(|remover| !self.is_overruled(*remover))
    }

    /// Of two nodes that have removed each other, the one with the later log has wrongly taken the
    /// voters of the other for gone.
    fn is_overruled(&self, remover: Remover) -> bool {
        remover.founding > self.founding
            && (self.removed.contains(&remover.node) || self.given_up.contains(&remover.node))
    }
}
