//! The topology log: up to five voters agree on the order of commands, and so on every version of
//! the topology.
//!
//! The agreement is Raft. `noraft` decides what must be stored and sent; this module adds the
//! commands themselves (the crate knows only their positions), snapshots, elections and the choice
//! of voters. It has no clock, disk or network: each call returns an [`Output`] that the caller
//! executes in order, first `save`, durably, then the rest. A later output may be executed
//! only after an earlier one.
//!
//! * **Voters** are one node, three or five, chosen by the leader among the members that stay,
//!   [across the racks](super::spread). A
//!   cluster of one node is its own majority. A leader that leaves first hands over to another
//!   voter.
//! * **Elections** begin only if the failure detector suspects the leader, or the leader is silent
//!   for 8 s, and a majority of the voters is reachable. So a node that was cut off deposes no
//!   leader.
//! * **Ids**: a node's id in the log comes from its [`NodeId`], which is drawn with the data
//!   directory. A node that lost its disk returns as another node, or under its old id, which
//!   the leader removes and adds again (`lost_log`). A removed node does not return.
//! * **Reports** tell every node who votes (`report`, `survey`) and what is `pending`. Without a
//!   majority, the log can begin anew (`refounding`).
//! * **Commands** may get lost or arrive twice. The proposing node repeats one until the topology
//!   shows its effect; applied twice it changes nothing.

mod codec;
mod creations;
#[cfg(test)]
mod format_tests;
mod lost_log;
mod output;
mod pending;
mod refounding;
mod report;
mod survey;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use noraft::{ClusterConfig, Log, LogEntries, LogEntry, LogIndex, LogPosition, Node, Term};
use thiserror::Error;

use super::VersionRaise;
use super::document::{Command, CommandError, Topology};
use super::spread::choose_voter_count;
use crate::Micros;
use crate::ids::NodeId;
use crate::topology::StaleMark;
pub use codec::STATE_VERSION;
pub use codec::check_message;
use codec::{Payloads, WireMessage};
use pending::Doubt;
use refounding::to_founding;
pub use refounding::{RefoundError, RefoundRequest};
pub use report::PendingCommand;
use report::{Memory, Reports};
pub use survey::{Survey, VoterState};

const HEARTBEAT_INTERVAL: Micros = 1_000_000;
/// While a node lacks its log, the voters survive one failure less.
const READMISSION_INTERVAL: Micros = 100_000;
/// A leader that is silent for this long is replaced even if it is reachable.
const LEADER_TIMEOUT: Micros = 8_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum LogError {
    #[error(
        "the stored topology log is damaged or has an unknown version: upgrade coronetd or replace \
         this node"
    )]
    Damaged,
    #[error("the stored topology log belongs to node {0}: use this node's own data directory")]
    OtherNode(NodeId),
    /// Impossible unless a voter lost synced data.
    #[error(
        "the topology log of this node contradicts that of the other nodes, so a disk was put back or has \
         lost writes; the node drops its log and fetches it again"
    )]
    Contradiction,
}

/// The node that saved this state; `None` if the bytes cannot be decoded.
pub fn decode_state_owner(stored: &[u8]) -> Option<NodeId> {
    codec::decode_state(stored).map(|state| state.node)
}

/// What the caller must do, in this order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[must_use]
pub struct Output {
    /// The state to be stored durably, in place of the last one, before anything else happens.
    pub save: Option<Vec<u8>>,
    /// A newer topology that a majority of the voters has stored.
    pub topology: Option<Topology>,
    /// Encoded messages for the logs of other nodes. They may get lost.
    pub send: Vec<(NodeId, Vec<u8>)>,
}

/// The topology at two positions of the log.
#[derive(Debug, Clone)]
struct Documents {
    /// The topology at the beginning of the log.
    snapshot: Topology,
    /// The topology after the command at index `applied`.
    current: Topology,
    applied: u64,
}

#[derive(Debug, Clone)]
pub struct TopologyLog {
    me: NodeId,
    raft: Node,
    /// Encoded commands by their index in the log.
    commands: Payloads,
    /// `None` until this node becomes a voter.
    documents: Option<Documents>,
    /// Nodes by their id in the log.
    node_ids: BTreeMap<noraft::NodeId, NodeId>,
    /// The node that last appended entries to this log.
    leader: Option<noraft::NodeId>,
    next_heartbeat: Micros,
    /// When this node may request votes; `None` before the first tick.
    election_at: Option<Micros>,
    needs_save: bool,
    memory: Memory,
    /// Messages for the next output, beside those of Raft.
    outbox: Vec<(NodeId, WireMessage)>,
    reports: Reports,
    survey: Survey,
    doubt: Doubt,
    /// The newest version that this node has, from the log or by gossip.
    known_version: u64,
    /// An empty entry, and a version that was committed before it was appended.
    barrier: Option<(LogPosition, u64)>,
    /// The commit index, and when it last rose or was that of the last entry.
    last_progress: (LogIndex, Micros),
}

fn to_raft_id(node: NodeId) -> noraft::NodeId {
    noraft::NodeId::new(node.0 as u64 ^ (node.0 >> 64) as u64) // folded: both halves are random
}

/// Records the nodes of a `Begin` command: they may become voters before this node learns that the
/// command is committed.
fn record_target_ids(command: &[u8], node_ids: &mut BTreeMap<noraft::NodeId, NodeId>) {
    if let Some(Command::Begin { target, .. }) = Command::decode(command) {
        node_ids.extend(target.nodes().iter().map(|node| (to_raft_id(node.id), node.id)));
    }
}

impl TopologyLog {
    /// Creates the empty log of a node that was never a voter.
    pub fn new(me: NodeId) -> TopologyLog {
        let mut log = Self::with_raft(me, Node::start(to_raft_id(me)));
        log.needs_save = true;
        log
    }

    /// Creates the log of a node that was restored from a checkpoint and may have been a voter. The
    /// node does not vote until a leader has sent it the log.
    pub fn forgotten(me: NodeId) -> TopologyLog {
        TopologyLog { memory: Memory::Lost, ..Self::new(me) }
    }

    /// Bootstraps the log of a new cluster. Every initial node calls this with the same topology,
    /// so all voters begin with the same log.
    pub fn bootstrap(me: NodeId, first: Topology) -> TopologyLog {
        let nodes: Vec<NodeId> = first.lasting_nodes().collect();
        let voters: BTreeSet<_> = nodes
            .iter()
            .take(choose_voter_count(nodes.len()))
            .map(|node| to_raft_id(*node))
            .collect();
        if !voters.contains(&to_raft_id(me)) {
            return Self::new(me);
        }
        let config = ClusterConfig { voters, ..ClusterConfig::new() };
        // Index 1, not 0: a later voter begins at 0 and so gets a snapshot.
        let start = LogPosition::new(Term::ZERO, LogIndex::new(1));
        let log = Log::new(config, LogEntries::new(start));
        let mut bootstrapped =
            Self::with_raft(me, Node::restart(to_raft_id(me), Term::ZERO, None, log));
        bootstrapped.set_documents(first, 1);
        bootstrapped.needs_save = true;
        bootstrapped.election_at = (nodes.first() == Some(&me)).then_some(0);
        bootstrapped
    }

    /// Restarts a node with the state that it saved last.
    ///
    /// # Errors
    /// When the state is damaged or belongs to another node: a voter must not forget its votes.
    pub fn restore(me: NodeId, stored: &[u8]) -> Result<TopologyLog, LogError> {
        let stored = codec::decode_state(stored).ok_or(LogError::Damaged)?;
        if stored.node != me {
            return Err(LogError::OtherNode(stored.node));
        }
        let start = stored.log.snapshot_position().index.get();
        let raft = Node::restart(to_raft_id(me), stored.term, stored.voted_for, stored.log);
        let mut restored = Self::with_raft(me, raft);
        let commands = stored.commands.values();
        commands.for_each(|command| record_target_ids(command, &mut restored.node_ids));
        restored.commands = stored.commands;
        restored.memory = if stored.has_forgotten { Memory::Lost } else { Memory::Intact };
        if let Some(snapshot) = stored.snapshot {
            restored.set_documents(snapshot, start);
        }
        Ok(restored)
    }

    fn with_raft(me: NodeId, raft: Node) -> TopologyLog {
        TopologyLog {
            me,
            raft,
            commands: Payloads::new(),
            documents: None,
            node_ids: BTreeMap::new(),
            leader: None,
            next_heartbeat: 0,
            election_at: None,
            needs_save: false,
            memory: Memory::Intact,
            outbox: Vec::new(),
            reports: Reports::default(),
            survey: Survey::default(),
            doubt: Doubt::default(),
            known_version: 0,
            barrier: None,
            last_progress: (LogIndex::ZERO, 0),
        }
    }

    fn set_documents(&mut self, snapshot: Topology, applied: u64) {
        self.record_node_ids(&snapshot);
        self.documents = Some(Documents { current: snapshot.clone(), snapshot, applied });
    }

    fn record_node_ids(&mut self, topology: &Topology) {
        self.node_ids.extend(topology.nodes().into_iter().map(|node| (to_raft_id(node), node)));
    }

    fn last_index(&self) -> LogIndex {
        self.raft.log().last_position().index
    }

    pub fn is_leader(&self) -> bool {
        self.raft.role().is_leader()
    }

    pub fn is_voter(&self) -> bool {
        let config = self.raft.config();
        config.voters.contains(&self.raft.id()) || config.new_voters.contains(&self.raft.id())
    }

    /// The voters that this node knows, ascending; empty unless it receives the log.
    pub fn voters(&self) -> Vec<NodeId> {
        let config = self.raft.config();
        let ids = config.voters.union(&config.new_voters);
        let mut nodes: Vec<_> = ids.filter_map(|id| self.node_ids.get(id).copied()).collect();
        nodes.sort_unstable();
        nodes
    }

    /// On the leader: whether a majority of the voters has stored everything, and the set of
    /// voters is not changing.
    pub fn is_settled(&self) -> bool {
        self.raft.commit_index() == self.last_index() && !self.raft.config().is_joint_consensus()
    }

    /// The newest version that this node's log has agreed on.
    pub fn topology(&self) -> Option<&Topology> {
        self.documents.as_ref().map(|documents| &documents.current)
    }

    /// Adds a command to the log, or sends it to the leader. `known`: the newest topology that this
    /// node has, from the log or by gossip; its nodes get the command if the leader is unknown.
    ///
    /// # Errors
    /// When the command would not change the topology.
    pub fn propose(&mut self, command: &Command, known: &Topology) -> Result<Output, CommandError> {
        let newest = self.topology().filter(|own| own.version() >= known.version());
        // A repeated command would collide with itself while its result is being saved.
        if newest.is_some_and(|own| own.has_applied(command)) && !known.has_applied(command) {
            return Ok(Output::default());
        }
        newest.unwrap_or(known).apply(command)?;
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        if self.is_leader() {
            self.append_command(command, bytes);
            return Ok(self.take_output());
        }
        Ok(self.forward_proposal(bytes, known))
    }

    fn forward_proposal(&self, bytes: Vec<u8>, known: &Topology) -> Output {
        let message = WireMessage::Propose(bytes).encode();
        let leader = self.leader.and_then(|leader| self.node_ids.get(&leader).copied());
        let targets = match leader {
            Some(leader) => vec![leader],
            None => known.nodes().into_iter().filter(|node| *node != self.me).collect(),
        };
        let send = targets.into_iter().map(|node| (node, message.clone())).collect();
        Output { send, ..Output::default() }
    }

    /// Adds the raise to the log if this node leads and has nothing uncommitted. Every node sees
    /// that a raise is due, so none passes it on.
    pub fn propose_raise(&mut self, raise: VersionRaise) -> Output {
        if self.is_leader() && self.is_settled() {
            self.append_entry(raise.encode());
        }
        self.take_output()
    }

    /// Adds the mark to the log if this node leads and has nothing uncommitted.
    pub fn propose_mark(&mut self, mark: StaleMark) -> Output {
        let is_effective = self.topology().is_some_and(|known| known.apply_mark(mark).is_ok());
        if self.is_leader() && self.is_settled() && is_effective {
            self.append_entry(mark.encode());
        }
        self.take_output()
    }

    fn append_command(&mut self, command: &Command, bytes: Vec<u8>) {
        // A node that has left may be shut down, so it must not vote any more.
        if matches!(command, Command::Finish { .. }) && !self.has_only_lasting_voters() {
            return;
        }
        if matches!(command, Command::Begin { lost, .. } if self.needs_voters_to_lose(lost)) {
            return;
        }
        self.append_entry(bytes);
    }

    fn append_entry(&mut self, bytes: Vec<u8>) {
        // Proposers repeat their commands, also while the leader has no majority.
        let mut uncommitted = self.commands.range(self.raft.commit_index().get() + 1..);
        if self.barrier.is_some() || uncommitted.any(|(_, other)| *other == bytes) {
            return;
        }
        let position = self.raft.propose_command();
        if !position.is_invalid() {
            self.commands.insert(position.index.get(), bytes);
        }
    }

    fn has_only_lasting_voters(&self) -> bool {
        let Some(topology) = self.topology() else { return false };
        let lasting: BTreeSet<_> = topology.lasting_nodes().map(to_raft_id).collect();
        let config = self.raft.config();
        config.voters.union(&config.new_voters).all(|id| lasting.contains(id))
    }

    /// Processes a message from the log of another node.
    ///
    /// # Errors
    /// When this log is wrong; call [`Self::forget`].
    pub fn receive(&mut self, from: NodeId, bytes: &[u8], now: Micros) -> Result<Output, LogError> {
        let Some(message) = WireMessage::decode(bytes, to_raft_id(from)) else {
            return Ok(Output::default());
        };
        let is_removed = self.topology().is_some_and(|topology| topology.is_removed(from));
        if is_removed && !self.raft.config().contains(to_raft_id(from)) {
            return Ok(Output::default());
        }
        self.node_ids.insert(to_raft_id(from), from);
        if message.term().is_some_and(|term| to_founding(term) != self.founding()) {
            return Ok(Output::default());
        }
        match message {
            WireMessage::Report(report) => self.reports.insert(from, report),
            WireMessage::Readmit(term) => self.on_readmission(term),
            _ if self.memory == Memory::Lost => {}
            WireMessage::Acknowledged(position) => self.on_acknowledged(position),
            WireMessage::Propose(command) => self.on_proposal(command),
            WireMessage::TakeOver => {
                if self.leader == Some(to_raft_id(from))
                    && !self.is_leader()
                    && !self.has_forgotten()
                {
                    self.raft.handle_election_timeout();
                }
            }
            WireMessage::Raft(noraft::Message::RequestVoteCall { .. }, _)
                if self.has_forgotten() => {}
            WireMessage::Raft(message, payloads) => {
                if matches!(message, noraft::Message::AppendEntriesCall { .. })
                    && message.term() >= self.raft.current_term()
                {
                    self.leader = Some(to_raft_id(from));
                    self.election_at = Some(now.saturating_add(LEADER_TIMEOUT));
                }
                self.raft.handle_message(&message).map_err(|_| LogError::Contradiction)?;
                self.store_commands(payloads);
                self.check_reply(from, &message);
                self.resume_voting_if_restored(&message);
            }
            WireMessage::Snapshot { call, position, config, topology } => {
                // Raises the term first, as the snapshot's must not exceed it.
                self.raft.handle_message(&call).map_err(|_| LogError::Contradiction)?;
                let is_newer = self.raft.commit_index() < position.index;
                if is_newer && self.raft.handle_snapshot_installed(position, config) {
                    self.commands.retain(|index, _| *index > position.index.get());
                    self.set_documents(*topology, position.index.get());
                    self.needs_save = true;
                }
            }
        }
        Ok(self.take_output())
    }

    fn on_proposal(&mut self, command: Vec<u8>) {
        let Some(decoded) = Command::decode(&command) else { return self.append_creation(command) };
        let is_effective = self.topology().is_some_and(|known| known.apply(&decoded).is_ok());
        if self.is_leader() && is_effective {
            self.append_command(&decoded, command);
        }
    }

    /// Stores the commands of the entries that a message has just appended, and drops those of
    /// entries that it removed.
    fn store_commands(&mut self, mut payloads: Payloads) {
        let Some(appended) = &self.raft.actions().append_log_entries else {
            self.commands.split_off(&(self.last_index().get() + 1));
            return;
        };
        self.commands.split_off(&(appended.prev_position().index.get() + 1));
        for (position, entry) in appended.iter_with_positions() {
            let index = position.index.get();
            if entry == LogEntry::Command
                && let Some(command) = payloads.remove(&index)
            {
                record_target_ids(&command, &mut self.node_ids);
                self.commands.insert(index, command);
            }
        }
    }

    /// Call this at least once per heartbeat interval (1 s). `is_reachable`: the failure
    /// detector's opinion on a node.
    pub fn tick(
        &mut self,
        now: Micros,
        random: u64,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Output {
        if self.has_forgotten() {
            // A candidate would vote for itself.
            return self.take_output();
        }
        if self.is_leader() {
            if now >= self.next_heartbeat {
                self.next_heartbeat = now.saturating_add(HEARTBEAT_INTERVAL);
                self.raft.heartbeat();
                self.readmit_lost_nodes();
                self.choose_voters(&is_reachable);
            }
            let members = self.topology().into_iter().flat_map(Topology::lasting_nodes);
            if members.into_iter().any(|node| self.needs_log(node) && is_reachable(node)) {
                self.next_heartbeat =
                    self.next_heartbeat.min(now.saturating_add(READMISSION_INTERVAL));
            }
        } else if self.is_voter() {
            self.hold_election(now, random, &is_reachable);
        } else {
            self.return_to_voters(now, &is_reachable);
        }
        self.take_output()
    }
}
