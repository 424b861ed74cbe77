//! The choice of voters and the timing of elections.

use std::collections::BTreeSet;

use noraft::{ClusterConfig, Log, LogEntry, LogIndex, Node};

use super::codec::WireMessage;
use super::report::Memory;
use super::{LEADER_TIMEOUT, TopologyLog, to_raft_id};
use crate::Micros;
use crate::ids::NodeId;
use crate::placement::table::PlacedNode;
use crate::topology::spread::spread_voters;

/// Longest random delay before a voter requests votes; makes split votes rare.
const MAX_ELECTION_DELAY: Micros = 2_000_000;
/// Most members that receive the log without voting. Former voters learn of their removal that way.
const MAX_LISTENERS: usize = 16;

fn is_config(entry: &LogEntry) -> bool {
    matches!(entry, LogEntry::ClusterConfig(_))
}

/// Includes the next voters of a joint configuration.
pub(super) fn can_vote_in(config: &ClusterConfig, id: noraft::NodeId) -> bool {
    config.voters.contains(&id) || config.new_voters.contains(&id)
}

fn is_voter_in(config: &ClusterConfig, node: NodeId) -> bool {
    config.voters.contains(&to_raft_id(node))
}

impl TopologyLog {
    fn can_reach(&self, id: noraft::NodeId, is_reachable: &dyn Fn(NodeId) -> bool) -> bool {
        let takes_part = |node: &NodeId| is_reachable(*node) && !self.must_leave_config(*node);
        id == self.raft.id() || self.node_ids.get(&id).is_some_and(takes_part)
    }

    pub(super) fn can_reach_voters(&self, is_reachable: &dyn Fn(NodeId) -> bool) -> bool {
        let config = self.raft.config();
        self.can_reach_majority(&config.voters, is_reachable)
            && self.can_reach_majority(&config.new_voters, is_reachable)
    }

    fn list_lasting_nodes(&self) -> Vec<&PlacedNode> {
        let Some(known) = self.topology() else { return Vec::new() };
        known.lasting_nodes().filter_map(|node| known.table().node(node)).collect()
    }

    pub(super) fn count_due_voters(&self) -> usize {
        let members = self.list_lasting_nodes();
        spread_voters(members.clone(), members.len()).len()
    }

    fn can_reach_majority(
        &self,
        voters: &BTreeSet<noraft::NodeId>,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let reachable = voters.iter().filter(|id| self.can_reach(**id, is_reachable));
        voters.is_empty() || reachable.count() > voters.len() / 2
    }

    /// Whether the voters are fewer than the cluster should have, as after a canceled departure,
    /// and would have no majority without `lost`. Those nodes may be shut down at once.
    pub(super) fn needs_voters_to_lose(&self, lost: &BTreeSet<NodeId>) -> bool {
        let config = self.raft.config();
        [&config.voters, &config.new_voters].into_iter().any(|voters| {
            let lost_votes = lost.iter().filter(|node| voters.contains(&to_raft_id(**node)));
            (1..self.count_due_voters()).contains(&voters.len())
                && lost_votes.count() * 2 >= voters.len()
        })
    }

    fn is_up_to_date(&self, node: NodeId) -> bool {
        self.raft.follower_match_index(to_raft_id(node)) == Some(self.last_index())
    }

    /// A leader that has replaced the voters, but not itself among them, may have stopped before
    /// the new ones had stored that. It is still needed to elect a leader then, but `noraft` lets
    /// only voters of the newest configuration take part. So this node drops that configuration and
    /// what follows. Its own copy of those entries counts for no majority, and if they were
    /// committed, the new voters elect no node that lacks them.
    pub(super) fn return_to_voters(&mut self, now: Micros, is_reachable: &dyn Fn(NodeId) -> bool) {
        let leader = self.leader.and_then(|leader| self.node_ids.get(&leader).copied());
        let is_led = leader.is_some_and(is_reachable);
        let due = self.election_at.get_or_insert(now.saturating_add(LEADER_TIMEOUT));
        if is_led || now < *due {
            return;
        }
        let log = self.raft.log();
        let commit_index = self.raft.commit_index();
        let mut entries = log.entries().clone();
        let configs = entries.iter_with_positions().filter(|(_, entry)| is_config(entry));
        let Some(newest) = configs.last().map(|(position, _)| position.index) else { return };
        let before = log.get_position_and_config(LogIndex::new(newest.get() - 1));
        let me = self.raft.id();
        let was_voter = before.is_some_and(|(_, config)| can_vote_in(config, me));
        if newest <= commit_index || !was_voter {
            return;
        }
        // The cast is safe: all entries are in memory.
        entries.truncate((newest.get() - entries.prev_position().index.get() - 1) as usize);
        let log = Log::new(log.snapshot_config().clone(), entries);
        self.raft = Node::restart(me, self.raft.current_term(), self.raft.voted_for(), log);
        self.commands.split_off(&newest.get());
        self.needs_save = true;
    }

    pub(super) fn hold_election(
        &mut self,
        now: Micros,
        random: u64,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) {
        let config = self.raft.config().clone();
        let is_sole_voter = config.voters.len() == 1 && config.new_voters.is_empty();
        let delay = if is_sole_voter { 0 } else { random % MAX_ELECTION_DELAY };
        let has_leader = self.leader.is_some_and(|leader| self.can_reach(leader, is_reachable));
        let latest = if has_leader { LEADER_TIMEOUT } else { MAX_ELECTION_DELAY * 2 };
        let planned = self.election_at.filter(|at| *at <= now.saturating_add(latest));
        let election_at = planned.unwrap_or(now.saturating_add(delay));
        self.election_at = Some(election_at);
        if now >= election_at && self.can_reach_voters(is_reachable) {
            self.leader = None;
            self.election_at = Some(now.saturating_add(MAX_ELECTION_DELAY / 2 + delay));
            self.raft.handle_election_timeout();
        }
    }

    /// The members that should vote, best first.
    fn select_voters(&self, is_reachable: &dyn Fn(NodeId) -> bool) -> Vec<NodeId> {
        let votes = |node| is_voter_in(self.raft.config(), node);
        let mut candidates = self.list_lasting_nodes();
        let members = candidates.len();
        candidates.retain(|node| match votes(node.id) {
            true => !self.must_leave_config(node.id),
            false => is_reachable(node.id) && !self.needs_log(node.id),
        });
        // This node first: a leader that stays saves an election.
        candidates
            .sort_by_key(|node| (node.id != self.me, !votes(node.id), !is_reachable(node.id)));
        spread_voters(candidates, members).iter().map(|node| node.id).collect()
    }

    pub(super) fn needs_log(&self, node: NodeId) -> bool {
        let report = self.reports.get(node);
        report.is_some_and(|it| it.memory != Memory::Intact || it.founding != self.founding())
    }

    /// Spreads the votes over the members that stay and have their log, and lets others listen.
    pub(super) fn choose_voters(&mut self, is_reachable: &dyn Fn(NodeId) -> bool) {
        let config = self.raft.config().clone();
        let Some(topology) = self.topology().filter(|_| self.is_settled()) else { return };
        let mut members: Vec<NodeId> = topology.lasting_nodes().collect();
        members.retain(|node| !self.must_leave_config(*node));
        let chosen = self.select_voters(is_reachable);
        let mut voters: BTreeSet<_> = chosen.iter().map(|node| to_raft_id(*node)).collect();
        if !members.contains(&self.me) {
            if voters.is_subset(&config.voters) && self.choose_successor(&chosen, is_reachable) {
                return;
            }
            // A leader that removed itself could be needed for an election, but not take part.
            voters.insert(self.raft.id());
        }
        let member_ids: BTreeSet<_> = members.iter().map(|node| to_raft_id(*node)).collect();
        let has_left = !config.voters.is_subset(&member_ids);
        if voters != config.voters
            && (chosen.len() % 2 == 1 || has_left)
            && !chosen.is_empty()
            && self.can_reach_majority(&voters, is_reachable)
        {
            let added: Vec<_> = voters.difference(&config.voters).copied().collect();
            let removed: Vec<_> = config.voters.difference(&voters).copied().collect();
            self.raft.propose_config(config.to_joint_consensus(&added, &removed));
            return;
        }
        members.retain(|node| !is_voter_in(&config, *node));
        members.sort_by_key(|node| !(self.needs_log(*node) && is_reachable(*node)));
        let non_voters = members.into_iter().take(MAX_LISTENERS).map(to_raft_id).collect();
        if non_voters != config.non_voters {
            self.raft.propose_config(ClusterConfig { non_voters, ..config });
        }
    }

    /// Hands over to a reachable, up-to-date voter. Returns whether there is one.
    fn choose_successor(
        &mut self,
        voters: &[NodeId],
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> bool {
        let found = voters.iter().find(|node| is_reachable(**node) && self.is_up_to_date(**node));
        self.outbox.extend(found.map(|node| (*node, WireMessage::TakeOver)));
        found.is_some()
    }
}
