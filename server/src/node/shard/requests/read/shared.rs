//! The quorum reads that wait for one large value share a single read of its replicas.
//!
//! The reads of a key with the same quorum form a *series*. One read of the replicas runs at a time,
//! and the next one serves all that have arrived meanwhile, each with its own excerpt. The running reads
//! of all series have a window of bytes, by the size of the recent values; the others wait in line,
//! or are refused as "busy" if they could not finish in time.
//!
//! Invariant: a request shares only a read that has started after its arrival, so it misses no write
//! that a read of its own would find. Decision 0087 has the reasons.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use crate::node::overload::transit;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::Status;
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::operation::Verdict;
use coronet_ring::{KeyspaceId, Subpartition};
use futures_util::future::select;

use super::{Reads, write_reply};
use crate::node::counters::count;
use crate::node::map::{Map, new_map};
use crate::node::message::{ClientReply, Operation};
use crate::node::overload::expected_size::ExpectedSize;
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::context::{HEDGE_DELAY, READ_FAILOVER_DELAY, ReadPath};
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::requests::backlog::measure_timeout;
use crate::node::shard::requests::outcome::count_known_acks;
use crate::node::shard::requests::pace::Pace;
use crate::node::shard::requests::router::{HashedKey, KeyTarget, RoutedRequest};
use crate::node::shard::requests::verdict::describe_failure;
use crate::node::shard::store::OpenKeyspace;
use crate::node::{ConnId, NodeEnv, PendingReply, ReplyAddress, to_micros};

/// No shell counts so far. The request id tells the shared reads apart.
pub(in crate::node::shard::requests) const SHARED_CONN: ConnId = ConnId(u64::MAX - 1);
/// A read that may be stuck holds up its series for this long, or a quarter of its timeout.
const MAX_HOLD_TIME: Duration = Duration::from_millis(250);
/// The last read may exceed the window, so that one of any size runs.
const WINDOW_BYTES: usize = 32 << 20;
/// Hedges and failovers wait for the running reads to pass at 20 MB/s, or they would triple their load.
const TRANSFER_NANOS_PER_BYTE: u64 = 50;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Series {
    keyspace: KeyspaceId,
    key: Vec<u8>,
    /// As the requests state them; Redis clients have other defaults.
    terms: (coronet_net::Quorum, coronet_net::Consistency),
    is_redis: bool,
    is_linearizable: bool,
    /// The logarithm of the timeout: all wait for the latest deadline.
    timeout_class: u32,
}

struct Member {
    client: ClientReply,
    request: GetRequest,
}

struct SharedRead<E: NodeEnv> {
    series: Series,
    keyspace: Rc<OpenKeyspace<E>>,
    leaf: Subpartition,
    /// Empty until its start.
    members: Vec<Member>,
}

struct ReadResult {
    object: Result<Option<Vec<u8>>, RequestError>,
    acks: AckSummary,
    /// The time by which a linearizable read has found the object alive.
    tested_at: Option<u64>,
}

#[derive(Default)]
struct Running {
    /// The whole copy, while the fast path has only the excerpt of one of several members.
    own_copy: Option<Vec<u8>>,
    expected_bytes: usize,
    started_at: Nanos,
    result: Option<ReadResult>,
    task: Option<Waker>,
}

pub(in crate::node::shard::requests) struct SharedReads<E: NodeEnv> {
    /// Each series with a running read or a place in the line.
    waiting: RefCell<Map<Series, Vec<Member>>>,
    running: RefCell<Map<u64, Running>>,
    line: RefCell<VecDeque<SharedRead<E>>>,
    running_bytes: Cell<usize>,
    expected_size: RefCell<ExpectedSize>,
    pace: RefCell<Pace>,
    last_id: Cell<u64>,
}

impl<E: NodeEnv> SharedReads<E> {
    pub(super) fn new() -> Self {
        let (waiting, running) = (RefCell::new(new_map()), RefCell::new(new_map()));
        SharedReads {
            waiting,
            running,
            line: RefCell::default(),
            running_bytes: Cell::new(0),
            expected_size: RefCell::default(),
            pace: RefCell::default(),
            last_id: Cell::new(0),
        }
    }

    #[cold]
    pub fn on_outcome(&self, reply: &PendingReply, outcome: RequestOutcome) {
        let is_ordered = reply.to.route.is_linearizable();
        let (object, acks, tested_at) = match outcome {
            RequestOutcome::Read { object, acks } if !is_ordered => (Ok(object), acks, None),
            RequestOutcome::Read { object: Some(bytes), acks }
            | RequestOutcome::Written { context: bytes, acks, .. }
                if let Some(verdict) = Verdict::decode(&bytes) =>
            {
                (Ok(verdict.found), acks, Some(verdict.tested_at))
            }
            RequestOutcome::Failed(error) => {
                let told =
                    if is_ordered { describe_failure(reply, &error) } else { (&error).into() };
                (Err(told), count_known_acks(&error), None)
            }
            _ => (Err(RequestError::damaged_verdict()), AckSummary::default(), None),
        };
        self.finish(reply, |_| ReadResult { object, acks, tested_at });
    }

    /// The other replicas have confirmed this core's copy, of which `sent` may be an excerpt.
    #[cold]
    pub fn on_confirmation(
        &self,
        reply: &PendingReply,
        sent: Option<&[u8]>,
        acks: AckSummary,
        tested_at: Option<u64>,
    ) {
        self.finish(reply, |whole| {
            let object = Ok(whole.or_else(|| sent.map(<[u8]>::to_vec)));
            ReadResult { object, acks, tested_at }
        });
    }

    fn finish(&self, reply: &PendingReply, build: impl FnOnce(Option<Vec<u8>>) -> ReadResult) {
        if let Some(read) = self.running.borrow_mut().get_mut(&reply.to.request_id) {
            read.result = Some(build(read.own_copy.take()));
            read.task.take().into_iter().for_each(Waker::wake);
        }
    }

    async fn wait_for_result(&self, id: u64) {
        poll_fn(|task| match self.running.borrow_mut().get_mut(&id) {
            Some(read) if read.result.is_none() => {
                read.task = Some(task.waker().clone());
                Poll::Pending
            }
            _ => Poll::Ready(()),
        })
        .await;
    }

    /// A series that loses all its requests ends when it is its turn.
    pub fn take_late_reads(&self, now: Nanos) -> Vec<PendingReply> {
        let (pace, mut waiting) = (self.pace.borrow(), self.waiting.borrow_mut());
        let is_late = |member: &mut Member| pace.is_late(&member.client.reply, now);
        let late = waiting.values_mut().flat_map(|members| members.extract_if(.., is_late));
        late.map(|member| member.client.reply).collect()
    }

    fn take_waiting(&self, series: &Series) -> Vec<Member> {
        self.waiting.borrow_mut().get_mut(series).map(std::mem::take).unwrap_or_default()
    }

    /// Gives the series a place in the line if a request waits, and otherwise ends it.
    fn advance_series(&self, next: SharedRead<E>) {
        let mut waiting = self.waiting.borrow_mut();
        match waiting.get(&next.series).is_none_or(Vec::is_empty) {
            true => drop(waiting.remove(&next.series)),
            false => self.line.borrow_mut().push_back(next),
        }
    }

    fn has_room(&self) -> bool {
        self.running_bytes.get() < WINDOW_BYTES
    }

    /// The bytes that a read takes of the window. Only a connection with small replies says more of
    /// them than the recent reads do; a new one says nothing.
    fn estimate_bytes(&self, reply: &PendingReply) -> usize {
        let recent = self.expected_size.borrow().bytes();
        if reply.to.cost < MIN_LARGE_BYTES { recent.min(reply.to.cost) } else { recent }
    }

    /// The running reads count too, because a full window can take longer than a short timeout.
    fn estimate_wait(&self, reply: &PendingReply, reads_ahead: usize, now: Nanos) -> Duration {
        let bytes = self.running_bytes.get() + reads_ahead * self.expected_size.borrow().bytes();
        now.since(reply.to.arrived) + self.pace.borrow().estimate_wait(bytes)
    }

    fn can_admit(&self, reply: &PendingReply, now: Nanos) -> bool {
        let max_wait = self.pace.borrow().limit_expected_wait(measure_timeout(reply));
        self.estimate_wait(reply, self.line.borrow().len(), now) <= max_wait
    }

    fn can_start(&self, reply: &PendingReply, now: Nanos) -> bool {
        self.estimate_wait(reply, 0, now) <= self.pace.borrow().limit_wait(measure_timeout(reply))
    }

    fn pop_line(&self) -> Option<SharedRead<E>> {
        let next = self.line.borrow_mut().pop_front_if(|_| self.has_room())?;
        Some(SharedRead { members: self.take_waiting(&next.series), ..next })
    }
}

impl<E: NodeEnv> Reads<E> {
    #[inline(never)]
    pub(super) fn share_read(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        get: GetRequest,
    ) -> Result<(), RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let series = Series {
            keyspace: keyspace.id,
            key: key.key.to_vec(),
            terms: (request.header.r, request.header.consistency),
            is_redis: reply.to.route.is_redis(),
            is_linearizable: reply.to.route.is_linearizable(),
            timeout_class: measure_timeout(reply).as_millis().max(1).ilog2(),
        };
        let client = request.build_client_reply(keyspace, key.hash, reply);
        let member = Member { client, request: get };
        if let Some(waiting) = self.shared.waiting.borrow_mut().get_mut(&series) {
            waiting.push(member);
            return Ok(());
        }
        if !self.shared.can_admit(reply, request.now) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        self.shared.waiting.borrow_mut().insert(series.clone(), vec![member]);
        let keyspace = Rc::clone(keyspace);
        let read = SharedRead { series, keyspace, leaf: key.leaf, members: Vec::new() };
        self.shared.line.borrow_mut().push_back(read);
        // With room, the line has no other read.
        self.shared.pop_line().into_iter().for_each(|read| self.start_shared(read));
        Ok(())
    }

    /// Sends refusals, so no connection may be borrowed.
    fn start_waiting(self: &Rc<Self>) {
        while let Some(mut read) = self.shared.pop_line() {
            let now = self.context.env().now();
            let is_late = |it: &mut Member| !self.shared.can_start(&it.client.reply, now);
            for late in read.members.extract_if(.., is_late) {
                count(&self.context.counters().requests_shed);
                self.connections.send_error(&late.client.reply, &RequestError::overloaded());
            }
            self.start_shared(read);
        }
    }

    fn start_shared(self: &Rc<Self>, read: SharedRead<E>) {
        // The newest has the current defaults of the keyspace.
        let Some(Member { client, request }) = read.members.last() else {
            return self.shared.advance_series(read);
        };
        let (env, id) = (self.context.env(), self.shared.last_id.get() + 1);
        self.shared.last_id.set(id);
        let core = self.context.me();
        let to = ReplyAddress { core, conn: SHARED_CONN, request_id: id, ..client.reply.to };
        let reply = PendingReply { to, is_forwarded: false, ..client.reply };
        let hold_time = MAX_HOLD_TIME.min(measure_timeout(&reply) / 4);
        let nanos = self.shared.running_bytes.get() as u64 * TRANSFER_NANOS_PER_BYTE;
        let transfer_time = Duration::from_nanos(nanos).min(measure_timeout(&reply) / 8);
        let request = GetRequest {
            deadline: read.members.iter().fold(0, |latest, it| latest.max(it.request.deadline)),
            hedge_at: to_micros(env.now().after(HEDGE_DELAY + transfer_time)),
            failover_at: to_micros(env.now().after(READ_FAILOVER_DELAY + transfer_time)),
            ..*request
        };
        let proxy = ClientReply { reply, prefix: client.prefix.clone(), ..*client };
        let expected_bytes = self.shared.estimate_bytes(&client.reply);
        self.shared.running_bytes.update(|total| total + expected_bytes);
        let mut running = Running { expected_bytes, started_at: env.now(), ..Running::default() };
        match self.ask_replicas(&read, proxy, request) {
            Ok(own_copy) => running.own_copy = own_copy,
            Err(error) => {
                let acks = AckSummary::default();
                running.result = Some(ReadResult { object: Err(error), acks, tested_at: None });
            }
        }
        self.shared.running.borrow_mut().insert(id, running);
        env.spawn(TaskClass::Foreground, Rc::clone(self).finish_shared(read, id, hold_time));
    }

    /// Returns [`Running::own_copy`].
    fn ask_replicas(
        &self,
        read: &SharedRead<E>,
        proxy: ClientReply,
        request: GetRequest,
    ) -> Result<Option<Vec<u8>>, RequestError> {
        let keyspace = &*read.keyspace;
        let key = HashedKey { key: &read.series.key, hash: proxy.hash, leaf: read.leaf };
        let replicas = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let mut own_copy = None;
        if self.choose_path(keyspace, key, &request, &replicas) != ReadPath::Remote {
            let ClientReply { ref reply, conflicts, .. } = proxy;
            let target = KeyTarget { keyspace, key, reply, conflicts };
            let mut is_fast = false;
            let to = || self.router.find_coordinator(key);
            own_copy = self.use_cached_copy(keyspace, key, to, |copy| {
                is_fast = self.can_use_fast_path(&request, reply)
                    && self.try_fast_path(&target, &request, &proxy.prefix, copy);
                copy.filter(|_| !is_fast || read.members.len() > 1).map(<[u8]>::to_vec)
            })?;
            if is_fast {
                return Ok(own_copy.flatten());
            }
        }
        let operation = Operation::Get { request, own_copy };
        self.router.start_coordinator(proxy.into(), keyspace, key, operation);
        Ok(None)
    }

    async fn finish_shared(self: Rc<Self>, mut read: SharedRead<E>, id: u64, hold_time: Duration) {
        let env = self.context.env();
        select(pin!(self.shared.wait_for_result(id)), pin!(env.sleep(hold_time))).await;
        let mut members = std::mem::take(&mut read.members);
        if seeded(Bug::ReaderJoinsLate) {
            members.extend(self.shared.take_waiting(&read.series));
        }
        self.shared.advance_series(read);
        self.start_waiting();
        self.shared.wait_for_result(id).await;
        let running = self.shared.running.borrow_mut().remove(&id);
        let Some(Running { result: Some(result), expected_bytes, started_at, .. }) = running else {
            return;
        };
        if let Ok(object) = &result.object {
            self.shared.expected_size.borrow_mut().record(object.as_ref().map_or(0, Vec::len));
        }
        let window_bytes = WINDOW_BYTES.max(self.shared.running_bytes.get());
        self.shared.pace.borrow_mut().record(env.now().since(started_at), window_bytes);
        for (at, member) in members.iter().enumerate() {
            if at > 0 {
                env.coop().await;
            }
            self.reply_to_member(&member.client, &result);
        }
        self.shared.running_bytes.update(|total| total - expected_bytes);
        self.start_waiting();
    }

    fn reply_to_member(&self, client: &ClientReply, result: &ReadResult) {
        let ClientReply { reply, hash, conflicts, prefix: selection, .. } = client;
        let env = self.context.env();
        let build_header = |status| reply.build_quorum_header(status, &result.acks, env.now());
        self.connections.send_reply(reply, |out| {
            let written = result.object.as_ref().map_err(Clone::clone).and_then(|object| {
                let excerpt = self.cut_excerpt(*hash, object.as_deref(), selection);
                let object = excerpt.as_deref().or(object.as_deref());
                self.check_room(reply, object)?;
                if reply.is_forwarded && !transit::has_room(env, object, || reply.to.core) {
                    return Err(RequestError::overloaded());
                }
                let mut view = self.build_object_view(reply, *hash, *conflicts, env.now());
                view.now = result.tested_at.unwrap_or(view.now);
                write_reply(reply, &build_header(Status::Ok), view, object, out)
            });
            if let Err(error) = written {
                write_error(out, &build_header(error.code.into()), &error);
            }
        });
    }
}
