//! Incomplete partitions, in which this node may lack writes that it has acknowledged.
//!
//! All partitions of a lost engine are incomplete, as are partitions with damaged keys
//! (`quarantine`). Until the control core has rebuilt a partition from the other replicas, this
//! node merges its objects and refuses its reads, except those of keys that it cannot have lost
//! (`lost_keys`).
//!
//! Each incomplete partition has a marker in an engine keyspace that is created at the first loss.
//! The key is the partition, so the marker follows it when the number of cores changes. The value
//! says which values may be ghosts (`suspects`), and which keys are lost.

mod lost_keys;
mod suspects;

pub(in crate::node::shard) use suspects::{KeySuspects, SuspectScope};
pub(super) use suspects::{delete_suspects, record_suspects};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;

use coronet_lsm::{Engine, KeyspaceOptions, Result, ScanRange, SyncMode, WriteBatch};
use coronet_probe::{Mark, mark};
use coronet_ring::{Actor, Dot, Hlc, PartitionId, SiblingRef};

use crate::node::message::Loss;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{to_partition, write_engine_key};
use crate::node::{ControlMessage, NodeEnv};
use lost_keys::LostKeys;

const MARKER_KEYSPACE: coronet_lsm::KeyspaceId = coronet_lsm::KeyspaceId(2);

/// What the losses of a partition have done to it.
#[derive(Clone)]
pub(in crate::node::shard) struct Marker {
    suspects: SuspectScope,
    /// All, unless the suspects are only the recorded ones.
    lost: LostKeys,
}

impl Marker {
    pub fn for_partition(suspects: SuspectScope) -> Marker {
        Marker { suspects, lost: LostKeys::All }
    }

    /// For damaged ranges whose suspects are recorded.
    pub(super) fn for_ranges(ranges: Vec<ScanRange>) -> Marker {
        Marker { suspects: SuspectScope::Recorded, lost: LostKeys::Ranges(ranges) }
    }

    fn extend(&self, next: &Marker) -> Marker {
        Marker { suspects: self.suspects.extend(next.suspects), lost: self.lost.extend(&next.lost) }
    }

    fn encode(&self) -> Vec<u8> {
        [self.suspects.encode(), self.lost.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Marker {
        match SuspectScope::decode(bytes) {
            suspects @ SuspectScope::Recorded => {
                Marker { suspects, lost: LostKeys::decode(&bytes[1..]) }
            }
            suspects => Marker::for_partition(suspects),
        }
    }
}

pub(in crate::node::shard) struct IncompletePartitions<E: NodeEnv> {
    engine: Engine<E>,
    /// The number of the latest loss of each incomplete partition, and its marker.
    losses: RefCell<BTreeMap<PartitionId, (u64, Marker)>>,
    last_loss: Cell<u64>,
    /// The dots of this process follow this one.
    started_after: Dot,
}

impl<E: NodeEnv> IncompletePartitions<E> {
    /// `own`: the partitions of this core. `is_engine_lost`: the node has run before, but its
    /// engine was just created.
    pub(super) async fn open(
        engine: Engine<E>,
        own: Range<u16>,
        is_engine_lost: bool,
        incarnation: Actor,
    ) -> Result<Self> {
        let started_after = Dot::new(incarnation, engine.last_seq().0);
        let incomplete =
            Self { engine, losses: RefCell::default(), last_loss: Cell::new(0), started_after };
        match incomplete.load_markers().await {
            Ok(()) if !is_engine_lost => {}
            // Any marker may have been in a damaged block.
            Ok(()) | Err(coronet_lsm::Error::Corruption { .. }) => {
                let scope = if is_engine_lost { SuspectScope::Recorded } else { SuspectScope::All };
                let marker = Marker::for_partition(scope);
                // After a restart during the rebuild, all values are suspects.
                incomplete
                    .insert_as(own.map(PartitionId), &marker, |_| SuspectScope::All.encode())
                    .await?;
                incomplete
                    .engine
                    .keyspace(MARKER_KEYSPACE)?
                    .accept_loss(ScanRange::default())
                    .await?;
            }
            Err(error) => return Err(error),
        }
        Ok(incomplete)
    }

    async fn load_markers(&self) -> Result<()> {
        let Ok(markers) = self.engine.keyspace(MARKER_KEYSPACE) else { return Ok(()) };
        let mut scan = markers.scan(ScanRange::default()).await?;
        while let Some((key, value)) = scan.next().await? {
            if let Some(partition) = decode_marker(&key) {
                self.losses.borrow_mut().insert(partition, (0, Marker::decode(&value)));
            }
        }
        Ok(())
    }

    pub fn contains(&self, partition: PartitionId) -> bool {
        self.losses.borrow().contains_key(&partition)
    }

    pub(super) fn find_suspects(&self, partition: PartitionId) -> SuspectScope {
        self.losses.borrow().get(&partition).map_or(SuspectScope::Recorded, |(_, it)| it.suspects)
    }

    pub fn is_lost(&self, partition: PartitionId, key: &[u8]) -> bool {
        let mut engine_key = Vec::new();
        write_engine_key(partition, key, &mut engine_key);
        self.losses.borrow().get(&partition).is_some_and(|(_, it)| it.lost.contains(&engine_key))
    }

    /// Reads no record, so each value of a lost key counts as recorded.
    pub(super) fn can_be_suspect(&self, engine_key: &[u8], value: &SiblingRef<'_>) -> bool {
        self.losses.borrow().get(&to_partition(engine_key)).is_some_and(|(_, it)| {
            match it.suspects {
                SuspectScope::Recorded => it.lost.contains(engine_key),
                scope => scope.contains(value),
            }
        })
    }

    pub(super) fn started_after(&self) -> Dot {
        self.started_after
    }

    fn list_losses(&self) -> Vec<Loss> {
        self.losses
            .borrow()
            .iter()
            .map(|(&partition, &(number, _))| Loss { partition, number })
            .collect()
    }

    pub fn list_partitions(&self) -> Vec<u16> {
        self.losses.borrow().keys().map(|partition| partition.0).collect()
    }

    pub fn len(&self) -> usize {
        self.losses.borrow().len()
    }

    /// Treats partitions as incomplete at once, ahead of [`Self::insert`].
    pub fn withhold(&self, partitions: impl Iterator<Item = PartitionId>) {
        let marker = Marker::for_partition(SuspectScope::Recorded);
        for partition in partitions {
            self.losses.borrow_mut().entry(partition).or_insert((0, marker.clone()));
        }
    }

    /// Marks partitions durably. A rebuild that has already begun no longer completes them.
    pub async fn insert(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        next: &Marker,
    ) -> Result<()> {
        self.insert_as(partitions, next, Marker::encode).await
    }

    async fn insert_as(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        next: &Marker,
        encode: fn(&Marker) -> Vec<u8>,
    ) -> Result<()> {
        if self.engine.keyspace(MARKER_KEYSPACE).is_err() {
            self.engine.create_keyspace(MARKER_KEYSPACE, KeyspaceOptions::default()).await?;
        }
        self.last_loss.set(self.last_loss.get() + 1);
        let mut batch = WriteBatch::new();
        batch.in_keyspace(MARKER_KEYSPACE);
        batch.accept_when_full();
        for partition in partitions {
            let mut losses = self.losses.borrow_mut();
            let intact = Marker::for_ranges(Vec::new());
            let marker = losses.get(&partition).map_or(&intact, |(_, known)| known).extend(next);
            batch.put(&encode_marker(partition), &encode(&marker));
            losses.insert(partition, (self.last_loss.get(), marker));
        }
        self.engine.write(&batch, SyncMode::Durable)?.await.map(drop)
    }

    /// Limits the suspects of a node that has become stale during the rebuild of its restored disk.
    pub async fn record_mark(&self, mark: Hlc, context: &Context<E>) -> Result<()> {
        for Loss { partition, .. } in self.list_losses() {
            if let SuspectScope::Restored { last, successors, marked_at: None } =
                self.find_suspects(partition)
            {
                let scope = SuspectScope::Restored { last, successors, marked_at: Some(mark) };
                self.insert([partition].into_iter(), &Marker::for_partition(scope)).await?;
            }
        }
        self.request_rebuild(context);
        Ok(())
    }

    /// Completes a rebuilt partition, unless it has lost data again.
    pub fn remove(&self, loss: Loss) {
        let mut losses = self.losses.borrow_mut();
        if losses.get(&loss.partition).is_none_or(|(number, _)| *number != loss.number) {
            return;
        }
        mark(Mark::PartitionRebuilt);
        losses.remove(&loss.partition);
        let mut batch = WriteBatch::new();
        batch.in_keyspace(MARKER_KEYSPACE);
        batch.delete(&encode_marker(loss.partition));
        // If the marker stays, the next start compares the partition once more.
        let _ = self.engine.write(&batch, SyncMode::Buffered);
    }

    pub fn request_rebuild(&self, context: &Context<E>) {
        let losses = self.list_losses();
        if !losses.is_empty() {
            context.send_to_control(ControlMessage::Rebuild(losses));
        }
    }
}

fn encode_marker(partition: PartitionId) -> [u8; 2] {
    partition.0.to_be_bytes()
}

fn decode_marker(key: &[u8]) -> Option<PartitionId> {
    Some(PartitionId(u16::from_be_bytes(key.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn marker_has_fixed_bytes() {
        pin_bytes("incomplete.keyspace", &MARKER_KEYSPACE.0.to_le_bytes());
        let key = pin_bytes("incomplete.key", &encode_marker(PartitionId(3)));
        assert_eq!(decode_marker(&key), Some(PartitionId(3)));
    }
}
