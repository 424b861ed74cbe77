//! Argument handling and error messages of the everyday commands, and the shell.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Output, Stdio};

use coronet_net::client::blocking::Client;

use crate::cluster::wait_until;
use crate::{
    expect_exit, expect_failure, press_ctrl_c, run_line, split_words, start_node, support,
};

fn pipe_input(addr: &str, line: &str, input: &str) -> Output {
    let mut command = support::build_command(addr, &split_words(line));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

#[test]
fn put_stores_only_what_was_meant_as_a_value() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    run_line(addr, "set k -5");
    expect_failure(addr, "put k --verbose", 2, "no value is given");
    expect_failure(addr, "put k", 2, "no value is given");
    assert_eq!(run_line(addr, "get k"), "-5");
    for (line, value) in [("put k -", "piped"), ("put k", "-"), ("put k -", "")] {
        assert!(pipe_input(addr, line, value).status.success());
        assert_eq!(run_line(addr, "get k"), value);
    }
}

#[test]
fn listed_lines_never_name_other_keys() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    for key in [
        "victim",
        "p/plain",
        "p/%0avictim",
        "p/%00%ff%20%5c%25",
        "p/%c2%85victim",
        "p/%ff%c2%9b",
        "p/%e2%80%a8victim",
    ] {
        run_line(addr, &format!("put --escaped {key} v"));
    }
    assert_eq!(support::run_coronet(addr, &["ls", "p/"]).stdout, b"p/plain\n");
    expect_failure(addr, "ls p/", 8, "left out 5 keys");
    for key in run_line(addr, "ls -e p%2f").lines() {
        run_line(addr, &format!("del -e {key}"));
    }
    assert_eq!(run_line(addr, "list"), "victim\n");
    expect_failure(addr, "get -e 100%", 2, "%25");
    expect_failure(addr, "ls --cursor abc", 2, "invalid cursor");
    expect_failure(addr, "ls --cursor -bcdabcd", 2, "invalid cursor");
}

#[test]
fn watch_escapes_control_characters_of_typed_values() {
    let (_scratch, server) = start_node();
    run_line(&server.addr, "keyspace set default --feed 1MiB");
    run_line(&server.addr, "mutate tags add a\u{85}b");
    assert_eq!(run_line(&server.addr, "watch --oldest --once"), "put\ttags\t[\"a\\u0085b\"]\n");
}

#[test]
fn flag_that_is_misplaced_ignored_or_drops_data_is_explained() {
    let (_scratch, server) = start_node();
    for (line, code, message) in [
        ("keyspace create --linearizable ids", 2, "before --linearizable"),
        ("keyspace set --linearizable default", 2, "before --linearizable"),
        ("scrub --now --keyspace default", 0, ""),
        ("--keyspace default accept-loss --yes", 2, "omit --keyspace"),
        ("truncate default --yes --keyspace carts", 2, "names the keyspace default, not carts"),
        ("--keyspace shop restore backups", 2, "selects keyspaces with --only"),
        ("backup rm backups --keep 0", 2, "use a number from 1 on"),
        ("--keyspace default restore backups --overwrite --yes", 2, "omit --keyspace"),
        ("doctor --addr 127.0.0.1:1", 2, "omit --addr"),
        ("ls --monotonic", 2, "omit --sloppy and --monotonic"),
        ("put k v --if-absent --sloppy", 2, "cannot be used with"),
        ("put k v --if-absent --durability buffered", 2, "always durable"),
        ("keyspace set default --compaction fifo(max=2GB)", 2, "deletes the stored data"),
        ("keyspace set default --compaction fifo(ttl=1.5h) --yes", 0, "deletes the stored data"),
    ] {
        expect_failure(&server.addr, line, code, message);
    }
}

#[test]
fn values_are_compressed_unless_the_keyspace_turns_that_off() {
    let (_scratch, server) = start_node();
    run_line(&server.addr, "keyspace create plain --compression none");
    let client = Client::connect(server.addr.as_str()).unwrap();
    let mut before = 0;
    let [packed, plain] = ["default", "plain"].map(|name| {
        let keyspace = client.keyspace(name);
        (0..200_u8).for_each(|n| drop(keyspace.put(&[n + 1], &b"some text ".repeat(100)).unwrap()));
        run_line(&server.addr, &format!("compact {name}"));
        let bytes = client.stats().unwrap().get("engine.table_bytes").unwrap();
        bytes - std::mem::replace(&mut before, bytes)
    });
    assert!(plain > 200_000 && packed < plain / 3, "{packed}, {plain}");
}

#[test]
fn restore_names_the_variable_that_does_not_limit_it() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_coronet"));
    command.args(["--addr", "127.0.0.1:1", "restore", "backups"]).env("CORONET_KEYSPACE", "shop");
    expect_exit(&mut command, 2, "CORONET_KEYSPACE");
}

#[test]
fn wrong_address_is_explained() {
    let [unused] = support::find_free_addresses();
    expect_failure(&unused, "get k", 5, "coronetd dev");
    for (reply, options, code, message) in [
        ("HTTP/1.1 400 Bad Request\r\n\r\n", "", 1, "speaks HTTP"),
        ("-ERR unknown command\r\n", "", 1, "speaks RESP"),
        ("", " --deadline-ms 50", 5, "client port"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.write_all(reply.as_bytes());
                let _ = stream.read_to_end(&mut Vec::new());
            }
        });
        expect_failure(&addr, &format!("get k{options}"), code, message);
    }
}

#[test]
fn interrupted_load_prints_its_summary() {
    let (scratch, server) = start_node();
    let tree = scratch.path().join("tree");
    std::fs::create_dir(&tree).unwrap();
    // The load cannot finish before the test reads its warnings about skipped files from the full
    // pipe.
    for number in 0..1000 {
        std::fs::write(tree.join(format!("{number:0200}")), [0; 1001]).unwrap();
    }
    let journal = scratch.path().join("journal");
    let line = format!("load {} --max-value 1KB --acked {}", tree.display(), journal.display());
    let mut command = support::build_command(&server.addr, &split_words(&line));
    let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("the load starts", || journal.exists());
    press_ctrl_c(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    let summary = String::from_utf8(output.stdout).unwrap();
    assert!(summary.starts_with("stored 0 files") && !summary.contains("1000 too"), "{summary}");
}

#[test]
fn shell_script_remembers_its_keyspace_and_ends_at_a_failure() {
    let (_scratch, server) = start_node();
    run_line(&server.addr, "keyspace create carts --compaction fifo(max=1GB)");
    let script = "use carts\n# note\nput 'a b' \"c d\"\nget a\\ b\nput e f\nget e\n\
                  use default\nget 'a b'\nping\n";
    let output = pipe_input(&server.addr, "shell", script);
    assert_eq!(output.status.code(), Some(3));
    assert_eq!(output.stdout, b"c df");
}

#[test]
fn value_survives_a_lifetime_of_zero_and_a_script_as_its_input() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    run_line(addr, "set k old");
    expect_failure(addr, "put k new --ttl 0", 2, "never");
    expect_failure(addr, "mutate k touch --ttl 0s", 2, "never");
    for script in ["put k -\n".to_owned(), format!("put k - --addr {addr}\n")] {
        assert_eq!(pipe_input(addr, "shell", &script).status.code(), Some(2));
    }
    assert_eq!(run_line(addr, "get k"), "old");
}

#[test]
fn shell_script_fails_if_its_output_is_closed() {
    let (_scratch, server) = start_node();
    let mut command = support::build_command(&server.addr, &["shell"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    // A program that another test starts may hold the pipe for a moment, but reads none of it.
    let script = format!("set k {}\nget k\nset later 1\n", "v".repeat(200_000));
    let _ = child.stdin.take().unwrap().write_all(script.as_bytes());
    assert_eq!(child.wait().unwrap().code(), Some(1));
}

#[test]
fn shell_keeps_its_connections_for_commands_on_keys() {
    let (_scratch, server) = start_node();
    run_line(&server.addr, "keyspace create carts");
    let client = Client::connect(server.addr.as_str()).unwrap();
    let count_connections = || client.stats().unwrap().get("node.connections_opened").unwrap();
    let before = count_connections();
    let round = "set a 1\nmutate n increment --keyspace carts\nget a\nls\ndel a\n";
    let output =
        pipe_input(&server.addr, "shell", &(round.repeat(20) + "put a --if-present 2\nping\n"));
    let expected: String = (1..=20).map(|n| format!("{n}\n1a\n")).collect();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    assert_eq!(output.status.code(), Some(9));
    assert!(count_connections() - before < 10);
}

#[test]
fn completions_and_man_pages_cover_subcommands() {
    for shell in ["bash", "zsh", "fish"] {
        assert!(run_line("", &format!("completions {shell}")).contains("fail-on-siblings"));
    }
    let dir = tempfile::tempdir().unwrap();
    run_line("", &format!("man {}", dir.path().display()));
    assert!(dir.path().join("coronet-keyspace-drop.1").exists());
}

#[test]
fn closed_standard_error_does_not_fail_a_command() {
    let (_scratch, server) = start_node();
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let put = ["put", "key", "value", "--ttl", "2h", "--explain"];
    let status = support::build_command(&server.addr, &put).stderr(writer).status();
    assert!(status.unwrap().success());
}

#[test]
fn json_has_each_value_once() {
    let (_scratch, server) = crate::start_node();
    crate::run_line(&server.addr, "put anna buttermilk");
    let json = crate::run_line(&server.addr, "get anna --json");
    assert_eq!(json.matches("buttermilk").count(), 1, "{json}");
    assert!(json.contains(r#""siblings":[{"value":"buttermilk""#), "{json}");
}

#[test]
fn retired_switch_is_refused_by_name() {
    crate::expect_failure("", "put k v --compat 57a38a05", 2, "--compat");
    let mut put = crate::support::build_command("", &["put", "k", "v"]);
    expect_exit(put.env("CORONET_COMPAT", "57a38a05"), 2, "CORONET_COMPAT");
}
