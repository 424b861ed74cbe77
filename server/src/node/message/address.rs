//! Where the reply to a client goes.

use std::fmt;

use coronet_lsm::env::Nanos;
use coronet_net::codec::ChangeFormat;
use coronet_ring::rpc::operation::Verdict;
use coronet_ring::{Conflicts, CoreId, Dot, Epoch, KeyspaceId, PartitionId};

use super::{ConsensusRequest, HeldRequest};
use crate::node::request::{RequestTag, Route};

/// A connection of one core. The shell assigns the ids and never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub u64);

impl fmt::Display for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "connection {}", self.0)
    }
}

/// Who gets the result of a request, on the core of its [`ReplyAddress`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Waiter {
    /// The connection.
    #[default]
    Client,
    /// A task that runs the request for one or more others, and passes the result on to them.
    Task(u32),
    /// A batch of a MULTI_GET. `index`: the position of the key in the request.
    Key { batch: u32, index: u16 },
}

/// Where the reply to a client request goes. Travels with the request through all cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplyAddress {
    /// The core of the waiter.
    pub core: CoreId,
    pub waiter: Waiter,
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

/// A pending reply and what its encoding needs beyond the outcome.
#[derive(Debug, Clone)]
pub struct ClientReply {
    pub reply: PendingReply,
    /// Hash of key and keyspace, to which causal contexts are bound.
    pub hash: u64,
    pub conflicts: Conflicts,
    pub detail: ReplyDetail,
}

/// What only one kind of request needs after its outcome.
#[derive(Debug, Clone, Default)]
pub enum ReplyDetail {
    #[default]
    None,
    /// The encoded selection of a GET.
    Selection(Vec<u8>),
    /// What the cursor of a listing is bound to.
    Listing {
        keyspace: KeyspaceId,
        prefix: Vec<u8>,
    },
    Watch {
        keyspace: KeyspaceId,
        format: ChangeFormat,
    },
    /// A write that may go on as a plain one after its round.
    Sequel(Sequel, Box<HeldRequest>),
    Inquiry(Box<Inquiry>),
}

/// A read that completes or buries the proposal of an abandoned direct round, and shows which it was.
/// A retry could tell only by its token, which a busy key forgets, and has no result of a script.
#[derive(Debug, Clone)]
pub struct Inquiry {
    pub write: ConsensusRequest,
    pub verdict: Verdict,
    /// The last one of the proposal.
    pub dot: Dot,
}

/// What follows the round of a plain write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sequel {
    /// After a success, a retry spreads the mutation to more nodes or racks than the round had.
    Spread,
    /// After a failure, the deletion runs without a round. The round gets half of the time.
    PlainDeletion,
}

impl ReplyAddress {
    /// For a read whose outcome a core takes itself.
    pub fn of_core(core: CoreId, now: Nanos) -> Self {
        ReplyAddress {
            core,
            waiter: Waiter::Client,
            conn: ConnId(0),
            request_id: 0,
            op: coronet_net::Op::Get.to_u8(),
            arrived: now,
            cost: 0,
            route: Route::default(),
            tag: RequestTag::default(),
        }
    }
}

impl ReplyDetail {
    /// `selection` is empty for a whole value.
    #[inline]
    pub fn of_selection(selection: &[u8]) -> Self {
        match selection {
            [] => ReplyDetail::None,
            _ => ReplyDetail::Selection(selection.to_vec()),
        }
    }
}

impl ClientReply {
    /// For a result that shows no values.
    pub fn without_values(reply: PendingReply) -> Self {
        ClientReply { reply, hash: 0, conflicts: Conflicts::default(), detail: ReplyDetail::None }
    }

    pub fn address(&self) -> &ReplyAddress {
        &self.reply.to
    }

    /// Empty if the client has asked for the whole value.
    pub fn selection(&self) -> &[u8] {
        match &self.detail {
            ReplyDetail::Selection(selection) => selection,
            _ => &[],
        }
    }
}
