//! The replica side of anti-entropy: sums and keys of a partition's leaves.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{LeafMask, Millis, ScanOptions, ScanRange, WriteBatch};
use coronet_ring::anti_entropy::leaves::{
    LEAVES, LeafSet, LeafSums, compute_contribution, compute_digest, leaf_of,
};
use coronet_ring::collection::garbage::has_garbage;
use coronet_ring::coordinate::message::{
    self, KeyDigest, LeafKeysPage, ReplicaError, ReplicaResponse,
};
use coronet_ring::{Expiry, ObjectRef, PartitionId, key_hash};

use super::garbage::ObjectStamp;
use super::keyspaces::OpenKeyspace;
use super::list::{ENTRIES_PER_YIELD, build_scan_options};
use super::reply::to_replica_error;
use super::{ShardInner, to_user_key};
use crate::node::NodeEnv;

/// A page ends once its entries reach 64 KiB.
const MAX_PAGE_BYTES: usize = 64 << 10;
/// A page ends once 1 MiB was read for it, so that the throttle of the session that requests
/// the pages can limit the load on the disk.
const MAX_PAGE_READ_BYTES: u64 = 1 << 20;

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

/// Selects one page of the keys of some leaves.
pub(super) struct LeafListing {
    pub partition: PartitionId,
    pub leaves: LeafSet,
    /// Exclusive lower bound of the keys.
    pub after: Option<Vec<u8>>,
}

/// What the stored object of a key adds to the sum of its leaf. The next write of the key replaces
/// it, see [`ShardInner::stage_object`].
pub(super) fn compute_stored_sum(engine_key: &[u8], stored: Option<&[u8]>) -> u64 {
    compute_contribution(key_hash(to_user_key(engine_key)), stored)
}

/// Adds the difference that an object makes to the batch that stores it.
fn update_sum(batch: &mut WriteBatch, engine_key: &[u8], object: &[u8], stored_sum: u64) {
    let Some((partition, key)) = engine_key.split_first_chunk::<2>() else { return };
    let hash = key_hash(key);
    let difference = compute_contribution(hash, Some(object)).wrapping_sub(stored_sum);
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
        let ObjectWrite { key, bytes, stored_sum } = write;
        batch.in_keyspace(keyspace.tree.id());
        update_sum(batch, key, bytes, stored_sum);
        let object = ObjectRef::decode(bytes).unwrap_or_default();
        let expiry = object.expiry();
        let expiry = (expiry != Expiry::NEVER).then_some(Millis(expiry.0));
        match expiry {
            Some(at) => batch.put_until(key, bytes, at),
            None if bytes.is_empty() => batch.delete(key),
            None => batch.put(key, bytes),
        }
        // A value that expires is in no sum, even if its object lasts.
        let has_expiring_value = object.siblings().any(|sibling| sibling.expiry != Expiry::NEVER);
        if has_expiring_value && keyspace.settings.ttl.is_none() {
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

    pub(super) fn sum_leaves(
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        known_total: Option<u64>,
    ) -> ReplicaResponse {
        let is_known = known_total == Some(keyspace.tree.total(partition.0));
        ReplicaResponse::LeafSums((!is_known).then(|| keyspace.leaf_sums(partition)))
    }

    /// Responds with a page of keys, from a task of the background class.
    pub(super) fn list_leaves(
        self: &Rc<Self>,
        rpc_id: u64,
        keyspace: Rc<OpenKeyspace<E>>,
        listing: LeafListing,
    ) {
        let shard = Rc::clone(self);
        self.env.spawn(TaskClass::Background, async move {
            let page = shard.read_leaf_keys(&keyspace, listing).await;
            let response = page.map_or_else(ReplicaResponse::Refused, ReplicaResponse::LeafKeys);
            shard.send_response(rpc_id, response);
        });
    }

    async fn read_leaf_keys(
        &self,
        keyspace: &OpenKeyspace<E>,
        listing: LeafListing,
    ) -> Result<LeafKeysPage, ReplicaError> {
        let LeafListing { partition, leaves, after } = listing;
        if after.is_none() {
            // Updates that wait for the disk have passed the fence under an earlier topology.
            self.key_locks.wait_for_updates(&self.env, partition).await;
        }
        // A transfer must not miss a write that is acknowledged later, but must be able to read
        // from a full disk.
        if after.is_none() && !self.wait_for_commits().await && self.engine.check_writable().is_ok()
        {
            return Err(ReplicaError::Busy);
        }
        let mut range = ScanRange::prefix(&partition.0.to_be_bytes());
        if let Some(after) = after {
            range.start.extend_from_slice(&after);
            range.start.push(0); // the smallest greater key
        }
        let now = self.engine.wall_micros() / 1000;
        // Damaged keys must not block the repair of other keys. But a partition's only replica must
        // not move without its damaged keys before the operator has accepted their loss.
        let include_quarantined = self.count_replicas(keyspace.replication()) != 1;
        let leaves = to_leaf_mask(&leaves);
        let options = ScanOptions { include_quarantined, leaves, ..build_scan_options(range) };
        let scan = keyspace.tree.scan(options).await;
        let mut scan = scan.map_err(|error| to_replica_error(&error))?;
        let mut page = LeafKeysPage::default();
        let mut entry_bytes = 0;
        let mut entries_read = 0_u32;
        while let Some((engine_key, object)) = scan.entry() {
            let key = to_user_key(engine_key);
            page.read_bytes += (key.len() + object.len()) as u64;
            let digest = compute_digest(key_hash(key), object, now);
            if digest != 0 {
                let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
                entry_bytes += key.len() + size_of::<KeyDigest>();
                page.entries.push(KeyDigest { key: key.to_vec(), digest, bytes });
            }
            if entry_bytes >= MAX_PAGE_BYTES
                || page.read_bytes + scan.excluded_bytes() >= MAX_PAGE_READ_BYTES
            {
                page.next = Some(key.to_vec());
                break;
            }
            entries_read = entries_read.wrapping_add(1);
            if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
                self.env.coop().await;
            }
            scan.advance().await.map_err(|error| to_replica_error(&error))?;
        }
        page.read_bytes += scan.excluded_bytes();
        Ok(page)
    }
}

/// `None` for all leaves, so that the scan reads no leaf maps.
pub(super) fn to_leaf_mask(leaves: &LeafSet) -> Option<LeafMask> {
    (*leaves != LeafSet::ALL).then(|| (0..=u8::MAX).filter(|leaf| leaves.contains(*leaf)).collect())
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
