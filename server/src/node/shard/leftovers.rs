//! Deletes leftovers: objects of partitions that this node does not serve.
//!
//! An object with a hint stays, because it may be the only copy of a write. The control core
//! decides when to delete, and remembers that it was done (`cluster::cleanup`).
//!
//! In a split partition, leftovers lie between the keys that this node serves, and finding them
//! reads all leaf maps. So a cycle of garbage collection searches such a partition only if a
//! leftover may have been written since its last search.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::BitOr;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Commit, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::anti_entropy::leaves::{LeafSet, leaf_of};
use coronet_ring::{
    Actor, KeyspaceId, NodeId, ObjectRef, PartitionId, Replication, Subpartition, Topology,
    key_hash,
};

use super::anti_entropy::compute_stored_sum;
use super::keyspaces::OpenKeyspace;
use super::leaf_listing::to_leaf_mask;
use super::list::build_scan_options;
use super::{ShardInner, to_leaf, to_user_key};
use crate::node::counters::count;
use crate::node::{ControlMessage, NodeEnv};

/// A sweep deletes one page at a time, which ends at 256 keys or 1 MiB.
const MAX_PAGE_KEYS: usize = 256;
const MAX_PAGE_BYTES: usize = 1 << 20;
/// Minimum time per page, which limits a core to 64,000 deletions per second.
const PAGE_INTERVAL: Duration = Duration::from_millis(4);
const BUSY_BACKOFF: Duration = Duration::from_millis(100);
const ERROR_BACKOFF: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Leftovers {
    is_running: Cell<bool>,
    page: RefCell<Option<Page>>,
    /// The version of placement and stale nodes in which a cycle has searched all partitions.
    searched_in: Cell<u64>,
    /// Split partitions that may have got a leftover since.
    written: RefCell<PartitionSet>,
}

type PartitionSet = BTreeSet<(KeyspaceId, PartitionId)>;

/// The deletion of some keys of one partition.
struct Page {
    keyspace: KeyspaceId,
    partition: PartitionId,
    /// Engine keys that got a hint since the page began.
    spared: BTreeSet<Vec<u8>>,
    /// One result per processed key; `None` if nothing was deleted.
    results: Vec<coronet_lsm::Result<Option<Commit>>>,
}

impl Leftovers {
    /// Protects an object that is being written with a hint.
    pub(super) fn spare_object(&self, keyspace: KeyspaceId, engine_key: &[u8]) {
        if let Some(page) = &mut *self.page.borrow_mut()
            && page.keyspace == keyspace
            && engine_key.starts_with(&page.partition.0.to_be_bytes())
        {
            page.spared.insert(engine_key.to_vec());
        }
    }

    fn is_deleting(&self, keys: usize) -> bool {
        self.page.borrow().as_ref().is_some_and(|page| page.results.len() < keys)
    }
}

impl<E: NodeEnv> ShardInner<E> {
    /// Called for every object that is written.
    pub(super) fn record_fallback_copy(&self, keyspace: &OpenKeyspace<E>, engine_key: &[u8]) {
        if self.replica_sets.borrow().splits() == 0 {
            return;
        }
        let leaf = to_leaf(engine_key);
        if !self.is_replica(leaf, keyspace) {
            self.leftovers.written.borrow_mut().insert((keyspace.id, leaf.partition));
        }
    }
}

/// Starts this core's cleanup for a stage of the topology. Reports its end to the control core,
/// which repeats the request until then.
pub(super) fn start_cleanup<E: NodeEnv>(shard: &Rc<ShardInner<E>>, stage: u64) {
    let topology = shard.topology();
    let Some(topology) = topology.filter(|topology| topology.placed_since() == stage) else {
        return;
    };
    if shard.leftovers.is_running.get() || shard.keyspaces.is_applying() {
        return;
    }
    shard.leftovers.is_running.set(true);
    let sweep = Sweep::new(shard, stage);
    shard.env.spawn(TaskClass::Background, async move {
        let shard = &sweep.shard;
        let is_done = match topology.is_settling() {
            true if !topology.is_leaving(shard.config.node_id) => shard.incomplete.len() == 0,
            true => shard.wait_for_commits().await && shard.hints.is_drained(),
            false => sweep.delete_all(&topology, None).await,
        };
        shard.leftovers.is_running.set(false);
        if is_done {
            shard.send_to_control(ControlMessage::CleanedUp { core: shard.me, stage });
        }
    });
}

/// Deletes the fallback copies whose hints are delivered. Returns whether none is left.
pub(super) async fn delete_fallback_copies<E: NodeEnv>(shard: &Rc<ShardInner<E>>) -> bool {
    let topology = shard.topology();
    let Some(topology) = topology.as_deref().filter(|known| known.change().is_none()) else {
        return false;
    };
    if shard.leftovers.is_running.get() {
        return false;
    }
    shard.leftovers.is_running.set(true);
    let sweep = Sweep::new(shard, topology.placed_since());
    let leftovers = &shard.leftovers;
    let version = topology.collection_version();
    // Taken before the wait, so that each write is either readable or recorded for the next sweep.
    let mut written = leftovers.written.take();
    let selection = (leftovers.searched_in.get() == version).then_some(&written);
    let is_done = shard.wait_for_commits().await && sweep.delete_all(topology, selection).await;
    leftovers.is_running.set(false);
    let is_clean = is_done && !sweep.has_spared.get();
    match is_clean {
        true => leftovers.searched_in.set(version),
        false => leftovers.written.borrow_mut().append(&mut written),
    }
    is_clean
}

/// The leaves of a partition whose objects are leftovers on the node `me`.
fn find_leftover_leaves(
    topology: &Topology,
    me: NodeId,
    partition: PartitionId,
    replication: Replication,
) -> LeafSet {
    let unneeded = topology.split_partition(partition).filter(|subpartition| {
        !topology.is_copy_needed(me, *subpartition, replication)
            && !topology.is_unattended(*subpartition, replication)
    });
    match unneeded.map(Subpartition::leaves).reduce(LeafSet::bitor) {
        Some(_) if seeded(Bug::CleanupIgnoresSplit) => LeafSet::ALL,
        leaves => leaves.unwrap_or_default(),
    }
}

/// One pass over the partitions of a core.
struct Sweep<E: NodeEnv> {
    shard: Rc<ShardInner<E>>,
    stage: u64,
    /// At least one object was not deleted because it has a hint.
    has_spared: Cell<bool>,
}

impl<E: NodeEnv> Sweep<E> {
    fn new(shard: &Rc<ShardInner<E>>, stage: u64) -> Self {
        Sweep { shard: Rc::clone(shard), stage, has_spared: Cell::new(false) }
    }

    fn is_current(&self) -> bool {
        let replica_sets = self.shard.replica_sets.borrow();
        let stage = replica_sets.topology().map(Topology::placed_since);
        stage == Some(self.stage) && !self.shard.is_draining.get()
    }

    /// Returns whether all leftovers are deleted durably. `selection`: which of the partitions that
    /// this node serves in part may have leftovers; `None` searches all.
    async fn delete_all(&self, topology: &Topology, selection: Option<&PartitionSet>) -> bool {
        let shard = &self.shard;
        let me = shard.config.node_id;
        for keyspace in shard.keyspaces.all() {
            for partition in shard.own_partitions().map(PartitionId) {
                let leaves = find_leftover_leaves(topology, me, partition, keyspace.replication());
                let is_selected = leaves == LeafSet::ALL
                    || selection.is_none_or(|set| set.contains(&(keyspace.id, partition)));
                if leaves.is_empty() || !is_selected || seeded(Bug::LeftoversKept) {
                    continue;
                }
                if let Err(error) = self.delete_leaves(&keyspace, partition, leaves).await {
                    shard.env.log(&format!(
                        "cannot delete the keys of {partition} that this node does not serve: {error}; \
                         retrying; until then this node fetches no partitions; check the disk"
                    ));
                    shard.env.sleep(ERROR_BACKOFF).await;
                    return false;
                }
                shard.env.coop().await;
            }
        }
        self.is_current()
    }

    async fn delete_leaves(
        &self,
        keyspace: &Rc<OpenKeyspace<E>>,
        partition: PartitionId,
        leaves: LeafSet,
    ) -> coronet_lsm::Result<()> {
        let shard = &self.shard;
        while self.is_current()
            && !shard.ingestions.commit_partition(shard, keyspace.id, partition).await
        {}
        let mut range = ScanRange::prefix(&partition.0.to_be_bytes());
        while self.is_current() {
            let keys = read_page(keyspace, range.clone(), leaves).await?;
            let Some(last) = keys.last() else { break };
            let next = [&last[..], &[0]].concat(); // the smallest greater key
            let deleted = self.delete_page(keyspace, partition, keys).await;
            self.shard.leftovers.page.take();
            match deleted {
                Ok(true) => range.start = next,
                Ok(false) | Err(coronet_lsm::Error::Busy { .. }) => {
                    self.shard.env.sleep(BUSY_BACKOFF).await
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns false if nothing was deleted, because earlier writes have not committed.
    async fn delete_page(
        &self,
        keyspace: &Rc<OpenKeyspace<E>>,
        partition: PartitionId,
        keys: Vec<Vec<u8>>,
    ) -> coronet_lsm::Result<bool> {
        let shard = &self.shard;
        let page =
            Page { keyspace: keyspace.id, partition, spared: BTreeSet::new(), results: Vec::new() };
        shard.leftovers.page.replace(Some(page));
        // After this wait each hint is either readable or recorded in the page.
        if !shard.wait_for_commits().await {
            return Ok(false);
        }
        let listed = keys.len();
        let keys = shard.hints.remove_hinted_keys(keyspace.id, keys).await?;
        let key_count = keys.len();
        keys.into_iter().for_each(|key| self.start_deletion(keyspace, key));
        shard.env.sleep(PAGE_INTERVAL).await;
        while shard.leftovers.is_deleting(key_count) {
            shard.env.sleep(PAGE_INTERVAL).await;
        }
        let Some(page) = shard.leftovers.page.take() else { return Ok(false) };
        if key_count < listed || !page.spared.is_empty() {
            self.has_spared.set(true);
        }
        for result in page.results {
            if let Some(commit) = result? {
                commit.await?;
            }
        }
        Ok(true)
    }

    /// Deletes a key under its lock, and adds the result to the page.
    fn start_deletion(&self, keyspace: &Rc<OpenKeyspace<E>>, key: Vec<u8>) {
        let tree = keyspace.tree.clone();
        self.shard.update_key(keyspace, &key, move |shard, key, stored| {
            let mut page = shard.leftovers.page.borrow_mut();
            let page = page.as_mut()?;
            let result = match stored {
                Ok(Some(object)) if !page.spared.contains(key) => {
                    delete_object(shard, &tree, page.partition, key, object).map(Some)
                }
                Ok(_) => Ok(None),
                Err(error) => Err(error.clone()),
            };
            let is_deleted = matches!(result, Ok(Some(_)));
            page.results.push(result);
            is_deleted.then(Vec::new)
        });
    }
}

/// The first engine keys of some leaves in a range.
async fn read_page<E: NodeEnv>(
    keyspace: &OpenKeyspace<E>,
    range: ScanRange,
    leaves: LeafSet,
) -> coronet_lsm::Result<Vec<Vec<u8>>> {
    let leaves = to_leaf_mask(&leaves);
    let options = ScanOptions { include_quarantined: true, leaves, ..build_scan_options(range) };
    let mut scan = keyspace.tree.scan(options).await?;
    let mut keys = Vec::new();
    let mut bytes = 0;
    while let Some((key, object)) = scan.entry() {
        bytes += key.len() + object.len();
        keys.push(key.to_vec());
        if keys.len() >= MAX_PAGE_KEYS || bytes >= MAX_PAGE_BYTES {
            break;
        }
        scan.advance().await?;
    }
    Ok(keys)
}

fn has_dot_of(object: &[u8], actor: Actor) -> bool {
    ObjectRef::decode(object).is_ok_and(|object| object.context().highest(actor) > 0)
}

fn delete_object<E: NodeEnv>(
    shard: &ShardInner<E>,
    tree: &coronet_lsm::Keyspace<E>,
    partition: PartitionId,
    key: &[u8],
    object: &[u8],
) -> coronet_lsm::Result<Commit> {
    // The next dot of an actor covers its earlier ones, so it would replace the forgotten writes.
    if has_dot_of(object, shard.actors.get(partition)) {
        shard.actors.retire(partition);
    }
    let mut batch = WriteBatch::new();
    batch.in_keyspace(tree.id());
    batch.accept_when_full();
    batch.delete(key);
    let leaf = leaf_of(key_hash(to_user_key(key)));
    batch.add(partition.0, leaf, compute_stored_sum(key, Some(object)).wrapping_neg());
    let commit = tree.write(&batch, SyncMode::Durable)?;
    mark(Mark::LeftoverDeleted);
    count(&shard.counters.leftovers_deleted);
    Ok(commit)
}
