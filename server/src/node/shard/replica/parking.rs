//! The requests that wait until the [doubts](Doubts) which they have met end.
//!
//! Later doubts do not hold a request up: their writes had no reply when it began.

use std::cell::RefCell;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::rpc::Call;

use crate::node::ShardRequest;
use crate::node::shard::store::{Awaited, Doubts};

/// Enough for the round that resolves a doubt. The coordinator then does without this replica.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The fields `head` and `sum` of a record.
pub(super) type SentHead = (u64, Option<u64>);

pub(super) struct Parked {
    pub request: ShardRequest,
    /// That of a read on the fast path.
    pub head: Option<SentHead>,
    pub awaited: Vec<Awaited>,
    until: Nanos,
}

#[derive(Default)]
pub(super) struct Parking(RefCell<Vec<Parked>>);

impl Parking {
    /// Returns the request unless it must wait.
    pub(super) fn park(
        &self,
        mut request: ShardRequest,
        head: Option<SentHead>,
        doubts: &Doubts,
        now: impl FnOnce() -> Nanos,
    ) -> Option<ShardRequest> {
        let mut can_wait = doubts.has_any();
        if let Call::Passing(call) = request.request {
            request.request = *call;
            can_wait &= seeded(Bug::MinorityAwaitsRelease);
        }
        let awaited = if can_wait { list_awaited(&request, doubts) } else { Vec::new() };
        if awaited.is_empty() {
            return Some(request);
        }
        self.0.borrow_mut().push(Parked { request, head, awaited, until: now().after(MAX_WAIT) });
        None
    }

    /// The requests that await nothing any more, or have waited too long.
    pub(super) fn take_due(&self, doubts: &Doubts, now: Nanos) -> Vec<Parked> {
        let is_due = |parked: &mut Parked| {
            parked.awaited.retain(|it| !doubts.has_ended(*it));
            parked.awaited.is_empty() || now >= parked.until
        };
        self.0.borrow_mut().extract_if(.., is_due).collect()
    }
}

/// Hints and read repairs have no deadline, and count toward no quorum.
fn list_awaited(request: &ShardRequest, doubts: &Doubts) -> Vec<Awaited> {
    if request.deadline.is_none()
        || !request.request.must_see_held_records()
        || seeded(Bug::RequestPassesDoubt)
    {
        return Vec::new();
    }
    match request.request {
        Call::List { .. } => doubts.list(request.keyspace, request.partition),
        _ => Vec::from_iter(doubts.find(request.keyspace, &request.key)),
    }
}
