//! Engines, workloads and sizes.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// An engine, or one of its settings, as the report lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    /// Coronet's engine, leveled.
    Coronet,
    /// RocksDB, leveled.
    Rocksdb,
    /// RocksDB with `async_io`, for multi-gets and scans; reads the data of `rocksdb`.
    RocksdbAsync,
    /// fjall, leveled.
    Fjall,
    /// Coronet's engine, tiered with the same fan-out; only where tiered and leveled are compared.
    CoronetTiered,
}

impl Subject {
    fn is_built_in(self) -> bool {
        cfg!(feature = "rocksdb") || !matches!(self, Subject::Rocksdb | Subject::RocksdbAsync)
    }

    pub fn name(self) -> &'static str {
        match self {
            Subject::Coronet => "coronet",
            Subject::Rocksdb => "rocksdb",
            Subject::RocksdbAsync => "rocksdb-async",
            Subject::Fjall => "fjall",
            Subject::CoronetTiered => "coronet-tiered",
        }
    }
}

/// In the order in which they run on a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[value(rename_all = "lower")]
pub enum Workload {
    /// All keys in order, into a separate directory.
    FillSeq,
    /// All keys, shuffled, into an empty directory: the data of the following workloads.
    FillRandom,
    /// Overwrites random keys, as many as there are.
    Overwrite,
    /// Seek to a random key, then 10 steps.
    ShortScan,
    /// Random point reads, 32 in flight, with a cache for little more than indexes and filters:
    /// nearly every read goes to the disk.
    ColdRead32,
    /// Random point reads that miss the cache, one at a time.
    ColdRead1,
    /// Random point reads, one at a time.
    ReadRandom1,
    /// Random point reads, 32 in flight.
    ReadRandom32,
    /// One reader beside a writer of 5,000 writes per second.
    ReadWhileWriting,
    /// One reader beside a writer of 20,000 writes per second.
    ReadBesideBusy,
    /// Seek to a random key, then 50 steps.
    SeekRandom,
    /// Reads only, Zipf.
    YcsbC,
    /// 95 % reads, 5 % updates, Zipf.
    YcsbB,
    /// Half reads, half updates, Zipf.
    YcsbA,
    /// Half reads, half read-modify-writes, Zipf.
    YcsbF,
    /// 95 % reads of recent keys, 5 % inserts.
    YcsbD,
    /// 95 % scans of up to 100 entries, 5 % inserts, Zipf.
    YcsbE,
    /// Random point reads in calls of 32 keys; fjall reads them one by one.
    MultiGet32,
    /// `FillRandom` with memtables small enough for a tree of three or four levels, where tiered
    /// and leveled are compared; in a separate directory.
    DeepFill,
    /// `Overwrite` in the tree of `DeepFill`.
    DeepOverwrite,
    /// `ShortScan` in the tree of `DeepFill`.
    DeepScan,
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Workload::FillSeq => "fillseq",
            Workload::FillRandom => "fillrandom",
            Workload::Overwrite => "overwrite",
            Workload::ReadRandom1 => "readrandom, 1 in flight",
            Workload::ReadRandom32 => "readrandom, 32 in flight",
            Workload::MultiGet32 => "multiget of 32",
            Workload::ColdRead1 => "cold readrandom, 1 in flight",
            Workload::ColdRead32 => "cold readrandom, 32 in flight",
            Workload::SeekRandom => "seekrandom, 50 nexts",
            Workload::ShortScan => "seekrandom, 10 nexts",
            Workload::ReadWhileWriting => "readwhilewriting",
            Workload::ReadBesideBusy => "readwhilewriting, busy writer",
            Workload::YcsbA => "YCSB A",
            Workload::YcsbB => "YCSB B",
            Workload::YcsbC => "YCSB C",
            Workload::YcsbD => "YCSB D",
            Workload::YcsbE => "YCSB E",
            Workload::YcsbF => "YCSB F",
            Workload::DeepFill => "fillrandom, deep tree",
            Workload::DeepOverwrite => "overwrite, deep tree",
            Workload::DeepScan => "seekrandom, 10 nexts, deep tree",
        }
    }

    /// Whether the workload runs in a tree with three or four levels.
    pub fn is_deep(self) -> bool {
        matches!(self, Workload::DeepFill | Workload::DeepOverwrite | Workload::DeepScan)
    }

    /// Returns the workload with the same operations in a tree of normal depth.
    pub fn operations(self) -> Workload {
        match self {
            Workload::DeepFill => Workload::FillRandom,
            Workload::DeepOverwrite => Workload::Overwrite,
            Workload::DeepScan => Workload::ShortScan,
            workload => workload,
        }
    }

    /// Whether the workload ends after a number of operations instead of a time.
    pub fn is_fill(self) -> bool {
        use Workload::{FillRandom, FillSeq, Overwrite};
        matches!(self.operations(), FillSeq | FillRandom | Overwrite)
    }

    /// Whether the workload starts with an empty data directory.
    pub fn is_fresh(self) -> bool {
        matches!(self.operations(), Workload::FillSeq | Workload::FillRandom)
    }

    /// Whether the workload leaves data to flush and compact.
    pub fn has_writes(self) -> bool {
        use Workload::{YcsbA, YcsbB, YcsbD, YcsbE, YcsbF};
        self.is_fill() || self.has_writer() || matches!(self, YcsbA | YcsbB | YcsbD | YcsbE | YcsbF)
    }

    /// Whether a separate client writes at a fixed rate.
    pub fn has_writer(self) -> bool {
        matches!(self, Workload::ReadWhileWriting | Workload::ReadBesideBusy)
    }

    /// Number of runs, of which the report shows the median. Workloads that have a target and
    /// depend on the disk run three times.
    pub fn rounds(self) -> usize {
        if matches!(self, Workload::ColdRead32 | Workload::MultiGet32) || self.has_writer() {
            3
        } else {
            1
        }
    }

    /// Whether the cache has no room for data blocks.
    pub fn is_cold(self) -> bool {
        matches!(self, Workload::ColdRead1 | Workload::ColdRead32)
    }

    pub fn can_run_on(self, subject: Subject) -> bool {
        match subject {
            Subject::CoronetTiered => self.is_deep(),
            Subject::Fjall | Subject::Rocksdb if self.is_deep() => false,
            Subject::RocksdbAsync => {
                matches!(self, Workload::MultiGet32 | Workload::SeekRandom | Workload::ShortScan)
            }
            _ => true,
        }
    }

    /// Operations in flight: tasks in Coronet, threads in the other engines.
    fn clients(self, subject: Subject, value_bytes: usize) -> usize {
        use Workload::{ColdRead1, ColdRead32, MultiGet32, ReadRandom1, ReadRandom32};
        use Workload::{SeekRandom, ShortScan};
        match self.operations() {
            // A commit of Coronet waits for a direct write, so it needs concurrent writes; the
            // others copy into the page cache, and one thread is fastest. The numbers were
            // measured: with fewer clients WAL writes are smaller, with more their data does not
            // fit into the CPU caches.
            Workload::FillSeq | Workload::FillRandom | Workload::Overwrite => match subject {
                Subject::Coronet | Subject::CoronetTiered if value_bytes < 512 => 256,
                Subject::Coronet | Subject::CoronetTiered => 128,
                Subject::Rocksdb | Subject::RocksdbAsync | Subject::Fjall => 1,
            },
            ReadRandom1 | ColdRead1 | SeekRandom | ShortScan => 1,
            MultiGet32 => 1,
            workload if workload.has_writer() => 1,
            ReadRandom32 | ColdRead32 => 32,
            _ => 8,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Sizes {
    /// Number of keys, a power of two.
    pub keys: u64,
    pub value_bytes: usize,
    pub cache_bytes: usize,
    /// Size of one memtable; up to three exist.
    pub memtable_bytes: usize,
    /// Duration of workloads that are not fills; some run twice as long.
    pub seconds: f64,
    /// Maximum duration of a fill.
    pub fill_seconds: f64,
    /// Additional seconds for opening the data and settling, after which the process is killed.
    pub grace: f64,
    /// Seconds before the measurement in which operations are not recorded.
    pub warm_up: f64,
    /// Writes per second of the separate writer in `ReadWhileWriting`.
    pub write_rate: u64,
}

impl Sizes {
    pub fn new(value_bytes: usize, quick: bool) -> Self {
        let large = value_bytes >= 512;
        let keys = match (large, quick) {
            (true, true) => 1 << 18,
            (true, false) => 1 << 22,
            (false, true) => 1 << 20,
            (false, false) => 1 << 24,
        };
        let data = keys as usize * (value_bytes + crate::keys::KEY_BYTES);
        Sizes {
            keys,
            value_bytes,
            // Relative to the data, so that trees have the same number of levels in quick and full
            // runs.
            cache_bytes: data / 16,
            memtable_bytes: (data / 64).next_power_of_two().max(1 << 20),
            seconds: if quick { 2.0 } else { 20.0 },
            fill_seconds: if quick { 12.0 } else { 3600.0 },
            grace: if quick { 12.0 } else { 3600.0 },
            warm_up: if quick { 0.5 } else { 5.0 },
            write_rate: 5_000,
        }
    }

    /// Returns sizes for a deep tree: memtables and first level are an eighth of the normal size.
    pub fn with_deep_tree(self) -> Self {
        Sizes { memtable_bytes: (self.memtable_bytes / 8).max(512 << 10), ..self }
    }

    /// Size of the data set.
    pub fn live_bytes(&self) -> u64 {
        self.keys * self.entry_bytes()
    }

    /// Size of one key with its value.
    pub fn entry_bytes(&self) -> u64 {
        (self.value_bytes + crate::keys::KEY_BYTES) as u64
    }

    /// Size of a cache with room for indexes and filters, which Coronet stores in it, and little
    /// else. Without filters a read would probe every level. The estimate: 10 filter bits per key,
    /// an index entry of 40 bytes per 8 KiB of data, 50 % for obsolete entries, and twice that,
    /// because the filters of the last level may use only half of the cache.
    pub fn cold_cache_bytes(&self) -> usize {
        let index = self.live_bytes() / (8 << 10) * 40;
        let metadata = (self.keys * 10 / 8 + index) * 3 / 2;
        2 * metadata as usize
    }

    /// Target size of the first level in all engines.
    pub fn level1_bytes(&self) -> u64 {
        4 * self.memtable_bytes as u64
    }
}

/// The task of a child process, passed to it as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Job {
    pub subject: Subject,
    pub workload: Workload,
    pub sizes: Sizes,
    /// Data directory of the engine.
    pub dir: PathBuf,
    /// CPU on which all threads run.
    pub cpu: usize,
}

impl Job {
    pub fn cache_bytes(&self) -> usize {
        match self.workload {
            workload if workload.is_cold() => self.sizes.cold_cache_bytes(),
            _ => self.sizes.cache_bytes,
        }
    }

    pub fn clients(&self) -> usize {
        self.workload.clients(self.subject, self.sizes.value_bytes)
    }

    /// Writes per second of the separate writer.
    pub fn write_rate(&self) -> u64 {
        match self.workload {
            Workload::ReadBesideBusy => 4 * self.sizes.write_rate,
            _ => self.sizes.write_rate,
        }
    }

    /// Duration of the measurement; for a fill, the maximum.
    pub fn seconds(&self) -> Duration {
        use Workload::{ColdRead1, ReadRandom1, ReadRandom32, ShortScan};
        let seconds = match self.workload {
            workload if workload.is_fill() => self.sizes.fill_seconds,
            ReadRandom1 | ReadRandom32 | ColdRead1 | ShortScan => 2.0 * self.sizes.seconds,
            _ => self.sizes.seconds,
        };
        Duration::from_secs_f64(seconds)
    }

    /// Time after which the process is killed.
    pub fn limit(&self) -> Duration {
        self.seconds() + Duration::from_secs_f64(self.sizes.warm_up + self.sizes.grace)
    }

    /// Number of operations of a fill.
    pub fn planned_operations(&self) -> Option<u64> {
        self.workload.is_fill().then_some(self.sizes.keys)
    }
}

/// Returns the engines that this program was built with.
pub fn list_subjects() -> Vec<Subject> {
    Subject::value_variants().iter().copied().filter(|subject| subject.is_built_in()).collect()
}
