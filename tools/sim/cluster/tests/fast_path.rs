//! Which requests stay on the fast path, and what happens to those that leave it.
#![cfg(debug_assertions)]

use std::time::Duration;

use coronet_net::{Quorum, RequestHeader, Status};
use coronet_probe::{Bug, Mark, Watch};
use coronet_ring::Expiry;

use crate::script::{START_TIME, Script, build_keys};
use crate::support::build_put;

const MOMENT: Duration = Duration::from_millis(100);

/// The requests that host 0 starts on the fast path during `act`, and those that it promotes.
fn count_requests(script: &mut Script, act: impl FnOnce(&mut Script)) -> [u64; 2] {
    let names = ["cluster.fast_requests", "cluster.promoted_requests"];
    let before = names.map(|name| script.read_counter(0, name));
    act(script);
    script.world.run_for(MOMENT);
    [0, 1].map(|at| script.read_counter(0, names[at]) - before[at])
}

/// Writes to all replicas.
fn put(script: &Script, key: &[u8], expiry: Option<Expiry>) {
    let request = build_put(key, b"new");
    let header = RequestHeader { w: Quorum::ALL, expiry, ..RequestHeader::new(request.op(), 0) };
    script.expect_ok(0, &request, &header);
}

#[test]
fn healthy_requests_need_no_coordinator() {
    let counts = count_requests(&mut Script::start(), |script| {
        assert!(!script.has_value(b"k"));
        for expiry in [None, None, Some(Expiry(u64::MAX / 2))] {
            put(script, b"k", expiry);
            assert!(script.has_value(b"k"));
        }
        script.delete(0, b"k", &script.put(0, b"k", None));
    });
    assert_eq!(counts, [9, 0]);
}

#[test]
fn slow_replica_promotes_no_write() {
    let counts = count_requests(&mut Script::start(), |script| {
        for key in build_keys("slow", 10) {
            script.world.hosts[2].env.hang_disk(MOMENT);
            put(script, &key, None);
        }
    });
    assert_eq!(counts, [10, 0]);
}

#[test]
fn overwrite_of_a_cold_key_stays_on_the_fast_path() {
    let mut script = Script::start_without_stale_nodes();
    let (keys, tables) = script.fill_table("cold");
    assert!(!tables.is_empty());
    script.while_stopped(&[0, 1, 2], |_| ());
    assert_eq!(count_requests(&mut script, |script| put(script, &keys[0], None)), [1, 0]);
}

#[test]
fn replica_that_is_silent_after_the_reply_gets_a_hint() {
    for bug in [None, Some(Bug::RecordEndsWithReply)] {
        let mut script = Script::start_without_stale_nodes();
        let watch = Watch::start(bug);
        script.cut_off(2);
        script.put(0, b"k", None);
        script.world.run_for(START_TIME);
        assert_eq!(watch.marks().get(&Mark::FastReply), Some(&1));
        assert_eq!(watch.marks().contains_key(&Mark::HintStored), bug.is_none());
    }
}

#[test]
fn replica_with_a_new_disk_does_not_confirm_that_a_key_is_absent() {
    for bug in [None, Some(Bug::IncompleteReplicaCompares)] {
        let mut script = Script::start_without_stale_nodes();
        let _watch = Watch::start(bug);
        script.world.stop_process(0, true);
        script.world.run_for(START_TIME);
        script.put(1, b"k", None);
        script.world.run_for(START_TIME);
        script.cut_off(2);
        script.world.stop_process(1, true);
        script.world.run_for(START_TIME);
        script.world.replace_disk(1);
        [0, 1].into_iter().for_each(|host| script.world.start_process(host));
        script.world.run_for(START_TIME);
        let status = script.read(0, b"k", Quorum(2));
        assert_eq!(status == Status::NotFound, bug.is_some(), "{status:?}");
    }
}
