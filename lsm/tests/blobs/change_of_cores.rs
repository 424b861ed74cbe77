//! Engines that share SSTables and blob files after a change of the number of cores.

use super::damage::{find_unreadable_keys, locate_value};
use super::*;

/// First key of the second engine; it shares an SSTable block with the key before it.
const SPLIT_KEY: u64 = 111;

/// Fills an engine and divides it at [`SPLIT_KEY`].
async fn split_engine(env: &SimEnv, options: &Options) -> [PathBuf; 2] {
    let engine = open_engine(env, options.clone()).await;
    fill_engine(env, &engine).await;
    engine.close().await.unwrap();
    let parts = ["/data/low", "/data/high"].map(PathBuf::from);
    for (dir, keys) in parts.iter().zip([0..SPLIT_KEY, SPLIT_KEY..KEYS]) {
        let range = ScanRange { start: make_key(keys.start), end: Some(make_key(keys.end)) };
        link_into(env, &[DIR.into()], dir, &range, options).await.unwrap();
    }
    parts
}

async fn join_engines(env: &SimEnv, parts: &[PathBuf]) -> &'static Path {
    let dir = Path::new("/data/all");
    link_into(env, parts, dir, &ScanRange::default(), &build_options()).await.unwrap();
    dir
}

#[test]
fn blobs_of_other_engines_do_not_count_as_garbage() {
    run_simulation(async |env| {
        let parts = split_engine(env, &build_options()).await;
        let all = join_engines(env, &parts).await;
        for (dir, keys) in
            [(&*parts[0], 0..SPLIT_KEY), (&parts[1], SPLIT_KEY..KEYS), (all, 0..KEYS)]
        {
            let engine = Engine::open(env.clone(), dir, build_options()).await.unwrap();
            engine.set_policy(build_options().compaction.sized(16 << 10, 64 << 10)).await.unwrap();
            flush_and_compact(env, &engine).await;
            let stats = engine.stats();
            assert_eq!(stats.blob_relocated_bytes, 0, "{dir:?}");
            assert_eq!(stats.blob_garbage_bytes, 0, "{dir:?}");
            let live_bytes = (keys.end - keys.start) * VALUE_BYTES as u64;
            assert!((live_bytes..live_bytes * 21 / 20).contains(&stats.blob_bytes));
            check_keys(&engine, keys).await;
        }
    });
}

#[test]
fn damage_in_one_half_of_a_block_spares_the_other_half_after_a_join() {
    for is_accepted in [false, true] {
        run_simulation(async |env| {
            // One SSTable, which no compaction rewrites before the join.
            let options =
                Options { memtable_bytes: 8 << 20, max_wal_bytes: 32 << 20, ..build_options() };
            let parts = split_engine(env, &options).await;
            let (path, offset) = locate_value(env, SPLIT_KEY - 1);
            env.disk().flip(&path, offset, 1).unwrap();
            let low = Engine::open(env.clone(), &parts[0], options.clone()).await.unwrap();
            low.get(&make_key(SPLIT_KEY - 1)).await.unwrap_err();
            env.sleep(Duration::from_secs(10)).await;
            if is_accepted {
                low.accept_loss().await.unwrap();
            }
            low.close().await.unwrap();

            let all = join_engines(env, &parts).await;
            let engine = Engine::open(env.clone(), all, options).await.unwrap();
            for n in [0, KEYS - 1] {
                put_entry(env, &engine, &make_key(n), &make_value(n, VALUE_BYTES)).await;
            }
            flush_and_compact(env, &engine).await;
            assert!(engine.stats().compactions > 0);
            assert_eq!(find_unreadable_keys(&engine, SPLIT_KEY..KEYS).await, [0; 0]);
            assert_eq!(
                engine.get(&make_key(SPLIT_KEY - 1)).await.ok(),
                is_accepted.then_some(None)
            );
        });
    }
}
