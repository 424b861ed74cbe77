//! A write with a token of the application counts once, whatever the clocks do and wherever its
//! first attempt has ended.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{MutateReply, PutBody, Request};
use coronet_net::{ErrorCode, Mutation, Quorum, RequestFlags, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};

use crate::script::{START_TIME, Script, check_trap};
use crate::support::build_put;

const HOUR_MICROS: i64 = 3_600_000_000;
const KEYS: u32 = 40;

fn put(script: &Script, host: usize, number: u16, is_conditional: bool) {
    assert_eq!(try_put(script, host, number, is_conditional), Status::Ok, "{number}");
}

/// The number is both token and value.
fn try_put(script: &Script, host: usize, number: u16, is_conditional: bool) -> Status {
    let mut value = number.to_string().into_bytes();
    let mut flags = RequestFlags::GIVEN_TOKEN;
    if is_conditional {
        value = ConditionalWrite::new(Condition::Always, Action::Put(&value)).encode();
        flags.set(RequestFlags::LINEARIZABLE, true);
    }
    let request = build_put(b"k", &value);
    let header = RequestHeader { flags, ..RequestHeader::new(request.op(), 0) };
    let token = u128::from(number).to_le_bytes();
    script.call_with_token(host, &request, &header, Some(&token)).header.status
}

fn restart_with_offset(script: &mut Script, hosts: &[usize], offset_micros: i64) {
    hosts.iter().for_each(|host| script.world.stop_process(*host, false));
    for host in hosts {
        script.world.hosts[*host].env.set_wall_offset(offset_micros);
        script.world.start_process(*host);
    }
    script.world.run_for(START_TIME);
}

#[test]
fn no_number_of_steps_of_all_clocks_ages_a_token() {
    let found = [false, true].map(|is_conditional| {
        let mut script = Script::start_without_stale_nodes();
        put(&script, 0, 0, is_conditional);
        for step in 1..=12 {
            restart_with_offset(&mut script, &[0, 1, 2], i64::from(step) * HOUR_MICROS);
            put(&script, 0, step, is_conditional);
        }
        put(&script, 0, 0, is_conditional);
        script.redis(0, "GET k")
    });
    assert_eq!(found, ["12"; 2]);
}

#[test]
fn token_of_a_lone_node_with_a_slow_clock_outlasts_the_merge() {
    let mut script = Script::start_with_available_quorums();
    script.cut_off(0);
    restart_with_offset(&mut script, &[0], -HOUR_MICROS);
    for number in 1..=12 {
        script.world.run_for(Duration::from_secs(10));
        put(&script, 1, number, false);
    }
    put(&script, 0, 0, false);
    script.heal();
    put(&script, 1, 13, false);
    put(&script, 1, 0, false);
    assert_eq!(script.redis(1, "GET k"), "13");
}

#[test]
fn key_with_too_many_tokens_refuses_more_after_a_step_or_the_return_of_a_node() {
    let mut script = Script::start_with("N=1");
    (0..=4096).for_each(|number| put(&script, 0, number, false));
    let is_refused = |script: &Script| {
        [false, true].map(|it| try_put(script, 0, 0, it)) == [Status::Error(ErrorCode::TooOld); 2]
    };
    restart_with_offset(&mut script, &[0, 1, 2], HOUR_MICROS);
    assert!(is_refused(&script));
    for host in 0..2 {
        script.world.run_for(Duration::from_secs(65));
        restart_with_offset(&mut script, &[host], HOUR_MICROS);
        assert!(is_refused(&script));
    }
    script.world.run_for(Duration::from_secs(65));
    put(&script, 0, 5000, false);
}

/// Adds 1000, always with the same token. Returns the count, and how many nodes have it.
async fn increment(script: &Script, host: usize, key: u32, w: u8) -> Result<(i64, u8), ErrorCode> {
    let (key, value) = (key.to_string(), &Mutation::increment(1000).encode());
    let request = Request::Mutate(PutBody { key: key.as_bytes(), context: &[], value });
    let (w, flags) = (Quorum(w), RequestFlags::GIVEN_TOKEN);
    let header = RequestHeader { w, flags, ..RequestHeader::new(request.op(), 0) };
    let reply = script.send(host, &request, &header, Some(&[7; 16])).await;
    match reply.header.status {
        Status::Error(code) => Err(code),
        _ => Ok((MutateReply::decode(&reply.body).unwrap().result, reply.header.acks)),
    }
}

fn interrupt_increments(script: &Script, w: u8) -> Vec<Result<(i64, u8), ErrorCode>> {
    let replies = script.interrupt_requests(KEYS, async |key| increment(script, 0, key, w).await);
    assert!(replies.contains(&Err(ErrorCode::InDoubt)), "{replies:?}");
    replies
}

#[test]
fn repetition_of_an_increment_in_doubt_counts_once_in_a_busy_counter() {
    for w in [2, 3] {
        check_trap(Bug::GivenTokenNotAgreed, |script| {
            interrupt_increments(script, w);
            script.world.run_for(START_TIME * 3);
            for key in 0..KEYS {
                assert_eq!(script.block_on(increment(script, 1, key, 2)), Ok((1000, 2)));
                (0..40).for_each(|_| drop(script.redis(1, &format!("INCR {key}"))));
            }
            script.heal();
            let wrong =
                (0..KEYS).filter(|key| script.redis(0, &format!("GET {key}")) != "1040").count();
            println!("W = {w}: {wrong} counts are wrong");
            wrong == 0
        });
    }
}

#[test]
fn increment_with_more_than_a_majority_reports_what_became_of_it() {
    let mut script = Script::start_without_stale_nodes();
    for host in [0, 1, 2, 0] {
        assert_eq!(script.block_on(increment(&script, host, 900, 3)), Ok((1000, 3)));
    }
    let mut replies = interrupt_increments(&script, 3);
    script.world.run_for(START_TIME * 3);
    let refused = script.block_on(increment(&script, 1, KEYS + 1, 3));
    assert_eq!(refused, Err(ErrorCode::NotEnoughReplicas));
    replies.extend([Ok((1000, 3)), refused]);
    script.heal();
    for (key, reply) in replies.into_iter().enumerate() {
        let found = script.redis(0, &format!("GET {key}"));
        match reply {
            Ok(result) => assert_eq!((result, &found[..]), ((1000, 3), "1000")),
            Err(code) => assert!(code.possibly_applied() || found == "$-1", "{key}: {code}"),
        }
    }
}

#[test]
fn refused_increment_succeeds_once_the_key_takes_it() {
    let script = Script::start_without_stale_nodes();
    script.redis(0, "SADD 0 a");
    assert_eq!(script.block_on(increment(&script, 0, 0, 2)), Err(ErrorCode::WrongType));
    script.redis(0, "DEL 0");
    assert_eq!(script.block_on(increment(&script, 1, 0, 2)), Ok((1000, 2)));
}

#[test]
fn last_node_takes_an_increment_that_needs_no_majority() {
    let mut script = Script::start_without_stale_nodes();
    script.isolate(0);
    for (key, w) in [(0, 1), (1, Quorum::AVAILABLE.0)] {
        assert_eq!(script.block_on(increment(&script, 0, key, w)), Ok((1000, 1)));
    }
}

#[test]
fn late_or_outdated_assignment_undoes_no_later_one() {
    let mut script = Script::start_without_stale_nodes();
    let first_attempt = script.world.hosts[0].env.wall_micros();
    script.world.run_for(START_TIME);
    script.redis(0, "HSET k f later");
    let value = &Mutation::assign("earlier").at(["f"]).encode();
    let request = Request::Mutate(PutBody { key: b"k", context: &[], value });
    let header =
        RequestHeader { flags: RequestFlags::GIVEN_TOKEN, ..RequestHeader::new(request.op(), 0) };
    let late = RequestHeader { first_attempt: Some(first_attempt), ..header };
    let outdated = RequestHeader { flags: header.flags | RequestFlags::IF_UNCHANGED, ..header };
    for host in 0..3 {
        for (header, code) in [(&late, ErrorCode::TooOld), (&outdated, ErrorCode::Changed)] {
            let reply = script.call_with_token(host, &request, header, Some(&[7; 16]));
            assert_eq!(reply.header.status, Status::Error(code));
        }
    }
    assert_eq!(script.redis(0, "HGET k f"), "later");
}

#[test]
fn repetition_of_an_overwritten_increment_is_not_called_unapplied() {
    let script = Script::start_without_stale_nodes();
    for (key, w) in [(1, 1), (2, 2)] {
        let send = || script.block_on(increment(&script, 0, key, w)).map(|it| it.0);
        assert_eq!(send(), Ok(1000));
        script.redis(0, &format!("SET {key} text"));
        assert_eq!(send(), Err(ErrorCode::TooOld));
    }
}
