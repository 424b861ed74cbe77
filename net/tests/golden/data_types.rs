//! The vectors of MUTATE and of typed values.

use coronet_net::codec::{GetReplyWriter, PutBody, PutReply, ReplySibling, Request};
use coronet_net::{Mutation, MutationOp, Op, RequestFlags, TypedValue};
use coronet_ring::{Expiry, Hlc};

use super::frames::{encode_ok, encode_plain, encode_request};
use crate::fake::build_sibling;

pub fn encode_requests() -> Vec<(&'static str, Vec<u8>)> {
    let fields = Mutation::assign_fields([("city", "rome"), ("name", "ann")]);
    let nested = Mutation::increment(6).at(["items", "eggs"]);
    vec![
        ("mutate request increment", encode_mutation(Mutation::increment(-2), b"")),
        ("mutate request add", encode_mutation(Mutation::add_members(["a", "bc"]), b"")),
        ("mutate request remove", encode_mutation(Mutation::remove_members(["a"]), b"ctx")),
        ("mutate request assign", encode_mutation(Mutation::assign("text"), b"")),
        ("mutate request assign_fields", encode_mutation(fields, b"")),
        (
            "mutate request remove_fields",
            encode_mutation(Mutation::remove_fields(["city"]), b"ctx"),
        ),
        ("mutate request touch", encode_touch()),
        ("mutate request with a path", encode_mutation(nested, b"")),
        ("mutate request repeated", encode_repeated_increment()),
    ]
}

pub fn encode_replies() -> Vec<(&'static str, Vec<u8>)> {
    let set = TypedValue::Set([b"a".to_vec(), b"bc".to_vec()].into());
    let items = TypedValue::Map([(b"eggs".to_vec(), TypedValue::Counter(6))].into());
    let fields = [
        (b"items".to_vec(), items),
        (b"name".to_vec(), TypedValue::Register(b"ann".to_vec())),
        (b"tags".to_vec(), set.clone()),
    ];
    vec![
        ("mutate reply", encode_ok(Op::Mutate, write_result)),
        ("get reply with a counter", encode_typed_reply(&TypedValue::Counter(-2))),
        ("get reply with a set", encode_typed_reply(&set)),
        ("get reply with a register", encode_typed_reply(&TypedValue::Register(b"text".to_vec()))),
        ("get reply with a map", encode_typed_reply(&TypedValue::Map(fields.into()))),
    ]
}

/// Writes the body of a GET reply with one typed sibling.
pub fn write_typed_value(body: &mut Vec<u8>, typed: &TypedValue) {
    let mut reply = GetReplyWriter::new(body);
    reply.push(ReplySibling { typed: true, ..build_sibling(Hlc(0x0102), &typed.encode()) });
    reply.finish(|context| context.extend_from_slice(b"ctx"));
}

fn encode_typed_reply(typed: &TypedValue) -> Vec<u8> {
    encode_ok(Op::Get, |body| write_typed_value(body, typed))
}

fn write_result(body: &mut Vec<u8>) {
    PutReply::write(body, Hlc(0x0102), |result| result.extend((-2_i64).to_le_bytes()));
}

fn encode_mutation(mutation: Mutation, context: &[u8]) -> Vec<u8> {
    let value = mutation.encode();
    encode_plain(Request::Mutate(PutBody { key: b"key", context, value: &value }))
}

fn encode_touch() -> Vec<u8> {
    let value = Mutation::from(MutationOp::Touch).encode();
    let request = Request::Mutate(PutBody { key: b"key", context: b"", value: &value });
    encode_request(request, None, |header| header.expiry = Some(Expiry(61_000)))
}

fn encode_repeated_increment() -> Vec<u8> {
    let value = Mutation::increment(1).encode();
    let request = Request::Mutate(PutBody { key: b"key", context: b"", value: &value });
    encode_request(request, Some(*b"0123456789abcdef"), |header| {
        header.flags = RequestFlags::RETRY;
        header.first_attempt = Some(1_000_000);
    })
}
