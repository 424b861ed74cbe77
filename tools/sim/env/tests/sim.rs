//! Guarantees of the simulator: one seed gives one history, crashes lose only unsynced data,
//! faults are reported.
#![allow(clippy::unwrap_used)] // the lint exempts only #[test] functions, not helpers

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES, TaskClass};
use coronet_sim::{Faults, Sim, SimEnv, SimFile};

fn start_node(seed: u64) -> (Sim, SimEnv) {
    let sim = Sim::new(seed);
    let env = sim.node_env("a");
    (sim, env)
}

fn build_page(byte: u8) -> AlignedBuf {
    let mut buf = AlignedBuf::zeroed(PAGE_BYTES);
    buf.fill(byte);
    buf
}

async fn create_file(env: &SimEnv, path: &str) -> SimFile {
    env.open(Path::new(path), OpenMode::CreateNew).await.unwrap()
}

/// Runs tasks that sleep, yield and write; returns the trace hash and their order of completion.
fn run_history(seed: u64) -> (u64, Vec<u64>) {
    let (sim, env) = start_node(seed);
    let order = Rc::new(RefCell::new(Vec::new()));
    for task in 0..8u64 {
        let env = env.clone();
        let order = Rc::clone(&order);
        env.clone().spawn(TaskClass::Background, async move {
            let file = create_file(&env, &format!("/{task}")).await;
            for _ in 0..5 {
                env.sleep(Duration::from_micros(env.random() % 100)).await;
                env.coop().await;
                file.write_at(0, build_page(1)).await.0.unwrap();
                order.borrow_mut().push(task);
            }
            file.sync().await.unwrap();
        });
    }
    sim.run_for(Duration::from_millis(1));
    let env = sim.crash(&env);
    sim.record_event(env.disk().files().len() as u64, 0);
    let order = order.borrow().clone();
    (sim.trace_hash(), order)
}

#[test]
fn same_seed_gives_same_history() {
    let mut hashes = BTreeSet::new();
    let mut orders = BTreeSet::new();
    for seed in 0..20 {
        let first = run_history(seed);
        assert_eq!(first, run_history(seed), "seed={seed}");
        hashes.insert(first.0);
        orders.insert(first.1);
    }
    assert_eq!(hashes.len(), 20);
    assert!(orders.len() > 15, "only {} different orders", orders.len());
}

#[test]
fn sleep_advances_virtual_and_wall_clock() {
    let (sim, env) = start_node(1);
    let start = env.now();
    let wall = env.wall_micros();
    sim.block_on(env.sleep(Duration::from_secs(3600)));
    let passed = env.now().since(start);
    assert!(passed >= Duration::from_secs(3600));
    assert!(passed < Duration::from_secs(3601));
    assert!(env.wall_micros() - wall >= 3_600_000_000);
    env.set_wall_offset(-7_200_000_000);
    assert!(env.wall_micros() < wall);
}

#[test]
#[should_panic(expected = "seed=5: deadlock")]
fn deadlock_is_reported_with_the_seed() {
    Sim::new(5).block_on(std::future::pending::<()>());
}

#[test]
fn canceled_sleep_leaves_no_timer() {
    let (sim, env) = start_node(1);
    sim.block_on(async {
        let long = Box::pin(env.sleep(Duration::from_secs(1000)));
        let short = Box::pin(env.sleep(Duration::from_millis(1)));
        drop(futures_util::future::select(long, short).await);
    });
    assert_eq!(sim.run_events(100), 0);
    assert!(sim.elapsed() < Duration::from_secs(1));
}

#[test]
fn crash_drops_only_tasks_and_handles_of_its_node() {
    let sim = Sim::new(2);
    let a = sim.node_env("a");
    let b = sim.node_env("b");
    let counts = Rc::new((Cell::new(0), Cell::new(0)));
    for (env, second) in [(a.clone(), false), (b.clone(), true)] {
        let counts = Rc::clone(&counts);
        env.clone().spawn(TaskClass::Foreground, async move {
            loop {
                env.sleep(Duration::from_millis(1)).await;
                let count = if second { &counts.1 } else { &counts.0 };
                count.set(count.get() + 1);
            }
        });
    }
    let file = sim.block_on(create_file(&a, "/f"));
    sim.run_for(Duration::from_millis(10));
    let before = counts.0.get();
    let again = sim.crash(&a);
    sim.run_for(Duration::from_millis(10));
    assert_eq!(counts.0.get(), before);
    assert!(counts.1.get() > before);
    assert!(!a.is_alive());
    assert!(again.is_alive());
    assert!(a.restart().is_alive());
    assert!(sim.block_on(file.sync()).is_err());
    assert!(sim.block_on(a.list(Path::new("/"))).is_err());
    assert!(sim.block_on(again.list(Path::new("/"))).is_ok());
}

#[test]
fn task_can_crash_its_own_node() {
    let sim = Rc::new(Sim::new(3));
    let env = sim.node_env("a");
    let reached = Rc::new(Cell::new(0));
    let inside = Rc::clone(&reached);
    let world = Rc::clone(&sim);
    let node = env.clone();
    env.spawn(TaskClass::Foreground, async move {
        inside.set(1);
        world.crash(&node);
        node.coop().await;
        node.sleep(Duration::from_millis(1)).await;
        inside.set(2);
    });
    sim.run_for(Duration::from_secs(1));
    assert_eq!(reached.get(), 1);
}

#[test]
fn power_failure_may_lose_only_unsynced_bytes_and_names() {
    let mut data_lost = false;
    let mut name_lost = false;
    let mut all_kept = false;
    for seed in 0..100 {
        let (sim, env) = start_node(seed);
        sim.block_on(async {
            let synced = create_file(&env, "/synced").await;
            synced.write_at(0, build_page(1)).await.0.unwrap();
            synced.sync().await.unwrap();
            env.sync_dir(Path::new("/")).await.unwrap();
            synced.write_at(PAGE_BYTES as u64, build_page(2)).await.0.unwrap();
            let nameless = create_file(&env, "/nameless").await;
            nameless.write_at(0, build_page(3)).await.0.unwrap();
            nameless.sync().await.unwrap();
        });
        let env = sim.crash(&env);
        let bytes = env.disk().read_raw(Path::new("/synced")).unwrap();
        assert_eq!(bytes[..PAGE_BYTES], build_page(1)[..], "seed={seed}");
        let rest = &bytes[PAGE_BYTES..];
        assert!(rest.iter().all(|b| *b == 0 || *b == 2), "seed={seed}");
        let data_kept = rest.len() == PAGE_BYTES && rest.iter().all(|b| *b == 2);
        let named = env.disk().read_raw(Path::new("/nameless"));
        if let Ok(bytes) = &named {
            assert_eq!(bytes[..], build_page(3)[..], "data was synced, only its name was not");
        }
        data_lost |= !data_kept;
        name_lost |= named.is_err();
        all_kept |= data_kept && named.is_ok();
    }
    assert!(data_lost);
    assert!(name_lost);
    assert!(all_kept);
}

#[test]
fn killed_process_loses_no_completed_write() {
    for seed in 0..50 {
        let (sim, env) = start_node(seed);
        let node = env.clone();
        env.spawn(TaskClass::Foreground, async move {
            let file = create_file(&node, "/f").await;
            file.write_at(0, build_page(1)).await.0.unwrap();
            node.spawn(TaskClass::Foreground, async move {
                drop(file.write_at(PAGE_BYTES as u64, build_page(2)).await);
            });
            std::future::pending::<()>().await;
        });
        while env.disk().stats().writes == 0 {
            sim.run_events(1);
        }
        sim.run_events(2);
        let env = sim.kill(&env);
        let bytes = env.disk().read_raw(Path::new("/f")).unwrap();
        assert_eq!(bytes[..PAGE_BYTES], build_page(1)[..]);
        assert!(bytes[PAGE_BYTES..].iter().all(|b| *b == 2));
    }
}

#[test]
fn write_of_killed_process_lands_late_but_before_the_file_is_opened_for_writing() {
    let path = Path::new("/f");
    let mut has_landed_late = false;
    for seed in 0..100 {
        let (sim, env) = start_node(seed);
        let node = env.clone();
        env.spawn(TaskClass::Foreground, async move {
            let file = create_file(&node, "/f").await;
            file.write_at(0, build_page(1)).await.0.unwrap();
            file.write_at(0, build_page(2)).await.0.unwrap();
        });
        while env.disk().stats().writes == 0 {
            sim.run_events(1);
        }
        sim.run_events(1);
        let env = sim.kill(&env);
        let when_killed = env.disk().read_raw(path).unwrap();
        sim.block_on(env.open(path, OpenMode::ReadWrite)).unwrap();
        let when_opened = env.disk().read_raw(path).unwrap();
        sim.run_for(Duration::from_secs(1));
        assert_eq!(env.disk().read_raw(path).unwrap(), when_opened, "seed={seed}");
        has_landed_late |= when_killed != when_opened;
    }
    assert!(has_landed_late);
}

#[test]
fn hard_link_shares_bytes_and_outlives_first_name() {
    let (sim, env) = start_node(4);
    sim.block_on(async {
        let file = create_file(&env, "/one").await;
        env.link(Path::new("/one"), Path::new("/two")).await.unwrap();
        file.write_at(0, build_page(9)).await.0.unwrap();
        drop(file);
        env.remove(Path::new("/one")).await.unwrap();
        let two = env.open(Path::new("/two"), OpenMode::Read).await.unwrap();
        assert_eq!(two.read_at(0, PAGE_BYTES).await.unwrap()[..], build_page(9)[..]);
        let denied = two.write_at(0, build_page(1)).await.0.unwrap_err();
        assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied);
    });
    assert_eq!(env.disk().files().len(), 1);
}

#[test]
fn read_ends_at_unaligned_end_of_file() {
    let (sim, env) = start_node(4);
    sim.block_on(async {
        let file = create_file(&env, "/f").await;
        file.set_len(PAGE_BYTES as u64 + 100).await.unwrap();
        assert_eq!(file.len().await.unwrap(), PAGE_BYTES as u64 + 100);
        assert_eq!(file.read_at(0, 3 * PAGE_BYTES).await.unwrap().len(), PAGE_BYTES + 100);
        assert_eq!(file.read_at(8 * PAGE_BYTES as u64, PAGE_BYTES).await.unwrap().len(), 0);
    });
}

#[test]
#[should_panic(expected = "direct I/O")]
fn unaligned_read_panics() {
    let (sim, env) = start_node(4);
    sim.block_on(async {
        let file = create_file(&env, "/f").await;
        drop(file.read_at(100, PAGE_BYTES).await);
    });
}

#[test]
fn faults_are_reported_and_counted() {
    let (sim, env) = start_node(6);
    sim.block_on(async {
        let file = create_file(&env, "/f").await;
        file.write_at(0, build_page(1)).await.0.unwrap();
        let always = 1_000_000;
        env.disk().set_faults(Faults {
            read_error: always,
            write_error: always,
            sync_error: always,
            ..Faults::none()
        });
        assert!(file.read_at(0, PAGE_BYTES).await.is_err());
        assert!(file.write_at(0, build_page(2)).await.0.is_err());
        assert!(file.sync().await.is_err());
        assert!(env.sync_dir(Path::new("/")).await.is_err());
        env.disk().set_faults(Faults { bit_flip: always, ..Faults::none() });
        file.write_at(0, build_page(0)).await.0.unwrap();
        let ones: u32 =
            file.read_at(0, PAGE_BYTES).await.unwrap().iter().map(|b| b.count_ones()).sum();
        assert_eq!(ones, 1);
        let only = Some("/other".to_owned());
        env.disk().set_faults(Faults { read_error: always, path_contains: only, ..Faults::none() });
        file.read_at(0, PAGE_BYTES).await.unwrap();
    });
    assert_eq!(env.disk().stats().faults, 5);
}

#[test]
fn full_disk_refuses_only_growth_until_space_is_freed() {
    let (sim, env) = start_node(7);
    sim.block_on(async {
        let capacity = Some(2 * PAGE_BYTES as u64);
        env.disk().set_faults(Faults { capacity, ..Faults::none() });
        let a = create_file(&env, "/a").await;
        let b = create_file(&env, "/b").await;
        a.write_at(0, build_page(1)).await.0.unwrap();
        b.write_at(0, build_page(1)).await.0.unwrap();
        let full = b.write_at(PAGE_BYTES as u64, build_page(1)).await.0.unwrap_err();
        assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        assert_eq!(b.len().await.unwrap(), PAGE_BYTES as u64);
        b.write_at(0, build_page(2)).await.0.unwrap();
        drop(a);
        env.remove(Path::new("/a")).await.unwrap();
        b.write_at(PAGE_BYTES as u64, build_page(1)).await.0.unwrap();
    });
    assert_eq!(env.disk().used(), 2 * PAGE_BYTES as u64);
}

#[test]
fn image_restores_flipped_and_overwritten_bytes() {
    let (sim, env) = start_node(8);
    let path = Path::new("/f");
    sim.block_on(async {
        let file = create_file(&env, "/f").await;
        file.write_at(0, build_page(1)).await.0.unwrap();
        file.sync().await.unwrap();
        env.sync_dir(Path::new("/")).await.unwrap();
    });
    let env = sim.crash(&env);
    let image = env.disk().image();
    env.disk().flip(path, 10, 0x80).unwrap();
    assert_eq!(env.disk().read_raw(path).unwrap()[10], 0x81);
    env.disk().write_raw(path, vec![5; 3]).unwrap();
    assert_eq!(env.disk().read_raw(path).unwrap(), [5; 3]);
    env.disk().restore(&image);
    assert_eq!(env.disk().read_raw(path).unwrap()[..], build_page(1)[..]);
}

#[test]
fn run_for_advances_idle_clock() {
    let sim = Sim::new(1);
    for _ in 0..3 {
        let before = sim.elapsed();
        sim.run_for(Duration::from_millis(20));
        assert_eq!(sim.elapsed() - before, Duration::from_millis(20));
    }
}
