//! Plans anti-entropy: rounds over all partitions, and the sessions that compare them.
//!
//! Of two replicas the one with the lower node id starts their sessions. A round takes an interval
//! while all replicas are equal, longer if repairs reach the configured rate. The logic of rounds
//! and sessions is in `coronet_ring::anti_entropy`.

mod walks;

use std::ops::BitOr;
use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_ring::anti_entropy::round::{Round, RoundScope, RoundStep};
use coronet_ring::anti_entropy::session::{Session, SessionScope};
use coronet_ring::leaves::LeafSet;
use coronet_ring::{Hlc, KeyspaceId, Micros, NodeId, PartitionMap, Replication};

use super::session::{PlannedSession, SessionPurpose};
use crate::node::cluster::membership::{Members, is_comparable};
use crate::node::message::RepairCommand;
use walks::Walks;

/// In every 8th round, sessions also list the leaves that are written all the time.
const ROUNDS_PER_THOROUGH_ROUND: u64 = 8;

pub(super) struct Rounds {
    interval: Micros,
    /// Counts time and sessions. Its scope has no partitions, because `walks` has the steps.
    round: Option<Round>,
    walks: Walks,
    /// See [`read_versions`].
    planned_for: Option<u64>,
    /// Wall clock at the start of `round`, in seconds since the Unix epoch.
    round_started_at: u64,
    last_round: u64,
    counters: Counters,
}

#[derive(Default)]
struct Counters {
    replicas_skipped: u64,
    finished_round: u64,
    requested_round: u64,
    /// Comparisons of requested rounds that did not end equal, for whatever reason.
    requested_unequal: u64,
    equal_at: u64,
}

impl Rounds {
    pub(super) fn new(partition_map: PartitionMap, interval: Duration) -> Self {
        Rounds {
            interval: interval.as_micros() as u64, // at most a day
            round: None,
            walks: Walks::new(partition_map),
            planned_for: None,
            round_started_at: 0,
            last_round: 0,
            counters: Counters::default(),
        }
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 5] {
        let counters = &self.counters;
        [
            ("repair_round", counters.finished_round),
            (
                "repair_progress_percent",
                self.round.as_ref().map_or(0, |_| self.walks.progress_percent()),
            ),
            ("repair_requested_round", counters.requested_round),
            ("repair_requested_unequal", counters.requested_unequal),
            ("replicas_equal_at", counters.equal_at),
        ]
    }

    pub(super) fn replicas_skipped(&self) -> u64 {
        self.counters.replicas_skipped
    }

    /// When all replicas that this node compares were last equal, in microseconds since the Unix
    /// epoch; 0 if not known.
    fn equal_at(&self) -> u64 {
        self.counters.equal_at * 1_000_000
    }

    /// How far the rounds let the stable point advance.
    pub(super) fn bound_stable_point(&self, wall_micros: u64) -> Hlc {
        // Clients may repeat a write for one interval, even after `coronet repair`.
        let latest = wall_micros.saturating_sub(self.interval);
        Hlc::from_micros(self.equal_at().min(latest))
    }

    /// Records that the round leaves out comparisons with a replica.
    fn skip_comparisons(&mut self, count: u64) {
        if count > 0 {
            self.counters.replicas_skipped += count;
            self.round.iter_mut().for_each(Round::skip_replica);
            self.record_unequal(count);
        }
    }

    fn record_unequal(&mut self, count: u64) {
        if self.round.as_ref().is_some_and(Round::is_urgent) {
            self.counters.requested_unequal += count;
        }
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

    fn plan_walks(&mut self, now: Micros, members: &Members) {
        let Some(round) = &self.round else { return };
        let duration = if round.is_urgent() { 0 } else { self.interval };
        self.planned_for = read_versions(members);
        let has_stale_peer = self.walks.plan(round.scope(), now, duration, members);
        self.record_unequal(has_stale_peer.into());
    }

    fn finish_round(&mut self, is_equal: bool, all_keyspaces: &RoundScope) {
        let Some(round) = self.round.take() else { return };
        self.counters.finished_round = round.number;
        if is_equal && round.scope().keyspaces == all_keyspaces.keyspaces {
            self.counters.equal_at = self.round_started_at;
        }
    }

    /// All keyspaces that can be compared.
    fn build_repair_scope(&self, members: &Members) -> RoundScope {
        let defined = members.keyspaces().filter(|keyspace| is_comparable(keyspace));
        let mut keyspaces: Vec<_> = defined.map(|keyspace| (keyspace.id(), keyspace.n)).collect();
        if members.keyspace(KeyspaceId::DEFAULT).is_none() {
            keyspaces.push((KeyspaceId::DEFAULT, members.default_n()));
        }
        keyspaces.sort_unstable();
        RoundScope { keyspaces, partitions: 0, is_full: false }
    }

    /// Begins the next round if the current one has ended.
    pub(super) fn tick(&mut self, now: Micros, wall_micros: u64, members: &Members) {
        let skipped = self.walks.take_skipped();
        self.skip_comparisons(skipped);
        if self.planned_for != read_versions(members) {
            self.plan_walks(now, members);
        }
        let result = match &self.round {
            Some(_) if self.walks.count_unfinished() > 0 => None,
            Some(round) => round.result(now),
            None => Some(false), // the first round
        };
        if let Some(is_equal) = result {
            let scope = self.build_repair_scope(members);
            self.finish_round(is_equal, &scope);
            self.start_round(scope, now, wall_micros, self.interval);
            self.plan_walks(now, members);
        }
    }

    pub(super) fn walks_mut(&mut self) -> &mut Walks {
        &mut self.walks
    }

    /// `None` if the round leaves out the peer.
    pub(super) fn plan_session(
        &mut self,
        step: &RoundStep,
        peer: NodeId,
        members: &Members,
    ) -> Option<PlannedSession> {
        let leaves = find_shared_leaves(members, step, peer)?;
        let scope = SessionScope { me: members.me(), peer, leaves };
        if !members.is_reachable(scope.peer) {
            self.skip_comparisons(1);
            return None;
        }
        let round = self.round.as_mut()?;
        round.begin_session();
        let mut effects = Vec::new();
        let is_thorough = round.is_urgent() || round.number % ROUNDS_PER_THOROUGH_ROUND == 1;
        let session = match round.scope().is_full {
            true => Session::start_full(scope),
            false => Session::start(scope, is_thorough, &mut effects),
        };
        let purpose = SessionPurpose::Round(round.number);
        Some(PlannedSession {
            session,
            effects,
            keyspace: step.keyspace,
            partition: step.partition,
            purpose,
        })
    }

    pub(super) fn finish_session(&mut self, number: u64, is_equal: bool) {
        if let Some(round) = self.round.as_mut().filter(|round| round.number == number) {
            round.end_session(is_equal);
            self.record_unequal((!is_equal).into());
        }
    }

    /// Returns the number of the round.
    pub(super) fn start_urgent_round(
        &mut self,
        command: &RepairCommand,
        now: Micros,
        wall_micros: u64,
        members: &Members,
    ) -> Result<u64, (ErrorCode, String)> {
        let mut scope = self.build_repair_scope(members);
        scope.is_full = command.is_full;
        if !command.keyspace.is_empty() {
            let id = KeyspaceId::of(&command.keyspace);
            scope.keyspaces.retain(|(keyspace, _)| *keyspace == id);
        }
        if scope.keyspaces.is_empty() {
            let text = format!(
                "there is no keyspace {:?} whose replicas can be compared: create it, or retry if \
                 it is new; under fifo(max) each replica drops old data on its own",
                command.keyspace
            );
            return Err((ErrorCode::UnknownKeyspace, text));
        }
        // An operator who waits for an earlier command gets all of its scope, too.
        if let Some(earlier) = self.round.as_ref().filter(|round| round.is_urgent()) {
            let earlier = earlier.scope();
            scope.is_full |= earlier.is_full;
            scope.keyspaces.extend(&earlier.keyspaces);
            scope.keyspaces.sort_unstable();
            scope.keyspaces.dedup();
        }
        self.start_round(scope, now, wall_micros, 0);
        self.plan_walks(now, members);
        self.counters.requested_round = self.last_round;
        Ok(self.last_round)
    }
}

/// When this version changes, the walks of a round begin again: it has other pairs of replicas.
fn read_versions(members: &Members) -> Option<u64> {
    members.topology().map(|known| known.collection_version())
}

/// The leaves that both this node and `peer` serve, if any.
fn find_shared_leaves(members: &Members, step: &RoundStep, peer: NodeId) -> Option<LeafSet> {
    let peers = members.list_peers(step.partition, Replication::new(step.keyspace, step.n));
    let shared = peers.into_iter().filter(|(_, node)| *node == peer);
    shared.map(|(subpartition, _)| subpartition.leaves()).reduce(LeafSet::bitor)
}
