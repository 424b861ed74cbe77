//! `coronet import` and `coronet export`.

mod clusters;
mod cost;
mod files;
mod foreign;
mod moving;
mod refusals;
mod sources;
mod valkey;

use std::io::{Read, Seek, Write};
use std::process::{Child, Output, Stdio};

use coronet_net::client::blocking::Client;
use coronet_net::{Mutation, TypedValue};

use crate::cluster::{Cluster, wait_until};
use crate::support::build_command;
use crate::{expect_failure, press_ctrl_c, run_line, split_words, start_node, start_node_with};

/// Sorted, and as an export writes them.
const SAMPLES: &str = r#"{"key":"/wA=","value":"+/8=","encoding":"base64","key_encoding":"base64"}
{"key":"007","value":"=1+1"}
{"key":"Zoë","value":"a,\"b\";\r\nc\u0000"}
{"key":"both","value":[{"value":3,"type":"counter"},{"value":"plain"}],"type":"siblings"}
{"key":"cart","value":{"eggs":6,"more":{"note":"6","tags":["a","b"]}},"type":"map"}
{"key":"count","value":-9223372036854775808,"type":"counter"}
{"key":"empty","value":""}
{"key":"key","value":"value"}
{"key":"register","value":"'tis","type":"register"}
{"key":"set","value":["YQ==","/w=="],"type":"set","encoding":"base64"}
{"key":"two","value":[{"value":"z"},{"value":"/w==","encoding":"base64"}],"type":"siblings"}
{"key":"zero","value":0,"type":"counter"}
"#;

/// May replace values.
fn import(addr: &str, flags: &str, input: impl AsRef<[u8]>, code: i32) -> String {
    import_as_given(addr, &format!("{flags} --yes"), input, code)
}

/// Checks the exit code, and returns all that the command has printed.
fn import_as_given(addr: &str, flags: &str, input: impl AsRef<[u8]>, code: i32) -> String {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(input.as_ref()).unwrap();
    file.rewind().unwrap();
    let mut command = build_command(addr, &["import"]);
    for (index, part) in flags.split('\'').enumerate() {
        let is_quoted = index % 2 == 1;
        command.args(if is_quoted { vec![part] } else { part.split_whitespace().collect() });
    }
    check_exit(command.stdin(file).output().unwrap(), code)
}

/// The import reads a pipe. All that it prints must fit into another.
fn start_import(addr: &str, flags: &str) -> Child {
    let mut command = build_command(addr, &["import", "--quiet"]);
    command.args(flags.split_whitespace()).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

fn wait_for_exit(mut child: Child, code: i32) -> String {
    child.stdin = None;
    wait_until("the import ends", || child.try_wait().unwrap().is_some());
    check_exit(child.wait_with_output().unwrap(), code)
}

fn check_exit(output: Output, code: i32) -> String {
    let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

fn export_sorted(addr: &str, flags: &str) -> String {
    let text = run_line(addr, format!("export {flags}").trim());
    let mut lines: Vec<_> = text.split_inclusive('\n').collect();
    lines.sort_unstable();
    lines.concat()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text}");
}

#[test]
fn export_that_is_imported_twice_is_equal_in_every_format() {
    let (scratch, node) = start_node_with(&[("CORONET_WRITE_BLIND", "siblings")]);
    let addr = &node.addr;
    run_line(addr, "put cart plain");
    run_line(addr, "mutate empty increment");
    run_line(addr, "mutate set add old");
    import(addr, "", SAMPLES, 0);
    let client = Client::connect(addr.as_str()).unwrap();
    assert_eq!(client.get(b"\xff\0").unwrap().value().unwrap(), Some(&b"\xfb\xff"[..]));
    assert_eq!(client.get(b"two").unwrap().siblings.len(), 2);
    assert_eq!(client.get(b"zero").unwrap().typed_value().unwrap(), Some(&TypedValue::Counter(0)));
    for (name, flag) in [("a.jsonl", "-q"), ("a.csv", "-q"), ("a.tsv", "--plain")] {
        let file = scratch.path().join(name).display().to_string();
        run_line(addr, &format!("export {file} {flag}"));
        run_line(addr, &format!("keyspace create {name}"));
        for _ in 0..2 {
            run_line(addr, &format!("import {file} --keyspace {name}"));
            assert_eq!(export_sorted(addr, &format!("--keyspace {name}")), SAMPLES, "{name}");
        }
    }
}

#[test]
fn counters_need_a_majority_and_never_double() {
    let mut cluster = Cluster::start::<3>(3);
    let addresses = cluster.addresses();
    let addr = &addresses[0];
    for other in &addresses {
        import(other, "", SAMPLES, 0);
    }
    import(addr, "--w all", SAMPLES, 0);
    cluster.stop_node(2);
    let counter = r#"{"key":"zero","value":5,"type":"counter"}"#;
    import(addr, "", counter, 0);
    assert_eq!(run_line(addr, "get zero").trim(), "5");
    assert_contains(&import(addr, "--w all --deadline-ms 3000", counter, 6), "then stopped");
    import(addr, "--w quorum", SAMPLES, 0);
    assert_eq!(export_sorted(addr, ""), SAMPLES);

    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("a.csv");
    std::fs::write(&file, "older").unwrap();
    let export = format!("export --r all --deadline-ms 3000 {}", file.display());
    expect_failure(addr, &export, 5, "incomplete");
    assert_eq!(std::fs::read(&file).unwrap(), b"older");
    assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 1);
    cluster.restart_node(2);
    assert_eq!(export_sorted(addr, "--r all"), SAMPLES);
}

#[test]
fn lifetimes_are_retained_and_settings_of_the_keyspace_are_named() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    run_line(addr, "keyspace create k --ttl 1h --lww");
    let rows = "key,value,type,expires_at\na,1,,2100-01-01T02:00:01+02:00\nb,1,counter,never\n\
                c,1,,2001-01-01T00:00:00Z\nd,1,counter,2100-01-01 00:00:01Z\n";
    let text = import(addr, "--keyspace k", rows, 0);
    assert_contains(&text, "1 already expired");
    assert_contains(&text, "get that of the keyspace");
    let exported = export_sorted(addr, "--keyspace k");
    assert_eq!(exported.matches("2100-01-01T00:0").count(), 2, "{exported}");
    assert_contains(&exported, r#""type":"counter","expires_at":"never""#);
    assert_contains(&import(addr, "--keyspace k", SAMPLES, 8), "line 11: the key has 2 siblings");
    import(addr, "--keyspace k --lww", SAMPLES, 0);
    assert_eq!(run_line(addr, "get both --keyspace k"), "plain");
}

#[test]
fn last_record_of_a_key_stays_unless_existing_keys_are_kept() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let rows = "key,value,type\na,1,counter\na,2,counter\nb,1,counter\nb,last,\n";
    assert_contains(&import(addr, "--allow-repeats", rows, 0), "line 5: \"b\" is repeated");
    assert_contains(&import(addr, "--keep-existing", "key,value\na,x\nc,y", 0), "1 existing kept");
    assert_contains(&import(addr, "--dry-run", "key,value\nb,x", 0), "checked 1 key");
    let values = ["a", "b", "c"].map(|key| run_line(addr, &format!("get {key}")));
    assert_eq!(values.each_ref().map(|it| it.trim()), ["2", "last", "y"]);
}

#[test]
fn typed_value_beyond_the_limit_of_the_node_leaves_the_old_one() {
    let (_scratch, node) = start_node();
    let build = |bytes| {
        let value = serde_json::json!({"c": 1, "r": "x".repeat(bytes), "s": ["m"]});
        format!(r#"{{"key":"k","type":"map","value":{value}}}"#)
    };
    let most = (1 << 20) - 89;
    import(&node.addr, "", build(most), 0);
    assert_contains(&import(&node.addr, "", build(most + 1), 8), "takes 1048577 bytes");
    let client = Client::connect(node.addr.as_str()).unwrap();
    client.mutate(b"k", &Mutation::assign("x".repeat(most + 1)).at(["r"])).unwrap_err();
}

#[test]
fn interrupted_pipes_do_not_look_complete() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    let mut command = build_command(addr, &["import", "--json"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut open_pipe = child.stdin.take().unwrap();
    writeln!(open_pipe, "key,value\nk,{}", "x".repeat(2 << 20)).unwrap();
    wait_until("the row is stored", || run_line(addr, "ls") == "k\n");
    press_ctrl_c(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert_contains(str::from_utf8(&output.stdout).unwrap(), r#""complete":false"#);

    for line in ["export", "export --format csv"] {
        let mut command = build_command(addr, &split_words(line));
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut written = vec![0];
        child.stdout.as_mut().unwrap().read_exact(&mut written).unwrap();
        press_ctrl_c(&child);
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(130));
        written.extend(output.stdout);
        assert_contains(&import(addr, "", written, 8), "check that the file is complete");
    }
}

#[test]
fn export_that_is_killed_at_a_full_pipe_ends_within_a_record() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    // Each line has 4096 bytes, like a page of the pipe.
    let build = |n| format!("{{\"key\":\"{n}\",\"value\":\"{}\"}}\n", "x".repeat(4096 - 25));
    import(addr, "", String::from_iter((100..400).map(build)), 0);
    for line in ["export", "export --format csv"] {
        let mut command = build_command(addr, &split_words(line));
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut written = vec![0; 8192];
        child.stdout.as_mut().unwrap().read_exact(&mut written).unwrap();
        child.kill().unwrap();
        written.extend(child.wait_with_output().unwrap().stdout);
        assert_contains(&import(addr, "--dry-run", written, 8), "check that the file is complete");
    }
}

#[test]
fn expired_record_removes_only_an_earlier_record() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    run_line(addr, "put old 1");
    let rows =
        "key,value,type,expires_at\na,1,,\nb,1,counter,\na,2,,@\nb,2,,@\nold,2,,@\nold,3,,@\n";
    let rows = rows.replace('@', "2001-01-01T00:00:00Z");
    for flags in ["--keep-existing", "--dry-run"] {
        import(addr, &format!("{flags} --allow-repeats"), &rows, 0);
        assert_eq!(run_line(addr, "ls --sorted"), "a\nb\nold\n");
    }
    assert_contains(&import(addr, "--allow-repeats", &rows, 0), "3 repeated, 4 already expired");
    assert_eq!(run_line(addr, "ls"), "old\n");
}
