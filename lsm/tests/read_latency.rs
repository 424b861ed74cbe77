//! Point reads share a disk of limited bandwidth with flushes and compactions. Times are virtual.

use crate::engine_support::{make_key, open_engine, write_batch};
use coronet_lsm::env::Env;
use coronet_lsm::{CompactionPolicy, Options, WriteBatch};
use coronet_sim::{Latency, Sim};
use std::num::NonZeroU64;
use std::time::Duration;

/// With more, a compaction can last until writers are under pressure, and its operations then grow.
const KEYS: u64 = 18_000;
const BATCH_ENTRIES: u64 = 16;

/// The writes of about 20 MB/s are a burst, so level 0 collects runs. One operation of 2 MiB would
/// delay a read by up to 4 ms. A get takes several reads if filters fail to exclude its key.
#[test]
fn read_waits_only_for_small_operations_while_writers_are_not_slowed() {
    let sim = Sim::new(1);
    sim.make_polls_instant();
    let env = sim.node_env("a");
    env.disk().set_latency(Latency { slow: 0, ..Latency::default() });
    env.disk().set_bandwidth(NonZeroU64::new(500_000_000));
    let mut rng = sim.rng();
    sim.block_on(async {
        let options = Options {
            memtable_bytes: 3 << 20,
            compaction: CompactionPolicy::bounded().sized(36 << 20, 8 << 20),
            max_wal_bytes: 32 << 20,
            cache_bytes: 1 << 20,
            ..Options::tiny()
        };
        let engine = open_engine(&env, options).await;
        let (mut longest, mut most_runs) = (Duration::ZERO, 0);
        for _ in 0..3 * KEYS / BATCH_ENTRIES {
            let mut batch = WriteBatch::new();
            (0..BATCH_ENTRIES).for_each(|_| batch.put(&make_key(rng.below(KEYS)), &[1; 1000]));
            write_batch(&env, &engine, &batch).await;
            for _ in 0..5 {
                let started_at = env.now();
                engine.get(&make_key(rng.below(KEYS))).await.unwrap();
                // Until then a flush may have begun without reads from the disk.
                if most_runs >= 4 {
                    longest = longest.max(env.now().since(started_at));
                }
            }
            most_runs = most_runs.max(engine.stats().level_runs[0]);
        }
        let stats = engine.stats();
        assert!(most_runs >= 8 && stats.compactions >= 2, "{most_runs}, {}", stats.compactions);
        assert_eq!(stats.write_delay_micros, 0);
        assert!(longest < Duration::from_micros(1500), "{longest:?}");
    });
}
