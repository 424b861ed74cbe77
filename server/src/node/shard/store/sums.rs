//! The sums of a partition's leaves, by which anti-entropy compares replicas.
//!
//! The batch that stores an object also changes its sums. The `ledger` then adds the change to the
//! repair `log` and to the `tallies` of running listings; `upkeep` does the periodic work.
//!
//! Invariant: full sums that may cover a lost object are *scrambled*. They then equal no others
//! until a listing has counted their residue.

mod ledger;
mod log;
mod migrate;
mod tallies;
mod upkeep;

pub(super) use ledger::Ledger;
pub(super) use log::REPAIR_LOG;
pub(in crate::node::shard) use tallies::TallyRef;
pub(super) use upkeep::Upkeep;

use coronet_lsm::{Commit, Keyspace, Millis, SharedBytes, SummedPut, SyncMode, WriteBatch};
use coronet_probe::{Bug, seeded};
use coronet_ring::anti_entropy::tally::SumChange;
use coronet_ring::leaves::{Contribution, LEAVES, LeafSums, TRANSIENT_GROUPS, leaf_of};
use coronet_ring::{Expiry, ObjectRef, PartitionId, key_hash};

use super::keyspaces::OpenKeyspace;
use super::reader::EngineReader;
use crate::node::NodeEnv;
use crate::node::differences::has_stored_value;
use crate::node::shard::engine_key::{to_partition, to_user_key};
use tallies::SumsId;

/// An object that replaces the stored one.
#[derive(Clone, Copy)]
pub(in crate::node::shard) struct ObjectWrite<'a> {
    /// Starts with the partition.
    pub key: &'a [u8],
    /// Of the key without its partition.
    pub key_hash: u64,
    /// An empty object deletes the key.
    pub bytes: &'a [u8],
    /// What the replaced object has added to the sums of its leaf.
    pub stored_sum: Contribution,
    /// See [`has_stored_value`].
    pub has_stored_value: bool,
    /// `bytes` decoded, if the caller has that.
    pub decoded: Option<&'a ObjectRef<'a>>,
    /// The memory of `bytes`, if the engine may keep it.
    pub owner: Option<&'a SharedBytes>,
}

impl<'a> ObjectWrite<'a> {
    /// `stored` is the object that `bytes` replace.
    pub fn new<E: NodeEnv>(
        engine: &EngineReader<E>,
        key: &'a [u8],
        bytes: &'a [u8],
        stored: Option<&[u8]>,
    ) -> Self {
        let stored = stored.and_then(|it| ObjectRef::decode(it).ok());
        ObjectWrite::replace_decoded(engine, key, bytes, stored.as_ref())
    }

    #[inline]
    pub fn replace_decoded<E: NodeEnv>(
        engine: &EngineReader<E>,
        key: &'a [u8],
        bytes: &'a [u8],
        stored: Option<&ObjectRef<'_>>,
    ) -> Self {
        let key_hash = key_hash(to_user_key(key));
        let stored_sum = stored.map(|it| weigh_object(engine, key_hash, it)).unwrap_or_default();
        let has_stored_value = stored.is_some_and(|it| has_stored_value(bytes, it));
        ObjectWrite {
            key,
            key_hash,
            bytes,
            stored_sum,
            has_stored_value,
            decoded: None,
            owner: None,
        }
    }

    #[inline]
    pub(super) fn decode(&self) -> ObjectRef<'a> {
        self.decoded.copied().unwrap_or_else(|| ObjectRef::decode(self.bytes).unwrap_or_default())
    }

    /// `object` is `bytes` decoded.
    #[inline]
    pub(super) fn to_change<E: NodeEnv>(
        self,
        engine: &EngineReader<E>,
        object: &ObjectRef<'_>,
    ) -> SumChange<'a> {
        debug_assert_eq!(self.key_hash, key_hash(to_user_key(self.key)));
        SumChange {
            key: to_user_key(self.key),
            leaf: leaf_of(self.key_hash),
            delta: weigh_object(engine, self.key_hash, object) - self.stored_sum,
        }
    }
}

/// What an object adds to the sums of its leaf.
#[inline]
pub(in crate::node::shard) fn weigh_object<E: NodeEnv>(
    engine: &EngineReader<E>,
    hash: u64,
    object: &ObjectRef<'_>,
) -> Contribution {
    if object.as_bytes().is_empty() {
        return Contribution::default();
    }
    Contribution::of(hash, object, || engine.wall_micros() / 1000)
}

/// The changes of the lasting and the transient sum, as in [`SummedPut::additions`].
#[inline]
fn list_additions(partition: PartitionId, leaf: u8, delta: Contribution) -> [(u16, u8, u64); 2] {
    let transient = delta.full.wrapping_sub(delta.lasting);
    let transient = if seeded(Bug::SumsIgnoreExpiring) { 0 } else { transient };
    [(partition.0, leaf, delta.lasting), (partition.0 | TRANSIENT_GROUPS, leaf, transient)]
}

#[inline]
fn stage_delta(batch: &mut WriteBatch, partition: PartitionId, leaf: u8, delta: Contribution) {
    for (group, slot, delta) in list_additions(partition, leaf, delta) {
        if delta != 0 {
            batch.add(group, slot, delta);
        }
    }
}

/// Adds a random residue, of which the log has no entry.
pub(super) fn scramble_sums<E: NodeEnv>(
    env: &E,
    tree: &Keyspace<E>,
    partition: PartitionId,
) -> coronet_lsm::Result<()> {
    let noise = if seeded(Bug::SumsNotScrambled) { 0 } else { env.random() };
    let mut batch = WriteBatch::new();
    batch.in_keyspace(tree.id()).accept_when_full();
    (0..=u8::MAX).for_each(|leaf| batch.add(partition.0 | TRANSIENT_GROUPS, leaf, noise));
    tree.write(&batch, SyncMode::Buffered).map(drop)
}

impl<E: NodeEnv> OpenKeyspace<E> {
    /// The lasting sums.
    pub fn leaf_sums(&self, partition: PartitionId) -> Box<LeafSums> {
        self.tree.sums(partition.0).unwrap_or_else(|| Box::new([0; LEAVES]))
    }

    pub fn full_sums(&self, partition: PartitionId) -> Box<LeafSums> {
        let mut sums = self.leaf_sums(partition);
        if let Some(transient) = self.tree.sums(partition.0 | TRANSIENT_GROUPS) {
            sums.iter_mut().zip(*transient).for_each(|(sum, more)| *sum = sum.wrapping_add(more));
        }
        sums
    }

    /// Whether a listing shows all objects that the sums cover.
    pub fn has_sound_sums(&self) -> bool {
        !self.tree.has_damage() && self.tree.policy().max_bytes().is_none()
    }

    /// When the engine ends the entry of an object.
    #[inline]
    fn find_expiry(&self, object: &ObjectRef<'_>) -> Option<Millis> {
        let expiry = match (object.expiry(), self.settings.dating) {
            (Expiry::NEVER, Some(dating)) => dating.date_object(object),
            (expiry, _) => expiry,
        };
        (expiry != Expiry::NEVER).then_some(Millis(expiry.0))
    }

    fn sums_id(&self, partition: PartitionId) -> SumsId {
        SumsId { partition, keyspace: self.id, generation: self.generation }
    }

    /// Writes what [`Self::stage_entry`] would stage for an object that is not empty.
    #[inline]
    pub(super) fn write_entry(
        &self,
        write: ObjectWrite<'_>,
        object: &ObjectRef<'_>,
        change: &SumChange<'_>,
        sync_mode: SyncMode,
    ) -> coronet_lsm::Result<Commit> {
        let ObjectWrite { key, bytes: value, .. } = write;
        let additions = &list_additions(to_partition(key), change.leaf, change.delta);
        let put = SummedPut { key, value, expires_at: self.find_expiry(object), additions };
        self.tree.writable().put_summed(&put, sync_mode)
    }

    /// Adds the entry of an object, which is `write.bytes` decoded, and its change of the sums to
    /// a batch. Returns the expiry.
    #[inline]
    pub(super) fn stage_entry(
        &self,
        batch: &mut WriteBatch,
        write: ObjectWrite<'_>,
        object: &ObjectRef<'_>,
        change: &SumChange<'_>,
    ) -> Option<Millis> {
        let ObjectWrite { key, bytes, .. } = write;
        batch.in_keyspace(self.tree.id());
        stage_delta(batch, to_partition(key), change.leaf, change.delta);
        let expiry = self.find_expiry(object).filter(|_| !bytes.is_empty());
        match expiry {
            _ if batch.has_revisions() => batch.put_shared(key, (bytes, write.owner), expiry),
            Some(at) => batch.put_until(key, bytes, at),
            None if bytes.is_empty() => batch.delete(key),
            None => batch.put(key, bytes),
        }
        expiry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn engine_and_sums_agree_on_the_leaf_of_a_key() {
        for engine_key in (0..1000_u32).map(|n| (n * 70_001).to_be_bytes()) {
            let leaf = leaf_of(key_hash(to_user_key(&engine_key)));
            assert_eq!(coronet_lsm::leaf_of_key(&engine_key), leaf);
        }
    }
}
