//! What a node reports about itself and about single requests.
//!
//! The operation REPORT returns a document of one [`ReportKind`]. A request with the flag EXPLAIN
//! gets an [`Explanation`] ahead of its reply. Both are text, and JSON where they have a structure,
//! so that front ends pass them on unchanged and fields can be added without a new version of the
//! protocol: readers ignore unknown fields and take defaults for missing ones.

mod clocks;
mod concern;
mod explanation;
mod history;
mod machine;
mod settings;
mod status;
mod storage;
mod users;
mod versions;
mod voters;

pub use clocks::{ClockOffset, ClockStatus};
pub use concern::Concern;
pub use explanation::{ExplainedReplica, Explanation, Step};
pub use history::HistoryPoint;
pub use machine::MachineStatus;
pub use settings::SettingStatus;
pub use status::{
    HintStatus, HotKey, KeyspaceStatus, LargeValue, MemberStatus, NodeStatus, OpStatus,
    RepairStatus, RingStatus, SlowRequest,
};
pub use storage::{KeyspaceStorage, WriteAmplification};
pub use users::{PasswordUse, UsersStatus};
pub use versions::StatusDocument;
pub use versions::{NodeRelease, VersionStatus};
pub use voters::{Voter, VoterStatus};

use crate::codec::DecodeError;

/// The report of a node that is live or ready. Any other text says why it is not.
pub const HEALTHY: &str = "ok";

/// The body of a REPORT request; the discriminant is its byte on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum ReportKind {
    /// Whether all cores make progress.
    Liveness = 1,
    /// Whether a load balancer should send requests to the node.
    Readiness = 2,
    /// A [`NodeStatus`], with a [`VersionStatus`] as `versions`, a [`ClockStatus`] as `clocks`, a
    /// [`VoterStatus`] as `voters` and an array of [`Concern`] as `concerns`.
    Status = 3,
    /// The text format of Prometheus.
    Metrics = 4,
    /// An array of [`SettingStatus`].
    Settings = 5,
}

impl ReportKind {
    pub(crate) fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        match body {
            [] => Err(DecodeError::Truncated("kind of report")),
            [1] => Ok(ReportKind::Liveness),
            [2] => Ok(ReportKind::Readiness),
            [3] => Ok(ReportKind::Status),
            [4] => Ok(ReportKind::Metrics),
            [5] => Ok(ReportKind::Settings),
            [_] => Err(DecodeError::OutOfBounds("kind of report")),
            [_, rest @ ..] => Err(DecodeError::Trailing(rest.len())),
        }
    }
}

/// The first 8 digits of a node id, enough to distinguish the nodes of a cluster.
pub fn shorten_id(node: &str) -> &str {
    node.get(..8).unwrap_or(node)
}
