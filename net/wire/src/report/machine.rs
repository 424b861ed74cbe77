//! The member `machine` of a node's status.

use serde::{Deserialize, Serialize};

/// The hardware of a node. What its kernel does not tell is empty.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineStatus {
    /// Equal for the nodes of one machine.
    pub boot_id: String,
    pub processor: String,
    /// Of the whole machine, hyperthreads included.
    pub cpus: usize,
    /// Of the machine, or the limit of the node's cgroup.
    pub memory_bytes: u64,
    pub kernel: String,
    /// Name and model of the device of the data directory.
    pub disk: String,
    pub free_bytes: Option<u64>,
    /// Speed of the fastest network interface that is a device.
    pub network_mbits: Option<u64>,
}
