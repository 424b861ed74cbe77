//! Finds the partitions and keyspaces in which the other replicas have garbage to fetch.
//!
//! Invariant: a partition is planned only once each source has sent an inventory that covers it.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::collection::cycles::Cycles;
use coronet_ring::rpc::Reply;
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId};

use crate::node::cluster::coordination::InventoryRpc;
use crate::node::cluster::membership::Members;
use crate::node::cluster::repair::copies::PartitionCopy;
use crate::node::cluster::repair::session::PlannedInventory;
use coronet_ring::rpc::inventory::{GarbagePlaces, InventoryRequest};

const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Source {
    page: GarbagePlaces,
    pending_id: Option<u64>,
    retry_at: Nanos,
}

#[derive(Default)]
pub(in crate::node::cluster::repair) struct GarbageSources {
    /// `None` until the fetch begins.
    sources: Option<BTreeMap<NodeId, Source>>,
    due: Cycle,
    last_id: u64,
    unsent: Vec<PlannedInventory>,
}

impl GarbageSources {
    /// Responses to earlier requests no longer count.
    pub(super) fn reset(&mut self) {
        *self = GarbageSources { last_id: self.last_id, ..GarbageSources::default() };
    }

    /// Keeps the replicas that may have garbage of the cycle `due`, and returns whether there are
    /// any.
    pub(super) fn select_sources(
        &mut self,
        due: Cycle,
        cycles: &Cycles,
        members: &Members,
    ) -> bool {
        self.due = due;
        let is_source =
            |node| cycles.has_garbage_of(node, due) && !is_ignored_source(members, node);
        let sources = self.sources.get_or_insert_with(|| {
            let Some(topology) = members.topology() else { return BTreeMap::new() };
            if !topology.nodes().into_iter().any(|node| node != members.me() && is_source(node)) {
                return BTreeMap::new();
            }
            let keyspaces = members.list_keyspace_replicas().into_iter();
            let n = keyspaces.map(|it| topology.serving_n(it)).max().unwrap_or_default();
            let peers = topology.table().find_peers(members.me(), n);
            peers.into_iter().map(|peer| (peer, Source::default())).collect()
        });
        sources.retain(|node, _| is_source(*node));
        !sources.is_empty()
    }

    /// Call with ascending partitions. `None` while an inventory is missing.
    pub(super) fn plan_copies(
        &mut self,
        partition: PartitionId,
        now: Nanos,
        members: &Members,
    ) -> Option<Vec<PartitionCopy>> {
        if !self.require_pages(partition, now) {
            return None;
        }
        let is_known =
            |id: &KeyspaceId| *id == KeyspaceId::DEFAULT || members.keyspace(*id).is_some();
        let mut planned = Vec::new();
        for (node, source) in self.sources.as_ref()? {
            let listed = source.page.list_keyspaces(partition).filter(is_known);
            for replication in listed.map(|id| members.replication(id)) {
                for (subpartition, peer) in members.list_peers(partition, replication) {
                    if peer == *node {
                        planned.push(PartitionCopy::new(subpartition, replication.keyspace, peer));
                    }
                }
            }
        }
        Some(planned)
    }

    /// Returns whether the pages of all sources cover the partition; plans the missing ones.
    fn require_pages(&mut self, partition: PartitionId, now: Nanos) -> bool {
        let mut has_all = true;
        for (node, source) in self.sources.iter_mut().flatten() {
            if partition.0 < source.page.end {
                continue;
            }
            has_all = false;
            if source.pending_id.is_none() && now >= source.retry_at {
                self.last_id += 1;
                source.pending_id = Some(self.last_id);
                self.unsent.push(PlannedInventory {
                    to: *node,
                    rpc: InventoryRpc::Garbage(self.last_id),
                    first: partition,
                    request: InventoryRequest::Garbage(self.due),
                });
            }
        }
        has_all || seeded(Bug::InventoryNotAwaited)
    }

    pub fn take_unsent(&mut self) -> Vec<PlannedInventory> {
        std::mem::take(&mut self.unsent)
    }

    pub fn on_inventory(&mut self, id: u64, reply: Option<Reply>, now: Nanos) {
        let mut sources = self.sources.iter_mut().flat_map(BTreeMap::values_mut);
        let Some(source) = sources.find(|source| source.pending_id == Some(id)) else { return };
        source.pending_id = None;
        match reply {
            Some(Reply::GarbagePlaces(page)) if page.end > source.page.end => source.page = page,
            _ => source.retry_at = now.after(RETRY_DELAY),
        }
    }

    pub fn abort_inventory_of(&mut self, node: NodeId) {
        if let Some(source) = self.sources.as_mut().and_then(|sources| sources.get_mut(&node)) {
            source.pending_id = None;
        }
    }
}

fn is_ignored_source(members: &Members, node: NodeId) -> bool {
    members.is_absent(node)
        || seeded(Bug::GarbageNotFetched)
        || (seeded(Bug::AbsentNodeIgnored) && !members.is_reachable(node))
}
