//! The replica side of anti-entropy: the sums of a partition's leaves.

use coronet_lsm::{Millis, WriteBatch};
use coronet_ring::anti_entropy::leaves::{
    LEAVES, LeafSums, compute_contribution, leaf_of, sum_lasting_dots,
};
use coronet_ring::collection::garbage::has_garbage;
use coronet_ring::coordinate::message::{self, ReplicaResponse};
use coronet_ring::{Expiry, ObjectRef, PartitionId, key_hash};

use super::garbage::ObjectStamp;
use super::keyspaces::OpenKeyspace;
use super::{ShardInner, to_user_key};
use crate::node::NodeEnv;

/// An object that replaces the stored one.
#[derive(Clone, Copy)]
pub(super) struct ObjectWrite<'a> {
    /// Starts with the partition.
    pub key: &'a [u8],
    /// An empty object deletes the key.
    pub bytes: &'a [u8],
    /// The result of [`compute_stored_sum`] for the replaced object.
    pub stored_sum: u64,
}

/// What the stored object of a key adds to the sum of its leaf. The next write of the key replaces
/// it, see [`ShardInner::stage_object`].
pub(super) fn compute_stored_sum(engine_key: &[u8], stored: Option<&[u8]>) -> u64 {
    compute_contribution(key_hash(to_user_key(engine_key)), stored)
}

/// Adds the difference that an object makes to the batch that stores it.
fn update_sum(batch: &mut WriteBatch, engine_key: &[u8], object: &ObjectRef<'_>, stored_sum: u64) {
    let Some((partition, key)) = engine_key.split_first_chunk::<2>() else { return };
    let hash = key_hash(key);
    let difference = sum_lasting_dots(hash, object).wrapping_sub(stored_sum);
    if difference != 0 {
        batch.add(u16::from_be_bytes(*partition), leaf_of(hash), difference);
    }
}

impl<'a> ObjectWrite<'a> {
    /// `stored` is the object that `bytes` replace.
    pub(super) fn new(key: &'a [u8], bytes: &'a [u8], stored: Option<&[u8]>) -> Self {
        ObjectWrite { key, bytes, stored_sum: compute_stored_sum(key, stored) }
    }
}

impl<E: NodeEnv> OpenKeyspace<E> {
    pub(super) fn leaf_sums(&self, partition: PartitionId) -> Box<LeafSums> {
        self.tree.sums(partition.0).unwrap_or_else(|| Box::new([0; LEAVES]))
    }

    /// Adds the entry of an object, which is `write.bytes` decoded, and its part of the sums to a
    /// batch. Returns the expiry.
    pub(super) fn stage_entry(
        &self,
        batch: &mut WriteBatch,
        write: ObjectWrite<'_>,
        object: &ObjectRef<'_>,
    ) -> Option<Millis> {
        let ObjectWrite { key, bytes, stored_sum } = write;
        batch.in_keyspace(self.tree.id());
        update_sum(batch, key, object, stored_sum);
        let expiry = object.expiry();
        let expiry = (expiry != Expiry::NEVER).then_some(Millis(expiry.0));
        match expiry {
            Some(at) => batch.put_until(key, bytes, at),
            None if bytes.is_empty() => batch.delete(key),
            None => batch.put(key, bytes),
        }
        expiry
    }
}

impl<E: NodeEnv> ShardInner<E> {
    /// Adds an object to a batch, with its part of the sums and its candidate for collection.
    ///
    /// Returns the expiry. It depends on the object, not on this node's clock or settings, so all
    /// replicas drop the object at the same time, and none restores it on another one.
    pub(super) fn stage_object(
        &self,
        batch: &mut WriteBatch,
        keyspace: &OpenKeyspace<E>,
        write: ObjectWrite<'_>,
    ) -> Option<Millis> {
        let ObjectWrite { key, bytes, .. } = write;
        let object = ObjectRef::decode(bytes).unwrap_or_default();
        let expiry = keyspace.stage_entry(batch, write, &object);
        if self.needs_expiry_marker(keyspace, &object) {
            self.expiring.record_write(batch, keyspace.id, key);
        }
        if !bytes.is_empty() && has_garbage(&object) {
            let stamp =
                ObjectStamp { digest: message::hash_object(bytes), written: object.latest_hlc() };
            self.garbage.record_candidate(batch, keyspace.id, key, stamp);
        }
        self.journal.record_write(&self.engine, keyspace.id, to_user_key(key), bytes);
        self.record_fallback_copy(keyspace, key);
        if object.is_deleted() {
            batch.accept_when_full();
        }
        expiry
    }

    /// A value that expires is in no sum, even if its object lasts.
    pub(super) fn needs_expiry_marker(
        &self,
        keyspace: &OpenKeyspace<E>,
        object: &ObjectRef<'_>,
    ) -> bool {
        object.siblings().any(|sibling| sibling.expiry != Expiry::NEVER)
            && keyspace.settings.ttl.is_none()
            && !self.expiring.contains(keyspace.id)
    }

    pub(super) fn sum_leaves(
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        known_total: Option<u64>,
    ) -> ReplicaResponse {
        let is_known = known_total == Some(keyspace.tree.total(partition.0));
        ReplicaResponse::LeafSums((!is_known).then(|| keyspace.leaf_sums(partition)))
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
