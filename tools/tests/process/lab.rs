//! `coronet lab` and `coronet trace` with real nodes.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Output, Stdio};

use coronet_net::client::blocking::Client;

use crate::support::{Random, build_command, expect_success, run_coronet};
use crate::{assert_contains_all, start_listening_node, start_node, start_node_with};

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
    let (dir, server) = start_node_with(&[("CORONET_WRITE_DURABILITY", "buffered")]);
    let dir = dir.path();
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
        assert!(
            run_line(&server.addr, dir, "trace replay first --speed 10 --yes").status.success()
        );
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
    let (dir, server) = start_node();
    let dir = dir.path();
    run_lab("", dir, &format!("{LAB} --filter-bits 1"));
    let lab = run_lab("", dir, &format!("{LAB} --filter-bits 1,2"));
    assert!(lab.contains("1 of 2 runs are stored") && !lab.contains("[1/2"), "{lab}");
    set_backlog(dir, 60.0);
    let behind = run_line("", dir, &format!("{LAB} --filter-bits 1,2"));
    let text = decode_text(&behind.stdout);
    assert!(text.contains("No advice") && !text.contains("keyspace set"), "{text}");
    assert_eq!(behind.status.code(), Some(8));
    assert!(!std::fs::read_to_string(dir.join("lab-results/lab.html")).unwrap().contains("<svg"));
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

    let interrupted = read("results.json").replace("unconfirmed\": false", "unconfirmed\": true");
    std::fs::write(dir.join("lab-results/results.json"), interrupted).unwrap();
    let page = read("lab.html");
    let resumed = run_lab("", dir, &format!("{LAB} --filter-bits 1,2"));
    assert!(resumed.contains("confirming") && resumed.contains("[3/3"), "{resumed}");

    let command = lab.lines().find_map(|line| line.strip_prefix("  coronet ")).unwrap();
    assert!(page.contains(command));
    assert!(first.contains("set live") && command.contains("set trial"), "{lab}");
    assert!(run_coronet(&server.addr, &["keyspace", "create", "trial"]).status.success());
    let measure_space = || -> f64 {
        let check = run_lab(&server.addr, dir, "lab check --keyspace trial");
        let line = check.lines().find_map(|line| line.strip_prefix("space amp.")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    assert_eq!(measure_space(), 0.0, "the default memtable holds everything");
    assert!(run_line(&server.addr, dir, command).status.success());
    assert!(measure_space() > 0.3);

    let client = Client::connect(server.addr.as_str()).unwrap().keyspace("trial");
    let count_probes = || client.stats().unwrap().get("engine.table_probes").unwrap();
    let before = count_probes();
    client.multi_get(&(0..1000).map(|n| format!("absent-{n}")).collect::<Vec<_>>());
    assert!(count_probes() - before > 100, "filters of 1 or 2 bits let many absent keys pass");
}

/// Sends inline commands whose replies have one line.
fn send_commands(resp: &str, commands: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut stream = BufReader::new(std::net::TcpStream::connect(resp).unwrap());
    let send = |command: String| {
        stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let mut reply = String::new();
        stream.read_line(&mut reply).unwrap();
        assert!(reply.starts_with(['+', ':']), "{command}: {reply}");
        reply
    };
    commands.into_iter().map(send).collect()
}

/// The keys with a prefix in a Redis database, those that expire, and the bytes of all values.
fn measure_keys(addr: &str, resp: &str, database: u8, prefix: &str) -> [usize; 3] {
    let client = Client::connect(addr).unwrap().keyspace(["default", "db1"][usize::from(database)]);
    let keys: Vec<_> = client.list(prefix.as_bytes()).map(|entry| entry.unwrap().key).collect();
    let commands = keys.iter().map(|key| format!("TTL {}", decode_text(key)));
    let replies =
        send_commands(resp, std::iter::once(format!("SELECT {database}")).chain(commands));
    let values = keys.iter().flat_map(|key| client.get(key).unwrap().siblings);
    let bytes = values.filter(|it| !it.tombstone).map(|it| it.value.len()).sum();
    [keys.len(), replies[1..].iter().filter(|reply| !reply.starts_with(":-")).count(), bytes]
}

#[test]
fn replay_stores_what_redis_clients_have_stored_before_and_during_the_recording() {
    let (dir, server, resp) = start_listening_node("CORONET_LISTEN_RESP");
    let dir = dir.path();
    let (large, small) = ("x".repeat(3000), "x".repeat(200));
    let for_keys = |commands: &[String]| {
        send_commands(
            &resp,
            (0..10).flat_map(|n| commands.iter().map(move |it| it.replace('#', &n.to_string()))),
        );
    };
    for_keys(&[format!("SET s# {large} EX 1800"), format!("HSET c# a {small} b {small}")]);
    let recorded = record_trace(&server.addr, &dir.join("trace"), "60", || {
        for_keys(&[
            format!("EVAL return(redis.call('SET',KEYS[1],ARGV[1])) 1 e# {small}"),
            "EXPIRE s# 1800".to_owned(),
            format!("HSET c# b {small}"),
            format!("HSET c# d {small}"),
            "INCR n#".to_owned(),
            format!("SET l# {small} NX PX 600000"),
        ]);
    });
    for (kind, end) in [
        ("EXTEND", "30m"),
        ("SET FIELD", "201"),
        ("INCREMENT", "0"),
        ("PUT IF ABSENT", "10m"),
        ("SCRIPT", "200"),
    ] {
        assert!(
            recorded.lines().any(|it| it.starts_with(kind) && it.trim_end().ends_with(end)),
            "{kind}: {recorded}"
        );
    }
    expect_success(&server.addr, &["keyspace", "create", "db1"]);
    let replay = "trace replay trace --keyspace db1 --load --speed 100";
    assert!(run_line(&server.addr, dir, replay).status.success());
    let [[keys, expiring, bytes], replayed] =
        [0, 1].map(|db| measure_keys(&server.addr, &resp, db, ""));
    assert_eq!([keys, expiring], replayed[..2]);
    assert!(bytes.abs_diff(replayed[2]) < bytes / 20, "{bytes} and {replayed:?}");
}

#[test]
fn bench_sends_each_preset_over_both_protocols() {
    let (dir, server, resp) = start_listening_node("CORONET_LISTEN_RESP");
    std::fs::write(
        dir.path().join("cas"),
        "lifetime = '1h'\nmix = { conditional = 80, delete = 20 }",
    )
    .unwrap();
    for (workload, op) in [
        ("sessions", "extend"),
        ("rate-limits", "increment"),
        ("carts", "set_field"),
        ("events", "put"),
        ("cas", "conditional"),
    ] {
        for (name, target) in
            [("own", "--strict".to_owned()), ("resp", format!("--resp {resp} --yes"))]
        {
            let prefix = format!("{workload}-{name}:");
            let line = format!(
                "bench --json --load --check --keys 50 --requests 300 --connections 2 --depth 1 --workload {workload} --prefix {prefix} {target}"
            );
            let output = run_line(&server.addr, dir.path(), &line);
            let report: serde_json::Value =
                serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
            assert!(
                report["errors"] == serde_json::json!({})
                    && report[op]["count"].as_u64() > Some(30),
                "{line}: {report}"
            );
            assert!(workload != "cas" || report[op]["missing"].as_u64() > Some(10), "{report}");
            let [keys, expiring, _] = measure_keys(&server.addr, &resp, 0, &prefix);
            assert!(keys > 0 && keys == expiring, "{line}: {expiring} of {keys} keys expire");
        }
    }
}

#[test]
fn lab_recommends_fifo_for_events_with_their_real_lifetime() {
    const LAB: &str =
        "lab --workload events --keys 900 --rate 500 --strategy leveled(fanout=8,level0=2),fifo";
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    // One configuration at a time spares the confirming rounds.
    run_lab("", dir, LAB.trim_end_matches(",fifo"));
    run_lab("", dir, LAB);
    set_backlog(dir, 0.0);
    let lab = run_lab("", dir, LAB);
    assert_contains_all(&lab, &["A lifetime of 7d lasts 2.0 s here", "use fifo(ttl=7d)"]);
    assert_contains_all(&lab, &["--compaction 'fifo(ttl=7d)'", "--compaction 'fifo(ttl=2s,"]);
}
