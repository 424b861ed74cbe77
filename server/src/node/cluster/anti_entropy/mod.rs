//! Runs anti-entropy: rounds over all partitions, and the sessions that compare and repair them.
//!
//! Of two replicas the one with the lower node id starts their sessions. A round takes an interval
//! while all replicas are equal, longer if repairs reach the configured rate. The logic of rounds
//! and sessions is in `coronet_ring::anti_entropy`.

mod effects;

use std::collections::BTreeMap;

use coronet_lsm::CompactionPolicy;
use coronet_net::ErrorCode;
use coronet_net::codec::StatsReply;
use coronet_ring::anti_entropy::leaves::LeafSet;
use coronet_ring::anti_entropy::round::{Round, RoundScope, RoundStep};
use coronet_ring::anti_entropy::session::{
    Pull, Session, SessionEffect, SessionReport, SessionScope,
};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::coordinate::Micros;
use coronet_ring::gossip::keyspace::KeyspaceDefinition;
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId, Replication};

use super::ClusterState;
use super::copies::{Copies, CopyBatch};
use crate::node::keyspaces::EngineSettings;
use crate::node::message::{RepairCommand, ReplyAddress};
use crate::node::{NodeEnv, PartitionHint, to_micros};

/// Bounds the sessions that are not paused. Each holds up to two pages of keys and 32
/// keys in repair.
const MAX_ACTIVE_SESSIONS: usize = 32;
const MAX_SESSIONS: usize = 1024;
/// Partitions to check before other work of the control core gets a turn; most have no session to
/// start on the node with the highest id.
const MAX_STEPS_PER_TURN: usize = 1000;
/// In every 8th round, sessions also list the leaves that are written all the time.
const ROUNDS_PER_THOROUGH_ROUND: u64 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionPurpose {
    /// Part of the round with this number.
    Round(u64),
    Pull(CopyBatch),
    Directed(PartitionHint, CopyBatch),
}

struct RunningSession {
    session: Session,
    keyspace: KeyspaceId,
    partition: PartitionId,
    purpose: SessionPurpose,
    /// The cycle of the request whose response arrived last.
    read_in: Cycle,
}

impl RunningSession {
    /// `None` unless the session repairs this node only.
    fn pull(&self) -> Option<Pull> {
        match self.purpose {
            SessionPurpose::Pull(batch) => Some(batch.pull),
            SessionPurpose::Round(_) | SessionPurpose::Directed(..) => None,
        }
    }

    fn has_participant(&self, node: NodeId) -> bool {
        self.session.peer() == node
            || matches!(self.purpose, SessionPurpose::Directed(hint, _) if hint.target == node)
    }
}

pub(super) struct AntiEntropy {
    /// `None` if anti-entropy is off.
    throttle: Option<Throttle>,
    /// Limits the sessions that fetch the data of new and incomplete partitions.
    transfer_throttle: Throttle,
    round: Option<Round>,
    /// Wall clock at the start of `round`, in seconds since the Unix epoch.
    round_started_at: u64,
    sessions: BTreeMap<u64, RunningSession>,
    last_session: u64,
    last_round: u64,
    /// A session has ended, so that another one may start.
    has_ended_sessions: bool,
    counters: Counters,
}

#[derive(Default)]
struct Counters {
    sessions: u64,
    leaves: u64,
    keys_repaired: u64,
    keys_failed: u64,
    sessions_aborted: u64,
    replicas_skipped: u64,
    bytes: u64,
    finished_round: u64,
    equal_at: u64,
}

impl AntiEntropy {
    /// `bytes_per_second`: what repairs may list, read and send; 0 turns anti-entropy off.
    pub(super) fn new(bytes_per_second: u64, transfer_rate: u64) -> Self {
        AntiEntropy {
            throttle: (bytes_per_second > 0).then(|| Throttle::new(bytes_per_second)),
            transfer_throttle: Throttle::new(transfer_rate),
            round: None,
            round_started_at: 0,
            sessions: BTreeMap::new(),
            last_session: 0,
            last_round: 0,
            has_ended_sessions: false,
            counters: Counters::default(),
        }
    }

    /// Anti-entropy that is off stays off.
    pub(super) fn set_rate(&mut self, bytes_per_second: u64) {
        self.throttle = self.throttle.map(|_| Throttle::new(bytes_per_second));
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 11] {
        let counters = &self.counters;
        [
            ("repair_sessions", counters.sessions),
            ("repair_sessions_running", self.sessions.len() as u64),
            ("repair_leaves_listed", counters.leaves),
            ("repair_keys_repaired", counters.keys_repaired),
            ("repair_keys_failed", counters.keys_failed),
            ("repair_sessions_aborted", counters.sessions_aborted),
            ("repair_replicas_skipped", counters.replicas_skipped),
            ("repair_bytes", counters.bytes),
            ("repair_round", counters.finished_round),
            ("repair_progress_percent", self.round.as_ref().map_or(0, Round::progress_percent)),
            ("replicas_equal_at", counters.equal_at),
        ]
    }

    /// When all replicas that this node compares were last equal, in microseconds since the Unix
    /// epoch; 0 if not known.
    pub(super) fn equal_at(&self) -> u64 {
        self.counters.equal_at * 1_000_000
    }

    fn count_active_sessions(&self) -> usize {
        let sessions = self.sessions.values();
        sessions.filter(|running| running.session.paused_until().is_none()).count()
    }

    fn is_off(&self) -> bool {
        self.throttle.is_none()
    }

    fn has_room(&self) -> bool {
        self.sessions.len() < MAX_SESSIONS && self.count_active_sessions() < MAX_ACTIVE_SESSIONS
    }

    /// The sessions to tick: the active ones, and those whose pause has ended, as far as there is
    /// room.
    fn find_due_sessions(&self, now: Micros) -> Vec<u64> {
        let mut room = MAX_ACTIVE_SESSIONS.saturating_sub(self.count_active_sessions());
        let mut due = Vec::new();
        for (id, running) in &self.sessions {
            if let Some(until) = running.session.paused_until() {
                if until > now || room == 0 {
                    continue;
                }
                room -= 1;
            }
            due.push(*id);
        }
        due
    }

    fn record_session(&mut self, session: &RunningSession, report: &SessionReport) {
        let counters = &mut self.counters;
        counters.sessions += 1;
        if !matches!(session.pull(), Some(Pull::Garbage(_))) {
            counters.leaves += u64::from(report.leaves);
            counters.keys_repaired += report.keys_repaired;
        }
        counters.keys_failed += report.keys_failed;
        counters.sessions_aborted += u64::from(report.is_aborted);
        counters.bytes += report.bytes;
        if let Some(round) = &mut self.round
            && session.purpose == SessionPurpose::Round(round.number)
        {
            round.end_session(report.is_equal());
        }
        self.has_ended_sessions = true;
    }

    /// Records that the round leaves out an unreachable replica.
    fn skip_replica(&mut self) {
        self.counters.replicas_skipped += 1;
        self.round.iter_mut().for_each(Round::skip_replica);
    }

    /// Follows a step back of the cluster time. Otherwise past rounds would seem to cover the
    /// writes that follow, and the stable point would pass them.
    pub(super) fn move_rounds_back(&mut self, micros: u64) {
        let seconds = micros.div_ceil(1_000_000);
        self.round_started_at = self.round_started_at.saturating_sub(seconds);
        self.counters.equal_at = self.counters.equal_at.saturating_sub(seconds);
    }

    fn start_round(&mut self, scope: RoundScope, now: Micros, wall_micros: u64, duration: Micros) {
        self.last_round += 1;
        self.round_started_at = wall_micros / 1_000_000;
        self.round = Some(Round::new(self.last_round, scope, now, duration));
    }

    fn finish_round(&mut self, is_equal: bool, all_keyspaces: &RoundScope) {
        let Some(round) = self.round.take() else { return };
        self.counters.finished_round = round.number;
        if is_equal && round.scope().keyspaces == all_keyspaces.keyspaces {
            self.counters.equal_at = self.round_started_at;
        }
    }
}

/// Whether replicas of the keyspace are meant to be equal: with FIFO compaction each drops old data
/// on its own.
pub(super) fn is_comparable(keyspace: &KeyspaceDefinition) -> bool {
    let settings = EngineSettings::parse(&keyspace.options).unwrap_or_default();
    !matches!(settings.policy, Some(CompactionPolicy::Fifo(_)))
}

impl<E: NodeEnv> ClusterState<E> {
    /// All keyspaces that can be compared.
    fn build_repair_scope(&self) -> RoundScope {
        let defined = self.members.keyspaces().filter(|keyspace| is_comparable(keyspace));
        let mut keyspaces: Vec<_> = defined.map(|keyspace| (keyspace.id(), keyspace.n)).collect();
        if self.members.keyspace(KeyspaceId::DEFAULT).is_none() {
            keyspaces.push((KeyspaceId::DEFAULT, self.config.replicas));
        }
        keyspaces.sort_unstable();
        RoundScope { keyspaces, partitions: self.partition_map.partitions(), is_full: false }
    }

    /// Called about every 50 ms.
    pub(super) fn tick_anti_entropy(&mut self) {
        let now = to_micros(self.env.now());
        for id in self.anti_entropy.find_due_sessions(now) {
            self.drive_session(id, Session::tick);
        }
        let has_placement = self.members.placement_table().is_some();
        if self.anti_entropy.is_off() || !has_placement {
            return;
        }
        let result = match &self.anti_entropy.round {
            Some(round) => round.result(now),
            None => Some(false), // the first round
        };
        if let Some(is_equal) = result {
            let scope = self.build_repair_scope();
            self.anti_entropy.finish_round(is_equal, &scope);
            let duration = self.config.repair_interval.as_micros() as u64; // at most a day
            self.anti_entropy.start_round(scope, now, self.clock.now_micros(), duration);
        }
        self.start_sessions();
    }

    /// Starts further sessions if some have ended.
    pub(super) fn continue_anti_entropy(&mut self) {
        if self.anti_entropy.has_ended_sessions {
            self.anti_entropy.has_ended_sessions = false;
            self.continue_transfer();
            self.continue_rebuild();
            self.continue_collection();
            self.continue_directed_repairs();
            self.start_sessions();
        }
    }

    /// Starts the sessions that are due. Client requests come first: none start while this node is
    /// overloaded.
    fn start_sessions(&mut self) {
        let now = to_micros(self.env.now());
        let me = self.config.node_id();
        for _ in 0..MAX_STEPS_PER_TURN {
            if !self.anti_entropy.has_room() || self.coordination.is_overloaded() {
                break;
            }
            let step = self.anti_entropy.round.as_mut().and_then(|round| round.next_step(now));
            let Some(step) = step else { break };
            for (peer, leaves) in self.find_shared_leaves(&step) {
                match self.members.is_reachable(peer) {
                    // The stable point advances without a stale node.
                    _ if self.members.is_absent(peer) => {}
                    true => self.start_session(&step, SessionScope { me, peer, leaves }),
                    false => self.anti_entropy.skip_replica(),
                }
            }
        }
    }

    /// The replicas with higher ids than this node, each with the leaves that both serve.
    fn find_shared_leaves(&self, step: &RoundStep) -> BTreeMap<NodeId, LeafSet> {
        let peers =
            self.members.list_peers(step.partition, Replication::new(step.keyspace, step.n));
        let mut shared = BTreeMap::<NodeId, LeafSet>::new();
        for (subpartition, peer) in peers {
            if peer > self.config.node_id() {
                let leaves = shared.entry(peer).or_default();
                *leaves = *leaves | subpartition.leaves();
            }
        }
        shared
    }

    fn start_session(&mut self, step: &RoundStep, scope: SessionScope) {
        let Some(round) = &mut self.anti_entropy.round else { return };
        round.begin_session();
        let mut effects = Vec::new();
        let is_thorough = round.is_urgent() || round.number % ROUNDS_PER_THOROUGH_ROUND == 1;
        let session = match round.scope().is_full {
            true => Session::start_full(scope),
            false => Session::start(scope, is_thorough, &mut effects),
        };
        let purpose = SessionPurpose::Round(round.number);
        let running = RunningSession {
            session,
            keyspace: step.keyspace,
            partition: step.partition,
            purpose,
            read_in: Cycle(0),
        };
        self.run_session(running, effects);
    }

    fn run_session(&mut self, session: RunningSession, effects: Vec<SessionEffect>) {
        self.anti_entropy.last_session += 1;
        let id = self.anti_entropy.last_session;
        self.anti_entropy.sessions.insert(id, session);
        self.run_session_effects(id, effects);
        self.drive_session(id, Session::tick);
    }

    /// Fetches everything that the source has of some leaves of a partition.
    pub(super) fn copy_partition(&mut self, batch: CopyBatch) {
        self.start_pull(self.config.node_id(), batch, SessionPurpose::Pull(batch));
    }

    pub(super) fn start_directed_session(&mut self, hint: PartitionHint, batch: CopyBatch) {
        self.start_pull(hint.target, batch, SessionPurpose::Directed(hint, batch));
    }

    fn start_pull(&mut self, to: NodeId, batch: CopyBatch, purpose: SessionPurpose) {
        let scope = SessionScope { me: to, peer: batch.source, leaves: batch.leaves };
        let horizon = self.collection.newest_horizon();
        let trust = self.find_copies(batch.pull).choose_trust(batch, horizon.stable_point);
        let mut effects = Vec::new();
        let running = RunningSession {
            session: Session::start_pull_with(scope, batch.pull, trust, &mut effects),
            keyspace: batch.keyspace,
            partition: batch.partition,
            purpose,
            read_in: Cycle(0),
        };
        self.run_session(running, effects);
    }

    fn find_copies(&mut self, pull: Pull) -> &mut Copies {
        match pull {
            Pull::Garbage(_) | Pull::Return { .. } => &mut self.collection.copies,
            Pull::Transfer => &mut self.transfer.copies,
            Pull::Rebuild | Pull::TakeOver => &mut self.rebuild.copies,
        }
    }

    fn end_session(&mut self, id: u64, report: &SessionReport) {
        let Some(ended) = self.anti_entropy.sessions.remove(&id) else { return };
        self.anti_entropy.record_session(&ended, report);
        let now = self.env.now();
        match ended.purpose {
            SessionPurpose::Round(_) => {}
            SessionPurpose::Pull(batch) => {
                let copies = self.find_copies(batch.pull);
                match report.is_aborted && ended.session.has_incomplete_source() {
                    true => copies.defer_batch(batch, now),
                    false => copies.finish_batch(batch, report.is_equal(), now),
                }
            }
            SessionPurpose::Directed(hint, batch) => {
                self.directed_repairs.finish_session(hint, batch, report.is_equal(), now);
            }
        }
    }

    /// Starts a round at once. The reply contains its number; `cluster.repair_round` reaches that
    /// number when the round has ended.
    pub(super) fn on_repair_command(&mut self, reply_to: ReplyAddress, command: &RepairCommand) {
        match self.start_urgent_round(command) {
            Ok(round) => {
                let counters = [("repair_round", round)];
                reply_to.send_ok(&self.env, |body| StatsReply::write(body, counters));
            }
            Err((code, text)) => reply_to.send_error(&self.env, code, &text),
        }
    }

    fn start_urgent_round(&mut self, command: &RepairCommand) -> Result<u64, (ErrorCode, String)> {
        if self.anti_entropy.is_off() {
            let text = "anti-entropy is off: set cluster.repair_rate and restart the node";
            return Err((ErrorCode::InvalidArgument, text.to_owned()));
        }
        let mut scope = self.build_repair_scope();
        scope.is_full = command.is_full;
        if !command.keyspace.is_empty() {
            let id = KeyspaceId::of(&command.keyspace);
            scope.keyspaces.retain(|(keyspace, _)| *keyspace == id);
        }
        if scope.keyspaces.is_empty() {
            let text = format!(
                "there is no keyspace {:?} whose replicas can be compared: create it, or retry if \
                 it is new; with FIFO compaction each replica drops old data on its own",
                command.keyspace
            );
            return Err((ErrorCode::UnknownKeyspace, text));
        }
        // An operator who waits for an earlier command gets all of its scope, too.
        if let Some(earlier) = self.anti_entropy.round.as_ref().filter(|round| round.is_urgent()) {
            let earlier = earlier.scope();
            scope.is_full |= earlier.is_full;
            scope.keyspaces.extend(&earlier.keyspaces);
            scope.keyspaces.sort_unstable();
            scope.keyspaces.dedup();
        }
        let now = to_micros(self.env.now());
        self.anti_entropy.start_round(scope, now, self.clock.now_micros(), 0);
        self.start_sessions();
        Ok(self.anti_entropy.last_round)
    }
}
