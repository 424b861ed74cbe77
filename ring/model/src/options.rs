//! When a write counts as acknowledged.

/// Which nodes count toward a quorum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum QuorumMode {
    /// Replicas, and fallback replicas in place of unreachable ones: available for longer, but a
    /// read may miss an acknowledged write until the hints are delivered.
    Sloppy,
    /// Only the N replicas.
    #[default]
    Strict,
}

/// When a replica acknowledges a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Durability {
    /// After the WAL is synced.
    #[default]
    Durable,
    /// Before the next periodic sync; a power loss can erase the write.
    Buffered,
}
