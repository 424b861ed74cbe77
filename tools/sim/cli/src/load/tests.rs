//! The simulation agrees with queueing theory, and a cluster serves through the loss of a rack.

use coronet_sim_cluster::service_times::{DiskTimes, Unit};

use super::*;

/// Only reads take time: 100 µs each, so a core serves 10,000 per second.
const ONLY_READS: ServiceTimes = ServiceTimes {
    read: 100.0,
    write: 0.0,
    written_kib: 0.0,
    rpc: 0.0,
    client_segment: 0.0,
    peer_segment: 0.0,
    wire_kib: 0.0,
    wakeup: 0.0,
    sync: 0.0,
};

fn build_options(nodes: usize, pace: Pace) -> Options {
    Options {
        seed: 1,
        nodes,
        racks: 3,
        data_cores: 1,
        control_cores: 1,
        service_times: ONLY_READS,
        connections: 4,
        pace,
        keys: 500,
        has_fill: true,
        read_percent: 100,
        value_bytes: 100,
        r: Quorum::MAJORITY,
        w: Quorum::MAJORITY,
        window: Duration::from_millis(300),
        has_failures: false,
        is_control_shared: false,
        joining: 0,
        is_linearizable: false,
        redis: None,
        partitions: None,
        replicas: None,
        storage: Storage::default(),
        aging: Duration::ZERO,
    }
}

fn run_windows(options: &Options) -> Vec<Window> {
    let mut windows = Vec::new();
    run(options, |report| windows.push(report.window)).unwrap();
    windows
}

fn assert_near(measured: f64, expected: f64) {
    assert!((measured / expected - 1.0).abs() < 0.06, "{measured}, expected {expected}");
}

#[test]
fn closed_loop_saturates_the_core_at_its_service_rate() {
    let window = &run_windows(&build_options(1, Pace::Depth(8)))[0];
    assert_near(window.rate, 10_000.0);
    assert_near(window.data_core, 1.0);
    assert_eq!(window.misses + window.failed, 0);
}

#[test]
fn redis_clients_find_only_the_filled_keys() {
    for has_fill in [true, false] {
        let options = build_options(1, Pace::Depth(8));
        let window = Duration::from_millis(20);
        let redis = Some(RedisLoad::Strings);
        let window = &run_windows(&Options { redis, has_fill, window, ..options })[0];
        assert!(window.requests > 0 && window.failed == 0);
        assert_eq!(window.misses, if has_fill { 0 } else { window.requests });
    }
}

#[test]
fn node_accepts_the_writes_of_each_redis_load() {
    for load in [RedisLoad::Hashes, RedisLoad::Extensions, RedisLoad::Scripts] {
        let options = Options {
            redis: Some(load),
            has_fill: load == RedisLoad::Extensions,
            keys: 1,
            connections: 1,
            value_bytes: 1,
            read_percent: 0,
            window: Duration::from_millis(5),
            ..build_options(1, Pace::Depth(1))
        };
        let window = &run_windows(&options)[0];
        assert!(window.requests > 0 && window.failed == 0, "{load:?}");
    }
}

#[test]
fn quorum_read_costs_two_reads() {
    let window = &run_windows(&build_options(3, Pace::Rate(6_000.0)))[0];
    assert_near(window.rate, 6_000.0);
    assert_near(window.micros_per_request, 200.0);
}

#[test]
fn latency_grows_with_utilization() {
    let p99_at =
        |rate| run_windows(&build_options(1, Pace::Rate(rate)))[0].get.as_ref().unwrap().p99;
    assert!(p99_at(9_000.0) > 3.0 * p99_at(1_000.0));
}

#[test]
fn reads_miss_without_a_fill() {
    let options = Options { has_fill: false, ..build_options(1, Pace::Rate(1_000.0)) };
    let window = &run_windows(&options)[0];
    assert!(window.requests > 0);
    assert_eq!(window.misses, window.requests);
}

#[test]
fn equal_seeds_give_equal_windows() {
    let options = Options { read_percent: 50, ..build_options(3, Pace::Rate(2_000.0)) };
    let format_run = |seed| format!("{:?}", run_windows(&Options { seed, ..options.clone() }));
    assert_eq!(format_run(1), format_run(1));
    assert_ne!(format_run(1), format_run(2));
}

#[test]
fn loss_of_a_rack_fails_no_request_and_causes_hints() {
    let windows = run_windows(&Options {
        service_times: ServiceTimes::default(),
        read_percent: 50,
        has_failures: true,
        ..build_options(6, Pace::Rate(5_000.0))
    });
    assert_eq!(windows.len(), 10);
    for window in &windows {
        assert!(window.requests > 0 && window.failed == 0, "{window:?}");
    }
    let repair = windows.iter().find(|window| window.name == "rack being repaired").unwrap();
    assert!(repair.gossip_bytes > 0.0 && repair.anti_entropy_bytes > 0.0, "{repair:?}");
    assert!(windows[7..].iter().any(|window| window.hint_bytes > 0.0), "{windows:?}");
}

#[test]
fn loss_of_the_only_node_fails_requests() {
    let windows = run_windows(&Options { has_failures: true, ..build_options(1, Pace::Depth(1)) });
    assert_eq!(windows[1].name, "node just lost");
    assert!(windows[1].failed > 0 && windows[1].requests == 0, "{:?}", windows[1]);
}

/// Before the failure detector suspects the node, only its rank keeps reads away from it.
#[test]
fn reads_avoid_a_silent_replica_after_their_first_hedges() {
    let windows = run_windows(&Options {
        window: Duration::from_secs(2),
        has_failures: true,
        ..build_options(3, Pace::Rate(3_000.0))
    });
    assert_eq!(windows[1].name, "node just lost");
    let latencies = windows[1].get.as_ref().unwrap();
    assert!(latencies.max > 20_000.0 && latencies.p90 < 2_000.0, "{latencies:?}");
}

#[test]
fn joining_nodes_take_over_half_of_the_reads_and_miss_no_key() {
    let options = Options {
        window: Duration::from_secs(1),
        joining: 3,
        ..build_options(3, Pace::Rate(1_000.0))
    };
    let windows = run_windows(&options);
    assert!(windows.iter().all(|it| it.requests > 0 && it.failed + it.misses == 0), "{windows:?}");
    let [calm, _, .., grown] = &windows[..] else { panic!("{windows:?}") };
    assert!(grown.data_core < 0.75 * calm.data_core, "{calm:?} {grown:?}");
}

/// One node, on which only the work with the disk takes time. Its keys are 15 times its cache.
fn run_on_disk(read_percent: u64, pace: Pace, storage: Storage) -> Report {
    let service_times = ServiceTimes { read: 0.0, ..ONLY_READS };
    let options = Options {
        service_times,
        keys: 4000,
        value_bytes: 1000,
        read_percent,
        storage: Storage {
            cache_bytes: Some(256 << 10),
            memtable_bytes: Some(128 << 10),
            ..storage
        },
        aging: Duration::from_millis(500),
        ..build_options(1, pace)
    };
    let mut reports = Vec::new();
    run(&options, |report| reports.push(report)).unwrap();
    assert_eq!(reports[0].window.misses + reports[0].window.failed, 0);
    reports.remove(0)
}

#[test]
fn cold_reads_saturate_the_disk_or_the_core() {
    let bandwidth = std::num::NonZeroU64::new(50_000_000);
    let report = run_on_disk(100, Pace::Depth(8), Storage { bandwidth, ..Storage::default() });
    assert_near(report.disk_read_bytes + report.disk_written_bytes, 50e6);
    assert!(report.disk_reads > 0.8 * report.window.rate, "{report:?}");
    let times = DiskTimes { disk_read: 200.0, table_kib: 0.0 };
    let report = run_on_disk(100, Pace::Depth(8), Storage { times, ..Storage::default() });
    assert_near(report.disk_reads, 5000.0);
    assert_near(report.window.data_core, 1.0);
}

#[test]
fn core_pays_for_the_reads_of_requests_and_for_each_operation_of_compactions() {
    let times = DiskTimes { disk_read: 100.0, table_kib: 0.0 };
    let report = run_on_disk(0, Pace::Rate(4000.0), Storage { times, ..Storage::default() });
    assert!(report.disk_reads > 1.1 * report.window.rate, "{report:?}");
    let [reads, tables] = [Unit::DiskRead, Unit::TableOperation].map(|it| report.window.work[&it]);
    assert!((80.0..105.0).contains(&reads.micros), "{report:?}");
    assert!(reads.count + tables.count > report.disk_reads / report.window.rate, "{report:?}");
    assert_near(report.window.micros_per_request, 100.0 * (reads.count + tables.count));
}

#[test]
fn units_of_work_add_up_to_the_time_of_the_cores() {
    let options = Options {
        service_times: ServiceTimes::default(),
        read_percent: 0,
        control_cores: 0,
        ..build_options(3, Pace::Depth(4))
    };
    let window = &run_windows(&options)[0];
    assert_near(window.work.values().map(|work| work.micros).sum(), window.micros_per_request);
    assert_near(window.work[&Unit::Write].count, 3.0);
}

#[test]
fn compactions_delay_requests_and_limit_the_rate_of_writes() {
    let costly =
        Storage { times: DiskTimes { disk_read: 0.0, table_kib: 40.0 }, ..Storage::default() };
    let [free, paid] =
        [Storage::default(), costly].map(|it| run_on_disk(50, Pace::Rate(4000.0), it));
    assert!(paid.window.get.unwrap().p50 > 1.1 * free.window.get.unwrap().p50);
    let saturated = run_on_disk(0, Pace::Depth(8), costly).window;
    // Flushes alone would allow 25,000.
    assert!(saturated.data_core > 0.8 && saturated.rate < 12_000.0, "{saturated:?}");
}
