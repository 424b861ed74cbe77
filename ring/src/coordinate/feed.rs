//! Coordinates one page of a feed. Each *poll* reads all logs at the same time; polls repeat until
//! one finds changes or the wait is over.

use std::collections::{BTreeMap, BTreeSet};

use crate::Micros;
use crate::coordinate::Effect;
use crate::coordinate::outcome::{FeedPage, RequestOutcome};
use crate::feed::interleave::interleave_chunks;
use crate::feed::position::{FeedCluster, FeedPosition};
use crate::ids::{NodeId, PartitionId};
use crate::rpc::feed_log::{ChunkEnd, LogChunk, LogId, LogOffset, LogRead, LogStart};
use crate::rpc::{Call, CoordinationError, Reply};

/// Pause after a poll without changes: the longest delay of a change on a healthy cluster.
const POLL_INTERVAL: Micros = 50_000;
/// How long the changes of other logs wait for a slow one.
const SLOW_LOG_TIMEOUT: Micros = 1_000_000;
/// Smallest share of a log in a page.
const MIN_CHUNK_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeedRequest {
    pub prefix: Vec<u8>,
    pub position: FeedPosition,
    pub cluster: FeedCluster,
    /// Bounds the keys and objects of the page; a larger change comes alone.
    pub max_bytes: usize,
    /// No poll starts after this time.
    pub wait_until: Micros,
    /// Logs that have not responded at this time count as missing.
    pub deadline: Micros,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum LogState {
    Pending,
    Read(LogChunk),
    Failed,
}

#[derive(Debug, Clone)]
pub struct FeedCoordinator {
    request: FeedRequest,
    /// The consumer has no position yet. The first page returns a position and no changes.
    is_first_page: bool,
    /// The logs of the current poll; empty between polls.
    logs: BTreeMap<LogId, LogState>,
    /// The current poll has requested its large entries.
    has_read_large_entries: bool,
    /// `None` after the reply.
    next_tick: Option<Micros>,
}

impl FeedCoordinator {
    pub fn start(request: FeedRequest, now: Micros, effects: &mut Vec<Effect>) -> Self {
        let is_first_page = request.position.nodes.is_empty();
        let mut feed = FeedCoordinator {
            request,
            is_first_page,
            logs: BTreeMap::new(),
            has_read_large_entries: false,
            next_tick: None,
        };
        match feed.follow_topology() {
            Ok(()) => feed.start_poll(now, effects),
            Err(error) => feed.send_reply(RequestOutcome::Failed(error), effects),
        }
        feed
    }

    pub fn on_response(
        &mut self,
        log: LogId,
        response: Reply,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        if self.logs.get(&log) != Some(&LogState::Pending) {
            return;
        }
        let mut state = LogState::Failed;
        if let Reply::FeedChunk(chunk) = response {
            let further = chunk.other_logs.iter().map(|&partition| LogId { partition, ..log });
            self.read_logs(further.collect(), effects);
            if !self.is_first_page && (!chunk.entries.is_empty() || chunk.end != ChunkEnd::Head) {
                self.next_tick = self.next_tick.min(Some(now + SLOW_LOG_TIMEOUT));
            }
            state = LogState::Read(*chunk);
        }
        self.logs.insert(log, state);
        self.finish_poll_if_complete(now, effects);
    }

    /// Handles a node that became unreachable. It gets no further request, because a late response
    /// could be taken for that of a later poll.
    pub fn on_failed(&mut self, node: NodeId, now: Micros, effects: &mut Vec<Effect>) {
        self.request.cluster.unreachable.insert(node);
        for (_, state) in self.logs.iter_mut().filter(|(log, _)| log.node == node) {
            *state = LogState::Failed;
        }
        self.finish_poll_if_complete(now, effects);
    }

    /// Starts a poll or gives up on slow logs; due at [`next_tick`](Self::next_tick).
    pub fn tick(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if self.next_tick.is_none_or(|at| now < at) {
            return;
        }
        if self.logs.is_empty() {
            return self.start_poll(now, effects);
        }
        // No poll follows, because responses to this one may still arrive.
        self.request.wait_until = now;
        for state in self.logs.values_mut().filter(|state| **state == LogState::Pending) {
            *state = LogState::Failed;
        }
        self.finish_poll(now, effects);
    }

    pub fn next_tick(&self) -> Option<Micros> {
        self.next_tick
    }

    /// Adds the nodes that have joined to the position, and removes those that have left.
    fn follow_topology(&mut self) -> Result<(), CoordinationError> {
        let FeedRequest { position, cluster, .. } = &mut self.request;
        if self.is_first_page {
            position.topology = cluster.topology;
            position.caught_up_at = cluster.horizon;
            position.copies = cluster.replicas;
        }
        if cluster.topology.version < position.topology.version {
            return Ok(());
        }
        for node in &cluster.nodes {
            position.nodes.entry(*node).or_default().is_unstarted |= self.is_first_page;
        }
        position.nodes.retain(|node, _| cluster.nodes.contains(node));
        if position.topology.sized_since != cluster.topology.sized_since {
            position.copies = position.copies.min(1); // N may have been 1 in between
        }
        let lost = cluster.topology.departures.saturating_sub(position.topology.departures);
        position.topology = cluster.topology;
        position.record_lost_nodes(lost, cluster)
    }

    fn start_poll(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        self.next_tick = Some(self.request.deadline);
        self.has_read_large_entries = false;
        let mut logs = BTreeSet::new();
        for (&node, known) in &self.request.position.nodes {
            logs.insert(LogId { node, partition: PartitionId(0) });
            logs.extend(known.offsets.keys().map(|&partition| LogId { node, partition }));
        }
        self.read_logs(logs, effects);
        self.finish_poll_if_complete(now, effects);
    }

    /// Reads the `logs` that are not part of the current poll yet.
    fn read_logs(&mut self, mut logs: BTreeSet<LogId>, effects: &mut Vec<Effect>) {
        logs.retain(|log| !self.logs.contains_key(log));
        let share = self.max_poll_bytes() / (self.logs.len() + logs.len()).max(1);
        let max_bytes = u32::try_from(share.max(MIN_CHUNK_BYTES)).unwrap_or(u32::MAX);
        logs.into_iter().for_each(|log| self.read_log(log, max_bytes, effects));
    }

    /// N times the size of a page, because each change arrives from N logs.
    fn max_poll_bytes(&self) -> usize {
        self.request.max_bytes * usize::from(self.request.cluster.replicas)
    }

    fn read_log(&mut self, log: LogId, max_bytes: u32, effects: &mut Vec<Effect>) {
        let FeedRequest { prefix, position, cluster, .. } = &self.request;
        if !cluster.nodes.contains(&log.node) || cluster.unreachable.contains(&log.node) {
            self.logs.insert(log, LogState::Failed);
            return;
        }
        self.logs.insert(log, LogState::Pending);
        let start = match position.find_start(log) {
            // The entries that the log has dropped may be newer than the watch.
            LogStart::Oldest if !self.is_first_page => LogStart::At(LogOffset::default()),
            start => start,
        };
        let read = LogRead { log: log.partition, start, prefix: prefix.clone(), max_bytes };
        effects.push(Effect::Send { to: log.node, request: Call::ReadFeed(read) });
    }

    /// Requests the oldest entries that have not fit into their chunks: N, or more if the page has
    /// room.
    fn read_large_entries(&mut self, effects: &mut Vec<Effect>) {
        self.has_read_large_entries = true;
        self.next_tick = Some(self.request.deadline);
        let mut large = BTreeSet::new();
        for (log, state) in &self.logs {
            if let LogState::Read(chunk) = state
                && let ChunkEnd::Large { written, bytes } = chunk.end
            {
                large.insert((written, *log, bytes));
            }
        }
        let mut total = 0;
        for (count, (_, log, bytes)) in large.into_iter().enumerate() {
            total += bytes as usize;
            if count >= self.request.cluster.replicas.into() && total > self.max_poll_bytes() {
                break;
            }
            self.read_log(log, bytes, effects);
        }
    }

    fn finish_poll_if_complete(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        // The last requests are the most likely to be pending.
        if !self.logs.is_empty()
            && self.logs.values().rev().all(|state| *state != LogState::Pending)
        {
            self.finish_poll(now, effects);
        }
    }

    fn finish_poll(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        if !self.has_read_large_entries && !self.is_first_page {
            self.read_large_entries(effects);
            return self.finish_poll_if_complete(now, effects);
        }
        let mut page = match self.build_page() {
            Ok(page) => page,
            Err(error) => return self.send_reply(RequestOutcome::Failed(error), effects),
        };
        let is_worth_waiting = match self.is_first_page {
            // A feed that was just switched on reaches the nodes one after the other.
            true => page.missing_nodes > 0,
            false => page.changes.is_empty() && page.is_caught_up,
        };
        let FeedRequest { position, cluster, .. } = &mut self.request;
        page.is_caught_up &= page.missing_nodes < position.copies.max(1).into();
        let has_read_a_copy =
            page.missing_nodes == 0 || position.has_copy_without(page.missing_nodes);
        if page.is_caught_up && has_read_a_copy {
            position.caught_up_at = cluster.horizon;
            position.copies = cluster.replicas;
            page.position = position.clone();
        }
        let is_majority_missing = page.missing_nodes > usize::from(cluster.replicas / 2);
        if is_worth_waiting && now + POLL_INTERVAL <= self.request.wait_until {
            self.next_tick = Some(now + POLL_INTERVAL);
        } else if self.is_first_page && is_majority_missing {
            // The missing nodes alone could acknowledge a write, before their logs have started.
            let error = CoordinationError::FeedUnavailable { missing_nodes: page.missing_nodes };
            self.send_reply(RequestOutcome::Failed(error), effects);
        } else {
            self.send_reply(RequestOutcome::Changes(Box::new(page)), effects);
        }
    }

    /// Ends the current poll and advances the position.
    fn build_page(&mut self) -> Result<FeedPage, CoordinationError> {
        let mut missing = BTreeSet::new();
        let mut lost = BTreeSet::new();
        let mut chunks = Vec::new();
        for (log, state) in std::mem::take(&mut self.logs) {
            let LogState::Read(mut chunk) = state else {
                missing.insert(log.node);
                continue;
            };
            match chunk.end {
                ChunkEnd::Gap => return Err(CoordinationError::PositionTooOld),
                ChunkEnd::Rewound => {
                    lost.insert(log.node);
                }
                ChunkEnd::Head | ChunkEnd::Limit { .. } | ChunkEnd::Large { .. } => {}
            }
            if let Some(first) = chunk.entries.first().filter(|_| self.is_first_page) {
                chunk.next = first.offset;
                chunk.entries.clear();
            }
            // A log that starts late must skip nothing: it may have the only entry of a write.
            if !self.is_first_page && self.request.position.find_start(log) == LogStart::Head {
                if chunk.next.index > 0 {
                    return Err(CoordinationError::PositionTooOld);
                }
                lost.insert(log.node); // its disk may have been replaced
            }
            chunks.push((log, chunk));
        }
        let FeedRequest { position, cluster, max_bytes, .. } = &mut self.request;
        position.record_lost_nodes(lost.len() as u64, cluster)?;
        let interleaved = interleave_chunks(chunks, position, *max_bytes);
        for (node, known) in &mut position.nodes {
            known.is_unstarted &= missing.contains(node);
        }
        Ok(FeedPage {
            changes: interleaved.changes,
            position: position.clone(),
            is_caught_up: interleaved.is_caught_up && !self.is_first_page,
            missing_nodes: missing.len(),
        })
    }

    fn send_reply(&mut self, outcome: RequestOutcome, effects: &mut Vec<Effect>) {
        self.next_tick = None;
        effects.push(Effect::Reply(outcome));
        effects.push(Effect::Done);
    }
}
