//! The requests that wait until the [doubts](crate::node::shard::store::Doubts) which they have met end.
//!
//! Later doubts do not hold a request up: their writes had no reply when it began.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_probe::{Bug, seeded};
use coronet_ring::rpc::{Call, ReplicaError};

use super::Replica;
use super::read::CopyRead;
use crate::node::shard::engine_key::build_engine_key;
use crate::node::shard::store::Awaited;
use crate::node::{NodeEnv, ShardRequest};

/// Enough for the round that resolves a doubt. The coordinator then does without this replica.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The fields `head` and `sum` of a record.
type SentHead = (u64, Option<u64>);

pub(super) struct Parked {
    request: ShardRequest,
    /// That of a read on the fast path.
    head: Option<SentHead>,
    awaited: Vec<Awaited>,
    until: Nanos,
}

impl<E: NodeEnv> Replica<E> {
    /// Executes a request whose sender relies on the response, at once or after the doubts of its keys.
    pub fn admit_replica_request(self: &Rc<Self>, request: ShardRequest) {
        self.admit_or_park(request, None);
    }

    pub(super) fn admit_or_park(
        self: &Rc<Self>,
        mut request: ShardRequest,
        head: Option<SentHead>,
    ) {
        let mut can_wait = self.store.doubts().has_any();
        if let Call::Passing(call) = request.request {
            request.request = *call;
            can_wait &= seeded(Bug::MinorityAwaitsRelease);
        }
        let awaited = if can_wait { self.list_awaited(&request) } else { Vec::new() };
        if awaited.is_empty() {
            return self.admit_call(request);
        }
        let until = self.context.env().now().after(MAX_WAIT);
        self.parked.borrow_mut().push(Parked { request, head, awaited, until });
    }

    /// Hints and read repairs have no deadline, and count toward no quorum.
    fn list_awaited(&self, request: &ShardRequest) -> Vec<Awaited> {
        let doubts = self.store.doubts();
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

    /// Call after each commit, and at each tick.
    #[inline(always)]
    pub(super) fn follow_doubts(self: &Rc<Self>) {
        let doubts = self.store.doubts();
        if doubts.has_any() && doubts.advance(self.store.engine().visible_seq()) {
            self.resume_requests();
        }
    }

    pub fn tick(self: &Rc<Self>) {
        self.store.doubts().advance(self.store.engine().visible_seq());
        self.resume_requests();
    }

    #[inline(never)]
    fn resume_requests(self: &Rc<Self>) {
        let (doubts, now) = (self.store.doubts(), self.context.env().now());
        let is_due = |parked: &mut Parked| {
            parked.awaited.retain(|it| !doubts.has_ended(*it));
            parked.awaited.is_empty() || now >= parked.until
        };
        let due: Vec<_> = self.parked.borrow_mut().extract_if(.., is_due).collect();
        for Parked { request, head, awaited, .. } in due {
            if !awaited.is_empty() {
                self.context.refuse_rpc(request.rpc_id, ReplicaError::Busy);
            } else if head.and_then(|head| self.confirm_head(&request, head)).is_none() {
                self.admit_call(request);
            }
        }
    }

    /// `None` if the read has to leave the fast path.
    fn confirm_head(
        self: &Rc<Self>,
        request: &ShardRequest,
        (head, absent_at): SentHead,
    ) -> Option<()> {
        let Call::Read { max_inline_bytes } = request.request else { return None };
        let is_current = request.topology == self.context.replica_sets().version()
            && self.store.check_cycle(request.cycle).is_ok();
        let keyspace = self.store.keyspaces().get(request.keyspace).filter(|_| is_current)?;
        let read =
            CopyRead { rpc_id: request.rpc_id, max_inline_bytes, head: Some(head), absent_at };
        self.execute_read(read, &keyspace, &build_engine_key(request.partition, &request.key))
    }
}
