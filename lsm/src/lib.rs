//! Coronet's storage engine: log-structured merge trees over one write-ahead log.
//!
//! Each data core runs one [`Engine`]. It is single-threaded, asynchronous and generic over its
//! environment ([`env::Env`]): the same code runs on direct I/O with `io_uring` and on the
//! simulated, faulty disk of the tests.
//!
//! See `docs/ARCHITECTURE.md` for the path of a write and a read, and `docs/internals/FORMATS.md`
//! for the files.

#![deny(missing_docs)]

#[cfg(feature = "bench")]
#[allow(missing_docs)]
pub mod bench;
mod blob;
mod block;
mod cache;
mod chunks;
mod compaction;
mod engine;
pub mod env;
mod error;
mod flush;
#[allow(missing_docs)]
pub mod fuzz;
pub mod histogram;
#[allow(missing_docs)]
pub mod inspect;
mod keyspace;
mod leaves;
mod memtable;
pub mod migrate;
mod options;
mod output;
mod pacing;
mod patch;
mod prefetch;
mod prefix;
pub mod read;
pub mod reshard;
mod scrub;
mod shared;
mod signal;
pub mod stats;
mod summary_file;
mod sums;
pub mod table;
mod trash;
mod types;
mod unreadable;
mod version;
mod wal;
mod write;

pub use block::Codec;
pub use cache::{BlockCache, CacheStats, Summarizer};
pub use compaction::{CompactionPolicy, FifoPolicy, LastLevel, LevelShape, TreePolicy};
pub use engine::{Checkpoint, Engine, Ingestion, Keyspace, remove_spare_segment};
pub use error::{Error, Result};
pub use keyspace::{KeyspaceId, KeyspaceOptions};
pub use leaves::{LeafMask, leaf_of_key};
pub use memtable::{Memtable, Pos};
pub use options::{MAX_FILTER_PREFIX_BYTES, Options};
pub use patch::{apply_difference, encode_difference};
pub use read::{CachedRead, CheckpointReader, PrefetchedGroup, Scan, ScanOptions, ScanRange};
pub use shared::{ReadValue, SharedBytes};
pub use signal::Commit;
pub use stats::EngineStats;
pub use sums::{GroupSums, SLOTS};
pub use types::{
    EXPIRY_BYTES, EntryKind, EntryRef, Millis, Seq, SyncMode, TableId, TableUid, key_hash,
};
pub use write::{SummedPut, WriteBatch};
