//! Blind writes, changes of expiry and repetitions never undo or miss an acknowledged write; a
//! linearizable keyspace has one order.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use coronet_net::client::blocking::Client;
use coronet_net::{ErrorCode, Mutation};

use crate::cluster::{Cluster, wait_until, with_strict_quorum};
use crate::support::find_free_addresses;
use crate::{expect_failure, run_line};

const SETTINGS: &[(&str, &str)] =
    &[("CORONET_PARTITIONS", "16"), ("CORONET_CLUSTER_REPAIR_RATE", "0")];

fn read_values(client: &Client, key: &[u8]) -> Vec<Vec<u8>> {
    let found = client.get_with(key, &with_strict_quorum()).unwrap();
    found.siblings.iter().map(|sibling| sibling.value.to_vec()).collect()
}

/// Runs `write` while node 2 is down, and returns its client once the node with the hints is.
fn write_without_last_node(cluster: &mut Cluster, write: impl FnOnce(&Client)) -> Client {
    cluster.kill_node(2);
    write(&cluster.connect_client(0));
    cluster.kill_node(0);
    cluster.restart_and_connect(2);
    cluster.connect_client(2)
}

#[test]
fn blind_writes_through_a_node_that_lags_supersede_what_it_has_missed() {
    let mut cluster = Cluster::start_with::<3>(3, SETTINGS);
    let behind = write_without_last_node(&mut cluster, |client| {
        for key in ["replaced", "without token", "deleted"] {
            client.put(key.as_bytes(), b"old").unwrap();
        }
        for key in ["deleted set", "emptied set", "replaced set"] {
            client.mutate(key.as_bytes(), &Mutation::add_members(["old"])).unwrap();
        }
    });
    let written = behind.put(b"replaced", b"new").unwrap();
    behind.put(b"replaced set", b"new").unwrap();
    behind.put_with(b"without token", b"new", &with_strict_quorum().without_token()).unwrap();
    behind.delete(b"deleted").unwrap();
    behind.delete(b"deleted set").unwrap();
    let emptied = behind.mutate(b"emptied set", &Mutation::remove_members(["old"])).unwrap();
    assert_eq!(emptied.result, 1);
    for key in ["replaced", "without token", "replaced set"] {
        assert_eq!(read_values(&behind, key.as_bytes()), [b"new"], "{key}");
    }
    behind.delete_with(b"replaced", &with_strict_quorum().context(written.context)).unwrap();
    for key in ["deleted", "deleted set", "emptied set", "replaced"] {
        assert!(read_values(&behind, key.as_bytes()).is_empty(), "{key}");
    }
}

#[test]
fn repetition_after_many_writes_changes_nothing_through_a_node_that_lags() {
    let mut cluster = Cluster::start_with::<3>(3, SETTINGS);
    let once = with_strict_quorum().token([7; 16]);
    let behind = write_without_last_node(&mut cluster, |client| {
        client.put_with(b"put", b"first", &once).unwrap();
        client.delete_with(b"delete", &once).unwrap();
        client.mutate_with(b"count", &Mutation::increment(1), &once).unwrap();
        for n in 0..50 {
            client.put(b"put", &[n]).unwrap();
            client.put(b"delete", &[n]).unwrap();
            client.mutate(b"count", &Mutation::increment(1)).unwrap();
        }
    });
    behind.put_with(b"put", b"first", &once).unwrap();
    behind.delete_with(b"delete", &once).unwrap();
    assert_eq!([read_values(&behind, b"put"), read_values(&behind, b"delete")], [[[49]]; 2]);
    if let Err(error) = behind.mutate_with(b"count", &Mutation::increment(1), &once) {
        assert_eq!(error.code(), Some(ErrorCode::TooOld));
    }
    let count = cluster.connect_client(1).mutate(b"count", &Mutation::increment(0)).unwrap();
    assert_eq!(count.result, 51);
}

struct Redis(BufReader<TcpStream>);

impl Redis {
    /// Restarts the node with a RESP port, and connects twice.
    fn connect(cluster: &mut Cluster, node: usize) -> [Redis; 2] {
        let address: &str = find_free_addresses::<1>().concat().leak();
        cluster.stop_node(node);
        cluster.settings.retain(|(name, _)| *name != "CORONET_LISTEN_RESP");
        cluster.settings.push(("CORONET_LISTEN_RESP", address));
        cluster.restart_and_connect(node);
        [(); 2].map(|()| Redis(BufReader::new(TcpStream::connect(address).unwrap())))
    }

    fn send(&mut self, command: &str) -> &mut Self {
        self.0.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        self
    }

    fn read_line(&mut self) -> String {
        (&mut self.0).lines().next().unwrap().unwrap()
    }

    /// Panics at an error.
    fn read(&mut self) -> String {
        let line = self.read_line();
        assert!(!line.starts_with('-'), "{line}");
        if line.starts_with('$') && line != "$-1" { self.read() } else { line }
    }
}

#[test]
fn change_of_expiry_neither_undoes_nor_fails_beside_a_write() {
    let mut cluster = Cluster::start_with::<3>(3, SETTINGS);
    let [mut a, same_node] = Redis::connect(&mut cluster, 0);
    let [other_node, _] = Redis::connect(&mut cluster, 1);
    let writes = [
        ("DEL k", "$-1"),
        ("SET k new", "new"),
        ("SET k new KEEPTTL", "new"),
        ("SET k new GET", "new"),
        ("EXPIRE k 900", "old"),
    ];
    for mut b in [same_node, other_node] {
        for touch in ["EXPIRE k 700", "PERSIST k", "GETEX k EX 700"].repeat(5) {
            for (write, left) in writes {
                a.send("SET k old EX 600").read();
                b.send(write);
                a.send(touch).read();
                b.read();
                assert_eq!(b.send("GET k").read(), left, "{touch} beside {write}");
            }
        }
    }
}

#[test]
fn increments_get_unique_numbers_once_the_keyspace_is_linearizable() {
    let mut cluster = Cluster::start_with::<3>(3, SETTINGS);
    let addr = &cluster.addresses()[2];
    let mut clients = [0, 1].map(|node| Redis::connect(&mut cluster, node)).into_iter().flatten();
    let mut clients: [Redis; 4] = std::array::from_fn(|_| clients.next().unwrap());
    clients[0].send("SET n 100").read();
    cluster.wait_until_connected(2);
    run_line(addr, "keyspace set default --linearizable");
    assert!(run_line(addr, "keyspace ls").contains("linearizable"));
    let mut numbers = BTreeSet::new();
    for _ in 0..25 {
        clients.iter_mut().for_each(|client| _ = client.send("INCR n"));
        numbers.extend(clients.iter_mut().map(Redis::read));
    }
    assert_eq!(numbers, BTreeSet::from_iter((101..=200).map(|number| format!(":{number}"))));
    assert_eq!(run_line(addr, "get n --r 1").trim(), "200");
    expect_failure(addr, "keyspace set default --w available", 2, "available");
    expect_failure(addr, "keyspace create odd --linearizable maybe", 2, "yes or no");

    cluster.kill_node(0);
    cluster.kill_node(1);
    let weak = with_strict_quorum().w(coronet_net::Quorum(1)).max_retries(0);
    cluster.connect_client(2).put_with(b"alone", b"v", &weak).unwrap_err();
    run_line(addr, "keyspace set default --linearizable no");
    wait_until("one replica is enough", || {
        cluster.connect_client(2).put_with(b"alone", b"v", &weak).is_ok()
    });
}

#[test]
fn setting_of_one_node_makes_the_databases_linearizable_on_all() {
    let mut cluster = Cluster::start_with::<3>(3, SETTINGS);
    let [addr, other, _] = &cluster.addresses()[..] else { unreachable!() };
    run_line(addr, "keyspace create db1");
    run_line(addr, "keyspace create db2 --w available");
    run_line(addr, "keyspace create own");
    cluster.stop_node(0);
    cluster.settings.push(("CORONET_RESP_DATABASES", "linearizable"));
    cluster.restart_and_connect(0);
    let list_switched = || {
        let listing = run_line(other, "keyspace ls");
        let lines = listing.lines().filter(|line| line.contains("linearizable"));
        BTreeSet::from_iter(lines.map(|line| line.split(' ').next().unwrap().to_owned()))
    };
    wait_until("the other nodes follow", || list_switched().iter().eq(["db1", "default"]));
    assert!(cluster.read_log(0).contains("cannot switch db2: w is available"));
    expect_failure(addr, "keyspace set db1 --linearizable no", 2, "resp.databases");
    expect_failure(addr, "keyspace set db1 --r available", 2, "always needs a majority");
    expect_failure(addr, "keyspace create db3 --compaction fifo(max=1GB)", 2, "FIFO");
    assert!(run_line(addr, "keyspace create db3").contains("linearizable"));
}

#[test]
fn redis_clients_get_no_fallback_replica_until_the_operator_asks_for_it() {
    for (settings, expected) in [
        (&[("CORONET_CLUSTER_QUORUM_MODE", "sloppy")], &["+OK", "-NOREPLICAS"][..]),
        (&[("CORONET_RESP_CONSISTENCY", "available")], &["+OK"]),
    ] {
        let mut cluster = Cluster::start_with::<2>(1, settings);
        let [mut client, _] = Redis::connect(&mut cluster, 0);
        cluster.kill_node(1);
        let keys = || (0..30).map(|number| format!("key-{number}"));
        let binary = cluster.connect_client(0);
        wait_until("fallback replicas serve", || {
            keys().all(|key| binary.put(key.as_bytes(), b"v").is_ok())
        });
        let replies = keys().map(|key| client.send(&format!("SET {key} v")).read_line());
        let words = replies.map(|reply| reply.split(' ').next().unwrap().to_owned());
        assert!(BTreeSet::from_iter(words).iter().eq(expected), "{settings:?}");
    }
}
