//! An operator who makes mistakes. `CORONET_SIM_SEED=7` or `0..2000` selects the seeds.

use std::time::Duration;

use coronet_net::codec::{ClusterRequest, KeyspaceAction, Request};
use coronet_net::{ErrorCode, Op, Quorum, RequestHeader, Status};
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::topology::log::RefoundRequest;
use coronet_ring::{Epoch, NodeId, Topology};
use coronet_sim_cluster::cluster::operator::{MISTAKE_KINDS, run};

use crate::script::{START_TIME, Script};
use crate::support::check_random_runs;

#[test]
fn no_mistake_loses_data_or_leaves_no_way_out() {
    check_random_runs(0..MISTAKE_KINDS, run);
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
        let seeds = (0..40).map(|round| first_seed + round * MISTAKE_KINDS);
        crate::support::search_bug(bug, checker, seeds, run);
    }
}

fn build_empty_change(known: &Topology) -> Command {
    let target = known.table().with_epoch(Epoch(2));
    Command::Begin { target, lost: [].into(), counts: [].into() }
}

/// Founds a new log on host 0.
fn refound_log(script: &Script, known: &Topology) {
    let request = RefoundRequest::new(known).encode();
    script.operate(0, &Request::Cluster(ClusterRequest::Change(&request)));
}

#[test]
fn node_serves_nothing_if_a_new_log_has_missed_its_change() {
    let mut script = Script::start_without_stale_nodes();
    script.put(0, b"key", None);
    let first = script.fetch_topology(0);
    script.cut_off(0);
    script.settle();
    script.change_topology(1, &build_empty_change(&first));
    refound_log(&script, &first);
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
    build_empty_change(&first).encode(&mut change);
    let (sim, client) = (&script.world.sim, script.block_on(script.connect(0)));
    let request = Request::Cluster(ClusterRequest::Change(&change));
    let mut replies = client.send(&request, &RequestHeader::new(Op::Cluster, 0), None);
    sim.run_for(START_TIME);
    refound_log(&script, &first);
    assert!(matches!(sim.block_on(replies.recv()).unwrap().header.status, Status::Error(_)));
    script.settle();
    assert_eq!(script.fetch_topology(0).table(), first.table());
}

#[test]
fn node_that_has_missed_a_keyspace_never_creates_it_again() {
    let create = |script: &Script, host, n| {
        let settings = [("n", n)];
        let creation = script.send_keyspace(host, KeyspaceAction::Create, "z", &settings);
        script.block_on(creation).header.status
    };
    let mut script = Script::start_without_stale_nodes();
    script.isolate(0);
    assert_eq!(create(&script, 1, "1"), Status::Ok);
    let unavailable = Status::Error(ErrorCode::NotEnoughReplicas);
    assert_eq!(create(&script, 0, "3"), unavailable);
    script.world.peer_network.heal(script.world.normal_conditions);
    let mut attempts = (0..2000).map(|_| {
        script.world.sim.run_for(Duration::from_millis(10));
        create(&script, 0, "3")
    });
    let refusal = attempts.find(|it| *it != unavailable);
    assert_eq!(refusal, Some(Status::Error(ErrorCode::InvalidArgument)));
}

/// Host 0 is cut off and has founded a new log. Returns its node.
fn start_with_refounded_node() -> (Script, NodeId) {
    let mut script = Script::start_without_stale_nodes();
    script.put(1, b"key", None);
    let (first, node) = (script.fetch_topology(0), script.find_node(0));
    script.cut_off(0);
    script.settle();
    refound_log(&script, &first);
    (script, node)
}

#[test]
fn node_that_is_given_up_bars_no_member_with_a_new_log() {
    let (mut script, lost) = start_with_refounded_node();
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
    let (mut script, lone) = start_with_refounded_node();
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
    let target = rebalance_table(known.table(), Epoch(2), staying).unwrap();
    let lost = known.nodes().into_iter().filter(|node| is_lost(*node)).collect();
    script.change_topology(host, &Command::Begin { target, lost, counts: [].into() });
}
