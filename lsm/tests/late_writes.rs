//! Writes that are in flight when the process is killed complete while the next process runs, in
//! WAL segments that it has replayed or reuses. The segments' locks make the next process wait.
#![allow(clippy::unwrap_used)]

use crate::engine_support;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Engine, Options, Result};
use coronet_sim::{Faults, Latency, Sim, SimEnv, for_each_seed};
use engine_support::{DIR, make_key, put_entry};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

const KEYS: u64 = 8;

/// The newest acknowledged value of each key. Values only grow.
type AcknowledgedValues = Rc<RefCell<BTreeMap<u64, u64>>>;

/// Writes each key in an endless loop, one task per key.
fn start_writers(
    env: &SimEnv,
    engine: &Rc<Engine<SimEnv>>,
    round: u64,
    acked: &AcknowledgedValues,
) {
    for n in 0..KEYS {
        let env = env.clone();
        let engine = engine.clone();
        let acked = acked.clone();
        env.clone().spawn(TaskClass::Foreground, async move {
            for value in round << 32..u64::MAX {
                put_entry(&env, &engine, &make_key(n), &value.to_be_bytes().repeat(100)).await;
                acked.borrow_mut().insert(n, value);
            }
        });
    }
}

/// Kills and reopens an engine several times. Returns the keys whose newest acknowledged value is
/// missing, or the error that prevents the engine from opening.
fn find_lost_keys(seed: u64, ignores_locks: bool) -> Result<Vec<u64>> {
    let sim = Sim::new(seed);
    let mut env = sim.node_env("a");
    let mut rng = sim.rng();
    env.disk().set_faults(Faults { ignores_locks, ..Faults::none() });
    // With 1 ms per write, most kills interrupt one.
    env.disk().set_latency(Latency { write: Duration::from_millis(1), ..Latency::default() });
    let options =
        Options { memtable_bytes: 8 << 10, wal_segment_bytes: 32 << 10, ..Options::tiny() };
    let acked = AcknowledgedValues::default();
    for round in 0..12 {
        let engine = sim.block_on(Engine::open(env.clone(), Path::new(DIR), options.clone()))?;
        let mut lost = Vec::new();
        for (n, value) in &*acked.borrow() {
            let found = sim.block_on(engine.get(&make_key(*n)))?.unwrap_or_default();
            // An unacknowledged write may also have survived.
            if found.first_chunk().is_none_or(|found| u64::from_be_bytes(*found) < *value) {
                lost.push(*n);
            }
        }
        if !lost.is_empty() {
            return Ok(lost);
        }
        start_writers(&env, &Rc::new(engine), round, &acked);
        sim.run_events(rng.below(600));
        env = sim.kill(&env);
    }
    Ok(Vec::new())
}

#[test]
fn engine_waits_for_writes_of_its_killed_predecessor() {
    for_each_seed(0..200, |seed| {
        assert_eq!(find_lost_keys(seed, false).unwrap(), [0; 0], "lost keys");
    });
}

/// Proves that `find_lost_keys` detects the loss that the locks prevent.
#[test]
fn late_writes_destroy_acknowledged_ones_where_locks_do_not_work() {
    let mut outcomes = (0..300).map(|seed| find_lost_keys(seed, true));
    assert!(outcomes.any(|outcome| outcome.is_ok_and(|lost| !lost.is_empty())), "no write is lost");
    assert!(outcomes.any(|outcome| outcome.is_err()), "no engine refuses to open");
}
