//! Methods of release 57a38a05 that have no successor with the same signature.

use std::cmp::Ordering;

use crate::coordinate::quorum::QuorumSize;
use crate::{
    Actor, CausalContext, Dot, Hlc, HybridClock, NodeId, Object, ObjectRef, PartitionId,
    PlacementTable, Sibling, Subpartition, VersionVector,
};

pub(super) fn to_order(covers: bool, is_covered: bool) -> Option<Ordering> {
    (covers || is_covered).then(|| covers.cmp(&is_covered))
}

impl VersionVector {
    #[deprecated(note = "use `get` and `observe`")]
    pub fn increment(&mut self, actor: Actor) -> Dot {
        let dot = Dot { actor, counter: self.get(actor).saturating_add(1) };
        self.observe(dot);
        dot
    }

    #[deprecated(note = "use `covers` in both directions")]
    pub fn compare(&self, other: &VersionVector) -> Option<Ordering> {
        to_order(self.covers(other), other.covers(self))
    }
}

impl HybridClock {
    #[deprecated(note = "use `default` and `observe`")]
    pub fn new(last: Hlc) -> Self {
        HybridClock { last }
    }

    #[deprecated(note = "keep the last timestamp that the clock has returned")]
    pub fn last(&self) -> Hlc {
        self.last
    }
}

impl Object {
    #[deprecated(note = "use `causality::update::apply`")]
    pub fn new(mut context: CausalContext, sibling: Sibling) -> Self {
        context.observe_through(sibling.dot);
        Object { context, siblings: vec![sibling], superseded: Default::default() }
    }

    #[deprecated(note = "use `causality::update::apply`")]
    pub fn discard(&mut self, context: &CausalContext) {
        self.siblings.retain(|sibling| !context.contains(sibling.dot));
        self.context.merge(context);
    }
}

impl ObjectRef<'_> {
    #[deprecated(note = "use `context().vector().get(actor)`")]
    pub fn counter_of(&self, actor: Actor) -> u64 {
        self.context().vector().get(actor)
    }
}

/// In a table with splits, a partition stands for its first subpartition.
impl PlacementTable {
    #[deprecated(note = "use `locate_key`")]
    pub fn partition_of(&self, key: &[u8]) -> PartitionId {
        self.locate_key(key).partition
    }

    #[deprecated(note = "use `preference_list`")]
    pub fn preference(&self, partition: PartitionId, n: u8) -> Vec<NodeId> {
        self.preference_list(Subpartition::whole(partition), n)
    }

    #[deprecated(note = "use `rank_fallbacks`")]
    pub fn fallbacks(&self, partition: PartitionId, n: u8) -> Vec<NodeId> {
        self.rank_fallbacks(Subpartition::whole(partition), n)
    }
}

impl QuorumSize {
    #[deprecated(note = "use `Count(1)`")]
    #[allow(non_upper_case_globals)]
    pub const One: Self = Self::Count(1);
}
