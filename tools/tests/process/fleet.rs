//! A cluster whose nodes share their settings changes, and its Redis clients follow.

use std::collections::BTreeSet;

use redis::{Connection, FromRedisValue, RedisResult, Value};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::support::{Server, find_free_addresses, run_coronet};
use crate::{
    expect_failure, read_stdout, run_line, split_words, try_line, wait_for_stdout, wait_for_success,
};

const KEYS: usize = 60;

/// The first three hosts are in the list.
struct Fleet {
    dir: TempDir,
    clients: [String; 4],
    peers: [String; 4],
    resp: [String; 4],
    http: [String; 4],
}

impl Fleet {
    /// No client has asked for the slots yet.
    fn start() -> (Fleet, Vec<Server>) {
        let [clients, peers, resp, http] = [(); 4].map(|()| find_free_addresses());
        let fleet = Fleet { dir: tempfile::tempdir().unwrap(), clients, peers, resp, http };
        let nodes = Vec::from_iter((0..3).map(|host| fleet.start_node(host, "disk")));
        for resp in &fleet.resp[..3] {
            let mut redis = connect(resp);
            wait_until("the node knows the shares", || {
                send::<String>(&mut redis, "CLUSTER INFO").unwrap().contains("cluster_size:3")
            });
        }
        let mut redis = connect(&fleet.resp[0]);
        for key in 0..KEYS {
            wait_until("the key is set", || {
                send::<()>(&mut redis, &format!("SET {key} v")).is_ok()
            });
        }
        (fleet, nodes)
    }

    fn start_node(&self, host: usize, disk: &str) -> Server {
        let dir = self.dir.path().join(format!("{disk}-{host}"));
        let settings = [
            ("CORONET_CLUSTER_INITIAL_NODES", &*self.peers[..3].join(",")),
            ("CORONET_PARTITIONS", "16"),
            ("CORONET_SHUTDOWN_DELAY", "0s"),
            ("CORONET_LISTEN_PEERS", &self.peers[host]),
            ("CORONET_LISTEN_RESP", &self.resp[host]),
            ("CORONET_LISTEN_HTTP", &self.http[host]),
        ];
        Server::start_at(&self.clients[host], &dir, &settings)
    }

    fn wait_for_shares(&self, hosts: std::ops::Range<usize>, count: usize) {
        for host in hosts {
            let mut redis = connect(&self.resp[host]);
            wait_until("the node names the shares", || {
                send::<Vec<Value>>(&mut redis, "CLUSTER SLOTS").is_ok_and(|it| it.len() == count)
            });
        }
    }

    /// Where the host sends a cluster client with each key; `None` if it serves that itself.
    fn list_redirections(&self, host: usize) -> BTreeSet<Option<String>> {
        let mut redis = connect(&self.clients[host]);
        let ask = |key| {
            let error = send::<Value>(&mut redis, &format!("GET {key}")).err()?;
            Some(error.redirect_node().map_or_else(|| error.to_string(), |(to, _)| to.to_owned()))
        };
        (0..KEYS).map(ask).collect()
    }
}

fn connect(address: &str) -> Connection {
    redis::Client::open(format!("redis://{address}")).unwrap().get_connection().unwrap()
}

fn send<T: FromRedisValue>(redis: &mut Connection, line: &str) -> RedisResult<T> {
    redis::Cmd::new().arg(split_words(line)).query(redis)
}

fn scan_keys(redis: &mut Connection) -> Vec<String> {
    let (mut cursor, mut keys) = (0, Vec::new());
    loop {
        let (next, page): (u64, Vec<String>) = send(redis, &format!("SCAN {cursor}")).unwrap();
        keys.extend(page);
        cursor = next;
        if cursor == 0 {
            return keys;
        }
    }
}

#[test]
fn cluster_clients_see_each_key_once_and_follow_a_node_that_joins_and_leaves() {
    let (fleet, _nodes) = Fleet::start();
    let mut shares = Vec::from_iter(fleet.clients[..3].iter().map(|it| connect(it)));
    let scanned = Vec::from_iter(shares.iter_mut().flat_map(scan_keys));
    assert_eq!([scanned.len(), BTreeSet::from_iter(&scanned).len()], [KEYS; 2]);
    let counts = shares.iter_mut().map(|it| send::<usize>(it, "DBSIZE").unwrap());
    assert_eq!(counts.sum::<usize>(), KEYS);
    let mut single = connect(&fleet.resp[0]);
    assert_eq!(scan_keys(&mut single).len(), KEYS);
    assert!(send::<String>(&mut single, "INFO").unwrap().contains("cluster_enabled:1"));
    let sha: String = send(&mut single, "SCRIPT LOAD return(7)").unwrap();

    // Start times have whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    let _fourth = fleet.start_node(3, "disk");
    let fourth = Some(fleet.clients[3].clone());
    fleet.wait_for_shares(0..4, 4);
    wait_until("clients learn of the node", || fleet.list_redirections(0).contains(&fourth));
    assert!(fleet.list_redirections(0).contains(&None));
    for host in [1, 3] {
        let mut redis = connect(&fleet.resp[host]);
        wait_until("the script arrives", || send(&mut redis, &format!("EVALSHA {sha} 0")) == Ok(7));
    }
    assert_eq!(send::<Vec<String>>(&mut single, "MGET 1 2 3 4 5 6 7 8").unwrap(), ["v"; 8]);

    run_line(&fleet.clients[0], "cluster commit --wait");
    run_line(&fleet.clients[0], &format!("cluster commit --wait --leave {}", fleet.clients[3]));
    let others = BTreeSet::from_iter(fleet.clients[..3].iter().cloned().map(Some));
    wait_until("the node sends all clients away", || fleet.list_redirections(3) == others);
    let mut stale = connect(&fleet.clients[3]);
    assert_eq!(scan_keys(&mut stale).len(), KEYS);
    assert_eq!(send::<usize>(&mut stale, "DBSIZE").unwrap_err().code(), Some("CLUSTERDOWN"));
    assert_eq!(send(&mut stale, "DBSIZE"), Ok(0));

    fleet.wait_for_shares(0..3, 3);
    send::<()>(&mut shares[0], "FLUSHALL").unwrap();
    assert_eq!(send(&mut single, "DBSIZE"), Ok(0));
    send::<()>(&mut single, "SELECT 2").unwrap();
    send::<()>(&mut single, "SET other v").unwrap();
    send::<()>(&mut single, "FLUSHALL").unwrap();
    assert_eq!(send(&mut single, "DBSIZE"), Ok(0));
    assert_eq!(send(&mut connect(&fleet.resp[1]), "DBSIZE"), Ok(0));
}

#[test]
fn cluster_client_that_has_missed_the_return_of_a_node_misses_no_key() {
    let (fleet, mut nodes) = Fleet::start();
    nodes.pop().unwrap().kill9();
    fleet.wait_for_shares(0..2, 2);
    let connect_all = || [0, 1].map(|host| connect(&fleet.clients[host]));
    let mut early = connect_all();
    let _returned = fleet.start_node(2, "disk");
    fleet.wait_for_shares(0..3, 3);
    // A client may connect to a node only when it needs it.
    for known in [&mut early, &mut connect_all()] {
        assert_eq!(BTreeSet::from_iter(known.iter_mut().flat_map(scan_keys)).len(), KEYS);
        let listed = known.iter_mut().flat_map(|it| send::<Vec<String>>(it, "KEYS *").unwrap());
        assert_eq!(BTreeSet::from_iter(listed).len(), KEYS);
        assert_eq!(send::<usize>(&mut known[0], "DBSIZE").unwrap_err().code(), Some("CLUSTERDOWN"));
    }
    early.iter_mut().for_each(|it| send::<()>(it, "FLUSHDB").unwrap());
    assert_eq!(send(&mut connect(&fleet.resp[0]), "DBSIZE"), Ok(0));
}

#[test]
fn listed_node_on_an_empty_disk_replaces_its_former_self_only_at_a_commit() {
    let (fleet, mut nodes) = Fleet::start();
    let first = &fleet.clients[0];
    let wait_for_plan = |text: &str| wait_for_stdout(text, first, "cluster plan", text);
    nodes.pop().unwrap().kill9();
    let unmounted = fleet.start_node(2, "unmounted");
    assert!(unmounted.read_log().contains("if its volume is not mounted"));
    wait_for_plan("replaces its former self");
    expect_failure(first, "cluster commit", 2, "--yes");
    assert!(read_stdout(first, "status").contains("another node runs at the address"));

    unmounted.kill9();
    let mounted = fleet.start_node(2, "disk");
    wait_for_success("the original serves", first, "get 1 --r 3 --strict");
    run_line(first, "cluster commit --wait");
    wait_for_success("the cluster is healthy", first, "status");

    mounted.kill9();
    let _replacement = fleet.start_node(2, "new");
    wait_for_plan("replaces its former self");
    run_line(first, "cluster commit --wait --yes");
    wait_for_success("the cluster is healthy", first, "status");
    nodes.into_iter().for_each(Server::kill9);
    for key in 0..KEYS {
        let line = format!("get {key} --r 1");
        wait_until("the new disk has the key", || {
            try_line(&fleet.clients[2], &line).stdout == b"v"
        });
    }
}

#[test]
fn empty_node_that_has_started_before_the_members_joins_them() {
    let (fleet, nodes) = Fleet::start();
    nodes.into_iter().for_each(Server::kill9);
    let _early = fleet.start_node(2, "new");
    let _members = [0, 1].map(|host| fleet.start_node(host, "disk"));
    wait_until("the node serves", || run_coronet(&fleet.clients[2], &["get", "1"]).stdout == b"v");
}

#[test]
fn listed_nodes_that_have_all_lost_their_disks_found_no_cluster_beside_a_member() {
    let (fleet, nodes) = Fleet::start();
    let _fourth = fleet.start_node(3, "disk");
    fleet.wait_for_shares(0..4, 4);
    run_line(&fleet.clients[0], "cluster commit --wait");
    nodes.into_iter().for_each(Server::kill9);
    let empty = Vec::from_iter((0..3).map(|host| fleet.start_node(host, "new")));
    // The first one that has a placement is barred, so the others may never get one.
    wait_until("a node is barred", || {
        empty.iter().any(|it| it.read_log().contains("an older cluster"))
    });
    for node in &empty {
        assert!(!try_line(&node.addr, "put k v --w 1 --deadline-ms 300").status.success());
    }
}

#[test]
fn refused_commands_are_counted_by_name_and_logged_once() {
    let dir = tempfile::tempdir().unwrap();
    let [resp, http] = find_free_addresses();
    let node = Server::start_with(
        dir.path(),
        &[("CORONET_LISTEN_RESP", &resp), ("CORONET_LISTEN_HTTP", &http)],
    );
    let mut redis = connect(&resp);
    let lines = [
        "ZADD k 1 a",
        "EVAL return(redis.call('get','other')) 1 k",
        "NOTHING",
        "CONFIG SET a b",
        "INCR",
    ];
    for line in lines.iter().cycle().take(15) {
        assert!(send::<Value>(&mut redis, line).is_err());
    }
    let expected = ["CONFIG", "EVAL", "ZADD", "other"]
        .map(|it| format!("coronet_redis_refusals_total{{command=\"{it}\"}} 3"));
    wait_until("the metrics have the refusals", || {
        let curl = std::process::Command::new("curl")
            .args(["-s", "--noproxy", "*", &format!("{http}/metrics")])
            .output();
        let metrics = String::from_utf8(curl.unwrap().stdout).unwrap();
        metrics.lines().filter(|it| it.starts_with("coronet_redis_refusals")).eq(&expected)
    });
    wait_until("the log has them", || {
        node.read_log().matches("refused a Redis command").count() == 4
    });
    assert!(node.read_log().contains("there are no sorted sets"));
}
