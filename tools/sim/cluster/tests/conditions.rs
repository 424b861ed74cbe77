//! Conditional writes and linearizable reads: random runs, and a history for each trap.
//! `CORONET_SIM_SEED=7` or `0..3000` selects the seeds.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ConditionalReply, GetReply, PutBody, Request};
use coronet_net::{ErrorCode, Op, RequestFlags, RequestHeader, Status};
use coronet_probe::{Bug, Promotion};
use coronet_ring::Expiry;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_sim_cluster::Reply;
use coronet_sim_cluster::cluster::conditions::run;

use crate::script::{Keys, START_TIME, Script, build_keys, check_trap, cut_link};
use crate::support::{build_put, check_random_runs};

/// The cluster time follows a step after a minute.
const CLOCK_STEP_TIME: Duration = Duration::from_secs(90);

#[test]
#[ignore = "simulates many histories"]
fn histories_are_linearizable() {
    check_random_runs(0..24, run);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "searches seeds for seeded bugs"]
fn random_runs_find_seeded_bugs() {
    for (bug, first) in [
        (Bug::RetryFailsOwnCondition, 0),
        (Bug::ConditionCheckedBeforeWrite, 3),
        (Bug::PromisePruned, 7),
        (Bug::OrderedWriteIsPlain, 1),
        (Bug::RedisIsPlain, 1),
        (Bug::LoneRoundHasSteps, 40),
    ] {
        crate::support::search_bug(bug, "not linearizable", (first..300).chain(0..first), run);
    }
}

fn new_header(op: Op) -> RequestHeader {
    RequestHeader { flags: RequestFlags::LINEARIZABLE, ..RequestHeader::new(op, 0) }
}

fn encode_put(condition: Condition<'_>) -> Vec<u8> {
    ConditionalWrite::new(condition, Action::Put(b"new")).encode()
}

fn is_applied(reply: &Reply) -> bool {
    assert_eq!(reply.header.status, Status::Ok, "{}", String::from_utf8_lossy(&reply.body));
    ConditionalReply::decode(&reply.body).unwrap().written.is_some()
}

fn put_if(script: &Script, key: &[u8], condition: Condition<'_>, context: &[u8]) -> Reply {
    let request = Request::Put(PutBody { key, context, value: &encode_put(condition) });
    script.call(1, &request, &new_header(Op::Put))
}

fn count_values(script: &Script, host: usize, keys: &[Vec<u8>]) -> Vec<usize> {
    let count = |key: &Vec<u8>| {
        let reply = script.call(host, &Request::Get { key }, &new_header(Op::Get));
        let text = String::from_utf8_lossy(&reply.body);
        assert!(!matches!(reply.header.status, Status::Error(_)), "{text}");
        GetReply::decode(&reply.body).unwrap().len()
    };
    keys.iter().map(count).collect()
}

/// Host 0 is cut off, and then fails, while it has writes in every stage.
fn interrupt_writes(script: &mut Script, keys: &Keys, value: &[u8]) {
    count_values(script, 0, keys);
    let client = script.block_on(script.connect(0));
    let mut replies = Vec::new();
    for (at, key) in keys.iter().enumerate() {
        let request = build_put(key, value);
        replies.push(client.send(&request, &new_header(Op::Put), None));
        script.world.sim.run_for(Duration::from_micros((keys.len() - at) as u64));
    }
    script.cut_off(0);
    script.world.run_for(Duration::from_millis(100));
    script.world.stop_process(0, true);
    (1..3).for_each(|other| script.world.peer_network.reset_between(0, other));
    script.world.run_for(START_TIME * 3);
    script.world.peer_network.heal(script.world.normal_conditions);
}

/// Few cuts leave a proposal on host 0 alone. So the history runs with ever more writes, until the
/// bug spoils it; without the bug each of those runs must end well.
fn check_interruptions(bug: Bug, ends_well: impl Fn(&mut Script, &Keys) -> bool) {
    let is_found = (150..190).any(|count| {
        let keys = build_keys("key", count);
        let run_with = |bug| {
            let script = &mut Script::start_with_bug("N=3", 3600, bug);
            // A direct round stores nothing on its own host first.
            Promotion::BeforeStart
                .force(|| interrupt_writes(script, &keys, &encode_put(Condition::Absent)));
            ends_well(script, &keys)
        };
        assert!(run_with(None), "{count} writes");
        !cfg!(debug_assertions) || !run_with(Some(bug))
    });
    assert!(is_found, "{bug}");
}

#[test]
fn read_buries_the_proposal_that_it_has_not_seen() {
    check_interruptions(Bug::ReadIgnoresProposal, |script, keys| {
        let before = count_values(script, 1, keys);
        script.world.start_process(0);
        script.world.run_for(Duration::from_millis(300));
        script.cut_off(2);
        script.settle();
        count_values(script, 0, keys) == before
    });
}

#[test]
fn buried_proposal_stays_buried_after_the_loss_of_a_disk() {
    check_interruptions(Bug::RegistersNotMoved, |script, keys| {
        let before = count_values(script, 1, keys);
        script.world.stop_process(1, true);
        script.world.run_for(START_TIME);
        script.world.replace_disk(1);
        cut_link(&script.world, 0, 2);
        (0..2).for_each(|host| script.world.start_process(host));
        script.settle();
        count_values(script, 1, keys) == before
    });
}

#[test]
fn old_proposal_revives_no_collected_value() {
    let script = &mut Script::start();
    let keys = build_keys("key", 150);
    keys.iter().for_each(|key| drop(script.put(0, key, None)));
    let touch = ConditionalWrite::new(Condition::Present, Action::Touch).encode();
    interrupt_writes(script, &keys, &touch);
    keys.iter().for_each(|key| script.delete(1, key, &[]));
    script.settle();
    script.settle();
    assert_eq!(script.read_counter(1, "node.keys_collected"), 150);
    script.world.start_process(0);
    script.settle();
    assert_eq!(count_values(script, 0, &keys), [0; 150]);
}

#[test]
fn collected_key_is_absent_and_not_unchanged() {
    check_trap(Bug::CollectedKeyUnchanged, |script| {
        let context = script.put(0, b"key", None);
        script.delete(0, b"key", &context);
        script.settle();
        assert_eq!(script.read_counter(0, "node.keys_collected"), 1);
        !is_applied(&put_if(script, b"key", Condition::Unchanged, &context))
            && is_applied(&put_if(script, b"key", Condition::Absent, &[]))
    });
}

#[test]
fn conditional_write_replaces_a_value_from_the_future() {
    check_trap(Bug::ClockOrdersConditions, |script| {
        script.world.hosts.iter().for_each(|host| host.env.set_wall_offset(3_600_000_000));
        script.world.run_for(CLOCK_STEP_TIME);
        script.put(0, b"key", None);
        script.world.hosts.iter().for_each(|host| host.env.set_wall_offset(0));
        script.world.run_for(CLOCK_STEP_TIME);
        assert!(is_applied(&put_if(script, b"key", Condition::Present, &[])));
        count_values(script, 0, &[b"key".to_vec()]) == [1]
    });
}

#[test]
fn late_first_attempt_shares_the_failure_of_its_retry() {
    check_trap(Bug::RefusalForgotten, |script| {
        let context = script.put(0, b"key", None);
        script.world.run_for(START_TIME);
        let env = script.client_env();
        let value = &encode_put(Condition::Absent);
        let request = build_put(b"key", value);
        let first = RequestHeader { first_attempt: Some(env.wall_micros()), ..new_header(Op::Put) };
        let retry = RequestHeader { flags: first.flags | RequestFlags::RETRY, ..first };
        assert!(!is_applied(&script.call_with_token(0, &request, &retry, Some(&[7; 16]))));
        script.delete(0, b"key", &context);
        script.world.run_for(START_TIME);
        script.call_with_token(1, &request, &first, Some(&[7; 16]));
        !script.has_value(b"key")
    });
}

#[test]
fn majority_serves_conditions_and_a_minority_only_plain_writes() {
    let mut script = Script::start_without_stale_nodes();
    // Before the failure detector has noticed.
    script.cut_off(0);
    for key in build_keys("key", 12) {
        assert!(is_applied(&put_if(&script, &key, Condition::Absent, &[])));
    }
    script.cut_off(2);
    script.settle();
    let status = put_if(&script, b"refused", Condition::Absent, &[]).header.status;
    assert_eq!(status, Status::Error(ErrorCode::NotEnoughReplicas));
    script.put(1, b"plain", None);
    script.heal();
    assert!(!script.has_value(b"refused"));
}

#[test]
fn failed_condition_returns_its_value_even_if_that_expires_meanwhile() {
    let script = Script::start_without_stale_nodes();
    let mut failures = 0;
    for key in build_keys("key", 40) {
        let expiry = Expiry(script.client_env().wall_micros() / 1000 + 50);
        script.put(1, &key, Some(expiry));
        let replies = std::iter::repeat_with(|| put_if(&script, &key, Condition::Absent, &[]));
        for reply in replies.take_while(|reply| !is_applied(reply)) {
            assert_eq!(ConditionalReply::decode(&reply.body).unwrap().found.len(), 1);
            failures += 1;
        }
    }
    assert!(failures > 40);
}

/// Each node begins a new key with a direct round, beside those of the leader.
#[test]
fn clients_that_rush_for_a_new_key_each_get_one_predecessor() {
    let script = &Script::start_without_stale_nodes();
    let env = &script.client_env();
    for key in 0..100_u64 {
        let swaps = (0..16).map(|client| async move {
            env.sleep(Duration::from_micros(client * key * 10)).await;
            script.send_redis(client as usize % 3, &format!("GETSET {key} {client}")).await
        });
        let mut values = script.block_on(futures_util::future::join_all(swaps));
        values.push(script.redis(0, &format!("GET {key}")));
        values.sort_by_key(|value| value.parse::<u64>().ok());
        assert_eq!(values.join(" "), "$-1 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15", "key {key}");
    }
}
