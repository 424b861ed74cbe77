//! A whole node, generic over its environment.
//!
//! Each data core runs a [`Shard`] with its own connections, partitions and engine. The control
//! core runs [`Control`]: it sums counters, watches the data cores, runs admin jobs and coordinates
//! the requests that need other replicas ([`Cluster`]). A standalone node is a cluster of one: the
//! same code serves its requests, but never needs another replica. Cores share no state; they
//! exchange [`CoreMessage`]s. Further control cores ([`SecondaryControl`]) only coordinate.
//!
//! A node owns no socket, file, clock or thread. It reaches them through [`NodeEnv`], and the shell
//! around it (`rt` in production, the simulator in tests) moves bytes between sockets and
//! [`NodeCore`]. With the same environment and seed a node behaves the same, byte for byte.
//!
//! `message` and `counters` are plain data, and import no module that handles messages.

pub mod access;
pub mod amplification;
mod cluster;
mod control;
mod core;
mod counters;
mod differences;
mod env;
mod keyspaces;
mod live_settings;
mod map;
mod message;
mod monitor;
mod overload;
mod replica_sets;
mod request;
mod scripts;
pub mod shard;
pub(crate) mod state_file;
mod task_pool;

pub use self::core::{ControlRole, NodeCore};
pub use cluster::{
    ALL_REACHED, Cluster, ClusterConfig, ClusterError, CoordinationHandle, IdentityError,
    SecondaryControl, StoredCluster, check_identity, read_stored_cluster, store_cluster_view,
};
pub use control::Control;
pub use coronet_ring::CoreId;
pub use counters::{CoreStats, NodeStats, OpLatencies};
pub use env::{ConnKind, DIAL_TIMEOUT, NodeEnv, OutputState};
pub use keyspaces::normalize_policy;
pub use live_settings::RespSettings;
pub use live_settings::{BlindWrites, LiveSettings};
pub use message::control_layout::{ControlId, MAX_CONTROL_CORES};
pub use message::{
    AdminCommand, AdminResult, AdminTask, ClientReply, CollectionTask, ConnId, ControlMessage,
    CoordinatedRequest, CopiedPage, CoreDone, CoreMessage, DefinitionResult, HintDelivery,
    IngestionResult, KeyReads, KeyspaceCommand, Loss, Operation, PartitionHint, PendingReply,
    RepairCommand, ReplyAddress, ShardRequest,
};
use monitor::CpuSample;
pub use monitor::{CoreCondition, CoreReport};
pub use replica_sets::{MemberView, PlacementView};
pub(crate) use request::MAX_UNREAD_TIME;
pub use request::{RequestTag, Route};
pub use shard::{Limits, OpenError, Shard, ShardConfig};

use coronet_lsm::env::Nanos;

/// Whether this build is fit to be measured. No `cfg` tells the level, so the build script does.
pub(crate) const IS_OPTIMIZED: bool =
    !cfg!(debug_assertions) && !matches!(env!("BUILD_OPT_LEVEL").as_bytes(), b"0");

/// Coordinators and the failure detector count in microseconds.
fn to_micros(now: Nanos) -> u64 {
    now.0 / 1000
}

fn to_nanos(micros: u64) -> Nanos {
    Nanos(micros.saturating_mul(1000))
}
