//! `import redis://` from a real Valkey.

use std::path::Path;
use std::process::{Command, Stdio};

use super::{assert_contains, export_sorted, import};
use crate::cluster::wait_until;
use crate::prerequisite::require;
use crate::support::{Background, find_free_addresses};
use crate::{run_line, split_words, start_node};

pub const VALKEY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/valkey/bin/valkey-server");

const EXPECTED: &str = r#"{"key":"a:binary","value":"gA==","encoding":"base64"}
{"key":"a:hash","value":{"f":"1"},"type":"map"}
{"key":"a:set","value":["x","y"],"type":"set"}
"#;

/// Returns the process, its address and a connection. The password is `secret`.
pub fn start_valkey(
    dir: &Path,
    options: &[&str],
) -> Option<(Background, String, redis::Connection)> {
    if !require(Path::new(VALKEY).exists(), "run .ci/install-valkey") {
        return None;
    }
    let [addr] = find_free_addresses();
    let port = addr.split_once(':').unwrap().1;
    let mut command = Command::new(VALKEY);
    command.args(["--bind", "127.0.0.1", "--port", port, "--requirepass", "secret"]).args(options);
    let process = Background::start(command.current_dir(dir).stdout(Stdio::null()));
    let client = redis::Client::open(format!("redis://:secret@{addr}")).unwrap();
    wait_until("Valkey listens", || client.get_connection().is_ok());
    Some((process, addr, client.get_connection().unwrap()))
}

/// `lines` are separated by commas.
pub fn run_commands(connection: &mut redis::Connection, lines: &str) {
    for words in lines.split(',').map(split_words) {
        redis::cmd(words[0]).arg(&words[1..]).exec(connection).unwrap();
    }
}

pub fn wait_for_info(connection: &mut redis::Connection, line: &str, part: &str) {
    let mut command = redis::Cmd::new();
    command.arg(split_words(line));
    wait_until(part, || command.query::<String>(connection).is_ok_and(|it| it.contains(part)));
}

#[test]
fn binary_hash_arrives_from_a_server_without_the_newer_commands() {
    let (scratch, node) = start_node();
    let options = ["--rename-command", "HPTTL", "", "--rename-command", "MEMORY", ""];
    let Some((_valkey, source, mut connection)) = start_valkey(scratch.path(), &options) else {
        return;
    };
    redis::cmd("HSET").arg(b"\xff").arg(b"\xff").arg("").exec(&mut connection).unwrap();
    import(&node.addr, &format!("redis://:secret@{source}"), "", 0);
    assert_contains(&export_sorted(&node.addr, ""), r#"{"key":"/w==","value":{"/w==":""}"#);
}

#[test]
fn strings_sets_and_hashes_arrive_and_all_else_is_named() {
    let (scratch, node) = start_node();
    let addr = &node.addr;
    let Some((_valkey, source, mut connection)) = start_valkey(scratch.path(), &[]) else { return };
    let url = format!("redis://:secret@{source}");
    let mut commands = redis::pipe();
    for number in 0..1500 {
        commands.cmd("SET").arg(format!("n:{number}")).arg(number);
    }
    let lines = "SETBIT a:binary 0 1,HSET a:hash f 1,SADD a:set x y,SET t 1 EXAT 4102444860,\
                 RPUSH list x,ZADD zset 1 x,HSET fields f 1,HEXPIRE fields 9999 FIELDS 1 f,\
                 SETRANGE huge 20000000 x,SELECT 2,SET other 1";
    commands.exec(&mut connection).unwrap();
    run_commands(&mut connection, lines);

    let text = import(addr, &url, "", 8);
    for key in ["list", "zset", "fields", "huge"] {
        assert_contains(&text, &format!("key \"{key}\": "));
    }
    assert_contains(&text, "database 2 has keys");
    assert_eq!(run_line(addr, "ls").lines().count(), 1504);
    assert_contains(&import(addr, &format!("{url} --match a:*"), "", 0), "imported 3 keys");
    assert_eq!(export_sorted(addr, "--prefix a:"), EXPECTED);
    assert_contains(&export_sorted(addr, "--prefix t"), "2100-01-01T00:0");
    assert_contains(&import(addr, &format!("{url}/2"), "", 0), "imported 1 key");
    import(addr, &format!("redis://{source}"), "", 7);
    assert!(!import(addr, &format!("redis://:hunter2@{source}"), "", 7).contains("hunter2"));
}
