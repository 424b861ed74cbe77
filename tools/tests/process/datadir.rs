//! `coronet datadir` on the data directories of real servers: contents of the small files, and
//! reports of damaged, truncated, empty, zeroed, newer, foreign, missing and unknown files.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use coronet_lsm::{Engine, Options, SyncMode, WriteBatch};
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::files::copy_tree;
use crate::start_node_with;
use crate::support::{Server, build_command, expect_success, find_free_addresses, run_coronet};

const METADATA_FILES: [&str; 3] = ["node", "clean_shutdown", "cluster"];
const UNUSED_ADDR: &str = "127.0.0.1:1";

/// Checks the exit code. Returns standard output and standard error.
#[track_caller]
fn run_datadir(verb: &str, paths: &[&Path], code: i32) -> (String, String) {
    let output = build_command(UNUSED_ADDR, &["datadir", verb]).args(paths).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{verb} {paths:?}: {output:?}");
    decode_output(&output)
}

fn run_datadir_json(verb: &str, path: &Path) -> Vec<Value> {
    let output = run_coronet(UNUSED_ADDR, &["datadir", verb, "--json", path.to_str().unwrap()]);
    assert!(output.stderr.is_empty(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn decode_output(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (text(&output.stdout), text(&output.stderr))
}

/// Writes 5 MiB, five times the size of a memtable, to create SSTables.
fn fill_node(server: &Server) {
    let bench = ["bench", "--keys", "80", "--value-size", "65536", "--load-only", "--quiet"];
    expect_success(&server.addr, &bench);
}

/// Creates a data directory with all kinds of files: the node is first standalone, then a cluster
/// of one, and makes a checkpoint.
fn create_data_dir() -> (TempDir, PathBuf) {
    let scratch = tempfile::tempdir().unwrap();
    let dir = &scratch.path().join("data");
    let small = ("CORONET_MEMORY_MEMTABLE", "1 MiB");
    let server = Server::start_with(dir, &[small]);
    expect_success(&server.addr, &["keyspace", "create", "docs", "--ttl", "300d"]);
    fill_node(&server);
    assert!(server.stop().success());
    let [peers] = find_free_addresses::<1>();
    let member = [
        small,
        ("CORONET_LISTEN_PEERS", peers.as_str()),
        ("CORONET_CLUSTER_INITIAL_NODES", peers.as_str()),
        ("CORONET_CLUSTER_REPLICAS", "1"),
        ("CORONET_CLUSTER_RACK", "attic"),
    ];
    let server = Server::start_with(dir, &member);
    // Wait until the node has bootstrapped its cluster and stored its view.
    wait_until("the cluster is bootstrapped", || {
        can_write(&server) && dir.join("cluster").exists()
    });
    expect_success(&server.addr, &["checkpoint", "copy"]);

    // Files that a running node changes would appear damaged.
    let (out, err) = run_datadir("verify", &[dir], 1);
    assert_eq!(out, "", "{err}");
    assert!(err.contains("in use by a node"), "{err}");
    assert!(err.contains("coronet checkpoint"), "{err}");
    run_datadir("verify", &[&dir.join("checkpoints/copy")], 0);
    assert!(server.stop().success());
    record_clean_shutdown(dir);
    (scratch, dir.clone())
}

/// Adds the file that only a node at cluster version 1 leaves.
fn record_clean_shutdown(dir: &Path) {
    let incarnation = &fs::read(dir.join("node")).unwrap()[32..40];
    let mut page = [b"CORONETE\x01\0\0\0\0\0\0\0", incarnation, &1_u64.to_le_bytes()].concat();
    page.extend(crc32c::crc32c(&page).to_le_bytes());
    page.resize(4096, 0);
    fs::write(dir.join("clean_shutdown"), page).unwrap();
}

fn can_write(server: &Server) -> bool {
    run_coronet(&server.addr, &["put", "from", "the cluster"]).status.success()
}

fn find_manifest(core: &Path) -> PathBuf {
    let paths = fs::read_dir(core).unwrap().map(|entry| entry.unwrap().path());
    let found: Vec<_> =
        paths.filter(|path| path.to_string_lossy().contains("/MANIFEST-")).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    found[0].clone()
}

/// Returns the SSTables that the manifests list. An interrupted compaction may have left others.
fn find_live_tables(dir: &Path) -> Vec<PathBuf> {
    let lines = run_datadir_json("verify", dir);
    let live = lines.iter().filter(|line| line["state"] == "ok");
    let paths = live.filter_map(|line| line["file"].as_str()).map(PathBuf::from);
    paths.filter(|path| path.extension().is_some_and(|end| end == "sst")).collect()
}

#[test]
fn dump_and_verify_accept_an_intact_data_directory() {
    let (scratch, dir) = create_data_dir();
    let small = METADATA_FILES.map(|name| dir.join(name));
    let (text, err) = run_datadir("dump", &small.each_ref().map(PathBuf::as_path), 0);
    assert_eq!(err, "");
    for words in [
        "node: identity of a data directory, format 3",
        "generation 1: the engines are in gen-000001",
        "clean_shutdown: clean shutdown record, format 1",
        " UTC (",
        "cluster: cluster state, format 6",
        "rack \"attic\"",
        "  keyspace docs (",
        "ttl=300d",
        "  placement of epoch ",
        "    partition 0: ",
    ] {
        assert!(text.contains(words), "{words:?} is not in:\n{text}");
    }
    let [identity, shutdown, view] = small.each_ref().map(|path| run_datadir_json("dump", path));
    assert_eq!(
        identity[0]["incarnation"], shutdown[0]["incarnation"],
        "the clean shutdown record has the node's incarnation"
    );
    assert_eq!(identity[0]["node"], view[0]["seen_by"]);
    let member = view.iter().find(|item| !item["member"].is_null()).unwrap();
    assert_eq!(member["member"], identity[0]["node"]);
    assert_eq!(member["status"], "up");
    let partitions = view.iter().filter(|item| !item["partition"].is_null()).count();
    assert_eq!(identity[0]["partitions"], partitions);
    assert!(view.iter().any(|item| item["keyspace"] == "docs"), "{view:?}");

    let (text, err) = run_datadir("verify", &[&dir], 0);
    assert_eq!(err, "", "{text}");
    let tables = find_live_tables(&dir).len();
    assert!(tables > 1, "node and checkpoint have {tables} SSTables, expected at least 2");
    assert_eq!(text.matches("ok, SSTable of ").count(), tables, "{text}");
    let last = text.lines().last().unwrap();
    assert!(last.starts_with(&format!("{}: ok: ", dir.display())), "{last}");
    assert!(last.ends_with("0 damaged, 0 missing, 0 unknown"), "{last}");
    let lines = run_datadir_json("verify", &dir);
    let totals = &lines.last().unwrap()["totals"];
    assert_eq!(totals["files"], lines.len() - 1);
    assert_eq!(totals["damaged"], 0);
    assert_eq!(lines.last().unwrap()["ok"], true);
    // `verify` accepts the directory of a single engine together with the data directory.
    let engine = dir.join("gen-000001/core-000");
    run_datadir("verify", &[&engine, &dir], 0);
    run_datadir("verify", &[&scratch.path().join("nowhere")], 8);
}

/// A description, a modification of a file, and the text that its finding must contain.
type Change = (&'static str, fn(&mut Vec<u8>), &'static str);

#[test]
fn every_kind_of_damage_is_reported_with_file_and_offset() {
    let (_scratch, dir) = create_data_dir();
    let changes: [Change; 6] = [
        ("cut", |bytes| bytes.truncate(bytes.len() - 1), "is truncated"),
        ("flip", |bytes| bytes[20] ^= 1, "fails its checksum"),
        ("empty", |bytes| bytes.clear(), "is empty"),
        ("zeros", |bytes| bytes.fill(0), "contains only zeros"),
        ("foreign", |bytes| bytes[..4].copy_from_slice(b"%PDF"), "of Coronet"),
        ("flip in the magic", |bytes| bytes[7] ^= 1, "of Coronet"),
    ];
    for name in METADATA_FILES {
        let path = dir.join(name);
        let intact = fs::read(&path).unwrap();
        let newer = |bytes: &mut Vec<u8>| bytes[8] = 9;
        let newer: Change = ("newer", newer, "has format version 9");
        let is_versioned = matches!(name, "node" | "clean_shutdown");
        for (what, change, words) in changes.into_iter().chain(is_versioned.then_some(newer)) {
            let mut bytes = intact.clone();
            change(&mut bytes);
            fs::write(&path, bytes).unwrap();
            let location = format!("coronet: {} at offset ", path.display());
            for (verb, given) in [("dump", &path), ("verify", &dir)] {
                let (_, err) = run_datadir(verb, &[given], 8);
                let is_reported = err.starts_with(&location) && err.contains(words);
                assert!(is_reported, "{verb} {name} {what}: {err}");
                assert_eq!(err.lines().count(), 1, "{verb} {name} {what}: {err}");
            }
            let found = run_datadir_json("dump", &path);
            let text = found[0]["damage"].as_str().unwrap();
            assert!(text.contains(words), "{found:?}");
            assert!(found[0]["offset"].is_u64(), "{found:?}");
        }
        fs::write(&path, intact).unwrap();
    }
    run_datadir("verify", &[&dir], 0);

    let manifest = find_manifest(&dir.join("gen-000001/core-000"));
    let table = find_live_tables(&dir.join("gen-000001/core-000")).remove(0);
    for (path, at) in [(manifest, 4096 + 40), (table, 100)] {
        let intact = fs::read(&path).unwrap();
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        fs::write(&path, bytes).unwrap();
        let (out, err) = run_datadir("verify", &[&dir], 8);
        assert!(err.contains(&format!("{} at offset ", path.display())), "{err}");
        assert!(out.lines().last().unwrap().contains("NOT ok"), "{out}");
        fs::write(&path, intact).unwrap();
    }
}

#[test]
fn missing_unknown_and_unused_files_are_reported() {
    let (scratch, dir) = create_data_dir();
    let core = dir.join("gen-000001/core-000");
    let table = find_live_tables(&core).remove(0);
    let expect_finding = |path: &Path, words: &str| {
        let (_, err) = run_datadir("verify", &[&dir], 8);
        let line = format!("coronet: {}: {words}", path.display());
        assert!(err.lines().any(|found| found.starts_with(&line)), "{line} is not in: {err}");
    };
    let moved = scratch.path().join("aside");
    let expect_missing = |path: &Path, words: &str| {
        fs::rename(path, &moved).unwrap();
        expect_finding(path, words);
        fs::rename(&moved, path).unwrap();
    };
    expect_missing(&table, "is missing, but listed in the manifest");
    expect_missing(&core, "is missing: the engine of a data core");
    expect_missing(&dir.join("gen-000001"), "is missing: the engines");
    expect_missing(&dir.join("node"), "is missing");
    expect_missing(&dir.join("checkpoints/copy/node"), "is missing");
    let manifest = find_manifest(&core);
    fs::rename(&manifest, &moved).unwrap();
    expect_finding(&core, "has no manifest");
    fs::rename(&moved, &manifest).unwrap();
    for path in [dir.join("notes.txt"), core.join("000001.sst.bak"), dir.join("gen-000001/x")] {
        fs::write(&path, "?").unwrap();
        expect_finding(&path, "is not a file of Coronet");
        fs::remove_file(&path).unwrap();
    }
    // `verify` detects an SSTable that is stored under the name of another one.
    let tables = find_live_tables(&core);
    if let [first, second, ..] = &tables[..] {
        let intact = fs::read(first).unwrap();
        fs::copy(second, first).unwrap();
        let (_, err) = run_datadir("verify", &[&dir], 8);
        assert!(err.contains("the manifest lists"), "{err}");
        fs::write(first, intact).unwrap();
    }

    // Leftovers of a crash, which the next start removes, are not damage.
    let count_unused =
        || run_datadir_json("verify", &dir).last().unwrap()["totals"]["unused"].as_u64().unwrap();
    let before = count_unused();
    fs::write(core.join("999999.sst"), "begun").unwrap();
    fs::write(core.join("MANIFEST-999999"), "").unwrap();
    fs::write(core.join("999999.wal"), [0; 4096]).unwrap();
    fs::write(core.join("000001.sst.damaged"), "kept").unwrap();
    fs::write(dir.join("node.new"), "").unwrap();
    fs::create_dir_all(dir.join("gen-000007/core-000")).unwrap();
    let (text, err) = run_datadir("verify", &[&dir], 0);
    assert_eq!(err, "", "{text}");
    assert_eq!(count_unused(), before + 5, "{text}");
    let server = Server::start_with(&dir, &[]);
    assert!(server.stop().success(), "a node starts with these files");
}

#[test]
fn killed_node_leaves_an_intact_data_directory() {
    let (scratch, server) = start_node_with(&[("CORONET_MEMORY_MEMTABLE", "1 MiB")]);
    let dir = scratch.path().join("data");
    fill_node(&server);
    server.kill9();
    run_datadir("verify", &[&dir], 0);
}

#[test]
fn tables_are_not_called_unused_if_the_manifest_is_damaged() {
    let (scratch, server) = start_node_with(&[("CORONET_MEMORY_MEMTABLE", "1 MiB")]);
    let dir = scratch.path().join("data");
    fill_node(&server);
    assert!(server.stop().success());
    let manifest = find_manifest(&dir.join("gen-000001/core-000"));
    let mut bytes = fs::read(&manifest).unwrap();
    // The second record; the first has no tables.
    bytes[2 * 4096 + 33] ^= 1;
    fs::write(&manifest, bytes).unwrap();
    let (out, err) = run_datadir("verify", &[&dir], 8);
    assert!(err.contains("manifest record is damaged"), "{err}");
    assert!(out.contains("ok, SSTable of ") && !out.contains("not in the manifest"), "{out}");
}

fn find_old_sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../server/tests/releases/57a38a05").join(name)
}

#[test]
fn files_of_an_older_release_are_not_judged() {
    for (verb, name, words) in [
        ("verify", "node", "version 1, this release reads version 3"),
        ("verify", "node/gen-000002/core-000", "version 7, this release reads version 11"),
        ("dump", "node/node", "version 1, this release reads version 3"),
        ("dump", "node/keyspaces", "has the keyspaces of"),
        ("dump", "cluster/member-1/cluster", "version 1, this release reads version 6"),
    ] {
        let (out, err) = run_datadir(verb, &[&find_old_sample(name)], 8);
        assert!(err.contains(words) && err.contains("an older release"), "{err}");
        assert_eq!(err.lines().count(), 1, "{err}");
        let totals = "NOT checked in full: 0 files, 0 B: 0 intact, 0 unused, 0 damaged";
        assert!(verb == "dump" || out.contains(totals), "{out}");
    }
}

/// Compares the node with the report of the old release, and resolves siblings with an old context.
fn check_converted_node(server: &Server, report: &str) {
    let get = |keyspace: &str, key: &str| {
        let output = run_coronet(&server.addr, &["--keyspace", keyspace, "get", key, "--json"]);
        serde_json::from_slice::<Value>(&output.stdout).expect("the output of get")
    };
    let report = fs::read_to_string(find_old_sample(report)).unwrap();
    let mut resolved = 0;
    for line in report.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        // The values of the other keyspaces have a short lifetime.
        let Some(keyspace @ ("default" | "packed" | "latest")) = line["in"].as_str() else {
            continue;
        };
        let key = line["key"].as_str().unwrap();
        let list = |siblings: &Value| -> Vec<_> {
            let siblings = siblings.as_array().unwrap().iter();
            siblings.map(|sibling| (sibling["value"].clone(), sibling["hlc"].clone())).collect()
        };
        assert_eq!(list(&get(keyspace, key)["siblings"]), list(&line["get"]["versions"]), "{key}");
        if key == "sst/siblings" {
            let context = format!("--context={}", line["get"]["context"].as_str().unwrap());
            expect_success(&server.addr, &["--keyspace", keyspace, "put", key, "merged", &context]);
            assert_eq!(list(&get(keyspace, key)["siblings"]).len(), 1);
            resolved += 1;
        }
    }
    assert_eq!(resolved, 2);
}

#[test]
fn node_converts_an_old_directory_and_its_checkpoints_accept_old_contexts() {
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().join("data");
    let old_checkpoint = dir.join("checkpoints/old");
    copy_tree(&find_old_sample("node"), &dir);
    copy_tree(&find_old_sample("checkpoint"), &old_checkpoint);
    // The sample has two data cores, this node one.
    let server = Server::start_with(&dir, &[]);
    expect_success(&server.addr, &["checkpoint", "create", "new"]);
    let listed = expect_success(&server.addr, &["checkpoint", "ls", "--json"]);
    let listed = String::from_utf8(listed).unwrap();
    assert_eq!(listed.matches("\"complete\":true").count(), 2, "{listed}");
    check_converted_node(&server, "node.jsonl");
    assert!(server.read_log().contains("2 of 2 data cores done"), "{}", server.read_log());
    assert!(server.stop().success());

    let new_checkpoint = dir.join("checkpoints/new");
    for (checkpoint, report) in
        [(new_checkpoint, "node.jsonl"), (old_checkpoint, "checkpoint.jsonl")]
    {
        let server = Server::start_with(&checkpoint, &[]);
        check_converted_node(&server, report);
        assert!(server.stop().success());
    }
    run_datadir("verify", &[&dir], 0);
    assert_eq!(run_datadir_json("dump", &dir.join("converted"))[0]["from_release"], "57a38a05");
}

/// Writes an engine whose first blob file is named only by a patch in the WAL. Returns that file.
fn create_engine_with_anchor(dir: &Path) -> PathBuf {
    let sim = coronet_sim::Sim::new(0);
    let env = sim.node_env("node");
    let blob = sim.block_on(async {
        let compaction = "leveled(level0=8)".parse().unwrap();
        let options = Options { blob_threshold: 1000, compaction, ..Options::tiny() };
        let engine = Engine::open(env.clone(), dir, options).await.unwrap();
        let write = |key: u8, len: usize| {
            let mut batch = WriteBatch::new();
            batch.mark_revisions();
            batch.put(
                &[key],
                &Vec::from_iter((0..len).map(|n| crc32c::crc32c(n.to_string().as_bytes()) as u8)),
            );
            engine.write(&batch, SyncMode::Durable).unwrap()
        };
        for entries in [[(1, 2000), (2, 16_000)], [(0, 0), (2, 0)]] {
            for (key, len) in entries {
                write(key, len).await.unwrap();
            }
            engine.flush().await.unwrap();
        }
        let mut files = env.disk().files().into_iter();
        engine.get(&[1]).await.unwrap();
        write(1, 2001).await.unwrap();
        engine.set_policy("leveled(level0=2)".parse().unwrap()).await.unwrap();
        engine.compact().await.unwrap();
        engine.close().await.unwrap();
        files.find(|path| path.extension().is_some_and(|end| end == "blob")).unwrap()
    });
    for path in env.disk().files() {
        fs::write(&path, env.disk().read_raw(&path).unwrap()).unwrap();
    }
    blob
}

#[test]
fn blob_file_that_only_the_wal_needs_is_verified() {
    let dir = tempfile::tempdir().unwrap();
    let blob = create_engine_with_anchor(dir.path());
    let lines = run_datadir_json("verify", dir.path());
    let line = lines.iter().find(|line| line["file"] == blob.to_str().unwrap()).unwrap();
    assert_eq!(line["state"], "ok");
    let segments =
        lines.iter().filter_map(|line| line["file"].as_str()).filter(|it| it.ends_with(".wal"));
    let dump =
        run_coronet(UNUSED_ADDR, &Vec::from_iter(["wal", "dump"].into_iter().chain(segments)));
    assert!(decode_output(&dump).0.contains(blob.file_name().unwrap().to_str().unwrap()));
    fs::remove_file(blob).unwrap();
    let output = run_coronet(UNUSED_ADDR, &["datadir", "verify", dir.path().to_str().unwrap()]);
    let (out, err) = decode_output(&output);
    assert!(!output.status.success() && (out + &err).contains("needed by the WAL"), "{output:?}");
}
