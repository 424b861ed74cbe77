//! The [`CollectedDots`] of each partition, in the sums of the candidates' keyspace.
//!
//! Sums are in memory, change with the batch that collects an object, and follow their partition
//! to another core.
//!
//! Invariant: a bound covers what this core has collected, and what the sources of its transfers,
//! rebuilds and returns had. A partition without one counts as collected up to the stable point.

use std::rc::Rc;

use coronet_lsm::{Keyspace, Result, SyncMode, WriteBatch};
use coronet_probe::{Bug, seeded};
use coronet_ring::collection::collected::CollectedDots;
use coronet_ring::{Dot, PartitionId};

use super::index::{CANDIDATES, GarbageIndex};
use crate::node::NodeEnv;
use crate::node::shard::context::Context;

pub(in crate::node::shard) struct CollectedBounds<E: NodeEnv> {
    context: Rc<Context<E>>,
    garbage: Rc<GarbageIndex<E>>,
    tree: Keyspace<E>,
}

impl<E: NodeEnv> CollectedBounds<E> {
    pub(in crate::node::shard::store) fn new(
        context: &Rc<Context<E>>,
        garbage: &Rc<GarbageIndex<E>>,
        tree: Keyspace<E>,
    ) -> Self {
        CollectedBounds { context: Rc::clone(context), garbage: Rc::clone(garbage), tree }
    }

    fn load(&self, partition: PartitionId) -> Option<CollectedDots> {
        CollectedDots::from_words(&self.tree.sums(partition.0)?[..])
    }

    pub fn get(&self, partition: PartitionId) -> CollectedDots {
        self.load(partition).unwrap_or_else(|| CollectedDots::up_to(self.garbage.stable_point()))
    }

    /// The batch must be written before the next call for the partition.
    fn stage_words(&self, batch: &mut WriteBatch, partition: PartitionId, words: &[u64]) {
        for (slot, word) in (0..=u8::MAX).zip(words) {
            let difference = word.wrapping_sub(self.tree.sum(partition.0, slot));
            if difference != 0 {
                batch.in_keyspace(CANDIDATES).add(partition.0, slot, difference);
            }
        }
    }

    /// A node without peers forgets dots without a record.
    fn can_record(&self) -> bool {
        self.context.topology().is_some() && self.context.has_peers()
    }

    /// Begins or ends the bounds of all partitions. Call before the stable point advances.
    pub fn update_recording(&self) -> Result<()> {
        if self.context.topology().is_none() {
            return Ok(());
        }
        let can_record = self.can_record();
        let mut batch = WriteBatch::new();
        for partition in self.context.own_partitions().map(PartitionId) {
            if (self.tree.sum(partition.0, 0) != 0) != can_record {
                let words = if can_record { self.get(partition).to_words() } else { vec![0] };
                self.stage_words(&mut batch, partition, &words);
            }
        }
        self.write(batch)
    }

    /// Adds dots to the batch that collects them.
    pub(in crate::node::shard::store) fn record_dots(
        &self,
        batch: &mut WriteBatch,
        partition: PartitionId,
        dots: Vec<Dot>,
        has_stale_nodes: bool,
    ) {
        let Some(mut bound) = self.load(partition) else { return };
        if !seeded(Bug::CollectedDotsNotRecorded) {
            dots.into_iter().for_each(|dot| bound.insert(dot, self.garbage.stable_point()));
        }
        if !has_stale_nodes {
            bound.settle();
        }
        self.stage_words(batch, partition, &bound.to_words());
    }

    /// Call before the forgotten dots are deleted.
    pub fn settle_all(&self) -> Result<()> {
        let mut batch = WriteBatch::new();
        for partition in self.context.own_partitions().map(PartitionId) {
            self.record_dots(&mut batch, partition, Vec::new(), false);
        }
        self.write(batch)
    }

    /// Durably merges the bound of other replicas. Returns the result.
    pub async fn merge(
        &self,
        partition: PartitionId,
        other: &CollectedDots,
    ) -> Result<CollectedDots> {
        let mut merged = self.get(partition);
        merged.merge(other);
        if self.load(partition).as_ref() != Some(&merged) && self.can_record() {
            let mut batch = WriteBatch::new();
            batch.accept_when_full();
            self.stage_words(&mut batch, partition, &merged.to_words());
            self.tree.write(&batch, SyncMode::Durable)?.await?;
        }
        Ok(merged)
    }

    /// The WAL makes the batch durable before any write that relies on it.
    fn write(&self, mut batch: WriteBatch) -> Result<()> {
        if batch.is_empty() {
            return Ok(());
        }
        batch.accept_when_full();
        self.tree.write(&batch, SyncMode::Buffered).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::{Actor, Hlc};

    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn bound_has_fixed_words() {
        let mut bound = CollectedDots::up_to(Hlc(2));
        bound.insert(Dot::new(Actor(3), 4), Hlc(5));
        bound.settle();
        bound.insert(Dot::new(Actor(3), 6), Hlc(7));
        let words: Vec<_> = bound.to_words().into_iter().map(|word| word as u8).collect();
        let words: Vec<_> =
            pin_bytes("collected.sums", &words).into_iter().map(u64::from).collect();
        assert_eq!(CollectedDots::from_words(&words), Some(bound));
    }
}
