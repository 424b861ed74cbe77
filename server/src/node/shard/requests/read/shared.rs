//! The quorum reads that wait for one large value share a single read of its replicas.
//!
//! The reads of a key with the same quorum and the same kind of selection form a *series*. One read of the
//! replicas runs at a time, and the next one serves all that have arrived meanwhile, each with its own excerpt.
//! It fetches only what they select together, unless that is much or has no single excerpt.
//!
//! The running reads of all series have a window of bytes, by the size of the recent values; the others wait
//! in line, or are refused as "busy" if they could not finish in time.
//!
//! Invariant: a request shares only a read that has started after its arrival, so it misses no write
//! that a read of its own would find. Decision 0087 has the reasons.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::data_types::{ExcerptCutter, Selection};
use coronet_ring::{KeyspaceId, Subpartition};
use futures_util::future::{maybe_done, select};

use super::{DiskRead, Reads};
use crate::node::counters::count;
use crate::node::message::{ClientReply, MAX_RECORD_BYTES, Operation, ReplyDetail};
use crate::node::overload::expected_size::ExpectedSize;
use crate::node::shard::completion::{FoundObject, Success};
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::context::{HEDGE_DELAY, READ_FAILOVER_DELAY};
use crate::node::shard::error::RequestError;
use crate::node::shard::requests::key_queue::{KeyQueue, Work};
use crate::node::shard::requests::pace::{Pace, measure_timeout};
use crate::node::shard::requests::plan::{ReadWay, plan_read};
use crate::node::shard::requests::router::{HashedKey, KeyTarget, RoutedRequest};
use crate::node::shard::store::OpenKeyspace;
use crate::node::{NodeEnv, PendingReply, to_micros};

/// A read that may be stuck holds up its series for this long, or a quarter of its timeout.
const MAX_HOLD_TIME: Duration = Duration::from_millis(250);
/// The last read may exceed the window, so that one of any size runs.
const WINDOW_BYTES: usize = 32 << 20;
/// Hedges and failovers wait for the running reads to pass at 20 MB/s, or they would triple their load.
const TRANSFER_NANOS_PER_BYTE: u64 = 50;
/// About 300 short names, whose excerpt still fits into a record.
const MAX_UNITED_BYTES: usize = MAX_RECORD_BYTES / 4;

#[derive(Clone, PartialEq, Eq, Hash)]
struct Series {
    keyspace: KeyspaceId,
    key: Vec<u8>,
    /// The first byte of the selection.
    kind: Option<u8>,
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
    members: Vec<Member>,
}

impl<E: NodeEnv> SharedRead<E> {
    fn list_selections(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.members.iter().map(|member| member.client.selection())
    }

    fn has_different_selections(&self) -> bool {
        self.list_selections().zip(self.list_selections().skip(1)).any(|(one, next)| one != next)
    }

    /// What serves all members; empty for the whole value.
    fn unite_selections(&self) -> Vec<u8> {
        let mut all = self.list_selections();
        if !self.has_different_selections() {
            return all.next().unwrap_or_default().to_vec();
        }
        let is_short = all.clone().map(<[u8]>::len).sum::<usize>() <= MAX_UNITED_BYTES;
        is_short.then(|| Selection::unite(all)).flatten().unwrap_or_default()
    }
}

impl<E: NodeEnv> Work for SharedRead<E> {
    type Series = Series;

    fn series(&self) -> Option<&Series> {
        Some(&self.series)
    }

    fn needs_window(&self) -> bool {
        true
    }

    fn combine(&mut self, later: Self) {
        self.members.extend(later.members);
    }
}

struct RunningRead {
    task: u32,
    /// The whole copy, while the fast path has only its head.
    own_copy: Option<Vec<u8>>,
    expected_bytes: usize,
    started_at: Nanos,
    hold_time: Duration,
}

pub(in crate::node::shard::requests) struct SharedReads<E: NodeEnv> {
    waiting: RefCell<KeyQueue<SharedRead<E>>>,
    running_bytes: Cell<usize>,
    expected_size: RefCell<ExpectedSize>,
    pace: RefCell<Pace>,
}

impl<E: NodeEnv> SharedReads<E> {
    pub(super) fn new() -> Self {
        SharedReads {
            waiting: RefCell::new(KeyQueue::new()),
            running_bytes: Cell::new(0),
            expected_size: RefCell::default(),
            pace: RefCell::default(),
        }
    }

    pub fn take_late_reads(&self, now: Nanos) -> Vec<PendingReply> {
        let (pace, mut late) = (self.pace.borrow(), Vec::new());
        self.waiting.borrow_mut().extract(|read| {
            let members = read.members.extract_if(.., |it| pace.is_late(&it.client.reply, now));
            late.extend(members.map(|member| member.client.reply));
            read.members.is_empty()
        });
        late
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
        self.estimate_wait(reply, self.waiting.borrow().line_len(), now) <= max_wait
    }

    fn can_start(&self, reply: &PendingReply, now: Nanos) -> bool {
        self.estimate_wait(reply, 0, now) <= self.pace.borrow().limit_wait(measure_timeout(reply))
    }

    fn pop_line(&self) -> Option<SharedRead<E>> {
        self.waiting.borrow_mut().pop(self.has_room())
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
            kind: request.selection.first().copied(),
            terms: (request.header.r, request.header.consistency),
            is_redis: reply.to.route.is_redis(),
            is_linearizable: reply.to.route.is_linearizable(),
            timeout_class: measure_timeout(reply).as_millis().max(1).ilog2(),
        };
        let is_new = !self.shared.waiting.borrow().has_series(&series);
        if is_new && !self.shared.can_admit(reply, request.now) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        let members = vec![Member { client: routed.to_client_reply(reply), request: get }];
        let read = SharedRead { series, keyspace: Rc::clone(keyspace), leaf: key.leaf, members };
        self.shared.waiting.borrow_mut().push(read);
        // With room, the line has no other read.
        if is_new && let Some(read) = self.shared.pop_line() {
            self.start_shared(read);
        }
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
            return self.shared.waiting.borrow_mut().advance_series(read.series);
        };
        let env = self.context.env();
        let (task, reply) = self.connections.tasks().open(&client.reply);
        let hold_time = MAX_HOLD_TIME.min(measure_timeout(&reply) / 4);
        let nanos = self.shared.running_bytes.get() as u64 * TRANSFER_NANOS_PER_BYTE;
        let transfer_time = Duration::from_nanos(nanos).min(measure_timeout(&reply) / 8);
        let request = GetRequest {
            deadline: read.members.iter().fold(0, |latest, it| latest.max(it.request.deadline)),
            hedge_at: to_micros(env.now().after(HEDGE_DELAY + transfer_time)),
            failover_at: to_micros(env.now().after(READ_FAILOVER_DELAY + transfer_time)),
            ..*request
        };
        let expected_bytes = self.shared.estimate_bytes(&client.reply);
        self.shared.running_bytes.update(|total| total + expected_bytes);
        let started_at = env.now();
        let detail = ReplyDetail::of_selection(&read.unite_selections());
        let for_task = ClientReply { reply, detail, ..*client };
        let own_copy = self.ask_replicas(&read, for_task, request).unwrap_or_else(|error| {
            self.connections.tasks().complete(task, error.into());
            None
        });
        let running = RunningRead { task, own_copy, expected_bytes, started_at, hold_time };
        env.spawn(TaskClass::Foreground, Rc::clone(self).finish_shared(read, running));
    }

    /// Returns [`RunningRead::own_copy`].
    fn ask_replicas(
        self: &Rc<Self>,
        read: &SharedRead<E>,
        client: ClientReply,
        request: GetRequest,
    ) -> Result<Option<Vec<u8>>, RequestError> {
        let keyspace = &*read.keyspace;
        let key = HashedKey { key: &read.series.key, hash: client.hash, leaf: read.leaf };
        let replicas = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let mut own_copy = None;
        let role = self.router.find_role(keyspace, (key.leaf, key.key), &replicas);
        if plan_read(&request, client.address().route.order, &replicas, role)
            != ReadWay::Coordinator
        {
            let ClientReply { ref reply, conflicts, .. } = client;
            let target = KeyTarget { keyspace, key, reply, conflicts };
            let (can_be_fast, selection) =
                (self.can_use_fast_path(&request, reply), client.selection());
            let is_ordered = reply.to.route.is_linearizable();
            let can_confirm_head = can_be_fast && (is_ordered || read.series.kind.is_some());
            let mut is_fast = false;
            let to = || self.router.find_coordinator(key);
            own_copy = self.use_cached_copy(keyspace, key, to, |copy| {
                let is_in_batch =
                    can_be_fast && self.try_fast_path(&target, &request, selection, copy);
                let confirm = |copy| self.confirm_head(&target, &request, copy);
                is_fast = is_in_batch || (can_confirm_head && copy.is_some_and(confirm));
                copy.filter(|_| !is_in_batch).map(<[u8]>::to_vec)
            })?;
            if is_fast {
                return Ok(own_copy.flatten());
            }
            // The promises of a round would carry the whole value.
            if own_copy.is_none() && can_be_fast && is_ordered && !selection.is_empty() {
                self.start_disk_read(DiskRead {
                    reads: Rc::clone(self),
                    keyspace: Rc::clone(&read.keyspace),
                    engine_key: self.engine_key.take(),
                    client,
                    request: Some(request),
                    needs_quorum: true,
                });
                return Ok(None);
            }
        }
        let operation = Operation::Get { request, own_copy };
        self.router.start_coordinator(client, keyspace, key, operation);
        Ok(None)
    }

    async fn finish_shared(self: Rc<Self>, mut read: SharedRead<E>, running: RunningRead) {
        let RunningRead { task, own_copy, expected_bytes, started_at, hold_time } = running;
        let env = self.context.env();
        let mut completed = pin!(maybe_done(self.connections.tasks().wait(task)));
        select(completed.as_mut(), pin!(env.sleep(hold_time))).await;
        if seeded(Bug::ReaderJoinsLate)
            && let Some(later) = self.shared.waiting.borrow_mut().take_waiting(&read.series)
        {
            read.combine(later);
        }
        // The cutter of the core would lose its index of the whole object.
        let mut cutter = read.has_different_selections().then(|| ExcerptCutter::new(usize::MAX));
        self.shared.waiting.borrow_mut().advance_series(read.series);
        self.start_waiting();
        completed.as_mut().await;
        let Some(mut completion) = completed.take_output() else { return };
        if let Ok(Success::Confirmed(FoundObject { tested_at, .. })) = completion.result
            && own_copy.is_some()
        {
            completion.result = Ok(Success::Read(FoundObject { object: own_copy, tested_at }));
        }
        if let Ok(Success::Read(found) | Success::Confirmed(found)) = &completion.result {
            self.shared
                .expected_size
                .borrow_mut()
                .record(found.object.as_ref().map_or(0, Vec::len));
        }
        let window_bytes = WINDOW_BYTES.max(self.shared.running_bytes.get());
        self.shared.pace.borrow_mut().record(env.now().since(started_at), window_bytes);
        for (at, Member { client, .. }) in read.members.iter().enumerate() {
            if at > 0 {
                env.coop().await;
            }
            let excerpt = match (&completion.result, &mut cutter) {
                (Ok(Success::Confirmed(united)), Some(cutter)) => {
                    cutter.cut_for_read(client.hash, united.object.as_deref(), client.selection())
                }
                (result, _) => {
                    result.as_ref().ok().and_then(|it| self.replies.cut_found(client, it))
                }
            };
            self.replies.relay_object(client, &completion, excerpt.as_deref());
        }
        self.shared.running_bytes.update(|total| total - expected_bytes);
        self.start_waiting();
    }
}
