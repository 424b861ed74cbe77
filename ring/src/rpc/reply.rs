//! The responses of a replica.

use super::ReplicaError;
use super::feed_log::LogChunk;
use super::inventory::{GarbagePlaces, Totals};
use super::listing::{Chunk, LeafKeysPage};
use super::operation::Results;
use super::register::Ballot;
use super::step::{Promise, RegisterPage};
use super::sums::{LogPage, SumsSnapshot};
use super::write::AppliedWrite;
use crate::collection::collected::CollectedDots;
use crate::leaves::LeafSums;
use crate::quorum::AckSummary;
use crate::region::message::KeyPage;

/// Each [`Call`](super::Call) names its replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The write has its dot. Unless it `is_stored`, `Stored` follows.
    Applied {
        write: AppliedWrite,
        is_stored: bool,
    },
    /// The replica applies the write only with the copies of the others.
    NeedsCopies,
    /// The replica has merged an object, and has this larger one. `Stored` follows.
    Report(Vec<u8>),
    /// With the requested durability.
    Stored,
    /// The replica's encoded object; `None` if it has none.
    Copy(Option<Vec<u8>>),
    Digest(u64),
    /// The selected part of the copy whose head has this hash. It must never be merged.
    Excerpt {
        head: u64,
        excerpt: Vec<u8>,
    },
    Keys(Chunk),
    FeedChunk(Box<LogChunk>),
    /// `None` if the sums add up to the known total.
    LeafSums(Option<Box<LeafSums>>),
    Page(LeafKeysPage),
    KeyPage(Box<KeyPage>),
    Snapshot(SumsSnapshot),
    LogPage(LogPage),
    Registers(RegisterPage),
    Collected(CollectedDots),
    Totals(Totals),
    GarbagePlaces(GarbagePlaces),
    Promise(Promise),
    /// The replica has promised a higher ballot; this is its highest.
    Outbid(Ballot),
    Verdict {
        /// An encoded [`Verdict`](crate::rpc::operation::Verdict).
        verdict: Vec<u8>,
        acks: AckSummary,
    },
    /// The results of the first operations of a round on the only replica.
    Results {
        results: Results,
        /// Of the object that the round has found.
        stored_bytes: u32,
    },
    /// The leader is at work, and the forwarded operation retains its place. Another reply follows.
    Waiting,
    /// The forwarded operation may or may not take effect.
    InDoubt,
    /// The part of one data core in an operator's command: numbers by their names.
    Counters(Vec<(String, u64)>),
    /// Nothing was applied.
    Refused(ReplicaError),
    /// A reply of a later release, or a malformed promise.
    Unknown,
}

impl Reply {
    /// The size of the stored object that a replica has read or reported, with what encloses it.
    #[inline]
    pub fn measure_copy(&self) -> Option<usize> {
        match self {
            Reply::Copy(Some(bytes))
            | Reply::Report(bytes)
            | Reply::Excerpt { excerpt: bytes, .. }
            | Reply::Verdict { verdict: bytes, .. } => Some(bytes.len()),
            Reply::Promise(promise) => Some(promise.estimate_bytes()),
            _ => None,
        }
    }

    /// Bytes of the objects and keys, which bound the memory of a request.
    pub fn count_object_bytes(&self) -> usize {
        match self {
            Reply::Applied { write, .. } => write.object.len(),
            Reply::Keys(chunk) => {
                chunk.list_entries().map(|it| it.key.len() + it.object.len()).sum()
            }
            Reply::KeyPage(page) => page.bytes(),
            Reply::LeafSums(sums) => sums.as_ref().map_or(0, |sums| size_of_val(&**sums)),
            Reply::Page(page) => page.bytes(),
            Reply::FeedChunk(chunk) => chunk.entries.iter().map(|it| it.bytes()).sum(),
            _ => self.measure_copy().unwrap_or(0),
        }
    }

    /// Bytes of the stored objects that a repair has fetched with this reply.
    pub fn count_fetched_bytes(&self) -> usize {
        match self {
            Reply::Copy(Some(object)) => object.len(),
            Reply::Page(page) => page.object_bytes(),
            _ => 0,
        }
    }
}

impl From<ReplicaError> for Reply {
    fn from(error: ReplicaError) -> Self {
        Reply::Refused(error)
    }
}
