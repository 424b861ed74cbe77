//! The frames of the test vectors, as this crate encodes them.

use coronet_net::codec::{
    Credentials, DeleteBody, ErrorReply, GetReplyWriter, Hello, HelloReply, KeyListBuf,
    KeyspaceAction, KeyspaceInfo, KeyspaceReply, KeyspaceRequest, ListBody, ListEntry,
    ListPageWriter, MultiGetWriter, PutBody, PutReply, ReplySibling, Request, RouteReply, Settings,
    StatsReply, TopologyNode, TopologyReply,
};
use coronet_net::{
    Consistency, Durability, ErrorCode, Limits, Op, Quorum, QuorumMode, ReplyFlags, ReplyHeader,
    RequestFlags, RequestHeader, Status,
};
use coronet_ring::placement::create_table;
use coronet_ring::{
    CoreId, Epoch, Expiry, Hlc, Incarnation, KeyspaceId, NodeId, PartitionId, PlacedNode,
};

use crate::fake::{build_sibling, encode_frame};

pub fn encode_request(
    request: Request<'_>,
    token: Option<[u8; 16]>,
    change: impl FnOnce(&mut RequestHeader),
) -> Vec<u8> {
    let mut header = RequestHeader::new(request.op(), 7);
    change(&mut header);
    let mut out = Vec::new();
    request.encode(&header, token.as_ref(), &mut out);
    out
}

pub fn encode_reply(
    op: Op,
    status: Status,
    change: impl FnOnce(&mut ReplyHeader),
    body: impl FnOnce(&mut Vec<u8>),
) -> Vec<u8> {
    let mut header = ReplyHeader::new(op.to_u8(), 7, status);
    change(&mut header);
    encode_frame(&header, body)
}

/// A request with the default header and no token.
pub fn encode_plain(request: Request<'_>) -> Vec<u8> {
    encode_request(request, None, |_| {})
}

/// A successful reply with the default header.
pub fn encode_ok(op: Op, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    encode_reply(op, Status::Ok, |_| {}, body)
}

/// Writes the body of a GET reply with one plain sibling.
pub fn write_value(body: &mut Vec<u8>, value: &[u8]) {
    let mut reply = GetReplyWriter::new(body);
    reply.push(build_sibling(Hlc(0x0102), value));
    reply.finish(|context| context.extend_from_slice(b"ctx"));
}

pub fn encode_requests() -> Vec<(&'static str, Vec<u8>)> {
    let mut keys = KeyListBuf::new();
    assert!(keys.push(b"k1"));
    assert!(keys.push(b"k22"));
    let mut settings = Vec::new();
    let create = KeyspaceRequest {
        action: KeyspaceAction::Create,
        name: "carts",
        settings: Settings::encode([("n", "3"), ("compaction", "tiered")], &mut settings),
    };
    let put = PutBody { key: b"key", context: b"", value: b"value" };
    let list = ListBody { page_limit: 1000, credit: 4, prefix: b"docs/", cursor: b"" };
    vec![
        ("ping request", encode_plain(Request::Ping(b"hi"))),
        (
            "hello request",
            encode_request(Request::Hello(Hello::new(CoreId::ANY, "cli")), None, |header| {
                header.request_id = 0;
            }),
        ),
        (
            "put request",
            encode_request(Request::Put(put), Some(*b"0123456789abcdef"), |header| {
                header.flags = RequestFlags::RETRY;
                header.deadline_us = 1_000_000;
                header.partition = PartitionId(515);
                header.w = Quorum::MAJORITY;
                header.consistency =
                    Consistency { durability: Some(Durability::Durable), ..Consistency::default() };
                header.epoch = Epoch(1);
                header.first_attempt = Some(1_000_000);
            }),
        ),
        ("hello request with a password", encode_login()),
        ("put request with all flagged fields", encode_flagged_put(put)),
        ("get request", encode_plain(Request::Get { key: b"key" })),
        (
            "delete request",
            encode_plain(Request::Delete(DeleteBody { key: b"key", context: b"ctx" })),
        ),
        ("multi_get request", encode_plain(Request::MultiGet(keys.as_list()))),
        ("list request", encode_plain(Request::List(list))),
        ("stats request", encode_plain(Request::Stats)),
        ("route request", encode_plain(Request::Route { key: b"key" })),
        ("topology request", encode_plain(Request::Topology)),
        (
            "put request in a keyspace",
            encode_request(Request::Put(put), Some(*b"0123456789abcdef"), |header| {
                header.keyspace = KeyspaceId::of("carts");
            }),
        ),
        ("keyspace request", encode_plain(Request::Keyspace(create))),
    ]
}

pub fn build_hello_reply() -> HelloReply {
    HelloReply {
        version: 1,
        core: CoreId(1),
        partitions: 1024,
        epoch: Epoch(1),
        node_id: NodeId(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100),
        incarnation: Incarnation(0x1122),
        features: 0,
        limits: Limits::default(),
        in_flight: 1024,
        ports: vec![4720, 4720],
        wall_micros: 1_000_000,
    }
}

/// Two nodes with two partitions; the second node is down.
pub fn build_topology_reply() -> TopologyReply {
    let nodes = [(1, "a", true), (2, "b", false)].map(|(id, rack, alive)| TopologyNode {
        id: NodeId(id),
        alive,
        cores: 1,
        address: format!("10.0.0.{id}:4720"),
        rack: rack.to_owned(),
    });
    let nodes = nodes.to_vec();
    let placed =
        nodes.iter().map(|node| PlacedNode { id: node.id, rack: node.rack.clone(), weight: 1 });
    let mut table = Vec::new();
    create_table(Epoch(1), 2, 2, placed.collect()).unwrap().encode(&mut table);
    TopologyReply { replicas: 2, is_standalone: false, nodes, table, missing: Vec::new() }
}

pub fn encode_replies() -> Vec<(&'static str, Vec<u8>)> {
    let set_route = |header: &mut ReplyHeader| {
        header.server_us = 18;
        header.partition = PartitionId(515);
        header.acks = 1;
        header.racks = 1;
        header.owner = CoreId(1);
        header.epoch = Epoch(1);
    };
    let set_forwarded = |header: &mut ReplyHeader| {
        set_route(header);
        header.flags = ReplyFlags::FORWARDED;
    };
    let node_id = build_hello_reply().node_id;
    let route =
        RouteReply { partition: PartitionId(515), core: CoreId(1), epoch: Epoch(1), node_id };
    let busy = ErrorReply { retry_after_ms: 20, text: "queue full" };
    let ok = Status::Ok;
    vec![
        ("ping reply", encode_ok(Op::Ping, |body| body.extend_from_slice(b"hi"))),
        ("delete reply", encode_ok(Op::Delete, write_acknowledgment)),
        ("hello reply", encode_ok(Op::Hello, |body| build_hello_reply().write(body))),
        ("put reply", encode_reply(Op::Put, ok, set_route, write_acknowledgment)),
        ("get reply", encode_reply(Op::Get, ok, set_forwarded, |body| write_value(body, b"value"))),
        (
            "get reply not found",
            encode_reply(Op::Get, Status::NotFound, set_route, |body| {
                GetReplyWriter::new(body).finish(|_| {})
            }),
        ),
        ("get reply with two siblings", encode_ok(Op::Get, write_two_siblings)),
        ("multi_get reply", encode_ok(Op::MultiGet, write_results)),
        (
            "list reply",
            encode_reply(Op::List, ok, |it| it.partition = PartitionId(512), write_page),
        ),
        ("stats reply", encode_ok(Op::Stats, |body| StatsReply::write(body, [("puts", 3)]))),
        ("route reply", encode_ok(Op::Route, |body| route.write(body))),
        ("keyspace reply", encode_ok(Op::Keyspace, write_keyspaces)),
        (
            "topology reply",
            encode_reply(
                Op::Topology,
                ok,
                |header| header.epoch = Epoch(1),
                |body| build_topology_reply().write(body),
            ),
        ),
        ("error reply", encode_reply(Op::Put, ErrorCode::Busy.into(), |_| {}, |it| busy.write(it))),
    ]
}

fn encode_login() -> Vec<u8> {
    let credentials = Some(Credentials { user: "shop", password: b"secret" });
    let hello = Hello { credentials, ..Hello::new(CoreId::ANY, "cli") };
    encode_request(Request::Hello(hello), None, |header| header.request_id = 0)
}

fn encode_flagged_put(put: PutBody<'_>) -> Vec<u8> {
    encode_request(Request::Put(put), Some(*b"0123456789abcdef"), |header| {
        header.flags = RequestFlags::EXPLAIN;
        header.r = Quorum(2);
        header.w = Quorum::ALL;
        header.consistency = Consistency {
            durability: Some(Durability::Buffered),
            mode: Some(QuorumMode::Strict),
            lww: true,
            monotonic: true,
            racks: 2,
        };
        header.first_attempt = Some(1_000_000);
        header.expiry = Some(Expiry(61_000));
        header.keyspace = KeyspaceId::of("carts");
    })
}

fn write_acknowledgment(body: &mut Vec<u8>) {
    PutReply::write(body, Hlc(0x0102), |context| context.extend_from_slice(b"ctx"));
}

fn write_two_siblings(body: &mut Vec<u8>) {
    let expiring = ReplySibling { expiry: Expiry(61_000), ..build_sibling(Hlc(0x0102), b"a") };
    let mut reply = GetReplyWriter::new(body);
    reply.push(expiring);
    reply.push(build_sibling(Hlc(0x0103), b"b"));
    reply.finish(|context| context.extend_from_slice(b"ctx"));
}

fn write_results(body: &mut Vec<u8>) {
    let mut results = MultiGetWriter::new(body);
    let mut found = results.push_found(1);
    found.push(build_sibling(Hlc(0x0102), b"v"));
    found.finish(|_| {});
    results.push_error(0, ErrorCode::Corruption);
    results.finish();
}

fn write_page(body: &mut Vec<u8>) {
    let mut page = ListPageWriter::new(body);
    page.push(ListEntry { key: b"docs/a", siblings: 1, bytes: 5, hlc: Hlc(0x0102) });
    page.finish(|cursor| cursor.extend_from_slice(b"cursor"));
}

fn write_keyspaces(body: &mut Vec<u8>) {
    let info = KeyspaceInfo {
        id: KeyspaceId::of("carts"),
        version: 1,
        name: "carts".to_owned(),
        settings: vec![("n".to_owned(), "3".to_owned())],
    };
    KeyspaceReply { keyspaces: vec![info] }.write(body);
}
