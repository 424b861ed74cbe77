//! Anti-entropy between processes: replicas get what they have missed without hints or reads.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coronet_net::Quorum;
use coronet_net::client::RequestOptions;
use coronet_net::report::HintStatus;

use crate::cluster::{Cluster, wait_until, with_all_replicas, with_strict_quorum};
use crate::files::find_files;
use crate::support::{expect_success, run_coronet};
use crate::{
    expect_failure, fetch_status, make_key, read_stdout, run_json, run_line, wait_for_stdout,
};

const KEYS: u32 = 300;

/// Removes all data, as if the disk had been replaced; the node retains its identity.
fn wipe_disk(data_dir: &Path) {
    for entry in fs::read_dir(data_dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            fs::remove_dir_all(&path).unwrap();
        } else if !["node", "cluster"].contains(&path.file_name().unwrap().to_str().unwrap()) {
            fs::remove_file(&path).unwrap();
        }
    }
}

#[test]
fn replicas_without_data_or_hints_are_repaired() {
    let mut cluster = Cluster::start::<3>(3);
    cluster.kill_node(2);
    let client = cluster.connect_client(0);
    let two = RequestOptions::new().w(Quorum(2));
    for n in 0..KEYS {
        client
            .put_with(&make_key(n), &n.to_le_bytes(), &two)
            .expect("two of three replicas are up");
    }
    drop(client);
    // Node 0 loses its data and its hints for node 2. One full replica is left.
    cluster.kill_node(0);
    wipe_disk(&cluster.data_dir(0));
    cluster.restart_node(0);
    cluster.restart_node(2);
    cluster.wait_until_all_connected();

    wait_until("the rebuild ends", || cluster.read_counter(0, "node.incomplete_partitions") == 0);
    let addr = cluster.addresses().join(",");
    run_json(&addr, "repair");
    (0..3).for_each(|index| assert_values(&cluster, index, |n| n.to_le_bytes().to_vec()));
    let second_repair = run_json(&addr, "repair");
    assert_eq!(second_repair["nodes"], 3);
    assert_eq!(second_repair["keys_repaired"], 0);
    let status = run_line(&cluster.addresses()[1], "status");
    assert!(status.contains("replicas: all equal as of"), "{status}");

    let unknown = run_coronet(&addr, &["repair", "unknown"]);
    assert!(!unknown.status.success() && unknown.stdout.is_empty(), "{unknown:?}");

    cluster.kill_node(0);
    let partial = run_coronet(&cluster.addresses()[1], &["repair", "--json"]);
    assert!(!partial.status.success());
    let summary: serde_json::Value = serde_json::from_slice(&partial.stdout).unwrap();
    assert_eq!((&summary["nodes"], &summary["nodes_down"]), (&2.into(), &1.into()));
}

fn assert_all_keys(cluster: &Cluster, index: usize, value: &[u8]) {
    assert_values(cluster, index, |_| value.to_vec());
}

/// Reads the node's own copy of each key.
fn assert_values(cluster: &Cluster, index: usize, make_value: impl Fn(u32) -> Vec<u8>) {
    let client = cluster.connect_client(index);
    for n in 0..KEYS {
        let found = client.get_with(&make_key(n), &with_strict_quorum().r(Quorum(1))).unwrap();
        assert!(found.value().unwrap() == Some(&make_value(n)[..]), "key {n} of node {index}");
    }
}

/// Waits for the rebuild of node 0, then reads its copies while no other node can help.
fn assert_rebuilt(mut cluster: Cluster, value: &[u8]) {
    wait_until("the rebuild ends", || {
        cluster.read_counter(0, "engine.quarantined_ranges") == 0
            && cluster.read_counter(0, "node.incomplete_partitions") == 0
    });
    cluster.kill_node(1);
    cluster.kill_node(2);
    assert_all_keys(&cluster, 0, value);
}

fn start_filled_cluster(value: &[u8]) -> Cluster {
    let cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(0);
    let all = with_all_replicas();
    (0..KEYS).for_each(|n| drop(client.put_with(&make_key(n), value, &all).unwrap()));
    cluster
}

/// All keys together fill two memtables: too few SSTables for a compaction.
const LONG_VALUE: &[u8] = &[7; 4 << 10];

/// A cluster, and an SSTable of node 0 that no compaction will replace.
fn start_flushed_cluster() -> (Cluster, PathBuf) {
    let cluster = start_filled_cluster(LONG_VALUE);
    wait_until("a flush ends", || cluster.read_counter(0, "engine.flush_bytes") > 0);
    let tables = find_files(&cluster.data_dir(0), ".sst");
    assert!(tables.len() < 4 && cluster.read_counter(0, "engine.compactions") == 0, "{tables:?}");
    (cluster, tables.into_iter().min().unwrap())
}

#[test]
fn damaged_block_heals_without_an_operator() {
    let (cluster, table) = start_flushed_cluster();
    let file = fs::OpenOptions::new().write(true).open(table).unwrap();
    file.write_all_at(b"damage", file.metadata().unwrap().len() / 2).unwrap();
    expect_success(&cluster.addresses()[0], &["scrub", "--now"]);
    wait_until("the scrub finds the damage", || {
        cluster.read_counter(0, "engine.damaged_blocks") > 0
    });
    assert_all_keys(&cluster, 0, LONG_VALUE);
    assert_rebuilt(cluster, LONG_VALUE);
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn deleted_sstable_heals_without_an_operator() {
    let (mut cluster, table) = start_flushed_cluster();
    cluster.stop_node(0);
    fs::remove_file(table).unwrap();
    cluster.restart_node(0);
    assert_rebuilt(cluster, LONG_VALUE);
}

#[test]
fn replaced_disk_accepts_writes_and_returns_no_wrong_value_during_its_rebuild() {
    let mut cluster = start_filled_cluster(b"old");
    // The rebuild cannot end while node 2 is down.
    cluster.kill_node(2);
    cluster.replace_node(0, 1);
    cluster.kill_node(0);
    cluster.restart_node(0);
    let client = cluster.connect_client(0);
    wait_until("the nodes connect", || {
        client.put_with(b"probe", b"", &with_strict_quorum()).is_ok()
    });
    assert_all_keys(&cluster, 0, b"old");
    let addresses = cluster.addresses();
    assert!(read_stdout(&addresses[1], "status").contains("REBUILDING"));
    for command in ["status", "ring"] {
        wait_for_stdout("one replica is no majority", &addresses[1], command, "WITHOUT a majority");
    }
    expect_failure(&addresses[1], "repair --keyspace none", 5, "keyspace \"none\"");
    wait_for_stdout("top shows the rebuild", &addresses[0], "top --once", "REBUILDING");
    client.delete_with(&make_key(0), &with_strict_quorum()).unwrap();
    let deleted = client.get_with(&make_key(0), &with_strict_quorum().r(Quorum(1))).unwrap();
    assert_eq!(deleted.value().unwrap(), None);
    client.put_with(&make_key(0), b"old", &with_strict_quorum()).unwrap();
    cluster.restart_node(2);
    assert_rebuilt(cluster, b"old");
}

#[test]
fn collected_keys_stay_deleted_when_a_node_is_restored() {
    // Only 64 partitions, so that a round of anti-entropy fits the interval on a busy host.
    let settings = &[("CORONET_CLUSTER_REPAIR_INTERVAL", "3 s"), ("CORONET_PARTITIONS", "64")];
    let mut cluster = Cluster::start_with::<3>(3, settings);
    let client = cluster.connect_client(1);
    let all = with_strict_quorum().w(Quorum::ALL).r(Quorum::ALL);
    for n in 0..KEYS + 50 {
        wait_until("a write", || client.put_with(&make_key(n), b"value", &all).is_ok());
    }
    expect_success(&cluster.addresses()[0], &["checkpoint", "create", "before"]);
    for n in KEYS..KEYS + 50 {
        wait_until("a deletion", || client.delete_with(&make_key(n), &all).is_ok());
    }
    wait_until("the tombstones are collected", || {
        (0..3).all(|index| cluster.read_counter(index, "node.keys_collected") >= 50)
    });

    cluster.kill_node(0);
    let data_dir = cluster.data_dir(0);
    let lost = data_dir.with_extension("lost");
    fs::rename(&data_dir, &lost).unwrap();
    fs::rename(lost.join("checkpoints/before"), &data_dir).unwrap();
    cluster.restart_node(0);
    for n in KEYS..KEYS + 50 {
        wait_until("a read of all replicas", || {
            let found = client.get_with(&make_key(n), &all);
            found.inspect(|found| assert_eq!(found.value().unwrap(), None, "key {n}")).is_ok()
        });
    }
    assert_eq!(cluster.read_counter(0, "node.ghosts_dropped"), 50);
    assert_rebuilt(cluster, b"value");
}

fn fetch_hints(cluster: &Cluster) -> HintStatus {
    let status = fetch_status(&cluster.addresses()[0]);
    status.hints.into_iter().max_by_key(|hints| hints.bytes).unwrap_or_default()
}

/// The values expire, so they are in no sum and anti-entropy does not find them.
#[test]
fn writes_beyond_the_hint_limit_arrive_after_restarts_of_both_sides() {
    let mut cluster = Cluster::start::<3>(3);
    cluster.settings.push(("CORONET_CLUSTER_MAX_HINT_BYTES", "1 KiB"));
    cluster.kill_node(2);
    cluster.kill_node(0);
    cluster.restart_and_connect(0);
    let client = cluster.connect_client(0);
    let expiring = with_strict_quorum().ttl(Duration::from_secs(3600));
    (0..KEYS).for_each(|n| drop(client.put_with(&make_key(n), b"value", &expiring).unwrap()));
    wait_until("hints overflow", || cluster.read_counter(0, "node.hint_overflows") > 0);
    wait_until("hints age", || fetch_hints(&cluster).age_seconds >= 2);
    cluster.stop_node(0);
    let stopped = Instant::now();
    cluster.restart_node(0);
    wait_until("hints are older than the process", || {
        stopped.elapsed().as_secs() + 2 <= fetch_hints(&cluster).age_seconds
    });

    cluster.restart_node(2);
    wait_until("hints are delivered", || fetch_hints(&cluster).hints == 0);
    assert!(cluster.read_counter(0, "node.directed_repairs") > 0);
    cluster.kill_node(0);
    cluster.kill_node(1);
    assert_all_keys(&cluster, 2, b"value");
}
