//! The decoded TOPOLOGY reply, by which the client routes requests.

use coronet_model::{Epoch, NodeId, PartitionId, PlacementTable, Subpartition};

use super::ClientError;
use crate::codec::{TopologyNode, TopologyReply};

/// Nodes of a cluster and placement of its partitions, as seen by one of the nodes.
///
/// ```no_run
/// # async fn example(client: coronet_net::client::Client)
/// # -> Result<(), coronet_net::client::ClientError> {
/// if let Some(topology) = client.topology().await? {
///     for id in topology.replicas_of(b"key") {
///         println!("{id} at {:?}", topology.node(id).map(|node| &node.address));
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    /// Replicas of a partition, unless the keyspace sets its own number.
    pub replicas: u8,
    /// All known members, ordered by id.
    pub nodes: Vec<TopologyNode>,
    /// Maps partitions to nodes. `None` until the nodes of a new cluster have all found each other.
    pub table: Option<PlacementTable>,
    /// Peer addresses of the initial nodes that have not joined a new cluster yet.
    pub missing: Vec<String>,
}

impl Topology {
    pub(super) fn new(reply: TopologyReply) -> Result<Self, ClientError> {
        let table = match reply.table.as_slice() {
            [] => None,
            bytes => Some(
                PlacementTable::decode(bytes)
                    .map_err(|error| ClientError::Protocol(error.to_string()))?,
            ),
        };
        Ok(Self { replicas: reply.replicas, nodes: reply.nodes, table, missing: reply.missing })
    }

    /// Version of the placement table; 0 if there is none yet.
    pub fn epoch(&self) -> Epoch {
        self.table.as_ref().map_or(Epoch(0), PlacementTable::epoch)
    }

    /// `None` if no known member has this id.
    pub fn node(&self, id: NodeId) -> Option<&TopologyNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// Nodes that hold a key, the preferred one first. Empty until there is a placement table.
    pub fn replicas_of(&self, key: &[u8]) -> Vec<NodeId> {
        self.locate_key(key).map_or_else(Vec::new, |at| self.preference_list(at))
    }

    /// Partition of a key. `None` until there is a placement table.
    pub fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        Some(self.locate_key(key)?.partition)
    }

    /// The replicas of each subpartition, the preferred one first.
    pub fn preference_lists(&self) -> impl Iterator<Item = Vec<NodeId>> {
        self.table.iter().flat_map(PlacementTable::subpartitions).map(|at| self.preference_list(at))
    }

    pub(crate) fn locate_key(&self, key: &[u8]) -> Option<Subpartition> {
        Some(self.table.as_ref()?.locate_key(key))
    }

    pub(crate) fn preference_list(&self, at: Subpartition) -> Vec<NodeId> {
        self.table.as_ref().map_or_else(Vec::new, |table| table.preference_list(at, self.replicas))
    }
}
