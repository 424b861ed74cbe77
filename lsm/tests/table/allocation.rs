//! SSTables are allocated ahead of their writes, and cut before their sync.

use std::path::{Path, PathBuf};
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::table::{TableInfo, TableWriter};
use coronet_lsm::{Options, Result, WriteBatch};
use coronet_probe::{Bug, Watch};
use coronet_sim::{Faults, Sim, SimEnv};

use super::{UID, make_entry, open_table};
use crate::engine_support::{list_files, make_key, make_value, open_engine, write_batch};

const PATH: &str = "/table.sst";
/// Make a table of about 1.5 MiB, which is allocated twice.
const KEYS: u64 = 1500;

async fn write_large_table(env: &SimEnv) -> Result<TableInfo> {
    let writer = TableWriter::create(env.clone(), PATH.into(), UID, &Options::default()).await?;
    let mut writer = writer.with_write_size(128 << 10);
    for n in 0..KEYS {
        writer.add(make_entry(&make_key(n), 1, &Some(make_value(n, 1000)))).await?;
    }
    let info = writer.finish().await?;
    env.sync_dir(Path::new("/")).await.unwrap();
    Ok(info)
}

/// Whether a file is longer than the whole table.
fn has_allocated_table(env: &SimEnv) -> bool {
    let is_long = |path: PathBuf| env.disk().read_raw(&path).unwrap().len() as u64 > 1300 * KEYS;
    list_files(env, "sst").into_iter().any(is_long)
}

fn check_trap(bug: Bug, ends_well: impl Fn() -> bool) {
    assert!(ends_well());
    if coronet_probe::AVAILABLE {
        let _watch = Watch::start(Some(bug));
        assert!(!ends_well(), "{bug}");
    }
}

#[test]
fn finished_table_has_its_length_after_a_power_failure() {
    check_trap(Bug::TableCutAfterSync, || {
        (0..10).all(|seed| {
            let sim = Sim::new(seed);
            let env = sim.node_env("a");
            let info = sim.block_on(write_large_table(&env)).unwrap();
            let env = sim.crash(&env);
            sim.block_on(open_table(&env, PATH)).is_ok() && env.disk().used() == info.file_bytes
        })
    });
}

#[test]
fn table_that_fits_is_written_although_its_allocation_does_not() {
    let write_on = |capacity| {
        let sim = Sim::new(0);
        let env = sim.node_env("a");
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        let info = sim.block_on(write_large_table(&env))?;
        sim.block_on(open_table(&env, PATH)).map(|_| info.file_bytes)
    };
    let bytes = write_on(None).unwrap();
    check_trap(Bug::AllocationFailsTable, || write_on(Some(bytes)).is_ok());
    assert!(write_on(Some(bytes - 1)).unwrap_err().is_disk_full());
}

#[test]
fn power_failure_during_a_flush_leaves_no_allocated_file_and_loses_nothing() {
    let mut uncut = 0;
    for seed in 0..12 {
        let sim = Sim::new(seed);
        let env = sim.node_env("a");
        let options =
            Options { memtable_bytes: 4 << 20, max_wal_bytes: 32 << 20, ..Options::tiny() };
        let engine = sim.block_on(open_engine(&env, options.clone()));
        for first in (0..KEYS).step_by(10) {
            let mut batch = WriteBatch::new();
            (first..first + 10).for_each(|n| batch.put(&make_key(n), &make_value(n, 1000)));
            sim.block_on(write_batch(&env, &engine, &batch));
        }
        env.spawn(TaskClass::Foreground, async move { drop(engine.flush().await) });
        let end = sim.elapsed() + Duration::from_secs(1);
        while !has_allocated_table(&env) {
            assert!(sim.elapsed() < end, "no table is allocated");
            sim.run_for(Duration::from_micros(20));
        }
        sim.run_for(Duration::from_micros(100 * seed));
        let env = sim.crash(&env);
        uncut += u32::from(has_allocated_table(&env));
        sim.block_on(async {
            let engine = open_engine(&env, options).await;
            for n in 0..KEYS {
                assert!(engine.get(&make_key(n)).await.unwrap() == Some(make_value(n, 1000)));
            }
            engine.close().await.unwrap();
        });
        assert!(!has_allocated_table(&env), "seed {seed}");
    }
    assert!(uncut > 0);
}
