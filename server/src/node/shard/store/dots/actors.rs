//! The actors under which a core issues dots: one per partition and tenure.
//!
//! The next dot of an actor covers all its earlier ones. So a core that forgets a dot of its own
//! must retire the actor of that partition; the other partitions retain theirs, and their version
//! vectors do not grow. The first actor of each partition is the node's incarnation.
//!
//! No actor outlives its process: each start has a new incarnation.

use std::cell::Cell;
use std::ops::Range;

use coronet_ring::{Actor, Incarnation, PartitionId};

use crate::node::NodeEnv;
use crate::node::shard::store::successors::{SuccessorRange, Successors};

pub(in crate::node::shard::store) struct Actors<E: NodeEnv> {
    env: E,
    incarnation: Incarnation,
    partitions: Range<u16>,
    /// One per partition of this core.
    current: Vec<Cell<Actor>>,
    successors: Successors,
}

impl<E: NodeEnv> Actors<E> {
    /// `partitions`: those of this core.
    pub fn new(env: E, incarnation: Incarnation, partitions: Range<u16>) -> Self {
        Actors {
            env,
            incarnation,
            current: vec![Cell::new(incarnation.into()); partitions.len()],
            partitions,
            successors: Successors::default(),
        }
    }

    pub(super) fn first(&self) -> Actor {
        self.incarnation.into()
    }

    fn find_slot(&self, partition: PartitionId) -> Option<&Cell<Actor>> {
        self.current.get(usize::from(partition.0.checked_sub(self.partitions.start)?))
    }

    pub fn get(&self, partition: PartitionId) -> Actor {
        self.find_slot(partition).map_or(self.incarnation.into(), Cell::get)
    }

    fn set(&self, partition: PartitionId, actor: Actor) {
        if let Some(slot) = self.find_slot(partition) {
            slot.set(actor);
        }
    }

    fn draw_actor(&self) -> Actor {
        self.successors.draw_actor(&self.env)
    }

    pub fn successor_range(&self) -> SuccessorRange {
        self.successors.range(&self.env)
    }

    /// Issues the further dots of a partition under an actor that no object has yet.
    pub fn retire(&self, partition: PartitionId) {
        self.set(partition, self.draw_actor());
    }

    /// Partitions may share a successor, because dots of different keys are never compared.
    pub(super) fn retire_all(&self) {
        let successor = self.draw_actor();
        self.partitions.clone().for_each(|partition| self.set(PartitionId(partition), successor));
    }
}
