//! Crashes at random points: what survives is always a prefix of the WAL that covers every
//! acknowledged write.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Engine, Options};
use coronet_sim::{Faults, Rng, Sim, SimEnv, for_each_seed};

use crash_support::model::{End, Model};
use crash_support::recreated::RECREATED;
use crash_support::workload::Workload;
use crash_support::{
    DIR, create_keyspaces, create_parent_dirs, draw_options, scan_keyspace, scan_with_time,
};

struct World {
    sim: Sim,
    env: SimEnv,
    rng: Rng,
    options: Options,
    model: Rc<RefCell<Model>>,
    /// I/O errors occur while the workload runs.
    is_faulty: bool,
    /// The workload uses several keyspaces, and entries that expire.
    is_wide: bool,
    has_revisions: bool,
}

impl World {
    fn new(seed: u64, is_faulty: bool, is_wide: bool) -> Self {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let mut rng = sim.rng();
        let options = draw_options(&mut rng);
        sim.block_on(create_parent_dirs(&env));
        World {
            sim,
            env,
            rng,
            options,
            model: Rc::default(),
            is_faulty,
            is_wide,
            has_revisions: false,
        }
    }

    fn open_engine(&self) -> Engine<SimEnv> {
        let open = Engine::open(self.env.clone(), Path::new(DIR), self.options.clone());
        let engine = self.sim.block_on(open).expect("open on a healthy disk");
        if self.is_wide {
            self.sim.block_on(create_keyspaces(&engine));
        }
        engine
    }

    fn end_process(&mut self, end: End) {
        self.env = match end {
            End::Process => self.sim.kill(&self.env),
            End::Power | End::Closed => self.sim.crash(&self.env),
        };
    }

    /// Crashes again at a random point of the recovery. Returns the worse of the two ends: a power
    /// failure after a kill loses the writes that were not synced.
    fn crash_while_opening(&mut self, before: End) -> End {
        let env = self.env.clone();
        let options = self.options.clone();
        self.env.spawn(TaskClass::Foreground, async move {
            let engine = Engine::open(env, Path::new(DIR), options).await;
            assert!(engine.is_ok(), "recovery failed: {:?}", engine.err());
        });
        let events = self.rng.below(400);
        self.sim.run_events(events);
        let again = if self.rng.below(3) == 0 { End::Process } else { End::Power };
        self.end_process(again);
        if again == End::Power && before == End::Process { End::Power } else { before }
    }

    /// Runs a workload, ends it with a crash or a close, reopens the engine and checks its
    /// contents.
    fn run_cycle(&mut self) {
        let engine = self.open_engine();
        let workload =
            Workload::with_width(&self.env, engine, &self.model, self.rng.fork(), self.is_wide);
        if self.is_faulty {
            workload.can_reads_fail.set(true);
            self.env.disk().set_faults(Faults::io_errors(&mut self.rng));
        }
        if self.has_revisions {
            workload.use_revisions();
            // The replay fills its memtables at other places than the writes did.
            self.options.memtable_bytes = 8 << (10 + self.rng.below(5));
        }
        workload.start();
        let max_events = [300, 2_000, 12_000][self.rng.index(3)];
        let events = self.rng.below(max_events);
        self.sim.run_events(events);
        let mut end = match self.rng.below(8) {
            0 if !self.is_faulty => End::Closed,
            0..3 => End::Process,
            _ => End::Power,
        };
        if end == End::Closed {
            self.sim.block_on(workload.stop());
            self.sim.block_on(workload.engine.close()).expect("close");
        }
        self.env.disk().set_faults(Faults::none());
        drop(workload);
        self.end_process(end);
        while self.rng.below(3) == 0 {
            end = self.crash_while_opening(end);
        }
        self.check_recovery(end);
    }

    fn check_recreated_keyspace(&self, engine: &Engine<SimEnv>) {
        let found = engine.keyspace(RECREATED).ok();
        let found =
            found.map(|keyspace| self.sim.block_on(scan_keyspace(&keyspace)).expect("scan"));
        self.model.borrow_mut().recreated.check_recovered(found.as_ref());
    }

    fn check_recovery(&mut self, end: End) {
        let engine = self.open_engine();
        let (now, contents) = self.sim.block_on(scan_with_time(&self.env, &engine));
        let contents = contents.expect("scan");
        if self.is_wide {
            self.check_recreated_keyspace(&engine);
        } else {
            // Entries of a wide workload may expire between the scan and the gets.
            let same = self.sim.block_on(async {
                let mut same = true;
                for (key, value) in &contents {
                    same &= engine.get(key).await.expect("get").as_ref() == Some(value);
                }
                same
            });
            assert!(same, "scan and gets differ");
        }
        self.sim.record_event(contents.len() as u64, engine.last_seq().0);
        self.model.borrow_mut().check_recovered(&contents, end, now);
        if self.rng.below(2) == 0 {
            self.sim.block_on(engine.close()).expect("close");
        }
        drop(engine);
        // Everything an open engine has returned must survive the next crash.
        let end = if self.rng.below(2) == 0 { End::Power } else { End::Process };
        self.end_process(end);
    }
}

fn run_history(seed: u64, is_faulty: bool) -> u64 {
    run_history_with(seed, is_faulty, false)
}

fn run_history_with(seed: u64, is_faulty: bool, is_wide: bool) -> u64 {
    let mut world = World::new(seed, is_faulty, is_wide);
    for _ in 0..world.rng.range(2, 4) {
        world.run_cycle();
    }
    world.sim.trace_hash()
}

#[test]
fn acknowledged_writes_survive_crashes() {
    for_each_seed(0..200, |seed| {
        run_history(seed, false);
    });
}

#[test]
#[ignore = "simulates many histories"]
fn acknowledged_writes_survive_crashes_on_a_failing_disk() {
    for_each_seed(1000..1100, |seed| {
        run_history(seed, true);
    });
}

#[test]
#[ignore = "simulates many histories"]
fn keyspaces_and_expiries_survive_crashes() {
    for_each_seed(3000..3150, |seed| {
        run_history_with(seed, false, true);
    });
}

#[test]
#[ignore = "simulates many histories"]
fn keyspaces_and_expiries_survive_crashes_on_a_failing_disk() {
    for_each_seed(4000..4100, |seed| {
        run_history_with(seed, true, true);
    });
}

#[test]
fn revisions_survive_crashes() {
    for_each_seed(5000..5100, |seed| {
        let mut world =
            World { has_revisions: true, ..World::new(seed, seed % 3 == 0, seed % 2 == 0) };
        (0..3).for_each(|_| world.run_cycle());
    });
}

#[test]
fn same_seed_replays_the_same_history() {
    let mut hashes = Vec::new();
    for seed in [3, 1003] {
        let first = run_history(seed, seed >= 1000);
        assert_eq!(first, run_history(seed, seed >= 1000), "seed={seed}");
        hashes.push(first);
    }
    assert_ne!(hashes[0], hashes[1]);
}
