//! Pure logic of a Coronet cluster: placement, request coordination, consensus and gossip.
//!
//! Everything here is a function of its arguments: no sockets, clocks, threads, files or
//! randomness, so one simulator seed replays one history. Binary formats are little endian and
//! versioned.
//!
//! Identifiers, objects and the placement table are in [`coronet_model`], and are exported here
//! again. A module imports only those above it in this list:
//!
//! * [`causality`]: how a replica applies a write, restores a key, or notices that it has lost writes.
//! * [`placement`]: plans which nodes replicate which partitions.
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
pub mod causality;
pub mod collection;
pub mod consensus;
pub mod coordinate;
pub mod feed;
pub mod gossip;
pub mod keyspace;
pub mod migrate;
pub mod placement;
pub mod quorum;
pub mod region;
pub mod rpc;
pub mod time;
pub mod topology;
pub mod upgrade;

pub use causality::amnesia::Amnesia;
pub use causality::horizon::Horizon;
pub use coronet_model::{
    Actor, CausalContext, Conflicts, ContextError, CoreId, Cycle, Dot, Epoch, Expiry, Hlc,
    HybridClock, Incarnation, KeyspaceId, MergeOutcome, Micros, NodeId, Object, ObjectError,
    ObjectRef, PartitionId, PartitionMap, PartitionMapError, PlacedNode, PlacementTable,
    PlacementTableError, Sibling, SiblingRef, Subpartition, Token, VersionVector, key_hash, merge,
    merge_all, select_visible,
};
pub use coronet_model::{bytes, data_types, extensions, hash, ids, leaves};
pub use keyspace::Replication;
pub use topology::Topology;

#[cfg(test)]
#[path = "../../server/tests/fixed_bytes/mod.rs"]
mod fixed_bytes;

#[cfg(test)]
#[allow(dead_code, reason = "the tests of coronet-model use the rest")]
#[path = "../model/src/causality/tests.rs"]
mod test_objects;
