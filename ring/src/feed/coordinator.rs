//! Coordinates one page of a feed. Each *poll* reads all logs at the same time; polls repeat until
//! one finds changes or the wait is over.

use std::collections::{BTreeMap, BTreeSet};

use super::interleave::interleave_chunks;
use super::log::{ChunkEnd, LogChunk, LogEntry, LogId, LogRead};
use super::position::FeedPosition;
use crate::collection::cycles::Horizon;
use crate::coordinate::message::{ReplicaRequest, ReplicaResponse};
use crate::coordinate::quorum::{CoordinationError, RequestOutcome};
use crate::coordinate::{Effect, Micros};
use crate::ids::{NodeId, PartitionId};

/// Pause after a poll without changes: the longest delay of a change on a healthy cluster.
const POLL_INTERVAL: Micros = 50_000;
/// How long the changes of other logs wait for a slow one.
const SLOW_LOG_TIMEOUT: Micros = 250_000;
/// Smallest share of a log in a page.
const MIN_CHUNK_BYTES: usize = 4 << 10;

/// The cluster as the coordinator's node knows it when the request arrives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeedCluster {
    /// Version of the topology.
    pub topology: u64,
    /// The nodes of the old and the new placement table, and whether each is reachable.
    pub nodes: BTreeMap<NodeId, bool>,
    /// Number of replicas of each partition.
    pub replicas: u8,
    pub horizon: Horizon,
}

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
pub struct FeedPage {
    pub changes: Vec<LogEntry>,
    /// The position after the changes.
    pub position: FeedPosition,
    /// The logs that have responded have no further entries, and fewer than N nodes are missing.
    pub is_caught_up: bool,
    /// Nodes with a log that has not responded.
    pub missing_nodes: usize,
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
    /// The consumer has no position yet. Its page has only one, and no changes.
    is_first_page: bool,
    /// The logs of the current poll; empty between polls.
    logs: BTreeMap<LogId, LogState>,
    /// `None` after the reply.
    next_tick: Option<Micros>,
}

impl FeedCoordinator {
    pub fn start(request: FeedRequest, now: Micros, effects: &mut Vec<Effect>) -> Self {
        let is_first_page = request.position.nodes.is_empty();
        let mut feed =
            FeedCoordinator { request, is_first_page, logs: BTreeMap::new(), next_tick: None };
        match feed.follow_topology() {
            Ok(()) => feed.start_poll(now, effects),
            Err(error) => feed.send_reply(RequestOutcome::Failed(error), effects),
        }
        feed
    }

    pub fn on_response(
        &mut self,
        log: LogId,
        response: ReplicaResponse,
        now: Micros,
        effects: &mut Vec<Effect>,
    ) {
        if self.logs.get(&log) != Some(&LogState::Pending) {
            return;
        }
        let mut state = LogState::Failed;
        if let ReplicaResponse::FeedChunk(chunk) = response {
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
        self.request.cluster.nodes.entry(node).and_modify(|is_reachable| *is_reachable = false);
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
        self.finish_poll(now, effects);
    }

    pub fn next_tick(&self) -> Option<Micros> {
        self.next_tick
    }

    /// Adds the nodes that have joined to the position, and removes those that have left.
    fn follow_topology(&mut self) -> Result<(), CoordinationError> {
        let FeedRequest { position, cluster, .. } = &mut self.request;
        if cluster.topology < position.topology {
            return Ok(());
        }
        position.topology = cluster.topology;
        if self.is_first_page {
            position.caught_up_at = cluster.horizon;
            position.copies = cluster.replicas;
        }
        for node in cluster.nodes.keys() {
            position.nodes.entry(*node).or_default().is_unstarted |= self.is_first_page;
        }
        position.copies = position.copies.min(cluster.replicas);
        let lost = position.nodes.len() - cluster.nodes.len();
        position.nodes.retain(|node, _| cluster.nodes.contains_key(node));
        self.check_lost_nodes(lost)
    }

    fn check_lost_nodes(&mut self, nodes: usize) -> Result<(), CoordinationError> {
        match self.request.position.record_lost_nodes(nodes, self.request.cluster.horizon) {
            true => Ok(()),
            false => Err(CoordinationError::PositionTooOld),
        }
    }

    fn start_poll(&mut self, now: Micros, effects: &mut Vec<Effect>) {
        self.next_tick = Some(self.request.deadline);
        let mut logs = BTreeSet::new();
        for (&node, known) in &self.request.position.nodes {
            logs.insert(LogId { node, partition: PartitionId(0) });
            logs.extend(known.offsets.keys().map(|&partition| LogId { node, partition }));
        }
        self.read_logs(logs, effects);
        self.finish_poll_if_complete(now, effects);
    }

    /// Adds logs to the current poll, unless it has them.
    fn read_logs(&mut self, mut logs: BTreeSet<LogId>, effects: &mut Vec<Effect>) {
        logs.retain(|log| !self.logs.contains_key(log));
        let FeedRequest { prefix, position, cluster, max_bytes, .. } = &self.request;
        let share =
            max_bytes * usize::from(cluster.replicas) / (self.logs.len() + logs.len()).max(1);
        let max_bytes = u32::try_from(share.max(MIN_CHUNK_BYTES)).unwrap_or(u32::MAX);
        for log in logs {
            if cluster.nodes.get(&log.node) != Some(&true) {
                self.logs.insert(log, LogState::Failed);
                continue;
            }
            self.logs.insert(log, LogState::Pending);
            let start = position.find_start(log);
            let read = LogRead { log: log.partition, start, prefix: prefix.clone(), max_bytes };
            effects.push(Effect::Send { to: log.node, request: ReplicaRequest::ReadFeed(read) });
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
        let mut page = match self.build_page() {
            Ok(page) => page,
            Err(error) => return self.send_reply(RequestOutcome::Failed(error), effects),
        };
        let is_worth_waiting = match self.is_first_page {
            // A feed that was just switched on reaches the nodes one after the other.
            true => page.missing_nodes > 0,
            false => page.changes.is_empty() && page.is_caught_up,
        };
        let has_all_partitions = page.missing_nodes < self.request.cluster.replicas.into();
        page.is_caught_up &= has_all_partitions;
        if is_worth_waiting && now + POLL_INTERVAL <= self.request.wait_until {
            self.next_tick = Some(now + POLL_INTERVAL);
        } else if self.is_first_page && !has_all_partitions {
            // No log of some partition may have started, so its next writes could be skipped.
            let error = CoordinationError::FeedUnavailable { missing_nodes: page.missing_nodes };
            self.send_reply(RequestOutcome::Failed(error), effects);
        } else {
            self.send_reply(RequestOutcome::Changes(Box::new(page)), effects);
        }
    }

    /// Ends the current poll and advances the position.
    fn build_page(&mut self) -> Result<FeedPage, CoordinationError> {
        let mut missing = BTreeSet::new();
        let mut rewound = BTreeSet::new();
        let mut chunks = Vec::new();
        for (log, state) in std::mem::take(&mut self.logs) {
            let LogState::Read(mut chunk) = state else {
                missing.insert(log.node);
                continue;
            };
            match chunk.end {
                ChunkEnd::Gap => return Err(CoordinationError::PositionTooOld),
                ChunkEnd::Rewound => drop(rewound.insert(log.node)),
                ChunkEnd::Head | ChunkEnd::Limit { .. } => {}
            }
            if let Some(first) = chunk.entries.first().filter(|_| self.is_first_page) {
                chunk.next = first.offset;
                chunk.entries.clear();
            }
            chunks.push((log, chunk));
        }
        self.check_lost_nodes(rewound.len())?;
        let FeedRequest { position, cluster, max_bytes, .. } = &mut self.request;
        let interleaved = interleave_chunks(chunks, position, *max_bytes);
        for (node, known) in &mut position.nodes {
            known.is_unstarted &= missing.contains(node);
        }
        if interleaved.is_caught_up && missing.len() < cluster.replicas.into() {
            position.caught_up_at = cluster.horizon;
            position.copies = cluster.replicas;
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
