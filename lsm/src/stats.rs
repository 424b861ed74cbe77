//! Statistics of the engine.

use crate::histogram::Histogram;
use std::cell::{Cell, RefCell};

/// Number of levels of a tree, including level 0.
pub const LEVELS: usize = 7;

/// Declares the scalar statistics once for the struct, the sum and the list of names.
macro_rules! stats {
    ($($(#[doc = $doc:literal])* $name:ident,)*) => {
        /// Statistics of an engine: counters since it was opened, and current values where stated.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
        pub struct EngineStats {
            $($(#[doc = $doc])* pub $name: u64,)*
            /// SSTables per level; current.
            pub level_tables: [u64; LEVELS],
            /// Bytes of SSTables and their blobs per level; current.
            pub level_bytes: [u64; LEVELS],
            /// Sorted runs per level; current.
            pub level_runs: [u64; LEVELS],
            /// Time from the first write of a commit group to its commit; one value per group.
            pub commit_latency: Histogram,
            /// Latency of point reads that read from the disk.
            pub read_latency: Histogram,
            /// Latency of multi-gets that read from the disk.
            pub multi_get_latency: Histogram,
            /// Time from the start of a scan to its first entry.
            pub scan_latency: Histogram,
            /// Bytes written to SSTables of a level by flushes and compactions.
            pub level_written_bytes: [u64; LEVELS],
            /// Bytes of SSTables of a level read by compactions.
            pub level_read_bytes: [u64; LEVELS],
            /// SSTables of a level probed by point reads.
            pub level_probes: [u64; LEVELS],
            /// SSTables of a level that point reads skipped thanks to the filter.
            pub level_filter_skips: [u64; LEVELS],
        }

        impl EngineStats {
            /// The documentation of each of [`Self::fields`]. A gauge's text ends with "current".
            pub const DOCS: &[&str] = &[$(concat!($($doc),*),)*];

            /// The scalar statistics with their names, in a fixed order.
            pub fn fields(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }

            /// Adds the statistics of another engine.
            pub fn add(&mut self, other: &EngineStats) {
                $(self.$name += other.$name;)*
                self.commit_latency.add(&other.commit_latency);
                self.read_latency.add(&other.read_latency);
                self.multi_get_latency.add(&other.multi_get_latency);
                self.scan_latency.add(&other.scan_latency);
                add_levels(&mut self.level_tables, &other.level_tables);
                add_levels(&mut self.level_bytes, &other.level_bytes);
                add_levels(&mut self.level_runs, &other.level_runs);
                add_levels(&mut self.level_written_bytes, &other.level_written_bytes);
                add_levels(&mut self.level_read_bytes, &other.level_read_bytes);
                add_levels(&mut self.level_probes, &other.level_probes);
                add_levels(&mut self.level_filter_skips, &other.level_filter_skips);
            }
        }
    };
}

stats! {
    /// Write batches applied.
    writes,
    /// Puts and deletes applied.
    entries_written,
    /// Bytes of keys and values applied.
    user_bytes,
    /// Writes refused as busy.
    writes_busy,
    /// Writes refused because the disk was full.
    writes_disk_full,
    /// Commit groups written to the WAL.
    wal_writes,
    /// Bytes written to the WAL, including padding.
    wal_bytes,
    /// Bytes of zeros written to prepare WAL segments.
    wal_preallocated_bytes,
    /// Syncs of the WAL.
    wal_syncs,
    /// WAL segments that hold data; current.
    wal_segments,
    /// Total write delay, microseconds: commits were slowed so that flush and compaction keep up.
    write_delay_micros,
    /// Total write stall, microseconds: commits ran at the minimum rate because memory or level 0
    /// was full.
    write_stall_micros,
    /// Bytes of WAL replayed at opening.
    replayed_bytes,
    /// Entries replayed at opening.
    replayed_entries,
    /// Torn tails found at opening: incomplete WAL batches that were never acknowledged.
    torn_tails,
    /// Bytes in the torn tails found at opening.
    torn_tail_bytes,
    /// Memtables flushed.
    flushes,
    /// Bytes of SSTables and blob files written by flushes and ingestions.
    flush_bytes,
    /// SSTables written by ingestions.
    ingested_tables,
    /// Finished compactions that rewrote SSTables.
    compactions,
    /// Compaction steps, each of which writes at most one SSTable and trims the inputs accordingly.
    compaction_steps,
    /// SSTables deleted without compaction: by the size limit of FIFO, or because all of
    /// their entries had expired.
    tables_dropped,
    /// Estimate of the bytes that compactions have left to write; current.
    compaction_debt_bytes,
    /// SSTables moved down a level without a rewrite.
    trivial_moves,
    /// Bytes of SSTables and blobs read by compactions.
    compaction_read_bytes,
    /// Bytes of SSTables and blob files written by compactions.
    compaction_write_bytes,
    /// Entries that compactions dropped as shadowed, deleted or filtered.
    compaction_dropped,
    /// Failed flushes, compactions and manifest changes; all are retried.
    background_errors,
    /// Version edits written to the manifest.
    manifest_edits,
    /// Rewrites of the manifest.
    manifest_rewrites,
    /// Bytes written to manifests, including padding.
    manifest_bytes,
    /// Total time that compactions paused to protect foreground latency, microseconds.
    compaction_paced_micros,
    /// Rate limit of compactions, bytes per second; zero: unlimited; current.
    compaction_limit_bytes_per_second,
    /// Bytes held by all memtables; current.
    memtable_bytes,
    /// Immutable memtables that wait for their flush; current.
    immutable_memtables,
    /// Bytes of flushed memtables kept for reuse; current.
    pooled_bytes,
    /// Point reads.
    gets,
    /// Point reads served without I/O.
    gets_cached,
    /// Point reads served from the row cache.
    row_cache_hits,
    /// SSTables that point reads skipped thanks to the filter.
    filter_skips,
    /// SSTables probed by point reads.
    table_probes,
    /// Scans started.
    scans,
    /// SSTables that scans skipped because the filter excludes the common prefix of their range.
    scan_filter_skips,
    /// SSTables that scans read because the filter admits the common prefix of their range.
    scan_filter_probes,
    /// Block lookups that hit the cache.
    cache_hits,
    /// Block lookups that missed the cache.
    cache_misses,
    /// Bytes of cached blocks and rows; current.
    cache_bytes,
    /// Bytes of cached rows; current.
    row_cache_bytes,
    /// Budget of blocks and rows, bytes: what indexes and filters leave; current.
    cache_budget_bytes,
    /// Bytes of indexes and filters in memory; current.
    table_memory_bytes,
    /// Index blocks and filter blocks that reads had to load.
    metadata_misses,
    /// Bytes read from the device by point reads and for the first blocks of scans.
    block_read_bytes,
    /// Bytes that scans read ahead from the device.
    scan_read_bytes,
    /// Bytes of all SSTables and blob files; current.
    table_bytes,
    /// Blob files; current.
    blob_files,
    /// Bytes in blob files; current.
    blob_bytes,
    /// Bytes in blob files that no SSTable refers to; current.
    blob_garbage_bytes,
    /// Bytes written to blob files by flushes and compactions.
    blob_write_bytes,
    /// Bytes of blobs that compactions moved to a new file.
    blob_relocated_bytes,
    /// Bytes in the last level that has SSTables, summed over keyspaces; current.
    last_level_bytes,
    /// Complete passes of the scrub, each over all SSTables of a keyspace.
    scrub_passes,
    /// SSTables checked by the scrub.
    scrub_tables,
    /// Bytes of data blocks read by the scrub.
    scrub_bytes,
    /// Bytes of data blocks left in the current pass of the scrub; current.
    scrub_remaining_bytes,
    /// Damaged blocks found by scrub, reads and compactions.
    damaged_blocks,
    /// SSTables found unreadable as a whole at opening.
    damaged_tables,
    /// Damaged or unreadable blocks that were intact when read again.
    damage_not_confirmed,
    /// Blocks that the scrub could not read in two attempts. Counted again in every pass.
    unreadable_blocks,
    /// SSTables that compactions skip because of an unreadable block; current.
    unreadable_tables,
    /// Unreadable blocks whose keys were quarantined after [`crate::Options::unreadable_timeout`].
    unreadable_blocks_quarantined,
    /// SSTables rewritten because index, filter or footer were damaged.
    rewritten_tables,
    /// Quarantined key ranges, whose reads fail; current.
    quarantined_ranges,
    /// Bytes of the data blocks of all SSTables before compression; current.
    block_raw_bytes,
    /// Bytes of the data blocks of all SSTables on disk; current.
    block_disk_bytes,
    /// Obsolete files waiting for deletion; current.
    obsolete_files,
}

impl EngineStats {
    /// Bytes written to the device by WAL, flushes, compactions and manifest.
    pub fn device_bytes(&self) -> u64 {
        let wal = self.wal_bytes + self.wal_preallocated_bytes;
        wal + self.flush_bytes + self.compaction_write_bytes + self.manifest_bytes
    }

    /// Bytes read from the device by point reads, scans, compactions and scrub.
    pub fn device_read_bytes(&self) -> u64 {
        let foreground = self.block_read_bytes + self.scan_read_bytes;
        foreground + self.compaction_read_bytes + self.scrub_bytes
    }

    /// Share of block lookups that hit the cache.
    pub fn cache_hit_rate(&self) -> f64 {
        compute_ratio(self.cache_hits, self.cache_hits + self.cache_misses)
    }

    /// Share of SSTables that the filter excluded from point reads, of those whose range includes
    /// the key.
    pub fn filter_skip_rate(&self) -> f64 {
        compute_ratio(self.filter_skips, self.filter_skips + self.table_probes)
    }

    /// Share of SSTables that the filter excluded from scans, of those whose filter was checked.
    pub fn scan_filter_skip_rate(&self) -> f64 {
        compute_ratio(self.scan_filter_skips, self.scan_filter_skips + self.scan_filter_probes)
    }

    /// Size of all data blocks before compression relative to their size on disk; 1 without any.
    pub fn compression_ratio(&self) -> f64 {
        match self.block_disk_bytes {
            0 => 1.0,
            disk => self.block_raw_bytes as f64 / disk as f64,
        }
    }
}

fn add_levels(ours: &mut [u64; LEVELS], theirs: &[u64; LEVELS]) {
    ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours += theirs);
}

fn compute_ratio(part: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

/// SSTables probed and skipped by point reads, per level. Kept outside [`Counters`], so that a read
/// touches few cache lines.
#[derive(Debug, Clone, Default)]
pub(crate) struct ProbeCounters {
    probes: [Cell<u64>; LEVELS],
    skips: [Cell<u64>; LEVELS],
}

impl ProbeCounters {
    pub fn record_probe(&self, level: usize) {
        self.probes[level].set(self.probes[level].get() + 1);
    }

    pub fn record_filter_skip(&self, level: usize) {
        self.skips[level].set(self.skips[level].get() + 1);
    }

    pub fn record_filter_skips(&self, by_level: [u32; LEVELS]) {
        for (total, count) in self.skips.iter().zip(by_level) {
            total.set(total.get() + u64::from(count));
        }
    }

    pub fn reset_to(&self, earlier: &ProbeCounters) {
        for level in 0..LEVELS {
            self.probes[level].set(earlier.probes[level].get());
            self.skips[level].set(earlier.skips[level].get());
        }
    }

    pub fn write_to(&self, stats: &mut EngineStats) {
        stats.level_probes = self.probes.each_ref().map(Cell::get);
        stats.level_filter_skips = self.skips.each_ref().map(Cell::get);
        stats.table_probes = stats.level_probes.iter().sum();
        stats.filter_skips = stats.level_filter_skips.iter().sum();
    }
}

/// Statistics shared by the parts of an engine.
#[derive(Debug, Default)]
pub(crate) struct Counters(RefCell<EngineStats>);

impl Counters {
    /// `change` must not call `update` itself.
    pub fn update(&self, change: impl FnOnce(&mut EngineStats)) {
        change(&mut self.0.borrow_mut());
    }

    pub fn snapshot(&self) -> EngineStats {
        *self.0.borrow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_bytes_and_rates_follow_from_the_counters() {
        let stats = EngineStats {
            wal_bytes: 110,
            flush_bytes: 100,
            compaction_write_bytes: 280,
            manifest_bytes: 10,
            table_probes: 15,
            filter_skips: 45,
            scan_filter_skips: 3,
            scan_filter_probes: 1,
            ..EngineStats::default()
        };
        assert_eq!(EngineStats::default().filter_skip_rate(), 0.0);
        assert_eq!(stats.device_bytes(), 500);
        assert_eq!(stats.filter_skip_rate(), 0.75);
        assert_eq!(stats.scan_filter_skip_rate(), 0.75);
    }

    #[test]
    fn fields_and_sums_cover_every_counter() {
        let mut total = EngineStats { writes: 1, obsolete_files: 5, ..EngineStats::default() };
        total.level_bytes[2] = 7;
        let copy = total;
        total.add(&copy);
        assert_eq!(total.fields().find(|(name, _)| *name == "writes"), Some(("writes", 2)));
        assert_eq!(total.fields().last(), Some(("obsolete_files", 10)));
        assert_eq!(total.level_bytes[2], 14);
    }
}
