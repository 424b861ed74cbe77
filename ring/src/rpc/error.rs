//! Why a replica refuses a call, and why a request fails.

use thiserror::Error;

use crate::causality::object::ObjectError;
use crate::causality::update::{ChangeError, MAX_WRITE_SIBLINGS};
use crate::data_types::MutationError;
use crate::quorum::{QuorumSize, saturate_to_u8};

/// The replica refused a request. Nothing was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ReplicaError {
    #[error("replica is busy: retry after a backoff")]
    Busy,
    /// The node is not, or not yet, a replica of the partition, so it cannot report a key as
    /// absent.
    #[error("node is not a replica of the partition: retry once the topology has spread")]
    NotReplica,
    #[error("replica's disk is full: free space or add nodes")]
    DiskFull,
    #[error("replica is shutting down: retry on another node")]
    ShuttingDown,
    /// The stored object failed its checksum.
    #[error("replica's copy is corrupt: check its disk and run `coronet repair`")]
    Corrupt,
    /// The replica lost data and must take a new incarnation first.
    #[error("replica is fenced until it has a new incarnation: retry")]
    Fenced,
    /// The context is corrupt or forged, or belongs to another key or cluster.
    #[error("invalid context: use the one returned by a read of this key")]
    BadContext,
    #[error(
        "the key has too many siblings, the limit is {MAX_WRITE_SIBLINGS}: read it and write the \
         merged value with the context of that read"
    )]
    TooManySiblings,
    /// The values of the siblings would together exceed the limit; the client must read and resolve
    /// them.
    #[error(
        "the concurrent values of the key would have {bytes} bytes, the limit is {limit}: read it \
         and write the merged value with the context of that read"
    )]
    TooLarge { bytes: u64, limit: u64 },
    /// The write may have been applied and superseded, or would undo later ones.
    #[error(
        "the write arrived too long after its first attempt, or its key is too busy to tell: it \
         may have been applied, and others may have changed the key since; \
         read the key and write again"
    )]
    TooOld,
    /// The write was conditional, and the key has writes that its context does not cover.
    #[error("others have written the key since it was read: read it again")]
    Changed,
    /// A field is invalid or exceeds a limit.
    #[error("invalid request: check its fields against the limits of the replica")]
    Invalid,
    /// The node does not know the keyspace yet, so it cannot report a key as absent.
    #[error("replica does not know the keyspace yet: retry")]
    UnknownKeyspace,
    /// Reading or writing the replica's disk failed. Unlike [`ReplicaError::Corrupt`] it says
    /// nothing about the stored data.
    #[error("replica has an I/O error: check its log and its disk")]
    Io,
    /// The replica has lost data and is being rebuilt. It merges objects, but its copies prove
    /// nothing, and a blind write that it applied would not replace what it lacks.
    #[error("replica is being rebuilt: retry later")]
    Incomplete,
    /// The request began in a cycle of garbage collection that is too far from the replica's, so
    /// that one of the two may hold a value whose tombstone is gone.
    #[error("request or replica is outdated: retry")]
    Outdated,
    #[error("replica's copy is not the base of the delta: send the whole object")]
    MissingBase,
    #[error(transparent)]
    Mutation(MutationError),
}

impl ReplicaError {
    /// Whether every replica would refuse the request, so that trying another is useless.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            ReplicaError::BadContext
                | ReplicaError::TooManySiblings
                | ReplicaError::TooLarge { .. }
                | ReplicaError::TooOld
                | ReplicaError::Changed
                | ReplicaError::Invalid
                | ReplicaError::Mutation(_)
        )
    }
}

impl From<ChangeError> for ReplicaError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::TooManySiblings => ReplicaError::TooManySiblings,
            ChangeError::TooLarge { bytes, limit } => ReplicaError::TooLarge { bytes, limit },
            ChangeError::TooOld => ReplicaError::TooOld,
            ChangeError::Changed => ReplicaError::Changed,
            ChangeError::CounterExhausted => ReplicaError::Fenced,
            ChangeError::Stored(_) => ReplicaError::Corrupt,
            ChangeError::Mutation(error) => ReplicaError::Mutation(error),
        }
    }
}

/// No level requires less than one replica, as `available` does.
fn suggest_quorum(required: u8) -> &'static str {
    match required {
        ..=1 => "retry when a replica is back",
        _ => "retry, or use a smaller quorum or the level `available`",
    }
}

/// The request failed, or its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum CoordinationError {
    /// R or W is 0 or above the number of replicas; a retry cannot succeed.
    #[error(
        "quorum {requested} is out of range, keys have N = {replicas} here: use one, quorum, all \
         or a number up to N"
    )]
    InvalidQuorum {
        requested: u8,
        /// N, or the number of nodes if that is lower.
        replicas: u8,
    },
    /// The reachable replicas are on too few racks. Nothing was applied.
    #[error(
        "replicas on {racks} racks are reachable, {required} racks are required: retry, or require \
         fewer racks"
    )]
    TooFewRacks { racks: u8, required: u8 },
    /// Too few replicas are reachable. Nothing was applied.
    #[error(
        "{alive} replicas are reachable, {required} are required: {}", suggest_quorum(*.required)
    )]
    Unavailable { alive: u8, required: u8 },
    /// The write may or may not have been applied, and may still be.
    #[error(
        "{acknowledgments} of {required} required replicas acknowledged the write: read the key to \
         learn whether it was applied"
    )]
    InDoubt {
        /// Distinct nodes that are known to have stored it.
        acknowledgments: u8,
        required: u8,
    },
    /// A leader has not answered, and the next one cannot tell whether the write was applied.
    #[error(
        "the node that ordered the write has not answered, and its key does not show whether \
         it was applied: read the key"
    )]
    Forgotten,
    /// Too few replicas responded to a read before its deadline.
    #[error(
        "{responses} of {required} required replicas responded in time: retry, or use a longer \
         timeout"
    )]
    TooFewResponses { responses: u8, required: u8 },
    /// A replica refused the request for a reason that holds on every replica. Nothing was applied.
    #[error("{0}")]
    Refused(ReplicaError),
    /// The copies of a key were read, but together they exceed a limit of the object format.
    #[error("the copies of the key cannot be merged: {0}")]
    Unmergeable(ObjectError),
    #[error(
        "the feed no longer has all changes after this position: watch from now, then read the \
         keys again; a larger `feed` of the keyspace allows longer pauses"
    )]
    PositionTooOld,
    #[error("{missing_nodes} nodes do not serve the feed, too many to start a watch: retry")]
    FeedUnavailable { missing_nodes: usize },
}

impl QuorumSize {
    /// The error if [`Self::count_required`] returns `None` for `n` replicas. With `n` = 0 the
    /// placement is not known yet, so a retry may succeed.
    pub fn to_out_of_range_error(self, n: usize) -> CoordinationError {
        let requested = match self {
            QuorumSize::Count(count) | QuorumSize::AtMost(count) => count,
            QuorumSize::Quorum | QuorumSize::All => saturate_to_u8(n).max(1),
        };
        match n {
            0 => CoordinationError::Unavailable { alive: 0, required: requested.max(1) },
            n => CoordinationError::InvalidQuorum { requested, replicas: saturate_to_u8(n) },
        }
    }
}
