//! A full disk: writes fail with a clear error, reads continue, acknowledged writes survive, and
//! writes resume when space is freed. The data directory is on a small ext4 image on a loop device;
//! mounting it needs root, otherwise the test fails in CI and is skipped elsewhere.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use crate::loop_disk::{DISK_BYTES, Disk, run_command};
use crate::support::{Random, Server, build_command, expect_success, run_coronet};
use crate::verify_journal;

/// Size of a file that is deleted to free space.
const BALLAST_BYTES: u64 = 384 << 20;

fn load_tree(server: &Server, tree: &Path, prefix: &str, journal: &Path) -> Output {
    let arguments = ["load", "--quiet", "--in-flight", "8", "--prefix", prefix, "--acked"];
    build_command(&server.addr, &arguments).arg(journal).arg(tree).output().unwrap()
}

/// Loads the tree under new prefixes until a load fails. Returns the prefixes with their journals,
/// and the output of the failed load.
fn fill_disk(server: &Server, tree: &Path, scratch: &Path) -> (Vec<(String, PathBuf)>, Output) {
    let mut journals = Vec::new();
    for round in 0..200 {
        let prefix = format!("fill{round}/");
        let journal = scratch.join(format!("acked{round}"));
        let output = load_tree(server, tree, &prefix, &journal);
        journals.push((prefix, journal));
        if !output.status.success() {
            return (journals, output);
        }
    }
    panic!("200 rounds did not fill the disk of {DISK_BYTES} bytes: lower DISK_BYTES");
}

#[test]
#[ignore = "puts real nodes under a heavy load"]
fn full_disk_refuses_writes_and_recovers() {
    let mounted =
        Disk::mount().inspect_err(|reason| _ = crate::prerequisite::require(false, reason));
    let Ok(disk) = mounted else { return };
    let scratch = tempfile::tempdir().unwrap();
    let tree = scratch.path().join("tree");
    fs::create_dir(&tree).unwrap();
    let mut random = Random(11);
    for number in 0..64 {
        fs::write(tree.join(format!("{number}")), random.draw_bytes(256 << 10)).unwrap();
    }
    let ballast = disk.path().join("ballast");
    run_command(Command::new("fallocate").args(["-l", &BALLAST_BYTES.to_string()]).arg(&ballast))
        .unwrap();

    let data = disk.path().join("data");
    let default_reserve = ("CORONET_WRITE_WAL_SEGMENT", "32 MiB");
    let mut server =
        Server::start_with(&data, &[("CORONET_MEMORY_MEMTABLE", "4 MiB"), default_reserve]);
    let (journals, refused) = fill_disk(&server, &tree, scratch.path());
    let message = String::from_utf8_lossy(&refused.stderr).to_lowercase();
    assert!(message.contains("full") || message.contains("space"), "unclear error: {message}");
    assert_eq!(refused.status.code(), Some(5), "{message}");
    assert!(server.is_running(), "the server ended:\n{}", server.read_log());

    // Reads continue and return all acknowledged writes.
    for (prefix, journal) in journals.iter().filter(|it| fs::metadata(&it.1).unwrap().len() > 0) {
        verify_journal(&server, &tree, prefix, journal);
    }

    // Writes resume without a restart when space is freed.
    fs::remove_file(&ballast).unwrap();
    let started = Instant::now();
    while !run_coronet(&server.addr, &["put", "after", "space again"]).status.success() {
        assert!(started.elapsed() < Duration::from_secs(60), "writes did not resume within 60 s");
        std::thread::sleep(Duration::from_millis(200));
    }
    let journal = scratch.path().join("acked-after");
    assert!(load_tree(&server, &tree, "after/", &journal).status.success());
    assert!(server.is_running());

    // Recovery after a crash finds all acknowledged writes.
    server.kill9();
    let server = Server::start_with(&data, &[default_reserve]);
    for (prefix, journal) in &journals {
        verify_journal(&server, &tree, prefix, journal);
    }
    verify_journal(&server, &tree, "after/", &journal);
    assert_eq!(expect_success(&server.addr, &["get", "after"]), b"space again");
    assert!(server.stop().success());
}
