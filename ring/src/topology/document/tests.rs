use super::*;
use crate::placement::table::PlacedNode;
use crate::placement::{create_table, rebalance_table};
use crate::{Cycle, KeyspaceId, Replication};

fn place_nodes(nodes: &[u128]) -> Vec<PlacedNode> {
    nodes.iter().map(|id| PlacedNode { id: NodeId(*id), rack: id.to_string(), weight: 1 }).collect()
}

fn build_placement_table(epoch: u64, nodes: &[u128]) -> PlacementTable {
    create_table(Epoch(epoch), 16, 3, place_nodes(nodes)).unwrap()
}

fn begin_with(target: PlacementTable) -> Command {
    Command::Begin { target, lost: BTreeSet::new(), counts: [].into() }
}

fn plan_change(topology: &Topology, nodes: &[u128]) -> Command {
    let epoch = Epoch(topology.table().epoch().0 + 1);
    let target = rebalance_table(topology.table(), epoch, place_nodes(nodes)).unwrap();
    begin_with(target)
}

fn report_filled(topology: &Topology, node: u128) -> Command {
    let epoch = topology.target().unwrap().epoch();
    let node = NodeId(node);
    Command::Filled { epoch, node, partitions: topology.list_unfilled(node) }
}

fn define_n(n: u8) -> Replication {
    Replication::new(KeyspaceId::DEFAULT, n)
}

fn plan_n(topology: &Topology, n: u8) -> Command {
    let table = topology.table();
    let target = rebalance_table(&table.widened_to(n), Epoch(2), table.nodes().to_vec()).unwrap();
    Command::Begin { target, lost: BTreeSet::new(), counts: [(KeyspaceId::DEFAULT, n)].into() }
}

#[test]
fn new_placement_table_serves_reads_once_every_new_replica_is_filled() {
    let first = Topology::first(build_placement_table(1, &[1]));
    let filling = first.apply(&plan_change(&first, &[1, 2, 3])).unwrap();
    assert_eq!(filling.table(), first.table());
    let filling = filling.apply(&report_filled(&filling, 1)).unwrap();
    assert_eq!(
        (filling.list_unfilled(NodeId(2)).len(), filling.list_unfilled(NodeId(3)).len()),
        (16, 16)
    );
    let half = filling.apply(&report_filled(&filling, 2)).unwrap();
    assert_eq!((half.table().epoch(), half.filled_count(NodeId(2))), (Epoch(1), 16));
    assert_eq!(half.apply(&report_filled(&filling, 2)), Err(CommandError::Outdated), "repeated");
    let settling = half.apply(&report_filled(&half, 3)).unwrap();
    assert_eq!(settling.table().epoch(), Epoch(2));
    assert_eq!(settling.other_table(), Some(first.table()));
    let last = settling.apply(&Command::Finish { epoch: Epoch(2) }).unwrap();
    assert_eq!((last.change(), last.version()), (None, 6));
    assert!(last.compatible_since() < last.placed_since());
}

#[test]
fn removed_node_never_returns() {
    let first = Topology::first(build_placement_table(1, &[1, 2]));
    let leaving = first.apply(&plan_change(&first, &[1])).unwrap();
    assert_eq!(leaving.lasting_nodes().collect::<Vec<_>>(), [NodeId(1)]);
    // Node 1 is now the first replica of every partition, which concerns keyspaces with N = 1.
    let settling = leaving.apply(&report_filled(&leaving, 1)).unwrap();
    let gone = settling.apply(&Command::Finish { epoch: Epoch(2) }).unwrap();
    assert!(gone.is_removed(NodeId(2)) && !gone.is_removed(NodeId(1)));
    assert_eq!(gone.apply(&plan_change(&gone, &[1, 2])), Err(CommandError::Removed(NodeId(2))));
}

#[test]
fn canceled_change_can_be_replaced_and_its_epoch_is_not_used_again() {
    let first = Topology::first(build_placement_table(1, &[1]));
    let change = plan_change(&first, &[1, 2]);
    let filling = first.apply(&change).unwrap();
    assert_eq!(filling.apply(&change), Err(CommandError::ChangeUnderWay));
    let canceled = filling.apply(&Command::Cancel { epoch: Epoch(2) }).unwrap();
    assert_eq!(canceled.table().epoch(), Epoch(3));
    assert_eq!(canceled.table().preference_list(Subpartition::default(), 3), [NodeId(1)]);
    assert_eq!(canceled.apply(&change), Err(CommandError::Outdated));
    assert!(canceled.apply(&plan_change(&canceled, &[1, 2])).is_ok());
    assert!(canceled.has_applied(&Command::Cancel { epoch: Epoch(2) }));
}

#[test]
fn encoded_topologies_and_commands_round_trip() {
    let mut topology = Topology::first(build_placement_table(1, &[1, 2, 3]));
    for nodes in [&[2, 3, 4][..], &[2, 3, 4, 5]] {
        let commands = [plan_change(&topology, nodes)].into_iter().chain((2..=5).map(|node| {
            let partitions = topology.table().subpartitions().collect();
            Command::Filled { epoch: Epoch(nodes.len() as u64 - 1), node: NodeId(node), partitions }
        }));
        let finish = Command::Finish { epoch: Epoch(nodes.len() as u64 - 1) };
        for command in commands.chain([finish]).collect::<Vec<_>>() {
            let mut bytes = Vec::new();
            command.encode(&mut bytes);
            assert_eq!(Command::decode(&bytes), Some(command.clone()));
            topology = topology.apply(&command).unwrap_or(topology);
            let mut bytes = Vec::new();
            topology.encode(&mut bytes);
            assert_eq!(Topology::decode(&bytes).as_ref(), Ok(&topology));
            assert!(Topology::decode(&bytes[..bytes.len() - 1]).is_err());
        }
    }
    assert!(topology.is_removed(NodeId(1)) && topology.change().is_none());
}

#[test]
fn copy_is_needed_from_its_transfer_until_its_successor_alone_serves() {
    let needed = |topology: &Topology| {
        [1, 2]
            .map(|node| topology.is_copy_needed(NodeId(node), Subpartition::default(), define_n(1)))
    };
    let first = Topology::first(build_placement_table(1, &[1]));
    let filling = first.apply(&plan_change(&first, &[2])).unwrap();
    assert_eq!(needed(&filling), [true, false]);
    let partitions = BTreeSet::from([Subpartition::default()]);
    let filled = Command::Filled { epoch: Epoch(2), node: NodeId(2), partitions };
    let half = filling.apply(&filled).unwrap();
    assert_eq!(needed(&half), [true, true]);
    assert_eq!(needed(&half.apply(&Command::Cancel { epoch: Epoch(2) }).unwrap()), [true, false]);
    let settling = half.apply(&report_filled(&half, 2)).unwrap();
    assert_eq!(needed(&settling), [true, true]);
    for stage in [&half, &settling] {
        assert_eq!(stage.changing_since(), Some(filling.version()));
        assert_eq!(
            stage.find_successor(NodeId(1), Subpartition::default(), define_n(1)),
            Some(NodeId(2))
        );
        assert_eq!(stage.find_successor(NodeId(2), Subpartition::default(), define_n(1)), None);
        assert!(stage.is_leaving(NodeId(1)));
        let has_served = |node| stage.has_served_moving_partition(NodeId(node), define_n(1));
        assert_eq!([1, 2].map(has_served), [true, false]);
    }
    let last = settling.apply(&Command::Finish { epoch: Epoch(2) }).unwrap();
    assert_eq!(needed(&last), [false, true]);
}

#[test]
fn new_n_serves_once_all_nodes_are_filled_and_fences_older_coordinators() {
    let mut topology = Topology::first(build_placement_table(1, &[1, 2, 3, 4, 5]));
    let other_plan = plan_n(&topology, 4);
    topology = topology.apply(&plan_n(&topology, 5)).unwrap();
    assert!(!topology.has_applied(&other_plan));
    let canceled = topology.apply(&Command::Cancel { epoch: Epoch(2) }).unwrap();
    assert_eq!(canceled.other_n(define_n(3)), 3);
    for node in 1..=5 {
        assert_eq!(topology.serving_n(define_n(3)), 3);
        topology = topology.apply(&report_filled(&topology, node)).unwrap();
        let mut bytes = Vec::new();
        topology.encode(&mut bytes);
        assert_eq!(Topology::decode(&bytes).as_ref(), Ok(&topology));
    }
    assert_eq!(topology.serving_replicas(Subpartition::default(), define_n(3)).len(), 5);
    assert_eq!(topology.other_n(define_n(3)), 3);
    assert_eq!(topology.serving_n(Replication::new(KeyspaceId(99), 2)), 2);
    let last = topology.apply(&Command::Finish { epoch: Epoch(2) }).unwrap();
    assert_eq!([topology.sized_since(), last.sized_since()], [2, topology.version()]);
}

#[test]
fn remaining_replica_copies_the_others_if_n_or_the_cluster_shrinks() {
    let first = Topology::first(build_placement_table(1, &[1, 2, 3]));
    for command in [plan_n(&first, 1), plan_change(&first, &[1])] {
        let filling = first.apply(&command).unwrap();
        assert!(filling.has_applied(&command));
        for partition in filling.table().subpartitions() {
            let node = filling.other_replicas(partition, define_n(3))[0];
            assert!(!filling.is_filled(node, partition));
            assert_eq!(filling.find_transfer_sources(node, partition, define_n(3)).len(), 2);
        }
    }
}

#[test]
fn interrupted_return_starts_over_and_consults_nodes_that_became_stale_later() {
    let mut topology = Topology::first(build_placement_table(1, &[1, 2, 3]));
    let step = |node, step| Command::Stale { node: NodeId(node), step };
    for command in [
        step(1, StaleStep::MarkAbsent(Cycle(4))),
        step(1, StaleStep::BeginReturn),
        step(2, StaleStep::MarkAbsent(Cycle(20))),
        step(1, StaleStep::MarkAbsent(Cycle(20))),
        step(1, StaleStep::BeginReturn),
    ] {
        topology = topology.apply(&command).unwrap();
        assert!(topology.has_applied(&command));
    }
    assert_eq!(topology.stale_node(NodeId(1)).unwrap().marked_in, Cycle(4));
    assert_eq!(topology.find_collectors(Cycle(4), Subpartition::default(), define_n(3)).len(), 2);
    assert_eq!(
        topology.find_collectors(Cycle(20), Subpartition::default(), define_n(3)),
        [NodeId(3)]
    );
    assert!(topology.apply(&step(3, StaleStep::MarkAbsent(Cycle(20)))).is_err(), "the last node");
    assert!(topology.apply(&step(1, StaleStep::EndReturn(3))).is_err(), "the first return");
    assert!(!topology.apply(&step(1, StaleStep::EndReturn(6))).unwrap().is_stale(NodeId(1)));
}

#[test]
fn split_needs_no_transfer_and_cannot_be_undone() {
    let first = Topology::first(build_placement_table(1, &[1, 2, 3, 4]));
    let split = first.table().split_into(32).unwrap().with_epoch(Epoch(2));
    let settling = first.apply(&begin_with(split)).unwrap();
    assert!(settling.is_settling() && !settling.is_resizing());
    let last = settling.apply(&Command::Finish { epoch: Epoch(2) }).unwrap();
    assert_eq!((last.table().partitions(), last.splits()), (16, 1));
    let merged = first.table().with_epoch(Epoch(3));
    assert_eq!(last.apply(&begin_with(merged)), Err(CommandError::OtherShape));
}

#[test]
fn subpartitions_are_filled_one_by_one() {
    let first = Topology::first(build_placement_table(1, &[1, 2, 3]));
    let nodes = build_placement_table(1, &[1, 2, 3, 4]).nodes().to_vec();
    let target = rebalance_table(&first.table().split_into(64).unwrap(), Epoch(2), nodes).unwrap();
    let filling = first.apply(&begin_with(target)).unwrap();
    let node = NodeId(4);
    let mut unfilled = filling.list_unfilled(node);
    assert_eq!(unfilled.len(), 48);
    let done = unfilled.pop_last().unwrap();
    let report = Command::Filled { epoch: Epoch(2), node, partitions: [done].into() };
    let mut bytes = Vec::new();
    filling.apply(&report).unwrap().encode(&mut bytes);
    let next = Topology::decode(&bytes).unwrap();
    assert_eq!(next.list_unfilled(node), unfilled);
    assert!(done.split_to(8).all(|leaf| next.is_filled(node, leaf)));
    let canceled = next.apply(&Command::Cancel { epoch: Epoch(2) }).unwrap();
    assert_eq!(canceled.splits(), 0);
}
