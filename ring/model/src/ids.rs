//! Identifiers as newtypes, so that the compiler rejects one in place of another.

use std::fmt;

/// A fixed slice of the hash space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct PartitionId(pub u16);

impl PartitionId {
    /// "No partition" in fixed-size fields. Above every real id: a cluster has at most
    /// [`MAX_PARTITIONS`](crate::placement::partition::MAX_PARTITIONS).
    pub const NONE: PartitionId = PartitionId(u16::MAX);

    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partition {}", self.0)
    }
}

/// A core of a node. Data cores count from 0; the control core's id is the number of data cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct CoreId(pub u16);

impl CoreId {
    /// "Any core" or "unknown" in fixed-size fields.
    pub const ANY: CoreId = CoreId(u16::MAX);

    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Display for CoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "core {}", self.0)
    }
}

/// Drawn at random when the node's data directory is created; survives address changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct NodeId(pub u128);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Random id of one lifetime of a node's data. Durable before the node issues its first dot under
/// it; renewed after possible data loss, so that no dot is ever issued twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Version of the placement table; a higher epoch replaces a lower one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Epoch(pub u64);

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "epoch {}", self.0)
    }
}

/// The writer in a dot: one tenure of one replica of one partition. Dots are compared only within
/// one key, so partitions may share an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Actor(pub u64);

impl From<Incarnation> for Actor {
    fn from(incarnation: Incarnation) -> Self {
        Actor(incarnation.0)
    }
}

/// A cycle of [garbage collection](crate::collection).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Cycle(pub u64);

impl Cycle {
    /// Whether `present` is at least 2 cycles ahead; participating nodes differ by at most 1.
    pub fn is_outdated_in(self, present: Cycle) -> bool {
        self.0.saturating_add(1) < present.0
    }

    pub fn checked_sub(self, cycles: u64) -> Option<Cycle> {
        self.0.checked_sub(cycles).map(Cycle)
    }
}

/// A point in the caller's monotonic time, or a duration, in microseconds.
pub type Micros = u64;

/// Identifies a keyspace in messages and on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct KeyspaceId(pub u32);
