//! How each keyspace uses the disk of a node: the member `storage` of a status.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Counts since the start of the node. A figure is `None` while it has no divisor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyspaceStorage {
    pub name: String,
    /// The policy in use, also if the keyspace has no such setting.
    pub compaction: String,
    pub write_amplification: Option<WriteAmplification>,
    pub read_amplification: Option<f64>,
    pub space_amplification: Option<f64>,
}

/// Bytes that a replica writes to its device per byte of keys and values: the sum and its parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WriteAmplification {
    pub total: f64,
    pub wal: f64,
    pub flushes: f64,
    pub compactions: f64,
    pub metadata: f64,
}

/// The parts, without the sum.
impl fmt::Display for WriteAmplification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WriteAmplification { wal, flushes, compactions, metadata, total: _ } = self;
        write!(
            f,
            "WAL {wal:.2}, flushes {flushes:.2}, compactions {compactions:.2}, metadata {metadata:.2}"
        )
    }
}
