//! Regions: clusters that replicate each other asynchronously (decision 0063).
//!
//! A region is a whole cluster, identified by the origin of its topology. The topology lists its
//! [`partners`]. Nodes never contact another region: a *relay* sends [`message`]s to the replicas
//! of both, and moves whole objects, which merge as they do between replicas.
//!
//! A region with partners collects only the garbage of *cleared* cycles. Its relay clears a cycle
//! once all partners have that garbage and have run enough cycles of their own to be free of its
//! ghosts.
//!
//! Invariants: a replica refuses an import that was read before the latest change of the partners
//! or their clearance. No relay reads from a node whose cycle is below the floor of its region. A
//! removed region never becomes a partner again.

mod codec;
pub mod message;
pub mod partners;

/// The [origin](crate::Topology::origin) of a region's topology.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RegionId(pub u64);
