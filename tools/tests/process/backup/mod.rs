//! Backups and restores: test data, and its comparison between two clusters.

mod clusters;
mod composition;
mod damage;
mod definitions;
mod fault_proxy;
mod lineage;
mod point_in_time;
mod repository;
mod s3;
mod s3_server;
mod selection;
mod surroundings;

use std::collections::BTreeMap;
use std::process::Child;
use std::time::Duration;

use coronet_net::client::{Client, ListOptions, blocking};
use coronet_net::codec::{GetReply, Request};
use coronet_net::{Mutation, MutationOp};
use coronet_ring::{Expiry, Hlc};
use tempfile::TempDir;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::cluster::{wait_until, with_all_replicas};
use crate::support::{Random, Server, build_command};
use crate::{split_words, start_node_with};

/// Keys that [`write_samples`] leaves with a value.
const SAMPLE_KEYS: usize = 54;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StoredValue {
    hlc: Hlc,
    expiry: Expiry,
    is_typed: bool,
    bytes: Vec<u8>,
}

type Contents = BTreeMap<String, Vec<StoredValue>>;

/// A child process that is killed on drop.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_line(addr: &str, line: &str) -> Background {
    Background(build_command(addr, &split_words(line)).spawn().unwrap())
}

/// Returns a directory with `data`, its node, and the path for a repository.
fn start_with_repository(settings: &[(&str, &str)]) -> (TempDir, Server, String) {
    let (scratch, node) = start_node_with(settings);
    let repository = format!("{}/repository", scratch.path().display());
    (scratch, node, repository)
}

fn connect(addr: &str) -> blocking::Client {
    blocking::Client::connect(addr).unwrap()
}

/// Writes 2.4 MiB under `sample/`: small values, blobs, siblings, deletions, expiry and data types.
fn write_samples(client: &blocking::Client) {
    let all = with_all_replicas();
    let mut random = Random(7);
    for number in 0..60 {
        let value = random.draw_bytes(if number % 2 == 0 { number } else { 80 << 10 });
        client.put_with(format!("sample/{number}").as_bytes(), &value, &all).unwrap();
    }
    for number in 10..20 {
        client.delete_with(format!("sample/{number}").as_bytes(), &all).unwrap();
    }
    let absent = all.clone().context(client.get_with(b"sample/siblings", &all).unwrap().context);
    for value in ["left", "right"] {
        client.put_with(b"sample/siblings", value.as_bytes(), &absent).unwrap();
        client.mutate_with(b"sample/counter", &Mutation::increment(21), &all).unwrap();
        let addition = MutationOp::Add(vec![value.into()]).into();
        client.mutate_with(b"sample/set", &addition, &all).unwrap();
    }
    client.put_with(b"sample/ttl", b"plain text", &all.ttl(Duration::from_secs(86_400))).unwrap();
}

/// Waits until the node has SSTables and no flush is pending.
fn wait_for_tables(addr: &str) {
    let client = connect(addr);
    wait_until("the memtables are flushed", || {
        let stats = client.stats().unwrap();
        stats.get("engine.table_bytes") > Some(0)
            && stats.get("engine.immutable_memtables") == Some(0)
    });
}

/// Reads all siblings of the keys with a prefix.
fn read_contents(addr: &str, keyspace: &str, prefix: &str) -> Contents {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = Client::connect(addr).await.unwrap().keyspace(keyspace);
        let all = with_all_replicas();
        let mut listing =
            client.list_with(prefix.as_bytes(), ListOptions::new().request(all.clone()));
        let mut contents = Contents::new();
        while let Some(listed) = listing.next().await.unwrap() {
            let reply = client.send_raw(&Request::Get { key: &listed.key }, &all).await.unwrap();
            let siblings =
                GetReply::decode(&reply.body).unwrap().iter().map(|sibling| StoredValue {
                    hlc: sibling.hlc,
                    expiry: sibling.expiry,
                    is_typed: sibling.typed,
                    bytes: sibling.value.to_vec(),
                });
            let mut siblings: Vec<_> = siblings.collect();
            siblings.sort();
            contents.insert(String::from_utf8(listed.key).unwrap(), siblings);
        }
        contents
    })
}

fn read_samples(addr: &str) -> Contents {
    read_contents(addr, "default", "sample/")
}

fn assert_same_contents(found: &Contents, expected: &Contents) {
    assert!(!expected.is_empty());
    for key in found.keys().chain(expected.keys()) {
        assert!(found.get(key) == expected.get(key), "{key} differs");
    }
}

/// The content of a file in a repository without encryption.
fn read_sealed(repository: &str, path: &str) -> Vec<u8> {
    let mut bytes = std::fs::read(format!("{repository}/{path}")).unwrap();
    bytes.truncate(bytes.len() - 8);
    bytes
}

fn write_sealed(repository: &str, path: &str, mut bytes: Vec<u8>) {
    bytes.extend(xxh3_64_with_seed(&bytes, xxh3_64(path.as_bytes())).to_le_bytes());
    std::fs::write(format!("{repository}/{path}"), bytes).unwrap();
}

fn read_catalog(repository: &str, name: &str) -> serde_json::Value {
    serde_json::from_slice(&read_sealed(repository, &format!("backups/{name}"))).unwrap()
}

fn write_catalog(repository: &str, name: &str, catalog: &serde_json::Value) {
    write_sealed(repository, &format!("backups/{name}"), serde_json::to_vec(catalog).unwrap());
}
