use coronet_net::codec::StatsReply;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::placement::{create_table, measure_balance};
use coronet_ring::{Epoch, Incarnation, KeyspaceId, NodeId, PlacedNode, Topology};

use super::view::StatsByNode;
use super::*;

fn build_member(id: u128) -> Member {
    Member {
        id: NodeId(id),
        version: MemberVersion::default(),
        incarnation: Incarnation(1),
        status: MemberStatus::Up,
        client_address: format!("10.0.0.{id}:4720"),
        peer_address: format!("10.0.0.{id}:4721"),
        rack: format!("rack-{id}"),
        weight: 1,
        cores: 1,
        topology: 1,
        cleaned: 0,
    }
}

/// Nodes 1 and 2 have data, node 3 waits.
fn build_view() -> ClusterView {
    let placed = |id: u128| PlacedNode { id: NodeId(id), rack: format!("rack-{id}"), weight: 1 };
    let table = create_table(Epoch(1), 64, 3, (1..=2).map(placed).collect()).unwrap();
    ClusterView {
        topology: Topology::first(table),
        members: (1..=3).map(build_member).collect(),
        reachable: (1..=3).map(NodeId).collect(),
        replicas: [(KeyspaceId::DEFAULT, 3)].into(),
        definitions: Vec::new(),
        voters: Default::default(),
    }
}

fn name_node(id: u128) -> Vec<String> {
    vec![format!("10.0.0.{id}:4720")]
}

fn plan_change(view: &ClusterView, args: &ChangeArgs) -> ChangePlan {
    ChangePlan::new(view, args).unwrap().unwrap()
}

fn list_node_ids(plan: &ChangePlan) -> Vec<u128> {
    plan.target.nodes().iter().map(|node| node.id.0).collect()
}

fn build_stats(node: u128, counters: [(&str, u64); 2]) -> StatsByNode {
    let mut body = Vec::new();
    StatsReply::write(&mut body, counters);
    [(NodeId(node), StatsReply::decode(&body).unwrap())].into()
}

#[test]
fn waiting_nodes_join_and_named_ones_leave() {
    let view = build_view();
    assert_eq!(list_node_ids(&plan_change(&view, &ChangeArgs::default())), [1, 2, 3]);
    let leave = plan_change(&view, &ChangeArgs { leave: name_node(1), ..ChangeArgs::default() });
    assert_eq!((list_node_ids(&leave), leave.lost.len()), (vec![2, 3], 0));
    let remove = plan_change(&view, &ChangeArgs { remove: name_node(2), ..ChangeArgs::default() });
    assert_eq!((list_node_ids(&remove), remove.lost), (vec![1, 3], [NodeId(2)].into()));
    let unknown = ChangeArgs { leave: name_node(9), ..ChangeArgs::default() };
    assert_eq!(ChangePlan::new(&view, &unknown).err().map(|error| error.exit), Some(Exit::Usage));
}

#[test]
fn node_at_the_address_of_one_that_is_down_replaces_it() {
    let mut view = build_view();
    view.members[2].peer_address = view.members[1].peer_address.clone();
    for (down, expected) in [(2, [1, 3]), (3, [1, 2])] {
        view.reachable = (1..=3).filter(|id| *id != down).map(NodeId).collect();
        let plan = plan_change(&view, &ChangeArgs::default());
        assert_eq!((list_node_ids(&plan), plan.lost), (expected.into(), [NodeId(down)].into()));
    }
}

#[test]
fn waiting_node_that_is_down_does_not_join_and_can_be_removed() {
    let mut view = build_view();
    view.reachable.remove(&NodeId(3));
    assert!(ChangePlan::new(&view, &ChangeArgs::default()).unwrap().is_none());
    let weight = ChangeArgs { weight: vec!["10.0.0.1:4720=3".into()], ..ChangeArgs::default() };
    assert_eq!(plan_change(&view, &weight).target.nodes()[0].weight, 3);
    let remove = plan_change(&view, &ChangeArgs { remove: name_node(3), ..ChangeArgs::default() });
    let settling = view.topology.apply(&remove.to_command()).unwrap();
    assert!(settling.apply(&Command::Finish { epoch: Epoch(2) }).unwrap().is_removed(NodeId(3)));
}

#[test]
fn split_moves_nothing_until_a_rebalance() {
    let mut view = build_view();
    let nodes = (1..=5).map(|id| PlacedNode { id: NodeId(id), rack: "rack".into(), weight: 1 });
    view.topology = Topology::first(create_table(Epoch(1), 16, 3, nodes.collect()).unwrap());
    let split_into = |count| ChangeArgs { partitions: Some(count), ..ChangeArgs::default() };
    assert!(ChangePlan::new(&view, &split_into(16)).unwrap().is_none());
    assert_eq!(ChangePlan::new(&view, &split_into(8)).err().map(|it| it.exit), Some(Exit::Usage));
    let split = plan_change(&view, &split_into(256));
    let text = Preview::new(&view, &split, &StatsByNode::new()).format_text("moves");
    assert!(text.contains("16 partitions become 256") && text.contains("moves 0 of 768"), "{text}");
    let balanced = plan_change(&view, &ChangeArgs { rebalance: true, ..split_into(256) });
    assert!(measure_balance(&split.target).max_quota_gap > 1);
    assert!(measure_balance(&balanced.target).max_quota_gap <= 1);
}

#[test]
fn preview_has_bytes_time_and_warnings() {
    let mut view = build_view();
    let stats =
        build_stats(1, [("keyspace.0.table_bytes", 60 << 30), ("cluster.transfer_rate", 1 << 30)]);
    let text = Preview::new(&view, &plan_change(&view, &ChangeArgs::default()), &stats)
        .format_text("moves");
    assert!(text.contains("about 60 GiB, which takes 4 min"), "{text}");
    assert!(text.contains("retains its quorum") && !text.contains("warning"), "{text}");
    view.replicas.insert(KeyspaceId(99), 1);
    let remove = plan_change(&view, &ChangeArgs { remove: name_node(2), ..ChangeArgs::default() });
    let text = Preview::new(&view, &remove, &stats).format_text("moves");
    assert!(text.contains("N = 1 lose all data of 32 partitions"), "{text}");
}

#[test]
fn status_shows_what_each_node_has_fetched() {
    let mut view = build_view();
    let text = Progress::new(&view, &StatsByNode::new(), &[].into()).to_string();
    assert!(text.starts_with("no change is under way; placement of epoch 1\n"), "{text}");
    assert!(text.contains("10.0.0.3:4720  waiting: no data yet"), "{text}");
    view.topology =
        view.topology.apply(&plan_change(&view, &ChangeArgs::default()).to_command()).unwrap();
    view.members[2].cleaned = 2;
    let stats =
        build_stats(3, [("cluster.transfer_bytes", 1 << 20), ("cluster.transfer_seconds_left", 9)]);
    let full = Progress::new(&view, &stats, &[NodeId(1)].into()).format_summary();
    assert!(full.contains(&format!("the disk of {} is full", view.name(NodeId(1)))), "{full}");
    let text = Progress::new(&view, &stats, &[].into()).to_string();
    assert!(text.contains("about 9 s left"), "{text}");
    assert!(text.contains("joining: 0 of 64 partitions are ready, 1 MiB fetched"), "{text}");
}

#[test]
fn progress_counts_the_replicas_of_the_plan() {
    let mut view = build_view();
    view.replicas.insert(KeyspaceId::DEFAULT, 1);
    let plan = plan_change(&view, &ChangeArgs::default());
    let preview = serde_json::to_value(Preview::new(&view, &plan, &StatsByNode::new())).unwrap();
    view.topology = view.topology.apply(&plan.to_command()).unwrap();
    let summary = Progress::new(&view, &StatsByNode::new(), &[].into()).format_summary();
    assert_eq!(summary, format!("filling: 0 of {} partitions are ready", preview["moved"]));
}

#[test]
fn removal_of_a_dead_node_warns_of_its_writes() {
    let mut view = build_view();
    let plan = plan_change(&view, &ChangeArgs { remove: name_node(2), ..ChangeArgs::default() });
    view.reachable.retain(|node| !plan.lost.contains(node));
    let text = Preview::new(&view, &plan, &StatsByNode::new()).format_text("moves");
    assert!(text.contains("only removed nodes have are lost"), "{text}");
}

#[test]
fn plan_shows_the_voters_and_warns_of_fewer_nodes_than_replicas() {
    let view = build_view();
    let describe = |args| {
        Preview::new(&view, &plan_change(&view, &args), &StatsByNode::new()).format_text("moves")
    };
    let text = describe(ChangeArgs::default());
    assert!(
        text.contains("voters: 1 in rack-1, 1 in rack-2, 1 in rack-3; the cluster can"),
        "{text}"
    );
    let text = describe(ChangeArgs { leave: name_node(1), ..ChangeArgs::default() });
    assert!(text.contains("N = 3 have only 2 of their replicas"), "{text}");
    assert!(text.contains("no change is possible while rack-2 is down"), "{text}");
}
