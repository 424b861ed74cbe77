//! Pure logic of a Coronet cluster: placement, causality, request coordination and gossip.
//!
//! Everything here is a function of its arguments: no sockets, clocks, threads, files or
//! randomness, so one simulator seed replays one history. Binary formats are little endian and
//! versioned.
//!
//! * [`placement`]: keys to partitions, partitions to nodes and cores.
//! * [`causality`]: dotted version vectors, stored objects, client contexts, the hybrid clock.
//! * [`data_types`]: counters, sets, registers and maps, which merge by themselves.
//! * [`coordinate`]: state machines that run one client request against the replicas of its key.
//! * `rpc`: the calls of coordinators and the replies of replicas.
//! * [`consensus`]: conditional writes and linearizable reads.
//! * [`anti_entropy`]: compares and repairs replicas in the background.
//! * [`gossip`]: membership, keyspace definitions, the placement table; the failure detector.
//! * [`topology`]: the cluster's nodes and placement while they change; the log that agrees on
//!   them.
//! * [`collection`]: when tombstones and retired actors may be forgotten.
//! * [`feed`]: positions in the change feed, and the coordinator of its pages.
//! * [`region`]: asynchronous replication between clusters.
//! * [`time`]: the time on which the clocks of a majority agree.
//! * [`upgrade`]: the version of the cluster, which says what formats its nodes may use.
//! * [`migrate`]: readers of what earlier releases have stored.
//! * [`ids`], [`mod@hash`], [`bytes`], [`extensions`]: identifiers, the key hash, the
//!   bounds-checked reader, optional fields of formats.

pub mod anti_entropy;
pub mod bytes;
pub mod causality;
pub mod collection;
pub mod consensus;
pub mod coordinate;
pub mod data_types;
pub mod extensions;
pub mod feed;
pub mod gossip;
pub mod hash;
pub mod ids;
pub mod migrate;
pub mod placement;
pub mod region;
pub mod rpc;
pub mod time;
pub mod topology;
pub mod upgrade;

pub use causality::amnesia::Amnesia;
pub use causality::context::{CausalContext, ContextError};
pub use causality::dot::Dot;
pub use causality::expiry::Expiry;
pub use causality::hlc::{Hlc, HybridClock};
pub use causality::merge::{MergeOutcome, merge, merge_all};
pub use causality::object::{Object, ObjectError, ObjectRef, Sibling, SiblingRef, Token};
pub use causality::resolve::{Conflicts, select_visible};
pub use causality::vector::VersionVector;
pub use collection::cycles::{Cycle, Horizon};
pub use gossip::keyspace::KeyspaceId;
pub use hash::key_hash;
pub use ids::{Actor, CoreId, Epoch, Incarnation, NodeId, PartitionId};
pub use placement::partition::{PartitionMap, PartitionMapError};
pub use placement::subpartition::Subpartition;
pub use placement::table::{PlacedNode, PlacementTable, PlacementTableError};
pub use topology::{Replication, Topology};

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
