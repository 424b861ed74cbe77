use std::collections::VecDeque;
use std::io::{self, Read, Write};

use super::*;

const APPLIED_COLUMN: &[u8] = b"\0\x09[applied]\0\x04";

fn build_driver() -> CassandraDriver {
    CassandraDriver {
        nodes: vec!["a:1".to_owned(), "b:1".to_owned(), "c:1".to_owned()],
        table: Table { name: "t".to_owned() },
        statements: Statements {
            select: b"S".into(),
            insert: b"I".into(),
            update_if_exists: b"U".into(),
            delete: b"D".into(),
        },
        is_conditional: false,
    }
}

fn build_frame(flags: u8, opcode: u8, body: &[u8]) -> Vec<u8> {
    [&[0x84, flags, 1, 2, opcode][..], &(body.len() as u32).to_be_bytes(), body].concat()
}

fn build_result(numbers: &[i32], rest: &[u8]) -> Vec<u8> {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    build_frame(0, 8, &numbers.chain(rest.iter().copied()).collect::<Vec<_>>())
}

/// `column` is a name with its length, and a type.
fn build_row_with_metadata(column: &[u8], cell: u8) -> Vec<u8> {
    build_result(
        &[2, 1, 1],
        &[b"\0\x02ks\0\x02kv", column, b"\0\0\0\x01\0\0\0\x01", &[cell]].concat(),
    )
}

fn build_error(code: i32) -> Vec<u8> {
    build_frame(0, 0, &[&code.to_be_bytes()[..], b"\0\x03why"].concat())
}

#[track_caller]
fn assert_outcome(frame: &[u8], outcome: Outcome<'_>) {
    let input = [frame, b"\x84next"].concat();
    let expected = ParsedReply::Reply { consumed: frame.len(), id: Some(0x0102), outcome };
    assert_eq!(build_driver().parse(&mut (), &input).unwrap(), expected);
}

/// A node that sends the given frames, whatever it receives.
struct Script {
    replies: VecDeque<u8>,
    requests: String,
}

impl Script {
    fn new(replies: &[Vec<u8>]) -> Script {
        Script { replies: replies.concat().into(), requests: String::new() }
    }
}

impl Read for Script {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.replies.read(buffer)
    }
}

impl Write for Script {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.requests += &String::from_utf8_lossy(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn requests_execute_their_statement_at_quorum_on_their_stream() {
    let mut driver = build_driver();
    let mut out = Output::default();
    driver.encode(&mut out, 0x0102, b"key", WireRequest::Get);
    driver.encode(&mut out, 7, b"key", WireRequest::Put { value: b"ab", context: &[] });
    driver.encode(&mut out, 0x7FFF, b"key", WireRequest::Delete);
    let expected = [
        &b"\x04\0\x01\x02\x0A\0\0\0\x0F\0\x01S\0\x04\x03\0\x01\0\0\0\x03key"[..],
        b"\x04\0\0\x07\x0A\0\0\0\x15\0\x01I\0\x04\x03\0\x02\0\0\0\x03key\0\0\0\x02ab",
        b"\x04\0\x7F\xFF\x0A\0\0\0\x0F\0\x01D\0\x04\x03\0\x01\0\0\0\x03key",
    ];
    assert_eq!(out.bytes, expected.concat());
}

#[test]
fn conditional_write_executes_the_update_with_the_value_first() {
    let mut driver = build_driver();
    let mut out = Output::default();
    for is_conditional in [true, false] {
        driver.set_conditional(is_conditional);
        driver.encode(&mut out, 7, b"key", WireRequest::Put { value: b"ab", context: &[] });
    }
    let expected = [
        &b"\x04\0\0\x07\x0A\0\0\0\x15\0\x01U\0\x04\x03\0\x02\0\0\0\x02ab\0\0\0\x03key"[..],
        b"\x04\0\0\x07\x0A\0\0\0\x15\0\x01I\0\x04\x03\0\x02\0\0\0\x03key\0\0\0\x02ab",
    ];
    assert_eq!(out.bytes, expected.concat());
}

#[test]
fn transaction_that_is_not_applied_fails_as_key_absent() {
    assert_outcome(&build_row_with_metadata(APPLIED_COLUMN, 1), Outcome::Stored);
    assert_outcome(
        &build_row_with_metadata(APPLIED_COLUMN, 0),
        Outcome::Failed("key-absent".into()),
    );
}

#[test]
fn results_become_outcomes() {
    assert_outcome(&build_result(&[1], b""), Outcome::Stored);
    assert_outcome(&build_result(&[2, 5, 1, 1, 5], b"value"), Outcome::Value(b"value"));
    assert_outcome(&build_result(&[2, 4, 1, 1, 0], b""), Outcome::Value(b""));
    assert_outcome(&build_result(&[2, 4, 1, 0], b""), Outcome::Missing);
    assert_outcome(&build_result(&[2, 4, 1, 1, -1], b""), Outcome::Missing);
}

#[test]
fn warnings_are_skipped() {
    assert_outcome(&build_frame(8, 8, b"\0\x02\0\x01a\0\x02bc\0\0\0\x01"), Outcome::Stored);
}

#[test]
fn error_fails_only_its_request() {
    for (code, kind) in [
        (0x1000, "unavailable"),
        (0x1001, "overloaded"),
        (0x1100, "deadline-exceeded"),
        (0x1200, "deadline-exceeded"),
        (0x1500, "replica-failed"),
        (0x2500, "unprepared"),
        (0x2100, "cql-error-0x2100"),
    ] {
        assert_outcome(&build_error(code), Outcome::Failed(kind.into()));
    }
}

#[test]
fn cut_off_frame_is_incomplete() {
    let frame = build_result(&[2, 5, 1, 1, 5], b"value");
    for length in 1..frame.len() {
        let expected = ParsedReply::Incomplete(if length < 9 { 9 } else { frame.len() });
        assert_eq!(build_driver().parse(&mut (), &frame[..length]).unwrap(), expected);
    }
}

#[test]
fn unsupported_frame_ends_the_run() {
    for (what, frame) in [
        ("another protocol", b"-ERR".to_vec()),
        ("oversized", b"\x84\0\0\0\x08\x7F\0\0\0".to_vec()),
        ("compressed", build_frame(1, 8, b"\0\0\0\x01")),
        ("event", build_frame(0, 0x0C, b"")),
        ("READY", build_frame(0, 2, b"")),
        ("rows with metadata", build_result(&[2, 1, 1, 0], b"")),
        ("another column", build_row_with_metadata(b"\0\x01v\0\x04", 1)),
        ("another type", build_row_with_metadata(b"\0\x09[applied]\0\x03", 1)),
        ("cell beyond its frame", build_result(&[2, 4, 1, 1, 6], b"value")),
    ] {
        let is_refused =
            matches!(build_driver().parse(&mut (), &frame), Err(BenchError::Protocol(_)));
        assert!(is_refused, "{what}");
    }
}

#[test]
fn keyspace_has_a_replica_on_every_node() {
    let two_peers = build_result(&[2, 5, 1, 2, 1], b"a\0\0\0\x01b");
    let mut node = Script::new(&[two_peers, build_result(&[5], b""), build_result(&[1], b"")]);
    assert_eq!(Table::create(&mut node).unwrap().name, "coronet_bench_n3.kv");
    assert!(node.requests.contains("'replication_factor': 3}"), "{}", node.requests);
}

#[test]
fn cluster_with_more_nodes_than_replicas_is_refused() {
    let mut node = Script::new(&[build_result(&[2, 4, 1, 3, 1], b"a\0\0\0\x01b\0\0\0\x01c")]);
    let error = Table::create(&mut node).unwrap_err().to_string();
    assert!(error.starts_with("the cluster has 4 nodes"), "{error}");
    assert!(!node.requests.contains("CREATE"));
}

#[test]
fn unknown_table_is_awaited_until_the_timeout() {
    let prepared = |id: u8| build_result(&[4], &[0, 1, id]);
    let replies = [
        build_error(0x2200),
        build_error(0),
        prepared(b'S'),
        prepared(b'I'),
        prepared(b'U'),
        prepared(b'D'),
    ];
    let CassandraDriver { table, statements, .. } = build_driver();
    assert_eq!(
        table.prepare(&mut Script::new(&replies), Duration::from_secs(60)).unwrap(),
        statements
    );
    let error = table.prepare(&mut Script::new(&replies), Duration::ZERO).unwrap_err();
    assert!(error.to_string().contains("WHERE k = ?`: why"), "{error}");
}

#[test]
fn node_that_asks_for_a_user_is_refused() {
    assert!(setup::start_session(&mut Script::new(&[build_frame(0, 2, b"")])).is_ok());
    let error = setup::start_session(&mut Script::new(&[build_frame(0, 3, b"\0\0")])).unwrap_err();
    assert!(error.to_string().contains("AllowAllAuthenticator"), "{error}");
}
