//! The sums of a partition's leaves, by which anti-entropy compares replicas.

use coronet_lsm::{Millis, WriteBatch};
use coronet_ring::anti_entropy::leaves::{
    LEAVES, LeafSums, compute_contribution, leaf_of, sum_lasting_dots,
};
use coronet_ring::{Expiry, ObjectRef, PartitionId, key_hash};

use super::keyspaces::OpenKeyspace;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_user_key;

/// An object that replaces the stored one.
#[derive(Clone, Copy)]
pub(in crate::node::shard) struct ObjectWrite<'a> {
    /// Starts with the partition.
    pub key: &'a [u8],
    /// An empty object deletes the key.
    pub bytes: &'a [u8],
    /// The result of [`compute_stored_sum`] for the replaced object.
    pub stored_sum: u64,
    /// `bytes` decoded, if the caller has that.
    pub decoded: Option<&'a ObjectRef<'a>>,
}

/// What the stored object of a key adds to the sum of its leaf. The next write of the key replaces
/// it, see [`OpenKeyspace::stage_entry`].
pub(in crate::node::shard) fn compute_stored_sum(engine_key: &[u8], stored: Option<&[u8]>) -> u64 {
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
    pub fn new(key: &'a [u8], bytes: &'a [u8], stored: Option<&[u8]>) -> Self {
        ObjectWrite { key, bytes, stored_sum: compute_stored_sum(key, stored), decoded: None }
    }

    pub fn replace_decoded(key: &'a [u8], bytes: &'a [u8], stored: Option<&ObjectRef<'_>>) -> Self {
        let stored_sum = stored.map_or(0, |it| sum_lasting_dots(key_hash(to_user_key(key)), it));
        ObjectWrite { key, bytes, stored_sum, decoded: None }
    }
}

impl<E: NodeEnv> OpenKeyspace<E> {
    pub fn leaf_sums(&self, partition: PartitionId) -> Box<LeafSums> {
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
        let ObjectWrite { key, bytes, stored_sum, .. } = write;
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
