//! Redis clients of a simulated node with several cores, and values that expire.

use std::time::Duration;

use crate::support::{TestNode, decode_context, decode_values};
use coronet_lsm::env::Env;
use coronet_net::RequestHeader;
use coronet_net::codec::{PutBody, Request};
use coronet_net::front_end::FrontEndProtocol;
use coronet_ring::Expiry;
use coronet_server::node::ConnKind;

const RESP: ConnKind = ConnKind::FrontEnd(FrontEndProtocol::Resp);

fn encode_command(command: &str) -> String {
    let words: Vec<&str> = command.split(' ').collect();
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    format!("*{}\r\n{}", words.len(), words.iter().map(bulk).collect::<String>())
}

#[test]
fn commands_reach_keys_of_all_cores() {
    let node = TestNode::new(3);
    let conn = node.connect_as(1, RESP);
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
    let conn = node.connect_as(0, RESP);
    for key in ["a", "b", "c"] {
        assert_eq!(conn.exchange_text(encode_command(&format!("SET {key} v EX 600"))), "+OK\r\n");
    }
    assert_eq!(conn.exchange_text(encode_command("PERSIST b")), ":1\r\n");
    assert_eq!(conn.exchange_text(encode_command("SET c w KEEPTTL")), "+OK\r\n");
    // Each exchange takes some seconds of the node's time.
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
    assert!(node.cores[0].shard().unwrap().has_initial_incarnation());
}
