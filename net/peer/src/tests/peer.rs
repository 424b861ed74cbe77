//! Peer messages: round trips, damage detection, and a byte example.

use coronet_ring::causality::rules::WriteRules;
use coronet_ring::causality::update::WriteKind;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::data_types::MutationError;
use coronet_ring::leaves::{LEAVES, LeafSet};
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogOffset, LogRead, LogStart};
use coronet_ring::rpc::listing::{
    Chunk, ChunkLimit, KeyDigest, KeyObject, KeySummary, KnownKeys, LeafKeysPage, PartitionKeys,
};
use coronet_ring::rpc::{
    AppliedWrite, Call, ClientWrite, Durability, Preface, ReplicaError, Reply,
};
use coronet_ring::{Actor, Cycle, Dot, Expiry, Hlc, Horizon, KeyspaceId, NodeId, PartitionId};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::{MessageError, PeerMessage, fuzz};

fn generate_bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..40)
}

/// No context begins like a note, and none has the size of a number.
fn generate_context() -> impl Strategy<Value = Vec<u8>> {
    generate_bytes().prop_filter("no context", |it| it.first() != Some(&255) && it.len() != 8)
}

fn generate_durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Durable), Just(Durability::Buffered)]
}

fn generate_hint() -> impl Strategy<Value = Option<NodeId>> {
    proptest::option::of(any::<u128>().prop_map(NodeId))
}

fn generate_request() -> impl Strategy<Value = Call> {
    let token = proptest::option::of(any::<[u8; 16]>());
    let value = proptest::option::of(generate_bytes());
    let options = (any::<bool>(), any::<Option<u64>>(), any::<Option<u64>>(), any::<[bool; 2]>());
    let kinds = vec![WriteKind::Plain, WriteKind::Mutation, WriteKind::RetriedMutation];
    let write = (proptest::sample::select(kinds), value, generate_bytes(), token, options)
        .prop_map(
            |(
                kind,
                value,
                context,
                token,
                (replace, first_attempt, expiry, [if_unchanged, is_last_resort]),
            )| ClientWrite {
                kind,
                value,
                context,
                token,
                first_attempt,
                is_last_resort,
                rules: WriteRules { replace, expiry: expiry.map(Expiry), if_unchanged },
            },
        );
    let after = proptest::option::of(generate_bytes());
    prop_oneof![
        (write, generate_durability(), generate_hint()).prop_map(
            |(write, durability, hint_for)| {
                Call::Apply { write, preface: Preface::default(), durability, hint_for }
            }
        ),
        (generate_bytes(), generate_durability(), generate_hint()).prop_map(
            |(object, durability, hint_for)| { Call::Merge { object, durability, hint_for } }
        ),
        (generate_bytes(), generate_durability(), generate_hint()).prop_map(
            |(delta, durability, hint_for)| { Call::MergeDelta { delta, durability, hint_for } }
        ),
        any::<u32>().prop_map(|max_inline_bytes| Call::Read { max_inline_bytes }),
        generate_bytes().prop_map(|selection| Call::ReadPart { selection }),
        (generate_bytes(), after, any::<[u16; 2]>()).prop_map(
            |(prefix, after, [keys, lookahead])| Call::List {
                prefix,
                after,
                limit: ChunkLimit { keys, lookahead }
            }
        ),
        any::<Option<u64>>().prop_map(|known_total| Call::SumLeaves { known_total }),
        generate_relay_request().prop_map(Call::Relay),
        Just(Call::Fetch),
        generate_log_read().prop_map(Call::ReadFeed),
        proptest::option::of(generate_bytes()).prop_map(|copy| Call::TakeOver { copy }),
        proptest::option::of(generate_bytes()).prop_map(|after| Call::ListForgotten { after }),
        any::<[u64; 2]>().prop_map(|[actor, counter]| Call::DropGhosts {
            dots: vec![Dot::new(Actor(actor), counter)]
        }),
        (any::<u64>(), proptest::option::of(generate_bytes()))
            .prop_map(|(cycle, after)| Call::ListGarbage { cycle: Cycle(cycle), after }),
        (generate_sums(), proptest::option::of(generate_bytes())).prop_map(|(sums, after)| {
            let leaves = LeafSet::find_unchanged(&sums, &sums);
            let known = KnownKeys { until: after.clone(), hashes: sums.iter().copied().collect() };
            let known = sums[0].is_multiple_of(2).then(|| Box::new(known));
            Call::ListLeaves { leaves, is_transfer: after.is_none(), after, known }
        }),
    ]
}

fn generate_offset() -> impl Strategy<Value = LogOffset> {
    any::<[u64; 2]>().prop_map(|[index, stamp]| LogOffset { index, stamp })
}

fn generate_log_read() -> impl Strategy<Value = LogRead> {
    let at = generate_offset().prop_map(LogStart::At);
    let start = prop_oneof![Just(LogStart::Head), Just(LogStart::Oldest), at];
    (any::<u16>().prop_map(PartitionId), start, generate_bytes(), any::<u32>())
        .prop_map(|(log, start, prefix, max_bytes)| LogRead { log, start, prefix, max_bytes })
}

fn generate_chunk() -> impl Strategy<Value = LogChunk> {
    let entry = (generate_offset(), generate_bytes(), generate_bytes())
        .prop_map(|(offset, key, object)| LogEntry { offset, key, object });
    let ends = vec![
        ChunkEnd::Head,
        ChunkEnd::Limit { newest: Hlc(7) },
        ChunkEnd::Large { written: Hlc(8), bytes: 9 },
        ChunkEnd::Gap,
        ChunkEnd::Rewound,
    ];
    let logs = vec(any::<u16>().prop_map(PartitionId), 0..3);
    (vec(entry, 0..3), generate_offset(), proptest::sample::select(ends), logs)
        .prop_map(|(entries, next, end, other_logs)| LogChunk { entries, next, end, other_logs })
}

fn generate_relay_request() -> impl Strategy<Value = RelayRequest> {
    prop_oneof![
        (generate_bytes(), generate_hint()).prop_map(|(object, hint_for)| RelayRequest::Import {
            object,
            regions_version: 7,
            hint_for
        }),
        generate_bytes().prop_map(|cursor| RelayRequest::ListJournal { cursor }),
        generate_bytes().prop_map(|cursor| RelayRequest::ListCandidates { cycles: 3..9, cursor }),
    ]
}

fn generate_key_page() -> impl Strategy<Value = KeyPage> {
    let entry = generate_bytes().prop_map(|key| WrittenKey {
        keyspace: KeyspaceId(17),
        key,
        digest: 5,
        bytes: 6,
    });
    (vec(entry, 0..5), generate_bytes(), any::<[bool; 2]>()).prop_map(
        |(entries, cursor, [has_more, has_gap])| KeyPage {
            entries,
            cursor,
            has_more,
            has_gap,
            expiring: vec![KeyspaceId(18)],
        },
    )
}

fn generate_sums() -> impl Strategy<Value = Box<[u64; LEAVES]>> {
    vec(0..3_u64, LEAVES).prop_map(|sums| sums.into_boxed_slice().try_into().unwrap())
}

fn generate_leaf_keys() -> impl Strategy<Value = LeafKeysPage> {
    let entry = (generate_bytes(), any::<u64>(), any::<u32>());
    let entry = entry.prop_map(|(key, digest, bytes)| KeyDigest { key, digest, bytes });
    let object =
        (generate_bytes(), generate_bytes()).prop_map(|(key, object)| KeyObject { key, object });
    (vec(entry, 0..5), vec(object, 0..3), proptest::option::of(generate_bytes()), any::<u64>())
        .prop_map(|(entries, objects, next, read_bytes)| LeafKeysPage {
            entries,
            objects,
            next,
            read_bytes,
        })
}

fn generate_response() -> impl Strategy<Value = Reply> {
    let applied = (generate_bytes(), generate_context(), any::<u64>(), 1..=u16::MAX, any::<bool>());
    let entries = vec(
        (vec(any::<u8>(), 1..40), generate_bytes())
            .prop_map(|(key, object)| KeySummary { key, object }),
        0..5,
    );
    let errors = [
        ReplicaError::Busy,
        ReplicaError::NotReplica,
        ReplicaError::DiskFull,
        ReplicaError::ShuttingDown,
        ReplicaError::Corrupt,
        ReplicaError::Fenced,
        ReplicaError::BadContext,
        ReplicaError::TooManySiblings,
        ReplicaError::Invalid,
        ReplicaError::UnknownKeyspace,
        ReplicaError::Io,
        ReplicaError::Incomplete,
        ReplicaError::Outdated,
        ReplicaError::TooOld,
        ReplicaError::Changed,
        ReplicaError::MissingBase,
        ReplicaError::Mutation(MutationError::WrongType),
        ReplicaError::Mutation(MutationError::Overflow),
        ReplicaError::Mutation(MutationError::TooLarge),
        ReplicaError::Mutation(MutationError::Malformed),
        ReplicaError::TooLarge { bytes: 18 << 20, limit: 16 << 20 },
    ];
    prop_oneof![
        applied.prop_map(|(object, context, hlc, siblings, stored)| Reply::Applied {
            write: AppliedWrite::new(
                object.clone(),
                object.get(20..).map(<[u8]>::to_vec),
                &context,
                Hlc(hlc),
                siblings
            ),
            is_stored: stored
        }),
        Just(Reply::Stored),
        generate_chunk().prop_map(|chunk| Reply::FeedChunk(Box::new(chunk))),
        proptest::option::of(generate_bytes()).prop_map(Reply::Copy),
        any::<u64>().prop_map(Reply::Digest),
        (any::<u64>(), generate_bytes())
            .prop_map(|(head, excerpt)| Reply::Excerpt { head, excerpt }),
        generate_key_page().prop_map(Box::new).prop_map(Reply::KeyPage),
        (entries, any::<bool>()).prop_map(|(entries, complete)| Reply::Keys(Chunk {
            requested: PartitionKeys { is_complete: complete || entries.is_empty(), entries },
            ahead: Vec::new()
        })),
        proptest::option::of(generate_sums()).prop_map(Reply::LeafSums),
        generate_leaf_keys().prop_map(Reply::Page),
        proptest::sample::select(errors.to_vec()).prop_map(Reply::Refused),
    ]
}

fn generate_message() -> impl Strategy<Value = PeerMessage> {
    prop_oneof![
        (any::<[u64; 3]>(), any::<[u32; 2]>(), any::<u16>(), generate_bytes(), generate_request())
            .prop_map(
                |([rpc_id, topology, cycle], [timeout_us, keyspace], partition, key, request)| {
                    PeerMessage::Request {
                        rpc_id,
                        topology,
                        timeout_us,
                        cycle: Cycle(cycle),
                        keyspace,
                        partition: PartitionId(partition),
                        key,
                        request,
                    }
                }
            ),
        (any::<u64>(), generate_response())
            .prop_map(|(rpc_id, response)| PeerMessage::Response { rpc_id, response }),
        generate_bytes().prop_map(PeerMessage::Gossip),
        any::<[u64; 7]>().prop_map(|numbers| PeerMessage::Progress(Progress {
            horizon: Horizon { cycle: Cycle(numbers[0]), stable_point: Hlc(numbers[1]) },
            disturbed_in: Cycle(numbers[2]),
            last_garbage: Cycle(numbers[3]),
            finished_for: numbers[4],
            equal_at: Hlc(numbers[5]),
            stale_version: numbers[6],
        })),
    ]
}

proptest! {
    #[test]
    fn messages_round_trip_and_truncation_is_detected(message in generate_message()) {
        let mut encoded = Vec::new();
        message.write(&mut encoded);
        prop_assert_eq!(PeerMessage::decode(&encoded), Ok(message));
        for len in 0..encoded.len() {
            prop_assert!(PeerMessage::decode(&encoded[..len]).is_err());
        }
        encoded.push(0);
        prop_assert_eq!(PeerMessage::decode(&encoded), Err(MessageError::Trailing(1)));
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in vec(any::<u8>(), 0..200)) {
        fuzz::check_peer_stream(&bytes);
        fuzz::check_peer_message(&bytes);
    }
}

#[test]
fn apply_request_encodes_to_known_bytes() {
    let write = ClientWrite {
        kind: WriteKind::Plain,
        is_last_resort: false,
        value: Some(b"v".to_vec()),
        context: b"cx".to_vec(),
        token: Some([7; 16]),
        first_attempt: Some(0x0203),
        rules: WriteRules { replace: true, expiry: Some(Expiry(0x0405)), if_unchanged: true },
    };
    let request = Call::Apply {
        preface: Preface::default(),
        write,
        durability: Durability::Buffered,
        hint_for: Some(NodeId(5)),
    };
    let message = PeerMessage::Request {
        rpc_id: 0x0102,
        topology: 3,
        timeout_us: 4,
        cycle: Cycle(8),
        keyspace: 6,
        partition: PartitionId(9),
        key: b"k".to_vec(),
        request,
    };
    let mut encoded = Vec::new();
    message.write(&mut encoded);
    let mut golden = vec![1, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0];
    golden.extend([8, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0]);
    golden.extend([9, 0, 1, 0, 0, 0, b'k']);
    golden.extend([0, 1, 1, 0, 0, 0, b'v', 2, 0, 0, 0, b'c', b'x', 1, 1]);
    golden.extend([7; 16]);
    golden.extend([1, 3, 2, 0, 0, 0, 0, 0, 0, 1, 5, 4, 0, 0, 0, 0, 0, 0, 1, 0]);
    golden.extend([0, 0, 0, 0]);
    golden.extend([1, 1, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(encoded, golden);
}

#[test]
fn leaf_messages_encode_to_known_bytes() {
    let mut sums = [0; LEAVES];
    sums[0] = 1;
    sums[9] = 1;
    let leaves = LeafSet::find_unchanged(&sums, &sums);
    let request = PeerMessage::Request {
        rpc_id: 1,
        topology: 2,
        timeout_us: 3,
        cycle: Cycle(8),
        keyspace: 4,
        partition: PartitionId(5),
        key: Vec::new(),
        request: Call::ListLeaves {
            leaves,
            after: Some(b"k".to_vec()),
            is_transfer: true,
            known: Some(Box::new(KnownKeys { until: None, hashes: [6].into() })),
        },
    };
    let mut encoded = Vec::new();
    request.write(&mut encoded);
    let mut golden = vec![6, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
    golden.extend([8, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 5, 0, 0, 0, 0, 0, 1, 2]);
    golden.extend([0; 30]);
    golden.extend([1, 1, 1, 0, 0, 0, b'k', 1, 0, 1, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(encoded, golden);

    let entries = vec![KeyDigest { key: b"k".to_vec(), digest: 7, bytes: 8 }];
    let objects = vec![KeyObject { key: b"l".to_vec(), object: b"o".to_vec() }];
    let page = LeafKeysPage { entries, objects, next: None, read_bytes: 9 };
    let response = PeerMessage::Response { rpc_id: 1, response: Reply::Page(page) };
    let mut encoded = Vec::new();
    response.write(&mut encoded);
    let mut golden = vec![23, 1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 1, 0, 0, 0, b'k'];
    golden.extend([7, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0]);
    golden.extend([1, 0, 0, 0, 1, 0, 0, 0, b'l', 1, 0, 0, 0, b'o', 0]);
    assert_eq!(encoded, golden);
}
