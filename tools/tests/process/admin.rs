//! Administrative commands: checkpoints, scrub and quarantine.

use std::fs;
use std::path::Path;

use crate::files::{find_files, flip_bit};
use crate::support::{Server, expect_success, run_coronet};
use crate::{expect_failure, run_json, start_node_with, support, try_line};

/// With memtables of 1 MiB, the 19 MiB of a test create SSTables.
const SETTINGS: [(&str, &str); 1] = [("CORONET_MEMORY_MEMTABLE", "1 MiB")];

fn read_counter(addr: &str, name: &str) -> u64 {
    run_json(addr, "stats")[name].as_u64().unwrap_or_else(|| panic!("no counter {name}"))
}

fn load_files(addr: &str, scratch: &Path, count: usize, bytes: usize) {
    let tree = scratch.join("tree");
    fs::create_dir_all(&tree).unwrap();
    for n in 0..count {
        let value: Vec<u8> = (0..bytes).map(|at| (at * 31 + n * 7) as u8).collect();
        fs::write(tree.join(format!("{n:04}")), value).unwrap();
    }
    expect_success(addr, &["load", "--quiet", tree.to_str().unwrap()]);
}

fn has_all_files(addr: &str, scratch: &Path) -> bool {
    let tree = scratch.join("tree");
    run_coronet(addr, &["verify", "--quiet", tree.to_str().unwrap()]).status.success()
}

fn is_busy(addr: &str) -> bool {
    let names =
        ["engine.immutable_memtables", "engine.compaction_debt_bytes", "engine.obsolete_files"];
    names.iter().any(|name| read_counter(addr, name) > 0)
}

/// Waits until flushes and compactions are finished.
fn wait_until_idle(addr: &str) {
    // Require three idle polls in a row, because a compaction may start shortly after a flush.
    let mut idle_polls = 0;
    for _ in 0..1000 {
        idle_polls = if is_busy(addr) { 0 } else { idle_polls + 1 };
        if idle_polls == 3 {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    panic!("flushes and compactions did not finish within 100 s");
}

#[test]
fn checkpoint_is_consistent_and_can_be_restored() {
    let (scratch, server) = start_node_with(&SETTINGS);
    let dir = scratch.path().join("data");
    let addr = &server.addr;
    // 19 MiB fill about 19 memtables.
    load_files(addr, scratch.path(), 300, 64 << 10);
    expect_success(addr, &["keyspace", "create", "carts"]);
    expect_success(addr, &["put", "--keyspace", "carts", "mine", "full"]);
    expect_success(addr, &["checkpoint", "before"]);
    expect_success(addr, &["put", "later", "not in it"]);
    // The reply to the first request may have been lost.
    expect_failure(addr, "checkpoint before", 2, "it is complete");
    expect_failure(addr, "checkpoint ../x", 2, "");

    let copy = dir.join("checkpoints/before");
    let tables = find_files(&copy, ".sst");
    assert!(!tables.is_empty(), "no SSTables in the checkpoint");
    for table in &tables {
        expect_success(addr, &["sst", "verify", table.to_str().unwrap()]);
    }
    assert!(server.stop().success());

    // The restored node has the state at the checkpoint and accepts writes.
    let restored = scratch.path().join("restored");
    fs::rename(&copy, &restored).unwrap();
    let server = Server::start_with(&restored, &SETTINGS);
    assert!(has_all_files(&server.addr, scratch.path()));
    assert_eq!(run_coronet(&server.addr, &["get", "later"]).status.code(), Some(3));
    let value = expect_success(&server.addr, &["get", "--keyspace", "carts", "mine"]);
    assert_eq!(value, b"full", "the checkpoint lacks the keyspace");
    expect_success(&server.addr, &["put", "later", "again"]);
    assert!(server.stop().success());

    // The original data directory is unchanged.
    let server = Server::start_with(&dir, &SETTINGS);
    assert_eq!(expect_success(&server.addr, &["get", "later"]), b"not in it");
    assert!(has_all_files(&server.addr, scratch.path()));
}

#[test]
fn server_refuses_incomplete_checkpoint() {
    let (scratch, server) = start_node_with(&SETTINGS);
    let dir = scratch.path().join("data");
    expect_success(&server.addr, &["put", "a", "1"]);
    expect_success(&server.addr, &["checkpoint", "half"]);
    let copy = dir.join("checkpoints/half");
    fs::remove_file(copy.join("node")).unwrap();
    let repeated = run_coronet(&server.addr, &["checkpoint", "half"]);
    let stderr = String::from_utf8_lossy(&repeated.stderr).into_owned();
    assert!(!repeated.status.success(), "{stderr}");
    assert!(stderr.contains("it is incomplete"), "{stderr}");
    assert!(server.stop().success());
    let refused = std::process::Command::new(support::locate_coronetd())
        .args(["dev", "--data-dir"])
        .arg(&copy)
        .output()
        .unwrap();
    assert!(!refused.status.success());
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(stderr.contains("identity file"), "{stderr}");
}

#[test]
fn scrub_finds_damage_and_loss_can_be_accepted() {
    let (scratch, server) = start_node_with(&SETTINGS);
    let dir = scratch.path().join("data");
    let addr = &server.addr;
    load_files(addr, scratch.path(), 300, 64 << 10);
    assert_eq!(run_coronet(addr, &["scrub"]).status.code(), Some(2), "scrub needs an option");
    expect_success(addr, &["scrub", "--rate", "0"]);
    let off = run_coronet(addr, &["scrub", "--now"]);
    assert!(String::from_utf8_lossy(&off.stderr).contains("the scrub is off"), "{off:?}");
    assert_eq!(read_counter(addr, "engine.scrub_passes"), 0);

    expect_success(addr, &["scrub", "--rate", "1GiB/s", "--now", "--wait"]);
    assert!(read_counter(addr, "engine.scrub_passes") >= 1);
    assert!(read_counter(addr, "engine.scrub_bytes") > 0);
    assert_eq!(read_counter(addr, "engine.quarantined_ranges"), 0);

    wait_until_idle(addr);
    // Flip a bit in the middle of the newest blob file.
    let blobs = find_files(&dir, ".blob").into_iter().max().unwrap();
    flip_bit(&blobs, blobs.metadata().unwrap().len() / 2, 6);
    expect_failure(addr, "scrub --now --wait", 8, "");
    assert!(read_counter(addr, "engine.quarantined_ranges") > 0);
    assert!(!has_all_files(addr, scratch.path()), "a quarantined key was read without an error");

    assert_eq!(try_line(addr, "accept-loss").status.code(), Some(2), "accept-loss needs --yes");
    expect_success(addr, &["accept-loss", "--yes"]);
    assert_eq!(read_counter(addr, "engine.quarantined_ranges"), 0);
    // Writing the keys again restores them.
    load_files(addr, scratch.path(), 300, 64 << 10);
    assert!(has_all_files(addr, scratch.path()));
    assert!(server.stop().success());
}
