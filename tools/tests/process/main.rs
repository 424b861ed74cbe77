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
mod broken_disk;
mod cli;
mod clusters;
mod commands;
mod conditional;
mod data_types;
mod datadir;
mod examples;
mod feed;
mod files;
mod fleet;
mod founding;
mod full_disk;
mod identity;
mod inputs;
mod keyspaces;
mod kill9;
mod lab;
mod loop_disk;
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

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output};

use coronet_net::report::NodeStatus;
use rustix::process::{Pid, Signal, kill_process};
use support::Server;
use tempfile::TempDir;

fn split_words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command that may fail.
fn try_line(addr: &str, line: &str) -> Output {
    support::run_coronet(addr, &split_words(line))
}

/// Returns the output of a command that may fail.
fn read_stdout(addr: &str, line: &str) -> String {
    String::from_utf8(try_line(addr, line).stdout).unwrap()
}

fn wait_for_success(what: &str, addr: &str, line: &str) {
    cluster::wait_until(what, || try_line(addr, line).status.success());
}

/// Repeats a command until its output contains `text`.
fn wait_for_stdout(what: &str, addr: &str, line: &str, text: &str) {
    cluster::wait_until(what, || read_stdout(addr, line).contains(text));
}

/// Returns the output of a command that must succeed.
fn run_line(addr: &str, line: &str) -> String {
    String::from_utf8(support::expect_success(addr, &split_words(line))).unwrap()
}

/// Checks the exit code of a command and a part of its message.
fn expect_failure(addr: &str, line: &str, code: i32, message: &str) {
    let output = try_line(addr, line);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{line}: {output:?}");
}

fn expect_warning(addr: &str, line: &str, message: &str) {
    expect_failure(addr, line, 0, message);
}

fn start_node() -> (TempDir, Server) {
    start_node_with(&[])
}

/// The node's directory is `data` in the returned one.
fn start_node_with(settings: &[(&str, &str)]) -> (TempDir, Server) {
    let scratch = tempfile::tempdir().unwrap();
    let server = Server::start_with(&scratch.path().join("data"), settings);
    (scratch, server)
}

/// Also returns the free address that the setting `listen` got.
fn start_listening_node(listen: &str) -> (TempDir, Server, String) {
    let [address] = support::find_free_addresses();
    let (scratch, server) = start_node_with(&[(listen, &address)]);
    (scratch, server, address)
}

fn press_ctrl_c(child: &Child) {
    kill_process(Pid::from_child(child), Signal::INT).unwrap();
}

fn run_json(addr: &str, line: &str) -> serde_json::Value {
    serde_json::from_str(&run_line(addr, &format!("{line} --json"))).unwrap()
}

/// Checks the exit code of a command and a part of its message. Returns its standard output.
#[track_caller]
fn expect_exit(command: &mut Command, code: i32, message: &str) -> String {
    let output = command.output().unwrap();
    let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
    assert!(output.status.code() == Some(code) && has_message, "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns all that arrives until the node closes the connection.
fn exchange_text(address: &str, request: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn make_key(n: u32) -> Vec<u8> {
    format!("key/{n:05}").into_bytes()
}

#[track_caller]
fn assert_contains_all(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

/// Checks that the node has each file of `tree` that `coronet load` has recorded in `journal`.
fn verify_journal(server: &Server, tree: &Path, prefix: &str, journal: &Path) {
    let arguments = ["verify", "--quiet", "--prefix", prefix, "--acked"];
    expect_exit(support::build_command(&server.addr, &arguments).arg(journal).arg(tree), 0, "");
}

fn fetch_status(addr: &str) -> NodeStatus {
    serde_json::from_slice(&support::expect_success(addr, &["top", "--json"])).expect("a status")
}
