//! Checks `docs/protocol-vectors.json` and `docs/internals/PROTOCOL.md` against this crate.

mod bodies;
mod conditional;
mod data_types;
mod feed;
mod frames;

use std::collections::BTreeMap;

use coronet_net::codec::{HelloReply, Request, TopologyReply};
use coronet_net::{ErrorCode, Limits, Mutation, Op, ParseOutcome, ReplyFrame, RequestFrame};
use coronet_ring::{KeyspaceId, PartitionMap, key_hash};
use serde::de::DeserializeOwned;
use serde_json::Value;

const SPECIFICATION: &str = include_str!("../../../docs/internals/PROTOCOL.md");
const VECTORS: &str = include_str!("../../../docs/protocol-vectors.json");
/// Only operator tools send these operations, so a client library needs no vectors for them.
const OPERATOR_OPS: [Op; 6] =
    [Op::Admin, Op::Cluster, Op::Report, Op::Trace, Op::Checkpoint, Op::Restore];

fn read_field<T: DeserializeOwned>(vector: &Value, name: &str) -> T {
    T::deserialize(&vector[name]).unwrap()
}

fn read_vectors(section: &str) -> Vec<Value> {
    read_field(&serde_json::from_str(VECTORS).unwrap(), section)
}

fn read_frames(section: &str) -> BTreeMap<String, Vec<u8>> {
    let read_frame = |vector| {
        let hex: String = read_field(&vector, "hex");
        let parse_byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (read_field(&vector, "name"), (0..hex.len()).step_by(2).map(parse_byte).collect())
    };
    read_vectors(section).into_iter().map(read_frame).collect()
}

/// Parses the fenced blocks marked `golden NAME`: hex bytes, with comments after `;`.
fn parse_examples() -> BTreeMap<&'static str, Vec<u8>> {
    let mut blocks = BTreeMap::new();
    let mut lines = SPECIFICATION.lines();
    while let Some(line) = lines.next() {
        let Some(name) = line.strip_prefix("```golden ") else { continue };
        let mut bytes = Vec::new();
        for line in lines.by_ref().take_while(|line| *line != "```") {
            let hex = line.split(';').next().unwrap();
            bytes.extend(hex.split_whitespace().map(|byte| u8::from_str_radix(byte, 16).unwrap()));
        }
        assert!(blocks.insert(name, bytes).is_none(), "duplicate example {name}");
    }
    blocks
}

#[test]
fn encoded_frames_match_the_vectors() {
    let requests = [
        frames::encode_requests(),
        data_types::encode_requests(),
        feed::encode_requests(),
        conditional::encode_requests(),
    ];
    let replies = [
        frames::encode_replies(),
        data_types::encode_replies(),
        feed::encode_replies(),
        conditional::encode_replies(),
    ];
    for (section, encoded) in [("requests", requests.concat()), ("replies", replies.concat())] {
        let mut vectors = read_frames(section);
        for (name, bytes) in encoded {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            assert!(vectors.remove(name) == Some(bytes), "{name} is encoded as {hex}");
        }
        assert!(vectors.is_empty(), "unused vectors: {:?}", vectors.keys());
    }
}

#[test]
fn frames_of_the_vectors_decode() {
    let limits = Limits::default();
    for (name, bytes) in read_frames("requests") {
        let parsed = RequestFrame::parse(&bytes, limits.max_frame);
        let Ok(ParseOutcome::Frame { frame, consumed }) = parsed else { panic!("{name}") };
        assert_eq!(consumed, bytes.len());
        if let Request::Mutate(body) = Request::decode(&frame, &limits).unwrap() {
            assert_eq!(Mutation::decode(body.value).unwrap().encode(), body.value, "{name}");
        }
    }
    for (name, bytes) in read_frames("replies") {
        let parsed = ReplyFrame::parse(&bytes, limits.max_reply);
        let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { panic!("{name}") };
        if frame.header.op == Op::Hello.to_u8() {
            assert_eq!(HelloReply::decode(frame.body), Ok(frames::build_hello_reply()));
        } else if frame.header.op == Op::Topology.to_u8() {
            assert_eq!(TopologyReply::decode(frame.body), Ok(frames::build_topology_reply()));
        }
    }
}

#[test]
fn replies_to_get_mutate_and_watch_decode_to_their_fields() {
    let encoded = read_frames("replies");
    for vector in read_vectors("replies") {
        let name: String = read_field(&vector, "name");
        let parsed = ReplyFrame::parse(&encoded[&name], Limits::default().max_reply);
        let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { panic!("{name}") };
        if let Some(body) = bodies::decode_body(Op::from_u8(frame.header.op).unwrap(), frame.body) {
            assert_eq!(body, vector["body"], "{name}");
        }
    }
}

#[test]
fn every_operation_has_vectors_or_is_for_operators() {
    let requests = read_vectors("requests");
    let replies = read_vectors("replies");
    for op in Op::ALL.into_iter().filter(|op| !OPERATOR_OPS.contains(op)) {
        let has_request = requests.iter().any(|vector| vector["op"] == op.to_u8());
        let mut headers = replies.iter().map(|vector| &vector["header"]);
        let has_reply = headers.any(|header| header["op"] == op.to_u8() && header["status"] == 0);
        assert!(
            has_request && has_reply,
            "{op} needs a request and a reply in docs/protocol-vectors.json, or an entry in \
             OPERATOR_OPS"
        );
    }
}

#[test]
fn invalid_replies_are_refused() {
    for (name, bytes) in read_frames("invalid_replies") {
        assert!(ReplyFrame::parse(&bytes, Limits::default().max_reply).is_err(), "{name}");
    }
}

#[test]
fn computed_hashes_match_the_vectors() {
    for vector in read_vectors("hashes") {
        let data: Vec<u8> = (0..251).cycle().take(read_field(&vector, "length")).collect();
        assert_eq!(vector["xxh3"], format!("{:016x}", key_hash(&data)));
        assert_eq!(vector["crc32c"], format!("{:08x}", crc32c::crc32c(&data)));
    }
}

#[test]
fn routes_and_keyspace_ids_match_the_vectors() {
    for vector in read_vectors("routes") {
        let key: String = read_field(&vector, "key");
        let partitions = read_field(&vector, "partitions");
        let map = PartitionMap::new(partitions, read_field(&vector, "cores")).unwrap();
        assert_eq!(vector["partition"], map.partition_of(key.as_bytes()).0);
        assert_eq!(vector["core"], map.core_of_key(key.as_bytes()).0);
    }
    for vector in read_vectors("keyspaces") {
        assert_eq!(vector["id"], KeyspaceId::of(vector["name"].as_str().unwrap()).0);
    }
}

#[test]
fn error_codes_match_the_vectors() {
    for vector in read_vectors("errors") {
        let code = ErrorCode::all().find(|code| vector["status"] == code.to_u16()).unwrap();
        assert_eq!(vector["text"], code.text());
        assert_eq!(vector["retry"], code.is_retryable());
        assert_eq!(vector["possibly_applied"], code.possibly_applied());
    }
}

#[test]
fn examples_of_the_specification_are_vectors() {
    let mut vectors = read_frames("requests");
    vectors.extend(read_frames("replies"));
    for (name, bytes) in parse_examples() {
        assert_eq!(vectors[name], bytes, "{name}");
    }
}

#[test]
fn every_error_code_is_in_the_specification() {
    for code in ErrorCode::all() {
        let row = SPECIFICATION
            .lines()
            .find(|line| line.starts_with(&format!("| {:#06x} |", code.to_u16())))
            .unwrap_or_else(|| {
                panic!("{code:?} is undocumented: add it to docs/internals/PROTOCOL.md")
            });
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        assert_eq!(cells[3] == "yes", code.is_retryable(), "{row}");
        assert_eq!(cells[4] == "yes", code.possibly_applied(), "{row}");
        assert!(row.contains(code.text()), "{row}");
    }
}
