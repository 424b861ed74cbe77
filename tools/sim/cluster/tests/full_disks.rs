//! Rounds on full disks: reads and deletions succeed, and a write that nobody has is refused.

use std::time::Duration;

use coronet_net::codec::Request;
use coronet_net::report::ReportKind;
use coronet_probe::Bug;
use coronet_ring::consensus::find_leader;
use coronet_ring::key_hash;
use coronet_ring::leaves::leaf_of;
use coronet_sim::Faults;

use crate::script::{START_TIME, Script, build_keys};
use crate::support::assert_holds_only_without;

const FULL: &str = "-FAILED ERR disk full, not applied";

/// The keys share a register. The first 4 have a value.
fn start_full(hosts: &[usize], bug: Option<Bug>) -> (Script, Vec<String>) {
    let mut script = Script::start_prepared("N=3", 3600, bug, |world| {
        world.use_default_resp_settings();
        world.use_reserves();
    });
    let keys = build_keys("key", 6000).into_iter().filter(|key| leaf_of(key_hash(key)) == 0);
    let keys = Vec::from_iter(keys.take(12).map(|key| String::from_utf8(key).unwrap()));
    keys[..4].iter().for_each(|key| drop(script.put(0, key.as_bytes(), None)));
    script.settle();
    for host in hosts {
        let disk = script.world.hosts[*host].env.disk();
        disk.set_faults(Faults { capacity: Some(disk.used()), ..Faults::none() });
    }
    let filler = "x".repeat(2000);
    let is_full = |host: &usize| {
        let metrics = script.operate(*host, &Request::Report(ReportKind::Metrics));
        let is_set = |line: &str| line.starts_with("coronet_core_disk_full") && line.ends_with('1');
        String::from_utf8(metrics).unwrap().lines().any(is_set)
    };
    for number in (0..1000).take_while(|_| !hosts.iter().all(is_full)) {
        script.try_redis(0, &format!("CORONET.PUT filler{number} {filler} W one"));
    }
    assert!(hosts.iter().all(is_full));
    script.world.run_for(START_TIME);
    (script, keys)
}

#[test]
fn refused_write_blocks_no_read_and_no_deletion_of_its_leaf() {
    let is_usable = |hosts: &[usize], bug| {
        let (script, keys) = &start_full(hosts, bug);
        (0..3).all(|host| {
            let refusal = script.try_redis(host, &format!("SET {} new NX", keys[4 + host]));
            assert!(refusal.starts_with('-'));
            let commands =
                [("GET", 3, "$1\r\nv\r\n"), ("GET", 11, "$-1\r\n"), ("DEL", host, ":1\r\n")];
            commands.iter().all(|(name, key, reply)| {
                script.try_redis(host, &format!("{name} {}", keys[*key])) == *reply
            })
        })
    };
    assert!(is_usable(&[0, 1, 2], None));
    assert_holds_only_without(Bug::FullDiskBlocksLeaf, |bug| is_usable(&[1, 2], bug));
}

#[test]
fn write_that_no_replica_has_stored_is_not_in_doubt() {
    assert_holds_only_without(Bug::LastRefusalNotAwaited, |bug| {
        let (script, keys) = &start_full(&[0, 1, 2], bug);
        let mut writes = keys[4..].iter().zip((0..3).cycle());
        writes.all(|(key, host)| script.try_redis(host, &format!("SET {key} v")).starts_with(FULL))
    });
}

#[test]
fn writes_that_two_full_disks_refuse_do_not_appear_when_there_is_room_again() {
    let (mut script, keys) = start_full(&[1, 2], None);
    let replies = keys[4..].iter().map(|key| script.try_redis(0, &format!("SET {key} v")));
    let refused = Vec::from_iter(replies.zip(&keys[4..]).filter(|it| it.0.starts_with(FULL)));
    assert!(refused.len() >= 6, "{refused:?}");
    (1..3).for_each(|host| script.world.hosts[host].env.disk().set_faults(Faults::none()));
    script.settle();
    for (_, key) in refused {
        assert_eq!(script.redis(1, &format!("SET {key} later NX")), "OK");
    }
}

/// A full node forwards its writes. The direct round of the leader gives up on the slow disk, which
/// then holds the proposal. A retry could not tell what the script has returned.
#[test]
fn forwarded_script_whose_direct_round_is_abandoned_gets_its_result() {
    let (mut script, _) = start_full(&[2], None);
    let nodes = [0, 1, 2].map(|host| script.find_node(host));
    let is_led = |key: &Vec<u8>| find_leader(key, nodes.into_iter()) == Some(nodes[0]);
    let key = String::from_utf8(build_keys("count", 50).into_iter().find(is_led).unwrap()).unwrap();
    let command = &format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {key}");
    assert_eq!(script.redis(0, command), "1");
    script.settle();
    let abandoned = script.read_counter(0, "cluster.promoted_requests");
    script.world.hosts[1].env.hang_disk(Duration::from_millis(400));
    assert_eq!(script.redis(2, command), "2");
    assert_eq!(script.read_counter(0, "cluster.promoted_requests"), abandoned + 1);
    assert_eq!(script.redis(1, &format!("GET {key}")), "2");
}
