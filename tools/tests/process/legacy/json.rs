//! Old JSON members and counters, and saved reports.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use serde_json::{Value, json};

use super::copy_sample;
use crate::cluster::{Cluster, wait_until};
use crate::support::{Server, find_free_addresses};
use crate::{run_line, start_node};

fn read_lines(addr: &str, line: &str) -> Vec<Value> {
    let output = run_line(addr, &format!("{line} --json"));
    output.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// `pairs` has words `OLD=SUCCESSOR`; with `prefix`, each name is a JSON pointer.
fn assert_renamed(lines: &[Value], prefix: &str, pairs: &str) {
    for (old, successor) in pairs.split_whitespace().map(|pair| pair.split_once('=').unwrap()) {
        let [found, expected] = [old, successor].map(|name| {
            lines.iter().map(|line| line.pointer(&format!("{prefix}{name}"))).collect::<Vec<_>>()
        });
        assert!(expected.iter().any(Option::is_some), "{prefix}{successor}");
        assert_eq!(found, expected, "{prefix}{old}");
    }
}

#[test]
fn commands_print_old_members_beside_their_successors() {
    let cluster = Cluster::start::<2>(2);
    let addr = &cluster.addresses()[0];
    run_line(addr, "put k v");
    let balance = "off_quota=max_quota_gap short=under_replicated";
    let storage = "log_bytes=wal_bytes log_fill_bytes=wal_preallocated_bytes \
        delayed_ms=write_delay_ms stalled_ms=write_stall_ms paced_ms=compaction_paced_ms";
    for (line, prefix, pairs) in [
        ("get k", "/", "versions=siblings"),
        ("ls", "/", "versions=siblings"),
        ("status", "/", "replicas_asked=replicas_configured health/whole=health/complete"),
        ("ring --join r", "/", "replicas_asked=replicas_configured change=plan"),
        ("ring --join r", "/change/", balance),
        ("ring", "/", balance),
        ("ring", "/nodes/1/", "held=partitions"),
        ("scrub --now", "/", "scrub_passes_begun=scrub_passes_started"),
        ("bench --requests 20 --connections 2 --read-percent 0", "/storage/", storage),
    ] {
        assert_renamed(&read_lines(addr, line), prefix, pairs);
    }
}

#[test]
fn old_counters_are_in_stats_but_not_in_the_metrics() {
    let scratch = copy_sample("quarantined");
    let [http] = find_free_addresses();
    let node = Server::start_with(&scratch.path().join("data"), &[("CORONET_LISTEN_HTTP", &http)]);
    let stats = read_lines(&node.addr, "stats");
    let of_keyspace = "logical_bytes=user_bytes lost_ranges=quarantined_ranges";
    let of_engine = "bottom_bytes=last_level_bytes cache_row_bytes=row_cache_bytes \
        delayed_micros=write_delay_micros frozen_memtables=immutable_memtables \
        gets_from_rows=row_cache_hits log_batches=wal_writes log_bytes=wal_bytes \
        log_fill_bytes=wal_preallocated_bytes log_segments=wal_segments log_syncs=wal_syncs \
        paced_bytes_per_second=compaction_limit_bytes_per_second trash_files=obsolete_files \
        paced_micros=compaction_paced_micros refused_blocks=unreadable_blocks_quarantined \
        refused_tables=unreadable_tables scrub_left_bytes=scrub_remaining_bytes \
        stalled_micros=write_stall_micros";
    let of_node = "connections_overdue=connections_timed_out gets_waited=gets_from_disk \
        new_names=incarnation_renewals retries_recognised=retries_deduplicated";
    let of_cluster = "answers_unexpected=late_responses asks_in_flight=rpcs_in_flight \
        replicas_asked=replicas_configured";
    assert_renamed(&stats, "/engine.", &format!("{of_engine} {of_keyspace}"));
    assert_renamed(&stats, "/keyspace.0.", of_keyspace);
    assert_renamed(&stats, "/node.", of_node);
    assert_renamed(&stats, "/cluster.", of_cluster);
    assert_ne!(stats[0]["engine.lost_ranges"], 0);
    assert_eq!(stats[0]["engine.filters_left_out_bytes"], 0);

    let mut stream = TcpStream::connect(&http).unwrap();
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n").unwrap();
    let mut metrics = String::new();
    stream.read_to_string(&mut metrics).unwrap();
    assert!(metrics.contains("quarantined_ranges") && !metrics.contains("lost_ranges"));
}

fn dump_manifests(dir: &Path) -> Vec<Value> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let lines = paths.flat_map(|path| match path.to_str().unwrap() {
        _ if path.is_dir() => dump_manifests(&path),
        file if file.contains("MANIFEST-") => read_lines("", &format!("manifest dump {file}")),
        _ => Vec::new(),
    });
    lines.collect()
}

#[test]
fn offline_tools_print_old_members() {
    let (scratch, node) = start_node();
    let dir = scratch.path().join("data");
    wait_until("the node stores its view", || dir.join("cluster").exists());
    node.stop();
    let verified = read_lines("", &format!("folder verify {}", dir.display()));
    assert_renamed(&verified, "/", "folder=directory");
    let view = read_lines("", &format!("folder dump {}/cluster", dir.display()));
    assert_renamed(&view, "/", "founding=bootstrap_settings standing=status places=replicas");
    assert_eq!(view[1]["beat"], 0);

    let scratch = copy_sample("quarantined");
    Server::start(&scratch.path().join("data")).stop();
    let lines = dump_manifests(scratch.path());
    let pairs = "log_floor=wal_floor lost_ranges=quarantined_ranges lost=quarantined_in";
    assert_renamed(&lines, "/", pairs);
    let range = lines.iter().find(|line| line.get("lost").is_some()).unwrap();
    assert_eq!(range["first"], range["start"]);
    assert_eq!(format!("{}\0", range["last"]["value"].as_str().unwrap()), range["end"]["value"]);
}

#[test]
fn old_bench_reports_are_drawn_and_compared_with_new_ones() {
    let (scratch, node) = start_node();
    let load = "--requests 40 --connections 1 --keys 9 --value-size 7 --read-percent 50";
    let new = read_lines(&node.addr, &format!("bench {load} --rounds 3"));
    let mut old = new.clone();
    for report in &mut old {
        for (object, later_members) in [
            ("", "command processes quorums workload scan rmw delete events ended_early"),
            ("", "send_lag_us nodes search series"),
            ("/get", "failed histogram_us"),
            ("/put", "failed histogram_us"),
            ("/storage", "wal_bytes wal_preallocated_bytes write_delay_ms write_stall_ms"),
            ("/storage", "compaction_paced_ms"),
        ] {
            let object = report.pointer_mut(object).unwrap().as_object_mut().unwrap();
            later_members.split(' ').for_each(|name| drop(object.remove(name).unwrap()));
        }
    }
    let [old, new] = [("old", old), ("new", new)].map(|(name, reports)| {
        let path = scratch.path().join(name);
        fs::write(&path, reports.iter().map(Value::to_string).collect::<String>()).unwrap();
        path.display().to_string()
    });
    assert!(run_line("", &format!("bench page {old}")).contains("9 keys"));
    let comparison = read_lines("", &format!("bench compare {old} {new}"));
    assert_eq!(comparison[0]["verdict"], json!("no difference"));
}
