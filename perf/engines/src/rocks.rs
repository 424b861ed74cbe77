//! RocksDB with direct I/O and without compression. Settings that need not be equal have their
//! defaults.

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamilyDescriptor, DB, DBCompressionType,
    DEFAULT_COLUMN_FAMILY_NAME, LogLevel, Options, ReadOptions, WaitForCompactOptions,
};

use crate::BenchError;
use crate::keys::KEY_BYTES;
use crate::peer::Peer;
use crate::spec::{Job, Subject};

/// All three engines use filters of 10 bits per key.
const FILTER_BITS_PER_KEY: f64 = 10.0;

// Links the system's liburing ahead of the version 2.0 that glommio bundles. RocksDB is compiled
// with the system's headers and reads fields that 2.0 does not set, so its MultiGet would spin.
#[allow(unsafe_code)]
#[link(name = "liburing.so.2", modifiers = "+verbatim")]
// SAFETY: the block declares nothing.
unsafe extern "C" {}

pub struct Rocks {
    db: DB,
    has_async_io: bool,
}

impl Rocks {
    pub fn open(job: &Job) -> Result<Self, BenchError> {
        let options = build_options(job);
        // The batched MultiGet needs a handle of the column family.
        let family = ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options.clone());
        let db = DB::open_cf_descriptors(&options, &job.dir, [family])?;
        let has_async_io = job.subject == Subject::RocksdbAsync;
        Ok(Rocks { db, has_async_io })
    }

    fn build_read_options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_async_io(self.has_async_io);
        options
    }

    fn read_property(&self, property: &str) -> u64 {
        self.db.property_int_value(property).ok().flatten().unwrap_or(0)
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
        Ok(self.db.get_pinned(key)?.is_some())
    }

    fn multi_get(&self, keys: &[[u8; KEY_BYTES]]) -> Result<usize, BenchError> {
        let family = self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME).ok_or("no column family")?;
        let options = self.build_read_options();
        let values = self.db.batched_multi_get_cf_opt(family, keys, false, &options);
        values.into_iter().map(|value| Ok(usize::from(value?.is_some()))).sum()
    }

    fn put(&self, key: &[u8; KEY_BYTES], value: &[u8]) -> Result<(), BenchError> {
        Ok(self.db.put(key, value)?)
    }

    fn scan(&self, from: &[u8; KEY_BYTES], steps: usize) -> Result<usize, BenchError> {
        let mut entries = self.db.raw_iterator_opt(self.build_read_options());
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
        Ok(self.db.flush_wal(true)?)
    }

    fn settle(&self) -> Result<(), BenchError> {
        self.db.flush()?;
        Ok(self.db.wait_for_compact(&WaitForCompactOptions::default())?)
    }

    fn format_notes(&self) -> Vec<String> {
        vec![format!(
            "index and filters outside the cache {:.1} MiB",
            self.read_property("rocksdb.estimate-table-readers-mem") as f64 / f64::from(1 << 20)
        )]
    }
}
