//! What a coordinator returns to its client, as plain data.

use crate::causality::hlc::Hlc;
use crate::feed::position::FeedPosition;
use crate::quorum::AckSummary;
use crate::rpc::feed_log::LogEntry;
use crate::rpc::operation::Verdict;
use crate::rpc::{CoordinationError, WriteResult};

/// The reply to the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestOutcome {
    /// W nodes stored the write.
    Written {
        result: WriteResult,
        hlc: Hlc,
        /// Above 1 if concurrent writes remain.
        siblings: u16,
        acks: AckSummary,
    },
    Read {
        /// The merged object, encoded; `None` if no replica has one.
        /// [`select_visible`](crate::select_visible) selects what the client sees of it.
        object: Option<Vec<u8>>,
        acks: AckSummary,
    },
    /// R replicas have the same copy, and this is the selected part of it.
    Excerpt {
        excerpt: Vec<u8>,
        acks: AckSummary,
    },
    /// A proposer has decided an ordered request.
    Decided {
        verdict: Box<Verdict>,
        acks: AckSummary,
    },
    Page(Page),
    Changes(Box<FeedPage>),
    Failed(CoordinationError),
}

impl RequestOutcome {
    /// The object of a request that has written nothing, and so may still be refused.
    pub fn find_read_object(&self) -> Option<&[u8]> {
        match self {
            RequestOutcome::Read { object, .. } => object.as_deref(),
            RequestOutcome::Excerpt { excerpt, .. } => Some(excerpt),
            RequestOutcome::Decided { verdict, .. } if verdict.written.is_none() => {
                verdict.found.as_deref()
            }
            _ => None,
        }
    }
}

/// Where a listing continues.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct ListPosition {
    pub partition: u32,
    /// The last key of the partition that was listed.
    pub after: Option<Vec<u8>>,
}

/// A live key, with what a read would return.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveKey {
    pub key: Vec<u8>,
    /// Excludes tombstones and expired values.
    pub siblings: u16,
    /// Total size of the siblings' values.
    pub bytes: u64,
    /// Time of the newest write, which may be a concurrent deletion.
    pub hlc: Hlc,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page {
    /// In order within each partition.
    pub keys: Vec<LiveKey>,
    /// `None` at the end of the listing.
    pub next: Option<ListPosition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedPage {
    pub changes: Vec<LogEntry>,
    /// The position after the changes.
    pub position: FeedPosition,
    /// The logs that have responded have no further entries, and cover all partitions.
    pub is_caught_up: bool,
    /// Nodes with a log that has not responded.
    pub missing_nodes: usize,
}
