//! The candidates for collection, in a keyspace of the engine.
//!
//! | key (big endian) | value (little endian) |
//! |---|---|
//! | partition u16, cycle u64, keyspace u32, user key | digest u64, newest timestamp u64 |
//! | partition u16 | highest counter u64 of an own dot that this core has forgotten |

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use coronet_lsm::{
    Engine, Keyspace, KeyspaceOptions, Result, ScanOptions, ScanRange, SyncMode, WriteBatch,
};
use coronet_ring::bytes::Reader;
use coronet_ring::causality::retired::WornKeys;
use coronet_ring::rpc::listing::{KeyDigest, LeafKeysPage, hash_object};
use coronet_ring::{Cycle, Hlc, Horizon, KeyspaceId, ObjectRef, PartitionId};

use crate::node::NodeEnv;
use coronet_ring::rpc::inventory::GarbagePlaces;

pub(in crate::node::shard::store) const CANDIDATES: coronet_lsm::KeyspaceId =
    coronet_lsm::KeyspaceId(3);
/// A page of candidates ends once their keys and values reach 16 KiB: about 300 short keys.
const MAX_PAGE_BYTES: usize = 16 << 10;
/// An inventory ends with the partition in which it reaches 16 places: work for as many sessions
/// as run at once.
const MAX_PAGE_PLACES: usize = 16;
/// A larger object is identified by its head, so that a small write of it hashes little.
const MAX_HASHED_BYTES: usize = 16 << 10;

/// An object that had garbage when it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::node::shard) struct Candidate {
    pub partition: PartitionId,
    pub cycle: Cycle,
    pub keyspace: KeyspaceId,
    pub key: Vec<u8>,
    pub digest: u64,
    pub written: Hlc,
}

/// Identifies the state of an object that a candidate may collect.
#[derive(Clone, Copy)]
pub(in crate::node::shard::store) struct ObjectStamp {
    pub digest: u64,
    /// The newest timestamp of its siblings.
    pub written: Hlc,
}

impl ObjectStamp {
    pub fn new(object: &ObjectRef<'_>) -> Self {
        let bytes = object.as_bytes();
        let is_large = bytes.len() > MAX_HASHED_BYTES;
        let digest = if is_large { object.hash_head() } else { hash_object(bytes) };
        ObjectStamp { digest, written: object.latest_hlc() }
    }
}

impl Candidate {
    pub(in crate::node::shard::store) fn encode_index_key(&self) -> Vec<u8> {
        let prefix = encode_cycle_prefix(self.partition, self.cycle);
        [&prefix[..], &self.keyspace.0.to_be_bytes(), &self.key].concat()
    }

    fn encode_value(&self) -> [[u8; 8]; 2] {
        [self.digest, self.written.0].map(u64::to_le_bytes)
    }

    pub(super) fn write(&self, batch: &mut WriteBatch) {
        batch.in_keyspace(CANDIDATES);
        batch.put(&self.encode_index_key(), self.encode_value().as_flattened());
    }

    fn decode(index_key: &[u8], value: &[u8]) -> Option<Self> {
        let mut key = Reader::new(index_key);
        let mut value = Reader::new(value);
        Some(Candidate {
            partition: PartitionId(u16::from_be_bytes(key.array()?)),
            cycle: Cycle(u64::from_be_bytes(key.array()?)),
            keyspace: KeyspaceId(u32::from_be_bytes(key.array()?)),
            key: key.rest().to_vec(),
            digest: value.u64()?,
            written: Hlc(value.u64()?),
        })
    }
}

pub(super) fn encode_cycle_prefix(partition: PartitionId, cycle: Cycle) -> Vec<u8> {
    [&partition.0.to_be_bytes()[..], &cycle.0.to_be_bytes()].concat()
}

/// The index keys of a partition's candidates of some cycles.
pub(in crate::node::shard) fn build_cycle_range(
    partition: PartitionId,
    cycles: Range<u64>,
) -> ScanRange {
    let start = encode_cycle_prefix(partition, Cycle(cycles.start));
    ScanRange { start, end: Some(encode_cycle_prefix(partition, Cycle(cycles.end))) }
}

pub(in crate::node::shard) struct GarbageIndex<E: NodeEnv> {
    tree: Keyspace<E>,
    horizon: Cell<Horizon>,
    /// The cycle of the cluster while this stale node returns to it.
    fence: Cell<Cycle>,
    last_garbage: Cell<Cycle>,
    is_disturbed: Cell<bool>,
    forgotten_counter: Cell<u64>,
    /// The numbers of forgotten dots, for the partitions in which they have been counted.
    pub(super) forgotten_counts: RefCell<BTreeMap<PartitionId, Rc<Cell<usize>>>>,
    pub(super) worn_keys: RefCell<WornKeys>,
}

impl<E: NodeEnv> GarbageIndex<E> {
    pub(in crate::node::shard::store) async fn open(engine: &Engine<E>) -> Result<Self> {
        if engine.keyspace(CANDIDATES).is_err() {
            let options =
                KeyspaceOptions { memtable_percent: Some(10), ..KeyspaceOptions::default() };
            engine.create_keyspace(CANDIDATES, options).await?;
        }
        let index = GarbageIndex {
            tree: engine.keyspace(CANDIDATES)?,
            horizon: Cell::default(),
            fence: Cell::default(),
            last_garbage: Cell::default(),
            is_disturbed: Cell::new(false),
            forgotten_counter: Cell::new(0),
            forgotten_counts: RefCell::default(),
            worn_keys: RefCell::default(),
        };
        match index.load_forgotten_counter().await {
            // Without the counter, an old context costs a needless new incarnation.
            Ok(()) | Err(coronet_lsm::Error::Corruption { .. }) => Ok(index),
            Err(error) => Err(error),
        }
    }

    async fn load_forgotten_counter(&self) -> Result<()> {
        for partition in self.list_partitions().await? {
            let stored = self.tree.get(&partition.0.to_be_bytes()).await?;
            self.forget_dots(stored.and_then(|value| Reader::new(&value).u64()).unwrap_or(0));
        }
        Ok(())
    }

    /// The partitions that have or have had candidates.
    pub async fn list_partitions(&self) -> Result<Vec<PartitionId>> {
        let mut partitions = Vec::new();
        let mut scan = self.tree.scan(ScanOptions::default()).await?;
        while let Some(prefix) = scan.entry().and_then(|(key, _)| key.first_chunk()) {
            let partition = u16::from_be_bytes(*prefix);
            partitions.push(PartitionId(partition));
            let Some(next) = partition.checked_add(1) else { break };
            scan.seek(&next.to_be_bytes()).await?;
        }
        Ok(partitions)
    }

    /// The keyspaces with candidates of a cycle, in the first of `partitions`.
    pub async fn list_places(&self, partitions: Range<u16>, cycle: Cycle) -> Result<GarbagePlaces> {
        let start = encode_cycle_prefix(PartitionId(partitions.start), cycle);
        let range = ScanRange { start, end: Some(partitions.end.to_be_bytes().to_vec()) };
        let mut scan = self.tree.scan(range).await?;
        let mut page = GarbagePlaces { end: partitions.end, places: Vec::new() };
        while let Some((key, _)) = scan.entry()
            && let Some(partition) =
                key.first_chunk().map(|it| PartitionId(u16::from_be_bytes(*it)))
            && partition.0 < page.end
        {
            let prefix = encode_cycle_prefix(partition, cycle);
            let keyspace = key.strip_prefix(&prefix[..]).and_then(|rest| rest.first_chunk());
            let keyspace = keyspace.map(|id| u32::from_be_bytes(*id));
            page.places.extend(keyspace.map(|id| (partition, KeyspaceId(id))));
            if page.places.len() >= MAX_PAGE_PLACES {
                page.end = partition.0 + 1;
            }
            let next = match keyspace.and_then(|id| id.checked_add(1)) {
                Some(id) => [&prefix[..], &id.to_be_bytes()].concat(),
                None if key < &prefix[..] => prefix,
                None => encode_cycle_prefix(PartitionId(partition.0 + 1), cycle),
            };
            scan.seek(&next).await?;
        }
        Ok(page)
    }

    pub fn horizon(&self) -> Horizon {
        self.horizon.get()
    }

    /// Whether a request of this cycle may carry a value whose tombstone is gone.
    pub(in crate::node::shard::store) fn is_outdated(&self, cycle: Cycle) -> bool {
        cycle.is_outdated_in(self.horizon().cycle.max(self.fence.get()))
    }

    pub fn set_horizon(&self, horizon: Horizon) {
        self.horizon.set(horizon);
        self.worn_keys.borrow_mut().enter_cycle(horizon.cycle);
    }

    pub fn record_disturbance(&self) {
        self.is_disturbed.set(true);
    }

    /// Whether a disturbance has not been reported yet.
    pub fn is_disturbed(&self) -> bool {
        self.is_disturbed.get()
    }

    pub fn take_disturbance(&self) -> bool {
        self.is_disturbed.take()
    }

    pub fn last_garbage(&self) -> Cycle {
        self.last_garbage.get()
    }

    /// Whether a dot of this node may be missing because its object was collected.
    pub(in crate::node::shard::store) fn can_have_forgotten(&self, counter: u64) -> bool {
        counter <= self.forgotten_counter.get()
    }

    pub(in crate::node::shard::store) fn forget_dots(&self, counter: u64) {
        self.forgotten_counter.set(self.forgotten_counter.get().max(counter));
    }

    /// Stores the forgotten counter with a partition, which it follows when the number of cores
    /// changes. Returns when all earlier writes of the core are committed in `sync_mode`.
    pub async fn commit(&self, partition: PartitionId, sync_mode: SyncMode) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CANDIDATES);
        batch.accept_when_full();
        batch.put(&partition.0.to_be_bytes(), &self.forgotten_counter.get().to_le_bytes());
        self.tree.write(&batch, sync_mode)?.await.map(drop)
    }

    /// Adds a candidate of the current cycle to the batch that stores its object.
    pub(in crate::node::shard::store) fn record_candidate(
        &self,
        batch: &mut WriteBatch,
        keyspace: KeyspaceId,
        engine_key: &[u8],
        stamp: ObjectStamp,
    ) {
        let Some((partition, key)) = engine_key.split_first_chunk() else { return };
        let partition = PartitionId(u16::from_be_bytes(*partition));
        let cycle = self.horizon().cycle;
        let key = key.to_vec();
        let candidate = Candidate {
            partition,
            cycle,
            keyspace,
            key,
            digest: stamp.digest,
            written: stamp.written,
        };
        self.put_candidate(batch, &candidate);
    }

    fn put_candidate(&self, batch: &mut WriteBatch, candidate: &Candidate) {
        self.last_garbage.set(candidate.cycle);
        candidate.write(batch);
    }

    /// Reads the first candidates of a range and removes them from the range; `None` at its end.
    pub async fn read_page(&self, range: &mut ScanRange) -> Result<Option<Vec<Candidate>>> {
        let mut scan = self.tree.scan(range.clone()).await?;
        let mut page = Vec::new();
        let mut bytes = 0;
        while bytes < MAX_PAGE_BYTES
            && let Some((key, value)) = scan.next().await?
        {
            bytes += key.len() + value.len();
            page.extend(Candidate::decode(&key, &value));
            range.start = key;
            range.start.push(0); // the smallest greater key
        }
        Ok((bytes > 0).then_some(page))
    }

    /// Moves candidates to the current cycle, because the other replicas no longer fetch their
    /// original cycle.
    pub async fn renew_candidates(&self, mut range: ScanRange) -> Result<()> {
        while let Some(page) = self.read_page(&mut range).await? {
            let mut batch = WriteBatch::new();
            batch.in_keyspace(CANDIDATES);
            batch.accept_when_full();
            for candidate in page {
                batch.delete(&candidate.encode_index_key());
                let cycle = self.horizon().cycle;
                self.put_candidate(&mut batch, &Candidate { cycle, ..candidate });
            }
            self.tree.write(&batch, SyncMode::Buffered)?.await?;
        }
        Ok(())
    }

    /// Lists the candidates of a cycle for a replica that compares them with its own.
    pub async fn list_candidates(
        &self,
        keyspace: KeyspaceId,
        partition: PartitionId,
        cycle: Cycle,
        after: Option<Vec<u8>>,
    ) -> Result<LeafKeysPage> {
        let prefix =
            [encode_cycle_prefix(partition, cycle), keyspace.0.to_be_bytes().to_vec()].concat();
        let mut range = ScanRange::prefix(&prefix);
        if let Some(after) = after {
            range.start.extend(after.into_iter().chain([0])); // the smallest greater key
        }
        let page = self.read_page(&mut range).await?.unwrap_or_default();
        let next = page.last().map(|last| last.key.clone());
        let to_entry =
            |found: Candidate| KeyDigest { key: found.key, digest: found.digest, bytes: 0 };
        let entries = page.into_iter().map(to_entry).collect();
        Ok(LeafKeysPage { entries, next, ..LeafKeysPage::default() })
    }

    pub fn stable_point(&self) -> Hlc {
        self.horizon().stable_point
    }

    /// Treats requests as if this node had reached `cycle`.
    pub fn set_fence(&self, cycle: Cycle) {
        self.fence.set(cycle);
    }

    pub(in crate::node::shard::store) fn worn_keys(&self) -> Ref<'_, WornKeys> {
        self.worn_keys.borrow()
    }

    pub(in crate::node::shard::store) fn reset_forgotten_count(&self, partition: PartitionId) {
        self.forgotten_counts.borrow_mut().remove(&partition);
    }
}

pub(in crate::node::shard::store) fn build_candidate_deletion(candidate: &Candidate) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(CANDIDATES);
    batch.accept_when_full();
    batch.delete(&candidate.encode_index_key());
    batch
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn candidate_has_fixed_bytes() {
        let candidate = Candidate {
            partition: PartitionId(1),
            cycle: Cycle(2),
            keyspace: KeyspaceId(3),
            key: b"key".to_vec(),
            digest: 4,
            written: Hlc(5),
        };
        pin_bytes("candidate.keyspace", &CANDIDATES.0.to_le_bytes());
        let key = pin_bytes("candidate.key", &candidate.encode_index_key());
        let value = pin_bytes("candidate.value", candidate.encode_value().as_flattened());
        assert_eq!(Candidate::decode(&key, &value), Some(candidate));
    }
}
