//! Fixed bytes of the peer protocol: each message, and each variant inside one. Relays of other
//! releases depend on those of reads, leaves, relay calls and refusals.

use coronet_net::ParseOutcome;
use coronet_peer::{
    Batch, Credit, Frame, FrameKind, HandshakeError, LinkEnds, PeerHandshake, PeerMessage,
};
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::causality::update::WriteKind;
use coronet_ring::collection::cycles::Progress;
use coronet_ring::data_types::MutationError;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_ring::leaves::LeafSet;
use coronet_ring::region::message::{KeyPage, RelayRequest, WrittenKey};
use coronet_ring::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogOffset, LogRead, LogStart};
use coronet_ring::rpc::listing::{
    Chunk, ChunkLimit, KeyDigest, KeyObject, KeySummary, KnownKeys, LeafKeysPage, PartitionKeys,
};
use coronet_ring::rpc::{
    AppliedWrite, Call, ClientWrite, Durability, Preface, ReplicaError, Reply,
};
use coronet_ring::time::ClockMessage;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::upgrade::{Announcement, Release};
use coronet_ring::{
    Actor, Cycle, Dot, Epoch, Expiry, Hlc, Horizon, Incarnation, KeyspaceId, NodeId, PartitionId,
};

use crate::cluster_bytes::build_relay_report;
use crate::fixed_bytes::pin_bytes;
use crate::pin_written;

const OFFSET: LogOffset = LogOffset { index: 20, stamp: 21 };

fn pin_message(name: &str, message: PeerMessage) {
    let bytes = pin_written(&format!("peer.{name}"), |into| message.write(into));
    assert_eq!(PeerMessage::decode(&bytes), Ok(message));
}

fn pin_request(name: &str, request: Call) {
    let message = PeerMessage::Request {
        rpc_id: 1,
        topology: 2,
        timeout_us: 3,
        cycle: Cycle(4),
        keyspace: 5,
        partition: PartitionId(6),
        key: "key".into(),
        request,
    };
    pin_message(&format!("request.{name}"), message);
}

fn pin_response(name: &str, response: Reply) {
    pin_message(&format!("response.{name}"), PeerMessage::Response { rpc_id: 1, response });
}

#[test]
fn writes_have_fixed_bytes() {
    let hint_for = Some(NodeId(7));
    let durability = Durability::Buffered;
    for (name, kind, has_options) in [
        ("delete", WriteKind::Plain, false),
        ("put", WriteKind::Plain, true),
        ("mutation", WriteKind::Mutation, true),
        ("retried_mutation", WriteKind::RetriedMutation, true),
        ("restore", WriteKind::Restore, true),
    ] {
        let write = ClientWrite {
            kind,
            value: has_options.then(|| "value".into()),
            context: "context".into(),
            token: has_options.then_some([8; 16]),
            first_attempt: has_options.then_some(9),
            is_last_resort: !has_options,
            rules: WriteRules {
                replace: has_options,
                expiry: has_options.then_some(Expiry(10)),
                if_unchanged: has_options,
            },
        };
        let apply = Call::Apply { write, preface: Preface::default(), durability, hint_for };
        pin_request(&format!("5.{name}"), apply);
    }
    let durability = Durability::Durable;
    pin_request("merge", Call::Merge { object: "object".into(), durability, hint_for });
    pin_request(
        "merge_delta",
        Call::MergeDelta { delta: "delta".into(), durability, hint_for: None },
    );
}

#[test]
fn other_requests_have_fixed_bytes() {
    let after = || Some("after".into());
    let known = Some(Box::new(KnownKeys { until: Some("until".into()), hashes: [7].into() }));
    let leaves = LeafSet::from_range(3..=70);
    for (name, request) in [
        ("read", Call::Read { max_inline_bytes: 7 }),
        ("fetch", Call::Fetch),
        (
            "list",
            Call::List {
                prefix: "prefix".into(),
                after: after(),
                limit: ChunkLimit { keys: 7, lookahead: 0 },
            },
        ),
        ("sum_leaves", Call::SumLeaves { known_total: Some(7) }),
        ("list_leaves", Call::ListLeaves { leaves, after: after(), is_transfer: false, known }),
        ("list_garbage", Call::ListGarbage { cycle: Cycle(7), after: after() }),
        ("take_over", Call::TakeOver { copy: Some("copy".into()) }),
        ("list_forgotten", Call::ListForgotten { after: after() }),
        ("drop_ghosts", Call::DropGhosts { dots: vec![Dot::new(Actor(7), 8)] }),
    ] {
        pin_request(name, request);
    }
}

#[test]
fn feed_messages_have_fixed_bytes() {
    for (name, start) in
        [("head", LogStart::Head), ("oldest", LogStart::Oldest), ("at", LogStart::At(OFFSET))]
    {
        let read = LogRead { log: PartitionId(7), start, prefix: "prefix".into(), max_bytes: 8 };
        pin_request(&format!("read_feed.{name}"), Call::ReadFeed(read));
    }
    for (name, end) in [
        ("head", ChunkEnd::Head),
        ("limit", ChunkEnd::Limit { newest: Hlc(2) }),
        ("large", ChunkEnd::Large { written: Hlc(2), bytes: 3 }),
        ("gap", ChunkEnd::Gap),
        ("rewound", ChunkEnd::Rewound),
    ] {
        let entries = vec![LogEntry { offset: OFFSET, key: "key".into(), object: "object".into() }];
        let next = LogOffset { index: 4, stamp: 5 };
        let chunk = LogChunk { entries, next, end, other_logs: vec![PartitionId(6)] };
        pin_response(&format!("feed_chunk.{name}"), Reply::FeedChunk(Box::new(chunk)));
    }
}

#[test]
fn relay_messages_have_fixed_bytes() {
    let hint_for = Some(NodeId(8));
    for (name, request) in [
        ("import", RelayRequest::Import { object: "object".into(), regions_version: 7, hint_for }),
        ("list_journal", RelayRequest::ListJournal { cursor: "cursor".into() }),
        ("list_candidates", RelayRequest::ListCandidates { cycles: 7..8, cursor: "cursor".into() }),
    ] {
        pin_request(name, Call::Relay(request));
    }
    let key = WrittenKey { keyspace: KeyspaceId(2), key: "key".into(), digest: 3, bytes: 4 };
    let page = KeyPage {
        entries: vec![key],
        cursor: "cursor".into(),
        has_more: true,
        has_gap: false,
        expiring: vec![KeyspaceId(5)],
    };
    pin_response("key_page", Reply::KeyPage(Box::new(page)));
    pin_message("relay_report", PeerMessage::RelayReport(build_relay_report()));
}

#[test]
fn responses_have_fixed_bytes() {
    let applied = Reply::Applied {
        write: AppliedWrite::new("object".into(), Some("delta".into()), b"context", Hlc(2), 3),
        is_stored: true,
    };
    let entries = vec![KeySummary { key: "key".into(), object: "object".into() }];
    let page = LeafKeysPage {
        entries: vec![KeyDigest { key: "key".into(), digest: 2, bytes: 3 }],
        objects: vec![KeyObject { key: "sent".into(), object: "object".into() }],
        next: Some("next".into()),
        read_bytes: 4,
    };
    let sums = Box::new(std::array::from_fn(|leaf| 3_u64.saturating_sub(leaf as u64)));
    for (name, response) in [
        ("5.applied", applied),
        ("stored", Reply::Stored),
        ("copy", Reply::Copy(Some("object".into()))),
        ("no_copy", Reply::Copy(None)),
        ("digest", Reply::Digest(2)),
        (
            "5.keys",
            Reply::Keys(Chunk {
                requested: PartitionKeys { entries, is_complete: true },
                ahead: Vec::new(),
            }),
        ),
        ("leaf_sums", Reply::LeafSums(Some(sums))),
        ("equal_sums", Reply::LeafSums(None)),
        ("leaf_keys", Reply::Page(page)),
    ] {
        pin_response(name, response);
    }
}

#[test]
fn refusals_have_fixed_bytes() {
    for (name, error) in [
        ("busy", ReplicaError::Busy),
        ("not_replica", ReplicaError::NotReplica),
        ("disk_full", ReplicaError::DiskFull),
        ("shutting_down", ReplicaError::ShuttingDown),
        ("corrupt", ReplicaError::Corrupt),
        ("fenced", ReplicaError::Fenced),
        ("bad_context", ReplicaError::BadContext),
        ("too_many_siblings", ReplicaError::TooManySiblings),
        ("invalid", ReplicaError::Invalid),
        ("unknown_keyspace", ReplicaError::UnknownKeyspace),
        ("io", ReplicaError::Io),
        ("incomplete", ReplicaError::Incomplete),
        ("outdated", ReplicaError::Outdated),
        ("too_old", ReplicaError::TooOld),
        ("changed", ReplicaError::Changed),
        ("missing_base", ReplicaError::MissingBase),
        ("mutation.wrong_type", ReplicaError::Mutation(MutationError::WrongType)),
        ("mutation.overflow", ReplicaError::Mutation(MutationError::Overflow)),
        ("mutation.too_large", ReplicaError::Mutation(MutationError::TooLarge)),
        ("mutation.malformed", ReplicaError::Mutation(MutationError::Malformed)),
        ("too_large", ReplicaError::TooLarge { bytes: 3, limit: 2 }),
    ] {
        pin_response(&format!("refused.{name}"), Reply::Refused(error));
    }
}

#[test]
fn notifications_have_fixed_bytes() {
    pin_message("gossip", PeerMessage::Gossip("gossip".into()));
    pin_message("topology_log", PeerMessage::TopologyLog("log".into()));
    let progress = Progress {
        horizon: Horizon { cycle: Cycle(1), stable_point: Hlc(2) },
        disturbed_in: Cycle(3),
        last_garbage: Cycle(4),
        finished_for: 5,
        equal_at: Hlc(6),
        stale_version: 7,
    };
    pin_message("progress", PeerMessage::Progress(progress));
    let [oldest, supported] = [1, 6].map(ClusterVersion);
    let release = Release { name: "9.8".to_owned(), supported, oldest };
    let announcement = Announcement { release, pledged: supported, current: oldest, is_new: true };
    pin_message("announcement", PeerMessage::Announcement(announcement));
    pin_message("clock", PeerMessage::Clock(ClockMessage::Query { sent_at: 1, is_mutual: true }));
    pin_message("mask_secret", PeerMessage::MaskSecret(MaskSecret { drawn_at: 1, bytes: [2; 16] }));
}

#[test]
fn handshake_has_fixed_bytes() {
    let handshake = PeerHandshake {
        min_version: 5,
        max_version: 6,
        origin: 7,
        address_hash: 8,
        control_cores: 9,
        ends: LinkEnds { sender: 2, receiver: 3 },
        ..PeerHandshake::new(1, NodeId(2), Incarnation(3), Epoch(4))
    };
    let bytes = pin_written("peer.handshake", |into| handshake.write(into));
    assert_eq!(PeerHandshake::decode(&bytes), Some(handshake));
    let refusals = [
        HandshakeError::VersionMismatch,
        HandshakeError::ClusterMismatch,
        HandshakeError::SameNode,
        HandshakeError::Malformed,
        HandshakeError::Removed,
        HandshakeError::Duplicate,
        HandshakeError::OtherOrigin,
        HandshakeError::NotCertified,
    ];
    let codes = pin_bytes("peer.handshake.refusals", &refusals.map(|refusal| refusal as u8));
    assert!(codes.into_iter().map(HandshakeError::from_u8).eq(refusals.map(Some)));
}

#[test]
fn frames_have_fixed_bytes() {
    for (name, kind) in [
        ("handshake", FrameKind::Handshake),
        ("refused", FrameKind::Refused),
        ("batch", FrameKind::Batch),
        ("credit", FrameKind::Credit),
    ] {
        let bytes = pin_written(&format!("peer.frame.{name}"), |into| {
            Frame::write(kind, into, |body| body.extend(b"body"));
        });
        let Ok(ParseOutcome::Frame { frame, .. }) = Frame::parse(&bytes, 100) else {
            panic!("frame {name} is refused")
        };
        assert_eq!((frame.kind, frame.body), (kind, &b"body"[..]));
    }
    let batch = pin_written("peer.batch", |into| Batch::push(into, |body| body.extend(b"message")));
    assert!(Batch::new(&batch).eq([b"message"]));
    let credit = Credit { processed: 1, received: 2 };
    assert_eq!(
        Credit::decode(&pin_written("peer.credit", |into| credit.write(into))),
        Some(credit)
    );
}
