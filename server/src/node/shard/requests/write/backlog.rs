//! Admits large writes by their bytes, and combines the blind writes of a contended key.
//!
//! In a cluster, such a write waits on the core of its key, and a task gets its result.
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
use coronet_probe::{Bug, seeded};
use coronet_ring::{CausalContext, Subpartition};
use futures_util::future::{maybe_done, select};

use super::Writes;
use crate::node::counters::count;
use crate::node::message::{ClientReply, HeldRequest};
use crate::node::shard::config::Limits;
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::context::DEFAULT_REQUEST_TIMEOUT;
use crate::node::shard::error::RequestError;
use crate::node::shard::requests::pace::measure_timeout;
use crate::node::shard::requests::plan::Pass;
use crate::node::shard::requests::router::RoutedRequest;
use crate::node::{NodeEnv, PendingReply};
use queue::{Ending, HeldWrite, MIN_SLOW_TIME, Permit, Series, WriteQueue};

/// The waiting writes of a core have half of its client buffers, and at most this.
const MAX_WAITING_BYTES: usize = 128 << 20;
/// A running write is *overdue* after 1/8 of its timeout. It counts as stuck after this further
/// time, or half of its timeout.
const MAX_OVERDUE_TIME: Duration = Duration::from_secs(3);

pub(in crate::node::shard::requests) struct Backlog(
    RefCell<WriteQueue<ClientReply, (HeldRequest, Subpartition)>>,
);

struct RunningWrite {
    task: u32,
    client: ClientReply,
    absorbed: Vec<ClientReply>,
    /// Otherwise the task has its refusal.
    is_started: bool,
}

impl Backlog {
    pub(super) fn new(limits: &Limits) -> Self {
        Backlog(RefCell::new(WriteQueue::new(limit_waiting_bytes(limits))))
    }

    pub fn take_late_writes(&self, now: Nanos) -> Vec<PendingReply> {
        let late = self.0.borrow_mut().take_late(|pace, it| pace.is_late(&it.reply, now));
        late.into_iter().map(|client| client.reply).collect()
    }

    pub fn try_admit_upload(&self, bytes: usize, deadline_us: u32, now: Nanos) -> bool {
        let timeout = match deadline_us {
            0 => DEFAULT_REQUEST_TIMEOUT,
            micros => Duration::from_micros(micros.into()),
        };
        self.0.borrow_mut().try_admit_upload(bytes, timeout, now)
    }

    pub fn estimate_wait(&self) -> Duration {
        self.0.borrow().estimate_wait()
    }
}

/// The writes that wait for the locks of their keys have as much.
pub(super) fn limit_waiting_bytes(limits: &Limits) -> usize {
    MAX_WAITING_BYTES.min(limits.max_buffered_bytes / 2)
}

impl<E: NodeEnv> Writes<E> {
    #[inline(never)]
    pub(super) fn hold_write(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        can_be_absorbed: bool,
    ) -> Result<(), RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let series = can_be_absorbed.then(|| Series {
            keyspace: keyspace.id,
            key: key.key.to_vec(),
            w: request.header.w,
            consistency: request.header.consistency,
        });
        let mut queue = self.backlog.0.borrow_mut();
        let max_wait = queue.pace().limit_expected_wait(measure_timeout(reply));
        if !queue.can_admit(request.bytes, series.as_ref(), max_wait) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        if series.as_ref().is_some_and(|series| queue.has_series(series)) {
            self.context.contention().record_overlap(key.hash, request.now);
        }
        queue.push(HeldWrite {
            request: (request.to_held(), key.leaf),
            bytes: request.bytes,
            reply: routed.to_client_reply(reply),
            first_attempt: request.header.first_attempt,
            series,
            absorbed: Vec::new(),
        });
        drop(queue);
        self.start_held_writes();
        Ok(())
    }

    /// A write that need not wait starts before the next request of its connection.
    fn start_held_writes(self: &Rc<Self>) {
        let env = self.context.env();
        loop {
            let Some((write, permit)) = self.backlog.0.borrow_mut().pop(env.now()) else { return };
            let HeldWrite { request: (request, leaf), reply: client, absorbed, .. } = write;
            let (task, reply) = self.connections.tasks().open(&client.reply);
            let is_started = request.bytes < MIN_LARGE_BYTES
                || !self.backlog.0.borrow().pace().is_late(&client.reply, env.now());
            if is_started {
                let first = self.context.replica_sets().find_first_replica(leaf);
                let is_first_replica = first == Some(self.context.config().node_id);
                self.resume_write(&request, reply, Pass::Admitted { is_first_replica });
            } else {
                count(&self.context.counters().requests_shed);
                self.connections.send_error(&reply, &RequestError::overloaded());
            }
            let running = RunningWrite { task, client, absorbed, is_started };
            env.spawn(TaskClass::Foreground, Rc::clone(self).finish_held_write(running, permit));
        }
    }

    async fn finish_held_write(self: Rc<Self>, write: RunningWrite, mut permit: Permit) {
        let RunningWrite { task, client, absorbed, is_started } = write;
        let (env, timeout) = (self.context.env(), measure_timeout(&client.reply));
        let mut completed = pin!(maybe_done(self.connections.tasks().wait(task)));
        select(completed.as_mut(), pin!(env.sleep(MIN_SLOW_TIME.max(timeout / 8)))).await;
        if completed.as_mut().output_mut().is_none() {
            self.backlog.0.borrow_mut().pass_series(&mut permit);
            self.start_held_writes();
            // A write that is merely slow still loads the replicas, so it retains its bytes.
            select(completed.as_mut(), pin!(env.sleep(MAX_OVERDUE_TIME.min(timeout / 2)))).await;
        }
        let ending = if is_started { Ending::Ran { timeout } } else { Ending::NotStarted };
        self.backlog.0.borrow_mut().release(permit, ending, env.now());
        self.start_held_writes();
        completed.as_mut().await;
        let Some(mut completion) = completed.take_output() else { return };
        self.replies.relay(&client, &completion);
        if absorbed.is_empty() {
            return;
        }
        if !seeded(Bug::AbsorbedWriteSeesSuccessor) {
            // The client has not seen what has superseded its write.
            let mut nothing = Vec::new();
            let secret = self.context.config().context_secret;
            // Cannot fail: the context is empty.
            let _ = CausalContext::default().encode(client.hash, secret, &mut nothing);
            completion = completion.with_own_result(|hlc| (hlc, nothing));
        }
        for client in absorbed {
            count(&self.context.counters().puts);
            count(&self.context.counters().blind_writes);
            self.replies.relay(&client, &completion);
        }
    }
}
