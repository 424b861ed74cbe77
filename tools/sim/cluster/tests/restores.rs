//! Histories in which a restored or damaged disk meets a wrong clock or further losses.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{AdminRequest, PutBody, Request};
use coronet_net::{ErrorCode, Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::Expiry;
use coronet_sim::DiskImage;

use crate::script::{START_TIME, Script, build_keys, bury_value, cut_link};
use crate::support::{assert_holds_only_without, build_put};

const HOUR_MICROS: i64 = 3_600_000_000;

#[test]
fn restored_node_with_a_slow_clock_retains_the_writes_of_its_later_actors() {
    let mut script = Script::start();
    let table = script.fill_table("filler");
    let copy = script.copy_ghost(b"deleted");
    script.cut_off(0);
    script.world.hosts[0].env.set_wall_offset(-HOUR_MICROS);
    script.restore_disk(0, &copy);
    script.damage(&table);
    script.operate(0, &Request::Admin(AdminRequest::AcceptLoss));
    assert!(script.read_counter(0, "node.incarnation_renewals") > 0);
    let key = &build_keys("key", 1)[0];
    script.put(0, key, None);
    script.heal();
    assert!(script.has_value(key));
    assert!(!script.has_value(b"deleted"));
}

#[test]
fn deleted_values_stay_away_if_two_replicas_are_restored_and_the_third_has_other_damage() {
    let mut script = Script::start_without_stale_nodes();
    let table = script.fill_table("filler");
    let keys = build_keys("key", 3);
    let [lasting, on_both, on_one] = &keys[..] else { unreachable!() };
    script.put(0, lasting, None);
    let first = script.put(0, on_both, None);
    let earlier = script.copy_disk(1);
    let second = script.put(0, on_one, None);
    let later = script.copy_disk(2);
    script.delete(0, on_both, &first);
    script.delete(0, on_one, &second);
    script.settle();
    script.cut_off(0);
    script.damage(&table);
    script.operate(0, &Request::Admin(AdminRequest::AcceptLoss));
    script.while_stopped(&[1, 2], |world| {
        world.hosts[1].env.disk().restore(&earlier);
        world.hosts[2].env.disk().restore(&later);
    });
    // Hosts 1 and 2 find host 0 incomplete, and then have only each other as a source.
    for host in [2, 1, 0] {
        script.world.peer_network.heal(script.world.normal_conditions);
        script.isolate(host);
    }
    script.heal();
    assert_eq!([lasting, on_both, on_one].map(|key| script.has_value(key)), [true, false, false]);
    assert!(table.0.iter().all(|key| script.has_value(key)));
}

/// Returns once the stable point has followed the clocks.
fn set_clocks(script: &mut Script, offset: i64) {
    script.while_stopped(&[0, 1, 2], |world| {
        (0..3).for_each(|host| world.hosts[host].env.set_wall_offset(offset));
    });
    script.settle();
    let now = script.world.hosts[0].env.wall_micros() / 1_000_000;
    assert!((now - 30..now).contains(&script.read_counter(0, "cluster.stable_point")));
}

/// Returns copies of all disks with a value that is dated an hour ahead, deleted and collected.
fn copy_future_ghost(script: &mut Script, key: &[u8]) -> [DiskImage; 3] {
    set_clocks(script, HOUR_MICROS);
    script.put(0, b"lasting", None);
    let context = script.put(0, key, None);
    let copies = [0, 1, 2].map(|host| script.copy_disk(host));
    script.delete(0, key, &context);
    script.settle();
    assert_eq!(script.read_counter(0, "node.keys_collected"), 1);
    set_clocks(script, 0);
    copies
}

fn restore_disks(script: &mut Script, hosts: &[usize], copies: &[DiskImage]) {
    script.while_stopped(hosts, |world| {
        hosts.iter().for_each(|host| world.hosts[*host].env.disk().restore(&copies[*host]));
    });
}

#[test]
fn restore_after_a_step_back_drops_the_ghost_and_retains_the_writes_of_each_later_process() {
    for mut script in [Script::start_without_stale_nodes(), Script::start()] {
        let keys = build_keys("key", 4);
        let copies = copy_future_ghost(&mut script, &keys[0]);
        script.cut_off(0);
        script.restore_disk(0, &copies[0]);
        for key in &keys[1..] {
            script.put(0, key, None);
            script.while_stopped(&[0], |_| {});
        }
        script.settle();
        script.heal();
        assert!(script.has_value(b"lasting") && keys[1..].iter().all(|key| script.has_value(key)));
        assert!(!script.has_value(&keys[0]));
    }
}

#[test]
fn future_ghost_beside_a_later_write_is_dropped_alone() {
    let mut script = Script::start_without_stale_nodes();
    let key = b"key";
    let (absent, _) = script.read_all(key);
    let copies = copy_future_ghost(&mut script, key);
    script.cut_off(0);
    script.restore_disk(0, &copies[0]);
    script.write(0, &Request::Put(PutBody { key, context: &absent, value: b"new" }), None);
    script.heal();
    assert_eq!(script.read_all(key).1, [b"new"]);
}

#[test]
fn write_between_two_restored_replicas_outlasts_the_disk_of_its_issuer() {
    let mut script = Script::start_without_stale_nodes();
    let keys = build_keys("key", 2);
    let copies = copy_future_ghost(&mut script, &keys[0]);
    script.cut_off(2);
    restore_disks(&mut script, &[0, 1], &copies);
    script.put(1, &keys[1], None);
    script.world.run_for(START_TIME);
    script.cut_off(1);
    script.while_stopped(&[0], |_| {});
    script.restore_disk(1, &copies[1]);
    script.heal();
    assert!(script.has_value(&keys[1]));
    assert!(!script.has_value(&keys[0]));
}

#[test]
fn future_ghost_does_not_pass_from_an_incomplete_source() {
    let mut script = Script::start_without_stale_nodes();
    let keys = build_keys("key", 2);
    let copies = copy_future_ghost(&mut script, &keys[0]);
    // Host 1 learns of its restore from host 0, and reaches no complete replica.
    script.cut_off(1);
    restore_disks(&mut script, &[0, 1], &copies);
    script.put(1, &keys[1], None);
    script.world.run_for(START_TIME);
    script.world.peer_network.heal(script.world.normal_conditions);
    cut_link(&script.world, 1, 2);
    script.settle();
    assert_eq!(script.read(0, &keys[1], Quorum(2)), Status::Ok);
    script.heal();
    assert!(!script.has_value(&keys[0]));
}

#[test]
fn write_during_a_rebuild_outlasts_a_restart() {
    let mut script = Script::start_without_stale_nodes();
    let keys = build_keys("key", 2);
    let copies = copy_future_ghost(&mut script, &keys[0]);
    script.cut_off(2);
    script.restore_disk(0, &copies[0]);
    script.cut_off(0);
    script.settle();
    assert!(script.read_counter(0, "node.incomplete_partitions") > 0);
    script.put(0, &keys[1], None);
    script.while_stopped(&[0], |_| {});
    script.heal();
    assert!(script.has_value(&keys[1]));
    assert!(!script.has_value(&keys[0]));
}

#[test]
fn restored_node_with_a_slow_clock_retains_the_writes_of_its_earlier_processes() {
    for mut script in [Script::start_without_stale_nodes(), Script::start()] {
        let keys = build_keys("key", 3);
        let copy = script.copy_ghost(&keys[0]);
        script.cut_off(0);
        script.world.hosts[0].env.set_wall_offset(-HOUR_MICROS);
        script.restore_disk(0, &copy);
        script.put(0, &keys[1], None);
        script.delete(1, &keys[2], &script.put(0, &keys[2], None));
        script.while_stopped(&[0], |_| {});
        script.settle();
        script.heal();
        assert!(keys.iter().map(|key| script.has_value(key)).eq([false, true, false]));
    }
}

#[test]
fn node_that_becomes_stale_during_its_rebuild_retains_the_writes_of_an_earlier_process() {
    let mut script = Script::start();
    let keys = build_keys("key", 2);
    let copy = script.copy_disk(0);
    script.settle();
    script.while_stopped(&[0], |world| {
        world.hosts[0].env.disk().restore(&copy);
        cut_link(world, 0, 2);
    });
    assert!(script.read_counter(0, "node.incomplete_partitions") > 0);
    script.cut_off(0);
    script.while_stopped(&[0], |_| {});
    script.put(0, &keys[0], None);
    script.delete(1, &keys[1], &script.put(0, &keys[1], None));
    script.while_stopped(&[0], |_| {});
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 1);
    script.heal();
    assert!(script.has_value(&keys[0]) && !script.has_value(&keys[1]));
}

#[test]
fn future_ghost_that_was_copied_right_after_a_start_stays_deleted() {
    let mut script = Script::start_without_stale_nodes();
    set_clocks(&mut script, HOUR_MICROS);
    script.cut_off(2);
    script.while_stopped(&[0], |_| {});
    let context = script.put(0, b"key", None);
    let copy = script.copy_disk(0);
    script.delete(0, b"key", &context);
    script.heal();
    assert_eq!(script.read_counter(0, "node.keys_collected"), 1);
    set_clocks(&mut script, 0);
    script.restore_disk(0, &copy);
    script.settle();
    assert!(!script.has_value(b"key"));
}

#[test]
fn future_ghost_stays_deleted_if_each_replica_in_turn_is_restored() {
    let mut script = Script::start_without_stale_nodes();
    let copies = copy_future_ghost(&mut script, b"key");
    for (host, copy) in copies.iter().enumerate() {
        script.restore_disk(host, copy);
        script.settle();
        assert!(script.has_value(b"lasting") && !script.has_value(b"key"), "host {host}");
    }
}

#[test]
fn ghost_stays_deleted_after_more_actors_than_a_partition_records() {
    let mut script = Script::start_without_stale_nodes();
    let keys = build_keys("key", 70);
    let copy = script.copy_ghost(&keys[0]);
    for key in &keys[1..] {
        script.while_stopped(&[0], |_| {});
        script.delete(0, key, &script.put(0, key, None));
    }
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 70);
    script.restore_disk(0, &copy);
    script.settle();
    assert!(!script.has_value(&keys[0]));
}

#[test]
fn restored_fallback_delivers_a_concurrent_write_without_its_ghost() {
    for setting in ["N=1, Sloppy", "N=2, Sloppy"] {
        let mut script = Script::start_world(setting, 3600);
        let table = script.fetch_topology(0).table().clone();
        let replicas = if setting.contains('1') { 1 } else { 2 };
        let fallback = script.find_node(0);
        let is_elsewhere = |key: &[u8; 1]| {
            !table.preference_list(table.locate_key(key), replicas).contains(&fallback)
        };
        let key = &(0..=u8::MAX).map(|key| [key]).find(is_elsewhere).unwrap();
        let (absent, _) = script.read_all(key);
        script.cut_off(0);
        script.world.run_for(START_TIME);
        let context = script.put(0, key, None);
        let copy = script.copy_disk(0);
        script.heal();
        script.delete(1, key, &context);
        script.settle();
        script.cut_off(0);
        script.restore_disk(0, &copy);
        script.write(0, &Request::Put(PutBody { key, context: &absent, value: b"new" }), None);
        script.heal();
        assert_eq!(script.read_all(key).1, [b"new"], "{setting}");
    }
}

#[test]
fn rebuild_without_fallback_copies_waits_for_no_unrelated_node() {
    let mut script = Script::start_world("N=1", 3600);
    let copy = script.copy_disk(0);
    script.settle();
    script.cut_off(2);
    script.restore_disk(0, &copy);
    script.settle();
    let cycles = [0, 1].map(|host| script.read_counter(host, "cluster.collection_cycle"));
    assert_eq!(cycles[0], cycles[1]);
    assert_eq!(script.read_counter(0, "node.incomplete_partitions"), 0);
}

#[test]
fn incomplete_issuer_refuses_a_write_that_would_retain_a_suspect() {
    let mut script = Script::start_without_stale_nodes();
    let key = b"key";
    let (absent, _) = script.read_all(key);
    script.put(0, key, None);
    let copy = script.copy_disk(0);
    script.settle();
    script.cut_off(2);
    script.restore_disk(0, &copy);
    script.cut_off(0);
    script.world.run_for(START_TIME);
    let concurrent = Request::Put(PutBody { key, context: &absent, value: b"concurrent" });
    let header = RequestHeader { w: Quorum(1), ..RequestHeader::new(Op::Put, 0) };
    let status = script.call(0, &concurrent, &header).header.status;
    assert_eq!(status, Status::Error(ErrorCode::NotEnoughReplicas));
    script.delete(0, key, &[]);
    script.write(0, &concurrent, None);
    script.heal();
    assert_eq!(script.read_all(key).1, [b"concurrent"]);
}

#[test]
fn value_that_damage_uncovers_just_before_its_date_stays_deleted() {
    let mut script = Script::start_without_stale_nodes();
    set_clocks(&mut script, HOUR_MICROS);
    let key = &build_keys("a", 1)[0];
    let written = script.world.hosts[0].env.wall_micros();
    let (_, tables) = bury_value(&mut script, key);
    // The wait below ends 50 s before the date of the value.
    let step = script.world.hosts[0].env.wall_micros() - written + 170_000_000;
    (0..3).for_each(|host| script.world.hosts[host].env.set_wall_offset(HOUR_MICROS - step as i64));
    (0..4).for_each(|_| script.settle());
    script.damage(&(vec![key.clone()], tables));
    script.settle();
    assert!(script.read_counter(0, "cluster.stable_point") < written / 1_000_000);
    assert!(!script.has_value(key));
    assert_eq!(script.read_counter(0, "node.ghosts_dropped"), 1);
}

#[test]
fn value_that_damage_uncovers_after_a_step_back_stays_deleted() {
    let mut script = Script::start_without_stale_nodes();
    set_clocks(&mut script, HOUR_MICROS);
    let key = &build_keys("a", 1)[0];
    let (_, tables) = bury_value(&mut script, key);
    (0..3).for_each(|host| script.world.hosts[host].env.set_wall_offset(0));
    (0..4).for_each(|_| script.settle());
    script.damage(&(vec![key.clone()], tables));
    script.settle();
    assert!(!script.has_value(key));
    assert_eq!(script.read_counter(0, "node.ghosts_dropped"), 1);
}

#[test]
fn future_value_with_an_earlier_tombstone_stays_deleted_after_a_restore() {
    let mut script = Script::start();
    set_clocks(&mut script, HOUR_MICROS);
    script.cut_off(0);
    let context = script.put(0, b"key", None);
    let copy = script.copy_disk(0);
    script.while_stopped(&[0, 1, 2], |world| {
        (0..3).for_each(|host| world.hosts[host].env.set_wall_offset(0));
    });
    // The stable point steps back without host 0, which is stale by then.
    script.settle();
    script.delete(1, b"key", &context);
    script.heal();
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 1);
    script.restore_disk(0, &copy);
    script.settle();
    assert!(!script.has_value(b"key"));
}

fn wait_for_cycle(script: &mut Script, host: usize, cycle: u64) {
    for _ in 0..1000 {
        if script.read_counter(host, "cluster.collection_cycle") >= cycle {
            return;
        }
        script.world.run_for(Duration::from_millis(20));
    }
    panic!("host {host} does not reach cycle {cycle}");
}

#[test]
fn node_on_an_unnoticed_copy_fetches_the_tombstones_of_its_last_cycle_again() {
    let mut script = Script::start_without_stale_nodes();
    // Anti-entropy does not compare a value that expires.
    let context = script.put(0, b"key", Some(Expiry(u64::MAX / 2)));
    script.world.run_for(START_TIME);
    let deleted_in = script.read_counter(1, "cluster.collection_cycle") + 1;
    (0..3).for_each(|host| wait_for_cycle(&mut script, host, deleted_in));
    script.cut_off(0);
    script.delete(1, b"key", &context);
    script.world.run_for(Duration::from_millis(20));
    // The power fails before the coordinator stores a hint.
    script.while_stopped(&[0, 1], |_| {});
    script.world.peer_network.heal(script.world.normal_conditions);
    wait_for_cycle(&mut script, 0, deleted_in + 2);
    // A copy from an earlier run would be noticed.
    let copy = script.world.hosts[0].env.disk().image();
    wait_for_cycle(&mut script, 1, deleted_in + 3);
    script.restore_disk(0, &copy);
    script.settle();
    assert!(!script.has_value(b"key"));
}

#[test]
fn copy_and_original_that_run_in_turns_hide_no_write_of_each_other() {
    assert_holds_only_without(Bug::MissedRunIgnored, |bug| {
        // No cycle ends, so none reveals the copy.
        let mut script = Script::start_configured(bug, |host| {
            host.settings_mut().repair_interval = Duration::from_secs(3600);
        });
        let mut spare = script.copy_disk(0);
        (0..3).all(|turn| {
            script.cut_off(2);
            script.world.run_for(START_TIME);
            let header = RequestHeader { w: Quorum(2), ..RequestHeader::new(Op::Put, 0) };
            script.expect_ok(0, &build_put(&[turn], b"v"), &header);
            script.while_stopped(&[0, 2], |world| {
                let disk = world.hosts[0].env.disk();
                disk.restore(&std::mem::replace(&mut spare, disk.image()));
                world.peer_network.heal(world.normal_conditions);
                [0, 2].into_iter().for_each(|other| cut_link(world, 1, other));
            });
            script.world.run_for(START_TIME);
            let is_hidden = script.read(2, &[turn], Quorum(2)) == Status::NotFound;
            script.world.peer_network.heal(script.world.normal_conditions);
            script.world.run_for(START_TIME * 2);
            !is_hidden && script.has_value(&[turn])
        })
    });
}

#[test]
#[cfg(debug_assertions)]
fn directory_that_has_missed_only_a_run_retains_its_only_copies() {
    // Like an expiring value of an earlier release, this one is in no sum, so it stays the only copy.
    let mut script = Script::start_configured(None, |host| {
        host.settings_mut().repair_interval = Duration::from_secs(30);
    });
    let _watch = coronet_probe::Watch::start(Some(Bug::SumsIgnoreExpiring));
    let keys = build_keys("key", 2);
    script.cut_off(0);
    script.put(0, &keys[0], Some(Expiry(u64::MAX / 2)));
    let later = script.put(0, &keys[1], None);
    // The power fails before the coordinator stores hints.
    script.while_stopped(&[0], |_| {});
    script.delete(1, &keys[1], &later);
    script.heal();
    (0..5).for_each(|_| script.settle());
    assert_eq!(script.read_counter(1, "node.keys_collected"), 1);
    assert_eq!(script.read(1, &keys[0], Quorum(1)), Status::NotFound);
    let original = script.copy_disk(0);
    script.restore_disk(0, &original);
    script.settle();
    assert!(script.has_value(&keys[0]));
    assert!(!script.has_value(&keys[1]));
}
