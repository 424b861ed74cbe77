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
//! * [`Pacer`] spaces the operations of flushes and compactions at 1.5 times the rate that the
//!   recent writes need, and faster the more debt there is. On a core without requests they run
//!   unpaced. Debt also raises their share of the core, because each run of level 0 costs every
//!   write a filter probe.
//!
//! Debt that exists when the engine opens, or that a policy change causes, does not slow writers;
//! only growth beyond it does ([`DebtTracker`]). All debt speeds up compactions, because it also
//! slows reads.
//!
//! Invariants: the WAL and point reads wait for no pause, and nothing pauses while writers are slowed.
//! Only the flush that would fill level 0 waits for compaction. Entries that a flush waits for are
//! not delayed for memory, since the flush would then wait for itself. They are delayed for debt:
//! with a memtable of writes in flight, all entries are such.
//! All keyspaces share one WAL and one disk, so the keyspace with the most debt decides for all.

mod debt;
mod pacer;
mod throttle;

pub(crate) use debt::{CompactionDebt, DebtTracker, MAX_SLOWDOWN_RATIO, discount_ratio};
pub(crate) use pacer::{MIN_IO_BYTES, MIN_PACED_BYTES, Pace, Pacer, Work};
pub(crate) use throttle::{WritePressure, WriteThrottle};
