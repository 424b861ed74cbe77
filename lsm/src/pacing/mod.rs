//! Pacing: lets flushes and compactions stay ahead of writes without hurting foreground latency.
//!
//! Two controls read the same measure, the [`CompactionDebt`] of each keyspace:
//!
//! * [`WriteThrottle`] slows commits. Its pressure rises from 0 to 1 with the runs in level 0 and
//!   the memtables that will join them, the runs and size of deeper levels,
//!   and the fill of the active memtable while no further one may become
//!   immutable. Below 1 each commit group is followed by a pause that grows with its bytes (*write
//!   delay*); at 1 commits run at 256 KiB/s (*write stall*). They never stop: waiting writers would
//!   reach their deadlines together, and a WAL that cannot be synced would go unnoticed.
//! * [`Pacer`] slows compactions while commits and disk reads take longer than
//!   [`Options::latency_target`](crate::Options::latency_target): from 256 MiB/s down to 4 MiB/s,
//!   less so the more debt there is. Without foreground load compactions run unpaced. Debt also
//!   raises their share of the core and the size of their I/O, because each run of level 0 costs
//!   every write a filter probe.
//!
//! Debt that exists when the engine opens, or that a policy change causes, does not slow writers;
//! only growth beyond it does ([`DebtTracker`]). All debt speeds up compactions, because it also
//! slows reads.
//!
//! Invariants: flushes are never paced, since stalled writers wait for the memory that they free.
//! Only the flush that would fill level 0 waits for compaction, while another memtable has room.
//! Entries that a flush waits for are never delayed, since the flush would then wait for itself.
//! All keyspaces share one WAL and one disk, so the keyspace with the most debt decides for all.

mod debt;
mod pacer;
mod throttle;

pub(crate) use debt::{CompactionDebt, DebtTracker};
pub(crate) use pacer::Pacer;
pub(crate) use throttle::{WritePressure, WriteThrottle};
