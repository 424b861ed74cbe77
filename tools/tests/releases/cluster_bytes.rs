//! Fixed bytes of gossip, the stored cluster view and the state of a region.

use std::time::Duration;

use coronet_ring::bytes::Reader;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::message::{Body, ClusterFingerprint, Delta, Digest, Message};
use coronet_ring::gossip::snapshot;
use coronet_ring::gossip::state::{BootstrapConfig, Gossip};
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::region::RegionId;
use coronet_ring::region::message::{RegionState, RelayReport};
use coronet_ring::{Conflicts, Cycle, Incarnation, KeyspaceId, NodeId, Replication};

use crate::pin_written;

fn build_member(status: MemberStatus) -> Member {
    Member {
        id: NodeId(1),
        version: MemberVersion { generation: 2, revision: 3 },
        incarnation: Incarnation(4),
        status,
        client_address: "a:4720".into(),
        peer_address: "a:4721".into(),
        rack: "rack".into(),
        weight: 5,
        cores: 6,
        topology: 8,
        cleaned: 7,
    }
}

fn build_keyspace(conflicts: Conflicts, dropped: bool) -> KeyspaceDefinition {
    KeyspaceDefinition {
        name: "carts".into(),
        version: 9,
        author: NodeId(10),
        dropped,
        n: 3,
        r: 1,
        w: 2,
        conflicts,
        options: vec![("ttl".into(), "90s".into())],
    }
}

#[test]
fn gossip_has_fixed_bytes() {
    let digest = Digest {
        members: vec![(NodeId(1), MemberVersion { generation: 2, revision: 3 })],
        keyspaces: vec![(KeyspaceId(4), 5, NodeId(6))],
        topology_version: 7,
        topology_hash: 8,
    };
    let statuses = [
        MemberStatus::Joining,
        MemberStatus::Up,
        MemberStatus::Leaving,
        MemberStatus::Left,
        MemberStatus::Stuck,
    ];
    let delta = Delta {
        members: statuses.map(build_member).into(),
        keyspaces: vec![
            build_keyspace(Conflicts::Siblings, true),
            build_keyspace(Conflicts::LastWriteWins, false),
        ],
        topology: Some("topology".into()),
        digest: Some(digest.clone()),
    };
    for (name, body) in [
        ("summary", Body::Summary(1)),
        ("digest", Body::Digest(digest)),
        ("delta", Body::Delta(delta)),
        ("empty_delta", Body::Delta(Delta::default())),
        ("heartbeat", Body::Heartbeat),
        ("probe", Body::Probe { suspects: vec![NodeId(1)] }),
    ] {
        let cluster = ClusterFingerprint { cluster_id: 11, bootstrap_hash: 12 };
        let message = Message { cluster, from: NodeId(13), body };
        let bytes = pin_written(&format!("gossip.{name}"), |into| message.encode(into));
        assert_eq!(Message::decode(&bytes), Some(message));
    }
}

/// Includes what each node derives on its own: bootstrap hash, origin, first topology and summary.
#[test]
fn cluster_view_has_fixed_bytes() {
    let me = build_member(MemberStatus::Up);
    let addresses = [me.peer_address.clone()].into();
    let bootstrap = BootstrapConfig {
        cluster_id: 11,
        partitions: 16,
        max_replicas: 3,
        addresses,
        joined: None,
    };
    let mut gossip = Gossip::new(me, bootstrap.clone());
    gossip.adopt_keyspace(build_keyspace(Conflicts::Siblings, false)).unwrap();
    pin_written("derived.gossip_summary", |into| gossip.build_summary().encode(into));
    let bytes = pin_written("cluster_view", |into| gossip.encode_snapshot(into));
    let view = snapshot::decode(&bytes).unwrap();
    assert_eq!(view.cluster, bootstrap.fingerprint());
    assert!(view.delta.members.iter().eq(gossip.members()));
    assert!(view.delta.keyspaces.iter().eq(gossip.keyspaces()));
    assert!(view.delta.topology.is_some());
}

pub fn build_relay_report() -> RelayReport {
    let lags = [(RegionId(12), Duration::from_secs(13))].into();
    RelayReport { relay: 10, exported_before: Cycle(11), lags }
}

#[test]
fn region_state_has_fixed_bytes() {
    let state = RegionState {
        topology: "topology".into(),
        cycle: Cycle(4),
        collectable_before: Cycle(1),
        repair_interval: Duration::from_secs(5),
        nodes: [(NodeId(6), 7)].into(),
        keyspaces: [(KeyspaceId(8), Replication::new(KeyspaceId(8), 3))].into(),
        report: build_relay_report(),
    };
    let bytes = pin_written("region_state", |into| state.write(into));
    assert_eq!(RegionState::read(&mut Reader::new(&bytes)), Some(state));
}
