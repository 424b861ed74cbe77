//! `coronet lab` and `coronet trace` with real nodes.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Output, Stdio};

use coronet_net::client::blocking::Client;

use crate::support::{Random, Server, build_command, expect_success, run_coronet};

fn decode_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn run_line(addr: &str, dir: &Path, line: &str) -> Output {
    let words: Vec<_> = line.split(' ').map(|word| word.trim_matches('\'')).collect();
    build_command(addr, &words).current_dir(dir).output().unwrap()
}

/// Returns standard error and standard output. On a busy host the lab may miss its rate, and exits
/// with code 8.
fn run_lab(addr: &str, dir: &Path, line: &str) -> String {
    let output = run_line(addr, dir, line);
    let all = decode_text(&output.stderr) + &decode_text(&output.stdout);
    assert!(matches!(output.status.code(), Some(0 | 8)) && !output.stdout.is_empty(), "{all}");
    all
}

/// Makes the stored runs independent of the speed of this host.
fn set_backlog(dir: &Path, percent: f64) {
    let path = dir.join("lab-results/results.json");
    let mut results: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    let rate = results["experiment"]["rate"].clone();
    for run in results["runs"].as_array_mut().unwrap() {
        run["figures"]["backlog"] = percent.into();
        run["figures"]["rate"] = rate.clone();
    }
    std::fs::write(path, results.to_string()).unwrap();
}

/// Records exactly `requests` of `load`, and returns their distributions.
fn record_trace(addr: &str, file: &Path, requests: &str, load: impl FnOnce()) -> String {
    let mut command = build_command(addr, &["trace", "record", "--requests", requests]);
    let mut child =
        command.arg(file).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(child.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    assert!(first.starts_with("recording"), "{first}");
    load();
    let summary = decode_text(&child.wait_with_output().unwrap().stdout);
    summary.split_once(", 0 dropped\n").expect("a complete trace").1.to_owned()
}

#[test]
fn replay_has_the_recorded_distributions_and_the_lab_runs_it() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let server = Server::start_with(&dir.join("data"), &[("CORONET_WRITE_DURABILITY", "buffered")]);
    let recorded = record_trace(&server.addr, &dir.join("first"), "303", || {
        let client = Client::connect(server.addr.as_str()).unwrap();
        let mut random = Random(1);
        for n in 0..300 {
            let key =
                format!("secret-{}", random.draw_below(8) * random.draw_below(8)).into_bytes();
            match n % 10 {
                0 => drop(client.delete(&key).unwrap()),
                1..=3 => drop(client.put(&key, &b"secret".repeat(n)).unwrap()),
                _ => drop(client.get(&key).unwrap()),
            }
        }
        client.multi_get(&[b"a", b"b"]);
        expect_success(&server.addr, &["ls"]);
    });
    let counts = recorded.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1));
    assert_eq!(counts.collect::<Vec<_>>(), ["182", "90", "30", "1"], "{recorded}");
    assert!(!decode_text(&std::fs::read(dir.join("first")).unwrap()).contains("secret"));

    let replayed = record_trace(&server.addr, &dir.join("second"), "303", || {
        assert!(run_line(&server.addr, dir, "trace replay first --speed 10").status.success());
    });
    assert_eq!(replayed, recorded);

    let line = "lab --trace first --strategy tiered --blob-threshold 512 --rate 500";
    run_lab("", dir, line);
    set_backlog(dir, 0.0);
    let lab = run_lab("", dir, line);
    assert!(lab.contains("--compaction 'tiered(fanout=4"), "{lab}");
    let refused = run_line(&server.addr, dir, "lab check");
    assert!(decode_text(&refused.stderr).contains("keys that the lab did not write"));
}

#[test]
fn lab_resumes_and_its_command_configures_a_live_node() {
    const LAB: &str = "lab --keyspace live --keys 600 --requests 200 --rate 2000 --strategy tiered";
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let server = Server::start(&dir.join("data"));
    run_lab("", dir, &format!("{LAB} --filter-bits 1"));
    let lab = run_lab("", dir, &format!("{LAB} --filter-bits 1,2"));
    assert!(lab.contains("1 of 2 runs are stored") && !lab.contains("[1/2"), "{lab}");
    set_backlog(dir, 60.0);
    let behind = run_line("", dir, &format!("{LAB} --filter-bits 1,2"));
    let text = decode_text(&behind.stdout);
    assert!(text.contains("No advice") && !text.contains("keyspace set"), "{text}");
    assert_eq!(behind.status.code(), Some(8));
    set_backlog(dir, 0.0);
    let lab = run_lab("", dir, &format!("{LAB} --filter-bits 1,2"));
    let first = lab.lines().find(|line| line.contains("coronet keyspace set")).unwrap();
    assert!(first.contains("--memtable 64MiB") && lab.contains("policy bounded("), "{lab}");
    let other = run_line("", dir, &format!("{LAB} --seed 2"));
    assert!(decode_text(&other.stderr).contains("results of another workload"));

    let read = |name| std::fs::read_to_string(dir.join("lab-results").join(name)).unwrap();
    let results: serde_json::Value = serde_json::from_str(&read("results.json")).unwrap();
    let space = results["runs"][0]["figures"]["space"].as_f64().unwrap();
    assert!(space > 0.3, "the small memtable is flushed: {results}");
    assert!(!dir.join("lab-results/lab-node.tmp").exists());

    let command = lab.lines().find_map(|line| line.strip_prefix("  coronet ")).unwrap();
    assert!(read("lab.html").contains(command));
    assert!(run_coronet(&server.addr, &["keyspace", "create", "live"]).status.success());
    let measure_space = || -> f64 {
        let check = run_lab(&server.addr, dir, "lab check --keyspace live");
        let line = check.lines().find_map(|line| line.strip_prefix("space amp.")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    assert_eq!(measure_space(), 0.0, "the default memtable holds everything");
    assert!(run_line(&server.addr, dir, command).status.success());
    assert!(measure_space() > 0.3);

    let client = Client::connect(server.addr.as_str()).unwrap().keyspace("live");
    let count_probes = || client.stats().unwrap().get("engine.table_probes").unwrap();
    let before = count_probes();
    client.multi_get(&(0..1000).map(|n| format!("absent-{n}")).collect::<Vec<_>>());
    assert!(count_probes() - before > 100, "filters of 1 or 2 bits let many absent keys pass");
}
