//! The replicas of every subpartition, as coordinators and data cores see them.
//!
//! The control core sends a [`PlacementView`] to the data cores whenever it changes. So a data core
//! knows locally whether it can serve a request alone, and refuses a write that cannot
//! succeed before it applies anything.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use coronet_ring::coordinate::list::ReplicaLookup;
use coronet_ring::quorum::{MovingReplica, Peer, ReplicaSet};
use coronet_ring::{
    Epoch, NodeId, PartitionId, PlacementTable, Replication, Subpartition, Topology,
};

/// Bounds the search for an equal set to share: a large cluster has thousands of sets.
const MAX_COMPARED_SETS: usize = 64;
/// A set has 8 more reachable fallbacks than replicas. With all nodes in each set, the sets of 500
/// nodes would take 500 MB per core.
const SPARE_FALLBACKS: usize = 8;

/// What a coordinator needs to know of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberView {
    pub node: NodeId,
    pub is_reachable: bool,
    /// A lower class means a faster node.
    pub latency_class: u8,
}

/// Placement and reachability at one moment.
#[derive(Debug, Clone, Default)]
pub struct PlacementView {
    /// Counts the views since the start of this node.
    pub sequence: u64,
    /// `None` until the cluster is founded.
    pub topology: Option<Arc<Topology>>,
    pub members: Vec<MemberView>,
    /// Peer addresses of the initial nodes that have not joined yet.
    pub missing: Vec<String>,
    /// A control core has no room for further requests.
    pub is_overloaded: bool,
    /// The other nodes refuse this one, so its copies get no more writes.
    pub is_rejected: bool,
    /// This node has told the others that it is stuck or cannot store, with the same effect.
    pub is_down: bool,
    /// This is the first placement, and another node has brought data that this one lacks.
    pub is_unfilled: bool,
}

pub(super) struct ReplicaSets {
    me: NodeId,
    view: PlacementView,
    /// The sets computed from `view`, keyed by the serving N and the other one.
    cached: RefCell<Vec<((u8, u8), CachedSets)>>,
    /// The replication of the last lookup, and the position of its sets in `cached`.
    last_used: Cell<Option<(Replication, usize)>>,
    /// The latest stage of the topology in which a data core has listed a partition for a transfer.
    pub listed_in: Cell<u64>,
}

/// Partitions share equal sets, so that all sets fit the processor's cache.
struct CachedSets {
    /// Sets beyond the first [`MAX_COMPARED_SETS`] may repeat earlier ones.
    distinct: Vec<RankedSet>,
    /// Positions in `distinct`.
    by_subpartition: Vec<Option<u16>>,
}

impl CachedSets {
    #[inline]
    fn get(&self, subpartition: usize) -> Option<Rc<ReplicaSet>> {
        let at = (*self.by_subpartition.get(subpartition)?)?;
        Some(Rc::clone(&self.distinct[usize::from(at)].set))
    }
}

struct RankedSet {
    /// The replicas in the order of the placement table, which decides among equally fast ones.
    placed: Vec<Peer>,
    set: Rc<ReplicaSet>,
}

impl PlacementView {
    /// Whether the views have the same sets, except for the order of their replicas.
    fn has_sets_of(&self, other: &PlacementView) -> bool {
        let describe = |member: &MemberView| (member.node, member.is_reachable);
        self.topology.as_ref().map(Arc::as_ptr) == other.topology.as_ref().map(Arc::as_ptr)
            && self.members.iter().map(describe).eq(other.members.iter().map(describe))
    }
}

impl ReplicaSets {
    pub fn new(me: NodeId) -> Self {
        ReplicaSets {
            me,
            view: PlacementView::default(),
            cached: RefCell::default(),
            last_used: Cell::new(None),
            listed_in: Cell::new(0),
        }
    }

    pub fn update(&mut self, view: PlacementView) {
        if let (None, Some(first)) = (self.topology(), &view.topology) {
            // A listing may have preceded the restart.
            self.listed_in.set(first.placed_since());
        }
        // Latencies change often. Few sets are cheaper to sort at once than to compute again.
        let has_same_sets = view.has_sets_of(&self.view);
        self.view = view;
        self.last_used.set(None);
        let mut cached = self.cached.borrow_mut();
        cached.retain(|(_, sets)| has_same_sets && sets.distinct.len() <= MAX_COMPARED_SETS);
        for RankedSet { placed, set } in cached.iter_mut().flat_map(|(_, it)| &mut it.distinct) {
            Rc::make_mut(set).replicas = self.rank_replicas(placed.clone());
        }
    }

    pub fn view(&self) -> &PlacementView {
        &self.view
    }

    pub fn me(&self) -> NodeId {
        self.me
    }

    #[inline]
    pub fn topology(&self) -> Option<&Topology> {
        self.view.topology.as_deref()
    }

    /// For tasks, which cannot borrow the topology across an await.
    pub fn shared_topology(&self) -> Option<Arc<Topology>> {
        self.view.topology.clone()
    }

    pub fn can_reach_all_members(&self) -> bool {
        self.view.members.iter().all(|member| member.is_reachable)
    }

    pub fn missing_nodes(&self) -> &[String] {
        &self.view.missing
    }

    /// Whether a node was declared lost and other replicas serve in its place.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.topology().is_some_and(|known| known.is_settling() && known.is_lost(node))
    }

    /// Whether writes go to a node: it is an old or a new replica.
    pub fn is_write_target(
        &self,
        node: NodeId,
        subpartition: Subpartition,
        replication: Replication,
    ) -> bool {
        let set = self.get(subpartition, replication);
        contains_node(&set.replicas, node)
            || set.moving.iter().any(|moving| moving.peer.node == node)
    }

    /// The epoch of the placement table; 0 before there is one.
    #[inline]
    pub fn epoch(&self) -> Epoch {
        self.placement_table().map_or(Epoch(0), PlacementTable::epoch)
    }

    /// The version of the topology; 0 before there is one.
    #[inline]
    pub fn version(&self) -> u64 {
        self.topology().map_or(0, Topology::version)
    }

    pub fn member_count(&self) -> usize {
        self.view.members.len()
    }

    pub fn partitions(&self) -> u32 {
        self.placement_table().map_or(0, PlacementTable::partitions)
    }

    #[inline]
    pub fn splits(&self) -> u8 {
        self.topology().map_or(0, Topology::splits)
    }

    /// The keys of each subpartition have the same replicas.
    pub fn split_partition(
        &self,
        partition: PartitionId,
    ) -> impl Iterator<Item = Subpartition> + use<> {
        Subpartition::whole(partition).split_to(self.splits())
    }

    fn placement_table(&self) -> Option<&PlacementTable> {
        self.topology().map(Topology::table)
    }

    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.is_reachable)
    }

    fn member(&self, node: NodeId) -> Option<&MemberView> {
        self.view.members.iter().find(|member| member.node == node)
    }

    /// The replicas of a subpartition, in the order in which a coordinator on this node prefers them:
    /// this node, then reachable nodes, the faster ones first, then the others. Empty before there
    /// is a placement table.
    #[inline]
    pub fn get(&self, subpartition: Subpartition, replication: Replication) -> Rc<ReplicaSet> {
        if let Some((last, at)) = self.last_used.get()
            && last == replication
            && let Some(set) = self.cached.borrow()[at].1.get(subpartition.index(self.splits()))
        {
            return set;
        }
        self.search_set(subpartition, replication)
    }

    #[inline(never)]
    fn search_set(&self, subpartition: Subpartition, replication: Replication) -> Rc<ReplicaSet> {
        let Some(topology) = &self.view.topology else { return Rc::default() };
        let counts = (topology.serving_n(replication), topology.other_n(replication));
        let index = subpartition.index(topology.splits());
        let at = self.cached.borrow().iter().position(|(key, _)| *key == counts);
        self.last_used.set(at.map(|at| (replication, at)));
        at.and_then(|at| self.cached.borrow()[at].1.get(index)).unwrap_or_else(|| {
            self.cache_set(counts, index, self.compute_replicas(subpartition, replication))
        })
    }

    /// The replica to which the client libraries send a key, and the same on all nodes.
    pub fn find_first_replica(&self, subpartition: Subpartition) -> Option<NodeId> {
        self.placement_table()?.list(subpartition).next().map(|it| it.id)
    }

    #[cold]
    fn cache_set(&self, counts: (u8, u8), index: usize, unranked: ReplicaSet) -> Rc<ReplicaSet> {
        let rank = |unranked: ReplicaSet| {
            Rc::new(ReplicaSet { replicas: self.rank_replicas(unranked.replicas), ..unranked })
        };
        let mut cached = self.cached.borrow_mut();
        let at = cached.iter().position(|(key, _)| *key == counts).unwrap_or_else(|| {
            let by_subpartition = vec![None; (self.partitions() as usize) << self.splits()];
            cached.push((counts, CachedSets { distinct: Vec::new(), by_subpartition }));
            cached.len() - 1
        });
        let (_, sets) = &mut cached[at];
        let Some(known) = sets.by_subpartition.get_mut(index) else { return rank(unranked) };
        let mut compared = sets.distinct.iter().take(MAX_COMPARED_SETS);
        let at = compared.position(|RankedSet { placed, set }| {
            let ReplicaSet { replicas, fallbacks, moving } = &unranked;
            (placed, &set.fallbacks, &set.moving) == (replicas, fallbacks, moving)
        });
        let at = at.unwrap_or_else(|| {
            sets.distinct
                .push(RankedSet { placed: unranked.replicas.clone(), set: rank(unranked) });
            sets.distinct.len() - 1
        });
        *known = Some(at as u16); // at most one set per partition
        Rc::clone(&sets.distinct[at].set)
    }

    fn rank_replicas(&self, mut replicas: Vec<Peer>) -> Vec<Peer> {
        replicas.sort_by_key(|it| (it.node != self.me, !it.alive, self.latency_class(it.node)));
        replicas
    }

    pub fn latency_class(&self, node: NodeId) -> u8 {
        self.member(node).map_or(0, |member| member.latency_class)
    }

    /// False if a single replica serves each key, and no previous one still gets its writes.
    pub fn has_other_copies(&self, partition: PartitionId, replication: Replication) -> bool {
        // The sets of all subpartitions have the same size.
        let set = self.get(Subpartition::whole(partition), replication);
        set.replicas.len() != 1
            || (set.moving.len() > 1 && self.topology().is_some_and(Topology::is_settling))
    }

    /// See [`Topology::is_absent`].
    pub fn is_absent(&self, node: NodeId) -> bool {
        self.topology().is_some_and(|known| known.is_absent(node))
    }

    /// See [`Topology::is_unattended`].
    pub fn is_unattended(&self, subpartition: Subpartition, replication: Replication) -> bool {
        self.topology().is_some_and(|known| known.is_unattended(subpartition, replication))
    }

    /// Why this node must not serve the keys of clients.
    #[inline]
    pub fn find_exclusion(&self) -> Option<&'static str> {
        if self.view.is_rejected {
            return Some(
                "the cluster refuses this node as a copy, as removed or as foreign: use another node, \
                 and see the log of this one",
            );
        }
        if self.view.is_down {
            return Some(
                "this node cannot store, or has a stuck core: use another node, and see the log of \
                 this one",
            );
        }
        let is_stale = self.topology().is_some_and(|known| known.is_stale(self.me));
        is_stale.then_some("this node was away for too long and is catching up: use another node")
    }

    /// Checks only the first replica, because [`Self::get`] sorts this node to the front.
    pub fn contains_me(&self, replicas: &ReplicaSet) -> bool {
        replicas.replicas.first().is_some_and(|first| first.node == self.me)
    }

    #[cold]
    fn compute_replicas(&self, subpartition: Subpartition, replication: Replication) -> ReplicaSet {
        let Some(topology) = &self.view.topology else { return ReplicaSet::default() };
        let table = topology.table();
        let n = topology.serving_n(replication);
        let peer = |node: NodeId| Peer {
            node,
            rack: find_rack_number(table, node),
            alive: self.is_reachable(node),
        };
        let replicas: Vec<Peer> =
            table.list(subpartition).take(n.into()).map(|it| peer(it.id)).collect();
        let fallbacks = match is_majority_enough(topology, &replicas) {
            true => Vec::new(),
            false => {
                let ranked = table.rank_fallbacks(subpartition, n).into_iter().map(peer);
                ranked.filter(|peer| peer.alive).take(usize::from(n) + SPARE_FALLBACKS).collect()
            }
        };
        let mut second = topology.other_replicas(subpartition, replication);
        if second.len() == replicas.len()
            && second.iter().all(|node| contains_node(&replicas, *node))
        {
            second.clear(); // the partition does not move
        }
        let moving = |node| MovingReplica {
            peer: peer(node),
            is_filled: topology.is_filled(node, subpartition),
        };
        ReplicaSet { fallbacks, moving: second.into_iter().map(moving).collect(), replicas }
    }
}

/// The placement for listings of a keyspace.
pub(super) struct KeyspacePlacement<'a> {
    pub sets: &'a ReplicaSets,
    pub replication: Replication,
}

impl ReplicaLookup for KeyspacePlacement<'_> {
    fn partitions(&self) -> u32 {
        self.sets.partitions()
    }

    fn splits(&self) -> u8 {
        self.sets.splits()
    }

    fn replicas(&self, subpartition: Subpartition) -> ReplicaSet {
        self.sets.get(subpartition, self.replication).as_ref().clone()
    }

    fn topology_version(&self) -> u64 {
        self.sets.version()
    }

    fn count_lookahead_nodes(&self) -> Option<usize> {
        Some(self.sets.placement_table()?.nodes().len())
    }
}

/// Whether the absent replicas are a minority and all others are reachable. Fallbacks for absent
/// nodes would always hold copies, which would block garbage collection.
fn is_majority_enough(topology: &Topology, replicas: &[Peer]) -> bool {
    let absent = replicas.iter().filter(|peer| topology.is_absent(peer.node)).count();
    (1..replicas.len().div_ceil(2)).contains(&absent)
        && replicas.iter().all(|peer| peer.alive || topology.is_absent(peer.node))
}

fn contains_node(peers: &[Peer], node: NodeId) -> bool {
    peers.iter().any(|peer| peer.node == node)
}

/// Numbers a rack by the index of its first node in the placement table.
fn find_rack_number(table: &PlacementTable, node: NodeId) -> u16 {
    let Some(rack) = table.node(node).map(|placed| placed.rack.as_str()) else { return u16::MAX };
    let first = table.nodes().iter().position(|placed| placed.rack == rack);
    first.and_then(|at| u16::try_from(at).ok()).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use coronet_ring::placement::create_table;
    use coronet_ring::{KeyspaceId, PlacedNode};

    use super::*;

    #[test]
    fn cached_sets_follow_latencies_and_reachability() {
        let place = |id| PlacedNode { id: NodeId(id), rack: id.to_string(), weight: 1 };
        let table = create_table(Epoch(1), 64, 3, (0..5).map(place).collect()).unwrap();
        let topology = Arc::new(Topology::first(table));
        let replication = Replication::new(KeyspaceId::DEFAULT, 3);
        let mut cached = ReplicaSets::new(NodeId(0));
        for round in 0..64u8 {
            let members = (0..5).map(|id: u8| MemberView {
                node: NodeId(id.into()),
                is_reachable: id != round / 8,
                latency_class: round >> id & 1,
            });
            let view = PlacementView {
                topology: Some(Arc::clone(&topology)),
                members: members.collect(),
                ..PlacementView::default()
            };
            let mut fresh = ReplicaSets::new(NodeId(0));
            fresh.update(view.clone());
            cached.update(view);
            for leaf in (0..=255).map(|key| topology.table().locate_key(&[key])) {
                assert_eq!(cached.get(leaf, replication), fresh.get(leaf, replication), "{round}");
            }
        }
    }
}
