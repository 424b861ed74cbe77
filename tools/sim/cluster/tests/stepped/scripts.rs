//! Scripts of Redis clients on a single node.

use std::time::Duration;

use coronet_net::{ErrorCode, RequestFlags, RequestHeader, Status};
use coronet_ring::consensus::{
    Action, Condition, ConditionalWrite, ScriptAccess, ScriptCall, ScriptForm,
};

use crate::stepped::support::{Conn, TestNode};
use crate::support::build_put;

const REFUSAL: &str = "-UNSUPPORTED ERR the script has changed nothing: ";

/// Waits for the first raise of the cluster version.
fn connect(node: &TestNode) -> Conn<'_> {
    (0..40).for_each(|_| node.tick_after(Duration::from_millis(100)));
    node.connect_redis(0)
}

fn eval(conn: &Conn<'_>, source: &str) -> String {
    conn.exchange_text(format!(
        "*4\r\n$4\r\nEVAL\r\n${}\r\n{source}\r\n$1\r\n1\r\n$1\r\nk\r\n",
        source.len()
    ))
}

#[test]
fn refused_script_changes_nothing_and_a_failed_one_retains_its_writes() {
    let node = TestNode::new(2);
    let conn = connect(&node);
    for (rest, reason) in [
        ("redis.pcall('get', 'other')", "one key"),
        ("redis.pcall('del', 'k', 'other')", "one key"),
        ("redis.pcall('flushdb')", "no command FLUSHDB"),
        ("redis.pcall('eval', 'return 1', 0)", "no command EVAL"),
        ("redis.pcall('zadd', 'k', 1, 'a')", "no command ZADD"),
        ("redis.call('set', 'k', ('a'):rep(5e6))", "a value exceeds"),
        (
            "local t = {} for i = 1, 5000 do t[i] = 'k' end \
             redis.call('set', 'k', ('a'):rep(999)) redis.call('mget', unpack(t))",
            "a command returns more",
        ),
        ("while true do end", "instructions"),
        ("return cjson.encode(1)", "no library cjson"),
    ] {
        let reply = eval(&conn, &format!("redis.call('incr', 'k') {rest}"));
        assert!(reply.starts_with(REFUSAL) && reply.contains(reason), "{rest}: {reply}");
        node.tick_after(Duration::from_secs(1));
    }
    assert_eq!(conn.exchange_text("EXISTS k\r\n"), ":0\r\n");
    assert!(eval(&conn, "redis.call('incr', 'k') error('x')").starts_with("-ERR user_script:1: x"));
    assert_eq!(conn.exchange_text("GET k\r\n"), "$1\r\n1\r\n");
}

/// Returns the reply to EXEC, with spaces for the ends of lines.
fn run_transaction(conn: &Conn<'_>, commands: &[&str]) -> String {
    let replies = conn.exchange_text(format!("MULTI\r\n{}\r\nEXEC\r\n", commands.join("\r\n")));
    replies.rsplit("+QUEUED\r\n").next().unwrap().trim_end().replace("\r\n", " ")
}

#[test]
fn scripts_and_commands_on_one_key_take_effect_together_or_not_at_all() {
    let node = TestNode::new(2);
    let conn = connect(&node);
    let count = "EVAL return(redis.call(ARGV[1],KEYS[1])) 1 k INCR";
    let unknown = format!("EVALSHA {} 1 k", "0".repeat(40));
    assert_eq!(
        run_transaction(
            &conn,
            &[count, count, "EXPIRE k 60", "PING", &unknown, "APPEND k 0", "TTL k"]
        ),
        "*7 :1 :2 :1 +PONG -NOSCRIPT No matching script. :2 :60"
    );
    assert!(
        run_transaction(&conn, &[count, "DEL k", "EVAL return(cjson.x) 1 k"]).starts_with(REFUSAL)
    );
    assert!(run_transaction(&conn, &[count; 1025]).contains("the limit for one key is 1024"));
    for (between, expected) in [("SET k 20", "*-1"), ("PING", "*1 :21")] {
        conn.exchange_text("WATCH k\r\n");
        connect(&node).exchange_text(format!("{between}\r\n"));
        assert_eq!(run_transaction(&conn, &[count]), expected);
    }
    let other = &count.replace(" k ", " other ");
    assert!(run_transaction(&conn, &[count, other, count]).starts_with("-EXECABORT"));
    assert!(run_transaction(&conn, &[count, "DECR other"]).starts_with("-EXECABORT"));
}

#[test]
fn each_member_is_popped_once_and_all_can_be_drawn() {
    let node = TestNode::new(1);
    let conn = connect(&node);
    let list_members = |pipeline: String| {
        let replies = conn.exchange_text(pipeline);
        let mut members =
            Vec::from_iter(replies.lines().filter(|it| it.starts_with('m')).map(str::to_owned));
        members.sort();
        members
    };
    conn.exchange_text("SADD s m1 m2 m3 m4\r\n");
    for pipeline in ["SRANDMEMBER s\r\n".repeat(100), "SRANDMEMBER s -100\r\n".to_owned()] {
        let mut drawn = list_members(pipeline);
        assert_eq!(drawn.len(), 100);
        drawn.dedup();
        assert_eq!(drawn.len(), 4);
    }
    assert!(conn.exchange_text("SRANDMEMBER s -100000\r\n").starts_with("-UNSUPPORTED"));
    assert_eq!(list_members("SRANDMEMBER s 9\r\n".to_owned()).len(), 4);
    assert_eq!(
        list_members("SPOP s\r\nSPOP s 2\r\nSPOP s 9\r\n".to_owned()),
        ["m1", "m2", "m3", "m4"]
    );
    assert_eq!(conn.exchange_text("SPOP s\r\nEXISTS s\r\n"), "$-1\r\n:0\r\n");
}

#[test]
fn long_scripts_get_a_share_of_the_core_and_short_ones_go_on() {
    let node = TestNode::new(1);
    let conn = connect(&node);
    // As many as a connection runs at once. They start in waves, with little time between them.
    let pipeline = (0..32).map(|it| format!("EVAL repeat--[[]]until(nil) 1 {it}\r\n"));
    conn.send_bytes(String::from_iter(pipeline).as_bytes());
    for _ in 0..30 {
        while node.deliver_messages() {}
        node.advance_time(Duration::from_millis(1));
    }
    let replies = conn.exchange_text("");
    let [ended, busy] = [REFUSAL, "-BUSY ERR busy"].map(|it| replies.matches(it).count());
    assert!((1..10).contains(&ended) && ended + busy == 32, "{replies}");
    assert_eq!(eval(&conn, "return redis.call('incr', 'k')"), ":1\r\n");
    node.tick_after(Duration::from_secs(1));
    assert_eq!(eval(&conn, "for _ = 1, 500000 do end return 2"), ":2\r\n");
}

#[test]
fn string_that_is_refused_unbuilt_takes_nothing_from_the_share_of_long_scripts() {
    let node = TestNode::new(1);
    let pipeline =
        String::from_iter((0..32).map(|it| format!("EVAL return(ARGV[1]:rep(1e9)) 1 {it} x\r\n")));
    let replies = connect(&node).exchange_text(pipeline);
    assert_eq!(replies.matches(REFUSAL).count(), 32, "{replies}");
}

#[test]
fn short_texts_cannot_fill_the_memory_with_replies() {
    let node = TestNode::new(1);
    let pipeline =
        String::from_iter((0..40).map(|it| format!("EVAL return(ARGV[1]:rep(1e6)) 1 {it} x\r\n")));
    let replies = connect(&node).exchange_text(pipeline);
    assert!((30..40).contains(&replies.matches("-BUSY ERR busy").count()));
}

#[test]
fn binary_client_cannot_send_a_script() {
    let node = TestNode::new(1);
    let (redis, conn) = (connect(&node), node.connect_client(0));
    let call = ScriptCall {
        access: ScriptAccess::Write,
        form: ScriptForm::Lua,
        is_resp3: false,
        key: Some(b"k"),
        source: b"redis.call('incr', 'k')",
        arguments: Vec::new(),
    };
    let value = &ConditionalWrite::new(Condition::Always, Action::Script(&call.encode())).encode();
    let header = RequestHeader { flags: RequestFlags::LINEARIZABLE, ..conn.header() };
    conn.send(&header, &build_put(b"k", value));
    assert_eq!(redis.exchange_text("EXISTS k\r\n"), ":0\r\n");
    assert_eq!(conn.take_replies()[0].status(), Status::Error(ErrorCode::InvalidArgument));
}
