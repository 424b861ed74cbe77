//! What one node knows of the cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::member::{Member, MemberStatus};
use super::message::ClusterFingerprint;
use crate::KeyspaceId;
use crate::hash::key_hash;
use crate::ids::{Epoch, NodeId};
use crate::keyspace::{KeyspaceDefinition, KeyspaceError, MAX_KEYSPACES};
use crate::placement::create_table;
use crate::placement::table::{PlacedNode, PlacementTable};
use crate::topology::{ClusterVersion, Topology};

/// The settings that determine the first placement table. All initial nodes must have the same.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BootstrapConfig {
    /// Drawn at random when the cluster is created.
    pub cluster_id: u128,
    /// A power of two, at most 2^15.
    pub partitions: u32,
    /// Replicas per partition in the placement table: the largest N of any keyspace.
    pub max_replicas: u8,
    /// Peer addresses of the initial nodes, which are also the seeds for gossip.
    pub addresses: BTreeSet<String>,
    /// The cluster that this node has joined. It then has the stored view of another node and needs
    /// no addresses.
    pub joined: Option<ClusterFingerprint>,
}

impl BootstrapConfig {
    /// The settings of a standalone node, whose peer address must be [`Self::STANDALONE`].
    pub fn standalone(partitions: u32) -> Self {
        BootstrapConfig {
            cluster_id: ClusterFingerprint::STANDALONE_ID,
            partitions,
            max_replicas: 1,
            addresses: [Self::STANDALONE.to_owned()].into(),
            joined: None,
        }
    }

    /// The settings of a node that joins a running cluster.
    pub fn joined(cluster: ClusterFingerprint, table: &PlacementTable) -> Self {
        BootstrapConfig {
            cluster_id: cluster.cluster_id,
            partitions: table.partitions(),
            max_replicas: table.max_replicas(),
            addresses: BTreeSet::new(),
            joined: Some(cluster),
        }
    }

    /// Placeholder for the peer address of a standalone node.
    pub const STANDALONE: &'static str = "standalone";

    pub fn is_standalone(&self) -> bool {
        let cluster_id = self.joined.map_or(self.cluster_id, |joined| joined.cluster_id);
        cluster_id == ClusterFingerprint::STANDALONE_ID
    }

    pub fn fingerprint(&self) -> ClusterFingerprint {
        if let Some(joined) = self.joined {
            return joined;
        }
        let mut text = format!("{};{};", self.partitions, self.max_replicas);
        self.addresses.iter().for_each(|address| text.extend([address, "\n"]));
        let bootstrap_hash = key_hash(text.as_bytes());
        ClusterFingerprint { cluster_id: self.cluster_id, bootstrap_hash }
    }
}

#[derive(Debug, Clone)]
pub struct Gossip {
    pub(super) me: NodeId,
    bootstrap: BootstrapConfig,
    pub(super) cluster: ClusterFingerprint,
    pub(super) members: BTreeMap<NodeId, Member>,
    /// Includes dropped keyspaces.
    pub(super) keyspaces: BTreeMap<KeyspaceId, KeyspaceDefinition>,
    pub(super) topology: Option<Topology>,
    pub(super) topology_hash: u64,
    /// The hash of the last digest without and with its keyspaces; `None` once those change.
    pub(super) digest_hashes: Option<(u64, u64)>,
    /// Only [`Gossip::found_cluster`] or another node brings the first topology.
    awaits_founding: bool,
    is_bypassed: bool,
    pub(super) is_replaced: bool,
    /// Initial nodes that are not known members yet. Cached, because every round needs them and
    /// computing them is slow with a thousand members.
    pub(super) missing_nodes: Vec<String>,
}

impl Gossip {
    /// A new node that knows only itself. If it is the only initial node, it has a placement table
    /// at once.
    pub fn new(me: Member, bootstrap: BootstrapConfig) -> Self {
        let mut gossip = Self::without_topology(me, bootstrap);
        gossip.update_missing_nodes();
        gossip.create_first_topology();
        gossip
    }

    /// A new node that creates no topology by itself, even if it knows all initial nodes.
    pub fn awaiting_founding(me: Member, bootstrap: BootstrapConfig) -> Self {
        let mut gossip = Self { awaits_founding: true, ..Self::without_topology(me, bootstrap) };
        gossip.update_missing_nodes();
        gossip
    }

    pub(super) fn without_topology(me: Member, bootstrap: BootstrapConfig) -> Self {
        Self {
            me: me.id,
            cluster: bootstrap.fingerprint(),
            bootstrap,
            members: BTreeMap::from([(me.id, me)]),
            keyspaces: BTreeMap::new(),
            topology: None,
            topology_hash: 0,
            digest_hashes: None,
            awaits_founding: false,
            is_bypassed: false,
            is_replaced: false,
            missing_nodes: Vec::new(),
        }
    }

    /// Peer addresses of initial nodes that have not joined yet.
    pub fn missing_nodes(&self) -> &[String] {
        &self.missing_nodes
    }

    /// All known members, this node included, ascending by id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// The ids of all members except this node, ascending.
    pub fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.members.keys().copied().filter(|id| *id != self.me)
    }

    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The keyspaces that are not dropped.
    pub fn keyspaces(&self) -> impl Iterator<Item = &KeyspaceDefinition> {
        self.keyspaces.values().filter(|keyspace| !keyspace.dropped)
    }

    /// All keyspace definitions, dropped ones included.
    pub fn definitions(&self) -> &BTreeMap<KeyspaceId, KeyspaceDefinition> {
        &self.keyspaces
    }

    /// `None` if the keyspace is unknown or dropped.
    pub fn keyspace(&self, id: KeyspaceId) -> Option<&KeyspaceDefinition> {
        self.keyspaces.get(&id).filter(|keyspace| !keyspace.dropped)
    }

    /// `None` until all initial nodes are known or another node has sent its topology.
    pub fn topology(&self) -> Option<&Topology> {
        self.topology.as_ref()
    }

    /// The placement table that serves reads.
    pub fn table(&self) -> Option<&PlacementTable> {
        self.topology.as_ref().map(Topology::table)
    }

    /// Whether another initial node has data from before the first placement, which nothing moves.
    /// Such a node refuses a cluster in which it would not be a replica of all keys.
    pub fn can_lack_earlier_data(&self) -> bool {
        let has_served = |node: &PlacedNode| {
            node.id != self.me && self.member(node.id).is_none_or(|member| member.cleaned > 0)
        };
        self.table().is_some_and(|table| {
            table.nodes().len() <= table.max_replicas().into()
                && table.nodes().iter().any(has_served)
        })
    }

    /// Changes this node's own entry.
    pub fn update_self(&mut self, change: impl FnOnce(&mut Member)) {
        if let Some(me) = self.members.get_mut(&self.me) {
            change(me);
            me.id = self.me;
            me.version.revision += 1;
        }
        self.update_missing_nodes();
    }

    /// Publishes whether this node is [stuck](MemberStatus::Stuck). Returns whether the status changed.
    pub fn publish_stuck_status(&mut self, is_stuck: bool) -> bool {
        let is_news = self.is_stuck(self.me) != is_stuck;
        if is_news {
            let status = if is_stuck { MemberStatus::Stuck } else { MemberStatus::Up };
            self.update_self(|me| me.status = status);
        }
        is_news
    }

    pub fn is_stuck(&self, node: NodeId) -> bool {
        self.member(node).is_some_and(|member| member.status == MemberStatus::Stuck)
    }

    /// Creates or changes a keyspace. Its version becomes higher than the known one and the given
    /// one. A caller that passes its wall clock as the version never reuses one for different
    /// content, even if a crash made it forget the last definition.
    pub fn define_keyspace(
        &mut self,
        keyspace: KeyspaceDefinition,
    ) -> Result<KeyspaceId, KeyspaceError> {
        let keyspace = self.prepare_keyspace(keyspace)?;
        let id = keyspace.id();
        self.keyspaces.insert(id, keyspace);
        self.digest_hashes = None;
        Ok(id)
    }

    /// The definition that [`Self::define_keyspace`] would store.
    pub fn prepare_keyspace(
        &self,
        mut keyspace: KeyspaceDefinition,
    ) -> Result<KeyspaceDefinition, KeyspaceError> {
        keyspace.author = self.me;
        keyspace.validate()?;
        let id = keyspace.id();
        for (other, known) in &self.keyspaces {
            if other.feed_id() == id || id.feed_id() == *other {
                return Err(KeyspaceError::Taken(known.name.clone()));
            }
        }
        if let Some(known) = self.keyspaces.get(&id) {
            if known.name != keyspace.name {
                return Err(KeyspaceError::Taken(known.name.clone()));
            }
            keyspace.version = keyspace.version.max(known.version);
        } else if !self.has_room_for_keyspace(id) {
            return Err(KeyspaceError::TooMany(self.keyspaces.len()));
        }
        keyspace.version += 1;
        Ok(keyspace)
    }

    /// One entry is reserved for the default keyspace, which exists before it is defined.
    fn has_room_for_keyspace(&self, id: KeyspaceId) -> bool {
        let has_default = self.keyspaces.contains_key(&KeyspaceId::DEFAULT);
        let is_reserved = !has_default && id != KeyspaceId::DEFAULT;
        self.keyspaces.len() + usize::from(is_reserved) < MAX_KEYSPACES
    }

    /// Adopts a definition of another node, or one that this node stored before a restart. Returns
    /// its id if it is valid and replaces the known one.
    pub fn adopt_keyspace(&mut self, keyspace: KeyspaceDefinition) -> Option<KeyspaceId> {
        let id = keyspace.id();
        let is_newer = match self.keyspaces.get(&id) {
            Some(known) => keyspace.is_newer_than(known),
            None => self.keyspaces.len() < MAX_KEYSPACES,
        };
        if !is_newer || keyspace.validate().is_err() {
            return None;
        }
        self.keyspaces.insert(id, keyspace);
        self.digest_hashes = None;
        Some(id)
    }

    /// Adopts a topology if its version is higher than that of the known one. Of the two cluster
    /// versions the higher one stays. Returns whether anything has changed.
    pub fn adopt_topology(&mut self, mut topology: Topology) -> bool {
        if self.topology.as_ref().is_some_and(|known| topology.has_bypassed(known)) {
            self.is_bypassed = true;
            return false;
        }
        let is_raised = self.adopt_cluster_version(topology.cluster_version());
        if let Some(known) = &self.topology {
            topology.adopt_cluster_version(known.cluster_version());
        }
        let known = self.topology.as_ref().map(Topology::version);
        let is_newer = known.is_none_or(|known| known < topology.version());
        if is_newer {
            self.set_topology(topology);
        }
        is_newer || is_raised
    }

    /// Whether another node has sent a topology that [has bypassed](Topology::has_bypassed) this one's.
    pub fn is_bypassed(&self) -> bool {
        self.is_bypassed
    }

    /// Whether another node has sent the entry of a replacement of this one.
    pub fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    /// Adopts a cluster version that another node knows. Returns whether it is news.
    pub fn adopt_cluster_version(&mut self, version: ClusterVersion) -> bool {
        self.topology.as_mut().is_some_and(|topology| topology.adopt_cluster_version(version))
    }

    fn set_topology(&mut self, topology: Topology) {
        let mut encoded = Vec::new();
        topology.without_cluster_version().encode(&mut encoded);
        self.topology_hash = key_hash(&encoded);
        self.members.retain(|id, _| *id == self.me || !topology.is_removed(*id));
        let version = topology.version();
        self.topology = Some(topology);
        self.update_self(|me| me.topology = version);
    }

    /// The members that have not finished their cleanup for the present stage of the topology.
    pub fn members_in_cleanup(&self) -> impl Iterator<Item = &Member> {
        self.members()
            .filter(|member| self.topology().is_some_and(|known| member.is_in_cleanup(known)))
    }

    pub fn has_members_in_cleanup(&self) -> bool {
        self.members_in_cleanup().next().is_some()
    }

    pub(super) fn is_removed(&self, node: NodeId) -> bool {
        self.topology.as_ref().is_some_and(|topology| topology.is_removed(node))
    }

    /// Must run after each change of a member's entry.
    pub(super) fn update_missing_nodes(&mut self) {
        if self.topology.is_some() {
            // The initial nodes have found each other; some may have left since.
            return self.missing_nodes.clear();
        }
        let known: BTreeSet<&str> =
            self.members.values().map(|member| member.peer_address.as_str()).collect();
        let seeds = self.bootstrap.addresses.iter();
        self.missing_nodes = seeds.filter(|seed| !known.contains(seed.as_str())).cloned().collect();
    }

    /// Creates the first topology once all initial nodes are known. It depends only on the
    /// bootstrap settings and the entries of those nodes, so every node computes the same one.
    pub(super) fn create_first_topology(&mut self) -> Option<u64> {
        let is_due = self.missing_nodes.is_empty() && !self.awaits_founding;
        if is_due { self.found_cluster(|_| true) } else { None }
    }

    /// Creates the first topology if there is none, and each initial address has a live member.
    /// Returns its version.
    pub fn found_cluster(&mut self, is_alive: impl Fn(NodeId) -> bool) -> Option<u64> {
        if self.topology.is_some() || self.bootstrap.joined.is_some() {
            return None;
        }
        // Reversed, so that of several members with one address the lowest id stays.
        let members = self.members.values().rev().filter(|member| is_alive(member.id));
        let by_address: BTreeMap<&str, &Member> =
            members.map(|member| (member.peer_address.as_str(), member)).collect();
        let addresses = self.bootstrap.addresses.iter();
        let nodes: Vec<PlacedNode> = addresses
            .map(|address| Some(by_address.get(address.as_str())?.to_placed_node()))
            .collect::<Option<_>>()?;
        let BootstrapConfig { partitions, max_replicas, .. } = self.bootstrap;
        let table = create_table(Epoch(1), partitions, max_replicas, nodes).ok()?;
        let first = Topology::bootstrap(table);
        let version = first.version();
        self.set_topology(first);
        Some(version)
    }
}
