//! RocksDB with direct I/O and without compression. Settings that need not be equal have their
//! defaults.

use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, LogLevel, Options, WaitForCompactOptions,
};

use crate::BenchError;
use crate::keys::KEY_BYTES;
use crate::peer::Peer;
use crate::spec::Job;

/// All three engines use filters of 10 bits per key.
const FILTER_BITS_PER_KEY: f64 = 10.0;

pub struct Rocks(DB);

impl Rocks {
    pub fn open(job: &Job) -> Result<Self, BenchError> {
        Ok(Rocks(DB::open(&build_options(job), &job.dir)?))
    }

    fn read_property(&self, property: &str) -> u64 {
        self.0.property_int_value(property).ok().flatten().unwrap_or(0)
    }
}

fn build_options(job: &Job) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(&Cache::new_hyper_clock_cache(job.cache_bytes(), 0));
    table.set_bloom_filter(FILTER_BITS_PER_KEY, false);
    let mut options = Options::default();
    options.create_if_missing(true);
    options.set_block_based_table_factory(&table);
    options.set_use_direct_reads(true);
    options.set_use_direct_io_for_flush_and_compaction(true);
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(job.sizes.memtable_bytes);
    options.set_max_write_buffer_number(3);
    options.set_max_bytes_for_level_base(job.sizes.level1_bytes());
    options.set_target_file_size_base(job.sizes.memtable_bytes as u64);
    options.set_max_background_jobs(2);
    options.set_stats_dump_period_sec(0);
    options.set_log_level(LogLevel::Warn);
    options
}

impl Peer for Rocks {
    fn get(&self, key: &[u8; KEY_BYTES]) -> Result<bool, BenchError> {
        Ok(self.0.get_pinned(key)?.is_some())
    }

    fn put(&self, key: &[u8; KEY_BYTES], value: &[u8]) -> Result<(), BenchError> {
        Ok(self.0.put(key, value)?)
    }

    fn scan(&self, from: &[u8; KEY_BYTES], steps: usize) -> Result<usize, BenchError> {
        let mut entries = self.0.raw_iterator();
        entries.seek(from);
        let mut found = 0;
        while found < steps && entries.item().is_some() {
            found += 1;
            entries.next();
        }
        entries.status()?;
        Ok(found)
    }

    fn sync(&self) -> Result<(), BenchError> {
        Ok(self.0.flush_wal(true)?)
    }

    fn settle(&self) -> Result<(), BenchError> {
        self.0.flush()?;
        Ok(self.0.wait_for_compact(&WaitForCompactOptions::default())?)
    }

    fn format_notes(&self) -> Vec<String> {
        vec![format!(
            "index and filters outside the cache {:.1} MiB",
            self.read_property("rocksdb.estimate-table-readers-mem") as f64 / f64::from(1 << 20)
        )]
    }
}
