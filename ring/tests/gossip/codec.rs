//! Encoding: round trips, damage, stable bytes.

use super::*;

fn generate_version() -> impl Strategy<Value = MemberVersion> {
    any::<(u64, u64)>().prop_map(|(generation, revision)| MemberVersion { generation, revision })
}

fn generate_digest() -> impl Strategy<Value = Digest> {
    let members = prop::collection::vec((any::<u128>().prop_map(NodeId), generate_version()), 0..5);
    let keyspaces = prop::collection::vec(any::<(u32, u64, u128)>(), 0..5);
    (members, keyspaces, any::<(u64, u64)>()).prop_map(|(members, k, t)| {
        let keyspaces = k.into_iter().map(|(id, v, a)| (KeyspaceId(id), v, NodeId(a))).collect();
        Digest { members, keyspaces, topology_version: t.0, topology_hash: t.1 }
    })
}

fn generate_message() -> impl Strategy<Value = Message> {
    let delta = (
        prop::collection::vec((0_usize..9, generate_version()), 0..4),
        prop::collection::vec("[a-z]{1,9}", 0..3),
        prop::option::of(prop::collection::vec(any::<u8>(), 1..50)),
        prop::option::of(generate_digest()),
    )
        .prop_map(|(members, names, topology, digest)| {
            let members = members
                .into_iter()
                .map(|(n, version)| Member { version, ..build_member(n) })
                .collect();
            let keyspaces = names.iter().map(|name| build_keyspace(name)).collect();
            Body::Delta(Delta { members, keyspaces, topology, digest })
        });
    let suspects = prop::collection::vec(any::<u128>().prop_map(NodeId), 0..=8);
    let body = prop_oneof![
        Just(Body::Heartbeat),
        any::<u64>().prop_map(Body::Summary),
        suspects.prop_map(|suspects| Body::Probe { suspects }),
        generate_digest().prop_map(Body::Digest),
        delta
    ];
    (body, any::<(u128, u64, u128)>()).prop_map(|(body, (cluster_id, bootstrap_hash, from))| {
        Message {
            cluster: ClusterFingerprint { cluster_id, bootstrap_hash },
            from: NodeId(from),
            body,
        }
    })
}

proptest! {
    #[test]
    fn messages_round_trip_and_reject_truncation(
        message in generate_message(), at: prop::sample::Index,
    ) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        prop_assert_eq!(Message::decode(&bytes), Some(message));
        prop_assert_eq!(Message::decode(&bytes[..at.index(bytes.len())]), None);
        bytes.push(0);
        prop_assert_eq!(Message::decode(&bytes), None);
    }

    #[test]
    fn corrupt_and_random_bytes_never_panic(
        message in generate_message(),
        at: prop::sample::Index,
        to: u8,
        random in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        let at = at.index(bytes.len());
        bytes[at] = to;
        for bytes in [bytes, random] {
            if let Some(message) = Message::decode(&bytes) {
                let mut reencoded = Vec::new();
                message.encode(&mut reencoded);
                prop_assert_eq!(reencoded, bytes);
            }
        }
    }
}

#[test]
fn digest_encodes_to_the_bytes_of_format_2() {
    let digest = Digest {
        members: vec![(NodeId(5), MemberVersion { generation: 1, revision: 2 })],
        keyspaces: vec![],
        topology_version: 4,
        topology_hash: 6,
    };
    let cluster = ClusterFingerprint { cluster_id: 7, bootstrap_hash: 8 };
    let message = Message { cluster, from: NodeId(9), body: Body::Digest(digest) };
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    let wide = |n: u8| [n, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let number = |n: u8| [n, 0, 0, 0, 0, 0, 0, 0];
    let expected = [
        &[2, 1][..],
        &wide(7),
        &number(8),
        &wide(9),
        &number(4),
        &number(6),
        &[1, 0],
        &wide(5),
        &number(1),
        &number(2),
        &[0, 0],
    ]
    .concat();
    assert_eq!(bytes, expected);
}
