//! Work on the tree of SSTables, whose cost must not grow with their number. 16,000 SSTables of
//! 64 MiB are 1 TB, the design size of a data core.
//!
//! The times include the simulated disk, on which every install writes and syncs the manifest.
#![allow(clippy::expect_used)] // a bench may panic

use coronet_lsm::bench::LargeTree;
use coronet_sim::{Sim, SimEnv};
use criterion::{Criterion, criterion_group, criterion_main};
use std::path::Path;
use std::time::{Duration, Instant};

/// Time to install `count` flushes, and the compaction steps that follow them.
async fn measure_installs(tree: &LargeTree<SimEnv>, count: u64) -> [Duration; 2] {
    let mut times = [Duration::ZERO; 2];
    for n in 0..count {
        let table = tree.create_flushed_table().await.expect("link");
        let start = Instant::now();
        tree.install_flush(&table).await.expect("install");
        times[0] += start.elapsed();
        let start = Instant::now();
        // Each step is far from the previous one, so its metadata is not in the processor cache.
        tree.install_step(table, n as usize * 7919).await.expect("install");
        times[1] += start.elapsed();
    }
    times
}

fn bench_tree_size(c: &mut Criterion) {
    for tables in [1_000, 16_000] {
        let sim = Sim::new(1);
        let env = sim.node_env("bench");
        let tree = sim.block_on(LargeTree::create(&env, Path::new("/tree"), tables));
        let mut tree = tree.expect("create");
        let mut group = c.benchmark_group(format!("tree of {tables} tables"));
        for (n, name) in ["flush", "compaction step"].into_iter().enumerate() {
            group.bench_function(name, |b| {
                b.iter_custom(|count| sim.block_on(measure_installs(&tree, count))[n]);
            });
        }
        group.bench_function("pick of nothing", |b| b.iter(|| assert!(!tree.try_pick_job())));
        sim.block_on(tree.scrub_step());
        group.bench_function("scrub step", |b| b.iter(|| sim.block_on(tree.scrub_step())));
        tree.shrink_level1();
        group.bench_function("pick", |b| b.iter(|| assert!(tree.try_pick_job())));
    }
}

criterion_group!(benches, bench_tree_size);
criterion_main!(benches);
