//! Restores the topology log of a node that has lost its disk and returns under its old id.

use noraft::Message;

use super::TopologyLog;

impl TopologyLog {
    /// `noraft` treats a reply with a lower index than an earlier one as a late duplicate, and
    /// would send its sender nothing for the rest of the term. After a real duplicate this sends
    /// one needless message.
    pub(super) fn resend_lost_entries(&mut self, reply: &Message) {
        let Message::AppendEntriesReply { from, term, last_position } = *reply else { return };
        let Some(acknowledged) = self.raft.follower_match_index(from) else { return };
        if term != self.raft.current_term() || last_position.index >= acknowledged {
            return;
        }
        let Some(entries) = self.raft.log().entries().since(last_position) else {
            self.raft.actions_mut().install_snapshots.insert(from);
            return;
        };
        let commit_index = self.raft.commit_index();
        let call = Message::AppendEntriesCall { from: self.raft.id(), term, commit_index, entries };
        self.raft.actions_mut().send_messages.insert(from, call);
    }

    /// With a snapshot alone, this node could help elect a leader that lacks committed entries. An
    /// entry of the leader's term shows that it has those of all earlier terms.
    pub(super) fn resume_voting_if_restored(&mut self, call: &Message) {
        let Message::AppendEntriesCall { term, commit_index, .. } = *call else { return };
        let last = self.raft.log().last_position();
        let is_current = term == self.raft.current_term() && last.term == term;
        if self.has_forgotten && is_current && last.index >= commit_index {
            self.has_forgotten = false;
            self.needs_save = true;
        }
    }
}
