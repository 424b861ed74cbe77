//! Histories in which a rebuild, a move, a stale node or a missed extension could lose or revive a
//! write.

use std::path::Path;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{AdminRequest, GetReply, MutateReply, PutBody, Request};
use coronet_net::{Mutation, Op, Quorum, QuorumMode, RequestFlags, RequestHeader, Status};
use coronet_ring::placement::rebalance_table;
use coronet_ring::topology::Command;
use coronet_ring::{Epoch, Expiry, NodeId};
use coronet_sim::Faults;

use crate::script::{START_TIME, Script, build_keys, bury_value, cut_link, put_scattered_keys};
use crate::support::build_put;

#[test]
fn only_copy_on_a_stale_node_outlasts_the_collection_of_its_later_writes() {
    let mut script = Script::start();
    script.cut_off(0);
    script.settle();
    let keys = build_keys("key", 80);
    script.put(0, &keys[0], None);
    keys[1..].iter().for_each(|key| script.delete(1, key, &script.put(0, key, None)));
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 79);
    script.heal();
    assert!(script.has_value(&keys[0]));
    assert!(!keys[1..].iter().any(|key| script.has_value(key)));
}

#[test]
fn only_copy_on_a_stale_node_outlasts_damage_of_other_keys() {
    let mut script = Script::start();
    let table = script.fill_table("filler");
    script.cut_off(0);
    script.settle();
    let key = &build_keys("key", 1)[0];
    script.put(0, key, None);
    script.settle();
    script.damage(&table);
    script.heal();
    assert!(script.has_value(key));
    assert!(table.0.iter().all(|key| script.has_value(key)));
}

#[test]
#[cfg(debug_assertions)]
fn only_copy_of_an_expiring_value_outlasts_damage_of_other_keys() {
    // Like a value of an earlier release, this one is in no sum, so it stays the only copy.
    let mut script =
        Script::start_with_bug("N=3", 10, Some(coronet_probe::Bug::SumsIgnoreExpiring));
    let table = script.fill_table("filler");
    let key = &build_keys("key", 1)[0];
    script.cut_off(0);
    script.put(0, key, Some(Expiry(u64::MAX / 2)));
    // The power fails before the coordinator stores hints.
    script.while_stopped(&[0], |_| {});
    script.heal();
    assert_ne!(script.read(1, key, Quorum(1)), Status::Ok);
    script.damage(&table);
    script.settle();
    assert!(script.has_value(key));
}

#[test]
fn recent_only_copy_outlasts_a_damaged_block_above_it() {
    let mut script = Script::start_without_stale_nodes();
    let [before, key, after] = ["a", "b", "c"].map(|prefix| build_keys(prefix, 1).remove(0));
    script.cut_off(0);
    script.put(0, &key, None);
    for round in 0..4 {
        script.fill_table(&format!("filler{round}"));
    }
    script.put(0, &before, None);
    script.put(0, &after, None);
    let tables = script.fill_table("last").1;
    script.damage(&(vec![before], tables));
    script.heal();
    script.settle();
    assert!(script.has_value(&key));
}

#[test]
fn value_that_a_damaged_block_uncovers_stays_deleted() {
    let mut script = Script::start();
    let key = &build_keys("a", 1)[0];
    let (_, tables) = bury_value(&mut script, key);
    script.damage(&(vec![key.clone()], tables));
    script.settle();
    assert!(!script.has_value(key));
    assert_eq!(script.read_counter(0, "node.ghosts_dropped"), 1);
}

#[test]
fn uncovered_value_stays_deleted_if_the_other_replicas_have_damage_in_other_keys() {
    let mut script = Script::start();
    let key = &build_keys("a", 1)[0];
    let (fillers, tables) = bury_value(&mut script, key);
    (0..3).for_each(|host| script.cut_off(host));
    script.damage(&(vec![key.clone()], tables));
    for host in [1, 2] {
        let tables = script.list_tables(host);
        script.while_stopped(&[host], |world| {
            let disk = world.hosts[host].env.disk();
            tables.iter().for_each(|table| disk.flip(table, 9 << 10, 1).unwrap());
        });
        fillers.iter().for_each(|filler| _ = script.read(host, filler, Quorum(1)));
    }
    script.world.run_for(START_TIME);
    for host in 0..3 {
        script.operate(host, &Request::Admin(AdminRequest::AcceptLoss));
        script.while_stopped(&[host], |_| {});
        assert!(script.read_counter(host, "node.incomplete_partitions") > 0);
    }
    script.heal();
    assert!(!script.has_value(key));
}

#[test]
fn restored_node_retains_what_it_accepts_until_it_is_stale() {
    check_writes_of_a_restored_node(|_| {});
}

#[test]
fn restored_node_retains_what_it_has_accepted_before_a_restart() {
    check_writes_of_a_restored_node(|script| script.while_stopped(&[0], |_| {}));
}

fn check_writes_of_a_restored_node(before_contact: impl FnOnce(&mut Script)) {
    let mut script = Script::start();
    let copy = script.copy_ghost(b"deleted");
    script.cut_off(0);
    script.restore_disk(0, &copy);
    script.put(0, b"key", None);
    script.delete(1, b"deleted elsewhere", &script.put(0, b"deleted elsewhere", None));
    script.settle();
    script.settle();
    before_contact(&mut script);
    script.heal();
    assert!(script.has_value(b"key"));
    assert!(!script.has_value(b"deleted") && !script.has_value(b"deleted elsewhere"));
}

#[test]
fn deleted_values_stay_away_if_two_replicas_are_restored_at_once() {
    for hosts in [[0, 1], [1, 2]] {
        let mut script = Script::start();
        let keys = put_scattered_keys(&script);
        let copies = hosts.map(|host| (host, script.copy_disk(host)));
        keys[10..].iter().for_each(|(key, context)| script.delete(0, key, context));
        script.settle();
        script.while_stopped(&hosts, |world| {
            copies.iter().for_each(|(host, copy)| world.hosts[*host].env.disk().restore(copy));
        });
        script.settle();
        keys.iter().for_each(|(key, _)| assert_eq!(script.has_value(key), key[0] < 10, "{key:?}"));
    }
}

#[test]
fn returning_node_takes_no_ghost_from_a_restored_replica() {
    let mut script = Script::start();
    let keys = put_scattered_keys(&script);
    script.world.run_for(START_TIME);
    script.cut_off(0);
    script.settle();
    let copy = script.copy_disk(1);
    keys[10..].iter().for_each(|(key, context)| script.delete(2, key, context));
    script.settle();
    // Host 1 cannot drop its ghosts before host 0 has returned.
    script.while_stopped(&[1], |world| {
        world.hosts[1].env.disk().restore(&copy);
        world.peer_network.heal(world.normal_conditions);
        cut_link(world, 1, 2);
    });
    script.world.run_for(START_TIME);
    script.heal();
    keys.iter().for_each(|(key, _)| assert_eq!(script.has_value(key), key[0] < 10, "{key:?}"));
}

#[test]
fn ghost_beside_a_write_that_the_source_has_missed_is_dropped() {
    let mut script = Script::start();
    let key = b"key";
    let (absent, _) = script.read_all(key);
    let context = script.put(1, key, None);
    let copy = script.copy_disk(0);
    script.delete(1, key, &context);
    script.settle();
    script.cut_off(0);
    script.restore_disk(0, &copy);
    script.write(0, &Request::Put(PutBody { key, context: &absent, value: b"new" }), None);
    script.heal();
    assert_eq!(script.read_all(key).1, [b"new"]);
}

#[test]
fn node_on_a_recent_checkpoint_answers_no_read_before_it_is_rebuilt() {
    let mut script = Script::start();
    script.settle();
    script.cut_off(2);
    script.operate(0, &Request::Admin(AdminRequest::Checkpoint { name: "recent" }));
    let request = build_put(b"key", b"v");
    let header = RequestHeader { w: Quorum(2), ..RequestHeader::new(Op::Put, 0) };
    script.expect_ok(0, &request, &header);
    script.while_stopped(&[0], |world| {
        let env = &world.hosts[0].env;
        for (from, to) in [("/var/node", "/var/old"), ("/var/old/checkpoints/recent", "/var/node")]
        {
            world.sim.block_on(env.rename(Path::new(from), Path::new(to))).unwrap();
        }
        world.peer_network.heal(world.normal_conditions);
        [0, 2].into_iter().for_each(|other| cut_link(world, 1, other));
    });
    let status = script.read(2, b"key", Quorum(2));
    assert!(matches!(status, Status::Error(_)), "{status:?}");
    script.heal();
    assert!(script.has_value(b"key"));
}

fn find_own_key(script: &Script, node: NodeId) -> [u8; 1] {
    let table = script.fetch_topology(1).table().clone();
    let is_own = |key: &[u8; 1]| table.preference_list(table.locate_key(key), 1) == [node];
    (0..=u8::MAX).map(|key| [key]).find(is_own).unwrap()
}

fn drain_node(script: &Script, old: NodeId) {
    let table = script.fetch_topology(1).table().clone();
    let mut nodes = table.nodes().to_vec();
    nodes.iter_mut().for_each(|node| node.weight = u32::from(node.id != old));
    let target = rebalance_table(&table, Epoch(table.epoch().0 + 1), nodes).unwrap();
    script.change_topology(1, &Command::Begin { target, lost: [].into(), counts: [].into() });
}

#[test]
fn monotonic_read_of_an_only_replica_needs_its_successor() {
    let mut script = Script::start_with("N=1");
    let old = script.find_node(0);
    let key = &find_own_key(&script, old);
    script.put(0, key, None);
    drain_node(&script, old);
    while script.fetch_topology(0).change().is_none() {
        script.world.run_for(Duration::from_millis(10));
    }
    script.world.run_for(Duration::from_millis(100));
    script.cut_off(0);
    for monotonic in [false, true] {
        let mut header = RequestHeader::new(Op::Get, 0);
        header.consistency.mode = Some(QuorumMode::Strict);
        header.consistency.monotonic = monotonic;
        let status = script.call(0, &Request::Get { key }, &header).header.status;
        assert_eq!(status == Status::Ok, !monotonic, "{status:?}");
    }
}

#[test]
fn change_waits_for_an_old_replica_that_may_still_serve_reads() {
    let mut script = Script::start_world("N=1", 3600);
    drain_node(&script, script.find_node(0));
    while script.fetch_topology(0).change().is_none() {
        script.world.run_for(Duration::from_millis(10));
    }
    script.world.run_for(Duration::from_millis(300));
    assert!(script.fetch_topology(0).target().is_some());
    let path_contains = Some("cluster".to_owned());
    let faults = Faults { write_error: 1_000_000, path_contains, ..Faults::none() };
    script.world.hosts[0].env.disk().set_faults(faults);
    script.settle();

    script.cut_off(0);
    script.while_stopped(&[0], |world| world.hosts[0].env.disk().set_faults(Faults::none()));
    script.settle();
    assert!(script.fetch_topology(0).target().is_some());
    assert!(script.fetch_topology(1).is_settling());
    script.heal();
    assert!(script.fetch_topology(1).change().is_none());
}

#[test]
fn write_of_an_old_replica_that_has_forgotten_the_move_reaches_its_successor() {
    let mut script = Script::start_with("N=1");
    let old = script.find_node(0);
    let key = find_own_key(&script, old);
    let path_contains = Some("cluster".to_owned());
    let faults = Faults { write_error: 1_000_000, path_contains, ..Faults::none() };
    script.world.hosts[0].env.disk().set_faults(faults);

    drain_node(&script, old);
    script.settle();

    script.cut_off(0);
    script.while_stopped(&[0], |world| world.hosts[0].env.disk().set_faults(Faults::none()));
    script.put(0, &key, None);
    script.heal();
    assert!(script.fetch_topology(1).change().is_none());
    assert!(script.has_value(&key));
}

#[test]
fn write_through_a_replica_that_missed_an_extension_spares_the_value() {
    // The replica has dropped its copy, or retains it for a lasting sibling.
    for has_lasting_sibling in [false, true] {
        let mut script = Script::start();
        let key = &b"key"[..];
        let send = |script: &Script, host, request: Request<'_>, flags, expiry| {
            let header = RequestHeader { flags, expiry, ..RequestHeader::new(request.op(), 0) };
            let reply = script.call(host, &request, &header);
            assert!(!matches!(reply.header.status, Status::Error(_)), "{:?}", reply.header);
            reply.body
        };
        let get = |script: &Script| send(script, 1, Request::Get { key }, RequestFlags::NONE, None);
        let put = |context, value| Request::Put(PutBody { key, context, value });
        let absent = get(&script);
        let absent = GetReply::decode(&absent).unwrap().context();
        if has_lasting_sibling {
            send(&script, 0, put(absent, b"lasting"), RequestFlags::NONE, None);
        }
        let soon = Expiry(script.world.hosts[0].env.wall_micros() / 1000 + 5000);
        send(&script, 0, put(absent, b"extended"), RequestFlags::NONE, Some(soon));
        let found = get(&script);
        let found = GetReply::decode(&found).unwrap().context();
        script.cut_off(0);
        script.world.run_for(START_TIME);
        send(&script, 2, put(found, b""), RequestFlags::TOUCH, Some(Expiry::NEVER));
        script.world.run_for(START_TIME);
        // The hint for host 0 is on host 2.
        script.world.stop_process(2, true);
        script.world.peer_network.heal(script.world.normal_conditions);
        script.world.run_for(START_TIME);
        send(&script, 0, put(absent, b"concurrent"), RequestFlags::NONE, None);
        let found = get(&script);
        let found = GetReply::decode(&found).unwrap();
        assert!(found.iter().any(|sibling| sibling.value == b"extended"), "{has_lasting_sibling}");
        assert_eq!(found.len(), 2 + usize::from(has_lasting_sibling));
    }
}

#[test]
fn deletion_outlasts_the_time_to_live_for_a_replica_that_has_extended_the_value() {
    let mut script = Script::start_without_stale_nodes();
    script.alter_default_keyspace(&[("r", "available"), ("w", "available"), ("ttl", "20s")]);
    let cases = [
        ("a", &["DEL a"][..]),
        ("b", &["GETDEL b"]),
        ("c", &["DEL c", "SET c new"]),
        ("d", &["EXPIRE d 0"]),
        ("e", &["GETEX e EXAT 1"]),
    ];
    for (key, _) in cases {
        script.redis(0, &format!("SET {key} old"));
    }
    script.isolate(0);
    for (key, commands) in cases {
        assert_eq!(script.redis(0, &format!("PERSIST {key}")), "1");
        commands.iter().for_each(|command| drop(script.redis(1, command)));
    }
    (0..3).for_each(|_| script.settle());
    script.heal();
    assert_eq!(cases.map(|(key, _)| script.has_value(key.as_bytes())), [false; 5]);
}

#[test]
fn mutation_through_a_replica_that_missed_an_extension_continues_the_value() {
    let mut script = Script::start();
    let mutate = |script: &Script, host, mutation: Mutation, expiry| {
        let value = &mutation.encode();
        let request = Request::Mutate(PutBody { key: b"key", context: &[], value });
        let header = RequestHeader { expiry, ..RequestHeader::new(Op::Mutate, 0) };
        MutateReply::decode(&script.expect_ok(host, &request, &header)).unwrap().result
    };
    let soon = Expiry(script.world.hosts[0].env.wall_micros() / 1000 + 9000);
    mutate(&script, 2, Mutation::increment(1), Some(soon));
    cut_link(&script.world, 0, 2);
    script.world.run_for(START_TIME);
    // Only host 1 gets both the increment and the extension.
    mutate(&script, 0, Mutation::increment(10), None);
    script.cut_off(0);
    mutate(&script, 2, Mutation::increment(0), Some(Expiry::NEVER));
    script.world.stop_process(2, true);
    script.world.run_for(START_TIME * 2);
    script.world.peer_network.heal(script.world.normal_conditions);
    // Repair takes 2 s from the return of the link.
    for _ in 0..30 {
        if matches!(script.read(0, b"other", Quorum(2)), Status::Error(_)) {
            script.world.run_for(START_TIME / 30);
        }
    }
    assert_eq!(mutate(&script, 0, Mutation::increment(100), None), 111);
}
