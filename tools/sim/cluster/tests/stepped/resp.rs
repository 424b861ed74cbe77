//! Redis clients of a simulated node with several cores, and values that expire.

use std::time::Duration;

use crate::stepped::support::{TestNode, decode_context, decode_values};
use coronet_lsm::env::Env;
use coronet_net::RequestHeader;
use coronet_net::codec::{PutBody, Request};
use coronet_ring::Expiry;

fn encode_command(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    format!("*{}\r\n{}", words.len(), words.iter().map(bulk).collect::<String>())
}

#[test]
fn core_that_is_busy_for_three_seconds_keeps_its_connections_unlike_one_that_stands_still() {
    for (pause_millis, served) in [(600, 6), (1100, 0)] {
        let node =
            TestNode::configured(1, |config| config.limits.max_stall = Duration::from_secs(1));
        node.tick_after(Duration::ZERO);
        let conn = node.connect_redis(0);
        let replies = (0..10).map(|_| {
            node.advance_time(Duration::from_millis(pause_millis));
            conn.send_bytes(b"PING\r\n");
            conn.take().0
        });
        assert_eq!(replies.take_while(|reply| reply == b"+PONG\r\n").count(), served);
    }
}

#[test]
fn core_that_copies_large_replies_does_not_stand_still() {
    for (before_millis, is_served) in [(600, true), (1100, false)] {
        let node = TestNode::configured(2, |config| config.limits.max_value_bytes = 48 << 10);
        let key = String::from_utf8(node.find_key(1, 1)).unwrap();
        let set = encode_command(&format!("SET {key} {}", "v".repeat(40 << 10)));
        assert_eq!(node.connect_redis(0).exchange_text(set), "+OK\r\n");
        let mut node = node;
        node.config.limits.max_stall = Duration::from_secs(1);
        let node = node.restart();
        node.tick_after(Duration::ZERO);
        let conn = node.connect_redis(0);
        conn.send_bytes(encode_command(&format!("GET {key}")).as_bytes());
        node.advance_time(Duration::from_millis(before_millis));
        for _ in 0..6 {
            while node.deliver_messages() {}
            node.advance_time(Duration::from_millis(10));
        }
        node.advance_time(Duration::from_millis(600));
        assert_eq!(conn.take().0.len() > 40 << 10, is_served);
    }
}

#[test]
fn commands_reach_keys_of_all_cores() {
    let node = TestNode::new(3);
    let conn = node.connect_redis(1);
    let keys = [0, 1, 2].map(|core| String::from_utf8(node.find_key(core, 1)).unwrap());
    let [a, b, c] = &keys;
    for (command, reply) in [
        (format!("MSET {a} 1 {b} 2 {c} 3"), "+OK\r\n".to_owned()),
        (format!("MGET {a} {b} {c}"), "*3\r\n$1\r\n1\r\n$1\r\n2\r\n$1\r\n3\r\n".to_owned()),
        ("DBSIZE".to_owned(), ":3\r\n".to_owned()),
        (format!("DEL {a} {b} missing"), ":2\r\n".to_owned()),
        ("SCAN 0 COUNT 100".to_owned(), format!("*2\r\n$1\r\n0\r\n*1\r\n${}\r\n{c}\r\n", c.len())),
    ] {
        assert_eq!(conn.exchange_text(encode_command(&command)), reply, "{command}");
    }
    let pipeline: String = (0..50)
        .map(|n| {
            encode_command(&format!("SET {} {n}", keys[n % 3]))
                + &encode_command(&format!("GET {}", keys[n % 3]))
        })
        .collect();
    let expected: String =
        (0..50).map(|n| format!("+OK\r\n${}\r\n{n}\r\n", n.to_string().len())).collect();
    assert_eq!(conn.exchange_text(pipeline), expected);
    for key in &keys {
        let commands = [format!("DEL {key}"), format!("SET {key} 2"), format!("GET {key}")];
        let bytes: String = commands.iter().map(|command| encode_command(command)).collect();
        assert_eq!(conn.exchange_text(bytes), ":1\r\n+OK\r\n$1\r\n2\r\n");
    }
}

#[test]
fn value_with_a_ttl_expires_unless_persisted() {
    let node = TestNode::new(2);
    let conn = node.connect_redis(0);
    for key in ["a", "b", "c"] {
        assert_eq!(conn.exchange_text(encode_command(&format!("SET {key} v EX 600"))), "+OK\r\n");
    }
    assert_eq!(conn.exchange_text(encode_command("PERSIST b")), ":1\r\n");
    assert_eq!(conn.exchange_text(encode_command("SET c w KEEPTTL")), "+OK\r\n");
    // Each exchange takes a few seconds of the node's time.
    let left = conn.exchange_text(encode_command("TTL c"));
    let seconds: u64 = left[1..].trim().parse().unwrap();
    assert!((500..600).contains(&seconds), "{left}");
    node.advance_time(Duration::from_secs(601));
    assert_eq!(conn.exchange_text(encode_command("EXISTS a b c")), ":1\r\n");
    assert_eq!(conn.exchange_text(encode_command("TTL b")), ":-1\r\n");
}

/// The engine drops expired values. A context that covers one does not mean that writes were lost.
#[test]
fn context_of_an_expired_value_renews_no_incarnation() {
    let node = TestNode::new(1);
    let conn = node.connect_client(0);
    let expiry = Some(Expiry(node.env().wall_micros() / 1000 + 1000));
    let header = RequestHeader { expiry, ..conn.header() };
    let put = |value, context| Request::Put(PutBody { key: b"k", context, value });
    conn.call_with(&header, &put(b"old", b""));
    let seen = decode_context(&conn.get(b"k"));
    node.advance_time(Duration::from_secs(2));
    let node = node.restart();
    let conn = node.connect_client(0);
    assert!(decode_values(&conn.get(b"k")).is_empty());
    conn.call(&put(b"new", &seen));
    assert_eq!(decode_values(&conn.get(b"k")), [b"new".to_vec()]);
    assert_eq!(node.shard().stats().node.incarnation_renewals, 0);
}

/// Sends the commands as one pipeline. In the replies a space stands for a line break.
fn check_pipeline(node: &TestNode, script: &[(&str, &str)]) {
    let commands: String = script.iter().map(|(command, _)| encode_command(command)).collect();
    let expected: String = script.iter().map(|(_, reply)| format!("{reply} ")).collect();
    let replies = node.connect_redis(0).exchange_text(commands).replace("\r\n", " ");
    let explanation = " Operation against a key holding the wrong kind of value";
    assert_eq!(replies.replace(explanation, ""), expected);
}

#[test]
fn members_of_large_values_reply_as_in_redis() {
    let names: String = (0..200).map(|number| format!(" m{number}")).collect();
    let script = [
        (&*format!("SADD s{names}"), ":200"),
        (&*format!("HSET h{names}"), ":100"),
        ("SISMEMBER s m77", ":1"),
        ("SREM s m77", ":1"),
        ("SISMEMBER s m77", ":0"),
        ("SMISMEMBER s m199 m m0 m199", "*4 :1 :0 :1 :1"),
        (&*format!("SMISMEMBER s m1 {}", "x".repeat(16_000)), "*2 :1 :0"),
        ("SCARD s", ":199"),
        ("HGET h m10", "$3 m11"),
        ("HINCRBY h n 5", ":5"),
        ("HMGET h n m1 m0", "*3 $1 5 $-1 $2 m1"),
        ("HEXISTS h m1", ":0"),
        ("HSTRLEN h m198", ":4"),
        ("HGET s m0", "-WRONGTYPE"),
        ("SISMEMBER h absent", "-WRONGTYPE"),
        (&*format!("SET p {}", "x".repeat(2000)), "+OK"),
        ("HGET p m0", "-WRONGTYPE"),
    ];
    check_pipeline(&TestNode::new(2), &script);
}

#[test]
fn counters_sets_and_hashes_reply_as_in_redis() {
    let script = [
        ("INCR n", ":1"),
        ("INCRBY n 10", ":11"),
        ("DECR n", ":10"),
        ("DECRBY n 15", ":-5"),
        ("GET n", "$2 -5"),
        ("TYPE n", "+string"),
        ("SADD s a b a", ":2"),
        ("SADD s b c", ":1"),
        ("SREM s a x", ":1"),
        ("SMEMBERS s", "*2 $1 b $1 c"),
        ("SCARD s", ":2"),
        ("SISMEMBER s b", ":1"),
        ("SISMEMBER s a", ":0"),
        ("TYPE s", "+set"),
        ("HSET h a 1 b 2 a 3", ":2"),
        ("HSET h a 1 b", "-ERR wrong number of arguments for 'hset' command"),
        ("HINCRBY h c 7", ":7"),
        ("HDEL h b x", ":1"),
        ("HGET h a", "$1 3"),
        ("HGET h b", "$-1"),
        ("HGETALL h", "*4 $1 a $1 3 $1 c $1 7"),
        ("HLEN h", ":2"),
        ("HEXISTS h c", ":1"),
        ("TYPE h", "+hash"),
        ("MGET n s", "*2 $2 -5 $-1"),
        ("SREM s b c", ":2"),
        ("SREM s b", ":0"),
        ("SCARD s", ":0"),
        ("EXISTS s", ":0"),
        ("DEL n s h", ":2"),
        ("INCR h", ":1"),
    ];
    check_pipeline(&TestNode::new(2), &script);
}

#[test]
fn command_for_another_type_is_refused_except_set() {
    let script = [
        ("SADD k a", ":1"),
        ("GET k", "-WRONGTYPE"),
        ("INCR k", "-WRONGTYPE"),
        ("HGET k a", "-WRONGTYPE"),
        ("HDEL k a", "-WRONGTYPE"),
        ("SET k v GET", "-WRONGTYPE"),
        ("CORONET.GET k", "-WRONGTYPE"),
        ("SET k 1", "+OK"),
        ("SCARD k", "-WRONGTYPE"),
        ("HINCRBY k a 1", "-WRONGTYPE"),
        ("GET k", "$1 1"),
    ];
    check_pipeline(&TestNode::new(1), &script);
}

#[test]
fn set_with_get_keeps_its_place_in_a_pipeline() {
    let script = [
        ("SET a 1", "+OK"),
        ("SET a 2 GET", "$1 1"),
        ("GET a", "$1 2"),
        ("SET a 3 GET", "$1 2"),
        ("SET a 4", "+OK"),
        ("GET a", "$1 4"),
    ];
    check_pipeline(&TestNode::new(1), &script);
}

#[test]
fn expiry_of_a_counter_outlasts_increments_and_a_restart() {
    let node = TestNode::new(1);
    check_pipeline(&node, &[("INCR a", ":1"), ("EXPIRE a 600", ":1"), ("INCR a", ":2")]);
    check_pipeline(&node, &[("SADD b x", ":1"), ("EXPIRE b 600", ":1"), ("PERSIST b", ":1")]);
    let node = node.restart();
    check_pipeline(&node, &[("INCR a", ":3")]);
    node.advance_time(Duration::from_secs(601));
    check_pipeline(&node, &[("INCR a", ":1"), ("TTL a", ":-1"), ("SCARD b", ":1")]);
}

#[test]
fn clock_that_was_ahead_erases_no_value_that_expires_later() {
    let node = TestNode::new(1);
    let set_clock = |hours: i64| {
        node.env().set_wall_offset(hours * 3_600_000_000);
        // A step counts once it has lasted a minute.
        for _ in 0..3 {
            check_pipeline(&node, &[("SET other v", "+OK")]);
            node.advance_time(Duration::from_secs(40));
        }
    };
    set_clock(2);
    set_clock(0);
    check_pipeline(&node, &[("INCRBY n 100", ":100"), ("EXPIRE n 600", ":1"), ("INCR n", ":101")]);
    let conn = node.connect_client(0);
    let unwritten = decode_context(&conn.get(b"k"));
    check_pipeline(&node, &[("SET k first EX 600", "+OK")]);
    conn.put_with(b"k", b"concurrent", &unwritten);
    assert_eq!(decode_values(&conn.get(b"k")).len(), 2);
}

#[test]
fn quorum_names_may_be_in_capitals() {
    let node = TestNode::new(1);
    let conn = node.connect_redis(0);
    let replies = conn.exchange_text("CORONET.PUT k value W AVAILABLE\r\nCORONET.GET k R All\r\n");
    assert!(replies.contains("$5\r\nvalue\r\n"), "{replies}");
}

#[test]
fn mget_of_more_than_64_mib_is_refused_and_the_connection_serves_on() {
    let node = TestNode::new(1);
    node.connect_client(0).put(b"k", &[b'v'; 16 << 10]);
    let conn = node.connect_redis(0);
    let mget = |keys| conn.exchange_text(encode_command(&format!("MGET{}", " k".repeat(keys))));
    assert_eq!(
        mget(4097),
        "-UNSUPPORTED ERR the values exceed 67108864 bytes: request fewer keys\r\n"
    );
    assert!(mget(2).starts_with("*2\r\n$16384\r\n"));
}

#[test]
fn flushdb_of_a_client_that_has_closed_its_side_stops_after_a_silence() {
    for (silence_millis, reply, size) in [(0, "+OK", ":0\r\n"), (300, "-BUSY", ":1\r\n")] {
        let node = TestNode::new(2);
        let (flusher, other) = (node.connect_redis(0), node.connect_redis(0));
        other.exchange_text("SET old v\r\n");
        flusher.send_bytes(b"FLUSHDB\r\n");
        flusher.core().on_end_of_input(flusher.id);
        node.advance_time(Duration::from_millis(silence_millis));
        let mut replies = String::new();
        for _ in 0..100 {
            while node.deliver_messages() {}
            node.advance_time(Duration::from_millis(1));
            replies += str::from_utf8(&flusher.take().0).unwrap();
        }
        assert!(replies.starts_with(reply), "{replies}");
        assert_eq!(other.exchange_text("DBSIZE\r\n"), size);
    }
}
