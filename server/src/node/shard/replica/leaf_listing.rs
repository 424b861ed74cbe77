//! Lists the keys of some leaves for anti-entropy, and sends a new replica the objects it lacks.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Scan, ScanOptions, ScanRange};
use coronet_ring::anti_entropy::tally::SumPairs;
use coronet_ring::leaves::{Contribution, LeafSet, leaf_of};
use coronet_ring::rpc::listing::{KeyDigest, KeyObject, KnownKeys, LeafKeysPage};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{ObjectRef, PartitionId, key_hash};

use crate::node::NodeEnv;
use crate::node::shard::engine_key::to_user_key;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{
    ENTRIES_PER_YIELD, OpenKeyspace, Store, TallyRef, build_scan_options, to_leaf_mask,
};

/// A page ends once its keys reach 64 KiB.
const MAX_PAGE_KEY_BYTES: usize = 64 << 10;
/// A page ends once its objects reach 256 KiB, and has no larger object. Requests of clients may
/// wait behind it on the link.
const MAX_PAGE_OBJECT_BYTES: usize = 256 << 10;
/// A page ends once 1 MiB was read for it, so that the throttle of the session that requests
/// the pages can limit the load on the disk.
const MAX_PAGE_READ_BYTES: u64 = 1 << 20;

/// Selects one page of the keys of some leaves.
pub(super) struct LeafListing {
    pub partition: PartitionId,
    pub leaves: LeafSet,
    /// Exclusive lower bound of the keys.
    pub after: Option<Vec<u8>>,
    pub known: Option<Box<KnownKeys>>,
}

impl LeafListing {
    /// Responds with the page, from a task of the background class.
    pub(super) fn start<E: NodeEnv>(
        self,
        store: &Rc<Store<E>>,
        rpc_id: u64,
        keyspace: Rc<OpenKeyspace<E>>,
    ) {
        let env = store.context().env();
        let store = Rc::clone(store);
        env.spawn(TaskClass::Background, async move {
            let page = self.read_page(&store, &keyspace).await;
            let reply = page.map_or_else(Reply::Refused, Reply::Page);
            store.context().send_reply(rpc_id, reply);
        });
    }

    async fn read_page<E: NodeEnv>(
        &self,
        store: &Rc<Store<E>>,
        keyspace: &OpenKeyspace<E>,
    ) -> Result<LeafKeysPage, ReplicaError> {
        let tally = match self.after.as_deref() {
            None => self.begin_listing(store, keyspace).await?,
            after => store.ledger().find_tally(keyspace, self.partition, self.leaves, after),
        };
        // Other objects may be ghosts or outdated; a read of the single key tells.
        let has_sound_objects =
            || !store.is_incomplete(self.partition, keyspace) && !keyspace.tree.has_damage();
        let known = self.known.as_deref().filter(|_| has_sound_objects());
        // Damaged keys must not block the repair of other keys. But a partition's only replica must
        // not move without its damaged keys before the operator has accepted their loss.
        let include_quarantined = store.context().count_replicas(keyspace.replication()) != 1
            || self.has_only_fallback_copies(store, keyspace);
        let leaves = to_leaf_mask(&self.leaves);
        let options =
            ScanOptions { include_quarantined, leaves, ..build_scan_options(self.build_range()) };
        if let Some(tally) = tally.upgrade() {
            tally.borrow_mut().begin_page(store.engine().visible_seq().0);
        }
        let scan = keyspace.tree.scan(options).await.map_err(|error| to_replica_error(&error))?;
        let page = fill_page(store, scan, known).await;
        let (mut page, listed) = page.map_err(|error| to_replica_error(&error))?;
        if !page.objects.is_empty() && !has_sound_objects() {
            return Err(ReplicaError::Busy);
        }
        page.next = page.next.or_else(|| self.until().map(<[u8]>::to_vec));
        if let Some(tally) = tally.upgrade().filter(|_| keyspace.has_sound_sums()) {
            tally.borrow_mut().end_page(&listed, page.next.as_deref());
            let excess = tally.borrow().residue().map(|residue| residue.lasting.clone());
            if let Some(excess) = excess {
                let corrected = store.ledger().correct_sums(keyspace, self.partition, &excess);
                corrected.map_err(|error| to_replica_error(&error))?;
            }
        }
        Ok(page)
    }

    /// Waits until a scan shows all earlier writes.
    async fn begin_listing<E: NodeEnv>(
        &self,
        store: &Rc<Store<E>>,
        keyspace: &OpenKeyspace<E>,
    ) -> Result<TallyRef, ReplicaError> {
        let is_ingested = store.commit_partition(keyspace.id, self.partition).await;
        // Updates that wait for the disk have passed the fence under an earlier topology.
        store.wait_for_updates(self.partition).await;
        let tally = (!store.is_ingesting(keyspace.id, self.partition))
            .then(|| store.ledger().find_tally(keyspace, self.partition, self.leaves, None));
        // A transfer must not miss a write that is acknowledged later, but must be able to read
        // from a full disk.
        if is_ingested && store.wait_for_commits().await {
            Ok(tally.unwrap_or_default())
        } else if store.engine().check_writable().is_ok() {
            Err(ReplicaError::Busy)
        } else {
            Ok(TallyRef::new())
        }
    }

    fn has_only_fallback_copies<E: NodeEnv>(
        &self,
        store: &Store<E>,
        keyspace: &OpenKeyspace<E>,
    ) -> bool {
        let sets = store.context().replica_sets();
        let mut listed =
            sets.split_partition(self.partition).filter(|it| self.leaves.contains_all(it.leaves()));
        self.known.is_none()
            && !listed.any(|it| sets.is_write_target(sets.me(), it, keyspace.replication()))
    }

    fn until(&self) -> Option<&[u8]> {
        self.known.as_ref()?.until.as_deref()
    }

    fn build_range(&self) -> ScanRange {
        let whole = ScanRange::prefix(&self.partition.0.to_be_bytes());
        // The smallest engine key that is greater.
        let to_successor = |key: &[u8]| [&whole.start, key, &[0]].concat();
        let start = self.after.as_deref().map_or(whole.start.clone(), to_successor);
        ScanRange { start, end: self.until().map(to_successor).or(whole.end.clone()) }
    }
}

/// Sends no objects without `known`. Also returns the sums of the listed objects.
async fn fill_page<E: NodeEnv>(
    store: &Store<E>,
    mut scan: Scan<E>,
    known: Option<&KnownKeys>,
) -> coronet_lsm::Result<(LeafKeysPage, SumPairs)> {
    let now = store.engine().wall_micros() / 1000;
    let mut page = LeafKeysPage::default();
    let mut listed = SumPairs::default();
    let mut key_bytes = 0;
    let mut object_bytes = 0;
    let mut entries_read = 0_u32;
    while let Some((engine_key, object)) = scan.entry() {
        let key = to_user_key(engine_key);
        page.read_bytes += (key.len() + object.len()) as u64;
        let hash = key_hash(key);
        let sums = Contribution::of(hash, &ObjectRef::decode(object).unwrap_or_default(), || now);
        listed.add(leaf_of(hash), sums);
        let digest = sums.full;
        if digest != 0 {
            key_bytes += key.len() + size_of::<KeyDigest>();
            let is_lacking = known.is_some_and(|known| !known.hashes.contains(&hash));
            if is_lacking && object.len() <= MAX_PAGE_OBJECT_BYTES {
                object_bytes += object.len();
                page.objects.push(KeyObject { key: key.to_vec(), object: object.to_vec() });
            } else {
                let bytes = u32::try_from(object.len()).unwrap_or(u32::MAX);
                page.entries.push(KeyDigest { key: key.to_vec(), digest, bytes });
            }
        }
        if key_bytes >= MAX_PAGE_KEY_BYTES
            || object_bytes >= MAX_PAGE_OBJECT_BYTES
            || page.read_bytes + scan.excluded_bytes() >= MAX_PAGE_READ_BYTES
        {
            page.next = Some(key.to_vec());
            break;
        }
        entries_read = entries_read.wrapping_add(1);
        if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
            store.context().env().coop().await;
        }
        scan.advance().await?;
    }
    page.read_bytes += scan.excluded_bytes();
    Ok((page, listed))
}
