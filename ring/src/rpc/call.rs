//! The requests to a replica.

use std::sync::Arc;

use super::advertisement::Advertisement;
use super::feed_log::LogRead;
use super::inventory::InventoryRequest;
use super::listing::{ChunkLimit, KnownKeys};
use super::operation::{LoneRound, Operation};
use super::step::{EncodedStep, HandoverRequest};
use super::sums::SumsRequest;
use super::write::Preface;
use super::{ClientWrite, Durability};
use crate::collection::collected::CollectedDots;
use crate::leaves::LeafSet;
use crate::region::message::RelayRequest;
use crate::{Cycle, Dot, NodeId};

/// A larger copy is sent as a digest, unless the monotonic read is whole.
pub const MAX_MONOTONIC_INLINE_BYTES: u32 = 511;

/// A request about one key or partition, which the enclosing message identifies. Any call can be
/// refused. `hint_for` is the unreachable replica that the receiver is a fallback for, and `after`
/// the exclusive lower bound of a page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    /// Assign a dot to a client's write and apply it. Replies: `Applied`, and `Stored` unless that
    /// says so; or `NeedsCopies`.
    Apply { write: ClientWrite, preface: Preface, durability: Durability, hint_for: Option<NodeId> },
    /// Replies: `Stored`, after a `Report` if the replica has more.
    Merge { object: Vec<u8>, durability: Durability, hint_for: Option<NodeId> },
    /// Like `Merge`, with the object as a delta from the stored one.
    MergeDelta { delta: Vec<u8>, durability: Durability, hint_for: Option<NodeId> },
    /// Remember to repair the whole partition of `target`. Only within a node. Reply: `Stored`.
    HintPartition { target: NodeId },
    /// Reply: `Copy`, or the `Digest` of a larger object.
    Read { max_inline_bytes: u32 },
    /// A `Read` whose copy counts toward the write-back of a monotonic read.
    MonotonicRead { is_whole: bool },
    /// A `Read` of the part that an encoded selection names. Reply: `Excerpt`, or the `Copy` if that is
    /// small or cannot be cut. With an empty selection, the `Digest` is that of the copy's head.
    ReadPart { selection: Vec<u8> },
    /// Read for a repair, even from an incomplete replica. Reply: `Copy`.
    Fetch,
    /// Reply: `Keys`.
    List { prefix: Vec<u8>, after: Option<Vec<u8>>, limit: ChunkLimit },
    /// Reply: `FeedChunk`.
    ReadFeed(LogRead),
    /// Return the lasting sums, unless their total is known. Reply: `LeafSums`.
    SumLeaves { known_total: Option<u64> },
    /// Reply: `Page`, with the objects of the keys that are not `known`.
    ListLeaves {
        leaves: LeafSet,
        after: Option<Vec<u8>>,
        /// The sender copies the partition, and will not notice later writes by itself.
        is_transfer: bool,
        known: Option<Box<KnownKeys>>,
    },
    /// List the keys for which the replica has recorded garbage in a cycle. Reply: `Page`.
    ListGarbage { cycle: Cycle, after: Option<Vec<u8>> },
    /// Reply: a `Page` of [records](crate::collection::forgotten), each value as a digest.
    ListForgotten { after: Option<Vec<u8>> },
    /// Merge the copy of a complete replica, and drop the ghosts that it reveals. Reply: `Stored`.
    TakeOver { copy: Option<Vec<u8>> },
    /// Remove siblings from the copy of a returning node. Reply: `Stored`.
    DropGhosts { dots: Vec<Dot> },
    /// Reply: `Stored` to an import, otherwise `KeyPage`.
    Relay(RelayRequest),
    /// Replies: `LeafSums`, `Snapshot`, `LogPage` or `Stored`.
    Sums(SumsRequest),
    /// Reply: `Registers` to a listing, `Stored` to an adoption.
    Handover(HandoverRequest),
    /// Merge this bound into the own one. Reply: `Collected`.
    ExchangeCollected(CollectedDots),
    /// Sent to the first partition that it covers. Reply: `Totals` or `GarbagePlaces`.
    Inventory(InventoryRequest),
    /// Reply: `Promise` to a prepare, `Stored` to a store; or `Outbid`.
    Step(EncodedStep),
    /// Run the rounds as the leader of the leaf. Reply: `Verdict` or `InDoubt`, after any `Waiting`.
    Forward(Arc<Operation>),
    /// Decide operations as the only replica. Only within a node. Reply: `Results`, once those are
    /// durable; or `Outbid`, also if the register is not committed.
    Decide(Box<LoneRound>),
    /// Say whether this data core serves the keyspace as linearizable. Reply: `Counters`.
    DescribeKeyspace,
    /// Report on the rewrite of the keyspace on this data core, after starting one if asked. Reply:
    /// `Counters`.
    Compact { starts: bool },
    /// Pass this to the control core. Sent to partition 0. Reply: `Stored`.
    Advertise(Box<Advertisement>),
    /// Likewise, with the texts of scripts, each as u32 and bytes.
    LoadScripts(Box<[u8]>),
    /// A call that does not wait for a held record, which perhaps nobody could release: that of a
    /// repair, or of a coordinator that reaches no majority of the replicas.
    Passing(Box<Call>),
    /// A call of a later release, or a malformed step. It is refused.
    Unknown,
}

impl Call {
    /// Whether the admission of an incomplete replica refuses the call.
    pub fn is_refused_if_incomplete(&self) -> bool {
        match self {
            Call::Apply { write, hint_for, .. } => hint_for.is_none() && !write.is_last_resort,
            Call::Read { .. }
            | Call::MonotonicRead { .. }
            | Call::ReadPart { .. }
            | Call::List { .. } => true,
            Call::Passing(call) => call.is_refused_if_incomplete(),
            // A round would list and read what the rebuild is fetching anyway.
            Call::SumLeaves { .. } => true,
            // An import may be older than the stable point, and a rebuild would drop it as a ghost.
            Call::Relay(request) => matches!(request, RelayRequest::Import { .. }),
            // The replica can become incomplete while their handlers wait, so those check it.
            Call::Sums(_) | Call::Step(_) | Call::Decide(_) | Call::Inventory(_) => false,
            Call::Merge { .. }
            | Call::MergeDelta { .. }
            | Call::HintPartition { .. }
            | Call::Fetch
            | Call::ReadFeed(_)
            | Call::ListLeaves { .. }
            | Call::ListGarbage { .. }
            | Call::ListForgotten { .. }
            | Call::TakeOver { .. }
            | Call::DropGhosts { .. }
            | Call::Handover(_)
            | Call::ExchangeCollected(_)
            | Call::Forward(_)
            | Call::DescribeKeyspace
            | Call::Compact { .. }
            | Call::Advertise(_)
            | Call::LoadScripts(_)
            | Call::Unknown => false,
        }
    }

    /// Whether the response counts toward the quorum of a client's request, and must therefore
    /// reflect each ordered write that has its reply.
    pub fn must_see_held_records(&self) -> bool {
        matches!(
            self,
            Call::Apply { hint_for: None, .. }
                | Call::Merge { hint_for: None, .. }
                | Call::MergeDelta { hint_for: None, .. }
                | Call::List { .. }
        ) || self.is_read()
    }

    /// Whether a coordinator asks for the copy of one key.
    pub fn is_read(&self) -> bool {
        matches!(self, Call::Read { .. } | Call::MonotonicRead { .. } | Call::ReadPart { .. })
    }

    /// The field `hint_for` of the calls that store an object.
    pub fn hint_for_mut(&mut self) -> Option<&mut Option<NodeId>> {
        match self {
            Call::Apply { hint_for, .. }
            | Call::Merge { hint_for, .. }
            | Call::MergeDelta { hint_for, .. }
            | Call::Relay(RelayRequest::Import { hint_for, .. }) => Some(hint_for),
            _ => None,
        }
    }

    /// The replica for which the receiver is to store a hint.
    pub fn find_hint_target(&self) -> Option<NodeId> {
        match *self {
            Call::Apply { hint_for, .. }
            | Call::Merge { hint_for, .. }
            | Call::MergeDelta { hint_for, .. }
            | Call::Relay(RelayRequest::Import { hint_for, .. }) => hint_for,
            Call::HintPartition { target } => Some(target),
            _ => None,
        }
    }
}
