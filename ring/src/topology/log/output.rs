//! What the caller must do after each input: save, publish and send.

use noraft::{LogEntries, LogIndex};

use super::codec::{self, Payloads, WireMessage};
use super::{Output, TopologyLog};
use crate::topology::codec::decode_creation;
use crate::topology::document::{Command, Topology};
use crate::topology::{StaleMark, VersionRaise};

/// Committed commands that stay in the log, so that a voter up to 8 entries behind needs no
/// snapshot.
const RETAINED_COMMANDS: u64 = 8;
/// Entries of the log after which older ones are replaced by a snapshot.
const MAX_LOG_ENTRIES: usize = 32;
/// Size at which a message is cut; the remaining entries follow in another message.
const MAX_MESSAGE_BYTES: usize = 1 << 20;

impl TopologyLog {
    /// Drains the pending Raft actions; call this after every input.
    pub(super) fn take_output(&mut self) -> Output {
        let actions = std::mem::take(self.raft.actions_mut());
        let peers: Vec<_> = self.raft.peers().collect();
        let broadcast = actions.broadcast_message.iter();
        let to_all = broadcast.flat_map(|message| peers.iter().map(move |peer| (*peer, message)));
        let to_one = actions.send_messages.iter().map(|(peer, message)| (*peer, message));
        let mut send = Vec::new();
        for (peer, message) in to_all.chain(to_one) {
            let encoded = codec::encode_raft(message, &self.commands, MAX_MESSAGE_BYTES);
            if let (Some(node), Some(bytes)) = (self.node_ids.get(&peer), encoded) {
                send.push((*node, bytes));
            }
        }
        for peer in &actions.install_snapshots {
            if let (Some(node), Some(bytes)) = (self.node_ids.get(peer), self.encode_snapshot()) {
                send.push((*node, bytes));
            }
        }
        send.extend(self.outbox.drain(..).map(|(node, message)| (node, message.encode())));
        let topology = self.apply_committed();
        self.discard_old_entries();
        let has_changed = actions.save_current_term
            || actions.save_voted_for
            || actions.append_log_entries.is_some();
        let needs_save = self.needs_save || has_changed;
        self.needs_save = false;
        Output { save: needs_save.then(|| self.encode_state()), topology, send }
    }

    fn apply_committed(&mut self) -> Option<Topology> {
        let commit = self.raft.commit_index().get();
        let documents = self.documents.as_mut().filter(|documents| documents.applied < commit)?;
        let versions = |topology: &Topology| (topology.version(), topology.cluster_version());
        let before = versions(&documents.current);
        apply_commands(&mut documents.current, &self.commands, documents.applied, commit);
        documents.applied = commit;
        let current = documents.current.clone();
        self.record_node_ids(&current);
        (versions(&current) != before).then_some(current)
    }

    /// Moves the snapshot forward once the topology log has 32 entries.
    fn discard_old_entries(&mut self) {
        let Some(documents) = &mut self.documents else { return };
        let log = self.raft.log();
        if log.entries().len() < MAX_LOG_ENTRIES {
            return;
        }
        let start = log.snapshot_position().index.get();
        let index = documents.applied.saturating_sub(RETAINED_COMMANDS);
        let found = log.get_position_and_config(LogIndex::new(index));
        let Some((position, config)) = found.filter(|_| index > start) else { return };
        let config = config.clone();
        if self.raft.handle_snapshot_installed(position, config) {
            apply_commands(&mut documents.snapshot, &self.commands, start, index);
            self.commands = self.commands.split_off(&(index + 1));
            self.needs_save = true;
        }
    }

    fn encode_snapshot(&self) -> Option<Vec<u8>> {
        let log = self.raft.log();
        let call = noraft::Message::AppendEntriesCall {
            from: self.raft.id(),
            term: self.raft.current_term(),
            commit_index: self.raft.commit_index(),
            entries: LogEntries::new(log.snapshot_position()),
        };
        let topology = Box::new(self.documents.as_ref()?.snapshot.clone());
        let position = log.snapshot_position();
        let config = log.snapshot_config().clone();
        Some(WireMessage::Snapshot { call, position, config, topology }.encode())
    }

    fn encode_state(&self) -> Vec<u8> {
        codec::encode_state(&codec::StoredState {
            node: self.me,
            has_forgotten: self.has_forgotten(),
            term: self.raft.current_term(),
            voted_for: self.raft.voted_for(),
            log: self.raft.log().clone(),
            commands: self.commands.clone(),
            snapshot: self.documents.as_ref().map(|documents| documents.snapshot.clone()),
        })
    }
}

/// Applies the commands after index `from`, up to index `to`. Every node skips the same outdated
/// commands.
pub(super) fn apply_commands(topology: &mut Topology, commands: &Payloads, from: u64, to: u64) {
    if from >= to {
        return;
    }
    for (_, bytes) in commands.range(from + 1..=to) {
        let applied = match StaleMark::decode(bytes) {
            Some(mark) => Some(topology.apply_mark(mark)),
            None => Command::decode(bytes).map(|command| topology.apply(&command)),
        };
        if let Some(Ok(next)) = applied {
            *topology = next;
        } else if let Some(raise) = VersionRaise::decode(bytes) {
            *topology = topology.apply_raise(raise);
        } else if let Some(next) = decode_creation(bytes).and_then(|it| topology.apply_creation(it))
        {
            *topology = next;
        }
    }
}
