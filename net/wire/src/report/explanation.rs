//! How a node served one request.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::shorten_id;

/// The steps of one request, from its arrival to its reply.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Explanation {
    /// The node that received the request.
    pub node: String,
    pub op: String,
    /// Epoch of the node's placement table.
    pub epoch: u64,
    /// R or W, N and the quorum mode.
    pub quorum: String,
    /// The replicas of each key, in the coordinator's order of preference.
    pub replicas: Vec<ExplainedReplica>,
    pub steps: Vec<Step>,
    /// The causal context of the reply, as `actor:counter` for each entry of its version vector.
    pub clock: Vec<String>,
    pub result: String,
    pub micros: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExplainedReplica {
    pub partition: u16,
    pub node: String,
    pub rack: String,
    /// False for a fallback replica, and for a replica in the second set of a transfer.
    pub is_serving: bool,
    /// Why the node has this position in the order of preference.
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// Time since the arrival of the request.
    pub micros: u64,
    /// `forward`, `local`, `request`, `hedge`, `response`, `failure`, `repair`, `hint` or
    /// `omitted`.
    pub event: String,
    pub node: String,
    pub detail: String,
}

impl Explanation {
    /// Appends the body of an explanation frame.
    pub fn write(&self, body: &mut Vec<u8>) {
        // Strings and numbers can always be encoded.
        let _ = serde_json::to_writer(body, self);
    }

    pub fn decode(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at node {}, epoch {}", self.op, shorten_id(&self.node), self.epoch)?;
        if !self.quorum.is_empty() {
            write!(f, ", {}", self.quorum)?;
        }
        for ExplainedReplica { partition, node, rack, reason, .. } in &self.replicas {
            write!(
                f,
                "\n  partition {partition}: {} on rack {rack:?}: {reason}",
                shorten_id(node)
            )?;
        }
        for Step { micros, event, node, detail } in &self.steps {
            write!(f, "\n{micros:>8} us  {event:<8}  {}  {detail}", shorten_id(node))?;
        }
        write!(f, "\n{:>8} us  reply     {}", self.micros, self.result)?;
        if !self.clock.is_empty() {
            write!(f, ", clock [{}]", self.clock.join(" "))?;
        }
        Ok(())
    }
}
