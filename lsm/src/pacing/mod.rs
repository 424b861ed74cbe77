//! Pacing: lets flushes and compactions stay ahead of writes without hurting foreground latency.
//!
//! Two controls read the same measure, the [`CompactionDebt`] of each keyspace:
//!
//! * [`WriteThrottle`] slows commits. Its pressure rises from 0 to 1 with the runs in level 0 and
//!   the memtables that will join them, and with the runs and size of deeper levels; it falls as the
//!   job of such a level proceeds. Below 1 each commit group is followed by a pause (*write
//!   delay*): the time that compactions take for a multiple of its bytes, which grows with the
//!   pressure. The fill of the active memtable delays commits, too, while no further one may become
//!   immutable. At 1 commits run at 256 KiB/s (*write stall*). They never stop: waiting writers would
//!   reach their deadlines together, and a WAL that cannot be synced would go unnoticed.
//! * [`Pacer`] slows compactions while commits and disk reads take longer than
//!   [`Options::latency_target`](crate::Options::latency_target): from 256 MiB/s down to 4 MiB/s,
//!   less so the more debt there is. Without foreground load compactions run unpaced. Debt also
//!   raises their share of the core, because each run of level 0 costs every write a filter probe.
//!   While point reads go to the disk, flushes and compactions use small operations, which grow only
//!   once writers are slowed.
//!
//! Debt that exists when the engine opens, or that a policy change causes, does not slow writers;
//! only growth beyond it does ([`DebtTracker`]). All debt speeds up compactions, because it also
//! slows reads.
//!
//! Invariants: flushes are never paced, since stalled writers wait for the memory that they free.
//! Only the flush that would fill level 0 waits for compaction. Entries that a flush waits for are
//! not delayed for memory, since the flush would then wait for itself. They are delayed for debt:
//! with a memtable of writes in flight, all entries are such.
//! All keyspaces share one WAL and one disk, so the keyspace with the most debt decides for all.

mod debt;
mod pacer;
mod throttle;

pub(crate) use debt::{CompactionDebt, DebtTracker, MAX_SLOWDOWN_RATIO, discount_ratio};
pub(crate) use pacer::Pacer;
pub(crate) use throttle::{WritePressure, WriteThrottle};
