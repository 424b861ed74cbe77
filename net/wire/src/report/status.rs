//! The state of a node, as `/status`, the status page and `coronet top` show it.
//!
//! Rates and quantiles cover the last 5 to 10 seconds. Keys are escaped, and masked for
//! a user who may not list them.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub node: String,
    pub version: String,
    pub uptime_seconds: u64,
    /// [`HEALTHY`](super::HEALTHY), or why the node is not ready.
    pub readiness: String,
    pub data_cores: u64,
    pub connections: u64,
    /// Free space of the file system of the data directory.
    pub free_bytes: Option<u64>,
    /// CPU load over 5 s, of the busiest control core.
    pub control_cpu_percent: u64,
    /// The same as the mean of the data cores that have their own thread, if any do.
    pub data_cpu_percent: Option<u64>,
    pub ring: RingStatus,
    pub members: Vec<MemberStatus>,
    pub requests: Vec<OpStatus>,
    pub hints: Vec<HintStatus>,
    pub repair: RepairStatus,
    pub keyspaces: Vec<KeyspaceStatus>,
    pub most_read: Vec<HotKey>,
    pub most_written: Vec<HotKey>,
    pub largest_values: Vec<LargeValue>,
    /// Recent slow requests, newest first.
    pub slow_requests: Vec<SlowRequest>,
}

impl NodeStatus {
    pub fn to_json(&self) -> String {
        // Strings and numbers can always be encoded.
        serde_json::to_string(self).unwrap_or_default()
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RingStatus {
    pub epoch: u64,
    /// After a split, all numbers of partitions in a status count subpartitions.
    pub partitions: u64,
    /// The setting `partitions`: their number before any split.
    pub initial_partitions: u64,
    /// N of keyspaces that do not set their own, at most the number of nodes.
    pub replicas: u64,
    /// Partitions whose replicas differ between the two placements of a running change.
    pub moving_partitions: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub node: String,
    /// Client address for the binary protocol.
    pub address: String,
    pub rack: String,
    pub reachable: bool,
    /// Partitions of which the member is a replica.
    pub partitions: u64,
}

/// The requests of one operation that clients have sent to the node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpStatus {
    pub op: String,
    /// Requests since the node started.
    pub total: u64,
    /// Failed requests since the node started.
    pub errors: u64,
    pub per_second: f64,
    pub p50_micros: u64,
    pub p99_micros: u64,
}

/// The hints that the node stores for one other replica.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HintStatus {
    pub target: String,
    pub hints: u64,
    /// Bytes that count toward `cluster.max_hint_bytes`.
    pub bytes: u64,
    /// Time since the node last had no hints for the target.
    pub age_seconds: u64,
}

/// Anti-entropy progress for the pairs of replicas that the node compares.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairStatus {
    /// Time since the start of the last round that found all replicas equal; `None` until then.
    pub lag_seconds: Option<u64>,
    pub progress_percent: u64,
    pub keys_repaired: u64,
    pub bytes: u64,
    /// Partitions that have lost data on this node and are not rebuilt yet.
    pub incomplete_partitions: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyspaceStatus {
    pub name: String,
    pub memtable_bytes: u64,
    pub table_bytes: u64,
    pub compaction_debt_bytes: u64,
    /// Bytes written to the device per byte of keys and values, since the node started.
    pub write_amplification: f64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HotKey {
    pub keyspace: String,
    pub key: String,
    /// Request rate, estimated from a sample.
    pub per_second: f64,
    pub p99_micros: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LargeValue {
    pub keyspace: String,
    pub key: String,
    pub bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    pub age_seconds: u64,
    pub op: String,
    pub keyspace: String,
    pub key: String,
    pub result: String,
    pub micros: u64,
    /// Number of requests that arrived and completed together; `key` belongs to the first.
    pub requests: u64,
}
