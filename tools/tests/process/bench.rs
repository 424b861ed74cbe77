//! `coronet bench`: workloads, saved runs, and runs that lose a node.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use coronet_tools::bench::driver::Op;
use coronet_tools::bench::report::Report;

use crate::cluster::{Cluster, wait_until};
use crate::{press_ctrl_c, run_line, split_words, start_node, support};

const SMALL_BENCH: &str =
    "bench --json --check --keys 1000 --value-size 20 --connections 6 --depth 1";

fn run_bench(addr: &str, options: &str) -> Report {
    serde_json::from_str(&run_line(addr, &format!("{SMALL_BENCH} {options}"))).unwrap()
}

#[test]
fn ycsb_workloads_run_their_operations() {
    let (_scratch, server) = start_node();
    run_bench(&server.addr, "--load-only --durability buffered");
    for (name, ops) in [
        ("a", &[Op::Get, Op::Put][..]),
        ("d", &[Op::Get, Op::Put]),
        ("e", &[Op::Put, Op::Scan]),
        ("f", &[Op::Get, Op::Rmw]),
    ] {
        let report = run_bench(&server.addr, &format!("--workload {name} --requests 200"));
        assert_eq!(report.requests, 200, "{}", report.format_text());
        assert_eq!(report.failed(), 0, "{}", report.format_text());
        assert_eq!(report.ops().map(|(op, _)| op).collect::<Vec<_>>(), ops);
        assert!(report.ops().all(|(_, op)| op.missing < op.count), "{}", report.format_text());
        assert!(report.nodes[0].cpu_percent["0"] > 0.0);
        assert!(report.storage.unwrap().user_bytes > 0);
    }
}

#[test]
fn report_warns_of_a_server_with_debug_assertions() {
    let (_scratch, server) = start_node();
    let text = run_bench(&server.addr, "--requests 10").format_text();
    let warning = format!("the server at {} is not optimized", server.addr);
    assert_eq!(text.contains(&warning), cfg!(debug_assertions), "{text}");
}

#[test]
fn processes_share_fill_and_requests_of_a_workload_file() {
    let (scratch, server) = start_node();
    let file = scratch.path().join("workload.toml");
    let options = format!("--workload {} --durability buffered --requests 100", file.display());
    std::fs::write(&file, "mix.insert = 100").unwrap();
    let report = run_bench(&server.addr, &format!("{options} --load --processes 3"));
    assert_eq!(report.put.unwrap().count, 100);
    assert_eq!(run_line(&server.addr, "ls").lines().count(), 1100);
    std::fs::write(&file, "distribution = 'sequential'\nmix.delete = 100").unwrap();
    run_bench(&server.addr, &options);
    assert_eq!(run_line(&server.addr, "ls").lines().count(), 1000);
}

#[test]
fn saved_rounds_are_compared_and_drawn_by_quorum() {
    let (scratch, server) = start_node();
    let file = scratch.path().join("runs.json");
    let runs = run_line(
        &server.addr,
        &format!("{SMALL_BENCH} --requests 30 --rounds 3 --quorums 1/1,all/all"),
    );
    assert_eq!(runs.lines().count(), 6);
    std::fs::write(&file, runs).unwrap();
    let text = run_line("", &format!("bench compare {0} {0}", file.display()));
    assert!(text.contains("R=all W=all get p99") && text.contains("+0.0 %"), "{text}");
    let verdict = run_line("", &format!("bench compare {0} {0} --json", file.display()));
    assert!(verdict.starts_with(r#"{"verdict":"no difference""#), "{verdict}");
    let page = run_line("", &format!("bench page {}", file.display()));
    assert!(page.contains("Distribution of get") && page.contains("R=1 W=1"));
    assert!(!page.contains("NaN"));
    // W reaches the server, whose refusal ends the run before it starts.
    crate::expect_failure(
        &server.addr,
        &format!("{SMALL_BENCH} --requests 100 --quorums 1/2"),
        5,
        "2",
    );
}

#[test]
fn run_outlives_a_killed_node_and_reports_after_ctrl_c() {
    let mut cluster = Cluster::start::<3>(3);
    let addresses = cluster.addresses();
    let line = format!("{SMALL_BENCH} --seconds 120 --interval 0.2 --processes 2");
    let mut command = support::build_command(&addresses[0], &split_words(&line));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    progress.next().unwrap();
    cluster.kill_node(1);
    progress.find(|line| !line.ends_with("errors 0")).unwrap();
    progress.find(|line| line.contains("put p99") && line.ends_with("errors 0")).unwrap();
    cluster.restart_node(1);
    wait_until("the load returns to the node", || {
        let stats = run_line(&addresses[1], "stats --json");
        serde_json::from_str::<serde_json::Value>(&stats).unwrap()["latency.get.count"] != 0
    });
    press_ctrl_c(&child);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    let report: Report = serde_json::from_slice(&output.stdout).unwrap();
    assert!(
        report.errors["connection-lost"] > 0 && report.count_wrong_reads() == 0,
        "{}",
        report.format_text()
    );
    assert!(
        report.events.iter().all(|event| event.node == addresses[1]),
        "{}",
        report.format_text()
    );
    assert_eq!(report.events.last().unwrap().what, "reconnected");
}
