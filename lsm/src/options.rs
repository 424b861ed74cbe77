//! Engine options.

use crate::block::Codec;
use crate::stats::LEVELS;
use crate::{CompactionPolicy, SyncMode};
use std::time::Duration;

/// Upper limit of [`Options::filter_prefix_bytes`].
pub const MAX_FILTER_PREFIX_BYTES: u32 = 512;

/// Options of an engine. [`Options::validate`] checks their ranges.
#[derive(Debug, Clone)]
pub struct Options {
    /// Size at which a memtable becomes immutable and is flushed, bytes.
    pub memtable_bytes: usize,
    /// Immutable memtables that may wait for their flush. When there are this many, commits slow
    /// down as the active memtable fills, and writes fail as busy when it exceeds twice its size.
    /// All keyspaces share the memory of so many full memtables.
    pub max_immutable_memtables: usize,
    /// An [`Ingestion`](crate::Ingestion) of fewer bytes goes through the WAL: each run in level 0
    /// brings the next compaction closer, however small it is.
    pub min_ingested_bytes: usize,
    /// Size of a WAL segment, bytes; a multiple of 4096.
    pub wal_segment_bytes: u64,
    /// WAL segments in reserve for a full disk: deletes are written to them, and their space goes
    /// to flushes and compactions that find none. Should hold more than one SSTable. Zero: a full
    /// disk recovers only when the operator frees space.
    pub reserve_segments: usize,
    /// Longest time until a buffered write is synced.
    pub sync_interval: Duration,
    /// Target size of a data block on disk, after compression, bytes.
    pub block_bytes: usize,
    /// Data blocks per index block, which is the unit in which an index is read and cached.
    pub index_block_entries: u32,
    /// Compression of new SSTables, by level. A block is stored uncompressed unless compression
    /// saves at least 1/8.
    pub compression: [Codec; LEVELS],
    /// Values of at least this many bytes are stored in blob files, compressed like the last level.
    /// Zero: off. Existing blobs stay blobs.
    pub blob_threshold: usize,
    /// Size of Bloom filters, bits per key.
    pub filter_bits_per_key: u32,
    /// Length of the key prefix that filters of new SSTables also include, so that a scan within
    /// one prefix skips SSTables without it. Zero: off; at most [`MAX_FILTER_PREFIX_BYTES`]. Each
    /// distinct prefix takes as many bits as a key. The length includes whatever the caller puts
    /// before the keys of the application.
    pub filter_prefix_bytes: u32,
    /// Compaction policy, unless [`crate::Engine::set_policy`] has stored another one.
    pub compaction: CompactionPolicy,
    /// Sorted runs in level 0 above which commits are delayed. Memtables count by their fill.
    pub l0_slowdown: usize,
    /// Sorted runs in level 0 at which commits are stalled: they run at the minimum rate.
    /// At least [`Options::l0_slowdown`] + 1 applies.
    pub l0_stop: usize,
    /// Memory for cached blocks and rows, and for indexes and filters of open SSTables, bytes.
    pub cache_bytes: usize,
    /// SSTables and blob files that may be open at the same time; the others are opened when they
    /// are read. At startup and during reads up to 32 more are open for a moment.
    pub max_open_tables: usize,
    /// Maximum length of a key, bytes.
    pub max_key_bytes: usize,
    /// Maximum length of a value, bytes.
    pub max_value_bytes: usize,
    /// Rate at which the scrub reads SSTables to find damage, bytes per second; zero: off. Damage
    /// found by reads and compactions is quarantined in any case.
    pub scrub_bytes_per_second: u64,
    /// Pause before each pass of the scrub.
    pub scrub_pause: Duration,
    /// How long a compaction retries an unreadable block before its keys are quarantined. Only 1/5
    /// of it while compaction debt delays commits.
    pub unreadable_timeout: Duration,
    /// Pause before a failed write to the disk is retried. After a `StorageFull` error the engine
    /// accepts only deletes until a retry succeeds.
    pub full_probe_interval: Duration,
    /// Size of the WAL above which the keyspace that needs the oldest segment is flushed, bytes; at
    /// least four segments.
    pub max_wal_bytes: u64,
    /// Time to live of new entries that have no expiry of their own; `None`: unlimited.
    pub default_ttl: Option<Duration>,
    /// Sync mode of writes that do not specify one.
    pub durability: SyncMode,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            memtable_bytes: 64 << 20,
            max_immutable_memtables: 2,
            min_ingested_bytes: 2 << 20,
            wal_segment_bytes: 32 << 20,
            reserve_segments: 3,
            sync_interval: Duration::from_millis(50),
            block_bytes: 4 << 10,
            index_block_entries: 256,
            compression: [Codec::None; LEVELS],
            blob_threshold: 16 << 10,
            filter_bits_per_key: 10,
            filter_prefix_bytes: 0,
            compaction: CompactionPolicy::leveled(),
            l0_slowdown: 10,
            l0_stop: 12,
            cache_bytes: 256 << 20,
            max_open_tables: 768,
            max_key_bytes: (64 << 10) + 64,
            max_value_bytes: (16 << 20) + 4096,
            scrub_bytes_per_second: 2 << 20,
            scrub_pause: Duration::from_secs(3600),
            unreadable_timeout: Duration::from_secs(600),
            full_probe_interval: Duration::from_secs(1),
            max_wal_bytes: 512 << 20,
            default_ttl: None,
            durability: SyncMode::Durable,
        }
    }
}

impl Options {
    /// Options for tests: small sizes, so that flushes, compactions and segment changes happen
    /// early.
    pub fn tiny() -> Self {
        Options {
            memtable_bytes: 32 << 10,
            min_ingested_bytes: 1 << 10,
            wal_segment_bytes: 64 << 10,
            reserve_segments: 0,
            compaction: Self::tiny_policy("leveled(fanout=4)"),
            cache_bytes: 128 << 10,
            max_key_bytes: 4 << 10,
            max_value_bytes: 16 << 10,
            max_wal_bytes: 512 << 10,
            ..Options::default()
        }
    }

    /// Compaction policy for tests, with the sizes of [`Options::tiny`]. Panics if `text` is
    /// invalid.
    pub fn tiny_policy(text: &str) -> CompactionPolicy {
        match text.parse::<CompactionPolicy>() {
            Ok(policy) => policy.sized(128 << 10, 32 << 10),
            Err(what) => panic!("{text}: {what}"),
        }
    }

    /// Maximum size of an encoded write batch: four entries of maximum size.
    pub fn max_batch_bytes(&self) -> usize {
        (self.max_key_bytes + self.max_value_bytes) * 4
    }

    /// Runs in level 0 from the first write delay to the write stall.
    pub(crate) fn l0_delay_runs(&self) -> usize {
        self.l0_stop.saturating_sub(self.l0_slowdown).max(1)
    }

    /// Checks all ranges. The error names the field and its valid range.
    pub fn validate(&self) -> Result<(), String> {
        if !self.wal_segment_bytes.is_multiple_of(4096) || self.wal_segment_bytes < 16 << 10 {
            return Err(format!(
                "wal_segment_bytes is {}, use a multiple of 4096 of at least 16384",
                self.wal_segment_bytes
            ));
        }
        self.compaction.validate()?;
        if self.l0_slowdown == 0 {
            return Err("l0_slowdown is 0, use at least 1".into());
        }
        if self.max_wal_bytes / 4 < self.wal_segment_bytes {
            return Err(format!(
                "max_wal_bytes is {}, use at least four times wal_segment_bytes",
                self.max_wal_bytes
            ));
        }
        if self.block_bytes < 512 || self.block_bytes > 1 << 20 {
            return Err(format!("block_bytes is {}, use 512 to 1048576", self.block_bytes));
        }
        if self.filter_prefix_bytes > MAX_FILTER_PREFIX_BYTES {
            return Err(format!(
                "filter_prefix_bytes is {}, use 0 (off) to {MAX_FILTER_PREFIX_BYTES}",
                self.filter_prefix_bytes
            ));
        }
        if self.index_block_entries == 0 {
            return Err("index_block_entries is 0, use at least 1".into());
        }
        if self.max_open_tables == 0 {
            return Err("max_open_tables is 0, use at least 1".into());
        }
        if self.memtable_bytes == 0 || self.max_immutable_memtables == 0 {
            return Err(format!(
                "memtable_bytes is {} and max_immutable_memtables is {}, use at least 1 for both",
                self.memtable_bytes, self.max_immutable_memtables
            ));
        }
        Ok(())
    }
}
