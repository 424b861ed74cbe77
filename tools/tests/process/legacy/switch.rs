//! `--compat` and `CORONET_COMPAT`.

use crate::support::{Server, build_command, find_free_addresses};
use crate::{expect_failure, run_line, start_node};

fn run_as_old(addr: &str, line: &str) -> String {
    run_line(addr, &format!("{line} --compat 57a38a05"))
}

#[test]
fn switch_restores_put_and_ls() {
    let (_scratch, node) = start_node();
    let addr = &node.addr;
    run_as_old(addr, "put k -");
    assert_eq!(run_line(addr, "get k"), "-");
    expect_failure(addr, "put k --compat 4d45d51d", 2, "no value");
    expect_failure(addr, "put k v --compat old", 2, "57a38a05");
    let put = build_command(addr, &["put", "k"]).env("CORONET_COMPAT", "57a38a05").status();
    assert!(put.unwrap().success());
    assert_eq!(run_line(addr, "get k"), "");

    run_line(addr, "put a\tb v");
    expect_failure(addr, "ls a", 8, "control characters");
    assert_eq!(run_as_old(addr, "ls a"), "a\tb\n");
}

#[test]
fn switch_makes_a_subcommand_of_checkpoint_a_name() {
    let (scratch, node) = start_node();
    for name in ["ls", "list", "create", "rm", "remove", "delete", "help"] {
        let dir = scratch.path().join("data/checkpoints").join(name);
        assert!(run_as_old(&node.addr, &format!("checkpoint {name} --json")).starts_with('{'));
        assert!(dir.exists() && run_line(&node.addr, "checkpoint ls").contains(name), "{name}");
        run_as_old(&node.addr, &format!("checkpoint rm {name}"));
        assert!(!dir.exists(), "{name}");
    }
}

#[test]
fn switch_restores_old_words_and_the_exit_code_of_bench() {
    let (scratch, node) = start_node();
    let addr = node.addr.clone();
    let bench = "bench --requests 5 --connections 1 --r 2 --read-percent 100";
    expect_failure(&addr, bench, 5, "");
    run_as_old(&addr, bench);
    let check = |line: &str, old: &str| {
        assert!(run_as_old(&addr, line).contains(old) && !run_line(&addr, line).contains(old));
    };
    check("stats --all", "engine.log_bytes");
    node.stop();
    // Only a node at cluster version 1 leaves this file.
    let record = "../server/tests/releases/4d45d51d/stored/member-1/clean_shutdown";
    std::fs::copy(record, scratch.path().join("data/clean_shutdown")).unwrap();
    for (file, kind) in [
        ("node", "identity of a data folder"),
        ("clean_shutdown", "mark of a clean end"),
        ("cluster", "view of the cluster"),
    ] {
        check(&format!("datadir dump --json {}/data/{file}", scratch.path().display()), kind);
    }
}

#[test]
fn switch_lets_status_succeed_while_initial_nodes_are_missing() {
    let scratch = tempfile::tempdir().unwrap();
    let peers = find_free_addresses::<2>();
    let all = peers.join(",");
    let settings =
        [("CORONET_LISTEN_PEERS", peers[0].as_str()), ("CORONET_CLUSTER_INITIAL_NODES", &all)];
    let node = Server::start_with(&scratch.path().join("data"), &settings);
    expect_failure(&node.addr, "status", 5, "");
    run_as_old(&node.addr, "status");
}
