//! Direct rounds: their one round trip, and a history for each rule that makes the early reply safe.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{KeyListBuf, PutBody, Request};
use coronet_net::{Mutation, Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::{Expiry, KeyspaceId};
use coronet_sim::Latency;
use coronet_sim_cluster::cluster::requests::list_keys;
use futures_util::future::{join, join_all, select};

use crate::order::start;
use crate::script::{START_TIME, Script, cut_link};
use crate::support::{assert_holds_only_without, build_put};

/// The first round of a core creates its registers, and so needs a proposer.
fn start_with_registers(bug: Option<Bug>) -> Script {
    let mut script = start("N=3", bug);
    (0..40).for_each(|key| drop(script.redis(0, &format!("SET first/{key} value"))));
    script.settle();
    script
}

fn check_trap(bug: Bug, ends_well: impl Fn(&mut Script) -> bool) {
    assert_holds_only_without(bug, |bug| ends_well(&mut start_with_registers(bug)));
}

/// Host 0 reaches only host 1, whose responses take 20 ms.
fn leave_one_follower(script: &mut Script) {
    script.set_delay(1000);
    cut_link(&script.world, 0, 2);
    script.world.run_for(START_TIME * 3);
    script.world.peer_network.slow_down(1, 0, 20);
}

/// Leaves the write in the copy of host 0, which is cut off, and in a record that host 1 holds.
fn acknowledge_without_release(script: &mut Script, command: &str) {
    leave_one_follower(script);
    let cut = async {
        script.client_env().sleep(Duration::from_millis(10)).await;
        script.world.peer_network.cut(0, 1);
    };
    let reply = script.block_on(join(script.exchange_redis(0, command), cut)).0;
    assert!(["+OK\r\n", ":1\r\n"].contains(&&*reply), "{reply}");
    script.cut_off(0);
}

fn read_majority(script: &Script, host: usize) -> Vec<Vec<u8>> {
    script.read_values(host, b"key", Quorum::MAJORITY).1
}

#[test]
fn write_and_failed_condition_take_one_round_trip_through_any_node_also_with_one_down() {
    let script = &mut start_with_registers(None);
    let env = script.client_env();
    for hosts in [0..3, 0..2] {
        script.set_delay(20_000);
        if hosts.end == 2 {
            script.isolate(2);
        }
        for (host, command) in hosts.flat_map(|host| {
            ["SET k 1", "INCR n", "SET k 2 NX", "DEL k", "GET none"].map(|it| (host, it))
        }) {
            let sent = env.now();
            script.redis(host, command);
            let trips = env.now().since(sent).as_millis() / 40;
            assert!(trips < 2, "{command} through host {host}");
            script.world.run_for(Duration::from_millis(200));
        }
    }
    assert_eq!(script.redis(1, "GET n"), "5");
    assert_eq!(script.sum_counter("cluster.promoted_requests"), 0);
}

#[test]
fn plain_read_of_the_other_replicas_sees_a_write_that_is_only_held() {
    for host in [1, 2] {
        check_trap(Bug::RequestPassesDoubt, |script| {
            acknowledge_without_release(script, "SET key new");
            read_majority(script, host) == [b"new"]
        });
    }
}

#[test]
fn listing_of_the_other_replicas_has_a_key_that_is_only_held() {
    check_trap(Bug::RequestPassesDoubt, |script| {
        acknowledge_without_release(script, "SET key new");
        script.world.peer_network.reset_between(0, 2);
        script.world.peer_network.reset_between(0, 1);
        let (env, client) = (script.client_env(), script.block_on(script.connect(2)));
        script.block_on(list_keys(&env, &client, KeyspaceId::DEFAULT, b"key"))
            == Some(vec![b"key".to_vec()])
    });
}

#[test]
fn plain_write_to_the_other_replicas_replaces_a_value_that_is_only_held() {
    for host in [1, 2] {
        check_trap(Bug::RequestPassesDoubt, |script| {
            acknowledge_without_release(script, "SET key new");
            let header = RequestHeader { w: Quorum::MAJORITY, ..RequestHeader::new(Op::Put, 0) };
            script.expect_ok(host, &build_put(b"key", b"plain"), &header);
            script.heal();
            script.read_all(b"key").1 == [b"plain"]
        });
    }
}

#[test]
fn record_is_still_held_after_a_restart() {
    check_trap(Bug::RestartEndsDoubt, |script| {
        acknowledge_without_release(script, "SET key new");
        script.world.stop_process(1, true);
        script.world.run_for(START_TIME);
        script.world.start_process(1);
        while matches!(script.read(2, b"other", Quorum::MAJORITY), Status::Error(_)) {
            script.world.run_for(Duration::from_millis(20));
        }
        read_majority(script, 2) == [b"new"]
    });
}

#[test]
fn held_record_outlasts_the_disk_of_the_replica_that_has_chosen_it() {
    let script = &mut start_with_registers(None);
    acknowledge_without_release(script, "SET key new");
    script.world.stop_process(0, true);
    script.world.replace_disk(0);
    script.world.start_process(0);
    script.heal();
    assert_eq!(script.read_all(b"key").1, [b"new"]);
}

fn store_large_hash(script: &mut Script) {
    script.redis(0, &format!("HSET key large {}", "x".repeat(5000)));
    script.settle();
}

/// Returns the reply of a majority without host 0, after a power failure of this length.
fn ask_after_outage(script: &mut Script, outage: Duration, command: &str) -> String {
    (0..3).for_each(|host| script.world.stop_process(host, true));
    script.world.sim.run_for(outage);
    (1..3).for_each(|host| script.world.start_process(host));
    script.set_delay(1000);
    script.world.run_for(START_TIME * 3);
    script.try_redis(2, command)
}

#[test]
fn held_difference_outlasts_a_change_of_its_base() {
    check_trap(Bug::ShortProposalLosesBase, |script| {
        store_large_hash(script);
        acknowledge_without_release(script, "HSET key field new");
        script.cut_off(1);
        let header = RequestHeader { w: Quorum(1), ..RequestHeader::new(Op::Mutate, 0) };
        let value = &Mutation::remove_fields(["large"]).encode();
        script.expect_ok(
            1,
            &Request::Mutate(PutBody { key: b"key", context: &[], value }),
            &header,
        );
        ask_after_outage(script, START_TIME, "HGETALL key") == "*2\r\n$5\r\nfield\r\n$3\r\nnew\r\n"
    });
}

#[test]
fn held_extension_outlasts_the_expiry_of_its_base() {
    check_trap(Bug::ExpiredBaseLost, |script| {
        store_large_hash(script);
        script.redis(0, "EXPIRE key 100");
        script.settle();
        acknowledge_without_release(script, "EXPIRE key 100000");
        ask_after_outage(script, Duration::from_secs(5000), "HSTRLEN key large") == ":5000\r\n"
    });
}

#[test]
fn keys_of_a_multi_get_are_confirmed_in_batches() {
    let script = &mut start_with_registers(None);
    let mut keys = KeyListBuf::new();
    assert!((0..50).all(|key| keys.push(format!("first/{key}").as_bytes())));
    for linearizable in ["no", "yes"] {
        script.alter_default_keyspace(&[("linearizable", linearizable)]);
        let before = script.sum_counter("cluster.fast_requests");
        let header = RequestHeader { r: Quorum::MAJORITY, ..RequestHeader::new(Op::MultiGet, 0) };
        let body = script.expect_ok(0, &Request::MultiGet(keys.as_list()), &header);
        assert_eq!(body.windows(5).filter(|it| it == b"value").count(), 40);
        assert_eq!(script.sum_counter("cluster.fast_requests") - before, 50);
    }
    assert_eq!(script.sum_counter("cluster.promoted_requests"), 0);
}

#[test]
fn available_requests_pass_a_record_that_no_majority_can_release() {
    check_trap(Bug::MinorityAwaitsRelease, |script| {
        acknowledge_without_release(script, "SET key new");
        script.isolate(1);
        let header = RequestHeader { w: Quorum::AVAILABLE, ..RequestHeader::new(Op::Put, 0) };
        [Quorum(1), Quorum::AVAILABLE]
            .iter()
            .all(|r| script.read(1, b"key", *r) == Status::NotFound)
            && script.call(1, &build_put(b"key", b"plain"), &header).header.status == Status::Ok
    });
}

#[test]
fn second_lock_fails_at_the_register_that_holds_the_first() {
    check_trap(Bug::ProposalPassesRegister, |script| {
        acknowledge_without_release(script, "SET key first NX");
        // Its ballots pass that of the record.
        (0..40).for_each(|key| drop(script.redis(2, &format!("SET first/{key} value"))));
        script.redis(2, "SET key second NX") == "$-1"
    });
}

#[test]
fn condition_sees_a_plain_write_that_the_deciding_replica_has_missed() {
    check_trap(Bug::ProposalPassesCopy, |script| {
        script.world.peer_network.cut(1, 0);
        script.put(1, b"key", None);
        script.world.run_for(Duration::from_millis(50));
        script.try_redis(0, "SET key new NX") != "+OK\r\n"
    });
}

#[test]
fn reply_waits_for_the_sync_of_a_second_replica() {
    check_trap(Bug::OneHoldChooses, |script| {
        leave_one_follower(script);
        let slow = Latency { write: Duration::from_millis(50), slow: 0, ..Latency::default() };
        script.world.hosts[0].env.disk().set_latency(slow);
        // A part of the unsynced writes survives.
        let writes = (0..20).map(async |key| script.send_redis(0, &format!("SET {key} new")).await);
        script.block_on(join_all(writes));
        [0, 1].into_iter().for_each(|host| script.world.stop_process(host, true));
        script.world.hosts[0].env.disk().set_latency(Latency::default());
        script.world.run_for(START_TIME);
        script.world.start_process(0);
        script.heal();
        (0..20).all(|key| script.redis(2, &format!("GET {key}")) == "new")
    });
}

#[test]
fn write_whose_proposal_is_held_is_never_called_not_applied() {
    check_trap(Bug::DirectAttemptForgotten, |script| {
        leave_one_follower(script);
        script.world.peer_network.cut(1, 0);
        let reply = script.try_redis(0, "SET key new");
        script.heal();
        assert_eq!(script.redis(2, "GET key"), "new");
        !reply.contains("not applied") && !reply.starts_with("-NOREPLICAS")
    });
}

#[test]
fn extension_that_one_replica_holds_does_not_follow_a_miss() {
    check_trap(Bug::ReadEndsValue, |script| {
        // With a token, the object would outlast its value.
        let expiry = Expiry(script.client_env().wall_micros() / 1000 + 12_000);
        script.put(0, b"key", Some(expiry));
        leave_one_follower(script);
        script.world.peer_network.cut(1, 0);
        let env = script.client_env();
        let renewal = Box::pin(script.exchange_redis(0, "SET key new XX EX 600"));
        drop(script.block_on(select(renewal, Box::pin(env.sleep(Duration::from_millis(60))))));
        [0, 1].into_iter().for_each(|host| script.world.stop_process(host, true));
        script.world.run_for(START_TIME * 2);
        script.world.start_process(0);
        script.heal();
        assert_eq!(script.redis(2, "GET key"), "$-1");
        script.world.start_process(1);
        script.settle();
        script.redis(2, "GET key") == "$-1"
    });
}

#[test]
fn write_does_not_wait_for_the_hanging_disk_of_the_replica_that_decides() {
    let script = &mut start_with_registers(None);
    let slow = Latency { sync: Latency::default().sync * 2000, slow: 0, ..Latency::default() };
    script.world.hosts[0].env.disk().set_latency(slow);
    let sent = script.client_env().now();
    script.redis(0, "SET first/0 new");
    assert!(script.client_env().now().since(sent) < Duration::from_millis(200));
    assert_eq!(script.redis(1, "GET first/0"), "new");
}

#[test]
fn only_reads_of_two_replicas_are_direct_also_through_a_node_without_a_copy() {
    let script = &mut start("N=2", None);
    let count_direct = |script: &Script| {
        script.sum_counter("cluster.fast_requests")
            - script.sum_counter("cluster.promoted_requests")
    };
    (0..40).for_each(|key| drop(script.redis(0, &format!("SET first/{key} value"))));
    script.settle();
    let before = count_direct(script);
    for (command, reply) in [("GET #", "$-1"), ("INCR #", "1"), ("GET #", "1"), ("DEL #", "1")] {
        for key in 0..30 {
            assert_eq!(script.redis(0, &command.replace('#', &key.to_string())), reply);
        }
        script.settle();
    }
    assert_eq!(count_direct(script) - before, 60);
}

#[test]
fn large_value_is_confirmed_by_its_head() {
    let script = &mut start_with_registers(None);
    let large = "x".repeat(40_000);
    script.redis(0, &format!("SET key {large}"));
    script.settle();
    for host in 0..3 {
        let before = script.read_counter(host, "cluster.fast_requests");
        assert_eq!(script.redis(host, "GET key"), large);
        assert_eq!(script.read_counter(host, "cluster.fast_requests"), before + 1);
    }
    assert_eq!(script.sum_counter("cluster.promoted_requests"), 0);
}

#[test]
fn write_that_a_proposer_completes_still_returns_the_previous_value() {
    for lost in [1, 2] {
        let script = &mut start_with_registers(None);
        script.set_delay(1000);
        // The third replica misses a write of the key, and refuses the next proposal.
        script.world.peer_network.cut(0, 3 - lost);
        script.redis(0, "SET key old");
        script.world.peer_network.reset_between(0, 3 - lost);
        script.world.run_for(Duration::from_millis(50));
        script.set_delay(1000);
        script.world.run_for(START_TIME);
        script.world.peer_network.slow_down(lost, 0, 400);
        assert_eq!(script.redis(0, "GETSET key new"), "old");
        assert_eq!(script.redis(lost, "GET key"), "new");
    }
}
