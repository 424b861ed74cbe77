//! Keyspaces on clusters of processes: created on one node, used on others, received by nodes that
//! were down, and preserved across restarts.

mod commands;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use coronet_net::ErrorCode;
use coronet_net::Quorum;
use coronet_net::client::RequestOptions;
use coronet_net::client::blocking::Client;

use crate::cluster::{Cluster, wait_until, with_strict_quorum};
use crate::files::find_files;
use crate::{make_key, support};

/// Whether the client's node has received the definition of a keyspace.
fn has_keyspace(client: &Client, name: &str) -> bool {
    client.keyspaces().unwrap().iter().any(|keyspace| keyspace.name == name)
}

/// Waits until the client's node can read from `replicas` replicas in the client's keyspace.
fn wait_until_served(client: &Client, replicas: u8) {
    let all = match replicas {
        3 => with_strict_quorum().r(Quorum::ALL),
        fewer => with_strict_quorum().r(Quorum(fewer)),
    };
    // 64 keys cover all cores of all replicas.
    wait_until("the keyspace is served", || {
        (0..64).all(|n| client.get_with(&make_key(n), &all).is_ok())
    });
}

fn list_keys(client: &Client) -> BTreeSet<Vec<u8>> {
    client.list(b"").map(|entry| entry.unwrap().key).collect()
}

#[test]
fn keyspace_is_usable_on_all_nodes_with_its_own_settings() {
    let cluster = Cluster::start::<3>(3);
    let first = cluster.connect_client(0);
    let second = cluster.connect_client(1);
    let third = cluster.connect_client(2);
    let unknown = third.keyspace("carts").put(b"k", b"v").unwrap_err();
    assert_eq!(unknown.code(), Some(ErrorCode::UnknownKeyspace));
    assert!(!unknown.possibly_applied());

    // The default keyspace exists already; creating it again is not an error.
    let default = first.create_keyspace("default", &[]).unwrap();
    assert!(default.settings.contains(&("n".to_owned(), "3".to_owned())), "{default:?}");
    first.create_keyspace("carts", &[]).unwrap();
    first.create_keyspace("latest", &[("conflicts", "lww")]).unwrap();
    first.create_keyspace("single", &[("n", "1"), ("compaction", "tiered(fanout=6)")]).unwrap();
    for name in ["carts", "latest", "single"] {
        // All nodes serve a keyspace as soon as `create_keyspace` returns.
        for client in [&third, &second, &first] {
            let everywhere = with_strict_quorum().r(Quorum::ALL);
            for n in 0..64 {
                assert!(
                    !client.keyspace(name).get_with(&make_key(n), &everywhere).unwrap().exists()
                );
            }
        }
        first.keyspace(name).put(b"warm", b"up").unwrap();
    }

    // Equal keys in different keyspaces are independent.
    for n in 0..60 {
        third.keyspace("carts").put(&make_key(n), b"cart").unwrap();
        third.keyspace("single").put(&make_key(n), b"single").unwrap();
    }
    for n in 0..60 {
        let found = second.keyspace("carts").get(&make_key(n)).unwrap();
        assert_eq!(found.value().unwrap(), Some(&b"cart"[..]));
        let found = first.keyspace("single").get(&make_key(n)).unwrap();
        assert_eq!(found.value().unwrap(), Some(&b"single"[..]));
        assert!(!second.get(&make_key(n)).unwrap().exists(), "key {n} is in the default keyspace");
    }
    third.keyspace("carts").delete(&make_key(7)).unwrap();
    let found = first.keyspace("single").get(&make_key(7)).unwrap();
    assert_eq!(found.value().unwrap(), Some(&b"single"[..]));
    third.put(b"default only", b"v").unwrap();
    let expected: BTreeSet<_> = (0..60).map(make_key).chain([b"warm".to_vec()]).collect();
    assert_eq!(list_keys(&second.keyspace("single")), expected);
    let expected: BTreeSet<_> = expected.into_iter().filter(|name| *name != make_key(7)).collect();
    assert_eq!(list_keys(&second.keyspace("carts")), expected);
    assert_eq!(list_keys(&first), BTreeSet::from([b"default only".to_vec()]));

    // Concurrent writes become siblings, or the last one wins, depending on the keyspace.
    for (name, siblings) in [("carts", 2), ("latest", 1)] {
        let a = first.keyspace(name);
        let b = third.keyspace(name);
        let context = a.put(b"both", b"0").unwrap().context;
        let after = RequestOptions::new().context(context);
        a.put_with(b"both", b"1", &after).unwrap();
        b.put_with(b"both", b"2", &after).unwrap();
        let found = b.get_with(b"both", &with_strict_quorum().r(Quorum(3))).unwrap();
        assert_eq!(found.siblings.len(), siblings, "{name}");
        assert_eq!(found.newest_value(), Some(&b"2"[..]), "{name}");
    }
    // A causal context is valid only in its keyspace.
    let context = first.keyspace("carts").get(b"warm").unwrap().context;
    let foreign =
        first.keyspace("latest").put_with(b"warm", b"x", &RequestOptions::new().context(context));
    assert_eq!(foreign.unwrap_err().code(), Some(ErrorCode::BadContext));
}

/// Returns the four-digit numbers that follow `marker` anywhere in the files under `dir`.
fn find_numbers_after(marker: &[u8], dir: &Path) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for path in find_files(dir, "") {
        let file = std::fs::read(path).unwrap_or_default();
        let number = |at: usize| -> Option<u32> {
            std::str::from_utf8(file[at + marker.len()..].get(..4)?).ok()?.parse().ok()
        };
        found.extend(memchr::memmem::Finder::new(marker).find_iter(&file).filter_map(number));
    }
    found
}

/// Counts for each of the values `marker` + 0000 to 0059 the nodes that have it on disk.
fn count_copies(cluster: &Cluster, marker: &str) -> Vec<usize> {
    let on_node = |index| find_numbers_after(marker.as_bytes(), &cluster.data_dir(index));
    let nodes: Vec<_> = (0..cluster.nodes.len()).map(on_node).collect();
    (0..60).map(|n| nodes.iter().filter(|numbers| numbers.contains(&n)).count()).collect()
}

#[test]
fn keyspace_with_one_replica_is_unavailable_without_its_node() {
    let mut cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(0);
    client.create_keyspace("single", &[("n", "1")]).unwrap();
    client.create_keyspace("pairs", &[("n", "2"), ("w", "all")]).unwrap();
    let single = client.keyspace("single");
    let pairs = client.keyspace("pairs");
    for n in 0..60 {
        let acks = |client: &Client, value: &str| {
            let value = format!("{value}-{n:04}");
            client
                .put_with(&make_key(n), value.as_bytes(), &with_strict_quorum())
                .unwrap()
                .info
                .acks
        };
        assert_eq!(acks(&single, "alone"), 1);
        assert_eq!(acks(&pairs, "both"), 2);
    }
    assert_eq!(count_copies(&cluster, "alone-"), [1; 60]);
    assert_eq!(count_copies(&cluster, "both-"), [2; 60]);
    let two = single.put_with(b"k", b"v", &with_strict_quorum().w(Quorum(2))).unwrap_err();
    assert_eq!(two.code(), Some(ErrorCode::InvalidArgument));

    let topology = client.topology().unwrap().expect("a cluster");
    let killed = cluster.node_id(2);
    cluster.kill_node(2);
    let one = with_strict_quorum().r(Quorum(1));
    wait_until("the killed node is detected", || {
        (0..60).any(|n| single.get_with(&make_key(n), &one).is_err())
    });
    for n in 0..60 {
        let replica = topology.replicas_of(&make_key(n))[0];
        match single.get_with(&make_key(n), &one) {
            Ok(found) => assert!(found.exists() && replica != killed, "key {n}"),
            Err(error) => {
                assert_eq!(error.code(), Some(ErrorCode::NotEnoughReplicas), "key {n}");
                assert_eq!(replica, killed, "key {n}");
            }
        }
        assert!(pairs.get_with(&make_key(n), &one).unwrap().exists(), "key {n}");
    }
}

#[test]
fn restarted_node_receives_keyspaces_and_hints() {
    let mut cluster = Cluster::start::<3>(3);
    cluster.kill_node(2);
    let client = cluster.connect_client(0);
    let created = client.create_keyspace("later", &[("r", "1"), ("w", "2")]).unwrap();
    let later = client.keyspace("later");
    wait_until_served(&later, 2);
    for n in 0..100 {
        // The third replica is down, so a hint is stored, which must contain the keyspace.
        later.put(&make_key(n), b"kept").unwrap();
    }
    cluster.restart_and_connect(2);
    let restarted = cluster.connect_client(2);
    wait_until("the definition arrives", || restarted.keyspaces().unwrap().contains(&created));
    let own = with_strict_quorum().r(Quorum(1));
    wait_until("hints arrive", || {
        (0..100).all(|n| {
            let found = restarted.keyspace("later").get_with(&make_key(n), &own);
            found.is_ok_and(|found| found.value().unwrap() == Some(b"kept"))
        })
    });
    assert!(list_keys(&restarted).is_empty(), "a hint was applied to the default keyspace");

    // Definitions survive the loss of all nodes, and changes reach all of them.
    drop((client, later, restarted));
    cluster.crash_and_restart();
    cluster.wait_until_all_connected();
    let clients = [0, 1, 2].map(|index| cluster.connect_client(index));
    for client in &clients {
        assert!(has_keyspace(client, "later"));
        wait_until_served(&client.keyspace("later"), 3);
        let found = client.keyspace("later").get(&make_key(3)).unwrap();
        assert_eq!(found.value().unwrap(), Some(&b"kept"[..]));
    }
    let policy = ("compaction", "lazy_leveled");
    let altered = clients[1].alter_keyspace("later", &[policy]).unwrap();
    let default = clients[2].alter_keyspace("default", &[policy]).unwrap();
    for client in &clients {
        wait_until("the changes arrive", || {
            let known = client.keyspaces().unwrap();
            known.contains(&altered) && known.contains(&default)
        });
        client.keyspace("later").put(b"still", b"written").unwrap();
        client.put(b"still", b"written").unwrap();
    }
}

fn assert_keyspaces_served(client: &Client, names: &[&str]) {
    for name in names {
        let keyspace = client.keyspace(name);
        wait_until("the keyspace is served", || keyspace.get(b"k").is_ok());
        assert_eq!(keyspace.get(b"k").unwrap().value().unwrap(), Some(name.as_bytes()), "{name}");
        assert!(has_keyspace(client, name), "{name}");
    }
}

fn fetch_ttl(client: &Client, name: &str) -> String {
    let all = client.keyspaces().unwrap();
    let found = all.into_iter().find(|keyspace| keyspace.name == name).unwrap();
    found.settings.into_iter().find(|(setting, _)| setting == "ttl").unwrap().1
}

#[test]
fn node_retains_keyspaces_when_it_joins_or_leaves_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let [peers] = support::find_free_addresses::<1>();
    let member = [
        ("CORONET_LISTEN_PEERS", peers.as_str()),
        ("CORONET_CLUSTER_INITIAL_NODES", peers.as_str()),
        ("CORONET_CLUSTER_REPLICAS", "1"),
    ];
    let start = |settings: &[(&str, &str)]| {
        let server = support::Server::start_with(dir.path(), settings);
        let client = Client::connect(server.addr.as_str()).unwrap();
        (server, client)
    };
    let put = |client: &Client, name: &str| {
        client.keyspace(name).put(b"k", name.as_bytes()).unwrap();
    };
    let (server, client) = start(&[]);
    client.create_keyspace("alone", &[("ttl", "300d")]).unwrap();
    put(&client, "alone");
    assert!(server.stop().success());

    let (server, client) = start(&member);
    assert_keyspaces_served(&client, &["alone"]);
    client.create_keyspace("together", &[]).unwrap();
    put(&client, "together");
    assert!(server.stop().success());

    let (server, client) = start(&[]);
    assert_keyspaces_served(&client, &["alone", "together"]);
    client.alter_keyspace("together", &[("ttl", "10d")]).unwrap();
    assert!(server.stop().success());

    let (_server, client) = start(&member);
    assert_keyspaces_served(&client, &["alone", "together"]);
    assert_eq!(fetch_ttl(&client, "alone").as_str(), "300d");
    assert_eq!(fetch_ttl(&client, "together").as_str(), "10d");
}
