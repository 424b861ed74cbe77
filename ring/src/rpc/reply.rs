//! The responses of a replica.

use super::delegation::Coordinated;
use super::envelope::Envelope;
use super::write::AppliedWrite;
use crate::anti_entropy::inventory::{GarbagePlaces, Totals};
use crate::anti_entropy::leaves::LeafSums;
use crate::anti_entropy::message::{LogPage, SumsSnapshot};
use crate::collection::collected::CollectedDots;
use crate::consensus::message::{Promise, RegisterPage};
use crate::consensus::operation::{Results, Verdict};
use crate::consensus::register::Ballot;
use crate::coordinate::lookahead::Chunk;
use crate::coordinate::message::{LeafKeysPage, ReplicaError};
use crate::coordinate::quorum::AckSummary;
use crate::feed::log::LogChunk;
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
        verdict: Box<Verdict>,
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
    /// The result of a delegated mutation; `None` if it is in doubt.
    Coordinated(Option<Coordinated>),
    /// The part of one data core in an operator's command: numbers by their names.
    Counters(Vec<(String, u64)>),
    /// Nothing was applied.
    Refused(ReplicaError),
    /// A numbered reply of a later release.
    Unknown(Envelope),
}

impl From<ReplicaError> for Reply {
    fn from(error: ReplicaError) -> Self {
        Reply::Refused(error)
    }
}
