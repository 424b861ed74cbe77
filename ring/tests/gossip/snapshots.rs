//! Restarts from snapshots.

use coronet_ring::placement::rebalance_table;

use super::*;

#[test]
fn whole_cluster_restarts_from_its_snapshots() {
    let mut cluster = Cluster::new(5, 3, 3, 0);
    cluster.await_convergence(10);
    cluster.nodes[3].define_keyspace(build_keyspace("kept")).unwrap();
    cluster.nodes[1]
        .define_keyspace(KeyspaceDefinition { dropped: true, ..build_keyspace("gone") })
        .unwrap();
    let table = cluster.nodes[0].table().unwrap().clone();
    let next = rebalance_table(&table, Epoch(7), table.nodes()[..2].to_vec()).unwrap();
    cluster.nodes[0].adopt_topology(Topology::first(next));
    cluster.await_convergence(10);
    for (n, running) in cluster.nodes.iter_mut().enumerate() {
        let mut stored = Vec::new();
        running.encode_snapshot(&mut stored);
        let restarted =
            Member { version: MemberVersion { generation: 200, revision: 1 }, ..build_member(n) };
        let truncated = Gossip::restore(restarted.clone(), build_config(3), &stored[1..]);
        assert_eq!(truncated.err(), Some(FormatError::Damaged.into()));
        let node = Gossip::restore(restarted.clone(), build_config(3), &stored).unwrap();
        assert_eq!(node.table().map(PlacementTable::epoch), Some(Epoch(7)));
        let version = MemberVersion { revision: 2, ..restarted.version };
        let announced = Member { version, topology: 7, ..restarted.clone() };
        assert_eq!(
            node.member(NodeId(n as u128 + 1)),
            Some(&announced),
            "the new entry replaces the stored one"
        );
        let other = Gossip::restore(restarted, build_config(2), &stored);
        assert_eq!(other.err(), Some(SnapshotError::OtherCluster));
        *running = node;
    }
    cluster.await_convergence(10);
    let names: Vec<_> = cluster.nodes[4].keyspaces().map(|k| k.name.as_str()).collect();
    assert_eq!(names, ["kept"]);
}

/// A single initial node must not compute its first placement table again after its rack changed.
#[test]
fn restored_placement_table_is_not_replaced_by_bootstrap() {
    let node = Gossip::new(build_member(0), build_config(1));
    let table = node.table().unwrap().clone();
    let mut stored = Vec::new();
    node.encode_snapshot(&mut stored);
    let changed = Member { rack: "elsewhere".to_owned(), ..build_member(0) };
    let node = Gossip::restore(changed, build_config(1), &stored).unwrap();
    assert_eq!(node.table(), Some(&table));
}

#[test]
fn pledged_snapshot_differs_only_in_its_version_and_needs_that_support() {
    use coronet_ring::gossip::snapshot::{decode, decode_pledge};
    use coronet_ring::topology::ClusterVersion;

    let node = Gossip::new(build_member(0), build_config(1));
    let [first, second, later] = [1, 2, 9].map(|pledge| {
        let mut stored = Vec::new();
        node.encode_pledged_snapshot(ClusterVersion(pledge), &mut stored);
        stored
    });
    let body = 1..first.len() - 8;
    assert_eq!((first[0], second[0], &first[body.clone()]), (2, 3, &second[body]));
    assert_eq!(decode(&first).unwrap(), decode(&second).unwrap());
    assert_eq!(decode_pledge(&second, ClusterVersion(2)), Ok(ClusterVersion(2)));
    assert_eq!(decode_pledge(&second, ClusterVersion(1)), Err(FormatError::Version(3)));
    assert_eq!(decode(&later), Err(FormatError::Version(10)));
}

#[test]
fn cluster_version_causes_no_conflict_and_outlasts_a_topology_without_it() {
    let version = coronet_ring::topology::ClusterVersion(2);
    let mut node = Gossip::new(build_member(0), build_config(1));
    let mut unraised = node.clone();
    assert!(node.adopt_cluster_version(version));
    let next = Topology::first(
        rebalance_table(node.table().unwrap(), Epoch(7), node.table().unwrap().nodes().to_vec())
            .unwrap(),
    );
    assert!(node.adopt_topology(next.clone()) && unraised.adopt_topology(next));
    assert_eq!(node.topology().unwrap().cluster_version(), version);
    assert_eq!(node.build_summary(), unraised.build_summary());
}
