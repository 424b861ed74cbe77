//! Restores together with regions, the change feed and dropped keyspaces.

use coronet_net::client::FeedStart;
use coronet_net::client::blocking::Client;
use coronet_net::{ErrorCode, Mutation, MutationOp};

use super::{connect, read_contents, start_line, start_with_repository};
use crate::cluster::{Cluster, wait_until, with_all_replicas};
use crate::{expect_failure, run_json, run_line, wait_for_stdout, wait_for_success};

/// Tombstones are collected within seconds.
const SETTINGS: &[(&str, &str)] =
    &[("CORONET_CLUSTER_REPAIR_INTERVAL", "3s"), ("CORONET_PARTITIONS", "16")];

fn wait_for_collection(client: &Client) {
    wait_until("a tombstone is collected", || {
        client.stats().unwrap().get("node.keys_collected") > Some(0)
    });
}

/// Writes four keys. The counters have more increments than receipts, which would reveal twins.
fn write_each_type(client: &Client, prefix: &str) {
    let key = |name| format!("{prefix}/{name}").into_bytes();
    client.put(&key("plain"), b"saved").unwrap();
    client.mutate(&key("set"), &MutationOp::Add(vec!["a".into(), "b".into()]).into()).unwrap();
    let in_map = Mutation { path: vec!["field".into()], ..Mutation::increment(1) };
    for _ in 0..40 {
        client.mutate(&key("counter"), &Mutation::increment(1)).unwrap();
        client.mutate(&key("map"), &in_map).unwrap();
    }
}

#[test]
#[ignore = "waits for timers of real nodes"]
fn region_that_is_filled_from_an_old_backup_equals_its_partner() {
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let clusters = [(); 2].map(|()| Cluster::start_with::<1>(1, SETTINGS));
    let [east, west] = &clusters.each_ref().map(|cluster| cluster.addresses().remove(0));
    let client = connect(east);
    write_each_type(&client, "same");
    write_each_type(&client, "changed");
    client.put(b"collected", b"saved").unwrap();
    run_line(east, "keyspace create dropped");
    run_line(east, &format!("backup create {repository}"));
    run_line(east, "keyspace drop dropped --yes");
    client.delete(b"collected").unwrap();
    write_each_type(&client, "changed");
    client.mutate(b"changed/set", &MutationOp::Remove(vec!["a".into()]).into()).unwrap();
    client.put(b"new", b"later").unwrap();
    wait_for_collection(&client);
    client.delete(b"changed/plain").unwrap();
    let expected = read_contents(east, "default", "");

    let fill = format!("restore {repository} --from-region east");
    expect_failure(west, &fill, 2, "region add");
    for (home, name, other) in [(east, "west", west), (west, "east", east)] {
        wait_for_success("the region is added", home, &format!("region add {name} {other} --yes"));
    }
    expect_failure(west, &format!("restore {repository} --only default"), 5, "--from-region east");
    expect_failure(
        west,
        &fill,
        2,
        "does not replicate dropped: fill the others with --only default",
    );
    let counts = run_json(west, &format!("{fill} --only default"));
    assert!(counts["restored"] == 4 && counts["kept"] == 5, "{counts}");
    assert_eq!(read_contents(west, "default", ""), read_contents(east, "default", "same/"));
    let _relays = [east, west].map(|addr| start_line(addr, "region relay"));
    for addr in [east, west] {
        wait_for_stdout("the relay has caught up", addr, "region status", "have arrived");
        assert_eq!(read_contents(addr, "default", ""), expected);
    }

    run_line(
        west,
        &format!("restore {repository} --only default --prefix changed/ --overwrite --yes"),
    );
    wait_until("the restore arrives", || run_line(east, "get changed/counter").trim() == "40");
}

#[test]
fn restored_copy_is_paired_with_its_source_only_on_request() {
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let clusters = [(); 2].map(|()| Cluster::start_with::<1>(1, &SETTINGS[1..]));
    let [east, west] = &clusters.each_ref().map(|cluster| cluster.addresses().remove(0));
    run_line(east, "put name anna");
    run_line(east, &format!("backup create {repository}"));
    run_line(west, &format!("restore {repository}"));
    run_line(east, "delete name");
    for (home, other) in [(east, west), (west, east)] {
        expect_failure(home, &format!("region add other {other} --yes"), 2, "--from-region");
    }
    wait_for_success("the region is added", east, &format!("region add west {west} --merge --yes"));
}

#[test]
fn one_common_key_behind_a_thousand_others_is_found() {
    let clusters = [(); 2].map(|()| Cluster::start_with::<1>(1, &SETTINGS[1..]));
    let [east, west] = &clusters.each_ref().map(|cluster| cluster.addresses().remove(0));
    let map = coronet_ring::PartitionMap::new(16, 1).unwrap();
    let mut keys = (0..u32::MAX).map(|n| format!("z{n}"));
    let last = keys.find(|key| map.partition_of(key.as_bytes()).0 == 15).unwrap();
    let files = tempfile::tempdir().unwrap();
    (0..1200).for_each(|n| std::fs::write(files.path().join(n.to_string()), "v").unwrap());
    for (addr, prefix) in [(east, "e"), (west, "w")] {
        run_line(addr, &format!("load --quiet --prefix {prefix} {}", files.path().display()));
        run_line(addr, &format!("put {last} v"));
    }
    expect_failure(east, &format!("region add west {west} --yes"), 2, &last);
}

#[test]
fn restored_value_is_the_newest_change_in_the_feed() {
    let (_scratch, node, repository) = start_with_repository(SETTINGS);
    run_line(&node.addr, "keyspace create prices --lww --feed 16MiB");
    let client = connect(&node.addr).keyspace("prices");
    let keys = ["changed", "deleted", "collected"].map(str::as_bytes);
    for key in keys {
        client.put(key, b"good").unwrap();
    }
    run_line(&node.addr, &format!("backup create {repository}"));
    let mut watch = client.watch(b"", FeedStart::Now).unwrap();
    client.delete(b"collected").unwrap();
    wait_for_collection(&client);
    client.put(b"changed", b"bad").unwrap();
    client.delete(b"deleted").unwrap();
    let restore = format!("restore {repository} --overwrite --yes");
    assert_eq!(run_json(&node.addr, &restore)["restored"], 3);
    assert_eq!(run_json(&node.addr, &restore)["equal"], 3);

    let mut changes = Vec::new();
    wait_until("the feed has all changes", || {
        changes.extend(watch.next_batch().unwrap().changes);
        changes.len() >= 6
    });
    for key in keys {
        let of_key = changes.iter().rev().filter(|change| change.key == key);
        let newest = of_key.max_by_key(|change| change.hlc).unwrap();
        assert!(newest.siblings.iter().map(|sibling| &sibling.value).eq([b"good"]), "{changes:?}");
    }
}

#[test]
fn dropped_keyspace_is_restored_under_its_name_without_later_keys() {
    let scratch = tempfile::tempdir().unwrap();
    let repository = scratch.path().display();
    let mut cluster = Cluster::start_with::<2>(2, &SETTINGS[1..]);
    let addr = &cluster.addresses()[0];
    run_line(addr, "keyspace create carts --feed 16MiB");
    let client = cluster.connect_client(0).keyspace("carts");
    let put = |key: &[u8]| {
        wait_until("both replicas store", || {
            client.put_with(key, b"1", &with_all_replicas()).is_ok()
        });
    };
    put(b"saved");
    let saved = read_contents(addr, "carts", "");
    run_line(addr, &format!("backup create {repository}"));
    for is_drop_missed in [false, true] {
        let mut watch = client.watch(b"", FeedStart::Now).unwrap();
        put(b"later");
        if is_drop_missed {
            cluster.kill_node(1);
        }
        run_line(addr, "keyspace drop carts --yes");
        if is_drop_missed {
            assert!(client.create_keyspace("carts", &[("reuse_name", "yes")]).is_err());
            cluster.restart_and_connect(1);
        }
        run_line(addr, &format!("restore {repository}"));
        assert_eq!(read_contents(addr, "carts", ""), saved);
        assert_eq!(watch.next_batch().unwrap_err().code(), Some(ErrorCode::PositionTooOld));
    }
}
