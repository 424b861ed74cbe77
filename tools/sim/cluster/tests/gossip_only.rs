//! Gossip, failure detectors and placement of simulated nodes without data agree again after
//! faults. Whole nodes without clients send little and stop using failed nodes.

use std::cell::Cell;
use std::time::Duration;

use coronet_sim::for_each_seed;
use coronet_sim_cluster::cluster::idle::IdleCluster;
use coronet_sim_cluster::gossip_only::{Options, run};

#[test]
fn hundred_nodes_agree_after_faults() {
    let disturbances = Cell::new(0);
    for_each_seed(0..3, |seed| {
        let report = run(seed, &Options { nodes: 100, seconds: 20 });
        assert!(report.violations.is_empty(), "seed {seed}:\n{}", report.violations.join("\n"));
        disturbances.set(disturbances.get() + report.disturbances);
    });
    assert!(disturbances.get() > 3, "{} disturbances, expected over 3", disturbances.get());
}

/// A cluster of more than 100 nodes has only 16 initial nodes. In the end all nodes suspect the
/// killed node and no other.
#[test]
#[ignore = "simulates a heavy load"]
fn two_hundred_nodes_join_through_sixteen_initial_nodes() {
    let report = run(1, &Options { nodes: 200, seconds: 5 });
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
    assert!(report.fault_free.node_hours > 1.0, "{report:?}");
    assert!(!report.detection.is_zero(), "{report:?}");
}

#[test]
fn up_to_ten_nodes_agree_after_faults() {
    for_each_seed(0..20, |seed| {
        let nodes = 1 + usize::try_from(seed % 10).unwrap_or(0);
        let report = run(seed, &Options { nodes, seconds: 20 });
        assert!(report.violations.is_empty(), "seed {seed}:\n{}", report.violations.join("\n"));
    });
}

#[test]
fn same_seed_replays_same_run() {
    let options = Options { nodes: 20, seconds: 5 };
    assert_eq!(run(7, &options), run(7, &options));
    assert_ne!(run(7, &options).hash, run(8, &options).hash);
}

/// Returns the bytes per node and second during a round of anti-entropy and 3 cycles of collection.
fn check_idle_cluster(nodes: usize) -> f64 {
    let mut cluster = IdleCluster::start(nodes);
    let bytes = cluster.run_for(Duration::from_secs(60));
    println!("{nodes} nodes: {bytes:.0} bytes per node and second");
    assert_eq!(cluster.find_min_counter("cluster.collection_cycle"), Some(3));
    assert_eq!(cluster.count_nodes_using(0), nodes);
    cluster.isolate_host(0);
    cluster.run_for(Duration::from_millis(3_500));
    assert_eq!(cluster.count_nodes_using(0), 1);
    bytes
}

#[test]
fn idle_nodes_send_no_more_in_a_larger_cluster_and_detect_a_cut() {
    let of_ten = check_idle_cluster(10);
    assert!(of_ten < 2_000.0);
    assert!(check_idle_cluster(30) <= of_ten);
}

#[test]
fn node_is_not_used_while_a_data_core_is_stuck() {
    let mut cluster = IdleCluster::start(7);
    let host = cluster.stall_data_core(Duration::from_secs(10)).unwrap();
    cluster.run_for(Duration::from_secs(7));
    assert_eq!(cluster.count_nodes_using(host), 1);
    cluster.run_for(Duration::from_millis(3_500));
    assert_eq!(cluster.count_nodes_using(host), 7);
}
