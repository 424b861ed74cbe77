//! A change of the number of data cores links the existing SSTables into new engines.

use super::*;
use crate::engine_support::simulate;

/// Keys of core `n` of `count`: the first byte, from 0 to 239, selects the core.
fn compute_core_range(n: u8, count: u8) -> ScanRange {
    let width = 240 / count;
    ScanRange { start: vec![n * width], end: Some(vec![(n + 1) * width]) }
}

fn make_core_path(generation: u32, n: u8) -> PathBuf {
    PathBuf::from(format!("/data/gen-{generation:06}/core-{n:03}"))
}

/// Writes to the engines of `count` cores; returns their contents.
async fn fill_engines(
    env: &SimEnv,
    generation: u32,
    count: u8,
    rng: &mut coronet_sim::Rng,
) -> Contents {
    let mut model = Contents::new();
    for n in 0..count {
        let dir = make_core_path(generation, n);
        let engine = Engine::open(env.clone(), &dir, Options::tiny()).await.unwrap();
        let range = compute_core_range(n, count);
        model.extend(scan_contents(&engine, range.clone()).await);
        let low = u64::from(range.start[0]);
        let high = u64::from(range.end.unwrap()[0]);
        for _ in 0..rng.range(0, 400) {
            let mut key = vec![rng.range(low, high - 1) as u8];
            key.extend_from_slice(format!("{:03}", rng.below(50)).as_bytes());
            let mut batch = WriteBatch::new();
            if rng.below(5) == 0 {
                batch.delete(&key);
                model.remove(&key);
            } else {
                let value = vec![rng.below(256) as u8; rng.below(600) as usize];
                batch.put(&key, &value);
                model.insert(key, value);
            }
            write_batch(env, &engine, &batch).await;
        }
        engine.flush().await.unwrap();
        engine.close().await.unwrap();
    }
    model
}

fn change_core_count(seed: u64) {
    let sim = Sim::new(seed);
    let mut env = sim.node_env("a");
    let mut rng = sim.rng();
    let mut count = rng.range(1, 4) as u8;
    for generation in 1..4 {
        let model = sim.block_on(fill_engines(&env, generation, count, &mut rng));
        let before = count;
        count = rng.range(1, 4) as u8;
        let sources: Vec<PathBuf> = (0..before).map(|n| make_core_path(generation, n)).collect();
        sim.block_on(async {
            for n in 0..count {
                let dest = make_core_path(generation + 1, n);
                let range = compute_core_range(n, count);
                link_into(&env, &sources, &dest, &range, &Options::tiny()).await.unwrap();
            }
        });
        env = sim.crash(&env);
        sim.block_on(async {
            let mut found = Contents::new();
            for n in 0..count {
                let dir = make_core_path(generation + 1, n);
                let engine = Engine::open(env.clone(), &dir, Options::tiny()).await.unwrap();
                let all = scan_contents(&engine, ScanRange::default()).await;
                assert_eq!(
                    all,
                    scan_contents(&engine, compute_core_range(n, count)).await,
                    "keys of another core are visible"
                );
                for (key, value) in &all {
                    assert_eq!(engine.get(key).await.unwrap().as_ref(), Some(value));
                }
                engine.compact().await.unwrap();
                found.extend(all);
                engine.close().await.unwrap();
            }
            assert!(found == model, "{before} to {count} cores changed the contents");
        });
    }
}

#[test]
fn change_of_cores_preserves_every_entry_in_its_range() {
    for_each_seed(0..40, change_core_count);
}

#[test]
fn link_into_rejects_an_unflushed_source() {
    let (sim, env) = build_and_kill_engine(6);
    let sources = [PathBuf::from(DIR)];
    let dest = Path::new("/data/new");
    let range = ScanRange::default();
    let options = Options::tiny();
    match sim.block_on(link_into(&env, &sources, dest, &range, &options)) {
        Err(Error::Corruption { what, .. }) => assert!(what.contains("flush before linking")),
        other => panic!("{other:?}"),
    }
}

/// Run numbers may exceed the number of inherited SSTables; the next flush must still be the newest
/// run.
#[test]
fn write_after_a_change_of_cores_is_newer_than_inherited_runs() {
    let (sim, env) = build_and_kill_engine(44);
    let source = make_core_path(1, 0);
    let dest = make_core_path(2, 0);
    // Four runs, of which only the last has a key in the range.
    let options = Options { compaction: "tiered(fanout=20)".parse().unwrap(), ..Options::tiny() };
    let flush_rounds = |path: PathBuf, rounds: Vec<Vec<(&'static [u8], &'static [u8])>>| {
        let env = env.clone();
        let options = options.clone();
        async move {
            let engine = Engine::open(env.clone(), &path, options).await.unwrap();
            for round in rounds {
                for (key, value) in round {
                    put_entry(&env, &engine, key, value).await;
                }
                engine.flush().await.unwrap();
            }
            let found = engine.get(b"b").await.unwrap();
            engine.close().await.unwrap();
            found
        }
    };
    let old = vec![
        vec![(&b"y"[..], &b"1"[..])],
        vec![(&b"z"[..], &b"1"[..])],
        vec![(&b"y"[..], &b"2"[..])],
        vec![(&b"b"[..], &b"old"[..]), (&b"z"[..], &b"2"[..])],
    ];
    sim.block_on(flush_rounds(source.clone(), old));
    let range = ScanRange { start: b"a".to_vec(), end: Some(b"c".to_vec()) };
    sim.block_on(link_into(&env, &[source], &dest, &range, &options)).unwrap();
    let found = sim.block_on(flush_rounds(dest, vec![vec![(&b"b"[..], &b"new"[..])]]));
    assert_eq!(found.as_deref(), Some(&b"new"[..]));
}

#[test]
fn change_of_cores_reads_little_of_a_divided_table() {
    let options = Options {
        compaction: CompactionPolicy::fifo(Some(Duration::from_secs(1 << 20)), None),
        memtable_bytes: 8 << 20,
        max_wal_bytes: 16 << 20,
        ..Options::tiny()
    };
    let source = make_core_path(1, 0);
    simulate(7, async |env| {
        let engine = Engine::open(env.clone(), &source, options.clone()).await.unwrap();
        for n in 0..240u8 {
            put_entry(&env, &engine, &[n], &make_value(n.into(), 16 << 10)).await;
        }
        engine.flush().await.unwrap();
        assert_eq!(engine.stats().level_tables[0], 1);
        engine.close().await.unwrap();
        let before = env.disk().stats().read_bytes;
        let range = ScanRange { start: vec![10], end: Some(vec![230]) };
        link_into(&env, &[source], &make_core_path(2, 0), &range, &options).await.unwrap();
        let read_bytes = env.disk().stats().read_bytes - before;
        assert!(read_bytes < 1 << 20, "{read_bytes} bytes were read");
        let engine = Engine::open(env.clone(), &make_core_path(2, 0), options).await.unwrap();
        assert_eq!(scan_contents(&engine, ScanRange::default()).await.len(), 220);
    });
}

#[test]
fn size_limit_of_fifo_drops_nothing_at_a_change_of_cores_and_then_the_oldest_data() {
    let sim = Sim::new(8);
    let env = sim.node_env("a");
    let options = Options { memtable_bytes: 1 << 20, ..Options::tiny() };
    let open = async |generation, n, max_bytes: u64| {
        let dir = make_core_path(generation, n);
        let engine = Engine::open(env.clone(), &dir, options.clone()).await.unwrap();
        engine.compact().await.unwrap();
        engine.set_policy(CompactionPolicy::fifo(None, Some(max_bytes))).await.unwrap();
        engine.compact().await.unwrap();
        engine
    };
    let list_times = async |engine: &Engine<SimEnv>| {
        let keys = scan_contents(engine, ScanRange::default()).await.into_keys();
        Vec::from_iter(keys.map(|key| key[1]).collect::<std::collections::BTreeSet<_>>())
    };
    sim.block_on(async {
        // The first core has 4 old runs and 4 new ones, the second 4 between them.
        let engines = [open(1, 0, 600_000).await, open(1, 1, 600_000).await];
        for time in 0..12 {
            let core = u8::from((4..8).contains(&time));
            for first in (0..120).step_by(10) {
                put_entry(
                    &env,
                    &engines[usize::from(core)],
                    &[120 * core + first, time],
                    &make_value(time.into(), 5000),
                )
                .await;
            }
            engines[usize::from(core)].flush().await.unwrap();
            env.sleep(Duration::from_secs(1)).await;
        }
        for engine in engines {
            engine.close().await.unwrap();
        }
        let sources = [0, 1].map(|n| make_core_path(1, n));
        link_into(&env, &sources, &make_core_path(2, 0), &compute_core_range(0, 1), &options)
            .await
            .unwrap();
        let joined = open(2, 0, 1_200_000).await;
        assert_eq!(list_times(&joined).await, Vec::from_iter(0..12));
        let limit = joined.stats().table_bytes * 17 / 24;
        joined.close().await.unwrap();
        let joined = open(2, 0, limit).await;
        assert_eq!(list_times(&joined).await, Vec::from_iter(4..12));
        joined.close().await.unwrap();
        let quarter = compute_core_range(0, 4);
        link_into(&env, &[make_core_path(2, 0)], &make_core_path(3, 0), &quarter, &options)
            .await
            .unwrap();
        assert_eq!(list_times(&open(3, 0, limit / 4).await).await, Vec::from_iter(8..12));
    });
}
