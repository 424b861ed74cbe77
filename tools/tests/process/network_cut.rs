//! Network partitions between processes: both sides continue to serve, and after healing each key
//! has exactly the values that were written.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use coronet_net::client::blocking::Client;
use coronet_net::client::{ClientError, FeedStart, RequestOptions};
use coronet_net::{ErrorCode, Quorum, QuorumMode, ReplyFlags};

use crate::cluster::{Cluster, wait_until, with_all_replicas, with_strict_quorum};
use crate::run_line;

/// Keys that are read from all replicas after healing.
const READ_KEYS: u32 = 24;
/// Keys that are not read before hinted handoff has delivered them.
const HINTED_KEYS: u32 = 24;

fn with_sloppy_quorum(r_and_w: u8) -> RequestOptions {
    let options = RequestOptions::new().quorum_mode(QuorumMode::Sloppy);
    options.r(Quorum(r_and_w)).w(Quorum(r_and_w))
}

fn make_key(n: u32) -> Vec<u8> {
    format!("cart/{n:03}").into_bytes()
}

type Values = BTreeSet<Vec<u8>>;

fn read_values(client: &Client, key: &[u8], options: &RequestOptions) -> Option<Values> {
    let found = client.get_with(key, options).ok()?;
    let count = found.siblings.len();
    let values: Values = found.siblings.into_iter().map(|sibling| sibling.value).collect();
    assert_eq!(values.len(), count, "one write is shown twice");
    Some(values)
}

/// Writes a key 1 to 3 times on one side of the partition, each time with the context of the
/// previous write. Every third key is written once more with `base`, the context from before the
/// partition, which creates a sibling. Returns the siblings that this side must have.
fn write_side(
    client: &Client,
    side: &str,
    n: u32,
    base: &[u8],
    options: &RequestOptions,
) -> Values {
    let mut context = base.to_vec();
    let mut latest = Vec::new();
    for step in 0..=n % 3 {
        latest = format!("{side} {n} {step}").into_bytes();
        let write_options = options.clone().context(context);
        context = client
            .put_with(&make_key(n), &latest, &write_options)
            .expect("both sides serve")
            .context;
    }
    let mut siblings = Values::from([latest]);
    if n % 3 == 1 {
        let stale = format!("{side} {n} stale").into_bytes();
        let write_options = options.clone().context(base);
        client.put_with(&make_key(n), &stale, &write_options).expect("both sides serve");
        siblings.insert(stale);
    }
    siblings
}

fn is_refused(error: &ClientError) -> bool {
    error.code() == Some(ErrorCode::NotEnoughReplicas) && !error.possibly_applied()
}

/// Waits until a node suspects exactly `unreachable` of its peers.
fn wait_for_suspects(client: &Client, unreachable: usize) {
    wait_until("the partition is detected", || {
        let topology = client.topology().unwrap().expect("a cluster");
        topology.nodes.iter().filter(|node| !node.alive).count() == unreachable
    });
}

/// Isolates the nodes `island` of `N`, writes on both sides, heals the network and compares the
/// values of all replicas with those written.
fn check_partition<const N: usize>(island: &[usize], island_quorum: u8, mainland_quorum: u8) {
    let cluster = Cluster::start_partitionable::<N>(3);
    let proxies = cluster.proxies.as_ref().unwrap();
    let minority = cluster.connect_client(island[0]);
    let majority = cluster.connect_client(0);
    let before = |n| {
        let stored = majority.put_with(&make_key(n), b"before", &with_all_replicas());
        stored.expect("all replicas are up").context
    };
    let bases: Vec<_> = (0..READ_KEYS + HINTED_KEYS).map(before).collect();

    proxies.isolate_nodes(island);
    wait_for_suspects(&minority, N - island.len());
    wait_for_suspects(&majority, island.len());
    let island_options = with_sloppy_quorum(island_quorum);
    let mainland_options = with_sloppy_quorum(mainland_quorum);
    let mut expected = Vec::new();
    for (n, base) in (0..).zip(&bases) {
        let mut siblings = write_side(&minority, "island", n, base, &island_options);
        let found = read_values(&minority, &make_key(n), &island_options);
        assert_eq!(found.as_ref(), Some(&siblings), "key {n}");
        let others = write_side(&majority, "mainland", n, base, &mainland_options);
        let found = read_values(&majority, &make_key(n), &mainland_options);
        assert_eq!(found.as_ref(), Some(&others), "key {n}");
        siblings.extend(others);
        expected.push(siblings);
    }

    proxies.heal_partition();
    cluster.wait_until_all_connected();
    // Without any read, hinted handoff brings the writes of both sides to each replica.
    for index in 0..N {
        let client = cluster.connect_client(index);
        let options = with_strict_quorum().r(Quorum(1));
        wait_until("hints drain", || {
            let hinted = READ_KEYS..READ_KEYS + HINTED_KEYS;
            hinted.into_iter().all(|n| {
                read_values(&client, &make_key(n), &options).as_ref() == Some(&expected[n as usize])
            })
        });
    }
    for (n, expected) in (0..READ_KEYS).zip(&expected) {
        for index in [0, island[0]] {
            let client = cluster.connect_client(index);
            let read = || read_values(&client, &make_key(n), &with_all_replicas());
            // With more nodes than replicas, the writes of a side may arrive only as hints.
            if N > 3 {
                wait_until("hints drain", || read().as_ref() == Some(expected));
            }
            assert_eq!(read().as_ref(), Some(expected), "key {n} through node {index}");
        }
    }
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn writes_on_both_sides_of_a_partition_become_siblings() {
    check_partition::<3>(&[2], 1, 2);
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn fallback_replicas_serve_both_sides_and_deliver_hints() {
    check_partition::<5>(&[3, 4], 2, 2);
}

#[test]
fn isolated_node_refuses_strict_requests_immediately() {
    let cluster = Cluster::start_partitionable::<3>(3);
    let proxies = cluster.proxies.as_ref().unwrap();
    let minority = cluster.connect_client(2);
    let majority = cluster.connect_client(0);
    majority.put_with(b"k", b"before", &with_all_replicas()).unwrap();
    proxies.isolate_nodes(&[2]);
    wait_for_suspects(&minority, 2);
    let two = with_strict_quorum().r(Quorum(2)).w(Quorum(2));
    let started = Instant::now();
    let put = minority.put_with(b"k", b"refused", &two).unwrap_err();
    let delete = minority.delete_with(b"k", &two).unwrap_err();
    let get = minority.get_with(b"k", &two).unwrap_err();
    // A request that waits for replicas takes 10 seconds.
    assert!(started.elapsed().as_secs() < 8, "refused only after {:?}", started.elapsed());
    for error in [put, delete, get] {
        assert!(is_refused(&error), "{error}");
    }
    let one = minority.get_with(b"k", &with_strict_quorum().r(Quorum(1))).unwrap();
    assert_eq!(one.value().unwrap(), Some(&b"before"[..]));
    assert_eq!(one.info.acks, 1);
    assert!(!one.info.flags.contains(ReplyFlags::SLOPPY));

    wait_for_suspects(&majority, 1);
    // On a busy host the two nodes of the majority may briefly suspect each other.
    let mut found = None;
    wait_until("the majority serves", || {
        found = majority.get_with(b"k", &two).ok();
        found.is_some()
    });
    let context = found.unwrap().context;
    let stored = majority.put_with(b"k", b"after", &two.clone().context(context)).unwrap();
    assert_eq!(stored.info.acks, 2);
    assert_eq!(stored.info.racks, 2);
    proxies.heal_partition();
    cluster.wait_until_connected(2);
    let healed = read_values(&minority, b"k", &with_strict_quorum().r(Quorum(3)));
    assert_eq!(healed, Some(Values::from([b"after".to_vec()])), "a refused write was applied");
}

#[test]
fn client_that_knows_only_the_isolated_node_is_served_by_the_others() {
    let cluster = Cluster::start_partitionable::<3>(3);
    let addr = &cluster.addresses()[2];
    let run = |line| run_line(addr, line);
    run("keyspace create carts --feed 1MiB");
    for index in 0..2 {
        let carts = cluster.connect_client(index).keyspace("carts");
        wait_until("the keyspace is known", || carts.get(b"k").is_ok());
    }
    cluster.proxies.as_ref().unwrap().isolate_nodes(&[2]);
    for (index, suspects) in [1, 1, 2].into_iter().enumerate() {
        wait_for_suspects(&cluster.connect_client(index), suspects);
    }
    run("put k v --ttl 1h --keyspace carts");
    assert_eq!(run("get k --keyspace carts"), "v");
    assert_eq!(run("ls --keyspace carts"), "k\n");
    let connect = || Client::connect(addr.as_str()).unwrap().keyspace("carts");
    assert!(connect().multi_get(&[b"j", b"k"]).iter().all(Result::is_ok));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let carts =
        runtime.block_on(coronet_net::client::Client::connect(addr)).unwrap().keyspace("carts");
    let mut watch = runtime.block_on(carts.watch(b"", FeedStart::Oldest)).unwrap();
    wait_until("the watch has the write", || {
        !runtime.block_on(watch.next()).unwrap().changes.is_empty()
    });
}

#[test]
fn monotonic_read_fails_until_other_replicas_have_the_value() {
    let cluster = Cluster::start_partitionable::<3>(3);
    let proxies = cluster.proxies.as_ref().unwrap();
    let writer = cluster.connect_client(2);
    writer.put_with(b"k", b"old", &with_all_replicas()).unwrap();
    proxies.isolate_nodes(&[2]);
    let one = with_strict_quorum().r(Quorum(1)).w(Quorum(1));
    writer.put_with(b"k", b"new", &one).unwrap();
    // Only one replica has "new": a read here and then elsewhere goes back in time.
    assert_eq!(writer.get_with(b"k", &one).unwrap().value().unwrap(), Some(&b"new"[..]));
    let elsewhere = cluster.connect_client(0).get_with(b"k", &one).unwrap();
    assert_eq!(elsewhere.value().unwrap(), Some(&b"old"[..]));
    let monotonic = one.monotonic(true).timeout(Duration::from_secs(2));
    writer.get_with(b"k", &monotonic).expect_err("the value cannot reach another replica");

    proxies.heal_partition();
    let long_timeout = monotonic.clone().timeout(Duration::from_secs(10));
    wait_until("the monotonic read succeeds", || writer.get_with(b"k", &long_timeout).is_ok());
    let own_copy = with_strict_quorum().r(Quorum(1));
    for index in 0..3 {
        let found = cluster.connect_client(index).get_with(b"k", &own_copy).unwrap();
        assert_eq!(found.value().unwrap(), Some(&b"new"[..]), "node {index} after the read");
    }
}
