//! Tests that run `coronet` and `coronetd` as processes. A filter selects a file: `cargo test
//! --workspace --test process kill9::`.
#![allow(clippy::unwrap_used, clippy::expect_used)] // helpers of tests

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../../../server/tests/prerequisite/mod.rs"]
mod prerequisite;
#[path = "../support/proxies.rs"]
mod proxies;
#[path = "../support/mod.rs"]
mod support;

mod admin;
mod amplification;
mod availability;
mod backup;
mod bench;
mod bench_hosts;
mod cli;
mod clusters;
mod commands;
mod conditional;
mod data_types;
mod datadir;
mod examples;
mod feed;
mod fleet;
mod full_disk;
mod identity;
mod inputs;
mod keyspaces;
mod kill9;
mod lab;
mod machine;
mod membership;
mod network_cut;
mod openapi;
mod operations;
mod ordering;
mod prove;
mod records;
mod regions;
mod removal;
mod repair;
mod restarts;
mod security;
mod siblings;
mod simulator;
mod training;
mod truncate;
mod upgrade;
mod verbs;
mod voters;

use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};
use support::Server;

fn split_words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the output of a command that must succeed.
fn run_line(addr: &str, line: &str) -> String {
    String::from_utf8(support::expect_success(addr, &split_words(line))).unwrap()
}

/// Checks the exit code of a command and a part of its message.
fn expect_failure(addr: &str, line: &str, code: i32, message: &str) {
    let output = support::run_coronet(addr, &split_words(line));
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{line}: {output:?}");
}

fn expect_warning(addr: &str, line: &str, message: &str) {
    expect_failure(addr, line, 0, message);
}

fn start_node() -> (tempfile::TempDir, Server) {
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start(&scratch.path().join("data"));
    (scratch, server)
}

fn press_ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}
