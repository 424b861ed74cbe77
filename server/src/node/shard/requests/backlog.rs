//! Admits large writes by their bytes, and combines the blind writes of a contended key.
//!
//! In a cluster, such a write waits on the core of its key, as a frame, and runs through a proxy.
//! The running ones share a *window* of bytes (`queue`), which shrinks when they take too long. A
//! write is refused as "busy" at its arrival if it is expected to wait too long, or
//! if the waiting ones have no room. The blind writes of one key run one at a time, and of those that
//! wait together only the last is stored: it *absorbs* the others.
//!
//! Invariants: a write that is refused here was not applied. An absorbed write succeeds only with
//! its successor, which has started after its arrival. Decision 0087 has the reasons.

mod queue;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::RequestFlags;
use coronet_net::codec::Request;
use coronet_probe::{Bug, seeded};
use coronet_ring::{CausalContext, Conflicts};
use futures_util::future::{maybe_done, select};

use super::Requests;
use super::router::{HashedKey, RoutedRequest};
use crate::node::counters::count;
use crate::node::shard::config::Limits;
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::context::DEFAULT_REQUEST_TIMEOUT;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::OpenKeyspace;
use crate::node::{BlindWrites, NodeEnv, PendingReply};
use queue::{Ending, HeldWrite, MIN_SLOW_TIME, Permit, Series, WriteQueue};

/// The waiting writes of a core have half of its client buffers, and at most this.
const MAX_WAITING_BYTES: usize = 128 << 20;
/// A running write is *overdue* after 1/8 of its timeout. It counts as stuck after this further
/// time, or half of its timeout.
const MAX_OVERDUE_TIME: Duration = Duration::from_secs(3);
/// Writes from this size on go to the first replica before any collision. The reports and twins of a
/// single one take seconds at 4 MB.
const MIN_ORDERED_BYTES: usize = 1 << 20;

pub(super) struct Backlog(RefCell<WriteQueue<Client>>);

/// A request, with the hash of its key and keyspace.
struct Client {
    reply: PendingReply,
    hash: u64,
}

struct RunningWrite {
    proxy: PendingReply,
    client: Client,
    absorbed: Vec<Client>,
    /// Otherwise the proxy has its refusal.
    is_started: bool,
}

impl Backlog {
    pub(super) fn new(limits: &Limits) -> Self {
        Backlog(RefCell::new(WriteQueue::new(limit_waiting_bytes(limits))))
    }

    pub(super) fn take_late_writes(&self, now: Nanos) -> Vec<PendingReply> {
        let late = self.0.borrow_mut().take_late(|pace, it| pace.is_late(&it.reply, now));
        late.into_iter().map(|client| client.reply).collect()
    }
}

/// The writes that wait for the locks of their keys have as much.
pub(super) fn limit_waiting_bytes(limits: &Limits) -> usize {
    MAX_WAITING_BYTES.min(limits.max_buffered_bytes / 2)
}

pub(super) fn measure_timeout(reply: &PendingReply) -> Duration {
    reply.deadline.map_or(DEFAULT_REQUEST_TIMEOUT, |deadline| deadline.since(reply.to.arrived))
}

/// With less than a quarter of its time, a write would likely end in doubt.
pub(super) fn has_waited_too_long(reply: &PendingReply, now: Nanos) -> bool {
    now.since(reply.to.arrived) >= measure_timeout(reply) * 3 / 4
}

impl<E: NodeEnv> Requests<E> {
    /// Whether the request is admitted by its bytes. On a single node the engine does that, and
    /// retains the order of a connection's writes. The steps of an explanation go to its connection.
    #[inline]
    pub(super) fn is_large_write(
        &self,
        request: &DecodedRequest<'_>,
        reply: &PendingReply,
    ) -> bool {
        request.frame.len() >= MIN_LARGE_BYTES && self.can_hold(request, reply)
    }

    /// Whether a write of which only the length is known would be admitted now. The backlog of this
    /// core stands for that of its key.
    pub fn try_admit_upload(&self, bytes: usize, deadline_us: u32, now: Nanos) -> bool {
        let timeout = match deadline_us {
            0 => DEFAULT_REQUEST_TIMEOUT,
            micros => Duration::from_micros(micros.into()),
        };
        self.backlog.0.borrow_mut().try_admit_upload(bytes, timeout, now)
    }

    pub fn estimate_backlog_wait(&self) -> Duration {
        self.backlog.0.borrow().estimate_wait()
    }

    fn can_hold(&self, request: &DecodedRequest<'_>, reply: &PendingReply) -> bool {
        request.header.op.is_write()
            && !reply.to.route.is_explained
            && self.context.replica_sets().member_count() > 1
    }

    /// Returns false if the request does not belong into the backlog of this core.
    #[inline]
    pub(super) fn hold_write(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &mut PendingReply,
    ) -> Result<bool, RequestError> {
        let is_candidate = request.frame.len() >= MIN_LARGE_BYTES
            || self.context.contention().has_contended_keys(request.now);
        if !is_candidate || !self.can_hold(request, reply) {
            return Ok(false);
        }
        match request.body.key().and_then(|key| self.router.route_key(keyspace, key, reply)) {
            Some(key) => self.hold_routed(&RoutedRequest { request, keyspace, key }, reply),
            None => Ok(false),
        }
    }

    #[inline(never)]
    fn hold_routed(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
    ) -> Result<bool, RequestError> {
        let RoutedRequest { request, key: HashedKey { hash, .. }, .. } = *routed;
        let is_large = request.frame.len() >= MIN_LARGE_BYTES;
        let is_contended = self.context.contention().is_contended(hash, request.now);
        let is_blind = (is_large || is_contended) && self.is_blind_overwrite(routed, reply);
        if !is_large && !is_blind {
            return Ok(false);
        }
        let series = (is_blind && routed.keyspace.can_combine_writes()).then(|| Series {
            keyspace: routed.keyspace.id,
            key: routed.key.key.to_vec(),
            w: request.header.w,
            consistency: request.header.consistency,
        });
        let mut queue = self.backlog.0.borrow_mut();
        let max_wait = queue.pace().limit_expected_wait(measure_timeout(reply));
        if !queue.can_admit(request.frame.len(), series.as_ref(), max_wait) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        if series.as_ref().is_some_and(|series| queue.has_series(series)) {
            self.context.contention().record_overlap(hash, request.now);
        }
        queue.push(HeldWrite {
            frame: request.frame.to_vec(),
            reply: Client { reply: reply.clone(), hash },
            first_attempt: request.header.first_attempt,
            series,
            absorbed: Vec::new(),
        });
        drop(queue);
        self.start_held_writes();
        Ok(true)
    }

    /// Whether this is the first attempt of a PUT that replaces whatever its key has.
    fn is_blind_overwrite(&self, routed: &RoutedRequest<'_, E>, reply: &PendingReply) -> bool {
        let RoutedRequest { request, keyspace, .. } = *routed;
        let others = [
            RequestFlags::RETRY,
            RequestFlags::GIVEN_TOKEN,
            RequestFlags::IF_UNCHANGED,
            RequestFlags::TOUCH,
        ];
        let replaces = self.context.live().blind_writes == BlindWrites::Replace
            || resolve_conflict_policy(request.header, keyspace.conflicts)
                == Conflicts::LastWriteWins;
        matches!(&request.body, Request::Put(put) if put.context.is_empty())
            && replaces
            && !others.into_iter().any(|flag| request.header.flags.contains(flag))
            && !reply.to.route.is_linearizable()
            && !keyspace.needs_round(&self.context, request.header, reply.to.route.is_redis())
    }

    /// Whether another replica is to issue a write. It needs a token to fail over, and one that asks
    /// for a single copy waits for no other node.
    fn is_for_first_replica(&self, routed: &RoutedRequest<'_, E>, reply: &PendingReply) -> bool {
        let RoutedRequest { request, keyspace, key } = *routed;
        let is_ordered = self.context.contention().is_contended(key.hash, request.now)
            || request.frame.len() >= MIN_ORDERED_BYTES;
        if !is_ordered || request.token.is_none() || !self.is_blind_overwrite(routed, reply) {
            return false;
        }
        let defaults = keyspace.quorum_defaults();
        let quorum = self.context.build_put_options(request.header, defaults, request.now).quorum;
        let peers = &self.context.replicas(key.leaf, keyspace.replication()).replicas;
        quorum.count_required(peers.len()) > Some(1)
            && peers.iter().all(|peer| peer.alive)
            && self.context.replica_sets().find_first_replica(key.leaf)
                != Some(self.context.config().node_id)
    }

    /// A write that need not wait starts before the next request of its connection.
    fn start_held_writes(self: &Rc<Self>) {
        let env = self.context.env();
        loop {
            let Some((write, permit)) = self.backlog.0.borrow_mut().pop(env.now()) else { return };
            let HeldWrite { frame, reply: client, absorbed, .. } = write;
            let mut proxy = self.connections.open_proxy(&client.reply);
            let is_started = frame.len() < MIN_LARGE_BYTES
                || !self.backlog.0.borrow().pace().is_late(&client.reply, env.now());
            if is_started {
                self.execute_held_write(&frame, &mut proxy);
            } else {
                count(&self.context.counters().requests_shed);
                let error = RequestError::overloaded();
                self.connections.complete_proxy(&proxy, |out| proxy.write_error(&error, out));
            }
            let running = RunningWrite { proxy, client, absorbed, is_started };
            env.spawn(TaskClass::Foreground, Rc::clone(self).finish_held_write(running, permit));
        }
    }

    async fn finish_held_write(self: Rc<Self>, write: RunningWrite, mut permit: Permit) {
        let RunningWrite { proxy, client: Client { reply, hash }, absorbed, is_started } = write;
        let (env, timeout) = (self.context.env(), measure_timeout(&reply));
        let mut replied = pin!(maybe_done(self.connections.wait_for_proxy(&proxy)));
        select(replied.as_mut(), pin!(env.sleep(MIN_SLOW_TIME.max(timeout / 8)))).await;
        if replied.as_mut().output_mut().is_none() {
            self.backlog.0.borrow_mut().pass_series(&mut permit);
            self.start_held_writes();
            // A write that is merely slow still loads the replicas, so it retains its bytes.
            select(replied.as_mut(), pin!(env.sleep(MAX_OVERDUE_TIME.min(timeout / 2)))).await;
        }
        let ending = if is_started { Ending::Ran { timeout } } else { Ending::NotStarted };
        self.backlog.0.borrow_mut().release(permit, ending, env.now());
        self.start_held_writes();
        replied.as_mut().await;
        let Some(got) = replied.take_output() else { return };
        self.connections.relay_reply(&got, &reply, None);
        if absorbed.is_empty() {
            return;
        }
        // The client has not seen what has superseded its write.
        let mut nothing = Vec::new();
        let secret = self.context.config().context_secret;
        // Cannot fail: the context is empty.
        let _ = CausalContext::default().encode(hash, secret, &mut nothing);
        let own = got.find_timestamp().filter(|_| !seeded(Bug::AbsorbedWriteSeesSuccessor));
        for client in absorbed {
            count(&self.context.counters().puts);
            count(&self.context.counters().blind_writes);
            self.connections.relay_reply(&got, &client.reply, own.map(|hlc| (hlc, &nothing[..])));
        }
    }

    fn execute_held_write(&self, frame: &[u8], proxy: &mut PendingReply) {
        let mut output = Vec::new();
        let state = self.router.decode_again(frame, proxy, |request, keyspace, proxy| {
            let key =
                request.body.key().and_then(|key| self.router.route_key(keyspace, key, proxy));
            let routed = key.map(|key| RoutedRequest { request, keyspace, key });
            proxy.to.route.is_for_first_replica =
                routed.is_some_and(|it| self.is_for_first_replica(&it, proxy));
            self.route_request(request, keyspace, proxy, &mut output)
        });
        match state {
            Ok(ReplyState::Pending) => {}
            Ok(ReplyState::Written) => {
                self.connections.complete_proxy(proxy, |out| out.extend(output))
            }
            Err(error) => {
                let error = error.for_client(proxy, self.context.env().now());
                self.connections.complete_proxy(proxy, |out| proxy.write_error(&error, out))
            }
        }
    }
}
