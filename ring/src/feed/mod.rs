//! The change feed: every change of a keyspace, at least once, from a position that the consumer
//! stores.
//!
//! Each data core appends every object that changes its copy of a key to a *feed log*, atomically
//! with the change ([`log`]). A [`position`] has an offset for each log of each node. For one page,
//! the [`coordinator`] reads a chunk of every log, interleaves the chunks by the time of their
//! writes, and drops the [`repeats`] that the N replicas of a write cause.
//!
//! Because all logs are read, there is no failover: an acknowledged write is in W logs, and an
//! unreachable log retains its offset until it is back. Clocks affect only the order between logs.
//!
//! A log can vanish unread, with its node or its disk. That loses nothing while fewer than N nodes
//! have lost theirs: a write older than the stable point has reached N logs, and a newer one is
//! logged again by the replica that takes over. One loss may be invisible, because a node does not
//! notice a recent copy of its disk. So from N - 1 known losses on, a position stays valid only if
//! no tombstone can have been collected since its consumer last caught up, and no write can have
//! come from another region.
//!
//! Invariants: an offset passes an entry only when the entry is in a page, repeats one that is, or
//! has another prefix. The entries of a log stay in their order. A gap is an error, never silence.

pub(crate) mod interleave;
pub mod position;
#[cfg(test)]
mod tests;

pub use coronet_model::feed::repeats;

use crate::causality::hlc::Hlc;

/// Transfers and rebuilds log only objects that are at most 5 min older than the stable point.
/// Otherwise each move would replay whole partitions.
const MAX_LOGGED_COPY_AGE_MICROS: u64 = 300_000_000;

/// Whether a transfer or rebuild logs an object whose newest write has the time `written`.
pub fn is_copy_logged(written: Hlc, stable_point: Hlc) -> bool {
    stable_point.micros().saturating_sub(written.micros()) <= MAX_LOGGED_COPY_AGE_MICROS
}
