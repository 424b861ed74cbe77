//! Redis commands that need a control core: conditional writes, transactions and databases.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};

use crate::support::{Node, PROCESS_TIMEOUT, build_command, create_dir, reserve_cluster_ports};

struct RespNode {
    node: Node,
    port: u16,
    _dir: tempfile::TempDir,
}

impl RespNode {
    fn start() -> Self {
        Self::start_with(&[])
    }

    fn start_with(settings: &[(&str, &str)]) -> Self {
        let dir = create_dir();
        let first_port = reserve_cluster_ports();
        let port = first_port + 3;
        let args = ["--data-dir", dir.path().to_str().unwrap(), "--resp", &port.to_string()];
        let node =
            Node::start_with(build_command().envs(settings.iter().copied()), first_port, &args);
        RespNode { node, port, _dir: dir }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect((self.node.addr.ip(), self.port)).unwrap();
        stream.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
        stream
    }

    /// In the replies a space stands for a line break.
    fn exchange_text(&self, commands: &str) -> String {
        let mut stream = self.connect();
        stream.write_all(format!("{commands}QUIT\n").as_bytes()).unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).unwrap();
        let replies = replies.strip_suffix("+OK\r\n").unwrap();
        let explanation = " Operation against a key holding the wrong kind of value";
        replies.replace("\r\n", " ").replace(explanation, "")
    }
}

fn check_pipeline(node: &RespNode, script: &[(&str, &str)]) {
    let commands: String = script.iter().map(|(command, _)| format!("{command}\n")).collect();
    let expected: String = script.iter().map(|(_, reply)| format!("{reply} ")).collect();
    assert_eq!(node.exchange_text(&commands), expected);
}

/// Runs the commands of one key as a pipeline, and in transactions.
fn check_alone_and_in_transaction(script: &[(&str, &str)]) {
    let node = RespNode::start();
    check_pipeline(&node, script);
    // Each transaction starts with what the previous one has stored.
    for len in [1, 2, 3, script.len()] {
        node.exchange_text("DEL k\n");
        script.chunks(len).for_each(|part| check_transaction(&node, part));
    }
}

fn check_transaction(node: &RespNode, script: &[(&str, &str)]) {
    let replies: Vec<_> = script.iter().map(|(_, reply)| *reply).collect();
    let result = format!("*{} {}", script.len(), replies.join(" "));
    let mut pipeline = vec![("MULTI", "+OK")];
    pipeline.extend(script.iter().map(|(command, _)| (*command, "+QUEUED")));
    pipeline.push(("EXEC", &result));
    check_pipeline(node, &pipeline);
}

#[test]
fn conditional_writes_reply_as_in_redis() {
    check_alone_and_in_transaction(&[
        ("SET k a XX", "$-1"),
        ("SET k a NX", "+OK"),
        ("SETNX k b", ":0"),
        ("SET k b NX GET", "$1 a"),
        ("SET k b IFEQ x", "$-1"),
        ("SET k b IFEQ a", "+OK"),
        ("GETSET k c", "$1 b"),
        ("DELIFEQ k b", ":0"),
        ("DELIFEQ k c", ":1"),
        ("GETDEL k", "$-1"),
        ("SETNX k d", ":1"),
        ("HSETNX k f 1", "-WRONGTYPE"),
        ("GETDEL k", "$1 d"),
        ("HSETNX k f 1", ":1"),
        ("HSETNX k f 2", ":0"),
        ("GETDEL k", "-WRONGTYPE"),
        ("DELIFEQ k 1", "-WRONGTYPE"),
        ("HGET k f", "$1 1"),
        ("SET k e XX", "+OK"),
        ("MGET k", "*1 $1 e"),
    ]);
}

#[test]
fn conditions_of_expire_compare_with_the_current_expiry() {
    for creation in [("SET k v", "+OK"), ("SADD k v", ":1")] {
        check_alone_and_in_transaction(&[
            creation,
            ("EXPIREAT k 9000000005 XX", ":0"),
            ("EXPIREAT k 9000000005 GT", ":0"),
            ("EXPIREAT k 9000000005 XX LT", ":0"),
            ("EXPIREAT k 9000000005 NX", ":1"),
            ("EXPIREAT k 9000000006 NX", ":0"),
            ("EXPIREAT k 9000000006 LT", ":0"),
            ("EXPIREAT k 9000000007 GT", ":1"),
            ("EXPIRETIME k", ":9000000007"),
            ("PERSIST k", ":1"),
            ("TTL k", ":-1"),
            ("EXPIRE k -1 LT", ":1"),
            ("EXISTS k", ":0"),
        ]);
    }
}

#[test]
fn increments_continue_from_a_written_number_and_keep_its_expiry() {
    check_alone_and_in_transaction(&[
        ("SET k 10 EXAT 9000000000", "+OK"),
        ("INCR k", ":11"),
        ("INCRBY k 5", ":16"),
        ("DECR k", ":15"),
        ("EXPIRETIME k", ":9000000000"),
        ("SET k 01", "+OK"),
        ("INCR k", "-ERR value is not an integer or out of range"),
        ("SET k 9223372036854775807", "+OK"),
        ("INCR k", "-ERR increment or decrement would overflow"),
        ("DEL k", ":1"),
        ("HSET k n 10", ":1"),
        ("EXPIREAT k 9000000000", ":1"),
        ("HINCRBY k n 2", ":12"),
        ("HSET k n 5", ":0"),
        ("HSET k n 6", ":0"),
        ("HINCRBY k n 1", ":7"),
        ("HGET k n", "$1 7"),
        ("EXPIRETIME k", ":9000000000"),
        ("HMSET k n x m y", "+OK"),
        ("HINCRBY k n 1", "-ERR value is not an integer or out of range"),
        ("HMGET k n o", "*2 $1 x $-1"),
        ("HKEYS k", "*2 $1 m $1 n"),
        ("HVALS k", "*2 $1 y $1 x"),
        ("HDEL k m n", ":2"),
        ("SADD k a b", ":2"),
        ("SREM k a", ":1"),
        ("SMISMEMBER k a b", "*2 :0 :1"),
        ("TTL k", ":-1"),
    ]);
}

#[test]
fn comparison_takes_the_newest_of_concurrent_values() {
    let node = RespNode::start_with(&[("CORONET_WRITE_BLIND", "siblings")]);
    assert!(node.exchange_text("SET k a\nSET k b\nCORONET.GET k\n").contains("*3"));
    check_pipeline(&node, &[("SET k c IFEQ a", "$-1"), ("SET k c IFEQ b", "+OK")]);
    assert!(node.exchange_text("CORONET.GET k\n").starts_with("*2"));
}

#[test]
fn transaction_on_several_keys_runs_in_order_past_errors() {
    check_transaction(
        &RespNode::start(),
        &[
            ("SET a 1", "+OK"),
            ("SADD a x", "-WRONGTYPE"),
            ("PING", "+PONG"),
            ("SET b 3", "+OK"),
            ("EXPIRE b 60", ":1"),
            ("DBSIZE", ":2"),
            ("MGET a b", "*2 $1 1 $1 3"),
        ],
    );
}

#[test]
fn empty_key_is_absent_and_cannot_be_written() {
    let node = RespNode::start();
    let misses = [
        ("GET ''", "$-1"),
        ("EXISTS '' ''", ":0"),
        ("DEL ''", ":0"),
        ("MGET ''", "*1 $-1"),
        ("TTL ''", ":-2"),
        ("EXPIRE '' 9", ":0"),
        ("GETDEL ''", "$-1"),
        ("HGETALL ''", "*0"),
        ("SREM '' a", ":0"),
    ];
    let mixed = [
        ("SET a 1", "+OK"),
        ("SADD s x", ":1"),
        ("MGET '' a ''", "*3 $-1 $1 1 $-1"),
        ("EXISTS a ''", ":1"),
        ("SUNION '' s", "*1 $1 x"),
        ("SINTER s ''", "*0"),
        ("SDIFF '' s", "*0"),
    ];
    let deletion = [("DEL '' a s", ":2")];
    for check in [check_pipeline, check_transaction] {
        [&misses[..], &mixed, &deletion].iter().for_each(|script| check(&node, script));
    }
    check_pipeline(&node, &[("RENAME '' a", "-ERR no such key")]);
    for write in ["SET '' 1", "MSET a 1 '' 1", "INCR ''", "SETNX '' 1", "RENAME a ''"] {
        assert!(node.exchange_text(&format!("{write}\n")).starts_with("-UNSUPPORTED"), "{write}");
    }
    check_pipeline(&node, &[("DBSIZE", ":0")]);
}

#[test]
fn scan_returns_only_keys_of_the_requested_type() {
    let node = RespNode::start();
    let writes = (0..100).map(|it| format!("SET text{it} 1\nINCR text-{it}\nSADD set{it} 1\n"));
    node.exchange_text(&(String::from_iter(writes) + "HSET hash f 1\n"));
    for (kind, counts) in
        [("string", [200, 0, 0]), ("SET", [0, 100, 0]), ("hash", [0, 0, 1]), ("list", [0, 0, 0])]
    {
        let reply = node.exchange_text(&format!("SCAN 0 COUNT 1000 TYPE {kind}\n"));
        assert!(reply.starts_with("*2 $1 0 "), "{reply}");
        assert_eq!(["text", "set", "hash"].map(|it| reply.matches(it).count()), counts, "{kind}");
    }
    check_pipeline(&node, &[("SCAN 0 TYPE other", "-ERR unknown type name 'other'")]);
}

#[test]
fn script_that_meets_a_limit_of_a_command_changes_nothing() {
    let node = RespNode::start();
    for rest in
        ["redis.pcall('sadd', KEYS[1], ('a'):rep(2^20 + 1))", "redis.pcall('memory', 'stats')"]
    {
        let source = format!("redis.call('sadd', KEYS[1], 1) {rest}");
        let replies = node.exchange_text(&format!("EVAL \"{source}\" 1 k\nEXISTS k\n"));
        let refusal = "-UNSUPPORTED ERR the script has changed nothing";
        assert!(replies.starts_with(refusal) && replies.ends_with(" :0 "), "{replies}");
    }
}

#[test]
fn databases_are_listed_and_flushed_separately() {
    check_pipeline(
        &RespNode::start(),
        &[
            ("SET a 0", "+OK"),
            ("SELECT 1", "+OK"),
            ("GET a", "$-1"),
            ("HSET h ab 1 b 2", ":2"),
            ("SADD s ab b", ":2"),
            ("HSCAN h 0 MATCH a*", "*2 $1 0 *2 $2 ab $1 1"),
            ("HSCAN h 0 NOVALUES", "*2 $1 0 *2 $2 ab $1 b"),
            ("SSCAN s 0 MATCH ?", "*2 $1 0 *1 $1 b"),
            ("KEYS [a-h]", "*1 $1 h"),
            ("FLUSHDB", "+OK"),
            ("SET n 1", "+OK"),
            ("SCAN 0", "*2 $1 0 *1 $1 n"),
            ("SELECT 0", "+OK"),
            ("KEYS *", "*1 $1 a"),
        ],
    );
}

#[test]
fn transaction_runs_only_if_its_watched_key_is_unchanged() {
    let node = RespNode::start();
    for (between, end) in [
        ("SET k 5\nDEL k", "*-1"),
        ("GET k", ":1"),
        ("WATCH k", ":2"),
        ("INCR k\nWATCH k", "*-1"),
        ("SET k 7\nUNWATCH", ":8"),
        ("WATCH other", "use one key"),
        ("MULTI\nDEL other", "use one key"),
        ("PING", ":9"),
        ("DEL k", "*-1"),
    ] {
        let replies = node.exchange_text(&format!("WATCH k\n{between}\nMULTI\nINCR k\nEXEC\n"));
        assert!(replies.trim_end().ends_with(end), "{between}: {replies}");
    }
}

/// The node reads nothing while it runs the transaction, which would list ten million keys.
#[test]
fn long_transaction_stops_when_its_client_has_left() {
    const ROUNDS: usize = 2500;
    let node = RespNode::start_with(&[("CORONET_RESP_TRANSACTIONS", "all")]);
    let values = String::from_iter((0..4000).map(|key| format!(" {key} v")));
    check_pipeline(&node, &[(&format!("MSET{values}"), "+OK")]);
    let mut stream = node.connect();
    let commands = "DBSIZE\nSET k v\n".repeat(ROUNDS);
    stream.write_all(format!("MULTI\n{commands}").as_bytes()).unwrap();
    stream.read_exact(&mut vec![0; "+OK\r\n".len() + 2 * ROUNDS * "+QUEUED\r\n".len()]).unwrap();
    stream.write_all(b"EXEC\nSET late v\n").unwrap();
    // By its reply, the node has paused the first client.
    node.exchange_text("PING\n");
    stream.shutdown(Shutdown::Write).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    assert_eq!(replies.matches("the client has closed its side").count(), 2, "{replies:.200}");
    check_pipeline(&node, &[("EXISTS late", ":0")]);
}

#[test]
fn words_of_settings_have_any_letter_case() {
    let node = RespNode::start_with(&[
        ("CORONET_RESP_CONSISTENCY", "Ordered"),
        ("CORONET_RESP_DATABASES", "AS_DEFINED"),
        ("CORONET_RESP_DISCOVERY", "None"),
        ("CORONET_RESP_SCRIPTS", "OFF"),
        ("CORONET_RESP_TRANSACTIONS", "ALL"),
        ("CORONET_CORES_CONTROL", "Shared:1"),
    ]);
    check_transaction(&node, &[("INCR a", ":1"), ("INCR b", ":1")]);
    assert!(node.exchange_text("CLUSTER SLOTS\n").contains("resp.discovery is off"));
    assert!(node.exchange_text("EVAL return 0\n").contains("there are no scripts"));
}

#[test]
fn setting_refuses_only_transactions_on_several_keys() {
    let node = RespNode::start_with(&[("CORONET_RESP_TRANSACTIONS", "atomic")]);
    assert!(node.exchange_text("MULTI\nINCR a\nINCR b\nEXEC\n").contains("-EXECABORT"));
    check_transaction(&node, &[("INCR a", ":1"), ("EXPIRE a 600", ":1")]);
}

#[test]
fn setting_passes_the_plain_commands_of_all_databases_to_the_proposer() {
    for (databases, is_linearizable) in [("as_defined", false), ("linearizable", true)] {
        let node = RespNode::start_with(&[("CORONET_RESP_DATABASES", databases)]);
        for database in [0, 15] {
            let commands = format!("SELECT {database}\nSET k v\nCORONET.EXPLAIN GET k\n");
            let replies = node.exchange_text(&commands);
            assert!(replies.ends_with("$1 v "), "{replies}");
            assert_eq!(replies.contains("linearizable keyspace"), is_linearizable, "{replies}");
        }
    }
}
