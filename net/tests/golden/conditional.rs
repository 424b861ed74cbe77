//! The vectors of conditional writes and linearizable reads.

use coronet_net::codec::{ConditionalReply, GetReplyWriter, PutBody, PutReply, Request};
use coronet_net::{Op, RequestFlags};
use coronet_ring::Hlc;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};

use super::frames::{encode_ok, encode_request, write_value};

pub fn encode_requests() -> Vec<(&'static str, Vec<u8>)> {
    let encode = |request: Request<'_>| {
        encode_request(request, None, |header| header.flags = RequestFlags::LINEARIZABLE)
    };
    let write = |condition, action, context: &[u8]| {
        let value = &ConditionalWrite::new(condition, action).encode();
        encode(Request::Put(PutBody { key: b"key", context, value }))
    };
    let put = Action::Put(b"value");
    vec![
        ("get request linearizable", encode(Request::Get { key: b"key" })),
        ("put request if absent", write(Condition::Absent, put, b"")),
        ("put request if present", write(Condition::Present, put, b"")),
        ("put request if unchanged", write(Condition::Unchanged, put, b"ctx")),
        ("delete request if unchanged", write(Condition::Unchanged, Action::Delete, b"ctx")),
    ]
}

pub fn encode_replies() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("conditional reply applied", encode_ok(Op::Put, write_applied)),
        ("conditional reply failed", encode_ok(Op::Put, write_failed)),
    ]
}

fn write_applied(body: &mut Vec<u8>) {
    ConditionalReply::write_start(body, Some(PutReply { hlc: Hlc(0x0102), context: b"ctx" }));
    GetReplyWriter::new(body).finish(|_| {});
}

fn write_failed(body: &mut Vec<u8>) {
    ConditionalReply::write_start(body, None);
    write_value(body, b"value");
}
