//! Gossip, failure detectors and placement of simulated nodes without data agree again after
//! faults.

use std::cell::Cell;

use coronet_sim::for_each_seed;
use coronet_tools::sim::gossip_only::{Options, run};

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
