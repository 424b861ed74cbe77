//! A repository in a directory: sharing, removal, damage, encryption and the lock.

use std::fs;
use std::path::{Path, PathBuf};

use super::{
    SAMPLE_KEYS, connect, start_line, start_with_repository, wait_for_tables, write_samples,
};
use crate::cluster::wait_until;
use crate::{expect_failure, press_ctrl_c, run_json, run_line, start_node};

fn list_chunks(repository: &str) -> Vec<PathBuf> {
    let list = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    list(Path::new(repository).join("chunks")).flat_map(list).collect()
}

#[test]
fn backups_share_tables_and_survive_the_removal_of_others() {
    let settings = [("CORONET_MEMORY_MEMTABLE", "1 MiB")];
    let (_scratch, node, repository) = start_with_repository(&settings);
    let addr = &node.addr;
    // A compaction between two backups could rewrite all files.
    connect(addr).alter_keyspace("default", &[("compaction", "fifo(max=1GiB)")]).unwrap();
    write_samples(&connect(addr));
    wait_for_tables(addr);
    run_line(addr, &format!("backup create {repository} first"));
    expect_failure(addr, &format!("backup create {repository} first"), 2, "exists");
    run_line(addr, "put later 1");
    let second = run_json(addr, &format!("backup create {repository} second"));
    let skipped = second["total_bytes"].as_u64().unwrap() - second["read_bytes"].as_u64().unwrap();
    assert!(skipped > 500_000, "{second}");

    let chunks = list_chunks(&repository).len();
    run_line(addr, &format!("backup rm {repository} --keep 1"));
    assert!(list_chunks(&repository).len() < chunks);
    assert_eq!(run_json(addr, &format!("backup ls {repository}"))["name"], "second");
    let verify = format!("backup verify {repository} --memory 1");
    assert!(run_line(addr, &verify).contains(&format!(" {} keys", SAMPLE_KEYS + 1)));

    for chunk in list_chunks(&repository) {
        let intact = fs::read(&chunk).unwrap();
        fs::write(&chunk, &intact[1..]).unwrap();
        expect_failure(addr, &verify, 8, chunk.file_name().unwrap().to_str().unwrap());
        fs::write(&chunk, intact).unwrap();
    }
    for chunk in list_chunks(&repository) {
        if chunk.metadata().unwrap().len() > 500_000 {
            fs::remove_file(chunk).unwrap();
        }
    }
    expect_failure(addr, &verify, 8, "is missing");
    run_line(addr, &format!("backup create {repository} third"));
    run_line(addr, &verify);
    let full = run_json(addr, &format!("backup create {repository} full --full"));
    assert_eq!(full["read_bytes"], full["total_bytes"]);
}

fn has_plain_text(repository: &str, text: &str) -> bool {
    let mut chunks = list_chunks(repository).into_iter().map(fs::read);
    chunks.any(|chunk| String::from_utf8_lossy(&chunk.unwrap()).contains(text))
}

#[test]
fn encrypted_repository_has_no_plain_text_and_needs_its_key() {
    let (scratch, node) = start_node();
    let dir = scratch.path().display();
    fs::write(scratch.path().join("key"), [1; 32]).unwrap();
    fs::write(scratch.path().join("other"), [2; 32]).unwrap();
    run_line(&node.addr, "put name confidential");
    run_line(&node.addr, &format!("backup create {dir}/plain"));
    run_line(&node.addr, &format!("backup create {dir}/sealed --key-file {dir}/key"));
    assert!(has_plain_text(&format!("{dir}/plain"), "confidential"));
    assert!(!has_plain_text(&format!("{dir}/sealed"), "confidential"));
    run_line(&node.addr, &format!("backup verify {dir}/sealed --key-file {dir}/key"));
    for (arguments, code, message) in [
        (format!("{dir}/sealed"), 7, "is encrypted"),
        (format!("{dir}/sealed --key-file {dir}/other"), 7, "is encrypted"),
        (format!("{dir}/plain --key-file {dir}/key"), 2, "not encrypted"),
        (format!("{dir}"), 2, "has other files"),
    ] {
        expect_failure(&node.addr, &format!("backup create {arguments}"), code, message);
    }
}

#[test]
fn slow_backup_holds_lock_and_checkpoint_until_it_is_interrupted() {
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    let line = format!("backup create {repository} --rate 4");
    let mut slow = start_line(addr, &line);
    let list_checkpoints = || run_line(addr, "checkpoint ls --json");
    wait_until("the checkpoint exists", || list_checkpoints().contains("true"));
    let remove = format!("backup rm {repository} --keep 1");
    expect_failure(addr, &remove, 5, "another command");
    press_ctrl_c(&slow.0);
    assert_eq!(slow.0.wait().unwrap().code(), Some(130));
    assert_eq!(list_checkpoints(), "");
    assert_eq!(run_line(addr, &format!("backup ls {repository} --json")), "");
    run_line(addr, &remove);
}
