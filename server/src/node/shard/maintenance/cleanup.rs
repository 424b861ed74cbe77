//! Deletes leftovers: objects of partitions that this node does not serve.
//!
//! An object with a hint stays, because it may be the only copy of a write. The control core
//! decides when to delete, and remembers that it was done (`cluster::repair::cleanup`).
//!
//! In a split partition, leftovers lie between the keys that this node serves, and finding them
//! reads all leaf maps. So a cycle of garbage collection searches such a partition only if a
//! leftover may have been written since its last search. It skips a keyspace that has not changed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::BitOr;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{ScanOptions, ScanRange};
use coronet_probe::{Bug, seeded};
use coronet_ring::leaves::LeafSet;
use coronet_ring::{KeyspaceId, NodeId, PartitionId, Replication, Subpartition, Topology};

use super::handoff::Handoff;
use crate::node::shard::context::Context;
use crate::node::shard::store::{
    KeyspaceStamp, OpenKeyspace, PartitionSet, Store, build_scan_options, to_leaf_mask,
};
use crate::node::{ControlMessage, NodeEnv};

/// A sweep deletes one page at a time, which ends at 256 keys or 1 MiB.
const MAX_PAGE_KEYS: usize = 256;
const MAX_PAGE_BYTES: usize = 1 << 20;
/// Minimum time per page, which limits a core to 64,000 deletions per second.
const PAGE_INTERVAL: Duration = Duration::from_millis(4);
const BUSY_BACKOFF: Duration = Duration::from_millis(100);
const ERROR_BACKOFF: Duration = Duration::from_secs(10);

pub(in crate::node::shard) struct Cleanup<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    handoff: Rc<Handoff<E>>,
    is_running: Cell<bool>,
    /// The version of placement and stale nodes in which a cycle has searched all partitions.
    searched_in: Cell<u64>,
    /// The keyspaces as they were when a search in that version left no leftover.
    clean: RefCell<BTreeMap<KeyspaceId, KeyspaceStamp>>,
}

impl<E: NodeEnv> Cleanup<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>, handoff: &Rc<Handoff<E>>) -> Self {
        Cleanup {
            context: Rc::clone(context),
            store: Rc::clone(store),
            handoff: Rc::clone(handoff),
            is_running: Cell::default(),
            searched_in: Cell::default(),
            clean: RefCell::default(),
        }
    }

    /// Starts this core's cleanup for a stage of the topology. Reports its end to the control core,
    /// which repeats the request until then.
    pub fn start_cleanup(self: &Rc<Self>, stage: u64) {
        let topology = self.context.topology();
        let Some(topology) = topology.filter(|topology| topology.placed_since() == stage) else {
            return;
        };
        if self.is_running.get() || self.store.keyspaces().is_applying() {
            return;
        }
        self.is_running.set(true);
        let cleanup = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            let is_done = match topology.is_settling() {
                true if !topology.is_leaving(cleanup.context.config().node_id) => {
                    cleanup.store.incomplete().len() == 0
                }
                true => cleanup.store.wait_for_commits().await && cleanup.handoff.is_drained(),
                false => {
                    let keyspaces = cleanup.store.keyspaces().all();
                    cleanup.new_sweep(stage).delete_all(&topology, keyspaces, None).await
                }
            };
            cleanup.is_running.set(false);
            if is_done {
                cleanup.context.send_to_control(ControlMessage::CleanedUp {
                    core: cleanup.context.me(),
                    stage,
                });
            }
        });
    }

    /// Deletes the fallback copies whose hints are delivered. Returns whether none is left.
    pub(super) async fn delete_fallback_copies(&self) -> bool {
        let topology = self.context.topology();
        let Some(topology) = topology.as_deref().filter(|known| known.change().is_none()) else {
            return false;
        };
        if self.is_running.get() {
            return false;
        }
        self.is_running.set(true);
        let sweep = self.new_sweep(topology.placed_since());
        let leftovers = self.store.leftovers();
        let version = topology.collection_version();
        // Taken before the wait, so that each write is either readable or recorded for the next
        // sweep.
        let written = leftovers.take_written();
        let selection = (self.searched_in.get() == version).then_some(&written);
        let mut changed = self.store.keyspaces().stamp_all();
        if selection.is_some() && !self.store.has_ingestions() {
            let clean = self.clean.borrow();
            changed.retain(|(keyspace, stamp)| {
                clean.get(&keyspace.id) != Some(stamp) && !seeded(Bug::ChangedKeyspaceNotSearched)
            });
        }
        let keyspaces = changed.iter().map(|(keyspace, _)| Rc::clone(keyspace)).collect();
        let is_done = self.store.wait_for_commits().await
            && sweep.delete_all(topology, keyspaces, selection).await;
        self.is_running.set(false);
        let is_clean = is_done && !sweep.has_spared.get();
        match is_clean {
            true => {
                self.searched_in.set(version);
                self.clean.borrow_mut().extend(changed.iter().map(|(it, stamp)| (it.id, *stamp)));
            }
            false => leftovers.restore_written(written),
        }
        is_clean
    }

    fn new_sweep(&self, stage: u64) -> Sweep<'_, E> {
        Sweep {
            context: &self.context,
            store: &self.store,
            handoff: &self.handoff,
            stage,
            has_spared: Cell::new(false),
        }
    }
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
struct Sweep<'a, E: NodeEnv> {
    context: &'a Context<E>,
    store: &'a Rc<Store<E>>,
    handoff: &'a Handoff<E>,
    stage: u64,
    /// At least one object was not deleted because it has a hint.
    has_spared: Cell<bool>,
}

impl<E: NodeEnv> Sweep<'_, E> {
    fn is_current(&self) -> bool {
        let replica_sets = self.context.replica_sets();
        let stage = replica_sets.topology().map(Topology::placed_since);
        stage == Some(self.stage) && !self.context.is_draining()
    }

    /// Returns whether all leftovers are deleted durably. `selection`: which of the partitions that
    /// this node serves in part may have leftovers; `None` searches all.
    async fn delete_all(
        &self,
        topology: &Topology,
        keyspaces: Vec<Rc<OpenKeyspace<E>>>,
        selection: Option<&PartitionSet>,
    ) -> bool {
        let me = self.context.config().node_id;
        let mut unserved_by_n = BTreeMap::<_, Vec<_>>::new();
        for keyspace in keyspaces {
            let replication = keyspace.replication();
            let n = (topology.serving_n(replication), topology.other_n(replication));
            let unserved = unserved_by_n.entry(n).or_insert_with(|| {
                let partitions = self.context.own_partitions().map(PartitionId);
                let all =
                    partitions.map(|it| (it, find_leftover_leaves(topology, me, it, replication)));
                all.filter(|(_, leaves)| !leaves.is_empty()).collect()
            });
            for &(partition, leaves) in &*unserved {
                let is_selected = leaves == LeafSet::ALL
                    || selection.is_none_or(|set| set.contains(&(keyspace.id, partition)));
                if !is_selected || seeded(Bug::LeftoversKept) {
                    continue;
                }
                if let Err(error) = self.delete_leaves(&keyspace, partition, leaves).await {
                    self.context.env().log(&format!(
                        "cannot delete the keys of {partition} that this node does not serve: {error}; \
                         retrying; until then this node fetches no partitions; check the disk"
                    ));
                    self.context.env().sleep(ERROR_BACKOFF).await;
                    return false;
                }
                self.context.env().coop().await;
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
        while self.is_current() && !self.store.commit_partition(keyspace.id, partition).await {}
        let mut range = ScanRange::prefix(&partition.0.to_be_bytes());
        while self.is_current() {
            let keys = read_page(keyspace, range.clone(), leaves).await?;
            let Some(last) = keys.last() else { break };
            let next = [&last[..], &[0]].concat(); // the smallest greater key
            let deleted = self.delete_page(keyspace, partition, keys).await;
            self.store.leftovers().take_page();
            match deleted {
                Ok(true) => range.start = next,
                Ok(false) | Err(coronet_lsm::Error::Busy { .. }) => {
                    self.context.env().sleep(BUSY_BACKOFF).await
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
        self.store.leftovers().start_page(keyspace.id, partition);
        // After this wait each hint is either readable or recorded in the page.
        if !self.store.wait_for_commits().await {
            return Ok(false);
        }
        let listed = keys.len();
        let keys = self.handoff.remove_hinted_keys(keyspace.id, keys).await?;
        let key_count = keys.len();
        keys.into_iter().for_each(|key| self.store.delete_leftover(keyspace, key));
        self.context.env().sleep(PAGE_INTERVAL).await;
        while self.store.leftovers().is_deleting(key_count) {
            self.context.env().sleep(PAGE_INTERVAL).await;
        }
        let Some(page) = self.store.leftovers().take_page() else { return Ok(false) };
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
