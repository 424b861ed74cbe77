//! Begins a new log when the old one has lost its majority for good.
//!
//! The founder is the only voter of the new log, and adds the others as usual. They drop their old
//! logs when gossip brings them its first version. Terms carry the founding, so no message of one
//! log reaches the other.

use noraft::{ClusterConfig, Log, LogEntries, LogIndex, LogPosition, Node, Term};
use thiserror::Error;

use super::report::Memory;
use super::{Topology, TopologyLog, to_raft_id};
use crate::Micros;
use crate::ids::NodeId;
use crate::topology::document::FOUNDING_SHIFT;

/// Longer than nodes that have started need to find each other, and an election after that.
const MIN_TIME_WITHOUT_MAJORITY: Micros = 5_000_000;
/// Old copies of logs can disagree on the voters, so that even a majority elects no leader.
const MIN_TIME_WITHOUT_LEADER: Micros = 30_000_000;
/// Shares its first byte with the kinds of a [`Command`](super::Command).
const KIND_REQUEST: u8 = 36;

/// An operator's request for a new log: kind 1, founding 8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RefoundRequest {
    founding: u64,
}

impl RefoundRequest {
    /// Asks to replace the log that has made `known`; repeated, it changes nothing.
    pub fn new(known: &Topology) -> Self {
        RefoundRequest { founding: known.founding() }
    }

    pub fn is_done(self, known: &Topology) -> bool {
        known.founding() > self.founding
    }

    pub fn encode(self) -> Vec<u8> {
        [&[KIND_REQUEST][..], &self.founding.to_le_bytes()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let founding = bytes.strip_prefix(&[KIND_REQUEST])?.try_into().ok()?;
        Some(RefoundRequest { founding: u64::from_le_bytes(founding) })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RefoundError {
    #[error("a majority of the voters is up, or was a moment ago: see `coronet cluster status`")]
    HasMajority,
    #[error(
        "node {0} still reaches the voters, has another topology or runs release 0.1.0: check \
         its network and its release, and try again"
    )]
    Disagreement(NodeId),
    #[error("this node cannot found a log: name a member with data in --addr")]
    NoFounder,
}

pub(super) fn to_founding(term: Term) -> u64 {
    term.get() >> FOUNDING_SHIFT
}

impl TopologyLog {
    pub(super) fn founding(&self) -> u64 {
        to_founding(self.raft.current_term())
    }

    pub(super) fn follow_founding(&mut self, known: &Topology) {
        if known.founding() > self.founding() {
            // This disk may be an old copy, so the node may have voted in the new log already.
            let memory =
                if self.memory == Memory::Lost { Memory::Lost } else { Memory::CatchingUp };
            self.clear_log(Term::new(known.founding() << FOUNDING_SHIFT), memory);
            self.doubt = Default::default();
        }
    }

    /// With every node present, none can know more than the founder, so no operator is needed.
    pub(super) fn refound_if_all_agree(
        &mut self,
        known: &Topology,
        now: Micros,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) {
        if self.survey.has_majority {
            return;
        }
        let mut nodes = known.nodes().into_iter().filter(|node| !known.is_lost(*node));
        if nodes.next() == Some(self.me) && nodes.all(is_reachable) {
            // The next tick tries again.
            let _ = self.refound(known, now, is_reachable);
        }
    }

    /// Begins a new log with `known`; the next [`Self::follow_cluster`] saves and publishes it.
    ///
    /// # Errors
    /// Unless all reachable nodes have `known` and see no leader. Nothing has changed then.
    pub fn refound(
        &mut self,
        known: &Topology,
        now: Micros,
        is_reachable: &dyn Fn(NodeId) -> bool,
    ) -> Result<(), RefoundError> {
        if self.founding() > known.founding() && self.documents.is_some() {
            return Ok(());
        }
        let survey = &self.survey;
        let wait =
            if survey.has_majority { MIN_TIME_WITHOUT_LEADER } else { MIN_TIME_WITHOUT_MAJORITY };
        let is_saving = self.topology().is_some_and(|own| own.version() > known.version());
        if survey.can_decide || is_saving || now.saturating_sub(survey.since) < wait {
            return Err(RefoundError::HasMajority);
        }
        let reports = self.collect_reports(is_reachable);
        let agrees =
            |node| reports.get(&node).is_some_and(|it| it.stalled_at == Some(known.version()));
        let mut nodes = known.nodes().into_iter().chain(reports.keys().copied());
        if let Some(node) = nodes.find(|node| is_reachable(*node) && !agrees(*node)) {
            return Err(RefoundError::Disagreement(node));
        }
        let first = known.refound(self.me).ok_or(RefoundError::NoFounder)?;
        let id = to_raft_id(self.me);
        let start = LogPosition::new(Term::new(first.version()), LogIndex::new(first.version()));
        let config = ClusterConfig { voters: [id].into(), ..ClusterConfig::new() };
        self.clear_log(start.term, Memory::Intact);
        self.raft = Node::restart(id, start.term, None, Log::new(config, LogEntries::new(start)));
        self.set_documents(first, start.index.get());
        self.doubt = Default::default();
        Ok(())
    }
}
