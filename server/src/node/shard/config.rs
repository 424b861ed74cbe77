//! The settings of the data cores.

use std::time::Duration;

use coronet_lsm::Options;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::{Incarnation, NodeId};

use crate::node::LiveSettings;
use crate::node::message::control_layout::ControlLayout;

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
    /// Masks keys until the node learns an older one.
    pub mask_secret: MaskSecret,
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

#[derive(Debug, Clone)]
pub struct Limits {
    pub max_key_bytes: usize,
    pub max_value_bytes: usize,
    pub max_in_flight: usize,
    /// Bytes of requests in flight (forwarded, coordinated or waiting for the disk), and those
    /// expected of their replies.
    pub max_in_flight_bytes: usize,
    /// The connection accepts no requests while its unsent replies reach this size.
    pub max_output_bytes: usize,
    /// Buffers of all connections of a core; see `connections::table`.
    pub max_buffered_bytes: usize,
    /// Longest time from connecting to a complete HELLO.
    pub hello_timeout: Duration,
    /// Longest time a frame may stay incomplete, plus 1 s per 32 KiB received.
    pub frame_timeout: Duration,
    /// Idle connections are closed after this time; zero: never.
    pub idle_timeout: Duration,
    /// A core that has not run for longer closes its HTTP and Redis connections.
    pub max_stall: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            max_key_bytes: 64 << 10,
            max_value_bytes: 16 << 20,
            max_in_flight: 1024,
            max_in_flight_bytes: 64 << 20,
            max_output_bytes: 8 << 20,
            max_buffered_bytes: 512 << 20,
            hello_timeout: Duration::from_secs(10),
            frame_timeout: Duration::from_secs(30),
            idle_timeout: Duration::ZERO,
            max_stall: crate::node::MAX_UNREAD_TIME,
        }
    }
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
            mask_secret: MaskSecret::default(),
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
