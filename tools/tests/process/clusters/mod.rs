//! Clusters of processes whose nodes are killed, stopped and restarted under load.

mod commands;
mod compaction;
mod listings;
mod monitoring;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};

use coronet_net::client::blocking::Client;
use coronet_net::client::{ListOptions, RequestOptions};
use coronet_net::{ErrorCode, Quorum, ReplyFlags};

use crate::cluster::{Cluster, wait_until, with_all_replicas, with_strict_quorum};
use crate::make_key;

fn with_quorum(r_and_w: u8) -> RequestOptions {
    RequestOptions::new().r(Quorum(r_and_w)).w(Quorum(r_and_w))
}

#[test]
fn killed_node_fails_no_request_and_gets_missed_writes_as_hints() {
    let mut cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(0);
    for n in 0..600_u32 {
        if n == 200 {
            cluster.kill_node(2);
        }
        client
            .put_with(&make_key(n), &n.to_le_bytes(), &with_quorum(2))
            .expect("two of three replicas are up");
    }
    let other = cluster.connect_client(1);
    for n in 0..600_u32 {
        let found =
            other.get_with(&make_key(n), &with_quorum(2)).expect("two of three replicas are up");
        assert_eq!(found.value().unwrap(), Some(&n.to_le_bytes()[..]), "key {n}");
    }
    // No read repairs the restarted node: hinted handoff must deliver what it missed.
    cluster.restart_node(2);
    let restarted = cluster.connect_client(2);
    let own = with_strict_quorum().r(Quorum(1));
    wait_until("hints arrive", || {
        (0..600_u32).all(|n| {
            restarted
                .get_with(&make_key(n), &own)
                .is_ok_and(|found| found.value().unwrap() == Some(&n.to_le_bytes()[..]))
        })
    });
}

/// Restarts one node after the other while three clients write and read.
#[test]
fn rolling_restart_fails_no_request() {
    let mut cluster = Cluster::start::<3>(3);
    let addresses = cluster.addresses();
    let stop = AtomicBool::new(false);
    let (done, failed) = std::thread::scope(|scope| {
        let run_client = |number: u32| {
            let client = Client::connect(addresses.clone()).unwrap();
            let mut failed = Vec::new();
            let mut done = 0_u32;
            while !stop.load(Ordering::Relaxed) {
                let key = make_key(number * 100_000 + done);
                let value = done.to_le_bytes();
                match client.put_with(&key, &value, &with_quorum(2)) {
                    Ok(_) => match client.get_with(&key, &with_quorum(2)) {
                        Ok(found) if found.value().unwrap() == Some(&value[..]) => {}
                        other => failed.push(format!("get: {other:?}")),
                    },
                    Err(error) => failed.push(format!("put: {error}")),
                }
                done += 1;
            }
            (done, failed)
        };
        let workers: Vec<_> =
            (0..3).map(|number| scope.spawn(move || run_client(number))).collect();
        // The scope waits for the clients, so they must stop after a failure, too.
        let restarted = catch_unwind(AssertUnwindSafe(|| {
            for index in 0..3 {
                cluster.stop_node(index);
                cluster.restart_node(index);
                cluster.wait_until_all_connected();
            }
        }));
        stop.store(true, Ordering::Relaxed);
        restarted.expect("the nodes restart");
        let results = workers.into_iter().map(|worker| worker.join().unwrap());
        results.fold((0, Vec::new()), |(done, mut all), (count, failed)| {
            all.extend(failed);
            (done + count, all)
        })
    });
    assert!(failed.is_empty(), "{} of {done} failed: {:?}", failed.len(), failed.first());
    assert!(done > 10, "only {done} requests");
}

#[test]
fn killed_cluster_retains_all_writes_and_lists_each_key_once() {
    let mut cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(1);
    let expected: BTreeSet<Vec<u8>> = (0..200).map(make_key).collect();
    for key in &expected {
        client.put_with(key, b"kept", &with_quorum(2)).unwrap();
    }
    client.put_with(b"key/gone", b"x", &with_quorum(3)).unwrap();
    client.delete_with(b"key/gone", &with_quorum(3)).unwrap();
    drop(client);
    cluster.crash_and_restart();
    cluster.wait_until_all_connected();
    for index in 0..3 {
        let client = cluster.connect_client(index);
        let listed: Vec<Vec<u8>> = client
            .list(b"key/")
            .map(|entry| {
                let entry = entry.unwrap();
                assert_eq!(entry.siblings, 1, "each key has one value of 4 bytes");
                assert_eq!(entry.bytes, 4, "each key has one value of 4 bytes");
                assert_eq!(entry.hlc, client.get(&entry.key).unwrap().siblings[0].hlc);
                entry.key
            })
            .collect();
        let distinct: BTreeSet<Vec<u8>> = listed.iter().cloned().collect();
        assert_eq!(listed.len(), expected.len(), "node {index}");
        assert_eq!(distinct, expected, "node {index}");
        let keys: Vec<_> = expected.iter().cloned().chain([b"key/gone".to_vec()]).collect();
        let found = client.multi_get_with(&keys, &with_quorum(2));
        let values =
            found.iter().filter(|f| f.as_ref().unwrap().value().unwrap() == Some(b"kept")).count();
        assert_eq!(values, 200, "node {index}");
        assert_eq!(found.len(), 201, "node {index}");
    }
}

#[test]
fn listing_continues_while_nodes_fail() {
    let mut cluster = Cluster::start::<3>(3);
    let client = Client::connect(cluster.addresses()).unwrap();
    let expected: BTreeSet<Vec<u8>> = (0..400).map(make_key).collect();
    for key in &expected {
        client.put_with(key, b"v", &with_quorum(3)).unwrap();
    }
    for n in 0..40 {
        // Deleted keys must not be listed, whichever replicas respond.
        let gone = format!("key/gone/{n}").into_bytes();
        client.put_with(&gone, b"v", &with_quorum(2)).unwrap();
        client.delete_with(&gone, &with_quorum(2)).unwrap();
    }
    let mut listed: Vec<Vec<u8>> = Vec::new();
    for entry in client.list_with(b"key/", ListOptions::new().page_size(10).pages_per_request(1)) {
        // R is 2 by default: any two of the three replicas are enough.
        listed.push(entry.expect("two of three replicas are up").key);
        match listed.len() {
            60 => cluster.kill_node(0),
            140 => {
                cluster.restart_node(0);
                cluster.wait_until_all_connected();
            }
            150 => cluster.kill_node(1),
            230 => {
                cluster.restart_node(1);
                cluster.wait_until_all_connected();
            }
            240 => cluster.kill_node(2),
            _ => {}
        }
    }
    let distinct: BTreeSet<Vec<u8>> = listed.iter().cloned().collect();
    assert_eq!(listed.len(), expected.len(), "each key once");
    assert_eq!(distinct, expected);
}

#[test]
fn deletes_survive_return_of_stale_replica() {
    let mut cluster = Cluster::start::<3>(3);
    let client = cluster.connect_client(0);
    for n in 0..120 {
        client.put_with(&make_key(n), b"old", &with_quorum(3)).unwrap();
    }
    cluster.kill_node(2);
    for n in 0..120 {
        // Half of the deletes carry the context of a read.
        let context = match n % 2 {
            0 => with_quorum(2)
                .context(client.get_with(&make_key(n), &with_quorum(2)).unwrap().context),
            _ => with_quorum(2),
        };
        client.delete_with(&make_key(n), &context).unwrap();
    }
    // The coordinator, which holds part of the hints, is down when the stale replica returns: read
    // repair must restore the deletes, not the old values.
    drop(client);
    cluster.stop_node(0);
    cluster.restart_node(2);
    let restarted = cluster.connect_client(2);
    wait_until("two nodes connect", || {
        restarted.get_with(b"other", &with_strict_quorum().r(Quorum(2))).is_ok()
    });
    for n in 0..120 {
        let found = restarted.get_with(&make_key(n), &with_strict_quorum().r(Quorum(2))).unwrap();
        assert!(!found.exists(), "key {n} is back");
    }
    cluster.restart_node(0);
    cluster.wait_until_all_connected();
    for index in 0..3 {
        let client = cluster.connect_client(index);
        let own = with_strict_quorum().r(Quorum(1));
        wait_until("each replica has the deletes", || {
            (0..120).all(|n| client.get_with(&make_key(n), &own).is_ok_and(|found| !found.exists()))
        });
        for n in 0..120 {
            assert!(
                !client.get_with(&make_key(n), &with_quorum(3)).unwrap().exists(),
                "key {n} is back"
            );
        }
        assert_eq!(client.list(b"key/").count(), 0, "node {index}");
    }
}

#[test]
fn strict_request_fails_immediately_without_enough_replicas() {
    let mut cluster = Cluster::start::<3>(3);
    cluster.kill_node(0);
    cluster.kill_node(2);
    let client = cluster.connect_client(1);
    let two = with_strict_quorum().w(Quorum(2)).r(Quorum(2));
    wait_until("the killed nodes are detected", || {
        let put = client.put_with(b"k", b"refused", &two);
        put.is_err_and(|error| error.code() == Some(ErrorCode::NotEnoughReplicas))
    });
    let get = client.get_with(b"k", &two).unwrap_err();
    assert_eq!(get.code(), Some(ErrorCode::NotEnoughReplicas));
    let bad = client.get_with(b"k", &with_strict_quorum().r(Quorum(4))).unwrap_err();
    assert_eq!(bad.code(), Some(ErrorCode::InvalidArgument));
    // Requests with a quorum of 1 still succeed.
    client.put_with(b"one", b"here", &with_quorum(1)).unwrap();
    assert_eq!(
        client.get_with(b"one", &with_quorum(1)).unwrap().value().unwrap(),
        Some(&b"here"[..])
    );
}

#[test]
fn fallback_replicas_accept_writes_and_hand_them_off() {
    let mut cluster = Cluster::start::<5>(3);
    cluster.stop_node(4);
    let client = cluster.connect_client(0);
    let all = with_quorum(3);
    wait_until("the stopped node is detected", || {
        client.put_with(b"probe", b"x", &all).is_ok_and(|_| {
            (0..40).any(|n| {
                client
                    .put_with(&make_key(n), b"strict", &with_strict_quorum().w(Quorum(3)))
                    .is_err()
            })
        })
    });
    let mut sloppy = 0;
    for n in 0..200 {
        let stored =
            client.put_with(&make_key(n), b"new", &all).expect("a fallback replica counts");
        sloppy += usize::from(stored.info.flags.contains(ReplyFlags::SLOPPY));
    }
    assert!(sloppy > 20, "only {sloppy} of 200 writes used a fallback replica");
    cluster.restart_and_connect(4);
    let restarted = cluster.connect_client(4);
    wait_until("hints arrive", || {
        // R=3 includes the restarted replica; without read repair it must have the value itself.
        (0..200).all(|n| {
            let read = restarted.get_with(&make_key(n), &with_strict_quorum().r(Quorum(3)));
            read.is_ok_and(|found| {
                found.value().unwrap() == Some(b"new")
                    && !found.info.flags.contains(ReplyFlags::REPAIRED)
            })
        })
    });
}

#[test]
fn concurrent_writes_with_equal_context_become_siblings() {
    let cluster = Cluster::start::<3>(3);
    let left = cluster.connect_client(0);
    let right = cluster.connect_client(2);
    left.put_with(b"cart", b"milk", &with_quorum(2)).unwrap();
    let read = left.get_with(b"cart", &with_quorum(2)).unwrap();
    let with_context =
        |found: &coronet_net::client::GetResponse| with_quorum(2).context(found.context.clone());
    left.put_with(b"cart", b"milk eggs", &with_context(&read)).unwrap();
    right.put_with(b"cart", b"milk bread", &with_context(&read)).unwrap();
    let both = right.get_with(b"cart", &with_quorum(2)).unwrap();
    let values: BTreeSet<&[u8]> = both.siblings.iter().map(|sibling| &sibling.value[..]).collect();
    assert_eq!(values, BTreeSet::from([&b"milk eggs"[..], &b"milk bread"[..]]));
    left.put_with(b"cart", b"milk eggs bread", &with_context(&both)).unwrap();
    for client in [&left, &right] {
        let merged = client.get_with(b"cart", &with_quorum(2)).unwrap();
        assert_eq!(merged.value().unwrap(), Some(&b"milk eggs bread"[..]));
        assert_eq!(merged.siblings.len(), 1);
    }
}

#[test]
fn client_sends_to_replicas_and_avoids_killed_node() {
    let mut cluster = Cluster::start::<3>(2);
    let client = Client::connect(cluster.addresses()).unwrap();
    let topology = client.topology().unwrap().expect("a cluster");
    assert_eq!(topology.replicas, 2);
    assert_eq!(topology.nodes.len(), 3);
    for n in 0..50 {
        let stored = client.put_with(&make_key(n), b"v", &with_quorum(1)).unwrap();
        assert!(topology.replicas_of(&make_key(n)).contains(&stored.info.node));
    }
    for n in 50..300 {
        if n == 100 {
            cluster.kill_node(1);
        }
        // The default quorum is sloppy, so a fallback replica counts. A retry must not create a
        // sibling.
        client.put(&make_key(n), b"v").expect("two of three nodes are up");
    }
    wait_until("all keys are readable", || {
        (0..300).all(|n| {
            client.get_with(&make_key(n), &with_quorum(1)).is_ok_and(|found| found.exists())
        })
    });
    for n in 100..300 {
        assert_eq!(client.get(&make_key(n)).unwrap().siblings.len(), 1, "key {n}");
    }
}
