//! What each node tells all others about its log, so that any of them knows who votes.

use std::collections::BTreeMap;

use noraft::{ClusterConfig, LogPosition};

use crate::Micros;
use crate::ids::{Epoch, NodeId};

/// An unchanged report goes to one node every 2 s, in case that node has dropped it.
const REPEAT_INTERVAL: Micros = 2_000_000;

/// Whether a node remembers its votes and acknowledgments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Memory {
    Intact,
    /// The node takes no part until the leader has removed it from the configuration.
    Lost,
    /// The node receives the log like a new one, and does not vote.
    CatchingUp,
}

/// A command that has not taken effect, but still may.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingCommand {
    /// The epoch by which a change of the placement is canceled; `None` for other commands.
    pub epoch: Option<Epoch>,
    pub description: String,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Report {
    pub founding: u64,
    pub memory: Memory,
    /// The node leads, reaches a majority and commits what it appends.
    pub is_deciding: bool,
    pub config: ClusterConfig,
    /// The term of the last entry and the index of `config`: the highest is the newest.
    pub config_at: LogPosition,
    /// The version of the node's topology, while it knows no leader that decides.
    pub stalled_at: Option<u64>,
    pub pending: Option<PendingCommand>,
    /// The pending change that an operator has canceled on this node.
    pub withdrawn: Option<Epoch>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Reports {
    others: BTreeMap<NodeId, Report>,
    own: Option<Report>,
    next_repeat: Micros,
    repeats: usize,
}

impl Reports {
    pub fn get(&self, node: NodeId) -> Option<&Report> {
        self.others.get(&node)
    }

    /// A node that has not reported yet counts as intact.
    pub fn memory(&self, node: NodeId) -> Memory {
        self.get(node).map_or(Memory::Intact, |report| report.memory)
    }

    pub fn own(&self) -> Option<&Report> {
        self.own.as_ref()
    }

    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.others.iter().map(|(node, report)| (*node, report))
    }

    pub fn insert(&mut self, node: NodeId, report: Report) {
        self.others.insert(node, report);
    }

    pub fn remove(&mut self, node: NodeId) {
        self.others.remove(&node);
    }

    /// Returns those of `peers`, which ascend, that must be sent the report now.
    pub fn publish<'a>(&mut self, own: &Report, peers: &'a [NodeId], now: Micros) -> &'a [NodeId] {
        if self.own.as_ref() != Some(own) {
            self.own = Some(own.clone());
            return peers;
        }
        if now < self.next_repeat || peers.is_empty() {
            return &[];
        }
        self.others.retain(|node, _| peers.binary_search(node).is_ok());
        self.next_repeat = now.saturating_add(REPEAT_INTERVAL);
        self.repeats += 1;
        std::slice::from_ref(&peers[self.repeats % peers.len()])
    }
}
