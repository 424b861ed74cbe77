//! The disks and the memory of the simulated nodes.

use std::num::NonZeroU64;
use std::ops::RangeInclusive;

use coronet_lsm::{CompactionPolicy, Options};
use coronet_sim::{Disk, Latency};
use coronet_sim_cluster::service_times::DiskTimes;

/// As at the defaults, a run in level 1 has the size of this many memtables.
const MEMTABLES_PER_RUN: u64 = 4;
/// With smaller SSTables, compactions would spend most of their time waiting for syncs.
const MIN_TABLE_BYTES: u64 = 512 << 10;
const WAL_SEGMENT_BYTES: RangeInclusive<u64> = 512 << 10..=2 << 20;

#[derive(Clone, Copy, Default)]
pub struct Storage {
    pub times: DiskTimes,
    /// Bytes per second of each node's disk.
    pub bandwidth: Option<NonZeroU64>,
    /// Of each data core, like the next.
    pub cache_bytes: Option<usize>,
    /// Makes each tree a scale model of one with the default memtable and policy.
    pub memtable_bytes: Option<usize>,
}

impl Storage {
    /// An SSD that reads in 80 µs, writes in 40 and syncs in 200; one operation in 1000 takes ten
    /// times as long.
    pub(super) fn set_up(&self, disk: &Disk) {
        disk.set_latency(Latency { slow: 1_000, slow_factor: 10, ..Latency::default() });
        disk.set_bandwidth(self.bandwidth);
        if self.memtable_bytes.is_some() {
            disk.pack_tables();
        }
    }

    /// Smaller than the defaults, because the simulated disks of all nodes are in one memory.
    pub(super) fn to_engine_options(self) -> Options {
        let mut options = Options {
            memtable_bytes: 16 << 20,
            wal_segment_bytes: *WAL_SEGMENT_BYTES.end(),
            max_wal_bytes: 32 << 20,
            reserve_segments: 0,
            ..Options::default()
        };
        options.cache_bytes = self.cache_bytes.unwrap_or(options.cache_bytes);
        if let Some(bytes) = self.memtable_bytes {
            options.memtable_bytes = bytes;
            let bytes = bytes as u64;
            options.compaction = CompactionPolicy::bounded()
                .sized(MEMTABLES_PER_RUN * bytes, bytes.max(MIN_TABLE_BYTES));
            let (min, max) = WAL_SEGMENT_BYTES.into_inner();
            options.wal_segment_bytes = bytes.next_power_of_two().clamp(min, max);
            options.max_wal_bytes =
                (8 * bytes).clamp(4 * options.wal_segment_bytes, options.max_wal_bytes);
        }
        options
    }
}
