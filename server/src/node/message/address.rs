//! Where the reply to a client goes.

use std::fmt;

use coronet_lsm::env::Nanos;
use coronet_net::codec::ChangeFormat;
use coronet_ring::{Conflicts, CoreId, Epoch, KeyspaceId, PartitionId};

use crate::node::request::{RequestTag, Route};

/// A connection of one core. The shell assigns the ids and never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.0)
    }
}

/// Where the reply to a client request goes. Travels with the request through all cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyAddress {
    /// The core that holds the connection.
    pub core: CoreId,
    pub conn: ConnId,
    /// Chosen by the client, returned in the reply.
    pub request_id: u64,
    /// Wire code of the operation.
    pub op: u8,
    /// When the request reached this node: its deadline and its latency count from here.
    pub arrived: Nanos,
    /// Bytes that the request is expected to hold at its connection, with its reply.
    pub cost: usize,
    pub route: Route,
    pub tag: RequestTag,
}

/// The reply to a request in progress: its destination and the fields of its header.
#[derive(Debug, Clone)]
pub struct PendingReply {
    pub to: ReplyAddress,
    /// The request arrived at another core than the one that owns its key.
    pub is_forwarded: bool,
    pub deadline: Option<Nanos>,
    /// The key's partition, or [`PartitionId::NONE`].
    pub partition: PartitionId,
    /// The core that owns the partition, or [`CoreId::ANY`].
    pub owner: CoreId,
    /// Epoch of the placement table that this node uses.
    pub epoch: Epoch,
}

/// Where the outcome of a coordinated request goes.
#[derive(Debug, Clone)]
pub enum ReplyTo {
    Client(Box<ClientReply>),
    /// One key of a MULTI_GET, at the core that holds the connection.
    MultiGet {
        core: CoreId,
        multi_get: u64,
        /// Position of the key in the request.
        index: u16,
        /// The request, if its explanation lists the steps of this key.
        explained: Option<Box<ReplyAddress>>,
    },
}

impl ReplyTo {
    /// The core that holds the connection.
    pub fn core(&self) -> CoreId {
        match self {
            ReplyTo::Client(client) => client.address().core,
            ReplyTo::MultiGet { core, .. } => *core,
        }
    }
}

impl From<ClientReply> for ReplyTo {
    fn from(client: ClientReply) -> Self {
        ReplyTo::Client(Box::new(client))
    }
}

/// A pending reply and what its encoding needs beyond the outcome.
#[derive(Debug, Clone)]
pub struct ClientReply {
    /// Applies to WATCH only.
    pub change_format: ChangeFormat,
    pub reply: PendingReply,
    pub keyspace: KeyspaceId,
    /// Hash of key and keyspace, to which causal contexts are bound.
    pub hash: u64,
    pub conflicts: Conflicts,
    /// Prefix of a listing, to which its cursor is bound; the encoded selection of a GET; or the
    /// frame of a MUTATE that is to be spread after its agreement.
    pub prefix: Vec<u8>,
}

impl ClientReply {
    pub fn address(&self) -> &ReplyAddress {
        &self.reply.to
    }
}
