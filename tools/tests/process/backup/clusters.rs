//! What a backup includes, and what a restore does to the keys of its target.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use coronet_net::client::RequestOptions;
use coronet_net::client::blocking::Client;
use coronet_net::{Mutation, QuorumMode};

use super::{
    Contents, SAMPLE_KEYS, assert_same_contents, connect, read_contents, read_samples,
    start_with_repository, wait_for_tables, with_all_replicas, write_samples,
};
use crate::cluster::{Cluster, wait_until};
use crate::support::Server;
use crate::{expect_failure, run_json, run_line, start_node};

/// A thread that writes the keys `PREFIX0`, `PREFIX1` and so on; each value equals its key.
struct Load {
    acknowledged: Arc<AtomicUsize>,
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(addr: &str, prefix: &'static str) -> Load {
        let client = connect(addr);
        let acknowledged = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&acknowledged);
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(2)) == Err(RecvTimeoutError::Timeout) {
                let key = format!("{prefix}{}", count.load(Ordering::SeqCst));
                let is_stored = client.put(key.as_bytes(), key.as_bytes()).is_ok();
                count.fetch_add(is_stored.into(), Ordering::SeqCst);
            }
        });
        wait_until("the load runs", || acknowledged.load(Ordering::SeqCst) >= 20);
        Load { acknowledged, stop, thread }
    }

    /// Returns the number of acknowledged writes.
    fn stop(self) -> usize {
        drop(self.stop);
        self.thread.join().unwrap();
        self.acknowledged.load(Ordering::SeqCst)
    }
}

fn has_numbered_keys(contents: &Contents, prefix: &str, count: usize) -> bool {
    (0..count)
        .map(|number| format!("{prefix}{number}"))
        .all(|key| contents.get(&key).is_some_and(|siblings| siblings[0].bytes == key.as_bytes()))
}

#[test]
fn three_nodes_under_load_are_restored_into_five_under_load() {
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let source = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let addr = &source.addresses()[0];
    let settings = [("n", "2"), ("conflicts", "lww"), ("ttl", "7d"), ("compression", "lz4")];
    let definition = connect(addr).create_keyspace("docs", &settings).unwrap();
    connect(addr).keyspace("docs").put_with(b"a", b"1", &with_all_replicas()).unwrap();
    write_samples(&connect(addr));
    wait_for_tables(addr);
    let load = Load::start(addr, "old/");
    let acknowledged = load.acknowledged.load(Ordering::SeqCst);
    run_line(addr, &format!("backup create {repository}"));
    load.stop();
    let samples = read_samples(addr);
    assert_eq!(samples.len(), SAMPLE_KEYS);
    assert_eq!(samples["sample/siblings"].len(), 2);
    let docs = read_contents(addr, "docs", "");
    drop(source);

    let target = Cluster::start_with::<5>(3, &[("CORONET_PARTITIONS", "32")]);
    let addr = &target.addresses()[0];
    let load = Load::start(addr, "new/");
    run_line(addr, &format!("restore {repository}"));
    let written = load.stop();
    assert_same_contents(&read_samples(addr), &samples);
    assert_same_contents(&read_contents(addr, "docs", ""), &docs);
    assert!(has_numbered_keys(&read_contents(addr, "default", "old/"), "old/", acknowledged));
    wait_until("the replicas have the load", || {
        has_numbered_keys(&read_contents(addr, "default", "new/"), "new/", written)
    });
    let restored = connect(addr).keyspaces().unwrap();
    assert!(restored.iter().any(|keyspace| keyspace.settings == definition.settings));
    let repeated = run_json(addr, &format!("restore {repository}"));
    assert_eq!(repeated["restored"], 0, "{repeated}");
    assert_eq!(repeated["kept"], 0, "{repeated}");
}

#[test]
fn backup_without_a_node_needs_consent_and_has_the_writes_on_fallbacks() {
    let mut source = Cluster::start::<2>(1);
    source.kill_node(1);
    let addr = &source.addresses()[0];
    let client = source.connect_client(0);
    let sloppy = RequestOptions::new().quorum_mode(QuorumMode::Sloppy);
    for key in (0..30).map(|number| number.to_string().into_bytes()) {
        wait_until("a fallback serves", || client.put_with(&key, &key, &sloppy).is_ok());
    }
    let (_scratch, target, repository) = start_with_repository(&[]);
    expect_failure(addr, &format!("backup create {repository}"), 5, "--allow-missing 1");
    run_line(addr, &format!("backup create {repository} partial --allow-missing 1"));
    assert!(run_line(addr, &format!("backup ls {repository}")).contains("1 of 2"));
    for command in ["restore", "backup verify"] {
        expect_failure(&target.addr, &format!("{command} {repository}"), 2, "name it to use it");
    }
    expect_failure(addr, &format!("restore {repository} partial"), 5, "--majority");
    for part in ["1/3", "2/3", "3/3"] {
        run_line(&target.addr, &format!("restore {repository} partial --part {part}"));
    }
    assert!(has_numbered_keys(&read_contents(&target.addr, "default", ""), "", 30));
}

#[test]
fn restore_into_the_source_replaces_values_only_with_overwrite_and_consent() {
    // Tombstones stay, however long the test takes.
    let settings = [("CORONET_CLUSTER_REPAIR_INTERVAL", "1h")];
    let (_scratch, node, repository) = start_with_repository(&settings);
    let addr = &node.addr;
    let client = connect(addr);
    write_samples(&client);
    let saved = read_samples(addr);
    run_line(addr, &format!("backup create {repository}"));
    for _ in 0..2 {
        client.put(b"sample/siblings", b"newer").unwrap();
        client.put(b"sample/1", b"newer").unwrap();
        assert_eq!(client.mutate(b"sample/counter", &Mutation::increment(1)).unwrap().result, 43);
        let changed = read_samples(addr);
        expect_failure(addr, &format!("restore {repository}"), 8, "left out 3 keys");
        expect_failure(addr, &format!("restore {repository} --overwrite"), 2, "--yes");
        assert_eq!(run_json(addr, &format!("restore {repository} --keep-existing"))["kept"], 3);
        assert_same_contents(&read_samples(addr), &changed);
        let counts = run_json(addr, &format!("restore {repository} --overwrite --yes"));
        assert_eq!(counts["restored"], 3);
        assert_same_contents(&read_samples(addr), &saved);
    }
    assert_eq!(client.stats().unwrap().get("node.incarnation_renewals"), Some(0));
    run_line(addr, &format!("restore {repository} --only default --into copy --prefix sample/s"));
    assert!(read_contents(addr, "copy", "").keys().eq(["sample/set", "sample/siblings"]));
}

#[test]
fn keys_return_right_after_their_deletion() {
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let settings = &[("CORONET_CLUSTER_REPAIR_INTERVAL", "1h"), ("CORONET_PARTITIONS", "16")];
    let cluster = Cluster::start_with::<2>(2, settings);
    let addr = &cluster.addresses()[0];
    run_line(addr, "keyspace create latest --lww");
    let keyspaces = ["default", "latest"];
    let saved = keyspaces.map(|name| {
        let client = connect(addr).keyspace(name);
        wait_until("both nodes serve", || client.get_with(b"key", &with_all_replicas()).is_ok());
        write_samples(&client);
        read_contents(addr, name, "")
    });
    run_line(addr, &format!("backup create {repository}"));
    for _ in 0..2 {
        for name in keyspaces {
            run_line(addr, &format!("truncate {name} --yes"));
        }
        assert_eq!(run_json(addr, &format!("restore {repository}"))["restored"], 2 * SAMPLE_KEYS);
        for (name, saved) in keyspaces.iter().zip(&saved) {
            assert_same_contents(&read_contents(addr, name, ""), saved);
        }
    }
}

fn has_ttl(client: &Client) -> bool {
    client.keyspaces().unwrap()[0].settings.iter().any(|(name, _)| name == "ttl")
}

#[test]
fn other_cluster_retains_its_settings_and_limits_and_cannot_displace_backups() {
    let (scratch, source, repository) = start_with_repository(&[]);
    let client = connect(&source.addr);
    client.alter_keyspace("default", &[("ttl", "7d")]).unwrap();
    client.put(b"at-limit", &vec![1; 1 << 20]).unwrap();
    client.put(b"large", &vec![1; 2 << 20]).unwrap();
    let target =
        Server::start_with(&scratch.path().join("other"), &[("CORONET_LIMITS_VALUE", "1 MiB")]);
    run_line(&source.addr, &format!("backup create {repository}"));
    let client = connect(&target.addr);
    client.put(b"own", b"1").unwrap();
    expect_failure(&target.addr, &format!("restore {repository}"), 2, "ttl=7d");
    assert!(!has_ttl(&client));
    client.delete(b"own").unwrap();
    expect_failure(&target.addr, &format!("restore {repository}"), 8, "first \"large\"");
    assert!(has_ttl(&client));
    assert!(client.get(b"at-limit").unwrap().exists());
    expect_failure(&target.addr, &format!("backup create {repository} other"), 2, "--new-cluster");
}

#[test]
fn linearizable_keyspace_takes_a_restore_and_an_import() {
    let scratch = tempfile::tempdir().unwrap();
    let [repository, records] =
        ["repository", "all.jsonl"].map(|name| format!("{}/{name}", scratch.path().display()));
    let (_data, source) = start_node();
    run_line(&source.addr, "keyspace set default --linearizable");
    write_samples(&connect(&source.addr));
    let samples = read_samples(&source.addr);
    assert_eq!((samples.len(), samples["sample/siblings"].len()), (SAMPLE_KEYS, 2));
    let found = connect(&source.addr).multi_get(&["sample/siblings", "sample/10", "sample/2"]);
    let siblings = found.into_iter().map(|result| result.unwrap().siblings.len());
    assert_eq!(Vec::from_iter(siblings), [2, 0, 1]);
    run_line(&source.addr, &format!("backup create {repository}"));
    run_line(&source.addr, &format!("export {records}"));

    let target = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let addr = &target.addresses()[0];
    run_line(addr, "keyspace set default --linearizable");
    run_line(addr, &format!("restore {repository}"));
    assert_same_contents(&read_samples(addr), &samples);
    assert_eq!(run_json(addr, &format!("restore {repository}"))["restored"], 0);
    run_line(addr, "delete sample/counter");
    run_line(addr, &format!("restore {repository}"));
    assert_eq!(run_line(addr, "get sample/counter").trim(), "42");

    run_line(addr, "keyspace create copy --linearizable");
    run_line(addr, &format!("import {records} --keyspace copy"));
    let count_siblings = |contents: &Contents| Vec::from_iter(contents.values().map(Vec::len));
    assert_eq!(count_siblings(&read_contents(addr, "copy", "")), count_siblings(&samples));
    assert_eq!(run_line(addr, "get sample/counter --keyspace copy").trim(), "42");
}
