//! How a request has ended, whichever way it took.

use coronet_ring::Hlc;
use coronet_ring::coordinate::outcome::{FeedPage, Page};
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::operation::Verdict;

use super::error::RequestError;

/// A result before its encoding, so that several requests can share it.
#[derive(Debug, Clone)]
pub(super) struct Completion {
    pub result: Result<Success, RequestError>,
    pub acks: AckSummary,
}

#[derive(Debug, Clone)]
pub(super) enum Success {
    Written {
        hlc: Hlc,
        /// The next context, or the number that a mutation returns, as the client gets it.
        result: Vec<u8>,
    },
    Read(FoundObject),
    /// The object is cut already, if the read has a selection. Without one, other replicas have confirmed
    /// this core's copy.
    Confirmed(FoundObject),
    /// Of a conditional write or a script.
    Decided(Box<Verdict>),
    Page(Page),
    Changes(Box<FeedPage>),
}

#[derive(Debug, Clone)]
pub(super) struct FoundObject {
    pub object: Option<Vec<u8>>,
    /// When an ordered read has found the values alive, in milliseconds since the Unix epoch.
    pub tested_at: Option<u64>,
}

impl Completion {
    /// Of a request that this node has served alone.
    pub fn of_one_copy(success: Success) -> Self {
        let acks = AckSummary { acknowledgments: 1, racks: 1, ..AckSummary::default() };
        Completion { result: Ok(success), acks }
    }

    /// For one of several writes that were stored as one: after a success, it gets its own result.
    pub fn with_own_result(&self, choose: impl FnOnce(Hlc) -> (Hlc, Vec<u8>)) -> Self {
        let Ok(Success::Written { hlc, .. }) = self.result else { return self.clone() };
        let (hlc, result) = choose(hlc);
        Completion { result: Ok(Success::Written { hlc, result }), acks: self.acks }
    }
}

impl From<RequestError> for Completion {
    fn from(error: RequestError) -> Self {
        Completion { result: Err(error), acks: AckSummary::default() }
    }
}
