//! Responds to inventories: the totals of all keyspaces, or the places that have garbage.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::{BitOr, Range};
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_probe::{Bug, seeded};
use coronet_ring::leaves::{LeafSet, TRANSIENT_GROUPS};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{KeyspaceId, NodeId, PartitionId, Subpartition, Topology};

use crate::node::NodeEnv;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{KeyspaceStamp, OpenKeyspace, Store};
use coronet_ring::rpc::inventory::{InventoryRequest, KeyspaceTotal, Totals, TotalsRequest};

type SharedLeaves = Vec<(PartitionId, LeafSet)>;

/// The totals of the last response, which hold while their keyspace does not change.
struct KnownTotals {
    request: TotalsRequest,
    totals: BTreeMap<KeyspaceId, (KeyspaceStamp, u64)>,
}

pub(super) struct Inventories<E: NodeEnv> {
    store: Rc<Store<E>>,
    /// By the other node and the first partition; only of one stage of the topology.
    known: RefCell<BTreeMap<(NodeId, PartitionId), KnownTotals>>,
}

impl<E: NodeEnv> Inventories<E> {
    pub fn new(store: &Rc<Store<E>>) -> Self {
        Inventories { store: Rc::clone(store), known: RefCell::default() }
    }

    pub fn send_inventory(
        self: &Rc<Self>,
        rpc_id: u64,
        first: PartitionId,
        request: InventoryRequest,
    ) {
        let inventories = Rc::clone(self);
        self.store.context().env().spawn(TaskClass::Background, async move {
            let store = &inventories.store;
            let reply = match request {
                InventoryRequest::Totals(request) => {
                    inventories.list_totals(first, request).await.map(Reply::Totals)
                }
                InventoryRequest::Garbage(cycle) => {
                    let partitions = first.0..store.context().own_partitions().end;
                    let places = store.garbage().list_places(partitions, cycle).await;
                    places.map(Reply::GarbagePlaces).map_err(|error| to_replica_error(&error))
                }
            };
            store.context().send_reply(rpc_id, reply.unwrap_or_else(Reply::Refused));
        });
    }

    async fn list_totals(
        &self,
        first: PartitionId,
        request: TotalsRequest,
    ) -> Result<Totals, ReplicaError> {
        let context = self.store.context();
        let topology = context.topology().filter(|known| {
            known.placed_since() == request.placed_since
                && known.table().node(request.other).is_some()
                && request.end <= context.own_partitions().end
        });
        let topology = topology.ok_or(ReplicaError::NotReplica)?;
        let nodes = [context.config().node_id, request.other];
        let partitions = first.0..request.end;
        let log = self.store.ledger().log().ok_or(ReplicaError::Busy)?;
        if !partitions.clone().all(|it| log.has_begun(PartitionId(it))) {
            return Err(ReplicaError::Busy);
        }
        let has_losses =
            || partitions.clone().any(|it| self.store.incomplete().contains(PartitionId(it)));
        let was_incomplete = has_losses();
        let known = self.known.borrow_mut().remove(&(request.other, first));
        let mut totals =
            known.filter(|it| it.request == request).map(|it| it.totals).unwrap_or_default();
        let mut leaves_by_n = BTreeMap::new();
        let mut keyspaces = Vec::new();
        for (keyspace, stamp) in self.store.keyspaces().stamp_all() {
            let n = topology.serving_n(keyspace.replication());
            let total = match totals.get(&keyspace.id) {
                Some(&(summed_at, total))
                    if summed_at == stamp || seeded(Bug::OldTotalsReported) =>
                {
                    total
                }
                _ => {
                    let find = || find_shared_leaves(&topology, nodes, partitions.clone(), n);
                    let total = compute_total(&keyspace, leaves_by_n.entry(n).or_insert_with(find));
                    totals.insert(keyspace.id, (stamp, total));
                    context.env().coop().await;
                    total
                }
            };
            keyspaces.push(KeyspaceTotal { keyspace: keyspace.id, n, total });
        }
        let mut known = self.known.borrow_mut();
        known.retain(|_, it| it.request.placed_since == request.placed_since);
        known.insert((request.other, first), KnownTotals { request, totals });
        keyspaces.sort_unstable_by_key(|it| it.keyspace);
        Ok(Totals { is_incomplete: was_incomplete || has_losses(), keyspaces })
    }
}

fn find_shared_leaves(
    topology: &Topology,
    nodes: [NodeId; 2],
    partitions: Range<u16>,
    n: u8,
) -> SharedLeaves {
    let is_shared = |subpartition: &Subpartition| {
        let replicas = topology.table().preference_list(*subpartition, n);
        nodes.iter().all(|node| replicas.contains(node))
    };
    let find_leaves = |partition| {
        let shared = topology.split_partition(partition).filter(is_shared);
        Some((partition, shared.map(Subpartition::leaves).reduce(LeafSet::bitor)?))
    };
    partitions.map(PartitionId).filter_map(find_leaves).collect()
}

/// Adds up all sums that the sessions of these leaves would compare.
fn compute_total<E: NodeEnv>(keyspace: &OpenKeyspace<E>, shared: &SharedLeaves) -> u64 {
    let mut total = 0_u64;
    for (partition, leaves) in shared {
        for group in [partition.0, partition.0 | TRANSIENT_GROUPS] {
            total = total.wrapping_add(keyspace.tree.total_of(group, leaves));
        }
    }
    total
}
