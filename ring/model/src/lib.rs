//! The data model of Coronet, which clients and nodes share: identifiers, objects and placement.
//!
//! Every user of the client library compiles this crate, so the protocols between nodes belong in
//! `coronet-ring`. Like that crate, it has no sockets, clocks, threads, files or randomness.
//!
//! A module imports only those above it in this list:
//!
//! * [`bytes`], [`mod@hash`], [`ids`], [`extensions`]: the fields of formats, the key hash,
//!   identifiers and units, optional fields.
//! * [`keyspace`]: the ids of keyspaces.
//! * [`options`]: when a write counts as acknowledged.
//! * [`causality`]: dotted version vectors, stored objects, client contexts, the hybrid clock; and
//!   the [`data_types`], which merge by themselves.
//! * [`leaves`]: the 256 parts of a partition, and their sums.
//! * [`placement`]: keys to partitions, partitions to nodes and cores.
//! * [`topology`]: what an operator asks of a cluster.
//! * [`feed`]: the consumer's side of the change feed.
//! * [`conditional`]: conditional writes as a client sends them.

pub mod bytes;
pub mod causality;
pub mod conditional;
pub mod extensions;
pub mod feed;
pub mod hash;
pub mod ids;
pub mod keyspace;
pub mod leaves;
pub mod options;
pub mod placement;
pub mod topology;

pub use causality::context::{CausalContext, ContextError};
pub use causality::data_types;
pub use causality::dot::Dot;
pub use causality::expiry::Expiry;
pub use causality::hlc::{Hlc, HybridClock};
pub use causality::merge::{MergeOutcome, merge, merge_all};
pub use causality::object::{Object, ObjectError, ObjectRef, Sibling, SiblingRef, Token};
pub use causality::resolve::{Conflicts, select_visible};
pub use causality::vector::VersionVector;
pub use hash::key_hash;
pub use ids::{Actor, CoreId, Epoch, Incarnation, NodeId, PartitionId};
pub use ids::{Cycle, KeyspaceId, Micros};
pub use placement::partition::{PartitionMap, PartitionMapError};
pub use placement::subpartition::Subpartition;
pub use placement::table::{PlacedNode, PlacementTable, PlacementTableError};

#[cfg(test)]
#[path = "../../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;
