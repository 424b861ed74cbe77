//! Reads: point reads, cursors and scans over memtables and SSTables.
//!
//! A point read searches the row cache, then the memtables, then the SSTables from newest to
//! oldest, and stops at the first version it finds. It waits only if it needs a block from disk.
//!
//! A scan merges one cursor per memtable and sorted run ([`MergeCursor`]) and returns the newest
//! visible version of each key ([`VisibleCursor`]). It holds the memtables and the version that
//! were current when it started, so it sees one point in time.
//!
//! All cursors ascend and have the same methods. `seek` moves to the first entry at or after a key;
//! `entry` borrows the current entry and is `None` at the end; `try_advance` moves on and returns
//! false if that needs I/O, which `load` then completes; `advance`, where it exists, does both.
//!
//! After an error the position of a cursor is undefined until the next `seek`.

mod checkpoint_reader;
mod cursor;
mod cursor_options;
mod get;
mod group_prefetch;
mod live_bytes;
mod locations;
mod loser_tree;
mod merge;
mod range;
mod scan;
mod table_cursor;
mod view;

pub use checkpoint_reader::CheckpointReader;
pub use cursor::{MemtableCursor, RunCursor, Source};
pub use cursor_options::CursorOptions;
pub use get::CachedRead;
pub(crate) use get::find_candidates;
pub use group_prefetch::PrefetchedGroup;
pub(crate) use locations::RecentLocations;
pub use merge::MergeCursor;
pub use range::ScanRange;
pub(crate) use scan::open_run_source;
pub use scan::{Scan, ScanOptions};
pub use table_cursor::TableCursor;
pub use view::VisibleCursor;
