//! What is served while replicas are down or behind.

use coronet_net::client::{RequestOptions, Sibling};
use coronet_net::{ErrorCode, Quorum};

use crate::cluster::{Cluster, wait_until};
use crate::support::{find_free_addresses, run_coronet};
use crate::{exchange_text, expect_failure, run_line};

fn wait_for_alive(cluster: &Cluster, at: usize, count: usize) {
    let client = cluster.connect_client(at);
    wait_until("the node knows who is alive", || {
        client.topology().unwrap().unwrap().nodes.iter().filter(|node| node.alive).count() == count
    });
}

#[test]
fn last_node_serves_at_the_level_available_of_a_request_or_keyspace() {
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses()[0];
    let client = cluster.connect_client(0);
    wait_until("a new cluster has the newest version", || {
        client.stats().unwrap().get("cluster.version") > Some(1)
    });
    run_line(addr, "keyspace create carts --r available --w available");
    assert!(run_line(addr, "keyspace ls --json").contains(r#""w":"available""#));
    cluster.kill_node(1);
    cluster.kill_node(2);
    wait_for_alive(&cluster, 0, 1);
    expect_failure(addr, "put k v", 5, "`available`");
    run_line(addr, "put k v --w available");
    assert_eq!(run_line(addr, "get k --r available"), "v");
    run_line(addr, "put anna milk --keyspace carts");
    assert_eq!(run_line(addr, "ls --keyspace carts"), "anna\n");
    let options = RequestOptions::new().w(Quorum::AVAILABLE);
    assert_eq!(client.update_with(b"k", &options, |_| Some(vec![1])).unwrap().info.acks, 1);
    run_line(addr, "keyspace set carts --r quorum");
    let carts = client.keyspace("carts");
    let add_tea = |old: &[Sibling]| Some([&old[0].value[..], b", tea"].concat());
    assert!(carts.update_with(b"anna", &RequestOptions::new().r(Quorum(2)), add_tea).is_err());
    assert_eq!(carts.update(b"anna", add_tea).unwrap().value().unwrap(), Some(&b"milk, tea"[..]));
    run_line(addr, "keyspace set carts --w quorum");
    assert!(carts.update(b"anna", |_| None).is_err());
    expect_failure(addr, "put anna tea --keyspace carts", 5, "`available`");
}

#[test]
fn key_without_a_reachable_replica_is_unavailable_but_can_be_updated() {
    let mut cluster = Cluster::start_with::<2>(1, &[("CORONET_PARTITIONS", "16")]);
    let client = cluster.connect_client(0);
    let (topology, other) = (client.topology().unwrap().unwrap(), cluster.node_id(1));
    let key = (b'A'..=b'z').map(|n| [n]).find(|key| topology.replicas_of(key) == [other]).unwrap();
    wait_for_alive(&cluster, 0, 2);
    client.put(&key, b"before").unwrap();
    cluster.kill_node(1);
    wait_for_alive(&cluster, 0, 1);
    assert_eq!(client.get(&key).unwrap_err().code(), Some(ErrorCode::NotEnoughReplicas));
    let guess = client.get_with(&key, &RequestOptions::new().r(Quorum::AVAILABLE)).unwrap();
    assert_eq!((guess.exists(), guess.info.acks), (false, 0));
    let (addr, name) = (&cluster.addresses()[0], str::from_utf8(&key).unwrap());
    let json = run_coronet(addr, &["get", name, "--r", "available", "--json"]).stdout;
    assert!(String::from_utf8(json).unwrap().contains(r#""unconfirmed":true"#));
    expect_failure(addr, &format!("put {name} v --w available --strict"), 5, "a replica is back");
    assert!(client.update(&key, |_| None).is_err());
    client.update(&key, |_: &[Sibling]| Some(b"during".to_vec())).unwrap();
    cluster.restart_node(1);
    wait_until("both values meet", || client.get(&key).is_ok_and(|both| both.siblings.len() == 2));
}

#[test]
fn del_removes_what_it_has_counted_through_a_node_that_missed_the_writes() {
    let settings = &[("CORONET_PARTITIONS", "16"), ("CORONET_CLUSTER_REPAIR_RATE", "0")];
    let mut cluster = Cluster::start_with::<3>(3, settings);
    cluster.kill_node(2);
    // More keys than the budget of read repair covers.
    let keys: Vec<_> = (0..3000).map(|n| format!("k{n}")).collect();
    let start_with_resp = |cluster: &mut Cluster, node| {
        let address: &str = find_free_addresses::<1>().concat().leak();
        cluster.settings = [&settings[..], &[("CORONET_LISTEN_RESP", address)]].concat();
        cluster.restart_and_connect(node);
        address
    };
    cluster.stop_node(0);
    let first = start_with_resp(&mut cluster, 0);
    let writes = keys.chunks(2).map(|pair| format!("SET {} v\r\nSADD {} m\r\n", pair[0], pair[1]));
    assert_eq!(send_commands(first, &writes.collect::<String>()), "+OK\r\n:1\r\n".repeat(1500));
    // This node has the hints.
    cluster.kill_node(0);
    let behind = start_with_resp(&mut cluster, 2);
    for (command, reply) in [("DEL", ":500\r\n"), ("EXISTS", ":0\r\n")] {
        for batch in keys.chunks(500) {
            assert_eq!(send_commands(behind, &format!("{command} {}\r\n", batch.join(" "))), reply);
        }
    }
}

fn send_commands(address: &str, commands: &str) -> String {
    let replies = exchange_text(address, &format!("{commands}QUIT\r\n"));
    replies.strip_suffix("+OK\r\n").unwrap().to_owned()
}
