//! The amplification of real nodes, in `coronet bench`, `coronet stats`, the status and the metrics.

use std::process::Stdio;

use coronet_net::client::blocking::Client;
use serde_json::Value;

use crate::cluster::{Cluster, wait_until};
use crate::support::{Server, build_command};
use crate::{
    assert_contains_all, expect_failure, run_json, run_line, split_words, start_node, try_line,
};

const SMALL_TREE: &str = "keyspace set default --memtable 64KiB --compaction leveled(level0=2,level1=256KiB,table=128KiB)";
const WRITES: &str = "bench --quiet --read-percent 0 --connections 3 --durability buffered";
/// Of `bench`.
const KEY_BYTES: u64 = 24;

fn read_counter(addr: &str, name: &str) -> u64 {
    Client::connect(addr).unwrap().stats().unwrap().get(name).unwrap()
}

fn is_close(value: &Value, expected: f64, tolerance: f64) -> bool {
    value.as_f64().is_some_and(|value| (value / expected - 1.0).abs() < tolerance)
}

#[test]
fn steady_run_ends_with_a_settled_figure_and_its_parts() {
    let (scratch, server) = start_node();
    run_line(&server.addr, SMALL_TREE);
    let steady = format!("{WRITES} --keys 100 --depth 1 --steady --interval 0.1 --settle-limit 5m");
    let run = run_json(&server.addr, &steady);
    let measured = &run["amplification"];
    assert!(run["steady"] == true && measured["turnover"].as_f64().unwrap() >= 2.0, "{run}");
    let parts = ["wal", "flushes", "compactions", "metadata"];
    let parts = parts.map(|part| measured["write"][part].as_f64().unwrap());
    assert!(parts.iter().all(|part| *part > 0.0), "{measured}");
    assert!(is_close(&measured["write"]["total"], parts.iter().sum(), 1e-9));
    let sent = run["put"]["count"].as_f64().unwrap() * (KEY_BYTES + 1024) as f64;
    let written = run["storage"]["device_bytes"].as_f64().unwrap();
    assert!(is_close(&measured["write"]["total"], written / sent, 0.05), "{run}");

    let file = scratch.path().join("run.json");
    std::fs::write(&file, run.to_string()).unwrap();
    let page = run_line("", &format!("bench page {}", file.display()));
    let version = format!("1 x {}", env!("CARGO_PKG_VERSION"));
    let date = run["environment"]["date"].as_str().unwrap();
    let policy = "compaction = leveled(";
    assert_contains_all(&page, &["<dt>write amplification</dt>", "<th>WAL</th>", "queueing"]);
    assert_contains_all(&page, &["Linux", policy, &version, date]);

    let limited = run_json(&server.addr, &format!("{steady} --requests 10"));
    assert!(limited["amplification"]["write"].is_null(), "{limited}");
    assert!(limited["overwrites"]["write"]["total"].is_number() && limited["requests"] == 10);
}

#[test]
fn run_without_a_flush_says_so_in_place_of_a_figure() {
    let (_scratch, server) = start_node();
    let text = run_line(&server.addr, &format!("{WRITES} --keys 10 --requests 100"));
    assert!(text.contains("write amplification unknown: no memtable was flushed"), "{text}");
    let steady = format!("{WRITES} --keys 10 --value-size 8 --rate 50 --steady --settle-limit 1s");
    let output = try_line(&server.addr, &steady);
    assert_eq!(output.status.code(), Some(8));
    assert!(String::from_utf8_lossy(&output.stdout).contains("not reached the steady state"));
}

#[test]
fn steady_run_ends_when_its_node_stays_down() {
    let (_scratch, server) = start_node();
    let line = format!("{WRITES} --keys 10 --value-size 8 --depth 1 --steady --timeout 2");
    let mut bench = build_command(&server.addr, &split_words(&line));
    let bench = bench.stdout(Stdio::piped()).spawn().unwrap();
    wait_until("the overwrites have begun", || read_counter(&server.addr, "node.puts") > 50);
    server.kill9();
    assert_eq!(bench.wait_with_output().unwrap().status.code(), Some(5));
}

#[test]
fn run_that_cannot_succeed_is_refused_before_it_starts() {
    let (_scratch, server) = start_node();
    for options in ["--quorums 1/1,2/2", "--w 2", "--r 3"] {
        expect_failure(&server.addr, &format!("bench --load {options}"), 5, "out of range");
    }
    expect_failure(&server.addr, "bench --load --keyspace crats", 5, "unknown keyspace");
    assert_eq!(read_counter(&server.addr, "node.puts"), 0);
    run_line(&server.addr, "bench --quiet --read-percent 100 --w 2 --requests 5");
}

#[test]
fn every_replica_counts_the_key_and_value_of_each_write_once() {
    let cluster = Cluster::start::<3>(3);
    let addresses = cluster.addresses();
    let mut expected = 0;
    // Large values and deletions leave the fast path.
    for value_bytes in [100, 70_000] {
        let keys = format!("--keys 20 --prefix {value_bytes}: --value-size {value_bytes} --w all");
        run_line(&addresses[0], &format!("bench --quiet --load-only {keys}"));
        run_line(&addresses[0], &format!("{WRITES} --depth 1 --requests 30 {keys}"));
        expected += 50 * (KEY_BYTES + value_bytes);
    }
    run_line(&addresses[1], "put key value --w all");
    run_line(&addresses[2], "delete key --w all");
    expected += 3 + 5 + 3;
    for addr in &addresses {
        // A replica that gets two writes of a key in the wrong order never stores the first.
        let counted = read_counter(addr, "usage.client_bytes").into();
        assert!(is_close(&counted, expected as f64, 0.1), "{counted} of {expected}");
    }
}

#[test]
fn all_reports_divide_by_keys_and_values() {
    let (_scratch, server) = start_node();
    let addr = &server.addr;
    run_line(
        addr,
        "keyspace set default --memtable 64KiB --compaction tiered(level1=384KiB,table=128KiB)",
    );
    run_line(addr, &format!("{WRITES} --keys 2000 --value-size 100 --load --requests 4000"));
    assert_eq!(read_counter(addr, "usage.client_bytes"), 6000 * 124);
    // The newest keys of the memtable have an older version in SSTables, so all count as live.
    wait_until("the estimate has all keys", || {
        is_close(&read_counter(addr, "usage.live_bytes").into(), 2000.0 * 124.0, 0.15)
    });
    let stats = run_json(addr, "stats");
    let divide = |dividend: &str, divisor: &str| {
        100.0 * stats[dividend].as_f64().unwrap() / stats[divisor].as_f64().unwrap()
    };
    let write = divide("engine.device_bytes", "usage.client_bytes");
    let prepared = divide("engine.wal_preallocated_bytes", "usage.client_bytes");
    let space = divide("engine.table_bytes", "usage.live_bytes");
    for group in ["engine", "keyspace.0"] {
        assert!(is_close(&stats[format!("{group}.write_amplification_percent")], write, 0.01));
        assert!(is_close(&stats[format!("{group}.space_amplification_percent")], space, 0.05));
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (storage, metrics) = runtime.block_on(async {
        let client = coronet_net::client::Client::connect(addr.as_str()).await.unwrap();
        (client.keyspace_storage().await.unwrap(), client.metrics().await.unwrap())
    });
    let shown = storage[0].write_amplification.unwrap().total;
    assert!(is_close(&shown.into(), (write - prepared) / 100.0, 0.2));
    assert!(metrics.contains("\ncoronet_client_bytes_total 744000\n"), "{metrics}");
}

#[test]
fn keyspace_without_a_setting_shows_the_policy_of_its_tree() {
    let (_scratch, server) = start_node();
    assert!(run_line(&server.addr, "keyspace ls").contains("compaction=bounded(fanout=4"));
    run_line(&server.addr, "keyspace set default --compaction tiered");
    run_line(&server.addr, "keyspace set default --compaction default");
    assert!(run_line(&server.addr, "keyspace ls").contains("compaction=tiered("));
}

/// Point reads, lookups of blocks, and misses of the cache per 4 KiB that point reads took from the disk.
fn count_cold_lookups(addr: &str, options: &str) -> (u64, u64, f64) {
    let read = || {
        ["gets", "cache_hits", "cache_misses", "block_read_bytes"]
            .map(|name| read_counter(addr, &format!("engine.{name}")))
    };
    let before = read();
    // With --yes the command does not read stored values first.
    run_line(
        addr,
        &format!("bench --yes --quiet --connections 1 --depth 1 --requests 200 {options}"),
    );
    let after = read();
    let [gets, hits, misses, bytes] = std::array::from_fn(|n| after[n] - before[n]);
    assert!(misses > 40, "the reads are not cold: {misses}");
    (gets, hits + misses, misses as f64 * 4096.0 / bytes as f64)
}

#[test]
fn cold_read_counts_one_lookup_and_one_miss() {
    let scratch = tempfile::tempdir().unwrap();
    let settings = [("CORONET_MEMORY_BLOCK_CACHE", "1MiB"), ("CORONET_MEMORY_MEMTABLE", "1MiB")];
    let server = Server::start_with(scratch.path(), &settings);
    run_line(&server.addr, "bench --quiet --keys 4000 --load-only --durability buffered");
    for options in ["--read-percent 100 --keys 4000", "--read-percent 0 --seed 2 --keys 4000"] {
        let (gets, blocks, misses_per_block) = count_cold_lookups(&server.addr, options);
        assert_eq!(gets, 200, "{options}");
        assert!(blocks < 220 && misses_per_block < 1.2, "{options}: {blocks}, {misses_per_block}");
    }
}
