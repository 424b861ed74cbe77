//! The write-back of a monotonic read to the second set of a partition that moves.

use super::slots::{ReadSlots, WriteBackState};
use crate::ids::NodeId;
use crate::quorum::{MovingReplica, ReplicaSet};

#[derive(Debug, Clone)]
pub(super) struct SecondSet {
    /// The state is `None` for a replica of both sets, whose read slot has it.
    replicas: Vec<(MovingReplica, Option<WriteBackState>)>,
}

impl SecondSet {
    pub(super) fn new(set: &ReplicaSet) -> Option<Box<Self>> {
        let is_serving = |node| set.replicas.iter().any(|peer| peer.node == node);
        let replicas = set.moving.iter().map(|replica| {
            (*replica, (!is_serving(replica.peer.node)).then_some(WriteBackState::Unsent))
        });
        (!set.moving.is_empty()).then(|| Box::new(SecondSet { replicas: replicas.collect() }))
    }

    pub(super) fn replica_count(&self) -> usize {
        self.replicas.len()
    }

    /// `send` gets the reachable replicas that are only in this set.
    pub(super) fn start_write_back(&mut self, mut send: impl FnMut(NodeId)) {
        for (replica, state) in &mut self.replicas {
            if replica.peer.alive && state.is_some() {
                *state = Some(WriteBackState::Sent);
                send(replica.peer.node);
            }
        }
    }

    pub(super) fn is_sent_to(&self, node: NodeId) -> bool {
        self.replicas
            .iter()
            .any(|(it, state)| it.peer.node == node && *state == Some(WriteBackState::Sent))
    }

    /// Returns whether a write-back to the node was pending.
    pub(super) fn finish_write_back(&mut self, node: NodeId, is_stored: bool) -> bool {
        let found = self.replicas.iter_mut().find(|(replica, _)| replica.peer.node == node);
        let Some((_, Some(state @ WriteBackState::Sent))) = found else { return false };
        *state = if is_stored { WriteBackState::Stored } else { WriteBackState::Unsent };
        true
    }

    pub(super) fn count_write_backs(&self, slots: &ReadSlots, wanted: WriteBackState) -> usize {
        let states = self.replicas.iter().filter_map(|(replica, state)| {
            state.or_else(|| slots.find(replica.peer.node).map(|at| slots[at].write_back))
        });
        states.filter(|state| *state == wanted).count()
    }
}
