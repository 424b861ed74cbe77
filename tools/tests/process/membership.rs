//! Changes of the cluster from the command line.

use coronet_net::client::blocking::Client;

use crate::cluster::{Cluster, wait_until};
use crate::support::run_coronet;
use crate::{expect_failure, run_line, try_line};

/// Repeats a command until `cluster status` shows its effect: an election may outlast its timeout.
fn change_until(addr: &str, line: &str, status: &str) {
    wait_until(line, || {
        try_line(addr, line);
        run_line(addr, "cluster status").contains(status)
    });
}

#[test]
fn n_grows_by_plan_and_a_canceled_plan_leaves_it() {
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_PARTITIONS", "16")]);
    let addr = &cluster.addresses()[0];
    run_line(addr, "keyspace create carts --n 1");
    let keys = ["a", "b", "c", "d", "e", "f"];
    for key in keys {
        run_line(addr, &format!("put {key} v --keyspace carts"));
    }
    expect_failure(addr, "cluster plan --replicas carts=4", 2, "use 1 to 3");
    expect_failure(addr, "cluster plan --replicas crats=2", 2, "keyspace ls");
    let plan = run_line(addr, "cluster plan --replicas carts=3");
    assert!(plan.contains("becomes N = 3, R = 2, W = 2"), "{plan}");
    change_until(addr, "cluster commit --replicas carts=3", "placement of epoch 2");
    cluster.kill_node(2);
    change_until(addr, "cluster commit --replicas carts=2", "filling");
    change_until(addr, "cluster cancel", "no change is under way");
    run_line(addr, "keyspace set carts --w 3");
    cluster.kill_node(1);
    for key in keys {
        assert_eq!(run_line(addr, &format!("get {key} --keyspace carts --r 1")), "v");
    }
}

#[test]
fn keys_stay_readable_and_listed_after_a_split_and_a_move() {
    let cluster = Cluster::start_with::<3>(1, &[("CORONET_PARTITIONS", "16")]);
    let addresses = cluster.addresses();
    let addr = &addresses[0];
    let client = cluster.connect_client(0);
    let keys: Vec<_> = (0..300).map(|n| format!("key-{n:03}")).collect();
    for key in &keys {
        client.put(key.as_bytes(), b"v").unwrap();
    }
    expect_failure(addr, "cluster plan --partitions 24", 2, "power of two from 16 to 4096");
    change_until(addr, "cluster commit --partitions 128", "placement of epoch 2");
    let heavier = format!("cluster commit --weight {}=3", addresses[1]);
    change_until(addr, &heavier, "placement of epoch 3");
    assert!(run_line(addr, "ring").contains("128 partitions"));
    let client = Client::connect(addr.as_str()).unwrap();
    let topology = client.topology().unwrap().unwrap();
    for key in &keys {
        let found = client.get(key.as_bytes()).unwrap();
        assert!(found.exists(), "{key}");
        assert_eq!(topology.replicas_of(key.as_bytes()), [found.info.node], "{key}");
    }
    let listing = run_line(addr, "ls key-");
    let mut listed: Vec<_> = listing.lines().collect();
    listed.sort_unstable();
    assert_eq!(listed, keys);

    let remove = ["cluster", "commit", "--remove", addresses[2].as_str(), "--yes", "--json"];
    wait_until("a script is warned of a removal", || {
        let output = run_coronet(addr, &remove);
        String::from_utf8_lossy(&output.stderr).contains("warning: this gives up the writes")
    });
}
