//! What one node knows of its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use coronet_net::client::Client;
use coronet_net::codec::StatsReply;
use coronet_net::report::VoterStatus;
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{KeyspaceId, NodeId, Topology};
use futures_util::stream::{self, StreamExt};

use crate::cli::client::connect_pinned;
use crate::common::exit::{CliError, Exit};

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONCURRENT_REQUESTS: usize = 32;

pub(super) type StatsByNode = BTreeMap<NodeId, StatsReply>;

pub(super) struct ClusterView {
    pub topology: Topology,
    pub members: Vec<Member>,
    pub reachable: BTreeSet<NodeId>,
    /// N of each keyspace, the default one included.
    pub replicas: BTreeMap<KeyspaceId, u8>,
    /// The keyspaces that are not dropped.
    pub definitions: Vec<KeyspaceDefinition>,
    pub voters: VoterStatus,
}

impl ClusterView {
    pub async fn fetch(client: &Client) -> Result<ClusterView, CliError> {
        let failed = |text: String| CliError::new(Exit::Failed, text);
        let view = snapshot::decode(&client.cluster_view().await?).map_err(|error| {
            failed(format!(
                "the node's cluster view {error}: use the same version of coronet and coronetd"
            ))
        })?;
        if view.cluster.is_standalone() {
            let text = "this node is standalone and no other can join it; to begin a cluster, start \
                        coronetd with cluster.initial_nodes set to its own peer address";
            return Err(CliError::new(Exit::Failed, text));
        }
        let seen = client.topology().await?.ok_or_else(build_bootstrap_error)?;
        let topology = view.delta.topology.ok_or_else(build_bootstrap_error)?;
        let mut replicas = BTreeMap::from([(KeyspaceId::DEFAULT, seen.replicas)]);
        let topology = Topology::decode(&topology).map_err(|error| failed(error.to_string()))?;
        let mut definitions = view.delta.keyspaces;
        definitions.retain(|keyspace| !keyspace.dropped);
        for keyspace in &definitions {
            replicas.insert(keyspace.id(), topology.serving_n(keyspace.replication()));
        }
        Ok(ClusterView {
            topology,
            definitions,
            voters: client.voters().await?,
            members: view.delta.members,
            reachable: seen.nodes.iter().filter(|node| node.alive).map(|node| node.id).collect(),
            replicas,
        })
    }

    pub async fn fetch_stats(&self, is_selected: impl Fn(NodeId) -> bool) -> StatsByNode {
        self.ask_nodes(is_selected, async |client| client.stats().await.ok()).await
    }

    pub async fn find_full_disks(&self) -> BTreeSet<NodeId> {
        let find_concern = async |client: Client| {
            client.concerns().await.ok()??.into_iter().find(|concern| concern.kind == "disk_full")
        };
        self.ask_nodes(|_| true, find_concern).await.into_keys().collect()
    }

    /// Omits nodes that are unreachable or take more than 5 s.
    async fn ask_nodes<T>(
        &self,
        is_selected: impl Fn(NodeId) -> bool,
        ask: impl AsyncFn(Client) -> Option<T>,
    ) -> BTreeMap<NodeId, T> {
        let fetch = async |member: &Member| {
            let reply = async { ask(connect_pinned(&member.client_address).await.ok()?).await };
            Some((member.id, tokio::time::timeout(REPLY_TIMEOUT, reply).await.ok()??))
        };
        let members = self
            .members
            .iter()
            .filter(|member| self.reachable.contains(&member.id) && is_selected(member.id));
        let replies = stream::iter(members).map(fetch).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        replies.filter_map(std::future::ready).collect().await
    }

    /// Whether the node gains partitions in the change that is under way.
    pub fn is_receiver(&self, node: NodeId) -> bool {
        self.topology.filled_count(node) > 0 || !self.topology.list_unfilled(node).is_empty()
    }

    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    /// The members that are down while another one runs at their address, as after the loss of a disk.
    pub fn list_superseded(&self) -> impl Iterator<Item = NodeId> {
        let (up, down): (Vec<_>, Vec<_>) =
            self.members.iter().partition(|it| self.reachable.contains(&it.id));
        let down = down.into_iter();
        down.filter(move |former| up.iter().any(|it| it.peer_address == former.peer_address))
            .map(|it| it.id)
    }

    pub fn name(&self, id: NodeId) -> String {
        self.member(id).map_or_else(|| id.to_string(), |member| member.client_address.clone())
    }

    /// The nodes with data and the other members.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = self.topology.nodes();
        nodes.extend(self.members.iter().map(|member| member.id));
        nodes
    }

    /// The node with this client address or id.
    pub fn find_node(&self, name: &str) -> Result<NodeId, CliError> {
        let mut found = self.nodes();
        found.retain(|id| self.name(*id) == name || id.to_string() == name);
        let text = match found.first() {
            Some(id) if found.len() == 1 => return Ok(*id),
            Some(_) => format!(
                "several nodes have had the address {name}: use the id from `coronet status`"
            ),
            None => {
                let known: Vec<_> = self.nodes().into_iter().map(|id| self.name(id)).collect();
                format!("no node is called {name}: use one of {}", known.join(", "))
            }
        };
        Err(CliError::new(Exit::Usage, text))
    }
}

fn build_bootstrap_error() -> CliError {
    let text = "the cluster is not bootstrapped yet: `coronet status` says what to do";
    CliError::new(Exit::Unavailable, text)
}
