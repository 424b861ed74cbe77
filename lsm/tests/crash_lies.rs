//! Silent corruption (lost, misdirected and altered writes and reads), bad sectors, and crashes on
//! top: every read returns the correct value or an error, and no acknowledged durable write
//! vanishes without an error.
//!
//! The faults hit only SSTables and blob files. In the WAL not all of them can be detected: a
//! corrupted last batch resembles one that a power failure has torn.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::{Engine, Error, Options};
use coronet_sim::{Faults, Latency, Rng, Sim, SimEnv, for_each_seed};

use crash_support::model::{End, Model};
use crash_support::workload::Workload;
use crash_support::{DIR, create_parent_dirs, draw_options, read_clock, scan_with_time};

const FIRST_SEED_WITH_REVISIONS: u64 = 9000;

/// Events over all seeds; proves that the test reaches the cases it is about.
#[derive(Debug, Default)]
struct Coverage {
    faults: Cell<u64>,
    correct: Cell<u64>,
    reported: Cell<u64>,
    quarantined: Cell<u64>,
    /// Blocks that were quarantined because they could not be read.
    quarantined_unreadable: Cell<u64>,
    unconfirmed: Cell<u64>,
}

fn add_count(cell: &Cell<u64>, n: u64) {
    cell.set(cell.get() + n);
}

struct World<'a> {
    sim: Sim,
    env: SimEnv,
    options: Options,
    model: Rc<RefCell<Model>>,
    coverage: &'a Coverage,
}

impl World<'_> {
    fn open_engine(&self) -> Engine<SimEnv> {
        let open = || Engine::open(self.env.clone(), Path::new(DIR), self.options.clone());
        let mut opened = self.sim.block_on(open());
        if let Err(Error::Io { op: "read", .. }) = opened {
            // The engine does not open while an SSTable is unreadable as a whole.
            self.env.disk().repair_sectors();
            opened = self.sim.block_on(open());
        }
        opened.expect("damaged SSTables must not prevent the engine from opening")
    }

    /// Checks that every get and scan fits a prefix of the history with all required writes, or
    /// fails.
    fn check_reads(&mut self, end: End) {
        let engine = self.open_engine();
        let required = self.model.borrow().required_len(end);
        let keys = self.model.borrow().collect_keys();
        for key in keys {
            let (now, found) =
                self.sim.block_on(async { (read_clock(&self.env), engine.get(&key).await) });
            match found {
                Ok(value) => {
                    self.model.borrow_mut().check_get(&key, value.as_deref(), required, now);
                    add_count(&self.coverage.correct, 1);
                }
                Err(error) => {
                    assert!(is_damage_report(&error), "{error}");
                    add_count(&self.coverage.reported, 1);
                }
            }
        }
        let (now, contents) = self.sim.block_on(scan_with_time(&self.env, &engine));
        match contents {
            Ok(contents) => {
                let model = self.model.borrow();
                model.check_scan(&contents, required, model.len(), now);
            }
            Err(error) => assert!(is_damage_report(&error), "{error}"),
        }
        self.sim.run_for(Duration::from_secs(2));
        add_count(&self.coverage.quarantined, engine.stats().quarantined_ranges);
        add_count(
            &self.coverage.quarantined_unreadable,
            engine.stats().unreadable_blocks_quarantined,
        );
    }
}

fn is_damage_report(error: &Error) -> bool {
    matches!(error, Error::Corruption { .. } | Error::Io { op: "read", .. })
}

/// SSTable sectors that go bad permanently, and reads that fail once.
fn draw_bad_sectors(rng: &mut Rng) -> Faults {
    let mut draw = |max: u64| rng.below(max) as u32;
    let bad_sector = draw(20_000);
    let read_error = draw(20_000);
    Faults {
        bad_sector,
        read_error,
        path_contains: Some(".sst|.blob".to_owned()),
        ..Faults::none()
    }
}

fn run_history(seed: u64, draw: fn(&mut Rng) -> Faults, coverage: &Coverage) -> u64 {
    let sim = Sim::new(seed);
    let env = sim.node_env("node");
    let mut rng = sim.rng();
    let mut options = draw_options(&mut rng);
    options.scrub_bytes_per_second = [0, 1 << 20][rng.index(2)];
    options.scrub_pause = Duration::from_millis(20);
    options.unreadable_timeout = Duration::from_millis([0, 100, 10_000][seed as usize % 3]);
    if seed >= FIRST_SEED_WITH_REVISIONS {
        options = Options { blob_threshold: 1000, cache_bytes: 1 << 20, ..options };
    }
    sim.block_on(create_parent_dirs(&env));
    let mut world = World { sim, env, options, model: Rc::default(), coverage };
    if rng.below(3) == 0 {
        // One in ten operations takes 100 times as long.
        let slow = Latency { slow: 100_000, slow_factor: 100, ..Latency::default() };
        world.env.disk().set_latency(slow);
    }
    let engine = world.open_engine();
    let workload = Workload::new(&world.env, engine.clone(), &world.model, rng.fork());
    workload.can_reads_fail.set(true);
    if seed >= FIRST_SEED_WITH_REVISIONS {
        workload.use_revisions();
    }
    workload.start();
    world.env.disk().set_faults(draw(&mut rng));
    world.sim.run_events(rng.range(2_000, 20_000));
    add_count(&coverage.faults, world.env.disk().stats().faults);
    add_count(&coverage.unconfirmed, engine.stats().damage_not_confirmed);
    add_count(&coverage.quarantined_unreadable, engine.stats().unreadable_blocks_quarantined);
    world.env.disk().set_faults(Faults::none());
    drop((engine, workload));
    let end = [End::Process, End::Power][rng.index(2)];
    world.env = match end {
        End::Process => world.sim.kill(&world.env),
        End::Power | End::Closed => world.sim.crash(&world.env),
    };
    world.check_reads(end);
    if rng.below(2) == 0 {
        world.env.disk().repair_sectors();
    }
    // The quarantine must survive a restart.
    world.env = world.sim.kill(&world.env);
    world.check_reads(end);
    world.sim.trace_hash()
}

#[test]
#[ignore = "simulates many histories"]
fn silent_corruption_never_yields_a_wrong_value() {
    let coverage = Coverage::default();
    for_each_seed(0..80, |seed| {
        run_history(seed, |rng| Faults::silent_corruption(rng, ".sst|.blob"), &coverage);
    });
    let Coverage { faults, correct, reported, quarantined, unconfirmed, .. } = &coverage;
    for reached in [faults, correct, reported, quarantined, unconfirmed] {
        assert!(
            reached.get() > 0 || std::env::var_os("CORONET_SIM_SEED").is_some(),
            "{coverage:?}"
        );
    }
}

#[test]
#[ignore = "simulates many histories"]
fn bad_sectors_never_yield_a_wrong_value() {
    let coverage = Coverage::default();
    for_each_seed(5000..5080, |seed| {
        run_history(seed, draw_bad_sectors, &coverage);
    });
    let Coverage { faults, correct, reported, quarantined, quarantined_unreadable, .. } = &coverage;
    for reached in [faults, correct, reported, quarantined, quarantined_unreadable] {
        assert!(
            reached.get() > 0 || std::env::var_os("CORONET_SIM_SEED").is_some(),
            "{coverage:?}"
        );
    }
}

#[test]
fn damaged_blobs_of_patches_never_yield_a_wrong_value() {
    let coverage = Coverage::default();
    for_each_seed(FIRST_SEED_WITH_REVISIONS..FIRST_SEED_WITH_REVISIONS + 10, |seed| {
        run_history(seed, |rng| Faults::silent_corruption(rng, ".blob"), &coverage);
        run_history(seed, draw_bad_sectors, &coverage);
    });
    assert!(coverage.reported.get() > 0 || std::env::var_os("CORONET_SIM_SEED").is_some());
}

#[test]
fn same_seed_replays_the_same_faults() {
    let coverage = Coverage::default();
    let faults = |rng: &mut Rng| Faults::silent_corruption(rng, ".sst|.blob");
    assert_eq!(run_history(7, faults, &coverage), run_history(7, faults, &coverage));
}
