//! The nodes that decide on changes of the cluster: the member `voters` of a status.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VoterStatus {
    /// Empty on a standalone node, and if no reachable node has the topology log.
    pub nodes: Vec<Voter>,
    /// A majority of the voters is reachable and has its log.
    pub has_majority: bool,
    /// Why the cluster cannot change, and what to do.
    pub standstill: Option<String>,
    /// Describes a command that has not taken effect, but still may.
    pub pending: Option<String>,
    /// The epoch by which that command can be canceled.
    pub pending_epoch: Option<u64>,
    /// An operator has canceled it.
    pub is_withdrawn: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Voter {
    pub node: String,
    pub address: String,
    pub rack: String,
    /// `leader`, `up`, `down` or `without log`.
    pub state: String,
}

impl VoterStatus {
    /// One line, or nothing without voters.
    pub fn format_voters(&self) -> String {
        let describe = |it: &Voter| format!("{} ({}, {})", it.address, it.rack, it.state);
        match self.nodes.iter().map(describe).collect::<Vec<_>>().join(", ") {
            none if none.is_empty() => none,
            voters => format!("voters: {voters}\n"),
        }
    }

    pub fn describe_pending(&self) -> Option<String> {
        let fate = match (self.is_withdrawn, self.pending_epoch) {
            (true, _) => "is withdrawn, which the voters confirm when they are back",
            (false, Some(_)) => {
                "may begin when the voters are back; `coronet cluster cancel` withdraws it"
            }
            (false, None) => "may take effect when the voters are back",
        };
        Some(format!("pending: {} {fate}", self.pending.as_ref()?))
    }
}
