//! Observes the requests of this core's connections, for [`crate::node::monitor`].

use std::num::NonZeroU64;
use std::time::Duration;

use crate::node::request::{KeyStart, Order, Protocol, RequestTag, Route};
use coronet_lsm::env::Nanos;
use coronet_net::codec::Request;
use coronet_net::{Op, ReplyFlags, ReplyFrame, RequestFlags};
use coronet_ring::KeyspaceId;

use super::Connections;
use super::connection::Connection;
use crate::node::counters::{OpLatencies, TimedOp, add};
use crate::node::monitor::{
    CoreReport, CountedKey, History, HotKeys, LargestValues, ReplyGroup, RequestResult,
    RequestStats, Sampler, SlowLog, StoreReport, Viewer, find_window,
};
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::{ControlMessage, CoreStats, NodeEnv, ReplyAddress};

/// Smooths the rates of a node that has just started.
const MIN_RATE_WINDOW: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct CoreMonitor {
    requests: RequestStats,
    reads: SampledKeys,
    writes: SampledKeys,
    largest: LargestValues,
    slow_log: SlowLog,
    history: History,
    /// Rates and recent latencies cover the current window and the one before.
    window_start: Nanos,
    previous_window_start: Nanos,
}

#[derive(Default)]
struct SampledKeys {
    sampler: Sampler,
    keys: HotKeys,
}

impl SampledKeys {
    fn tick(&mut self) {
        self.sampler.tick();
    }

    fn start_window(&mut self) {
        self.keys.start_window();
    }

    fn record_latency(&mut self, id: NonZeroU64, micros: u64) {
        self.keys.record_latency(id, micros);
    }

    fn list_candidates(&self) -> Vec<CountedKey> {
        self.keys.list_candidates()
    }

    #[inline]
    fn sample_request(&mut self, keyspace: KeyspaceId, key: &[u8]) -> Option<NonZeroU64> {
        let weight = self.sampler.sample_request()?;
        Some(self.keys.record(keyspace, key, weight))
    }
}

impl CoreMonitor {
    pub(super) fn new(now: Nanos) -> Self {
        CoreMonitor { window_start: now, previous_window_start: now, ..CoreMonitor::default() }
    }

    pub(super) fn tick(&mut self, now: Nanos) {
        self.reads.tick();
        self.writes.tick();
        if find_window(now) > find_window(self.window_start) {
            let duration = now.since(self.window_start).max(MIN_RATE_WINDOW);
            self.history.record_window(&self.requests, self.window_start, duration);
            self.previous_window_start = self.window_start;
            self.window_start = now;
            self.requests.start_window();
            self.reads.start_window();
            self.writes.start_window();
            self.largest.expire(now);
        }
    }
}

impl<E: NodeEnv> Connections<E> {
    #[inline]
    pub fn observe_request(
        &self,
        conn: &mut Connection,
        request: &DecodedRequest<'_>,
    ) -> (Route, RequestTag) {
        let header = request.header;
        let keyspace = header.keyspace;
        let monitor = &mut *self.monitor.borrow_mut();
        let (key, sample) = match &request.body {
            Request::Get { key } => (*key, monitor.reads.sample_request(keyspace, key)),
            Request::Put(put) | Request::Mutate(put) => {
                monitor.largest.record(keyspace, put.key, put.value.len(), request.now);
                (put.key, monitor.writes.sample_request(keyspace, put.key))
            }
            Request::Delete(delete) => {
                (delete.key, monitor.writes.sample_request(keyspace, delete.key))
            }
            Request::MultiGet(keys) => {
                for key in keys.iter() {
                    monitor.reads.sample_request(keyspace, key);
                }
                (keys.iter().next().unwrap_or_default(), None)
            }
            Request::List(list) => (list.prefix, None),
            _ => (&[][..], None),
        };
        let is_explained = header.flags.contains(RequestFlags::EXPLAIN);
        if is_explained {
            self.explainer.start_explanation(conn, request);
        }
        let quorum = if header.op.is_write() { header.w } else { header.r };
        let protocol = match conn.front_end {
            None => Protocol::Binary,
            Some(_) if conn.is_redis() => Protocol::Redis,
            Some(_) => Protocol::Http,
        };
        let is_ordered = header.flags.contains(RequestFlags::LINEARIZABLE);
        let order = if is_ordered { Order::Requested } else { Order::Unordered };
        let is_first_attempt = !header.flags.contains(RequestFlags::RETRY)
            && !header.flags.contains(RequestFlags::GIVEN_TOKEN);
        let route = Route { protocol, order, is_explained, is_first_attempt };
        (
            route,
            RequestTag {
                keyspace,
                quorum,
                sample,
                key: KeyStart::of(key),
                ..RequestTag::default()
            },
        )
    }

    /// Records the reply whose last frame begins at `start` of the output. `state` is the result of
    /// executing the request.
    #[inline]
    pub fn observe_reply(
        &self,
        conn: &mut Connection,
        to: &ReplyAddress,
        start: usize,
        state: ReplyState,
    ) {
        let Some((reply, _)) = ReplyFrame::split_own(&conn.output[start..]) else { return };
        conn.record_reply(ReplyGroup {
            op: to.op,
            arrived: to.arrived,
            tag: to.tag,
            result: RequestResult::of(reply.header.status),
            flags: reply.header.flags,
            count: 1,
        });
        if to.route.is_explained {
            self.explainer.finish_explanation(conn, to, start, state);
        }
    }

    /// Records result and latency of the replies that leave a connection at `now`.
    pub fn record_sent_replies(&self, conn: &mut Connection, now: Nanos) {
        let monitor = &mut *self.monitor.borrow_mut();
        let slow_request = self.context.live().slow_request;
        for mut replies in conn.take_reply_groups() {
            let Some(op) = TimedOp::of(replies.op) else { continue };
            if self.keyspaces.get(replies.tag.keyspace).is_none() {
                replies.tag.keyspace = KeyspaceId::DEFAULT; // bounds memory for unknown ids
            }
            let latency = now.since(replies.arrived);
            let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
            monitor.requests.record(op, &replies, micros);
            self.count_flags(&replies);
            match replies.tag.sample {
                Some(id) if replies.op == Op::Get.to_u8() => {
                    monitor.reads.record_latency(id, micros)
                }
                Some(id) => monitor.writes.record_latency(id, micros),
                None => {}
            }
            if latency >= slow_request && !slow_request.is_zero() {
                add(&self.context.counters().slow_requests, replies.count.into());
                let format_name = |id| self.keyspaces.format_name(id);
                let secret = self.context.mask_secret();
                if let Some(line) = monitor.slow_log.record(op, &replies, now, secret, format_name)
                {
                    self.context.env().log(&line);
                }
            }
        }
    }

    fn count_flags(&self, replies: &ReplyGroup) {
        let requests = u64::from(replies.count);
        if replies.flags.contains(ReplyFlags::SLOPPY) {
            add(&self.context.counters().sloppy_requests, requests);
        }
        if replies.flags.contains(ReplyFlags::REPAIRED) {
            add(&self.context.counters().repaired_reads, requests);
        }
        if replies.flags.contains(ReplyFlags::HEDGED) {
            add(&self.context.counters().hedged_reads, requests);
        }
    }

    #[cold]
    pub fn find_viewer(&self, conn: &Connection) -> Viewer {
        match self.access.get() {
            Some(_) => conn.session.as_ref().map_or(Viewer::Anonymous, |it| it.to_viewer()),
            None => Viewer::Anyone,
        }
    }

    pub fn send_report(&self, stats: CoreStats, store: StoreReport) {
        let monitor = self.monitor.borrow();
        let window = self.context.env().now().since(monitor.previous_window_start);
        self.context.send_to_control(ControlMessage::CoreReport(Box::new(CoreReport {
            core: self.context.me(),
            stats,
            requests: monitor.requests.clone(),
            window: window.max(MIN_RATE_WINDOW),
            most_read: monitor.reads.list_candidates(),
            most_written: monitor.writes.list_candidates(),
            largest: monitor.largest.clone(),
            slow_log: monitor.slow_log.clone(),
            history: monitor.history.clone(),
            users: self.access.get().map(|it| it.build_report(&self.table)).unwrap_or_default(),
            store,
        })));
    }

    pub fn sum_latencies(&self) -> OpLatencies {
        self.monitor.borrow().requests.sum_latencies()
    }
}
