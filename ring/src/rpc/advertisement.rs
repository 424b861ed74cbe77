//! What a node tells the others, so that they can lead Redis clients to it.

use crate::NodeId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RespAddress {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertisement {
    pub node: NodeId,
    /// That of the node's member entry; the advertisement ends with it.
    pub generation: u64,
    pub address: RespAddress,
    pub is_ready: bool,
    /// A client has asked this node for the others, or one of those has said so.
    pub has_cluster_clients: bool,
}
