//! Keyspaces through the command line.

use super::*;
use crate::files::find_files;
use crate::{expect_exit, make_key, split_words, start_node};

/// Passes the address as an option, where other tests use the environment.
fn build_line(addr: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coronet"));
    command.args(["--addr", addr]).args(split_words(line));
    command
}

#[test]
fn created_keyspace_is_listed_and_isolates_its_keys() {
    let (_scratch, server) = start_node();
    let expect_code = |line: &str, code| expect_exit(&mut build_line(&server.addr, line), code, "");
    let run = |line: &str| expect_code(line, 0);
    let created = run("keyspace create docs --lww --compaction tiered(fanout=6)");
    assert!(created.starts_with("docs  n=1  r=1  w=1  conflicts=lww  compaction=tiered"));
    run("put --keyspace docs a 1");
    run("put b 2");
    assert_eq!(run("get --keyspace docs a"), "1");
    expect_code("get a", 3);
    assert_eq!(run("ls --keyspace docs"), "a\n");
    assert_eq!(run("ls"), "b\n");
    run("keyspace set default --compaction lazy_leveled");
    let listed = run("keyspace ls");
    let lines: Vec<&str> = listed.lines().collect();
    assert_eq!(lines.len(), 2, "{listed}");
    assert!(lines[0].starts_with("default"));
    assert!(lines[0].contains("compaction=lazy_leveled"));
    expect_code("keyspace create docs --siblings", 2);
    expect_code("keyspace set docs", 2);
    run("bench --keyspace docs --requests 200 --load --keys 20 --connections 2 --check --quiet");
    assert_eq!(run("ls --keyspace docs").lines().count(), 21);
    run("delete --keyspace docs a");
    expect_code("get --keyspace docs a", 3);
    expect_code("get --keyspace nowhere a", 5);
}

#[test]
fn unknown_keyspace_is_named_in_the_error() {
    let (_scratch, server) = start_node();
    let set = "keyspace set nowhere --ttl 1h";
    let set_beside = &format!("{set} --keyspace default");
    for args in ["get --keyspace nowhere a", "put --keyspace nowhere a 1", set, set_beside] {
        let refused = build_line(&server.addr, args).output().unwrap();
        let stderr = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(5), "{args:?}: {stderr}");
        assert!(stderr.contains("\"nowhere\""), "{args:?}: {stderr}");
        assert!(!stderr.contains("default"), "{args:?}: {stderr}");
    }
}

/// Returns the prefix lengths in the filters of all SSTables of a checkpoint.
fn read_prefix_lengths(checkpoint: &Path) -> BTreeSet<u64> {
    let tables = find_files(&checkpoint.join("gen-000001"), ".sst");
    assert!(!tables.is_empty(), "no SSTables in the checkpoint");
    let lines =
        expect_exit(support::build_command("", &["sst", "stats", "--json"]).args(&tables), 0, "");
    let stats = lines.lines().map(|line| line.parse::<serde_json::Value>().unwrap());
    stats.map(|stats| stats["filter_prefix_bytes"].as_u64().unwrap()).collect()
}

/// The engine prepends the partition to each user key.
const PARTITION_BYTES: u64 = 2;

#[test]
fn filter_prefix_setting_applies_to_new_sstables() {
    let dir = tempfile::tempdir().unwrap();
    let small = [("CORONET_MEMORY_MEMTABLE", "1 MiB")];
    let server = support::Server::start_with(dir.path(), &small);
    let run = |line: &str| expect_exit(&mut build_line(&server.addr, line), 0, "");
    for wrong in ["257", "-1", "some"] {
        let line = format!("keyspace create docs --filter-prefix={wrong}");
        expect_exit(&mut build_line(&server.addr, &line), 2, "");
    }
    let created = run("keyspace create docs --filter-prefix 8");
    assert!(created.starts_with("docs"), "{created}");
    assert!(created.contains("filter_prefix=8"), "{created}");

    let client = Client::connect(server.addr.as_str()).unwrap();
    let docs = client.keyspace("docs");
    let fill = |round: u8| {
        for n in 0..80 {
            docs.put(&make_key(n), &vec![round; 64 << 10]).unwrap();
        }
    };
    fill(1);
    run("checkpoint with");
    let with = read_prefix_lengths(&dir.path().join("checkpoints/with"));
    assert_eq!(with, BTreeSet::from([PARTITION_BYTES + 8]));
    let all: Vec<String> = (0..80).map(|n| String::from_utf8(make_key(n)).unwrap()).collect();
    let list_keys = |prefix: &str| -> Vec<String> {
        let keys = run(&format!("ls --keyspace docs {prefix}"));
        let mut keys: Vec<String> = keys.lines().map(str::to_owned).collect();
        keys.sort_unstable();
        keys
    };
    // Prefixes shorter than, equal to and longer than the filter prefix, and one without keys.
    assert_eq!(list_keys("key/"), all);
    assert_eq!(list_keys("key/0000"), all[..10]);
    assert_eq!(list_keys("key/00012"), all[12..13]);
    assert_eq!(list_keys("key/9999"), all[..0]);

    let changed = run("keyspace set docs --filter-prefix 5");
    assert!(changed.contains("filter_prefix=5"), "{changed}");
    assert!(run("keyspace ls").contains("filter_prefix=5"));
    fill(2);
    run("checkpoint other");
    let other = read_prefix_lengths(&dir.path().join("checkpoints/other"));
    assert!(other.contains(&(PARTITION_BYTES + 5)), "no SSTable has the new length: {other:?}");
    assert_eq!(list_keys("key/0000"), all[..10]);
    assert!(!run("keyspace set docs --filter-prefix=default").contains("filter_prefix"));
    assert_eq!(list_keys("key/0000"), all[..10]);
}

#[test]
fn change_of_fifo_needs_consent_only_if_stored_values_end_sooner() {
    let (_scratch, server) = crate::start_node();
    let run = |line: &str| crate::run_line(&server.addr, &format!("keyspace {line}"));
    run("create born --compaction fifo(ttl=1h)");
    run("create switched");
    for (name, policy, loss) in [
        ("born", "fifo(ttl=2h)", None),
        ("born", "fifo(ttl=2s)", None),
        ("born", "fifo(ttl=2s,max=1GiB)", Some("exceeds its max")),
        ("born", "fifo(ttl=2s,max=2gib)", None),
        ("born", "fifo(max=1GiB)", Some("exceeds its max")),
        ("born", "fifo(ttl=1h,max=1GiB)", Some("has no expiry")),
        ("switched", "fifo(ttl=1h)", Some("has no expiry")),
        ("switched", "fifo(ttl=2h)", None),
        ("switched", "fifo(ttl=1h)", Some("has no expiry")),
    ] {
        let line = format!("set {name} --compaction {policy}");
        if let Some(loss) = loss {
            crate::expect_failure(&server.addr, &format!("keyspace {line}"), 2, loss);
        }
        run(&(line + loss.map_or("", |_| " --yes")));
    }
    assert!(run("set switched --ttl 1h").contains("  ttl=1h"));
    assert!(!run("set switched --ttl default --compaction default").contains("ttl"));
}
