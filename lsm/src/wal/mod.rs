//! Write-ahead log: makes writes durable before they reach an SSTable.
//!
//! [`Wal::append`] assigns sequence numbers and adds the batch to the open commit group. The writer
//! task writes one group at a time to the active segment while the next one fills (group commit);
//! the syncer task makes groups durable whose write has not. A group with a durable write commits
//! when it is synced, one with only buffered writes when it is written; those are synced within
//! [`Options::sync_interval`](crate::Options::sync_interval). Groups commit in order, so readers
//! see a prefix of the WAL.
//!
//! Segments are files filled with zeros in advance, so that a sync writes no file metadata. Two
//! spare ones are kept ready, and by default 3 more in reserve for a full disk ([`spares`]). A
//! segment is recycled once all of its entries are in SSTables and no checkpoint pins it.
//!
//! A write can outlive its process: after a kill, the device may still store it when the next
//! process has replayed the segment or uses it again. So replay opens every segment for writing
//! before it reads the first one: the file's lock ([`File`](crate::env::File)) blocks until such
//! writes have finished. On Linux 6.18 with 64 MiB in flight that took 90 to 180 ms, during which
//! reads returned old data. Segments are the only files that a later process writes again.
//!
//! Limits: a commit group holds up to 4 MiB; a larger batch gets a group of its own. Writes fail as
//! busy once the bytes that wait for the writer exceed two maximal batches (32 to 128 MiB).
//! With fewer than two spare segments the disk may be full: the WAL then accepts only writes that
//! fit its prepared space, and retries the preallocation.
//!
//! Invariants: a segment gets a successor only when it is durable as a whole; replay relies on this
//! to distinguish a torn tail from damage. After a failed write or sync every further write fails
//! until the engine is reopened: what is on the device is unknown. Only a write that lacks space is
//! repeated.

pub(crate) mod format;
mod handle;
mod pin;
mod replay;
mod running_io;
mod segments;
mod spares;
mod state;
mod syncer;
mod writer;

pub(crate) use handle::Wal;
pub(crate) use pin::PinnedSegment;
pub(crate) use replay::{find_early_end, find_gap, find_spare, replay_wal};
pub(crate) use segments::{build_segment_path, parse_segment_id};
pub(crate) use state::WalContext;
