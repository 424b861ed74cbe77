//! Backups beside wrong clocks, absent nodes, clutter and full disks.

use std::fs;
use std::process::Command;
use std::time::Duration;

use coronet_net::client::RequestOptions;

use super::{connect, read_catalog, start_with_repository, write_catalog, write_samples};
use crate::cluster::{Cluster, wait_until};
use crate::support::{Background, build_command};
use crate::{expect_exit, expect_failure, run_json, run_line, split_words, start_node_with};

fn wrap_line(wrapper: &[&str], addr: &str, line: &str) -> Command {
    let mut command = Command::new(wrapper[0]);
    command.args(&wrapper[1..]).arg(env!("CARGO_BIN_EXE_coronet")).args(split_words(line));
    command.env("CORONET_ADDR", addr);
    command
}

/// Rewrites a catalog as release 0.1.0 stores it at the time `micros`.
fn redate_backup(repository: &str, name: &str, micros: u64) {
    let mut catalog = read_catalog(repository, name);
    catalog.as_object_mut().unwrap().remove("order");
    catalog["started_micros"] = micros.into();
    write_catalog(repository, name, &catalog);
}

#[test]
fn backup_dated_in_the_future_displaces_no_later_one() {
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    run_line(addr, &format!("backup create {repository} skewed"));
    redate_backup(&repository, "skewed", 1 << 52);
    run_line(addr, &format!("backup create {repository} later"));
    assert!(run_line(addr, &format!("backup verify {repository}")).contains("later"));

    redate_backup(&repository, "later", 1 << 50);
    expect_failure(addr, &format!("restore {repository}"), 2, "skewed is dated");
    expect_failure(addr, &format!("backup rm {repository} --keep 1"), 2, "skewed is dated");
    run_line(addr, &format!("backup rm {repository} skewed"));
    run_line(addr, &format!("backup verify {repository}"));
}

#[test]
fn clock_that_is_ahead_neither_dates_a_backup_nor_expires_its_values() {
    if !crate::prerequisite::require(Command::new("faketime").output().is_ok(), "install faketime")
    {
        return;
    }
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    let day = Duration::from_secs(86_400);
    connect(addr).put_with(b"key", b"value", &RequestOptions::new().ttl(day)).unwrap();
    let run_ahead = |line: String| {
        let mut command = wrap_line(&["faketime", "-f", "+365d"], addr, &line);
        expect_exit(command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1"), 0, "using the cluster time")
    };
    run_ahead(format!("backup create {repository}"));
    let ended = run_json(addr, &format!("backup ls {repository}"))["ended_micros"].as_u64();
    assert!(Duration::from_micros(ended.unwrap()) < std::time::UNIX_EPOCH.elapsed().unwrap() + day);
    run_ahead(format!("restore {repository} --only default --into copy"));
    assert!(connect(addr).keyspace("copy").get(b"key").unwrap().exists());
}

#[test]
fn backup_is_complete_without_a_node_that_never_got_data() {
    let cluster = Cluster::start::<1>(1);
    let addr = &cluster.addresses()[0];
    let (scratch, joiner) = start_node_with(&[("CORONET_CLUSTER_JOIN", addr)]);
    let client = cluster.connect_client(0);
    wait_until("the node has joined", || client.topology().unwrap().unwrap().nodes.len() == 2);
    joiner.kill9();
    let catalog = run_json(addr, &format!("backup create {}/repository", scratch.path().display()));
    assert_eq!(catalog["missing_nodes"], serde_json::json!([]));
}

#[test]
fn backup_reports_a_killed_node_and_goes_on_when_it_is_back() {
    let mut cluster = Cluster::start::<1>(1);
    let addr = &cluster.addresses()[0];
    write_samples(&connect(addr));
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let line = format!("backup create {repository} patient --rate 1MiB/s");
    let backup = Background::start(&mut build_command(addr, &split_words(&line)));
    wait_until("the checkpoint begins", || {
        fs::read_dir(cluster.data_dir(0).join("checkpoints")).is_ok_and(|dir| dir.count() > 0)
    });
    cluster.kill_node(0);
    let exists = || scratch.path().join("backups/patient").exists();
    wait_until("the backup waits", || backup.read_log().contains("trying again") || exists());
    cluster.restart_node(0);
    wait_until("the backup exists", exists);
    let verified = run_line(addr, &format!("backup verify {repository}"));
    assert!(verified.contains(&format!(" {} keys", super::SAMPLE_KEYS)), "{verified}");
}

#[test]
fn repository_among_clutter_is_pruned_without_writing_a_byte() {
    let (_scratch, node, repository) = start_with_repository(&[]);
    let addr = &node.addr;
    for dir in ["", "backups", "locks"].map(|dir| format!("{repository}/{dir}")) {
        fs::create_dir_all(format!("{dir}/lost+found")).unwrap();
        for name in [".DS_Store", "Thumbs.db", "lost+found/inode"] {
            fs::write(format!("{dir}/{name}"), b"clutter").unwrap();
        }
    }
    run_line(addr, &format!("backup create {repository} first"));
    run_line(addr, &format!("backup create {repository} desktop.ini"));
    let without_space = ["sh", "-c", "trap '' XFSZ; ulimit -f 0; exec \"$@\"", "sh"];
    let line = format!("backup rm {repository} --keep 1");
    expect_exit(&mut wrap_line(&without_space, addr, &line), 0, "");
    assert_eq!(run_json(addr, &format!("backup ls {repository}"))["name"], "desktop.ini");
    run_line(addr, &format!("backup verify {repository}"));
}
