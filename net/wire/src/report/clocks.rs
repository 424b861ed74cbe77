//! The wall clocks of the nodes: the member `clocks` of a status.

use coronet_model::NodeId;
use coronet_model::causality::hlc::MAX_OFFSET_MICROS;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockStatus {
    /// The cluster time of the reporting node goes back to the clocks of a majority.
    pub confirmed: bool,
    /// The reporting node and the members that it is linked to, except those of release 0.1.0.
    pub nodes: Vec<ClockOffset>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockOffset {
    pub node: String,
    /// How far the wall clock is ahead of the cluster time; negative if it is behind.
    pub offset_seconds: f64,
    /// The offset exceeds 2 s.
    pub wrong: bool,
}

impl ClockStatus {
    pub fn new(confirmed: bool, nodes: Vec<ClockOffset>) -> Self {
        ClockStatus { confirmed, nodes }
    }

    pub fn find(&self, node: &str) -> Option<&ClockOffset> {
        self.nodes.iter().find(|known| known.node == node)
    }
}

impl ClockOffset {
    pub fn new(node: NodeId, micros: i64) -> Self {
        ClockOffset {
            node: node.to_string(),
            offset_seconds: micros as f64 / 1e6,
            wrong: micros.unsigned_abs() > MAX_OFFSET_MICROS,
        }
    }

    /// For example "3.0 s behind the cluster time".
    pub fn describe(&self) -> String {
        let direction = if self.offset_seconds < 0.0 { "behind" } else { "ahead of" };
        format!("{:.1} s {direction} the cluster time", self.offset_seconds.abs())
    }
}
