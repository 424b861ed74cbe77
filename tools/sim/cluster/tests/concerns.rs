//! A node lists what needs a person, for as long as the cause lasts.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ClusterRequest, Request};
use coronet_net::report::ReportKind;
use coronet_relay::RegionView;
use coronet_ring::region::partners::RegionCommand;
use coronet_ring::topology::Command;
use serde_json::Value;

use crate::operator::remove_nodes;
use crate::script::{START_TIME, Script};

fn has_concern(script: &Script, host: usize, kind: &str) -> bool {
    is_listed_in(&script.operate(host, &Request::Report(ReportKind::Status)), kind)
}

pub fn is_listed_in(status: &[u8], kind: &str) -> bool {
    let status: Value = serde_json::from_slice(status).unwrap();
    status["concerns"].as_array().unwrap().iter().any(|concern| concern["kind"] == kind)
}

#[test]
fn damage_on_an_isolated_node_is_listed_until_it_is_rebuilt() {
    let mut script = Script::start_without_stale_nodes();
    let table = script.fill_table("key");
    script.cut_off(0);
    script.damage(&table);
    script.world.run_for(START_TIME * 2);
    let kinds = ["damage", "unreachable"];
    assert_eq!(kinds.map(|kind| has_concern(&script, 0, kind)), [true; 2]);
    script.heal();
    assert_eq!(kinds.map(|kind| has_concern(&script, 0, kind)), [false; 2]);
}

#[test]
fn removed_node_is_not_serving_and_does_not_judge_the_voters() {
    let mut script = Script::start_without_stale_nodes();
    let lost = script.find_node(0);
    script.cut_off(0);
    script.settle();
    let kinds = ["not_serving", "voters"];
    assert_eq!(kinds.map(|kind| has_concern(&script, 0, kind)), [false, true]);
    remove_nodes(&script, 1, |node| node == lost);
    script.settle();
    script.heal();
    assert_eq!(kinds.map(|kind| has_concern(&script, 0, kind)), [true, false]);
}

#[test]
fn voter_without_its_log_is_listed_until_it_votes_again() {
    let mut script = Script::start_without_stale_nodes();
    script.world.stop_process(2, false);
    script.world.run_for(START_TIME * 3);
    let env = script.world.hosts[2].env.clone();
    let log = env.disk().files().into_iter().find(|it| it.ends_with("topology"));
    script.block_on(env.remove(&log.unwrap())).unwrap();
    script.world.start_process(2);
    let is_listed = |script: &Script| (0..2).any(|host| has_concern(script, host, "voters"));
    let is_short = |script: &Script| script.read_counter(0, "cluster.voters") < 3;
    let mut short_steps = 0;
    for _ in 0..60 {
        script.world.run_for(Duration::from_millis(200));
        if is_short(&script) {
            short_steps += 1;
            assert!(is_listed(&script) || !is_short(&script));
        }
    }
    assert!(short_steps > 0 && !is_listed(&script));
}

#[test]
fn region_without_a_relay_is_listed_until_it_is_removed() {
    let request = Request::Cluster(ClusterRequest::RegionState { known_version: 0 });
    let west = RegionView::decode(&Script::start_with("N=1").operate(0, &request), None).unwrap();
    let mut script = Script::start();
    script.change_topology(0, &Command::Region(west.build_addition("west", "west:4720")));
    assert!(!has_concern(&script, 0, "region_lag"));
    // One node is cheaper to simulate than three.
    script.while_stopped(&[1, 2], |world| world.sim.run_for(Duration::from_secs(300)));
    assert!(has_concern(&script, 0, "region_lag"));
    script.change_topology(0, &Command::Region(RegionCommand::Remove(west.id())));
    assert!(!has_concern(&script, 0, "region_lag"));
}
