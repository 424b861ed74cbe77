//! Disk faults while the engine runs: failed syncs of the WAL, and a full disk.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use crate::crash_support;

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_lsm::{Engine, Error, Options, SyncMode, WriteBatch};
use coronet_sim::{Faults, Sim, SimEnv, for_each_seed};

use crash_support::model::{Contents, End, Model};
use crash_support::workload::Workload;
use crash_support::{DIR, create_parent_dirs, draw_options, scan_keyspaces, scan_with_time};

async fn open_engine(env: &SimEnv, options: &coronet_lsm::Options) -> Engine<SimEnv> {
    Engine::open(env.clone(), Path::new(DIR), options.clone()).await.expect("open")
}

fn build_put(key: &[u8], value: &[u8]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(key, value);
    batch
}

/// After a failed sync the engine acknowledges nothing until it is reopened, and retains everything
/// it acknowledged before.
#[test]
fn failed_wal_sync_ends_all_acknowledgments() {
    for_each_seed(0..40, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let mut rng = sim.rng();
        let options = draw_options(&mut rng);
        let model: Rc<RefCell<Model>> = Rc::default();
        let engine = sim.block_on(async {
            create_parent_dirs(&env).await;
            open_engine(&env, &options).await
        });
        let workload = Workload::new(&env, engine.clone(), &model, rng.fork());
        workload.can_reads_fail.set(true);
        workload.start();
        sim.run_events(rng.range(200, 3_000));
        env.disk().set_faults(Faults { sync_error: 1_000_000, ..Faults::none() });
        let broken = sim.block_on(async {
            // Writers may also be rejected as busy, because flushes fail too.
            loop {
                match engine.write(&build_put(b"x", b"y"), SyncMode::Durable) {
                    Ok(commit) => {
                        break commit.await.expect_err("a write was acknowledged without a sync");
                    }
                    Err(Error::Busy { .. }) => env.sleep(Duration::from_millis(5)).await,
                    Err(error) => break error,
                }
            }
        });
        assert!(matches!(broken, Error::WalFailed(_)), "{broken}");
        env.disk().set_faults(Faults::none());
        sim.run_for(Duration::from_millis(300));
        let rejected = engine.write(&build_put(b"x", b"z"), SyncMode::Buffered);
        assert!(matches!(rejected, Err(Error::WalFailed(_))), "the failed WAL accepted a write");
        assert_eq!(sim.block_on(engine.get(b"x")).expect("reads still work"), None);
        sim.block_on(workload.stop());
        assert!(matches!(sim.block_on(engine.close()), Err(Error::WalFailed(_))));
        drop((engine, workload));
        let env = sim.crash(&env);
        let engine = sim.block_on(open_engine(&env, &options));
        let (now, contents) = sim.block_on(scan_with_time(&env, &engine));
        let mut contents = contents.unwrap();
        // The model does not know this write, which may or may not have reached the device.
        contents.remove(&b"x"[..]);
        model.borrow_mut().check_recovered(&contents, End::Power, now);
    });
}

/// Writes one key after another without waiting for the commits.
struct Filler {
    env: SimEnv,
    engine: Engine<SimEnv>,
    acked: RefCell<Contents>,
    /// Writes that are neither committed nor failed.
    waiting: Cell<usize>,
    /// Keys whose commit failed.
    failed: RefCell<Vec<(Vec<u8>, Error)>>,
}

impl Filler {
    async fn put_key(self: &Rc<Self>, number: u64) -> Result<(), Error> {
        let key = format!("{number:06}").into_bytes();
        let value = vec![number as u8; 900];
        let commit = loop {
            match self.engine.write(&build_put(&key, &value), SyncMode::Durable) {
                Err(Error::Busy { .. }) => self.env.sleep(Duration::from_millis(5)).await,
                written => break written?,
            }
        };
        self.waiting.set(self.waiting.get() + 1);
        let this = Rc::clone(self);
        self.env.spawn(TaskClass::Foreground, async move {
            match commit.await {
                Ok(_) => drop(this.acked.borrow_mut().insert(key, value)),
                Err(error) => this.failed.borrow_mut().push((key, error)),
            }
            this.waiting.set(this.waiting.get() - 1);
        });
        self.env.sleep(Duration::from_micros(200)).await;
        Ok(())
    }

    async fn fill_disk(self: &Rc<Self>) -> Error {
        for number in 0..5_000 {
            if let Err(error) = self.put_key(number).await {
                return error;
            }
        }
        panic!("a full disk accepted 5000 writes");
    }

    /// Checks that a scan returns every acknowledged write; returns its entries.
    async fn check_acknowledged(&self, engine: &Engine<SimEnv>) -> Contents {
        let acked = self.acked.borrow().clone();
        let contents = scan_keyspaces(engine).await.expect("scan");
        for (key, value) in &acked {
            let name = String::from_utf8_lossy(key);
            assert!(contents.get(key) == Some(value), "acknowledged write of {name} lost");
        }
        contents
    }
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    for_each_seed(0..40, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let mut rng = sim.rng();
        let options = draw_options(&mut rng);
        let engine = sim.block_on(async {
            create_parent_dirs(&env).await;
            open_engine(&env, &options).await
        });
        let filler = Rc::new(Filler {
            env: env.clone(),
            engine: engine.clone(),
            acked: RefCell::default(),
            waiting: Cell::new(0),
            failed: RefCell::default(),
        });
        let room = env.disk().used() + rng.range(0, 400_000);
        env.disk().set_faults(Faults { capacity: Some(room), ..Faults::none() });
        let full = sim.block_on(filler.fill_disk());
        assert!(full.is_disk_full(), "{full}");
        assert!(engine.stats().writes_disk_full > 0);
        sim.block_on(filler.check_acknowledged(&engine));
        env.disk().set_faults(Faults::none());
        sim.run_for(Duration::from_secs(2));
        sim.block_on(async {
            for number in 700_000..700_050 {
                filler.put_key(number).await.expect("writes succeed again once there is space");
            }
        });
        sim.run_for(Duration::from_secs(2));
        assert_eq!(filler.waiting.get(), 0, "commits that waited for space are done");
        assert!(filler.failed.borrow().is_empty(), "{:?}", filler.failed.borrow());
        sim.block_on(filler.check_acknowledged(&engine));
        drop(engine);
        let env = sim.crash(&env);
        let contents = sim.block_on(async {
            filler.check_acknowledged(&open_engine(&env, &options).await).await
        });
        assert_eq!(contents.len(), filler.acked.borrow().len(), "a rejected write was applied");
    });
}

/// Highest number of a WAL segment file.
fn find_last_segment(env: &SimEnv) -> u32 {
    let files = env.disk().files().into_iter();
    let segments = files.filter(|path| path.extension().is_some_and(|ext| ext == "wal"));
    segments.filter_map(|path| path.file_stem()?.to_str()?.parse().ok()).max().unwrap_or(0)
}

/// Ten attempts in a row to prepare a segment fail. Writes are rejected as busy when the prepared
/// ones are full, and succeed again after the next attempt.
#[test]
fn failed_preparation_of_wal_segments_only_delays_writes() {
    let sim = Sim::new(1);
    let env = sim.node_env("node");
    // Nothing is flushed, so no segment is recycled.
    let options = Options { memtable_bytes: 8 << 20, max_wal_bytes: 8 << 20, ..Options::tiny() };
    sim.block_on(async {
        create_parent_dirs(&env).await;
        let engine = open_engine(&env, &options).await;
        let write = async |number: u64| {
            let batch = build_put(format!("{number:06}").as_bytes(), &[number as u8; 900]);
            engine.write(&batch, SyncMode::Durable)?.await
        };
        let mut written = 0;
        while find_last_segment(&env) < 9 {
            write(written).await.expect("write");
            written += 1;
        }
        // The pattern matches segments 10 to 19.
        let path_contains = Some("/00001".to_owned());
        let faults = Faults { write_error: 1_000_000, path_contains, ..Faults::none() };
        env.disk().set_faults(faults);
        let mut busy = 0;
        while find_last_segment(&env) < 21 {
            match write(written).await {
                Ok(_) => written += 1,
                Err(Error::Busy { .. }) => {
                    busy += 1;
                    env.sleep(Duration::from_millis(5)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
        assert!(busy > 0, "no write had to wait");
        let incidents = engine.take_incidents();
        assert!(incidents[0].contains("cannot prepare a WAL segment"), "{incidents:?}");
        assert_eq!(scan_keyspaces(&engine).await.expect("scan").len() as u64, written);
    });
}

async fn write_buffered_keys(
    env: &SimEnv,
    engine: &Engine<SimEnv>,
    numbers: std::ops::Range<u64>,
) -> Result<(), Error> {
    for number in numbers {
        let batch = build_put(format!("{number:06}").as_bytes(), &[number as u8; 900]);
        let commit = loop {
            match engine.write(&batch, SyncMode::Buffered) {
                Err(Error::Busy { .. }) => env.sleep(Duration::from_millis(5)).await,
                written => break written?,
            }
        };
        commit.await?;
    }
    Ok(())
}

/// An SSTable must not hold entries that a power failure can remove from the WAL. Otherwise the
/// next writes would leave a gap in the sequence numbers of the WAL, and the restart after that
/// would fail.
#[test]
fn flush_never_runs_ahead_of_the_wal() {
    for_each_seed(0..40, |seed| {
        let sim = Sim::new(seed);
        let mut env = sim.node_env("node");
        // Only the flush syncs the WAL.
        let options = Options { sync_interval: Duration::from_secs(3600), ..Options::tiny() };
        sim.block_on(create_parent_dirs(&env));
        for run in 0..3 {
            let engine = sim.block_on(open_engine(&env, &options));
            let flushed = sim.block_on(async {
                // Fill several WAL segments, then flush them all.
                write_buffered_keys(&env, &engine, run * 1000..run * 1000 + 200)
                    .await
                    .expect("write");
                engine.flush().await.expect("flush");
                let flushed = scan_keyspaces(&engine).await.expect("scan");
                let more = run * 1000 + 500..run * 1000 + 520;
                write_buffered_keys(&env, &engine, more).await.expect("write");
                flushed
            });
            drop(engine);
            env = sim.crash(&env);
            let engine = sim.block_on(open_engine(&env, &options));
            let found = sim.block_on(scan_keyspaces(&engine)).expect("scan");
            assert!(flushed.iter().all(|(key, value)| found.get(key) == Some(value)));
            drop(engine);
            env = sim.kill(&env);
        }
    });
}

/// After a failed sync the page cache may return data that the device has lost. Recovery must write
/// such data again before it shows it to readers.
#[test]
fn entries_recovered_after_a_failed_sync_survive_power_loss() {
    let shown_unsynced = Cell::new(0);
    for_each_seed(0..40, |seed| {
        let sim = Sim::new(seed);
        let env = sim.node_env("node");
        let options = Options::tiny();
        sim.block_on(create_parent_dirs(&env));
        let engine = sim.block_on(open_engine(&env, &options));
        sim.block_on(async {
            write_buffered_keys(&env, &engine, 0..5).await.expect("write");
            engine.flush().await.expect("flush");
            env.disk().set_faults(Faults { sync_error: 1_000_000, ..Faults::none() });
            // The error is expected: the puts stop when the WAL fails.
            let _ = write_buffered_keys(&env, &engine, 5..20).await;
        });
        // 300 ms exceed the sync interval, so the WAL attempts a sync.
        sim.run_for(Duration::from_millis(300));
        env.disk().set_faults(Faults::none());
        drop(engine);
        let env = sim.kill(&env);
        let engine = sim.block_on(open_engine(&env, &options));
        let shown = sim.block_on(scan_keyspaces(&engine)).expect("scan");
        shown_unsynced.set(shown_unsynced.get() + shown.len().saturating_sub(5));
        drop(engine);
        let env = sim.crash(&env);
        let engine = sim.block_on(open_engine(&env, &options));
        let found = sim.block_on(scan_keyspaces(&engine)).expect("scan");
        assert!(found == shown, "{} entries were shown, {} are left", shown.len(), found.len());
    });
    assert!(shown_unsynced.get() > 0, "no write was recovered after its failed sync");
}
