//! The description of a backup, stored as JSON.
//!
//! Readers ignore unknown members, and a new member needs `#[serde(default)]`. One that names chunks
//! needs a new format of the repository: an older `backup rm` would delete those chunks.

use std::collections::BTreeMap;
use std::fmt;
use std::num::ParseIntError;
use std::time::{Duration, UNIX_EPOCH};

use coronet_lsm::CompactionPolicy;
use coronet_ring::{Conflicts, Hlc};
use serde::{Deserialize, Serialize};

use super::lineage::Host;

/// Size of all chunks of a file but the last.
pub const CHUNK_BYTES: u64 = 1 << 20;

/// The last microsecond of the year 9999, beyond which RFC 3339 has no notation.
const MAX_FORMATTED_MICROS: u64 = 253_402_300_799_999_999;

/// The keyed hash of a chunk's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ChunkId(pub u128);

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<ChunkId> for String {
    fn from(id: ChunkId) -> String {
        id.to_string()
    }
}

impl TryFrom<String> for ChunkId {
    type Error = ParseIntError;

    fn try_from(text: String) -> Result<Self, ParseIntError> {
        u128::from_str_radix(&text, 16).map(ChunkId)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Catalog {
    pub name: String,
    /// The backup has all writes that were acknowledged before this time.
    pub started_micros: u64,
    /// The backup has no write that began after this time.
    pub ended_micros: u64,
    pub partitions: u32,
    pub keyspaces: BTreeMap<String, KeyspaceSettings>,
    /// Where the change log of each keyspace with a feed begins, in Base64.
    pub feed_positions: BTreeMap<String, String>,
    pub nodes: Vec<NodeCopy>,
    /// One sentence for each node that was left out.
    pub missing_nodes: Vec<String>,
    /// Size of all files, including those shared with other backups.
    pub total_bytes: u64,
    /// Size of the files that no earlier backup had.
    pub read_bytes: u64,
    /// Size of the chunks that the repository lacked.
    pub added_bytes: u64,
}

impl Catalog {
    /// Includes the nodes that were left out.
    pub fn count_members(&self) -> usize {
        self.nodes.len() + self.missing_nodes.len()
    }
}

/// The content of a catalog's file.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredCatalog {
    #[serde(flatten)]
    pub catalog: Catalog,
    /// Above the order of all earlier backups, whatever the clocks say. Older releases omit it.
    #[serde(default)]
    pub order: Option<u64>,
    /// Identifies a detached copy, whose nodes have the ids of the original's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detached_as: Option<u64>,
    /// Set if the addresses of the nodes are the same on every machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Host>,
    /// Older releases have copied files without verifying them, so no later backup reuses those.
    #[serde(default)]
    pub is_verified: bool,
}

impl StoredCatalog {
    pub fn order(&self) -> u64 {
        self.order.unwrap_or(self.catalog.started_micros)
    }
}

pub(super) const FIFO_SINCE: &str = "fifo_since";

/// Values by name, as the KEYSPACE operation lists them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyspaceSettings(pub BTreeMap<String, String>);

impl KeyspaceSettings {
    pub fn conflicts(&self) -> Conflicts {
        match self.0.get("conflicts").map(String::as_str) {
            Some("lww") => Conflicts::LastWriteWins,
            _ => Conflicts::Siblings,
        }
    }

    fn policy(&self) -> Option<CompactionPolicy> {
        self.0.get("compaction")?.parse().ok()
    }

    /// Whether an earlier release has defined the FIFO policy, whose size limit then holds per core.
    pub(super) fn has_inherited_fifo(&self) -> bool {
        self.policy().is_some_and(|policy| policy.is_fifo()) && !self.0.contains_key(FIFO_SINCE)
    }

    /// The lifetime of a restored value that was written at this time and has no expiry. The node
    /// would count it from the write, and so end the values of an old backup at once.
    pub(super) fn find_fifo_lifetime(&self, written: Hlc) -> Option<Duration> {
        let since = self.0.get(FIFO_SINCE).and_then(|since| since.parse().ok());
        self.policy()?.ttl().filter(|_| written.micros() / 1000 < since.unwrap_or(u64::MAX))
    }

    pub fn replicas(&self) -> usize {
        self.0.get("n").and_then(|n| n.parse().ok()).unwrap_or(1)
    }
}

impl fmt::Display for KeyspaceSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<_> = self.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
        f.write_str(&pairs.join(" "))
    }
}

/// The checkpoint of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NodeCopy {
    pub id: String,
    pub address: String,
    /// For each data core, the chunk that lists the [`StoredFile`]s of its engine.
    pub engines: Vec<ChunkId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredFile {
    pub name: String,
    pub bytes: u64,
    /// Identifies an SSTable or a blob file; 0 for files that change, and for suspect ones.
    pub checksum: u128,
    pub chunks: Vec<ChunkId>,
}

/// Formats microseconds since the Unix epoch as RFC 3339, rounded down to seconds.
pub fn format_time(micros: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_micros(micros.min(MAX_FORMATTED_MICROS));
    humantime::format_rfc3339_seconds(time).to_string()
}
