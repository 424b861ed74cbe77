//! Methods and variants under their names in release 57a38a05.
#![allow(non_upper_case_globals)]

use crate::causality::update::ChangeError;
use crate::coordinate::budget::{Budget, Budgets};
use crate::coordinate::get::GetCoordinator;
use crate::coordinate::message::{ReplicaError, ReplicaResponse};
use crate::coordinate::put::PutCoordinator;
use crate::coordinate::quorum::QuorumSize;
use crate::coordinate::{Effect, Micros};
use crate::gossip::exchange::GossipTarget;
use crate::gossip::keyspace::{KeyspaceDefinition, KeyspaceError};
use crate::gossip::member::Member;
use crate::gossip::message::{ClusterFingerprint, Message};
use crate::gossip::state::{BootstrapConfig, Gossip};
use crate::placement::report::{Balance, Moves};
use crate::{
    CausalContext, Epoch, Hlc, KeyspaceId, MergeOutcome, NodeId, ObjectRef, PlacedNode,
    PlacementTable, PlacementTableError,
};

impl KeyspaceId {
    #[deprecated(note = "use `FIRST_NAMED`")]
    pub const FIRST: KeyspaceId = Self::FIRST_NAMED;

    #[deprecated(note = "use `bind_hash`")]
    pub fn bind(self, hash: u64) -> u64 {
        self.bind_hash(hash)
    }
}

impl MergeOutcome {
    #[deprecated(note = "use `Combined`")]
    pub const Joined: Self = Self::Combined;
}

impl ObjectRef<'_> {
    #[deprecated(note = "use `context`")]
    pub fn seen(&self) -> CausalContext {
        self.context()
    }

    #[deprecated(note = "use `latest_hlc`")]
    pub fn latest(&self) -> Hlc {
        self.latest_hlc()
    }
}

impl PlacementTable {
    #[deprecated(note = "use `rebalance`")]
    pub fn change(
        &self,
        epoch: Epoch,
        nodes: Vec<PlacedNode>,
    ) -> Result<PlacementTable, PlacementTableError> {
        self.rebalance(epoch, nodes)
    }

    #[deprecated(note = "use `measure_balance`")]
    pub fn balance(&self) -> Balance {
        self.measure_balance()
    }

    #[deprecated(note = "use `count_moves_to`")]
    pub fn moves_to(&self, next: &PlacementTable) -> Moves {
        self.count_moves_to(next)
    }

    #[deprecated(note = "use `max_replicas`")]
    pub fn depth(&self) -> u8 {
        self.max_replicas()
    }
}

impl ChangeError {
    #[deprecated(note = "use `TooManySiblings`")]
    pub const TooManyVersions: Self = Self::TooManySiblings;

    #[deprecated(note = "use `CounterExhausted`")]
    pub const Exhausted: Self = Self::CounterExhausted;
}

impl Budget {
    #[deprecated(note = "use `try_withdraw`")]
    pub fn take(&mut self, now: Micros) -> bool {
        self.try_withdraw(now)
    }

    #[deprecated(note = "use `deposit`")]
    pub fn earn(&mut self, thousandths: u32) {
        self.deposit(thousandths);
    }
}

impl GetCoordinator {
    #[deprecated(note = "use `on_response`")]
    pub fn on_answer(
        &mut self,
        from: NodeId,
        response: ReplicaResponse,
        now: Micros,
        budgets: &mut Budgets,
        effects: &mut Vec<Effect>,
    ) {
        self.on_response(from, response, now, budgets, effects);
    }
}

impl ReplicaError {
    #[deprecated(note = "use `TooManySiblings`")]
    pub const TooManyVersions: Self = Self::TooManySiblings;
}

impl PutCoordinator {
    #[deprecated(note = "use `on_response`")]
    pub fn on_answer(
        &mut self,
        from: NodeId,
        response: ReplicaResponse,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        self.on_response(from, response, now, effects);
    }
}

impl QuorumSize {
    #[deprecated(note = "use `count_required`")]
    pub fn of(self, n: usize) -> Option<usize> {
        self.count_required(n)
    }
}

impl KeyspaceDefinition {
    #[deprecated(note = "use `validate`")]
    pub fn check(&self) -> Result<(), KeyspaceError> {
        self.validate()
    }

    #[deprecated(note = "use `is_newer_than`")]
    pub fn wins_over(&self, other: &KeyspaceDefinition) -> bool {
        self.is_newer_than(other)
    }
}

impl BootstrapConfig {
    #[deprecated(note = "use `fingerprint`")]
    pub fn name(&self) -> ClusterFingerprint {
        self.fingerprint()
    }
}

impl Gossip {
    #[deprecated(note = "use `encode_snapshot`")]
    pub fn snapshot(&self, into: &mut Vec<u8>) {
        self.encode_snapshot(into);
    }

    #[deprecated(note = "use `update_self`")]
    pub fn describe(&mut self, change: impl FnOnce(&mut Member)) {
        self.update_self(change);
    }

    #[deprecated(note = "use `define_keyspace`")]
    pub fn define(&mut self, keyspace: KeyspaceDefinition) -> Result<KeyspaceId, KeyspaceError> {
        self.define_keyspace(keyspace)
    }

    #[deprecated(note = "use `announce_keyspace`")]
    pub fn announce(&self, id: KeyspaceId) -> Option<Message> {
        self.announce_keyspace(id)
    }

    #[deprecated(note = "use `start_round`")]
    pub fn round(&self, random: u64) -> Vec<(GossipTarget, Message)> {
        self.start_round(random)
    }
}
