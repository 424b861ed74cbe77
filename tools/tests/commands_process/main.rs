//! The benchmark and the conveniences of the command line, against real nodes.
#![allow(clippy::unwrap_used, clippy::expect_used)] // helpers of tests

#[path = "../support/cluster.rs"]
mod cluster;
#[path = "../support/proxies.rs"]
mod proxies;
#[path = "../support/mod.rs"]
mod support;

mod bench;

use std::process::Child;

use rustix::process::{Pid, Signal, kill_process};
use support::Server;

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns the output of a command that must succeed.
fn ok(addr: &str, line: &str) -> String {
    String::from_utf8(support::run_ok(addr, &words(line))).unwrap()
}

fn start_node() -> (tempfile::TempDir, Server) {
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start(&scratch.path().join("data"));
    (scratch, server)
}

fn press_ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}
