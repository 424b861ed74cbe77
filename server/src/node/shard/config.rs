//! The settings of the data cores.

use coronet_lsm::Options;
use coronet_ring::{Incarnation, NodeId};

use super::Limits;
use crate::node::LiveSettings;
use crate::node::control_layout::ControlLayout;

/// Settings that all data cores of a node share.
#[derive(Debug, Clone)]
pub struct ShardConfig {
    /// Number of data cores; excludes control cores.
    pub cores: u16,
    pub control_cores: u8,
    /// Number of partitions, a power of two.
    pub partitions: u32,
    pub node_id: NodeId,
    /// The first actor of each partition.
    pub incarnation: Incarnation,
    /// The node has never run before. On any other node, a missing engine means data loss.
    pub is_new_node: bool,
    /// Authenticates causal contexts.
    pub context_secret: u64,
    /// The client port, sent in the reply to HELLO.
    pub port: u16,
    /// N of the default keyspace until a client defines it.
    pub replicas: u8,
    /// The values of the live settings at the start.
    pub live: LiveSettings,
    pub limits: Limits,
    pub engine: Options,
    /// Size of the hints that all cores together store for one node.
    pub max_hint_bytes: u64,
}

impl ShardConfig {
    pub fn new(cores: u16, partitions: u32, node_id: NodeId, incarnation: Incarnation) -> Self {
        ShardConfig {
            cores,
            control_cores: 1,
            partitions,
            node_id,
            incarnation,
            is_new_node: true,
            max_hint_bytes: 1 << 30,
            context_secret: 0,
            port: coronet_net::DEFAULT_PORT,
            replicas: 1,
            live: LiveSettings::default(),
            limits: Limits::default(),
            engine: Options::default(),
        }
    }

    pub(super) fn control_layout(&self) -> ControlLayout {
        ControlLayout {
            data_cores: self.cores,
            control_cores: self.control_cores,
            partitions: self.partitions,
        }
    }
}
