//! Fields under their names in release 57a38a05.

use crate::inspect::{ManifestReport, WalReport};
use crate::{EngineStats, Options};
use coronet_probe::alias_fields;
use std::time::Duration;

alias_fields!(EngineStats {
    logical_bytes => user_bytes: u64,
    log_batches => wal_writes: u64,
    log_bytes => wal_bytes: u64,
    log_fill_bytes => wal_preallocated_bytes: u64,
    log_syncs => wal_syncs: u64,
    log_segments => wal_segments: u64,
    delayed_micros => write_delay_micros: u64,
    stalled_micros => write_stall_micros: u64,
    paced_micros => compaction_paced_micros: u64,
    paced_bytes_per_second => compaction_limit_bytes_per_second: u64,
    frozen_memtables => immutable_memtables: u64,
    gets_from_rows => row_cache_hits: u64,
    cache_row_bytes => row_cache_bytes: u64,
    bottom_bytes => last_level_bytes: u64,
    scrub_left_bytes => scrub_remaining_bytes: u64,
    refused_tables => unreadable_tables: u64,
    refused_blocks => unreadable_blocks_quarantined: u64,
    lost_ranges => quarantined_ranges: u64,
    trash_files => obsolete_files: u64,
});

alias_fields!(Options {
    max_frozen => max_immutable_memtables: usize,
    log_segment_bytes => wal_segment_bytes: u64,
    unreadable_patience => unreadable_timeout: Duration,
    log_bytes => max_wal_bytes: u64,
});

alias_fields!(WalReport {
    torn_tail => has_torn_tail: bool,
});

alias_fields!(ManifestReport {
    log_floor => wal_floor: u64,
    lost_ranges => quarantined_ranges: u64,
    unfinished => is_unfinished: bool,
    torn_tail => has_torn_tail: bool,
});
