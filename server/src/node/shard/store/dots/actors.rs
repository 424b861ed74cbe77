//! The actors under which a core issues dots: one per partition and tenure.
//!
//! The next dot of an actor covers all its earlier ones. So a core that forgets a dot of its own
//! must retire the actor of that partition; the other partitions retain theirs, and their version
//! vectors do not grow. The first actor of each partition is the node's incarnation.
//!
//! Invariant: an actor outlives its process only if it is durable. Successors are stored when the
//! engine closes, and are valid for the incarnation that stored them, which only a clean shutdown
//! at cluster version 1 preserves.

use std::cell::Cell;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use coronet_lsm::{Engine, KeyspaceOptions, Result, ScanRange, SyncMode, WriteBatch};
use coronet_ring::bytes::Reader;
use coronet_ring::{Actor, Incarnation, PartitionId};
use futures_util::future::{Either, join, select};

use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_partition;
use crate::node::shard::store::successors::{SuccessorRange, Successors};

/// Created when the first successor is stored. The key is the partition, so a record follows it
/// when the number of cores changes.
pub(in crate::node::shard::store) const ACTORS: coronet_lsm::KeyspaceId =
    coronet_lsm::KeyspaceId(4);
/// Longest wait for the successors to be stored: on a full disk the write waits until the engine
/// closes.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::node::shard::store) struct Actors<E: NodeEnv> {
    env: E,
    engine: Engine<E>,
    incarnation: Incarnation,
    partitions: Range<u16>,
    /// One per partition of this core.
    current: Vec<Cell<Actor>>,
    successors: Successors,
    has_unsaved_actors: Cell<bool>,
    has_given_up_incarnation: Cell<bool>,
}

impl<E: NodeEnv> Actors<E> {
    /// `partitions`: those of this core.
    pub async fn open(
        env: E,
        engine: Engine<E>,
        incarnation: Incarnation,
        partitions: Range<u16>,
    ) -> Result<Self> {
        let actors = Actors {
            env,
            engine,
            incarnation,
            current: vec![Cell::new(incarnation.into()); partitions.len()],
            partitions,
            successors: Successors::default(),
            has_unsaved_actors: Cell::new(false),
            has_given_up_incarnation: Cell::new(false),
        };
        match actors.load_successors().await {
            Ok(()) => {}
            // The damaged block may have retired any actor.
            Err(coronet_lsm::Error::Corruption { .. }) => actors.retire_all(),
            Err(error) => return Err(error),
        }
        Ok(actors)
    }

    pub(super) fn first(&self) -> Actor {
        self.incarnation.into()
    }

    async fn load_successors(&self) -> Result<()> {
        let Ok(records) = self.engine.keyspace(ACTORS) else { return Ok(()) };
        let mut scan = records.scan(ScanRange::default()).await?;
        while let Some((key, record)) = scan.next().await? {
            if let Some((incarnation, actor)) = decode_record(&record)
                && incarnation == self.incarnation
            {
                // Stored again at the shutdown, because the scrub may drop a damaged record.
                self.set(to_partition(&key), actor);
            }
        }
        Ok(())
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
            self.has_unsaved_actors.set(true);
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

    /// The next start retires the actors of all cores.
    pub fn give_up_incarnation(&self) {
        self.has_given_up_incarnation.set(true);
    }

    /// Whether a restart under the same incarnation would find the current actors.
    pub(super) fn can_retain_incarnation(&self) -> bool {
        !self.has_given_up_incarnation.get() && !self.has_unsaved_actors.get()
    }

    /// Stores the successors before the engine closes; waits at most 2 s for the disk.
    pub async fn close_engine(&self) -> Result<()> {
        match select(pin!(self.save_successors()), pin!(self.env.sleep(SAVE_TIMEOUT))).await {
            Either::Left(_) => self.engine.close().await,
            Either::Right(((), save)) => join(save, self.engine.close()).await.1,
        }
    }

    /// A failure costs a new incarnation at the next start, and nothing else.
    async fn save_successors(&self) {
        if self.has_given_up_incarnation.get() || !self.has_unsaved_actors.get() {
            return;
        }
        self.has_unsaved_actors.set(false);
        if self.write_successors().await.is_err() {
            self.has_unsaved_actors.set(true);
        }
    }

    async fn write_successors(&self) -> Result<()> {
        if self.engine.keyspace(ACTORS).is_err() {
            self.engine.create_keyspace(ACTORS, KeyspaceOptions::default()).await?;
        }
        let mut batch = WriteBatch::new();
        batch.in_keyspace(ACTORS);
        for (partition, actor) in self.partitions.clone().zip(&self.current) {
            if actor.get() != self.incarnation.into() {
                let record = encode_record(self.incarnation, actor.get());
                batch.put(&partition.to_be_bytes(), &record);
            }
        }
        // Twice, because replay mistakes damage in the last batch of the WAL for a torn write.
        self.engine.write(&batch, SyncMode::Durable)?.await?;
        self.engine.write(&batch, SyncMode::Durable)?.await.map(drop)
    }
}

fn encode_record(incarnation: Incarnation, actor: Actor) -> Vec<u8> {
    [incarnation.0, actor.0].map(u64::to_le_bytes).concat()
}

fn decode_record(record: &[u8]) -> Option<(Incarnation, Actor)> {
    let mut reader = Reader::new(record);
    Some((Incarnation(reader.u64()?), Actor(reader.u64()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn record_has_fixed_bytes() {
        pin_bytes("actor.keyspace", &ACTORS.0.to_le_bytes());
        let record = pin_bytes("actor.value", &encode_record(Incarnation(1), Actor(2)));
        assert_eq!(decode_record(&record), Some((Incarnation(1), Actor(2))));
    }
}
