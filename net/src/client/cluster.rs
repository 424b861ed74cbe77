//! The client's view of the cluster: chooses the node for each request and refreshes the topology.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use coronet_model::{Epoch, NodeId, PartitionId, PlacementTable, Subpartition};

use super::address::Address;
use super::builder::ClientBuilder;
use super::call::Target;
use super::clock::ServerClock;
use super::counters::ClientCounters;
use super::discovery::AddressBook;
use super::hedge::Hedging;
use super::host::{Instant, spawn};
use super::layout::Layout;
use super::node::Node;
use super::topology::Topology;
use super::{ClientError, lock};

/// Shortest time between two topology refreshes, whatever triggers them.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);
/// Age at which the topology is refreshed while a node is down or the placement table is missing.
const DEGRADED_MAX_AGE: Duration = Duration::from_secs(1);
/// Members queried for the topology before all known addresses are tried.
const MAX_QUERIED_MEMBERS: usize = 5;

#[derive(Debug)]
struct Member {
    node: Arc<Node>,
    /// Whether the node that reported the topology can reach this one.
    is_alive: bool,
}

/// Immutable snapshot of the cluster.
#[derive(Debug)]
pub(super) struct ClusterView {
    /// `None` for a standalone node and for a pinned client.
    pub topology: Option<Topology>,
    /// The node this client connected to first. Preferred for requests that concern no key.
    pub contact: Arc<Node>,
    members: BTreeMap<NodeId, Member>,
    /// Number of members that are reported as alive.
    alive: usize,
}

impl ClusterView {
    fn standalone(contact: Arc<Node>) -> Self {
        Self { topology: None, contact, members: BTreeMap::new(), alive: 0 }
    }

    pub(super) fn is_clustered(&self) -> bool {
        self.topology.is_some()
    }

    /// Reuses the nodes of the `previous` view, so that their connections stay open.
    fn new(
        contact: Arc<Node>,
        topology: Topology,
        previous: &ClusterView,
    ) -> Result<Self, ClientError> {
        contact.is_member.store(true, Ordering::Relaxed);
        let mut members = BTreeMap::new();
        for described in &topology.nodes {
            let address = Address::parse(&described.address)?;
            let known = match previous.members.get(&described.id) {
                Some(member) => Some(&member.node),
                None => (contact.id == described.id).then_some(&contact),
            };
            // With port forwarding, the address the client used differs from the one the node
            // announces. The dialed address stays in use while it has a connection.
            let node = match known {
                Some(node) if node.address == address || node.is_connected() => Arc::clone(node),
                _ => Arc::new(Node::member(described.id, address, described.cores)),
            };
            members.insert(described.id, Member { node, is_alive: described.alive });
        }
        let contact = match members.get(&contact.id) {
            Some(moved) if !contact.is_connected() => Arc::clone(&moved.node),
            _ => contact,
        };
        Ok(Self { alive: count_alive(&topology), topology: Some(topology), contact, members })
    }

    /// Epoch of the placement table; `None` without a topology.
    pub fn epoch(&self) -> Option<Epoch> {
        self.topology.as_ref().map(Topology::epoch)
    }

    /// Number of partitions, if there is a placement table.
    pub fn partitions(&self) -> Option<u32> {
        self.topology.as_ref()?.table.as_ref().map(PlacementTable::partitions)
    }

    /// Whether the node that reported the topology reaches at most half of the members.
    pub fn is_of_minority(&self) -> bool {
        self.is_clustered() && self.alive * 2 <= self.members.len()
    }

    /// Whether the topology is newer, or from a node that reaches more members.
    pub fn is_worse_than(&self, topology: &Topology) -> bool {
        (self.epoch(), self.alive) < (Some(topology.epoch()), count_alive(topology))
    }

    /// The members that are reported as down.
    pub fn suspects(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.members.values().filter(|member| !member.is_alive).map(|member| &member.node)
    }

    /// Whether a live node may still serve: the last of the nodes that `refused` is a suspect, or
    /// the live one has only lost a connection.
    pub fn can_overrule(&self, refused: &[NodeId]) -> bool {
        let is_suspect = self.suspects().any(|node| refused.last() == Some(&node.id));
        self.members.iter().any(|(id, member)| {
            member.is_alive && !refused.contains(id) && (is_suspect || member.node.can_reconnect())
        })
    }

    /// Whether a reachable node remains that is not among those `tried`.
    pub fn has_alternative(&self, target: Target<'_>, tried: &[NodeId]) -> bool {
        let mut untried = self.members.keys().filter(|id| !tried.contains(id));
        !matches!(target, Target::Core(_)) && untried.any(|id| self.is_reachable(*id))
    }

    /// Chooses the node for the next attempt: the first usable replica in preference order that was
    /// not tried yet, then the other nodes, then suspects. An unreachable node counts as tried twice.
    ///
    /// All clients start with the same replica, so that one replica issues the dots of a key.
    pub fn choose_node(&self, target: Target<'_>, tried: &[NodeId]) -> Arc<Node> {
        let Some(topology) = &self.topology else { return Arc::clone(&self.contact) };
        let subpartition = match target {
            Target::Core(_) => return Arc::clone(&self.contact),
            Target::AnyNode => None,
            Target::Key(key) => topology.locate_key(key),
            Target::Partition(partition) => Some(Subpartition::whole(partition)),
        };
        let replicas = match subpartition {
            Some(subpartition) => topology.preference_list(subpartition),
            None => vec![self.contact.id],
        };
        let untried = replicas.iter().filter(|id| !tried.contains(id));
        let mut usable = untried.filter_map(|id| self.find_usable_node(*id));
        if let Some(node) = usable.next() {
            return Arc::clone(node);
        }
        let rank = |id: &NodeId| {
            let attempts = tried.iter().filter(|other| *other == id).count();
            let penalty = if self.is_reachable(*id) { 0 } else { 2 };
            let is_last_resort = penalty == 0 && self.find_usable_node(*id).is_none();
            let preference = replicas.iter().position(|other| other == id).unwrap_or(usize::MAX);
            // Spreads the partitions of a failed node over the others.
            let mixed = id.0 as u64
                ^ u64::from(subpartition.map_or(PartitionId::NONE, |at| at.partition).0);
            (
                attempts + penalty,
                is_last_resort,
                preference,
                mixed.wrapping_mul(0x9E37_79B9_7F4A_7C15),
            )
        };
        let best = self.members.iter().min_by_key(|(id, _)| (rank(id), **id));
        Arc::clone(best.map_or(&self.contact, |(_, member)| &member.node))
    }

    /// The node, if the cluster considers it alive and this client did not see it fail recently.
    fn find_usable_node(&self, id: NodeId) -> Option<&Arc<Node>> {
        let member = self.members.get(&id)?;
        (member.is_alive && !member.node.is_backed_off()).then_some(&member.node)
    }

    /// Whether the node is usable, or a suspect that responds to this client.
    fn is_reachable(&self, id: NodeId) -> bool {
        self.members.get(&id).is_some_and(|Member { node, is_alive }| {
            (*is_alive || lock(&node.probe).has_responded()) && !node.is_backed_off()
        })
    }

    fn is_degraded(&self) -> bool {
        self.partitions().is_none() || self.alive < self.members.len()
    }

    /// Whether the topology has a node in common with this view, and so describes the same cluster.
    pub(super) fn has_common_node(&self, topology: &Topology) -> bool {
        topology
            .nodes
            .iter()
            .any(|node| node.id == self.contact.id || self.members.contains_key(&node.id))
    }

    /// Nodes to query for the topology: `first`, then the most promising members, then the contact.
    pub(super) fn rank_topology_sources(&self, first: Option<Arc<Node>>) -> Vec<Arc<Node>> {
        let mut members: Vec<_> = self.members.values().collect();
        members.sort_by_key(|Member { node, is_alive }| {
            (!node.is_connected(), !is_alive || node.is_backed_off(), node.id)
        });
        let members = members.into_iter().map(|member| Arc::clone(&member.node));
        let contact = Arc::clone(&self.contact);
        first.into_iter().chain(members.take(MAX_QUERIED_MEMBERS)).chain([contact]).collect()
    }
}

fn count_alive(topology: &Topology) -> usize {
    topology.nodes.iter().filter(|node| node.alive).count()
}

/// State of the background refresh of the topology.
#[derive(Debug)]
enum Refresh {
    Running,
    Finished(Instant),
}

/// The cluster, shared by all clones of a client.
#[derive(Debug)]
pub(super) struct Cluster {
    settings: ClientBuilder,
    /// Every address at which the cluster was ever reachable.
    pub(super) addresses: AddressBook,
    pub(super) clock: ServerClock,
    pub(super) counters: ClientCounters<AtomicU64>,
    pub(super) hedging: Mutex<Hedging>,
    /// Layout of the contact when the client connected.
    initial_layout: Arc<Layout>,
    view: RwLock<Arc<ClusterView>>,
    refresh: Mutex<Refresh>,
}

impl Cluster {
    /// Connects through the first of `seeds` that responds.
    pub async fn connect(
        settings: ClientBuilder,
        seeds: Vec<Address>,
    ) -> Result<Self, ClientError> {
        let mut last_error = ClientError::InvalidAddress(String::new());
        let mut unreachable = Vec::new();
        for seed in &seeds {
            match connect_to_seed(&settings, seed.clone()).await {
                Ok((view, initial_layout)) => {
                    let addresses = AddressBook::new(seeds.clone());
                    if let Some(topology) = &view.topology {
                        addresses.learn_addresses(topology);
                    }
                    return Ok(Self {
                        hedging: Mutex::new(Hedging::new(settings.attempt_timeout)),
                        settings,
                        addresses,
                        counters: ClientCounters::default(),
                        clock: ServerClock::default(),
                        initial_layout,
                        view: RwLock::new(Arc::new(view)),
                        refresh: Mutex::new(Refresh::Finished(Instant::now())),
                    });
                }
                Err(ClientError::Connect { address, source, possibly_applied }) => {
                    // Names all unreachable addresses, with the cause of the last failure.
                    unreachable.push(address);
                    let address = unreachable.join(", ");
                    last_error = ClientError::Connect { address, source, possibly_applied };
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    pub fn settings(&self) -> &ClientBuilder {
        &self.settings
    }

    /// Layout of the contact, from its most recent connection.
    pub fn layout(&self) -> Arc<Layout> {
        self.view().contact.layout().unwrap_or_else(|| Arc::clone(&self.initial_layout))
    }

    pub fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Fetches the topology now; `None` for a standalone node.
    pub async fn refresh_topology(&self) -> Result<Option<Topology>, ClientError> {
        let view = self.view();
        match view.topology {
            None => view.contact.fetch_topology(&self.settings).await,
            Some(_) => Ok(self.fetch_topology(None).await?.topology.clone()),
        }
    }

    /// Replaces the view, unless the current one has a newer placement table. Returns the current
    /// view.
    pub(super) fn install_topology(
        &self,
        contact: &Arc<Node>,
        topology: Topology,
    ) -> Result<Arc<ClusterView>, ClientError> {
        self.addresses.learn_addresses(&topology);
        let mut current = self.view.write().unwrap_or_else(PoisonError::into_inner);
        if current.epoch().is_some_and(|epoch| topology.epoch() < epoch) {
            return Ok(Arc::clone(&current));
        }
        let view = Arc::new(ClusterView::new(Arc::clone(contact), topology, &current)?);
        let previous = std::mem::replace(&mut *current, Arc::clone(&view));
        drop(current);
        if (previous.epoch(), previous.alive) != (view.epoch(), view.alive) {
            let (alive, nodes) = (view.alive, view.members.len());
            tracing::info!(
                "{alive} of {nodes} nodes are up, with {}",
                view.epoch().unwrap_or_default()
            );
        }
        Ok(view)
    }

    /// Refreshes the topology in the background if it is too old. `is_outdated`: a request failed
    /// or a reply had a newer epoch, which reduces the age limit to [`MIN_REFRESH_INTERVAL`].
    /// Queries the node `first` before others.
    pub fn refresh_if_stale(
        self: &Arc<Self>,
        view: &ClusterView,
        first: Option<&Arc<Node>>,
        is_outdated: bool,
    ) {
        if !view.is_clustered() {
            return;
        }
        let max_age = match is_outdated {
            true => MIN_REFRESH_INTERVAL,
            false if view.is_degraded() => DEGRADED_MAX_AGE.min(self.settings.topology_max_age),
            false => self.settings.topology_max_age,
        };
        {
            let mut refresh = lock(&self.refresh);
            match *refresh {
                Refresh::Finished(at) if at.elapsed() >= max_age => *refresh = Refresh::Running,
                Refresh::Finished(_) | Refresh::Running => return,
            }
        }
        let cluster = Arc::clone(self);
        let first = first.cloned();
        spawn(async move {
            // If no node responds, requests fail as well, and the next one triggers another
            // refresh.
            let _ = cluster.fetch_topology(first).await;
            *lock(&cluster.refresh) = Refresh::Finished(Instant::now());
        });
    }
}

async fn connect_to_seed(
    settings: &ClientBuilder,
    seed: Address,
) -> Result<(ClusterView, Arc<Layout>), ClientError> {
    let (contact, layout) = Node::connect(settings, seed).await?;
    let contact = Arc::new(contact);
    let standalone = ClusterView::standalone(Arc::clone(&contact));
    let view = match contact.fetch_topology(settings).await? {
        Some(topology) if !settings.is_pinned => ClusterView::new(contact, topology, &standalone)?,
        _ => standalone,
    };
    Ok((view, layout))
}

#[cfg(test)]
mod tests {
    use coronet_model::PlacedNode;
    use coronet_ring::placement::create_table;

    use super::*;
    use crate::codec::TopologyNode;

    fn new_node(id: u128) -> Arc<Node> {
        let address = Address { host: "host".to_owned(), port: 4720 };
        Arc::new(Node::member(NodeId(id), address, 1))
    }

    /// Five nodes, the fifth of which is down; three replicas per partition.
    fn build_view() -> ClusterView {
        let describe = |id| TopologyNode {
            id: NodeId(id),
            alive: id != 5,
            cores: 1,
            address: format!("host-{id}:4720"),
            rack: format!("rack {id}"),
        };
        let nodes: Vec<_> = (1..=5).map(describe).collect();
        let placed =
            nodes.iter().map(|node| PlacedNode { id: node.id, rack: node.rack.clone(), weight: 1 });
        let table = create_table(Epoch(1), 64, 3, placed.collect()).unwrap();
        let topology = Topology { replicas: 3, nodes, table: Some(table), missing: Vec::new() };
        let contact = new_node(1);
        ClusterView::new(Arc::clone(&contact), topology, &ClusterView::standalone(contact)).unwrap()
    }

    #[test]
    fn node_choice_prefers_untried_replicas_and_leaves_dead_nodes_for_last() {
        let view = build_view();
        for partition in (0..64).map(PartitionId) {
            let target = Target::Partition(partition);
            let replicas =
                view.topology.as_ref().unwrap().preference_list(Subpartition::whole(partition));
            let live: Vec<_> = replicas.iter().copied().filter(|id| *id != NodeId(5)).collect();
            let choose = |tried: &[NodeId]| view.choose_node(target, tried).id;
            assert_eq!(choose(&[]), live[0]);
            assert_eq!(choose(&live[..1]), live[1]);
            let mut order = Vec::new();
            for _ in 0..13 {
                order.push(choose(&order));
            }
            assert_eq!(order[..live.len()], live, "replicas first");
            assert_eq!(order[4], live[0], "then a second round");
            let dead = order.iter().position(|id| *id == NodeId(5)).unwrap();
            assert!((8..13).contains(&dead), "{order:?}");
        }
        let target = Target::Partition(PartitionId(0));
        let replicas = view.topology.as_ref().unwrap().preference_list(Subpartition::default());
        let first = view.choose_node(target, &[]);
        first.back_off(&ClientError::Timeout { possibly_applied: false });
        let second = view.choose_node(target, &[]);
        assert!(second.id != first.id);
        assert!(replicas.contains(&second.id));
        let any_core = Target::Core(coronet_model::CoreId(0));
        assert_eq!(view.choose_node(any_core, &[]).id, view.contact.id);
    }
}
