//! fjall. It has no direct I/O, so the page cache serves reads that miss its own cache.

use std::sync::Arc;
use std::time::Duration;

use fjall::compaction::Leveled;
use fjall::config::{BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use crate::BenchError;
use crate::keys::KEY_BYTES;
use crate::peer::Peer;
use crate::spec::Job;

/// fjall has no call that waits for compactions, so the benchmark polls until it has seen no flush
/// and no compaction for 200 ms.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MIN_IDLE_POLLS: u32 = 10;

pub struct Fjall {
    database: Database,
    keys: Keyspace,
}

impl Fjall {
    pub fn open(job: &Job) -> Result<Self, BenchError> {
        let sizes = &job.sizes;
        let filter = FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0));
        let tables = Leveled::default()
            .with_table_target_size(sizes.memtable_bytes as u64)
            .with_l0_threshold(4)
            .with_level_ratio_policy(vec![10.0]);
        let options = KeyspaceCreateOptions::default()
            .max_memtable_size(sizes.memtable_bytes as u64)
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
            .filter_policy(FilterPolicy::all(filter))
            .compaction_strategy(Arc::new(tables));
        let database = Database::builder(&job.dir)
            .cache_size(job.cache_bytes() as u64)
            .journal_compression(CompressionType::None)
            .worker_threads(2)
            .open()?;
        let keys = database.keyspace("keys", || options)?;
        Ok(Fjall { database, keys })
    }
}

impl Peer for Fjall {
    fn get(&self, key: &[u8; KEY_BYTES]) -> Result<bool, BenchError> {
        Ok(self.keys.get(key)?.is_some())
    }

    fn put(&self, key: &[u8; KEY_BYTES], value: &[u8]) -> Result<(), BenchError> {
        Ok(self.keys.insert(key, value)?)
    }

    fn scan(&self, from: &[u8; KEY_BYTES], steps: usize) -> Result<usize, BenchError> {
        let mut found = 0;
        for entry in self.keys.range(from.as_slice()..).take(steps) {
            entry.into_inner()?;
            found += 1;
        }
        Ok(found)
    }

    fn sync(&self) -> Result<(), BenchError> {
        Ok(self.database.persist(PersistMode::SyncData)?)
    }

    fn settle(&self) -> Result<(), BenchError> {
        self.keys.rotate_memtable_and_wait()?;
        let mut idle_polls = 0;
        while idle_polls < MIN_IDLE_POLLS {
            let is_busy =
                self.database.outstanding_flushes() > 0 || self.database.active_compactions() > 0;
            idle_polls = if is_busy { 0 } else { idle_polls + 1 };
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn format_notes(&self) -> Vec<String> {
        vec![format!(
            "{} SSTables, {} of them in level 0",
            self.keys.table_count(),
            self.keys.l0_table_count()
        )]
    }
}
