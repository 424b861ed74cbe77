//! Typed values on real nodes: the command line, and deltas between replicas.

use coronet_net::{Mutation, TypedValue};

use super::{expect_failure, run_line, start_node};
use crate::cluster::{Cluster, with_all_replicas};

#[test]
fn mutations_build_a_map_that_get_prints_as_json() {
    let (_scratch, node) = start_node();
    for (line, output) in [
        ("mutate user increment -5 --at stats --at score", "-5"),
        ("mutate user add a b c --at tags", "3"),
        ("mutate user remove b x --at tags", "1"),
        ("mutate user assign-fields name ann city rome", "2"),
        ("mutate user assign bea --at name", "0"),
        ("mutate user remove-fields city", "1"),
        ("mutate user touch --ttl 10h", "1"),
    ] {
        assert_eq!(run_line(&node.addr, line).trim(), output, "{line}");
    }
    let value = serde_json::json!({"name": "bea", "stats": {"score": -5}, "tags": ["a", "c"]});
    let read = |line| run_line(&node.addr, line).parse::<serde_json::Value>().unwrap();
    assert_eq!(read("get user"), value);
    assert_eq!(read("get user --json")["siblings"][0]["type"], "map");
    expect_failure(&node.addr, "mutate user increment", 2, "another type");
    expect_failure(&node.addr, "mutate user assign-fields name", 2, "1 operand:");
}

#[test]
fn replicas_receive_a_large_set_as_deltas() {
    let cluster = Cluster::start::<3>(3);
    let clients = [0, 1, 2].map(|node| cluster.connect_client(node));
    let options = with_all_replicas();
    let members = (0..1000).map(|number| number.to_string());
    clients[0].mutate_with(b"set", &Mutation::add_members(members), &options).unwrap();
    for (number, client) in clients.iter().cycle().take(9).enumerate() {
        let removal = Mutation::remove_members([number.to_string()]);
        assert_eq!(client.mutate_with(b"set", &removal, &options).unwrap().result, 1);
    }
    let mut deltas = 0;
    for client in &clients {
        deltas += client.stats().unwrap().get("node.deltas_merged").unwrap();
        let found = client.multi_get(&[b"set"]).remove(0).unwrap();
        assert!(
            matches!(found.typed_value().unwrap(), Some(TypedValue::Set(set)) if set.len() == 991)
        );
    }
    assert!(deltas > 0);
}

#[test]
fn flushed_sets_are_patched_and_survive_a_kill() {
    let mut cluster = Cluster::start_with::<3>(3, &[("CORONET_MEMORY_MEMTABLE", "1 MiB")]);
    let client = cluster.connect_client(0);
    let add_to_each_set = |members: std::ops::Range<u32>| {
        let mutation = Mutation::add_members(members.map(|number| format!("{number:01000}")));
        for key in 0..24 {
            client.mutate_with(&[key], &mutation, &with_all_replicas()).unwrap();
        }
        let stats = cluster.connect_client(0).stats().unwrap();
        ["engine.user_bytes", "engine.wal_bytes"].map(|name| stats.get(name).unwrap())
    };
    let before = add_to_each_set(0..200);
    add_to_each_set(200..201);
    let after = add_to_each_set(201..202);
    assert!(2 * (after[1] - before[1]) < after[0] - before[0], "{before:?} {after:?}");
    cluster.crash_and_restart();
    cluster.wait_until_connected(0);
    let client = cluster.connect_client(0);
    for key in 0..24 {
        let found = client.multi_get(&[&[key]]).remove(0).unwrap();
        assert!(
            matches!(found.typed_value().unwrap(), Some(TypedValue::Set(set)) if set.len() == 202)
        );
    }
}
