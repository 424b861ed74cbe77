//! Pure logic of a Coronet cluster: placement, causality, request coordination and gossip.
//!
//! Everything here is a function of its arguments: no sockets, clocks, threads, files or
//! randomness, so one simulator seed replays one history. Binary formats are little endian and
//! versioned.
//!
//! A module imports only those above it in this list:
//!
//! * [`bytes`], [`mod@hash`], [`ids`], [`extensions`]: the fields of formats, the key hash,
//!   identifiers and units, optional fields.
//! * [`causality`]: dotted version vectors, stored objects, client contexts, the hybrid clock; and
//!   the [`data_types`], which merge by themselves.
//! * [`leaves`]: the 256 parts of a partition, and their sums.
//! * [`placement`]: keys to partitions, partitions to nodes and cores.
//! * [`quorum`]: R and W, and the replicas of a request.
//! * [`keyspace`]: the definitions of keyspaces.
//! * [`region`]: asynchronous replication between clusters.
//! * [`topology`]: the cluster's nodes, placement and version; the log that agrees on them.
//! * [`gossip`]: membership, and how definitions and topology spread; the failure detector.
//! * [`upgrade`]: how the version of the cluster is raised.
//! * [`time`]: the time on which the clocks of a majority agree.
//! * [`collection`]: when tombstones and retired actors may be forgotten.
//! * [`rpc`]: the calls of coordinators and the replies of replicas.
//! * [`feed`]: positions in the change feed.
//! * [`coordinate`]: state machines that run one client request against the replicas of its key.
//! * [`consensus`]: conditional writes and linearizable reads.
//! * [`anti_entropy`]: compares and repairs replicas in the background.
//! * [`migrate`]: readers of what earlier releases have stored.

pub mod anti_entropy;
pub mod bytes;
pub mod causality;
pub mod collection;
pub mod consensus;
pub mod coordinate;
pub mod extensions;
pub mod feed;
pub mod gossip;
pub mod hash;
pub mod ids;
pub mod keyspace;
pub mod leaves;
pub mod migrate;
pub mod placement;
pub mod quorum;
pub mod region;
pub mod rpc;
pub mod time;
pub mod topology;
pub mod upgrade;

pub use causality::amnesia::Amnesia;
pub use causality::context::{CausalContext, ContextError};
pub use causality::data_types;
pub use causality::dot::Dot;
pub use causality::expiry::Expiry;
pub use causality::hlc::{Hlc, HybridClock};
pub use causality::horizon::Horizon;
pub use causality::merge::{MergeOutcome, merge, merge_all};
pub use causality::object::{Object, ObjectError, ObjectRef, Sibling, SiblingRef, Token};
pub use causality::resolve::{Conflicts, select_visible};
pub use causality::vector::VersionVector;
pub use hash::key_hash;
pub use ids::{Actor, CoreId, Epoch, Incarnation, NodeId, PartitionId};
pub use ids::{Cycle, KeyspaceId, Micros};
pub use keyspace::Replication;
pub use placement::partition::{PartitionMap, PartitionMapError};
pub use placement::subpartition::Subpartition;
pub use placement::table::{PlacedNode, PlacementTable, PlacementTableError};
pub use topology::Topology;

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
