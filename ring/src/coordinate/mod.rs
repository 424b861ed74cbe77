//! Coordinators: state machines that run one client request against the replicas of its key.
//!
//! Any node can coordinate any request. A coordinator is started with the request and the
//! partition's [`ReplicaSet`](quorum::ReplicaSet). Its caller passes in responses, node failures
//! and ticks, and executes the [`Effect`]s it returns. It sends one [`Effect::Reply`], may continue
//! in the background (late replicas, hints, read repair) and ends with one [`Effect::Done`].
//!
//! * [`put`]: one replica applies the write and assigns its dot; the coordinator sends the
//!   resulting object to the others, which merge it. It replies after W acknowledgments. A replica
//!   that fails, or has not stored the write by the deadline, gets a hint. A delete is a put
//!   without a value.
//! * [`get`]: merges the copies of R replicas, replies, and repairs the replicas that returned a
//!   stale one. A slow replica is hedged once.
//! * [`list`]: pages of live keys, partition by partition, each from R replicas. With their
//!   [`lookahead`], one request covers all partitions of a data core.
//!
//! In a *strict* quorum only the N replicas count. In a *sloppy* quorum reachable fallback replicas
//! take the place of unreachable replicas and store hints for them.
//!
//! Invariants: "not applied" is reported only if no replica can have applied the write; otherwise
//! the client gets "in doubt". A write whose outcome is unknown is applied by a second replica only
//! if it has an idempotency token. A node counts once per request, even if its response arrives
//! twice. Hedges and repairs are bounded by [`budget`], so that they cannot amplify an overload.

pub mod budget;
pub mod feed;
pub mod get;
pub mod list;
pub mod lookahead;
pub mod outcome;
pub mod put;

use crate::Micros;
use crate::ids::NodeId;
use crate::rpc::Call;
use outcome::RequestOutcome;

/// How long a coordinator waits for late responses after its reply. Until then it holds the
/// request's objects, so a stuck replica would otherwise pin them until the deadline.
pub const LATE_RESPONSE_TIMEOUT: Micros = 2_000_000;

/// Life cycle of a read or write coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    AwaitingQuorum,
    /// The client has its reply; late responses may still cause hints or read repairs.
    Replied,
    Done,
}

impl Phase {
    fn has_replied(self) -> bool {
        self != Phase::AwaitingQuorum
    }

    fn is_done(self) -> bool {
        self == Phase::Done
    }
}

/// What the caller of a coordinator must do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Send a request to a node, possibly this one, and pass its responses or its failure back in.
    Send { to: NodeId, request: Call },
    /// Reply to the client. Occurs exactly once.
    Reply(RequestOutcome),
    /// Send an encoded object to be merged. No response is awaited.
    Repair { to: NodeId, object: Vec<u8> },
    /// Store an encoded object for a replica that missed it, until it is reachable again.
    Hint { target: NodeId, object: Vec<u8> },
    /// The coordinator has finished and can be dropped.
    Done,
}
