//! After any crash the sums are those of the surviving prefix of writes, in every keyspace.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Engine, Error, Options, SyncMode, WriteBatch};
use coronet_sim::{Faults, Rng, Sim, SimEnv, for_each_seed};

use crash_support::{DIR, KEYSPACES, create_keyspaces, create_parent_dirs, draw_options};

const GROUPS: u16 = 5;
/// Group and slot of the sum in which the default keyspace counts all batches.
const BATCH_COUNT_SUM: (u16, u8) = (GROUPS, 255);
/// Entry with the number of the last batch that has entries.
const LAST_BATCH_KEY: &[u8] = b"last";

/// Sums by index in `KEYSPACES`, group and slot.
type Model = BTreeMap<(usize, u16, u8), u64>;

/// Batch `n`, which is the same in every run, and whether it has entries. Its additions also change
/// `model`.
fn build_batch(n: u64, model: &mut Model) -> (WriteBatch, bool) {
    let mut rng = Rng::new(n);
    let mut batch = WriteBatch::new();
    let mut add = |batch: &mut WriteBatch, keyspace: usize, (group, slot), delta: u64| {
        batch.in_keyspace(KEYSPACES[keyspace]).add(group, slot, delta);
        let sum = model.entry((keyspace, group, slot)).or_default();
        *sum = sum.wrapping_add(delta);
    };
    add(&mut batch, 0, BATCH_COUNT_SUM, 1);
    for _ in 0..rng.below(4) {
        let sum = (rng.below(GROUPS.into()) as u16, rng.below(3) as u8 * 100);
        add(&mut batch, rng.index(KEYSPACES.len()), sum, rng.next_u64());
    }
    let has_entries = rng.below(3) > 0;
    if has_entries {
        batch.in_keyspace(KEYSPACES[0]).put(LAST_BATCH_KEY, &n.to_le_bytes());
        let keyspace = KEYSPACES[rng.index(KEYSPACES.len())];
        let value = vec![7; rng.below(3_000) as usize];
        batch.in_keyspace(keyspace).put(&rng.below(50).to_be_bytes(), &value);
    }
    (batch, has_entries)
}

/// Writers and maintenance that run until the crash.
struct Load {
    env: SimEnv,
    engine: Engine<SimEnv>,
    /// Number of batches written so far.
    written: Cell<u64>,
    /// Number of batches that must survive a power failure.
    durable: Cell<u64>,
    /// Number of batches that must survive a kill.
    committed: Cell<u64>,
}

impl Load {
    async fn write_batches(self: Rc<Self>, mut rng: Rng) {
        loop {
            let n = self.written.get();
            let sync_mode = [SyncMode::Durable, SyncMode::Buffered][rng.index(2)];
            match self.engine.write(&build_batch(n, &mut Model::new()).0, sync_mode) {
                Ok(commit) => {
                    self.written.set(n + 1);
                    let this = self.clone();
                    self.env.spawn(TaskClass::Foreground, async move {
                        if commit.await.is_ok() {
                            this.committed.set(this.committed.get().max(n + 1));
                            if sync_mode == SyncMode::Durable {
                                this.durable.set(this.durable.get().max(n + 1));
                            }
                        }
                    });
                    self.env.sleep(Duration::from_micros(rng.below(300))).await;
                }
                Err(Error::Busy { .. }) => self.env.sleep(Duration::from_millis(5)).await,
                // An injected fault ends the writer.
                Err(_) => return,
            }
        }
    }

    async fn flush_and_compact(self: Rc<Self>, mut rng: Rng) {
        loop {
            self.env.sleep(Duration::from_micros(rng.below(40_000))).await;
            let keyspace = self.engine.keyspace(KEYSPACES[rng.index(KEYSPACES.len())]);
            let Ok(keyspace) = keyspace else { return };
            // A flush or compaction may fail if the test injects faults.
            let _ =
                if rng.below(4) == 0 { keyspace.compact().await } else { keyspace.flush().await };
        }
    }
}

async fn open_engine(env: &SimEnv, options: &Options) -> Engine<SimEnv> {
    let engine = Engine::open(env.clone(), Path::new(DIR), options.clone()).await.expect("open");
    create_keyspaces(&engine).await;
    engine
}

/// Compares the sums of an engine with those of the first `n` batches, where `n` is the value of
/// `BATCH_COUNT_SUM`. Returns `n`.
async fn check_sums(engine: &Engine<SimEnv>) -> Result<u64, String> {
    let sum_of = |keyspace: usize, group: u16, slot: u8| {
        let sums = engine.keyspace(KEYSPACES[keyspace]).unwrap().sums(group);
        sums.map_or(0, |sums| sums[usize::from(slot)])
    };
    let survived = sum_of(0, BATCH_COUNT_SUM.0, BATCH_COUNT_SUM.1);
    let last = engine.get(LAST_BATCH_KEY).await.unwrap();
    let last = last.map(|last| u64::from_le_bytes(last.try_into().unwrap()));
    if last.is_some_and(|last| last >= survived) {
        return Err(format!("entries of batch {last:?} survived, sums of {survived} batches"));
    }
    let mut model = Model::new();
    let mut expected_last = None;
    for n in 0..survived {
        if build_batch(n, &mut model).1 {
            expected_last = Some(n);
        }
    }
    if last != expected_last {
        return Err(format!("last entries are of {last:?}, expected {expected_last:?}"));
    }
    for ((keyspace, group, slot), expected) in &model {
        let found = sum_of(*keyspace, *group, *slot);
        if found != *expected {
            return Err(format!("sum {keyspace}/{group}/{slot} is {found}, expected {expected}"));
        }
    }
    for (n, id) in KEYSPACES.into_iter().enumerate() {
        for group in 0..=GROUPS {
            let sums = model.range((n, group, 0)..=(n, group, u8::MAX)).map(|(_, sum)| *sum);
            assert_eq!(
                engine.keyspace(id).unwrap().total(group),
                sums.fold(0, u64::wrapping_add),
                "total of group {group}"
            );
        }
    }
    Ok(survived)
}

/// Runs and crashes an engine 2 to 5 times.
fn run_history(seed: u64, is_faulty: bool) -> Result<(), String> {
    let sim = Sim::new(seed);
    let mut env = sim.node_env("node");
    let mut rng = sim.rng();
    let options = draw_options(&mut rng);
    sim.block_on(create_parent_dirs(&env));
    let mut survived = 0;
    for _ in 0..rng.range(2, 5) {
        let engine = sim.block_on(open_engine(&env, &options));
        if is_faulty {
            env.disk().set_faults(Faults::io_errors(&mut rng));
        }
        let load = Rc::new(Load {
            env: env.clone(),
            engine,
            written: Cell::new(survived),
            durable: Cell::new(survived),
            committed: Cell::new(survived),
        });
        env.spawn(TaskClass::Foreground, load.clone().write_batches(rng.fork()));
        env.spawn(TaskClass::Foreground, load.clone().flush_and_compact(rng.fork()));
        let max_events = [500, 3_000, 12_000][rng.index(3)];
        let events = rng.below(max_events);
        sim.run_events(events);
        env.disk().set_faults(Faults::none());
        let is_power_failure = rng.below(3) > 0;
        env = if is_power_failure { sim.crash(&env) } else { sim.kill(&env) };
        let required = if is_power_failure { &load.durable } else { &load.committed };
        let engine = sim.block_on(open_engine(&env, &options));
        survived = sim.block_on(check_sums(&engine))?;
        assert!(
            (required.get()..=load.written.get()).contains(&survived),
            "{survived} batches survived, expected {} to {}",
            required.get(),
            load.written.get()
        );
        // What an open engine has returned survives the next crash.
        drop(engine);
        env = sim.crash(&env);
    }
    Ok(())
}

#[test]
fn sums_match_the_surviving_writes_after_any_crash() {
    for_each_seed(0..150, |seed| run_history(seed, false).unwrap());
}

#[test]
fn sums_match_the_surviving_writes_on_a_failing_disk() {
    for_each_seed(1000..1100, |seed| run_history(seed, true).unwrap());
}

/// Proves that `check_sums` detects a flush that loses sums.
#[cfg(debug_assertions)]
#[test]
fn flush_that_loses_sums_is_found() {
    use coronet_probe::{Bug, Watch};
    let _watch = Watch::start(Some(Bug::FlushLosesSums));
    assert!((0..20).any(|seed| run_history(seed, false).is_err()));
}
