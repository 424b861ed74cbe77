//! Placement tables are balanced, rack-aware, deterministic, and change with few moves.

use std::collections::BTreeSet;

use coronet_ring::placement::table::{PlacedNode, PlacementTable, PlacementTableError};
use coronet_ring::placement::{
    analyze_copysets, count_moves, create_table, measure_balance, rebalance_table,
};
use coronet_ring::{Epoch, NodeId, PartitionMap, Subpartition, key_hash};
use proptest::prelude::*;

fn build_nodes(count: usize, racks: usize) -> Vec<PlacedNode> {
    let node = |n: usize| PlacedNode {
        id: NodeId(0x9e37_79b9_7f4a_7c15_u128.wrapping_mul(n as u128 + 1)),
        rack: format!("r{}", n % racks),
        weight: 1,
    };
    (0..count).map(node).collect()
}

fn build_placement(partitions: u32, max_replicas: u8, nodes: Vec<PlacedNode>) -> PlacementTable {
    create_table(Epoch(1), partitions, max_replicas, nodes).unwrap()
}

/// Preference lists have distinct nodes; a shorter list is the beginning of a longer one; replicas
/// and fallbacks together are all nodes with a weight.
fn check_preference_lists(table: &PlacementTable) {
    for partition in table.subpartitions() {
        let list = table.preference_list(partition, table.max_replicas());
        assert_eq!(list.iter().collect::<BTreeSet<_>>().len(), list.len());
        for n in 1..=table.max_replicas() {
            let shorter = table.preference_list(partition, n);
            assert_eq!(shorter, list[..list.len().min(usize::from(n))]);
            let fallbacks = table.rank_fallbacks(partition, n);
            let all: BTreeSet<_> = shorter.iter().chain(&fallbacks).collect();
            let usable = table.nodes().iter().filter(|node| node.weight > 0).count();
            assert_eq!(all.len(), usable);
            assert_eq!(shorter.len() + fallbacks.len(), usable);
        }
    }
}

/// Difference between the largest and the smallest count.
fn measure_spread(counts: impl Iterator<Item = usize> + Clone) -> usize {
    counts.clone().max().unwrap_or(0) - counts.min().unwrap_or(0)
}

#[test]
fn equal_nodes_differ_by_at_most_one_partition() {
    for count in [3, 4, 5, 6, 7, 9, 10, 30, 100, 300] {
        let table = build_placement(1024, 3, build_nodes(count, 3));
        let balance = measure_balance(&table);
        // With racks of different sizes the bound per rack can prevent an even distribution.
        assert!(
            measure_spread(balance.nodes.iter().map(|n| n.partitions)) <= 1 || count % 3 != 0,
            "{count}"
        );
        let is_first_balanced =
            balance.nodes.iter().all(|n| (n.first * 3).abs_diff(n.partitions) <= 2);
        assert!(is_first_balanced, "{count}: {balance:?}");
        assert_eq!(balance.max_quota_gap, 0);
        assert_eq!(balance.under_replicated, 0);
        assert_eq!(balance.racks_violated, 0);
        let one_per_rack = measure_balance(&build_placement(1024, 3, build_nodes(count, count)));
        assert!(
            measure_spread(one_per_rack.nodes.iter().map(|n| n.partitions)) <= 1,
            "{count} nodes, one per rack"
        );
        assert!(
            measure_spread(one_per_rack.nodes.iter().map(|n| n.first)) <= 1,
            "{count} nodes, one per rack, first replicas"
        );
    }
}

#[test]
fn join_moves_only_the_new_nodes_share() {
    for count in [3, 5, 6, 10, 30, 100] {
        let all = build_nodes(count + 1, count + 1);
        let before = build_placement(1024, 3, all[..count].to_vec());
        let after = rebalance_table(&before, Epoch(2), all).unwrap();
        let moves = count_moves(&before, &after);
        let new_share =
            measure_balance(&after).nodes.iter().map(|node| node.partitions).min().unwrap();
        assert_eq!(measure_balance(&after).max_quota_gap, 0);
        assert_eq!(moves.receivers.len(), 1, "only the new node receives partitions");
        assert!(moves.moved <= 3 * 1024 / (count + 1) + 1, "{count}");
        assert!(moves.moved >= new_share, "{count}");
        let back = rebalance_table(&after, Epoch(3), before.nodes().to_vec()).unwrap();
        assert_eq!(
            count_moves(&after, &back).moved,
            moves.moved,
            "a leave moves as much as the join did"
        );
    }
}

/// The comparison in docs/internals/MEMBERSHIP.md: a join moves at most the new node's share of the
/// copies, while `hash % nodes` would move nearly every key.
#[test]
fn join_moves_fewer_keys_than_hash_modulo_nodes() {
    const SAMPLED_KEYS: usize = 20_000;
    let map = PartitionMap::new(4096, 1).unwrap();
    for count in [3, 6, 12, 30, 99, 300] {
        let before = build_placement(4096, 3, build_nodes(count, 3));
        let after = rebalance_table(&before, Epoch(2), build_nodes(count + 1, 3)).unwrap();
        let mut moved = 0;
        let mut modulo = 0;
        for key in 0..SAMPLED_KEYS {
            let key = key.to_le_bytes();
            let hash = key_hash(&key);
            let partition = map.locate_key(&key);
            let old = before.preference_list(partition, 3);
            moved +=
                after.preference_list(partition, 3).iter().filter(|id| !old.contains(id)).count();
            modulo += usize::from(hash % count as u64 != hash % (count as u64 + 1));
        }
        // Whole partitions move and the keys are a sample: allow a tenth and one partition more.
        let share = 3 * SAMPLED_KEYS / (count + 1);
        let partition = 3 * SAMPLED_KEYS / 4096;
        assert!(moved > 0, "{count}: {moved} of {share}");
        assert!(moved <= share + share / 10 + partition, "{count}: {moved} of {share}");
        let expected = SAMPLED_KEYS * count / (count + 1);
        assert!(
            modulo.abs_diff(expected) < SAMPLED_KEYS / 50,
            "{count}: {modulo}, expected {expected}"
        );
        assert!(measure_balance(&before).max_quota_gap <= 1, "{count}");
    }
}

/// The minimum is what the nodes whose share grew must receive.
#[test]
fn changes_move_at_most_one_percent_above_the_minimum() {
    let all = build_nodes(12, 12);
    let before = build_placement(1024, 3, all[..9].to_vec());
    let mut heavier = all[..9].to_vec();
    heavier[4].weight = 2;
    let mut drained = all[..9].to_vec();
    drained[0].weight = 0;
    let replaced = [&all[..4], &all[6..12]].concat();
    for change in [all.clone(), heavier, drained, replaced] {
        let after = rebalance_table(&before, Epoch(2), change).unwrap();
        let held = |table: &PlacementTable, id: NodeId| {
            let share = measure_balance(table).nodes.into_iter().find(|node| node.id == id);
            share.map_or(0, |node| node.partitions)
        };
        let grown = |id: NodeId| held(&after, id).saturating_sub(held(&before, id));
        let min: usize = after.nodes().iter().map(|node| grown(node.id)).sum();
        // Racks can rule out a direct move of a removed node's last replicas; then another replica
        // moves as well.
        let moved = count_moves(&before, &after).moved;
        assert!((min..=min + min / 100).contains(&moved), "{moved}, at least {min}");
        assert_eq!(measure_balance(&after).max_quota_gap, 0);
    }
}

#[test]
fn too_few_nodes_or_racks_are_reported() {
    let two = measure_balance(&build_placement(64, 3, build_nodes(2, 2)));
    assert_eq!(two.under_replicated, 64);
    assert_eq!(two.racks_shared, 0);
    assert_eq!(two.racks_violated, 0);
    let one_rack = measure_balance(&build_placement(64, 3, build_nodes(5, 1)));
    assert_eq!(one_rack.racks_shared, 64);
    assert_eq!(one_rack.racks_violated, 0);
    let mut uneven = build_nodes(6, 1);
    uneven[0].rack = "b".to_owned();
    uneven[1].rack = "c".to_owned();
    let uneven = measure_balance(&build_placement(64, 3, uneven));
    assert_eq!(uneven.racks_violated, 0);
    assert_eq!(uneven.max_quota_gap, 0);
    assert_eq!(
        uneven.nodes.iter().map(|n| n.partitions).max(),
        Some(64),
        "a node alone on its rack has all partitions"
    );
}

#[test]
fn invalid_parameters_are_refused() {
    let create =
        |partitions, max_replicas, nodes| create_table(Epoch(1), partitions, max_replicas, nodes);
    assert_eq!(create(12, 3, build_nodes(3, 1)), Err(PlacementTableError::Partitions(12)));
    assert_eq!(create(16, 0, build_nodes(3, 1)), Err(PlacementTableError::Replicas(0)));
    assert_eq!(create(16, 3, vec![]), Err(PlacementTableError::Nodes(0)));
    let mut twice = build_nodes(2, 1);
    twice[1].id = twice[0].id;
    assert_eq!(create(16, 3, twice), Err(PlacementTableError::Nodes(2)));
    let mut long = build_nodes(1, 1);
    long[0].rack = "x".repeat(65);
    assert_eq!(create(16, 3, long), Err(PlacementTableError::Rack(65)));
}

fn generate_nodes() -> impl Strategy<Value = Vec<PlacedNode>> {
    prop::collection::btree_map(0_u128..40, (0_u8..5, 0_u32..4), 1..16).prop_map(|nodes| {
        let node =
            |(id, (rack, weight))| PlacedNode { id: NodeId(id), rack: format!("{rack}"), weight };
        nodes.into_iter().map(node).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn placement_tables_stay_valid_and_balanced_through_random_changes(
        versions in prop::collection::vec(generate_nodes(), 1..4),
        max_replicas in 1_u8..6,
    ) {
        let usable = |nodes: &Vec<PlacedNode>| nodes.iter().filter(|node| node.weight > 0).count();
        let mut versions = versions.into_iter().filter(|nodes| usable(nodes) > 0);
        let Some(first) = versions.next() else { return Ok(()) };
        let mut table = build_placement(64, max_replicas, first);
        for nodes in std::iter::once(None).chain(versions.map(Some)) {
            if let Some(nodes) = nodes {
                let again = rebalance_table(&table, Epoch(2), nodes.clone()).unwrap();
                table = rebalance_table(&table, Epoch(2), nodes).unwrap();
                prop_assert_eq!(&table, &again);
            }
            check_preference_lists(&table);
            let balance = measure_balance(&table);
            prop_assert_eq!(balance.racks_violated, 0);
            let leading = measure_balance(&table.limited_to(3));
            prop_assert_eq!(leading.racks_violated, 0);
            prop_assert!(leading.max_quota_gap <= 1, "{:?}", leading);
            let has_enough = usable(&table.nodes().to_vec()) >= usize::from(max_replicas);
            let under_replicated = if has_enough { 0 } else { 64 };
            prop_assert_eq!(balance.under_replicated, under_replicated);
            let mut bytes = Vec::new();
            table.encode(&mut bytes);
            prop_assert_eq!(PlacementTable::decode(&bytes), Ok(table.clone()));
        }
    }

    #[test]
    fn corrupt_placement_table_is_refused(at: prop::sample::Index, bit in 0_u32..8) {
        let mut bytes = Vec::new();
        build_placement(16, 3, build_nodes(4, 2)).encode(&mut bytes);
        let at = at.index(bytes.len());
        prop_assert_eq!(PlacementTable::decode(&bytes[..at]), Err(PlacementTableError::Damaged));
        bytes[at] ^= 1 << bit;
        prop_assert_eq!(PlacementTable::decode(&bytes), Err(PlacementTableError::Damaged));
    }
}

#[test]
fn placement_table_encodes_to_the_bytes_of_format_1() {
    let node = PlacedNode { id: NodeId(7), rack: "a".to_owned(), weight: 2 };
    let table = create_table(Epoch(9), 2, 2, vec![node]).unwrap();
    let mut bytes = Vec::new();
    table.encode(&mut bytes);
    let expected = [
        &b"CRPT\x01\x01\x02\x00"[..],
        &[9, 0, 0, 0, 0, 0, 0, 0, 1, 0],
        &[7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1, b'a'],
        &[0, 0, 255, 255, 0, 0, 255, 255],
    ]
    .concat();
    assert_eq!(bytes[..expected.len()], expected);
    assert_eq!(bytes.len(), expected.len() + 8);
}

#[test]
fn any_of_three_racks_may_fail_but_not_one_of_two() {
    let copysets = |racks: u128| {
        let node =
            |id: u128| PlacedNode { id: NodeId(id), rack: (id % racks).to_string(), weight: 1 };
        let table = create_table(Epoch(1), 256, 6, (1..=6).map(node).collect()).unwrap();
        analyze_copysets(&table.limited_to(3))
    };
    let of_three = copysets(3);
    assert!(of_three.critical_racks.is_empty(), "{of_three:?}");
    assert!((2..=8).contains(&of_three.count));
    assert_eq!((of_three.size, of_three.max_peers), (3, 4));
    assert!((of_three.loss_probability - of_three.count as f64 / 20.0).abs() < 1e-9);
    assert_eq!(copysets(2).critical_racks.len(), 2);
}

/// Random preference lists would have 1010 copysets and up to 47 peers per node.
#[test]
fn copysets_stay_few_through_joins_and_leaves_with_minimal_moves() {
    let all = build_nodes(120, 3);
    let mut table = build_placement(1024, 3, all[..99].to_vec());
    let copysets = analyze_copysets(&table);
    assert!(copysets.count <= 140 && copysets.max_peers <= 10, "{copysets:?}");
    for step in 1_usize..=40 {
        let nodes = all[step / 2..99 + step.div_ceil(2)].to_vec();
        let next = rebalance_table(&table, Epoch(2), nodes).unwrap();
        let moves = count_moves(&table, &next);
        assert!(moves.receivers.len() == 1 || moves.givers.len() == 1, "{moves:?}");
        let balance = measure_balance(&next);
        assert_eq!((balance.max_quota_gap, balance.racks_shared), (0, 0));
        table = next;
    }
    let copysets = analyze_copysets(&table);
    assert!(copysets.count <= 400 && copysets.max_peers <= 32, "{copysets:?}");
}

#[test]
fn node_101_takes_one_percent_of_the_replicas_whatever_the_length_of_the_lists() {
    for max_replicas in [3, 7] {
        let before = build_placement(1024, max_replicas, build_nodes(100, 3));
        let after = rebalance_table(&before, Epoch(2), build_nodes(101, 3)).unwrap();
        let moves = count_moves(&before.limited_to(3), &after.limited_to(3));
        assert_eq!((moves.moved, moves.replicas), (30, 3072));
    }
}

#[test]
fn larger_n_is_balanced_on_equal_racks() {
    for (count, racks) in [(7, 1), (12, 3), (30, 10)] {
        let before = build_placement(256, 7, build_nodes(count, racks));
        let after = rebalance_table(&before, Epoch(2), build_nodes(count + racks, racks)).unwrap();
        for n in 4..=7 {
            for table in [&before, &after] {
                let gap = measure_balance(&table.limited_to(n)).max_quota_gap;
                assert!(gap <= 1, "{count} nodes, N = {n}: {gap}");
            }
        }
    }
}

#[test]
fn partitions_of_a_node_cover_its_cores_evenly() {
    let table = build_placement(1024, 3, build_nodes(12, 3));
    for node in table.nodes() {
        for core in 0..8 {
            let owned = (core * 128..(core + 1) * 128).filter(|at| {
                table.preference_list(Subpartition::from_index(*at, 0), 3).contains(&node.id)
            });
            assert!((28..=36).contains(&owned.count()));
        }
    }
}

#[test]
fn split_changes_no_replica_or_fallback_of_any_key() {
    let table = build_placement(64, 3, build_nodes(9, 3));
    let split = table.split_into(128).unwrap().split_into(1024).unwrap();
    assert_eq!((split.partitions(), split.splits()), (64, 4));
    for key in (0..2000_u32).map(u32::to_le_bytes) {
        let before = table.locate_key(&key);
        let after = split.locate_key(&key);
        assert_eq!(table.preference_list(before, 3), split.preference_list(after, 3));
        assert_eq!(table.rank_fallbacks(before, 3), split.rank_fallbacks(after, 3));
    }
    let mut bytes = Vec::new();
    split.encode(&mut bytes);
    assert_eq!(PlacementTable::decode(&bytes), Ok(split));
}

#[test]
fn split_to_an_invalid_number_is_refused() {
    let table = build_placement(16, 3, build_nodes(3, 3));
    for wanted in [0, 8, 48, 8192] {
        let error = PlacementTableError::Split { wanted, present: 16, max: 4096 };
        assert_eq!(table.split_into(wanted), Err(error));
    }
}

#[test]
fn split_gives_even_shares_to_more_nodes_than_partitions() {
    let table = build_placement(16, 3, build_nodes(3, 3)).split_into(1024).unwrap();
    let grown = rebalance_table(&table, Epoch(2), build_nodes(96, 3)).unwrap();
    check_preference_lists(&grown);
    let mut shares = measure_balance(&grown).nodes.into_iter().map(|share| share.partitions);
    assert!(shares.all(|share| (31..=33).contains(&share)));
}
