//! Works out from the reports of the reachable nodes whether the log can decide.

use std::collections::{BTreeMap, BTreeSet};

use noraft::{ClusterConfig, LogEntry, LogPosition};

use super::codec::WireMessage;
use super::report::{Memory, PendingCommand, Report};
use super::voters::can_vote_in;
use super::{Output, TopologyLog, to_raft_id};
use crate::Micros;
use crate::ids::NodeId;
use crate::topology::Topology;

/// A leader that has committed none of its entries for 4 s does not count as deciding.
const COMMIT_TIMEOUT: Micros = 4_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterState {
    Leader,
    Up,
    Down,
    WithoutLog,
}

impl VoterState {
    pub fn name(self) -> &'static str {
        match self {
            VoterState::Leader => "leader",
            VoterState::Up => "up",
            VoterState::Down => "down",
            VoterState::WithoutLog => "without log",
        }
    }
}

/// The state of the log, as far as the reachable nodes know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Survey {
    /// Empty if no reachable node has a log.
    pub voters: BTreeMap<NodeId, VoterState>,
    /// A majority of the voters is reachable and has its log.
    pub has_majority: bool,
    /// A leader commits commands.
    pub can_decide: bool,
    /// When `has_majority` or `can_decide` last changed.
    pub since: Micros,
    pub pending: Option<PendingCommand>,
    /// An operator has canceled the pending command.
    pub is_withdrawn: bool,
    /// A voter has lost its log, and neither it nor another node votes in its place yet.
    pub is_readmitting: bool,
}

impl TopologyLog {
    /// As of the last [`Self::follow_cluster`].
    pub fn survey(&self) -> &Survey {
        &self.survey
    }

    /// Call this before each tick and before the first message. `known`: the newest topology that
    /// this node has; `peers`: all other members, ascending.
    pub fn follow_cluster(
        &mut self,
        known: &Topology,
        peers: &[NodeId],
        now: Micros,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> Output {
        self.known_version = known.version();
        self.follow_founding(known);
        self.check_completeness();
        self.expire_doubt(known, now);
        let report = self.build_report(known, now, is_reachable);
        for peer in self.reports.publish(&report, peers, now) {
            self.outbox.push((*peer, WireMessage::Report(report.clone())));
        }
        self.survey = self.take_survey(known, now, is_reachable);
        self.cancel_withdrawn_change(is_reachable);
        self.refound_if_all_agree(known, now, is_reachable);
        let mut output = self.take_output();
        if self.founding() > known.founding() {
            output.topology = self.topology().cloned();
        }
        output
    }

    /// Call this when a link to `node` opens.
    pub fn on_connected(&mut self, node: NodeId) {
        // The reply shows whether the node runs on an old copy.
        self.next_heartbeat = 0;
        self.outbox.retain(|(to, _)| *to != node);
        self.outbox.extend(self.reports.own().map(|own| (node, WireMessage::Report(own.clone()))));
    }

    /// Call this when a link from `node` opens: it may have another disk or release.
    pub fn on_dialed_by(&mut self, node: NodeId) {
        self.reports.remove(node);
    }

    fn build_report(
        &mut self,
        known: &Topology,
        now: Micros,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> Report {
        let commit_index = self.raft.commit_index();
        if commit_index == self.last_index() || commit_index != self.last_progress.0 {
            self.last_progress = (commit_index, now);
        }
        let log = self.raft.log();
        let entries = log.entries().iter_with_positions();
        let newest =
            entries.filter(|(_, entry)| matches!(entry, LogEntry::ClusterConfig(_))).last();
        let index = newest.map_or(log.snapshot_position(), |(position, _)| position).index;
        Report {
            founding: self.founding(),
            memory: self.memory,
            is_deciding: self.is_leader()
                && now.saturating_sub(self.last_progress.1) < COMMIT_TIMEOUT
                && self.can_reach_voters(is_reachable),
            config: ClusterConfig { non_voters: BTreeSet::new(), ..self.raft.config().clone() },
            config_at: LogPosition::new(log.last_position().term, index),
            stalled_at: (!self.survey.can_decide).then_some(known.version()),
            pending: self.find_pending(known),
            withdrawn: self.doubt.withdrawn,
        }
    }

    /// The reports on this log of this node and the reachable ones.
    pub(super) fn collect_reports(
        &self,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> BTreeMap<NodeId, &Report> {
        let others = self.reports.iter().filter(|(node, _)| is_reachable(*node));
        let all = others.chain(self.reports.own().map(|own| (self.me, own)));
        all.filter(|(_, report)| report.founding == self.founding()).collect()
    }

    fn take_survey(
        &self,
        known: &Topology,
        now: Micros,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> Survey {
        let reports = self.collect_reports(is_reachable);
        let newest = reports.values().max_by_key(|report| (report.is_deciding, report.config_at));
        let config = newest.map_or(self.raft.config(), |report| &report.config);
        let to_state = |node| match reports.get(&node) {
            Some(report) if report.is_deciding => VoterState::Leader,
            Some(report) if report.memory != Memory::Intact => VoterState::WithoutLog,
            None if !is_reachable(node) => VoterState::Down,
            _ => VoterState::Up,
        };
        let nodes = known.nodes();
        let voters = nodes.iter().filter(|node| can_vote_in(config, to_raft_id(**node)));
        let voters: BTreeMap<_, _> = voters.map(|node| (*node, to_state(*node))).collect();
        let has_majority_of = |ids: &BTreeSet<noraft::NodeId>| {
            let able =
                voters.iter().filter(|(_, it)| matches!(it, VoterState::Leader | VoterState::Up));
            able.filter(|(node, _)| ids.contains(&to_raft_id(**node))).count() > ids.len() / 2
        };
        let has_majority = has_majority_of(&config.voters)
            && (config.new_voters.is_empty() || has_majority_of(&config.new_voters));
        let can_decide = reports.values().any(|report| report.is_deciding);
        let is_same =
            (has_majority, can_decide) == (self.survey.has_majority, self.survey.can_decide);
        let is_readmitting = voters.values().any(|state| *state == VoterState::WithoutLog)
            || (self.survey.is_readmitting
                && (config.voters.len() < self.count_due_voters()
                    || !config.new_voters.is_empty()));
        Survey {
            voters,
            is_readmitting,
            has_majority,
            can_decide,
            since: if is_same && self.survey.since > 0 { self.survey.since } else { now },
            pending: reports.values().find_map(|report| report.pending.clone()),
            is_withdrawn: reports.values().any(|report| report.withdrawn.is_some()),
        }
    }
}
