//! What anti-entropy, directed repairs and rebuilds find, and how much they list for it.
#![cfg(debug_assertions)]

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ListBody, ListPage, PutBody, Request};
use coronet_net::{Quorum, RequestHeader, Status};
use coronet_probe::{Bug, Mark, Watch};
use coronet_ring::leaves::{LeafSet, leaf_of};
use coronet_ring::{Expiry, KeyspaceId, ObjectRef, PartitionMap, key_hash};
use coronet_sim_cluster::cluster::world::PARTITIONS;

use crate::script::{START_TIME, Script, build_keys};
use crate::support::build_put;

const DAY: u64 = 86_400;
const LISTED: &str = "cluster.repair_leaves_listed";

/// `history` returns whether the cluster has behaved.
fn check_with_bugs(bugs: &[Bug], history: impl Fn(Option<Bug>) -> bool) {
    assert!(history(None));
    bugs.iter().for_each(|bug| assert!(!history(Some(*bug)), "{bug} is not found"));
}

fn expire_in(script: &Script, seconds: u64) -> Option<Expiry> {
    Some(Expiry(script.world.hosts[1].env.wall_micros() / 1000 + seconds * 1000))
}

/// Unlike a read, this repairs nothing.
fn fetch_copy(script: &Script, host: usize, key: &[u8]) -> Option<Vec<u8>> {
    let node = script.transport(host);
    script.block_on(node.fetch_copy(PARTITIONS, KeyspaceId::DEFAULT, key)).unwrap()
}

fn has_equal_copies(script: &Script, keys: &[Vec<u8>]) -> bool {
    keys.iter().all(|key| {
        let copy = fetch_copy(script, 1, key);
        copy.is_some() && copy == fetch_copy(script, 2, key)
    })
}

/// Host 2 misses the writes of `act`, which go through host 0. That one stops with the hints.
fn miss_writes(script: &mut Script, act: impl FnOnce(&mut Script)) {
    script.world.run_for(START_TIME);
    script.cut_off(2);
    script.world.run_for(START_TIME * 4);
    act(script);
    script.world.run_for(START_TIME);
    script.world.stop_process(0, false);
    script.heal();
}

#[test]
fn missed_expiring_values_are_repaired_without_a_listing() {
    check_with_bugs(&[Bug::SumsIgnoreExpiring, Bug::RewindOneWay], |bug| {
        let mut script = Script::start_with_bug("N=3", 3600, bug);
        // More entries than one chunk of the log has.
        let keys = build_keys(&"key".repeat(20), 120);
        let expiry = expire_in(&script, DAY);
        keys[..60].iter().for_each(|key| drop(script.put(0, key, expiry)));
        miss_writes(&mut script, |script| {
            keys[30..].iter().for_each(|key| drop(script.put(0, key, expiry)));
        });
        // Whichever replica runs the session, the other one has a write to find.
        let is_repaired = has_equal_copies(&script, &keys);
        script.world.start_process(0);
        script.settle();
        script.cut_off(1);
        script.world.run_for(START_TIME * 4);
        script.put(0, &keys[0], expiry);
        script.world.run_for(START_TIME);
        script.world.stop_process(0, false);
        script.heal();
        is_repaired && has_equal_copies(&script, &keys) && script.sum_counter(LISTED) == 0
    });
}

#[test]
fn expiry_collection_and_a_change_of_cores_cause_no_difference() {
    let mut script = Script::start_without_stale_nodes();
    for key in 0..60 {
        let context = script.put(0, &[key], expire_in(&script, 2 + u64::from(key / 3)));
        match key % 3 {
            0 => script.delete(0, &[key], &context),
            1 => script.delete(0, &[key, 1], &script.put(0, &[key, 1], None)),
            _ => {}
        }
    }
    script.settle();
    assert!(script.sum_counter("node.keys_collected") >= 60);
    assert_eq!(script.world.build_report().marks.get(&Mark::LeavesDiffer), None);
    script.world.hosts[1].set_cores(3);
    script.while_stopped(&[1], |_| {});
    script.settle();
    assert_eq!(script.sum_counter(LISTED), 0);
}

#[test]
fn missed_value_that_has_expired_is_looked_up_once() {
    check_with_bugs(&[Bug::ResidueNotAligned], |bug| {
        let mut script = Script::start_with_bug("N=3", 3600, bug);
        miss_writes(&mut script, |script| drop(script.put(0, b"key", expire_in(script, 1))));
        script.world.start_process(0);
        script.settle();
        let bytes = script.sum_counter("cluster.repair_bytes");
        script.settle();
        bytes > 0 && bytes == script.sum_counter("cluster.repair_bytes")
    });
}

#[test]
fn repair_after_overflowing_hints_lists_nothing() {
    let mut script = Script::start_configured(None, |host| {
        host.settings_mut().max_hint_bytes = 0;
        host.settings_mut().repair_rate = 0;
    });
    let keys = build_keys("key", 40);
    keys[..30].iter().for_each(|key| drop(script.put(0, key, None)));
    script.world.run_for(START_TIME);
    script.world.stop_process(2, true);
    keys[20..].iter().for_each(|key| drop(script.put(0, key, expire_in(&script, DAY))));
    script.settle();
    script.world.start_process(2);
    script.settle();
    assert!(script.read_counter(0, "node.hint_overflows") > 0);
    assert!(has_equal_copies(&script, &keys));
    assert_eq!(script.sum_counter(LISTED), 0);
}

#[test]
fn old_copy_of_a_disk_loses_its_ghosts_and_gains_its_writes_without_a_listing() {
    check_with_bugs(&[Bug::RewindOneWay, Bug::GhostsKept], |bug| {
        let mut script = Script::start_with_bug("N=3", 3600, bug);
        script.settle();
        let keys = build_keys("key", 30);
        let contexts: Vec<_> = keys.iter().map(|key| script.put(0, key, None)).collect();
        let copy = script.copy_disk(2);
        (0..5).for_each(|at| script.delete(0, &keys[at], &contexts[at]));
        keys[20..].iter().for_each(|key| drop(script.put(0, key, expire_in(&script, DAY))));
        script.settle();
        assert!(keys[..5].iter().all(|key| fetch_copy(&script, 0, key).is_none()), "collected");
        script.restore_disk(2, &copy);
        script.settle();
        assert_eq!(script.read_counter(2, "node.incomplete_partitions"), 0);
        has_equal_copies(&script, &keys[5..])
            && keys[..5].iter().all(|key| !script.has_value(key))
            && script.sum_counter(LISTED) == 0
    });
}

#[test]
fn rebuild_beside_writes_lists_one_source_through_all_control_cores() {
    check_with_bugs(&[Bug::TallyIgnoresWrites, Bug::ResidueNotAligned], |bug| {
        let mut script = Script::start_configured(bug, |host| {
            host.settings_mut().transfer_rate = 128 << 10;
            host.set_control_cores(2);
        });
        let last = coronet_ring::PartitionId(PARTITIONS as u16 - 1);
        let map = coronet_ring::PartitionMap::new(PARTITIONS, 1).unwrap();
        let keys = (0..u32::MAX).map(|n| n.to_be_bytes().to_vec());
        let keys: Vec<_> = keys.filter(|key| map.partition_of(key) == last).take(100).collect();
        keys.iter().for_each(|key| drop(script.put(0, key, expire_in(&script, 1))));
        // Until the log of that residue is lost, it would explain the sums.
        script.world.run_for(START_TIME);
        script.while_stopped(&[0, 1, 2], |_| {});
        let put = |script: &mut Script, key: &[u8], value: &[u8]| {
            script.write(0, &build_put(key, value), None);
            script.world.run_for(Duration::from_millis(100));
        };
        keys.iter().for_each(|key| put(&mut script, key, &[7; 8000]));
        script.world.stop_process(2, true);
        script.world.replace_disk(2);
        script.world.start_process(2);
        script.world.run_for(START_TIME);
        keys.iter().rev().take(20).for_each(|key| put(&mut script, key, b"new"));
        script.settle();
        assert!(has_equal_copies(&script, &keys));
        assert!(script.read_counter(2, "cluster.repair_pages_delegated") > 0);
        let leaves: LeafSet = keys.iter().map(|key| leaf_of(key_hash(key))).collect();
        script.sum_counter(LISTED) == u64::from(leaves.len())
            && script.sum_counter("cluster.repair_bytes") < 1_200_000
            && script.sum_counter("node.sums_corrected") == 0
    });
}

#[test]
fn rebuild_fetches_a_deletion_that_only_one_source_has() {
    for informed in [0, 1] {
        let mut script = Script::start_without_repair(None);
        script.world.stop_process(1 - informed, false);
        script.delete(2, b"key", &script.put(2, b"key", None));
        script.world.run_for(START_TIME);
        script.world.stop_process(2, true);
        script.world.replace_disk(2);
        [2, 1 - informed].into_iter().for_each(|host| script.world.start_process(host));
        script.world.run_for(START_TIME * 2);
        assert_eq!(script.read_counter(2, "node.incomplete_partitions"), 0);
        assert!(fetch_copy(&script, 2, b"key").is_some());
    }
}

/// It exceeds what an upgraded node reads of the key's partition at first.
fn put_large_value_before(script: &Script, later: &[u8]) {
    let locate = |key: &[u8]| PartitionMap::new(PARTITIONS, 1).unwrap().partition_of(key);
    let mut keys = (0..u32::MAX).map(|n| format!("before/{n}").into_bytes());
    let key = &keys.find(|key| locate(key) == locate(later)).unwrap();
    script.write(0, &build_put(key, &[0; 40 << 10]), None);
}

#[test]
fn value_that_a_wrong_clock_has_ended_on_one_replica_returns() {
    check_with_bugs(&[Bug::SumsNotScrambled], |bug| {
        let mut script = Script::start_with_bug("N=3", 3600, bug);
        script.put(1, b"key", expire_in(&script, 1800));
        script.settle();
        script.cut_off(0);
        script.world.hosts[0].env.set_wall_offset(3_600_000_000);
        script.while_stopped(&[0], |_| {});
        script.world.run_for(START_TIME * 4);
        script.put(0, b"key", None);
        script.world.hosts[0].env.set_wall_offset(0);
        script.heal();
        script.settle();
        script.settle();
        let count_values = |host| {
            ObjectRef::decode(&fetch_copy(&script, host, b"key").unwrap()).unwrap().values().count()
        };
        [0, 1, 2].map(count_values) == [2; 3]
    });
}

/// The earlier release is this one with a bug that keeps expiring values out of the sums.
#[test]
fn expiring_value_that_an_earlier_release_has_missed_is_repaired_after_the_upgrade() {
    for (had_ttl, is_large) in [(false, false), (true, false), (true, true)] {
        check_with_bugs(&[Bug::SumsNotScrambled], |bug| {
            let old = Some(Bug::SumsIgnoreExpiring);
            let mut script = Script::start_with_bug("N=3", 3600, old);
            if is_large {
                put_large_value_before(&script, b"key");
            }
            script.alter_default_keyspace(&[("ttl", if had_ttl { "1d" } else { "" })]);
            script.cut_off(0);
            script.put(0, b"key", expire_in(&script, DAY).filter(|_| !had_ttl));
            // The power fails before the coordinator stores hints.
            script.while_stopped(&[0, 1, 2], |_| {});
            let _watch = Watch::start(bug);
            assert_eq!(fetch_copy(&script, 1, b"key"), None);
            script.heal();
            script.alter_default_keyspace(&[("ttl", "")]);
            script.settle();
            let listed = script.sum_counter(LISTED);
            script.settle();
            assert_eq!(script.sum_counter(LISTED), listed);
            has_equal_copies(&script, &[b"key".to_vec()])
                && script.read(1, b"key", Quorum(1)) == Status::Ok
        });
    }
}

/// A wrong sum would make the next rounds list its leaf.
#[test]
fn overwrites_of_cold_keys_leave_nothing_to_repair_also_after_a_power_failure() {
    overwrite_cold_keys(Script::start_without_stale_nodes(), &[Mark::ColdBaseMatches]);
}

#[test]
fn ordered_overwrites_of_cold_keys_read_one_disk_and_leave_nothing_to_repair() {
    let mut script = Script::start_without_stale_nodes();
    script.alter_default_keyspace(&[("linearizable", "yes")]);
    overwrite_cold_keys(script, &[Mark::ColdPromiseConfirms, Mark::ColdBaseMatches]);
}

/// Each of the marks must spare a third of the overwrites a read.
fn overwrite_cold_keys(mut script: Script, marks: &[Mark]) {
    let watch = Watch::start(None);
    let keys = build_keys("cold", 300);
    for round in 0..4 {
        for key in (0..300).map(|at| &keys[at * 37 % 300]) {
            script.write(usize::from(round % 3), &build_put(key, &[round; 1500]), None);
        }
    }
    assert!(marks.iter().all(|mark| watch.marks()[mark] > 300), "{:?}", watch.marks());
    script.world.run_for(START_TIME);
    script.while_stopped(&[2], |_| ());
    script.settle();
    assert!(has_equal_copies(&script, &keys));
    assert_eq!(script.sum_counter(LISTED), 0);
}

/// Host 2 misses the second version of every other key.
#[test]
fn quorum_reads_of_cold_keys_read_one_disk_and_find_newer_copies_also_after_a_restart() {
    let mut script = Script::start_without_stale_nodes();
    let keys = build_keys("cold", 300);
    let write = |script: &Script, version: u8, step: usize| {
        for key in keys.iter().step_by(step) {
            script.write(0, &build_put(key, &[version; 1500]), None);
        }
    };
    // Returns the reads that a replica has answered from its summaries.
    let read = |script: &Script, newest: &dyn Fn(usize) -> u8| {
        let watch = Watch::start(None);
        for at in (0..300).map(|at| at * 37 % 300) {
            let (_, values) = script.read_values(2, &keys[at], Quorum::MAJORITY);
            assert_eq!(values, [vec![newest(at); 1500]], "key {at}");
        }
        watch.marks().get(&Mark::ColdCopyMatches).copied().unwrap_or(0)
    };
    write(&script, 1, 1);
    // A power failure could lose the files of summaries, which are not synced.
    script.settle();
    (0..3).for_each(|host| script.world.stop_process(host, false));
    script.world.sim.run_for(START_TIME);
    (0..3).for_each(|host| script.world.start_process(host));
    script.settle();
    let count_disk_reads = |host| {
        script.read_counter(host, "engine.gets") - script.read_counter(host, "engine.gets_cached")
    };
    let before = [0, 1, 2].map(count_disk_reads);
    let confirmed = read(&script, &|_| 1);
    let [first, second, own] = [0, 1, 2].map(|host| count_disk_reads(host) - before[host]);
    assert!(confirmed > 150 && first + second < own / 4, "{confirmed}: {first}, {second}, {own}");
    script.cut_off(2);
    write(&script, 2, 2);
    script.world.peer_network.heal(script.world.normal_conditions);
    read(&script, &|at| if at % 2 == 0 { 2 } else { 1 });
}

/// The values of a copy, by their first byte and length.
fn list_values(script: &Script, host: usize, key: &[u8]) -> Vec<(Option<u8>, usize)> {
    let copy = fetch_copy(script, host, key).unwrap_or_else(|| panic!("host {host} has no copy"));
    let object = ObjectRef::decode(&copy).unwrap();
    let values = object.values().map(|it| (it.value.first().copied(), it.value.len()));
    values.collect::<BTreeSet<_>>().into_iter().collect()
}

#[test]
fn rounds_and_listings_read_no_blob_and_keep_concurrent_values() {
    const LARGE: usize = 60_000;
    let mut script = Script::start_without_stale_nodes();
    script.alter_default_keyspace(&[("linearizable", "yes")]);
    script.world.run_for(START_TIME);
    let keys = build_keys("blob", 40);
    let put = |script: &Script, n: usize, context: &[u8], value: &[u8]| {
        script.write(n % 3, &Request::Put(PutBody { key: &keys[n], context, value }), None)
    };
    let stale: Vec<_> = (0..40).map(|n| put(&script, n, &[], b"first")).collect();
    let seen: Vec<_> = (0..40).map(|n| put(&script, n, &stale[n], &[1; LARGE])).collect();
    script.world.run_for(START_TIME);
    script.while_stopped(&[0, 1, 2], |_| ());
    script.settle();
    let before = script.sum_counter("engine.block_read_bytes");
    let list = Request::List(ListBody { page_limit: 100, credit: 1, prefix: b"", cursor: b"" });
    let page = script.call(0, &list, &RequestHeader::new(list.op(), 0)).body;
    let sizes = Vec::from_iter(ListPage::decode(&page).unwrap().entries().map(|it| it.bytes));
    assert_eq!(sizes, [LARGE as u64; 40]);
    for n in 0..15 {
        put(&script, n, &seen[n], &[2; 10]);
        script.delete(n % 3, &keys[15 + n], &[]);
    }
    let read = script.sum_counter("engine.block_read_bytes") - before;
    assert!(read < 10 * LARGE as u64, "{read}");
    assert!((15..30).all(|n| !script.has_value(&keys[n])));
    (30..33).for_each(|n| drop(put(&script, n, &stale[n], &[2; 10])));
    script.world.run_for(Duration::from_millis(500));
    let has_values = |n: usize, values: &[_]| list_values(&script, n % 3, &keys[n]) == values;
    assert!((0..15).all(|n| has_values(n, &[(Some(2), 10)])));
    assert!((30..33).all(|n| has_values(n, &[(Some(1), LARGE), (Some(2), 10)])));
}

#[test]
fn writes_of_cold_blobs_use_their_heads_and_keep_concurrent_values() {
    const LARGE: usize = 20_000;
    check_with_bugs(&[Bug::HeadOutlastsWrite], |bug| {
        let mut script = Script::start_without_stale_nodes();
        script.world.run_for(START_TIME);
        let watch = Watch::start(bug);
        let keys = build_keys("blob", 60);
        let put = |script: &Script, n: usize, context: &[u8], value: &[u8]| {
            script.write(n % 3, &Request::Put(PutBody { key: &keys[n], context, value }), None)
        };
        let stale: Vec<_> = (0..60).map(|n| put(&script, n, &[], b"first")).collect();
        let seen: Vec<_> = (0..60).map(|n| put(&script, n, &stale[n], &[1; LARGE])).collect();
        script.world.run_for(START_TIME);
        script.while_stopped(&[0, 1, 2], |_| ());
        script.settle();
        for n in 0..40 {
            match n % 4 {
                0 => drop(put(&script, n, &seen[n], &[2; 10])),
                1 => drop(put(&script, n, &seen[n], &[2; LARGE])),
                2 => drop(put(&script, n, &stale[n], &[2; 10])),
                _ => script.delete(n % 3, &keys[n], &seen[n]),
            }
        }
        assert!(watch.marks()[&Mark::HeadReplacesRead] >= 30);
        script.world.run_for(Duration::from_millis(500));
        let expected: [&[_]; 3] =
            [&[(Some(2), 10)], &[(Some(2), LARGE)], &[(Some(1), LARGE), (Some(2), 10)]];
        (0..40).all(|n| match expected.get(n % 4) {
            Some(values) => (0..3).all(|host| list_values(&script, host, &keys[n]) == *values),
            None => !script.has_value(&keys[n]),
        })
    });
}
