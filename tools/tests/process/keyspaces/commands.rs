//! Keyspaces through the command line.

use super::*;

fn run_coronet(addr: &str, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_coronet"))
        .args(["--addr", addr])
        .args(args)
        .output()
        .expect("coronet runs")
}

#[test]
fn created_keyspace_is_listed_and_isolates_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let server = support::Server::start_with(dir.path(), &[]);
    let run = |args: &[&str]| run_coronet(&server.addr, args);
    let expect_stdout = |output: Output| {
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let created = run(&["keyspace", "create", "docs", "--lww", "--compaction", "tiered(fanout=6)"]);
    assert!(
        expect_stdout(created).starts_with("docs  n=1  r=1  w=1  conflicts=lww  compaction=tiered")
    );
    expect_stdout(run(&["put", "--keyspace", "docs", "a", "1"]));
    expect_stdout(run(&["put", "b", "2"]));
    assert_eq!(expect_stdout(run(&["get", "--keyspace", "docs", "a"])), "1");
    assert_eq!(run(&["get", "a"]).status.code(), Some(3));
    assert_eq!(expect_stdout(run(&["ls", "--keyspace", "docs"])), "a\n");
    assert_eq!(expect_stdout(run(&["ls"])), "b\n");
    expect_stdout(run(&["keyspace", "set", "default", "--compaction", "lazy_leveled"]));
    let listed = expect_stdout(run(&["keyspace", "ls"]));
    let lines: Vec<&str> = listed.lines().collect();
    assert_eq!(lines.len(), 2, "{listed}");
    assert!(lines[0].starts_with("default"));
    assert!(lines[0].contains("compaction=lazy_leveled"));
    assert_eq!(run(&["keyspace", "create", "docs", "--siblings"]).status.code(), Some(2));
    assert_eq!(run(&["keyspace", "set", "docs"]).status.code(), Some(2));
    let bench = ["bench", "--keyspace", "docs", "--requests", "200", "--load", "--keys", "20"];
    expect_stdout(run(&[&bench[..], &["--connections", "2", "--check", "--quiet"]].concat()));
    assert_eq!(expect_stdout(run(&["ls", "--keyspace", "docs"])).lines().count(), 21);
    expect_stdout(run(&["delete", "--keyspace", "docs", "a"]));
    assert_eq!(run(&["get", "--keyspace", "docs", "a"]).status.code(), Some(3));
    assert_eq!(run(&["get", "--keyspace", "nowhere", "a"]).status.code(), Some(5));
}

#[test]
fn unknown_keyspace_is_named_in_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let server = support::Server::start_with(dir.path(), &[]);
    let get: &[&str] = &["get", "--keyspace", "nowhere", "a"];
    let put = &["put", "--keyspace", "nowhere", "a", "1"];
    let set = &["keyspace", "set", "nowhere", "--ttl", "1h"];
    let set_beside = &["keyspace", "set", "nowhere", "--ttl", "1h", "--keyspace", "default"];
    for args in [get, put, set, set_beside] {
        let refused = run_coronet(&server.addr, args);
        let stderr = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(5), "{args:?}: {stderr}");
        assert!(stderr.contains("\"nowhere\""), "{args:?}: {stderr}");
        assert!(!stderr.contains("default"), "{args:?}: {stderr}");
    }
}

/// Returns the prefix lengths in the filters of all SSTables of a checkpoint.
fn read_prefix_lengths(checkpoint: &Path) -> BTreeSet<u64> {
    let tables = |core: std::fs::DirEntry| std::fs::read_dir(core.path()).unwrap().flatten();
    let cores = std::fs::read_dir(checkpoint.join("gen-000001")).unwrap().flatten();
    let paths = cores.flat_map(tables).map(|file| file.path());
    let tables: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|e| e == "sst")).collect();
    assert!(!tables.is_empty(), "no SSTables in the checkpoint");
    let output = Command::new(env!("CARGO_BIN_EXE_coronet"))
        .args(["sst", "stats", "--json"])
        .args(&tables)
        .output()
        .expect("coronet runs");
    assert!(output.status.success(), "{output:?}");
    let lines = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let stats = lines.map(|line| serde_json::from_slice::<serde_json::Value>(line).unwrap());
    stats.map(|stats| stats["filter_prefix_bytes"].as_u64().unwrap()).collect()
}

/// The engine prepends the partition to each user key.
const PARTITION_BYTES: u64 = 2;

#[test]
fn filter_prefix_setting_applies_to_new_sstables() {
    let dir = tempfile::tempdir().unwrap();
    let small = [("CORONET_MEMORY_MEMTABLE", "1 MiB")];
    let server = support::Server::start_with(dir.path(), &small);
    let run = |args: &[&str]| run_coronet(&server.addr, args);
    let expect_stdout = |args: &[&str]| {
        let output = run(args);
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    for wrong in ["257", "-1", "some"] {
        let flag = format!("--filter-prefix={wrong}");
        let refused = run(&["keyspace", "create", "docs", &flag]);
        assert_eq!(refused.status.code(), Some(2), "{wrong}: {refused:?}");
    }
    let created = expect_stdout(&["keyspace", "create", "docs", "--filter-prefix", "8"]);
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
    expect_stdout(&["checkpoint", "with"]);
    let with = read_prefix_lengths(&dir.path().join("checkpoints/with"));
    assert_eq!(with, BTreeSet::from([PARTITION_BYTES + 8]));
    let all: Vec<String> = (0..80).map(|n| String::from_utf8(make_key(n)).unwrap()).collect();
    let list_keys = |prefix: &str| -> Vec<String> {
        let keys = expect_stdout(&["ls", "--keyspace", "docs", prefix]);
        let mut keys: Vec<String> = keys.lines().map(str::to_owned).collect();
        keys.sort_unstable();
        keys
    };
    // Prefixes shorter than, equal to and longer than the filter prefix, and one without keys.
    assert_eq!(list_keys("key/"), all);
    assert_eq!(list_keys("key/0000"), all[..10]);
    assert_eq!(list_keys("key/00012"), all[12..13]);
    assert_eq!(list_keys("key/9999"), all[..0]);

    let changed = expect_stdout(&["keyspace", "set", "docs", "--filter-prefix", "5"]);
    assert!(changed.contains("filter_prefix=5"), "{changed}");
    assert!(expect_stdout(&["keyspace", "ls"]).contains("filter_prefix=5"));
    fill(2);
    expect_stdout(&["checkpoint", "other"]);
    let other = read_prefix_lengths(&dir.path().join("checkpoints/other"));
    assert!(other.contains(&(PARTITION_BYTES + 5)), "no SSTable has the new length: {other:?}");
    assert_eq!(list_keys("key/0000"), all[..10]);
    assert!(
        !expect_stdout(&["keyspace", "set", "docs", "--filter-prefix="]).contains("filter_prefix")
    );
    assert_eq!(list_keys("key/0000"), all[..10]);
}
