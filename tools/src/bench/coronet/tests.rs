use super::*;
use coronet_net::codec::{GetReplyWriter, PutReply, ReplySibling, TopologyNode};
use coronet_net::{ErrorCode, FrameWriter, Limits, RequestFrame};
use coronet_ring::placement::create_table;
use coronet_ring::{Epoch, Expiry, Hlc, PlacedNode};

fn build_driver() -> CoronetDriver {
    CoronetDriver {
        targets: vec![Target { addr: "unused".into(), cores: 4, first_core: 0 }],
        routes: Routes { cores: vec![0; 64], splits: 0 },
        partition_map: PartitionMap::new(64, 4).unwrap(),
        get_header: RequestHeader::new(Op::Get, 0),
        put_header: RequestHeader::new(Op::Put, 0),
        token: [7; TOKEN_BYTES],
        writes: 0,
        is_conditional: false,
        max_reply: 1 << 20,
        cursor: Vec::new(),
    }
}

fn decode_request(bytes: &[u8]) -> (RequestFrame<'_>, Request<'_>) {
    match RequestFrame::parse(bytes, 1 << 20).unwrap() {
        ParseOutcome::Frame { frame, .. } => {
            let request = Request::decode(&frame, &Limits::default()).unwrap();
            (frame, request)
        }
        ParseOutcome::Incomplete { .. } => panic!("not a whole frame"),
    }
}

#[test]
fn requests_decode_and_each_write_has_its_own_token() {
    let mut driver = build_driver();
    let mut out = Output::default();
    driver.encode(&mut out, 5, b"key", WireRequest::Get);
    let (frame, decoded) = decode_request(&out.bytes);
    assert_eq!(frame.header.request_id, 5);
    assert_eq!(decoded, Request::Get { key: b"key" });
    let mut tokens = Vec::new();
    for _ in 0..2 {
        out.bytes.clear();
        driver.encode(&mut out, 6, b"key", WireRequest::Put { value: b"value", context: b"seen" });
        let (frame, decoded) = decode_request(&out.bytes);
        tokens.push(*frame.token.unwrap());
        let put = PutBody { key: b"key", context: b"seen", value: b"value" };
        assert_eq!(decoded, Request::Put(put));
    }
    assert_ne!(tokens[0], tokens[1]);
}

fn encode_reply(op: Op, status: Status, body: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    let mut frame = FrameWriter::reply(&mut out, &ReplyHeader::new(op.to_u8(), 3, status));
    body(frame.body());
    frame.finish();
    out
}

#[test]
fn replies_are_parsed_and_truncated_ones_are_incomplete() {
    let mut driver = build_driver();
    let found = encode_reply(Op::Get, Status::Ok, |body| {
        let mut siblings = GetReplyWriter::new(body);
        siblings.push(ReplySibling {
            hlc: Hlc(1),
            tombstone: false,
            typed: false,
            expiry: Expiry::NEVER,
            value: b"value",
        });
        siblings.finish(|context| context.extend_from_slice(b"seen"));
    });
    assert_eq!(CoronetDriver::causal_context(&found), b"seen");
    for end in 0..found.len() {
        let mut state = ();
        let parsed = driver.parse(&mut state, &found[..end]).unwrap();
        assert!(matches!(parsed, ParsedReply::Incomplete(n) if n > end));
    }
    let whole = |outcome, consumed| ParsedReply::Reply { consumed, id: Some(3), outcome };
    assert_eq!(
        driver.parse(&mut (), &found).unwrap(),
        whole(Outcome::Value(b"value"), found.len())
    );
    let stored = encode_reply(Op::Put, Status::Ok, |body| PutReply::write(body, Hlc(1), |_| {}));
    assert_eq!(driver.parse(&mut (), &stored).unwrap(), whole(Outcome::Stored, stored.len()));
    let missing = encode_reply(Op::Get, Status::NotFound, |body| {
        GetReplyWriter::new(body).finish(|_| {});
    });
    assert_eq!(driver.parse(&mut (), &missing).unwrap(), whole(Outcome::Missing, missing.len()));
    let busy = encode_reply(Op::Put, ErrorCode::Busy.into(), |_| {});
    let failed = Outcome::Failed(ErrorCode::Busy.text().into());
    assert_eq!(driver.parse(&mut (), &busy).unwrap(), whole(failed, busy.len()));
}

#[test]
fn partition_is_assigned_to_core_of_first_live_replica() {
    let node = |id: u128, alive| TopologyNode {
        id: NodeId(id),
        alive,
        cores: 2,
        address: format!("host-{id}"),
        rack: format!("rack-{id}"),
    };
    let nodes = vec![node(1, true), node(2, false), node(3, true)];
    let placed =
        nodes.iter().map(|node| PlacedNode { id: node.id, rack: node.rack.clone(), weight: 1 });
    let table = create_table(Epoch(1), 64, 2, placed.collect()).unwrap();
    let mut topology = TopologyReply { replicas: 2, nodes, ..TopologyReply::default() };
    let without_table = assign_partitions(&topology);
    assert!(matches!(without_table, Err(BenchError::Refused(_))), "no placement table yet");
    let table = table.split_into(256).unwrap();
    table.encode(&mut topology.table);
    let (targets, routes) = assign_partitions(&topology).unwrap();
    let targets: Vec<_> = targets.iter().map(|t| (t.addr.as_str(), t.first_core)).collect();
    assert_eq!(targets, [("host-1", 0), ("host-3", 2)]);
    let map = PartitionMap::new(64, 2).unwrap();
    assert_eq!((routes.cores.len(), routes.splits), (256, 2));
    for (subpartition, core) in table.subpartitions().zip(routes.cores) {
        let live = table.preference_list(subpartition, 2).into_iter().find(|id| *id != NodeId(2));
        let first_core = if live == Some(NodeId(1)) { 0 } else { 2 };
        assert_eq!(core, first_core + map.core_of(subpartition.partition).index());
    }
}

#[test]
fn damaged_reply_is_an_error() {
    let mut driver = build_driver();
    let mut damaged = encode_reply(Op::Get, Status::NotFound, |_| {});
    *damaged.last_mut().unwrap() ^= 1;
    assert!(driver.parse(&mut (), &damaged).is_err());
}
