//! A node that returns under its old id without its log, or with an old copy.
//!
//! `noraft` requires that such a node is removed from the configuration and added as a new one. So
//! the node only reports its loss, until the leader has committed its removal and readmits it.

use noraft::{ClusterConfig, Log, LogEntries, LogPosition, Message, Node, Term};

use super::codec::WireMessage;
use super::report::Memory;
use super::{TopologyLog, to_raft_id};
use crate::ids::NodeId;

/// An entry without effect.
const ENTRY_BARRIER: u8 = 35;

impl TopologyLog {
    /// This node may have voted or acknowledged entries without a record.
    pub(super) fn has_forgotten(&self) -> bool {
        self.memory != Memory::Intact
    }

    /// Drops a log that cannot be trusted.
    pub fn forget(&mut self) {
        self.clear_log(self.raft.current_term(), Memory::Lost);
    }

    pub(super) fn clear_log(&mut self, term: Term, memory: Memory) {
        let empty = Log::new(ClusterConfig::new(), LogEntries::new(LogPosition::ZERO));
        self.raft = Node::restart(self.raft.id(), term, None, empty);
        self.commands.clear();
        self.documents = None;
        self.leader = None;
        self.election_at = None;
        self.barrier = None;
        self.memory = memory;
        self.needs_save = true;
    }

    pub(super) fn must_leave_config(&self, node: NodeId) -> bool {
        self.reports.memory(node) == Memory::Lost
    }

    pub(super) fn readmit_lost_nodes(&mut self) {
        for (node, _) in self.reports.iter() {
            let is_out = self.is_settled() && !self.raft.config().contains(to_raft_id(node));
            if is_out && self.must_leave_config(node) {
                self.outbox.push((node, WireMessage::Readmit(self.raft.current_term())));
            }
        }
    }

    pub(super) fn on_readmission(&mut self, term: Term) {
        if self.memory == Memory::Lost {
            self.clear_log(term.max(self.raft.current_term()), Memory::CatchingUp);
        }
    }

    pub(super) fn on_acknowledged(&mut self, position: LogPosition) {
        if position.term == self.raft.current_term() && position.index > self.last_index() {
            self.forget();
        }
    }

    /// A leader that hears of a newer version than its own is deposed, or was elected by old copies
    /// of the log. Only in the second case can it commit a further entry.
    pub(super) fn check_completeness(&mut self) {
        let own_version = self.topology().map_or(0, |own| own.version());
        match self.barrier {
            _ if !self.is_leader() => self.barrier = None,
            Some((position, version)) if position.index <= self.raft.commit_index() => {
                self.barrier = None;
                if own_version < version {
                    self.forget();
                }
            }
            None if own_version < self.known_version => {
                let position = self.raft.propose_command();
                self.commands.insert(position.index.get(), vec![ENTRY_BARRIER]);
                self.barrier = Some((position, self.known_version));
            }
            _ => {}
        }
    }

    /// A reply with a lower index than an earlier one is a late duplicate, or comes from an old copy
    /// of the log. `noraft` would send that node nothing for the rest of the term.
    pub(super) fn check_reply(&mut self, node: NodeId, reply: &Message) {
        let Message::AppendEntriesReply { from, term, last_position } = *reply else { return };
        let Some(acknowledged) = self.raft.follower_match_index(from) else { return };
        if term != self.raft.current_term() || last_position.index >= acknowledged {
            return;
        }
        let position = LogPosition::new(term, acknowledged);
        self.outbox.push((node, WireMessage::Acknowledged(position)));
    }

    /// With a snapshot alone, this node could help elect a leader that lacks committed entries. An
    /// entry of the leader's term shows that it has those of all earlier terms.
    pub(super) fn resume_voting_if_restored(&mut self, call: &Message) {
        let Message::AppendEntriesCall { term, commit_index, .. } = *call else { return };
        let last = self.raft.log().last_position();
        let is_current = term == self.raft.current_term() && last.term == term;
        if self.has_forgotten() && is_current && last.index >= commit_index {
            self.memory = Memory::Intact;
            self.needs_save = true;
        }
    }
}
