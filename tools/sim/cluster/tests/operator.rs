//! An operator who makes mistakes. `CORONET_SIM_SEED=7` or `0..2000` selects the seeds.

use std::time::Duration;

use coronet_net::codec::{ClusterRequest, KeyspaceAction, KeyspaceRequest, Request, Settings};
use coronet_net::{ErrorCode, Op, Quorum, RequestHeader, Status};
use coronet_ring::topology::Command;
use coronet_ring::topology::log::RefoundRequest;
use coronet_ring::{Epoch, NodeId};
use coronet_sim_cluster::cluster::operator::{MISTAKE_KINDS, run};
use coronet_sim_cluster::cluster::requests::connect;

use crate::parallel::map_seeds;
use crate::script::{START_TIME, Script};

#[test]
fn no_mistake_loses_data_or_leaves_no_way_out() {
    let reports = map_seeds(0..MISTAKE_KINDS, |seed| {
        let report = run(seed, None);
        if let Some(first) = report.violations.first() {
            println!("seed {seed} FAILED: {}: {first}", report.setting);
        }
        report
    });
    let writes: u64 = reports.iter().map(|report| report.acknowledged).sum();
    let mistakes: u64 = reports.iter().map(|report| report.faults).sum();
    println!("{} seeds, {writes} writes acknowledged, {mistakes} mistakes", reports.len());
    assert_eq!(reports.iter().filter(|report| !report.violations.is_empty()).count(), 0);
    assert!(writes > mistakes);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "searches seeds for seeded bugs"]
fn seeded_bugs_are_found() {
    use coronet_probe::Bug;
    for (bug, first_seed, checker) in [
        (Bug::OlderMembersIgnored, 67, "lost: "),
        (Bug::VotersIgnoreRacks, 549, "no way out: "),
        (Bug::RefusedChangeProposed, 32, "failed command: "),
        (Bug::ReplacementsNotCounted, 12, "the old disk is barred"),
    ] {
        // These seeds begin with the same mistake.
        let mut seeds = (0..40).map(|round| first_seed + round * MISTAKE_KINDS);
        let finds =
            |seed: &u64| run(*seed, Some(bug)).violations.iter().any(|it| it.contains(checker));
        let seed = seeds.find(finds).unwrap_or_else(|| panic!("{bug} is not found"));
        println!("{bug}: seed {seed}");
        assert_eq!(run(seed, None).violations, Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn node_serves_nothing_if_a_new_log_has_missed_its_change() {
    let mut script = Script::start_without_stale_nodes();
    script.put(0, b"key", None);
    let first = script.fetch_topology(0);
    script.cut_off(0);
    script.settle();
    let mut change = Vec::new();
    let target = first.table().with_epoch(Epoch(2));
    Command::Begin { target, lost: [].into(), counts: [].into() }.encode(&mut change);
    for (host, request) in [(1, change), (0, RefoundRequest::new(&first).encode())] {
        script.operate(host, &Request::Cluster(ClusterRequest::Change(&request)));
    }
    script.heal();
    assert!(matches!(script.read(1, b"key", Quorum(1)), Status::Error(_)));
    assert_eq!(script.read(0, b"key", Quorum(1)), Status::Ok);
}

#[test]
fn new_log_drops_a_command_that_waits_for_the_old_one() {
    let mut script = Script::start_without_stale_nodes();
    let first = script.fetch_topology(0);
    script.cut_off(0);
    script.settle();
    let mut change = Vec::new();
    let target = first.table().with_epoch(Epoch(2));
    Command::Begin { target, lost: [].into(), counts: [].into() }.encode(&mut change);
    let (sim, node) = (&script.world.sim, script.world.directory.borrow()[0].clone().unwrap());
    let client = sim.block_on(connect(&sim.node_env("clients"), &node)).unwrap();
    let request = Request::Cluster(ClusterRequest::Change(&change));
    let mut replies = client.send(&request, &RequestHeader::new(Op::Cluster, 0), None);
    sim.run_for(START_TIME);
    script.operate(
        0,
        &Request::Cluster(ClusterRequest::Change(&RefoundRequest::new(&first).encode())),
    );
    assert!(matches!(sim.block_on(replies.recv()).unwrap().header.status, Status::Error(_)));
    script.settle();
    assert_eq!(script.fetch_topology(0).table(), first.table());
}

#[test]
fn node_that_has_missed_a_keyspace_never_creates_it_again() {
    let create = |script: &Script, host, n| {
        let mut buffer = Vec::new();
        let settings = Settings::encode([("n", n)], &mut buffer);
        let request = KeyspaceRequest { action: KeyspaceAction::Create, name: "z", settings };
        script
            .call(host, &Request::Keyspace(request), &RequestHeader::new(Op::Keyspace, 0))
            .header
            .status
    };
    let mut script = Script::start_without_stale_nodes();
    script.cut_off(0);
    script.world.run_for(START_TIME * 3);
    assert_eq!(create(&script, 1, "1"), Status::Ok);
    let unavailable = Status::Error(ErrorCode::NotEnoughReplicas);
    assert_eq!(create(&script, 0, "3"), unavailable);
    script.world.peer_network.heal(script.world.normal_conditions);
    let mut attempts = (0..2000).map(|_| {
        script.world.sim.run_for(Duration::from_millis(10));
        create(&script, 0, "3")
    });
    assert_eq!(
        attempts.find(|it| *it != unavailable),
        Some(Status::Error(ErrorCode::InvalidArgument))
    );
}

#[test]
fn node_that_is_given_up_bars_no_member_with_a_new_log() {
    let mut script = Script::start_without_stale_nodes();
    script.put(1, b"key", None);
    let (first, lost) = (script.fetch_topology(0), script.find_node(0));
    script.cut_off(0);
    script.settle();
    script.operate(
        0,
        &Request::Cluster(ClusterRequest::Change(&RefoundRequest::new(&first).encode())),
    );
    remove_nodes(&script, 1, |node| node == lost);
    assert!((0..2000).any(|_| {
        script.world.sim.run_for(Duration::from_millis(10));
        script.fetch_topology(1).is_settling()
    }));
    script.world.stop_process(2, false);
    script.heal();
    assert_eq!(script.read(1, b"key", Quorum(1)), Status::Ok);
    assert!(script.fetch_topology(1).is_settling());
    assert!(matches!(script.read(0, b"key", Quorum(1)), Status::Error(_)));
}

#[test]
fn of_two_sides_that_have_removed_each_other_the_older_log_serves() {
    let mut script = Script::start_without_stale_nodes();
    script.put(1, b"key", None);
    let (first, lone) = (script.fetch_topology(0), script.find_node(0));
    script.cut_off(0);
    script.settle();
    script.operate(
        0,
        &Request::Cluster(ClusterRequest::Change(&RefoundRequest::new(&first).encode())),
    );
    remove_nodes(&script, 0, |node| node != lone);
    remove_nodes(&script, 1, |node| node == lone);
    script.world.run_for(START_TIME * 4);
    script.world.peer_network.heal(script.world.normal_conditions);
    // A node that starts dials all initial nodes.
    script.while_stopped(&[1, 2], |_| {});
    assert_eq!(script.read(1, b"key", Quorum::ALL), Status::Ok);
    assert!(matches!(script.read(0, b"key", Quorum(1)), Status::Error(_)));
}

/// `coronet cluster commit --remove` on `host`.
pub fn remove_nodes(script: &Script, host: usize, is_lost: impl Fn(NodeId) -> bool) {
    let known = script.fetch_topology(host);
    let staying = known.table().nodes().iter().filter(|node| !is_lost(node.id)).cloned().collect();
    let target = known.table().rebalance(Epoch(2), staying).unwrap();
    let lost = known.nodes().into_iter().filter(|node| is_lost(*node)).collect();
    let mut change = Vec::new();
    Command::Begin { target, lost, counts: [].into() }.encode(&mut change);
    script.operate(host, &Request::Cluster(ClusterRequest::Change(&change)));
}
