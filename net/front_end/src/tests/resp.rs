//! The RESP front end between a Redis client's bytes and a node's frames.

use std::collections::BTreeMap;

use coronet_ring::{Expiry, Hlc, KeyspaceId, PartitionMap, Token};
use coronet_wire::codec::{
    Cursor, ErrorReply, GetReplyWriter, KeyspaceAction, KeyspaceReply, ListEntry, ListPageWriter,
    PutReply, ReplySibling, Request,
};
use coronet_wire::{
    ErrorCode, FrameWriter, Limits, Op, ParseOutcome, Quorum, ReplyHeader, RequestFlags,
    RequestFrame, Status,
};
use proptest::prelude::*;

use super::encode_frames;
use crate::RequestQueue;
use crate::{
    FrontEnd, FrontEndConfig, FrontEndProtocol, KeyOrder, ReadContext, Transactions, fuzz,
};

const LIMITS: Limits = Limits::new(64, 4096);
const PARTITIONS: u32 = 16;
/// The fixed wall clock, in milliseconds since the Unix epoch.
const NOW: u64 = 1_000_000;

/// An in-memory node with one RESP connection; replies to every request at once. It has no
/// conditional writes.
struct Node {
    front_end: FrontEnd,
    input: Vec<u8>,
    stored: BTreeMap<Vec<u8>, (Vec<u8>, Expiry)>,
    /// Number of upcoming conditional writes that fail with `Changed`.
    conflicts: u32,
    /// Errors of the upcoming writes, the last one first.
    failures: Vec<ErrorCode>,
    /// What another client does while a write fails.
    meanwhile: fn(&mut Node),
    /// The timestamp of all values.
    hlc: Hlc,
    /// Token and flags of each PUT.
    puts: Vec<(Token, RequestFlags)>,
    writes_are_ordered: bool,
    /// The tokens of the conditional writes. If it is set, they fail with `Changed`.
    refused_tokens: Option<Vec<Token>>,
    /// Most requests that it takes before it replies.
    max_served: usize,
    reads: usize,
}

impl Node {
    fn new() -> Self {
        let config = FrontEndConfig { limits: LIMITS, partitions: PARTITIONS };
        Node {
            front_end: FrontEnd::new(FrontEndProtocol::Resp, config, [1, 2]),
            input: Vec::new(),
            stored: BTreeMap::new(),
            conflicts: 0,
            failures: Vec::new(),
            meanwhile: |_| {},
            hlc: Hlc(1),
            puts: Vec::new(),
            writes_are_ordered: false,
            refused_tokens: None,
            max_served: usize::MAX,
            reads: 0,
        }
    }

    /// Returns the new requests.
    fn translate_input(&mut self, bytes: &[u8]) -> RequestQueue {
        self.input.extend_from_slice(bytes);
        let context = ReadContext { now: NOW * 1000, writes_are_ordered: self.writes_are_ordered };
        let order = self.refused_tokens.as_ref().map(|_| KeyOrder { w: Quorum::DEFAULT });
        while let used @ 1.. =
            self.front_end.read_ordered_requests(&self.input, context, &|_| order)
        {
            self.input.drain(..used);
        }
        self.front_end.take_requests()
    }

    /// Sends bytes, serves all resulting requests and returns the client's output.
    fn send_bytes(&mut self, bytes: impl AsRef<[u8]>) -> String {
        let mut requests = self.translate_input(bytes.as_ref());
        while !requests.is_empty() {
            let mut replies = Vec::new();
            let served = requests.len().min(self.max_served);
            for request in requests.iter().take(served) {
                let bytes = encode_frames([request]);
                let parsed = RequestFrame::parse(&bytes, LIMITS.max_frame);
                let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { panic!("{parsed:?}") };
                self.serve_request(&frame, &mut replies);
            }
            self.front_end.return_requests(requests, served);
            self.front_end.read_replies(&mut replies, NOW * 1000);
            requests = self.translate_input(b"");
        }
        let mut output = Vec::new();
        self.front_end.drain_output(&mut output);
        String::from_utf8(output).unwrap()
    }

    /// Sends a command as an array of words, separated by spaces.
    fn run_command(&mut self, command: &str) -> String {
        self.send_bytes(encode_command(command))
    }

    fn serve_request(&mut self, frame: &RequestFrame<'_>, replies: &mut Vec<u8>) {
        let header = &frame.header;
        let request = Request::decode(frame, &LIMITS).unwrap();
        self.reads += usize::from(header.op == Op::Get);
        let is_conditional = header.flags.contains(RequestFlags::IF_UNCHANGED);
        let is_linearizable = header.flags.contains(RequestFlags::LINEARIZABLE);
        if header.op == Op::Put && !is_linearizable {
            self.puts.push((*frame.token.unwrap(), header.flags));
        }
        let status = match &request {
            _ if is_linearizable && let Some(tokens) = &mut self.refused_tokens => {
                tokens.push(*frame.token.unwrap());
                ErrorCode::Changed.into()
            }
            _ if is_linearizable => ErrorCode::Unsupported.into(),
            Request::Put(_) | Request::Delete(_) if !self.failures.is_empty() => {
                (self.meanwhile)(self);
                self.failures.pop().unwrap().into()
            }
            Request::Get { key } if !self.stored.contains_key(*key) => Status::NotFound,
            Request::Put(_) if is_conditional && self.conflicts > 0 => {
                self.conflicts -= 1;
                ErrorCode::Changed.into()
            }
            Request::Put(put) if put.value == b"busy" => ErrorCode::Busy.into(),
            Request::Keyspace(it) if it.action == KeyspaceAction::Create => {
                ErrorCode::Denied.into()
            }
            _ if header.effective_keyspace() != KeyspaceId::DEFAULT => {
                ErrorCode::UnknownKeyspace.into()
            }
            _ => Status::Ok,
        };
        let reply = ReplyHeader::new(header.op.to_u8(), header.request_id, status);
        let mut writer = FrameWriter::reply(replies, &reply);
        let body = writer.body();
        match request {
            _ if matches!(status, Status::Error(_)) => {
                ErrorReply { retry_after_ms: 0, text: "text" }.write(body);
            }
            Request::Get { key } => {
                let mut reply = GetReplyWriter::new(body);
                if let Some((value, expiry)) = self.stored.get(key) {
                    let hlc = self.hlc;
                    let expiry = *expiry;
                    let typed = key == b"typed";
                    reply.push(ReplySibling { hlc, tombstone: false, typed, expiry, value });
                }
                reply.finish(|context| context.extend_from_slice(b"ctx"));
            }
            Request::Put(put) => {
                let expiry = header.resolve_expiry(|| NOW * 1000).unwrap_or(Expiry::NEVER);
                self.stored.insert(put.key.to_vec(), (put.value.to_vec(), expiry));
                PutReply::write(body, Hlc(1), |context| context.extend_from_slice(b"new"));
            }
            Request::Delete(delete) => {
                self.stored.remove(delete.key);
                PutReply::write(body, Hlc(1), |_| {});
            }
            Request::List(list) => self.write_page(&list, body),
            Request::Keyspace(_) => KeyspaceReply::default().write(body),
            other => panic!("{other:?}"),
        }
        writer.finish();
    }

    fn write_page(&self, list: &coronet_wire::codec::ListBody<'_>, body: &mut Vec<u8>) {
        let map = PartitionMap::new(PARTITIONS, 1).unwrap();
        let position = |key: &[u8]| (map.partition_of(key).0, key.to_vec());
        let mut keys: Vec<_> = self.stored.keys().map(|key| position(key)).collect();
        keys.sort();
        let start = match list.cursor {
            b"" => (0, Vec::new()),
            cursor => {
                let at = Cursor::decode(cursor, KeyspaceId::DEFAULT, list.prefix, PARTITIONS);
                let at = at.unwrap();
                (at.partition.0, at.last_key.to_vec())
            }
        };
        keys.retain(|key| key.1.starts_with(list.prefix) && (*key > start));
        let is_last = keys.len() <= list.page_limit as usize;
        keys.truncate(list.page_limit as usize);
        let mut page = ListPageWriter::new(body);
        for (_, key) in &keys {
            page.push(ListEntry { key, siblings: 1, bytes: 1, hlc: Hlc(1) });
        }
        page.finish(|into| {
            if let Some((partition, last_key)) = keys.last().filter(|_| !is_last) {
                let cursor = Cursor { partition: coronet_ring::PartitionId(*partition), last_key };
                cursor.encode(KeyspaceId::DEFAULT, list.prefix, PARTITIONS, into);
            }
        });
    }
}

fn encode_command(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    format!("*{}\r\n{}", words.len(), words.iter().map(bulk).collect::<String>())
}

#[test]
fn commands_reply_as_in_redis() {
    let mut node = Node::new();
    for (command, reply) in [
        ("PING", "+PONG\r\n"),
        ("ping hi", "$2\r\nhi\r\n"),
        ("GET a", "$-1\r\n"),
        ("SET a 1", "+OK\r\n"),
        ("get a", "$1\r\n1\r\n"),
        ("SET a 22", "+OK\r\n"),
        ("STRLEN a", ":2\r\n"),
        ("TYPE a", "+string\r\n"),
        ("TYPE b", "+none\r\n"),
        ("MSET b 1 c 2 b 3", "+OK\r\n"),
        ("MGET a b x", "*3\r\n$2\r\n22\r\n$1\r\n3\r\n$-1\r\n"),
        ("EXISTS a a x", ":2\r\n"),
        ("DBSIZE", ":3\r\n"),
        ("DEL a a x c", ":2\r\n"),
        ("GET a", "$-1\r\n"),
        ("SELECT 0", "+OK\r\n"),
        ("CLIENT SETNAME me", "+OK\r\n"),
        ("CLIENT GETNAME", "$2\r\nme\r\n"),
        ("CONFIG GET save", "*2\r\n$4\r\nsave\r\n$0\r\n\r\n"),
        ("CORONET.GET b", "*2\r\n$4\r\nY3R4\r\n$1\r\n3\r\n"),
        ("CORONET.PUT b 4 CONTEXT Y3R4 W all", "$4\r\nbmV3\r\n"),
    ] {
        assert_eq!(node.run_command(command), reply, "{command}");
    }
}

#[test]
fn times_to_live_are_kept_replaced_and_removed() {
    let mut node = Node::new();
    for (command, reply) in [
        ("TTL a", ":-2\r\n"),
        ("SET a 1", "+OK\r\n"),
        ("PTTL a", ":-1\r\n"),
        ("EXPIRE a 100", ":1\r\n"),
        ("TTL a", ":100\r\n"),
        ("SET a 2 KEEPTTL", "+OK\r\n"),
        ("PTTL a", ":100000\r\n"),
        ("GETEX a PX 1500", "$1\r\n2\r\n"),
        ("TTL a", ":2\r\n"),
        ("PERSIST a", ":1\r\n"),
        ("PERSIST a", ":0\r\n"),
        ("TTL a", ":-1\r\n"),
        ("SET a 3 EX 10", "+OK\r\n"),
        ("PTTL a", ":10000\r\n"),
        ("SET a 3 PXAT 1000700", "+OK\r\n"),
        ("PTTL a", ":700\r\n"),
        ("SETEX a 5 v", "+OK\r\n"),
        ("TTL a", ":5\r\n"),
        ("SET a 3", "+OK\r\n"),
        ("TTL a", ":-1\r\n"),
        ("EXPIRE x 10", ":0\r\n"),
        ("SET t 1", "+OK\r\n"),
        ("EXPIREAT t 1007", ":1\r\n"),
        ("TTL t", ":7\r\n"),
    ] {
        assert_eq!(node.run_command(command), reply, "{command}");
    }
    for command in ["SET a 1 EX 0", "SET a 1 PX 9223372036854775807", "SETEX a -1 v"] {
        let reply = node.run_command(command);
        assert!(reply.contains("invalid expire time in 'set"), "{command}: {reply}");
    }
}

#[test]
fn commands_of_a_refused_transaction_are_not_executed() {
    let mut node = Node::new();
    node.run_command("SET a 1");
    node.front_end.limit_transactions(Transactions::Atomic);
    for (commands, reason) in [
        ("multi,DEL a,MULTI,SET a 2,discard", "nested"),
        ("MULTI,DEL a,LPUSH a 1,DEL a,EXEC", "EXECABORT"),
        ("MULTI,DEL a,GET,EXEC", "EXECABORT"),
        ("MULTI,SELECT 1,DEL a,EXEC", "EXECABORT"),
        ("MULTI,DEL a,RESET,EXEC", "without MULTI"),
        ("WATCH a,MULTI,DEL a,EXEC", "EXECABORT"),
        ("MULTI,DEL a,CORONET.PUT a 2,EXEC", "cannot be part of an atomic write"),
        ("MULTI,DEL a,DEL b,EXEC", "resp.transactions"),
        ("MULTI,FLUSHDB,EXEC", "resp.transactions"),
        ("MULTI,GET a,DEL a,EXEC", "not supported"),
    ] {
        let replies = node.send_bytes(commands.split(',').map(encode_command).collect::<String>());
        assert!(replies.contains(reason), "{commands}: {replies}");
        assert_eq!(node.run_command("GET a"), "$1\r\n1\r\n", "{commands}");
    }
    let long = encode_command(&format!("SET a {}", "v".repeat(4000))).repeat(300);
    let replies = node.send_bytes(format!("MULTI\r\n{long}EXEC\r\n"));
    assert!(replies.contains("the transaction exceeds") && replies.contains("EXECABORT"));
}

#[test]
fn transaction_on_several_keys_is_refused_unless_it_is_harmless_to_repeat_as_a_whole() {
    let execute = |commands: &str| {
        Node::new().send_bytes(format!("MULTI,{commands},EXEC,").replace(',', "\r\n"))
    };
    for (commands, reason) in [
        ("EVAL x 1 a,EVAL x 1 b", "its EVAL is an increment, a condition, a script"),
        ("EVALSHA x 1 a,EVALSHA x 1 b", "its EVALSHA is"),
        ("GET a,DEL a,GET b", "its DEL changes what its earlier GET has found"),
        ("MGET a b,MSET a 0 b 0", "MSET changes what its earlier MGET"),
        ("SINTER a b,SREM b x", "SREM changes what its earlier SINTER"),
        ("HGET a f,HSET a f 1,SET b 1", "HSET changes what its earlier HGET"),
        ("EVAL_RO x 1 a,DEL a b", "DEL changes what its earlier EVAL_RO"),
        ("GET a,EXPIRE a 0,SET b 1", "EXPIRE changes what its earlier GET"),
        ("GETEX a EXAT 1,SET b 1", "GETEX changes"),
        ("TTL a,EXPIRE a 9,SET b 1", "EXPIRE changes what its earlier TTL"),
        ("EXPIRE a 9,SADD a x,SET b 1", "SADD changes what its earlier EXPIRE"),
        ("SADD a x,EXPIRE a 9,SREM a x,SADD a y,GET b", "SADD changes what its earlier EXPIRE"),
        ("KEYS *,DEL a", "DEL changes what its earlier KEYS"),
        ("GET a,FLUSHDB", "FLUSHDB changes what its earlier GET"),
    ] {
        let replies = execute(commands);
        assert!(
            replies.contains("-EXECABORT") && replies.contains(reason),
            "{commands}: {replies}"
        );
    }
    for commands in [
        "MSET a 1 b 2,EXPIRE a 9,EXPIRE b 9,MGET a b",
        "GET a,EXPIRE a 9,GETEX b EX 9,SET c 1",
        "SADD a x,EXPIRE a 9,SADD a y,EXPIRE a 9,SREM a z,SCARD a,GET b",
        "DEL a,GET a,SET a 1,SET b 1",
        "EVAL_RO x 1 a,EVAL_RO x 1 b",
        "SET a 1,FLUSHDB,SET b 1,DBSIZE",
    ] {
        assert!(!execute(commands).contains("EXECABORT"), "{commands}");
    }
}

#[test]
fn confirmations_of_a_pipelined_transaction_leave_with_its_result_but_no_other_reply_waits() {
    let whole = "MULTI\r\nINCR k\r\nEXEC\r\n";
    for (input, early) in [
        (whole, ""),
        ("MULTI\r\nINCR k\r\n", "+OK\r\n+QUEUED\r\n"),
        (&format!("PING\r\n{whole}"), "+PONG\r\n+OK\r\n+QUEUED\r\n"),
    ] {
        let (mut node, mut output) = (Node::new(), Vec::new());
        node.translate_input(input.as_bytes());
        node.front_end.drain_output(&mut output);
        assert_eq!(output, early.as_bytes(), "{input}");
    }
    let replies = Node::new().send_bytes(format!("{whole}PING\r\n"));
    assert!(
        replies.starts_with("+OK\r\n+QUEUED\r\n-UNSUPPORTED") && replies.ends_with("+PONG\r\n")
    );
}

#[test]
fn pipeline_after_a_failed_select_leaves_the_previous_database() {
    let mut node = Node::new();
    let replies = node.send_bytes("SET a 1\r\nSELECT 1\r\nFLUSHDB\r\nSET b 1\r\n");
    assert!(replies.contains("-NOPERM") && replies.contains("keyspace create db1"), "{replies}");
    assert!(node.stored.keys().eq([b"a"]));
}

#[test]
fn keys_has_a_limit_and_flushdb_has_none() {
    let mut node = Node::new();
    let keys = (0..=100_000).map(|n| format!("k{n}").into_bytes());
    node.stored = keys.map(|key| (key, (Vec::new(), Expiry::NEVER))).collect();
    assert!(node.run_command("KEYS *").contains("more than 100000 keys"));
    assert_eq!(node.stored.len(), 100_001);
    assert!(node.run_command("KEYS k9999?").starts_with("*10\r\n"));
    assert_eq!(node.send_bytes("FLUSHDB\r\nKEYS *\r\n"), "+OK\r\n*0\r\n");
}

#[test]
fn unsupported_commands_are_refused_with_the_reason() {
    let mut node = Node::new();
    for (command, reason) in [
        ("SETRANGE a 0 b", "CORONET.PUT"),
        ("SET a 1 NX", "not supported"),
        ("SET a 1 NX XX", "syntax"),
        ("SET a 1 IFEQ", "syntax"),
        ("WATCH a b", "transactions"),
        ("EVAL x 0", "-UNSUPPORTED ERR EVAL is not supported: there are no scripts"),
        ("RENAME a b", "not supported"),
        ("LPUSH a 1", "no lists"),
        ("ZADD a 1 b", "no sorted sets"),
        ("NOTHING", "unknown command 'NOTHING'"),
        ("SELECT 16", "0 to 15"),
        ("GET", "wrong number of arguments for 'get'"),
        ("EXPIRE a -9223372036854776", "invalid expire time"),
        ("MSET a", "wrong number of arguments"),
        ("MSET a 1 b", "wrong number of arguments"),
        ("SET a 1 EX", "syntax"),
        ("SET a 1 EX 1 PX 1", "syntax"),
        ("EXPIRE a 1 NX GT", "options"),
        ("SCAN x", "cursor"),
        ("SET a busy", "busy, not applied"),
        ("HELLO 4", "NOPROTO"),
    ] {
        let reply = node.run_command(command);
        assert!(reply.starts_with('-') && reply.ends_with("\r\n"), "{command}: {reply}");
        assert!(reply.contains(reason), "{command}: {reply}");
    }
    let long = format!("SET {} 1", "k".repeat(65));
    assert!(node.run_command(&long).contains("the limit is 64"));
    assert!(node.run_command(&format!("SET k {}", "v".repeat(4097))).contains("4096"));
    assert!(node.front_end.is_closed(), "the rest of a value that is too large is not read");
}

/// phpredis returns `false` for `ERR`, and other libraries repeat a command after the other words.
#[test]
fn first_word_of_a_failure_is_not_err_and_tells_a_doubt() {
    for code in ErrorCode::all().filter(|code| *code != ErrorCode::WrongType) {
        let reply = Node { failures: vec![code], ..Node::new() }.run_command("SET a 1");
        assert!(reply.starts_with('-') && !reply.starts_with("-ERR"), "{reply}");
        assert_eq!(reply.starts_with("-INDOUBT "), code.possibly_applied(), "{reply}");
        let invites_retry = reply.starts_with("-BUSY ") || reply.starts_with("-NOREPLICAS ");
        assert_eq!(invites_retry, code.is_retryable(), "{reply}");
    }
    let many_keys = format!("MGET{}", " k".repeat(20_000));
    let long = ["SET @ 1", "SET k #", "KEYS %", "SET  1", "SET k 1 IFEQ #"].map(|it| {
        it.replace('@', &"k".repeat(65))
            .replace('#', &"v".repeat(4097))
            .replace('%', &"*".repeat(2000))
    });
    let lacking =
        ["HEXPIRE k", "WATCH a b", "CLIENT LIST", "CONFIG SET a b", "SCRIPT DEBUG NO", &many_keys];
    for command in long.iter().map(String::as_str).chain(lacking) {
        let reply = Node::new().run_command(command);
        assert!(reply.starts_with("-UNSUPPORTED "), "{command:.20}: {reply}");
    }
}

#[test]
fn command_stops_reading_once_it_has_failed() {
    let mut node = Node::new();
    node.stored.insert(b"k".to_vec(), (vec![b'v'; 1_000_000], Expiry::NEVER));
    node.max_served = 8;
    let keys = " k".repeat(1000);
    let gets = "CORONET.GET k\r\nGET other\r\n".repeat(1000);
    for (input, error, reads) in [
        (encode_command(&format!("MGET{keys}")), "values exceed", 72),
        (encode_command(&format!("SUNION{keys} other")), "WRONGTYPE", 8),
        (format!("MULTI\r\n{gets}SET last 1\r\nEXEC\r\n"), "replies exceed", 135),
    ] {
        node.reads = 0;
        let replies = node.send_bytes(input + "GET absent\r\n");
        assert!(replies.contains(error) && replies.ends_with("$-1\r\n"), "{error}");
        assert_eq!(node.reads, reads + 1, "{error}");
    }
    assert!(node.stored.contains_key(&b"last"[..]));
}

#[test]
fn resp3_has_maps_and_null() {
    let mut node = Node::new();
    let hello = node.run_command("HELLO 3");
    assert!(hello.starts_with("%7\r\n$6\r\nserver\r\n") && hello.contains("$5\r\nproto\r\n:3\r\n"));
    assert_eq!(node.run_command("GET a"), "_\r\n");
    assert!(node.run_command("HELLO 2").starts_with("*14\r\n"));
    assert!(node.run_command("COMMAND").starts_with('*'));
    assert!(node.run_command("COMMAND INFO get").starts_with("*1\r\n*7\r\n"));
    assert!(node.run_command("INFO").contains("loading:0\r\n"));
}

#[test]
fn ordered_command_whose_token_is_refused_is_sent_once_more_with_another() {
    for command in ["GETEX k EX 9", "SET k v NX", "DEL k", "MULTI,INCR k,EXPIRE k 9,EXEC"] {
        let mut node = Node { refused_tokens: Some(Vec::new()), ..Node::new() };
        let replies = String::from_iter(command.split(',').map(|it| node.run_command(it)));
        assert!(replies.contains("-FAILED ERR changed"), "{command}: {replies}");
        let tokens = node.refused_tokens.unwrap();
        assert!(tokens.len() == 2 && tokens[0] != tokens[1], "{command}: {tokens:?}");
    }
}

#[test]
fn conflicting_expire_is_retried_up_to_a_limit() {
    let mut node = Node::new();
    node.run_command("SET a 1");
    node.conflicts = 3;
    assert_eq!(node.run_command("EXPIRE a 100"), ":1\r\n");
    assert_eq!(node.conflicts, 0);
    node.conflicts = 100;
    let reply = node.run_command("EXPIRE a 50");
    assert!(reply.starts_with("-NOREPLICAS"), "{reply}");
    assert_eq!(node.run_command("TTL a"), ":100\r\n");
}

/// Returns all keys and the number of calls.
fn scan_all_keys(node: &mut Node, options: &str) -> (Vec<String>, u32) {
    let mut cursor = "0".to_owned();
    let mut keys = Vec::new();
    let mut calls = 0;
    loop {
        let reply = node.run_command(&format!("SCAN {cursor}{options}"));
        let mut lines = reply.lines().skip(2);
        cursor = lines.next().unwrap().to_owned();
        keys.extend(lines.skip(1).filter(|line| !line.starts_with('$')).map(str::to_owned));
        calls += 1;
        if cursor == "0" {
            return (keys, calls);
        }
    }
}

#[test]
fn scan_returns_each_key_once() {
    let mut node = Node::new();
    for n in 0..300 {
        node.run_command(&format!("SET user:{n} 1"));
        node.run_command(&format!("SET other:{n} 1"));
    }
    for (options, count) in
        [("", 600), (" MATCH user:* COUNT 50", 300), (" MATCH *:1? COUNT 7", 20)]
    {
        let (mut keys, calls) = scan_all_keys(&mut node, options);
        let all = keys.len();
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), count, "{options}");
        assert_eq!(all, count, "{options}");
        assert!(calls >= 5, "{options}: {calls}");
    }
}

#[test]
fn scan_splits_a_partition_with_too_many_keys_for_one_reply() {
    let mut node = Node::new();
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    let keys = (0..)
        .map(|n| format!("k{n}"))
        .filter(|key| map.partition_of(key.as_bytes()).0 == 3)
        .take(10_500);
    node.stored = keys.map(|key| (key.into_bytes(), (Vec::new(), Expiry::NEVER))).collect();
    // After two pages the partition has further keys.
    let (mut keys, calls) = scan_all_keys(&mut node, " COUNT 5000");
    keys.sort();
    assert!(keys.iter().map(|key| key.as_bytes()).eq(node.stored.keys().map(Vec::as_slice)));
    assert!(calls >= 256, "{calls}");
}

#[test]
fn pipelined_commands_reply_in_order() {
    let mut node = Node::new();
    let commands = ["SET a 1", "GET a", "PING", "MGET a b", "SET a 2", "GET a", "QUIT", "GET a"];
    let bytes: String = commands.into_iter().map(encode_command).collect();
    // Reads of a key wait for its write.
    assert_eq!(node.translate_input(bytes.as_bytes()).len(), {
        let mut other = Node::new();
        other.translate_input(encode_command("SET a 1").as_bytes()).len()
    });
    let mut node = Node::new();
    let expected = "+OK\r\n$1\r\n1\r\n+PONG\r\n*2\r\n$1\r\n1\r\n$-1\r\n+OK\r\n$1\r\n2\r\n+OK\r\n";
    assert_eq!(node.send_bytes(bytes), expected);
    assert!(node.front_end.is_closed());
    let mut node = Node::new();
    node.writes_are_ordered = true;
    let requests = node.translate_input(encode_command("SET a 1").repeat(3).as_bytes());
    assert_eq!(Vec::from_iter(requests.iter().map(|it| it.packed.header.op)), [Op::Put; 3]);
}

/// An update is a read followed by a write; a pipelined write must not run between the two.
#[test]
fn later_write_waits_for_an_update_of_its_key() {
    for update in ["DEL a", "EXPIRE a 10", "PERSIST a", "GETEX a EX 10", "SET a 3 KEEPTTL"] {
        let mut node = Node::new();
        node.writes_are_ordered = true;
        node.run_command("SET a 1 EX 100");
        node.send_bytes([update, "SET a 2"].map(encode_command).concat());
        assert_eq!(node.run_command("GET a"), "$1\r\n2\r\n", "{update}");
        node.send_bytes(["SET a 4", update, "SET b 1"].map(encode_command).concat());
        let expected = match update {
            "DEL a" => "$-1\r\n",
            _ if update.starts_with("SET") => "$1\r\n3\r\n",
            _ => "$1\r\n4\r\n",
        };
        assert_eq!(node.run_command("GET a"), expected, "{update}");
    }
}

#[test]
fn command_on_several_keys_is_not_applied_only_if_all_are_refused() {
    use ErrorCode::{Busy, InDoubt, NotEnoughReplicas, TooManyInFlight};
    for command in ["MSET a 2 b 2", "DEL a b", "FLUSHDB"] {
        for (failures, expected) in [
            (vec![Busy, Busy], "-BUSY ERR busy, not applied"),
            (vec![Busy], "-INDOUBT ERR busy, possibly applied to some keys"),
            (vec![NotEnoughReplicas], "-INDOUBT ERR not enough replicas, possibly applied"),
            (vec![TooManyInFlight], "-INDOUBT ERR possibly applied to some keys"),
            (vec![InDoubt, Busy], "-INDOUBT ERR busy, possibly applied to some keys"),
        ] {
            let mut node = Node::new();
            node.run_command("MSET a 1 b 1");
            node.failures = failures;
            let reply = node.run_command(command);
            assert!(reply.starts_with(expected), "{command}: {reply}");
        }
    }
}

#[test]
fn set_that_keeps_the_expiry_is_not_repeated_after_a_doubt() {
    let mut node = Node::new();
    node.failures = vec![ErrorCode::InDoubt];
    assert!(node.run_command("SET a 2 KEEPTTL").starts_with("-INDOUBT ERR in doubt"));
    assert_eq!(node.puts.len(), 1);
}

#[test]
fn touch_in_doubt_is_repeated_once_and_never_reported_as_failed() {
    let touches =
        [("EXPIRE a 10", ":1\r\n"), ("PERSIST a", ":1\r\n"), ("GETEX a EX 10", "$1\r\n1\r\n")];
    for (command, reply) in touches {
        let mut node = Node::new();
        node.run_command("SET a 1 EX 100");
        for second in [ErrorCode::InDoubt, ErrorCode::NotEnoughReplicas, ErrorCode::Busy] {
            node.failures = vec![second, ErrorCode::InDoubt];
            assert!(node.run_command(command).starts_with("-INDOUBT ERR in doubt"), "{command}");
            assert_eq!(node.failures, []);
        }
        node.failures = vec![ErrorCode::InDoubt];
        assert_eq!(node.run_command(command), reply);
    }
}

#[test]
fn touch_in_doubt_succeeds_only_on_the_same_write() {
    let persist_beside = |meanwhile: fn(&mut Node)| {
        let mut node = Node::new();
        node.run_command("SET a 1 EX 100");
        node.failures = vec![ErrorCode::InDoubt];
        node.meanwhile = meanwhile;
        let reply = node.run_command("PERSIST a");
        assert_eq!(node.puts.len(), 2);
        reply
    };
    assert!(persist_beside(|node| node.stored.clear()).starts_with("-INDOUBT ERR in doubt"));
    assert!(
        persist_beside(|node| node.hlc = Hlc::from_micros(5)).starts_with("-INDOUBT ERR in doubt")
    );
    let reply = persist_beside(|node| node.stored.values_mut().for_each(|it| it.1 = Expiry::NEVER));
    assert_eq!(reply, ":1\r\n");
}

#[test]
fn http_request_of_a_browser_closes_the_connection() {
    let mut node = Node::new();
    let reply = node.send_bytes("POST / HTTP/1.1\r\nHost: localhost:6379\r\n\r\nSET a 1\r\n");
    assert!(reply.contains("not an HTTP port") && node.stored.is_empty(), "{reply}");
}

fn generate_command() -> impl Strategy<Value = String> {
    let key = "[a-c]";
    prop_oneof![
        key.prop_map(|key| encode_command(&format!("GET {key}"))),
        (key, "[a-z]{0,30}").prop_map(|(key, value)| encode_command(&format!("SET {key} {value}"))),
        (key, key).prop_map(|(a, b)| encode_command(&format!("MSET {a} 1 {b} 2"))),
        (key, key).prop_map(|(a, b)| encode_command(&format!("DEL {a} {b}"))),
        key.prop_map(|key| encode_command(&format!("EXPIRE {key} 10"))),
        Just(encode_command("MULTI")),
        Just(encode_command("EXEC")),
        Just(encode_command("FLUSHDB")),
        Just("PING\r\n".to_owned()),
        Just(encode_command("NOTHING")),
    ]
}

proptest! {
    #[test]
    fn split_input_gives_the_same_replies(
        commands in prop::collection::vec(generate_command(), 1..12),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..6),
    ) {
        let bytes = commands.concat();
        let mut cuts: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len())).collect();
        cuts.extend([0, bytes.len()]);
        cuts.sort_unstable();
        let mut whole = Node::new();
        let mut split = Node::new();
        let pieces = cuts.windows(2).map(|cut| split.send_bytes(&bytes[cut[0]..cut[1]]));
        let replies: String = pieces.collect();
        prop_assert_eq!(whole.send_bytes(&bytes), replies);
        prop_assert_eq!(whole.stored, split.stored);
    }

    #[test]
    fn damaged_commands_cause_no_panic(
        commands in prop::collection::vec(generate_command(), 1..4),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        let mut bytes = commands.concat().into_bytes();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        fuzz::check_resp_stream(&bytes);
    }
}
