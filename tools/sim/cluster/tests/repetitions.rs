//! An application repeats a write after later ones.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{DeleteBody, PutBody, PutReply, Request};
use coronet_net::{ErrorCode, Mutation, Quorum, RequestFlags, RequestHeader, Status};
use coronet_probe::Bug;
use futures_util::future::{join, join_all};

use crate::script::Script;
use crate::support::{assert_holds_only_without, build_put};

const DELETE: Request<'_> = Request::Delete(DeleteBody { key: b"k", context: &[] });

/// The last command runs after the copies have met.
fn check_repetition(request: &Request<'_>, [earlier, later, last]: [&str; 3]) {
    for is_missed in [true, false] {
        let mut script = Script::start_with_available_quorums();
        let send = |script: &Script, w| {
            let flags = RequestFlags::GIVEN_TOKEN;
            let header = RequestHeader { w, flags, ..RequestHeader::new(request.op(), 0) };
            script.call_with_token(0, request, &header, Some(&[7; 16])).header.status
        };
        if is_missed {
            script.isolate(0);
        }
        script.redis(1, earlier);
        script.world.run_for(Duration::from_secs(1));
        assert_eq!(send(&script, Quorum(1)), Status::Ok);
        script.world.run_for(Duration::from_secs(1));
        script.redis(0, later);
        script.heal();
        script.redis(0, last);
        let expected = if is_missed { Status::Error(ErrorCode::TooOld) } else { Status::Ok };
        assert_eq!(send(&script, Quorum(2)), expected, "{last}");
        assert!(script.has_value(b"k"));
    }
}

#[test]
fn repeated_deletion_is_too_old_beside_a_value_that_it_has_missed() {
    check_repetition(&DELETE, ["SET k a", "SET k b", "GET k"]);
    check_repetition(&DELETE, ["SET k 10", "GET k", "INCR k"]);
}

#[test]
fn repeated_removal_is_too_old_beside_a_member_that_it_has_missed() {
    let value = Mutation::remove_members(["a"]).encode();
    for request in [DELETE, Request::Mutate(PutBody { key: b"k", context: &[], value: &value })] {
        // The second one leaves a single sibling.
        for last in ["SISMEMBER k b", "SADD k c"] {
            check_repetition(&request, ["SADD k a", "SADD k b", last]);
        }
    }
}

/// All nodes start with clocks that are an hour ahead, between a write and its repetition.
fn check_repetition_after_step(ttl: Option<&str>, command: &str) {
    let mut script = Script::start_without_stale_nodes();
    if let Some(ttl) = ttl {
        script.alter_default_keyspace(&[("ttl", ttl)]);
    }
    let put = |script: &Script, number: u8| {
        let value = &[b'a' + number];
        let request = build_put(b"k", value);
        let flags = RequestFlags::GIVEN_TOKEN;
        let header = RequestHeader { flags, ..RequestHeader::new(request.op(), 0) };
        let reply = script.call_with_token(0, &request, &header, Some(&[number; 16]));
        assert_eq!(reply.header.status, Status::Ok);
    };
    put(&script, 0);
    script.redis(0, command);
    script.while_stopped(&[0, 1, 2], |world| {
        world.hosts.iter().for_each(|host| host.env.set_wall_offset(3_600_000_000));
    });
    script.world.run_for(Duration::from_secs(35));
    (1..20).for_each(|number| put(&script, number));
    put(&script, 0);
    assert_eq!(script.redis(0, "GET k"), "t");
}

#[test]
fn step_of_all_clocks_ages_no_token() {
    check_repetition_after_step(None, "GET k");
}

#[test]
fn step_of_all_clocks_lets_no_token_expire() {
    check_repetition_after_step(Some("100s"), "GET k");
}

#[test]
fn step_of_all_clocks_lets_no_token_be_collected() {
    check_repetition_after_step(None, "DEL k");
}

#[test]
fn context_of_a_retry_covers_the_first_attempt_on_a_replica_that_has_missed_the_retry() {
    for value in [Some(&b"new"[..]), None] {
        let mut script = Script::start_without_repair(None);
        script.isolate(0);
        let key = b"k";
        let put = build_put(key, b"old");
        let [_, retry] =
            [(0, 1, RequestFlags::NONE), (1, 2, RequestFlags::RETRY)].map(|(host, w, flags)| {
                let header =
                    RequestHeader { w: Quorum(w), flags, ..RequestHeader::new(put.op(), 0) };
                script.call_with_token(host, &put, &header, Some(&[7; 16]))
            });
        // With its hint for host 0.
        script.world.stop_process(1, false);
        script.heal();
        let context = PutReply::decode(&retry.body).unwrap().context;
        let write = match value {
            Some(value) => Request::Put(PutBody { key, context, value }),
            None => Request::Delete(DeleteBody { key, context }),
        };
        script.operate(0, &write);
        assert_eq!(script.read_values(0, key, Quorum(1)).1, value.as_slice());
    }
}

/// Hosts 0 and 1 each apply a write. One is cut off and runs `command`; the other lets the value expire.
fn read_after_expiry_of_twin(apart: usize, command: &str) -> String {
    let mut script = Script::start_with_available_quorums();
    script.isolate(apart);
    let put = build_put(b"k", b"v");
    for (host, flags) in [(apart, RequestFlags::NONE), (1 - apart, RequestFlags::RETRY)] {
        let header = RequestHeader { flags, ..RequestHeader::new(put.op(), 0) };
        let reply = script.call_with_token(host, &put, &header, Some(&[7; 16]));
        assert_eq!(reply.header.status, Status::Ok);
    }
    assert_eq!(script.redis(1 - apart, "EXPIRE k 1"), "1");
    script.redis(apart, command);
    script.heal();
    script.redis(0, "GET k")
}

#[test]
fn change_of_expiry_reaches_the_first_attempt_of_a_retried_write() {
    // Readers see the twin with the lower dot, so each host is apart once.
    let read = |command| [0, 1].map(|apart| read_after_expiry_of_twin(apart, command));
    assert_eq!(read("GET k"), ["$-1", "$-1"]);
    assert_eq!(read("EXPIRE k 9000"), ["v", "v"], "the longer of two concurrent changes wins");
}

/// The first replica has applied a write, and its answer to the coordinator takes a second. Meanwhile
/// its own clients replace the value six times. Returns whether the value stays away.
fn replace_during_failover(script: &Script, coordinator: usize, is_blind: bool) -> bool {
    let issuer = (coordinator + 1) % 3;
    script.set_delay(1000);
    script.world.peer_network.slow_down(issuer, coordinator, 1000);
    let env = script.client_env();
    let keys = Vec::from_iter((0..12).map(|n| [coordinator as u8, u8::from(is_blind), n]));
    let put = async |host, key: &[u8], number: u8| {
        let value = &[number];
        let request = build_put(key, value);
        let mut header = RequestHeader { w: Quorum(1), ..RequestHeader::new(request.op(), 0) };
        header.consistency.lww = is_blind || number > 0;
        assert_eq!(
            script.send(host, &request, &header, Some(&[number; 16])).await.header.status,
            Status::Ok
        );
    };
    script.block_on(join_all(keys.iter().map(|key| {
        join(put(coordinator, key, 0), async {
            for number in 1..=6 {
                env.sleep(Duration::from_millis(30)).await;
                put(issuer, key, number).await;
            }
        })
    })));
    script.set_delay(1000);
    script.block_on(env.sleep(Duration::from_secs(3)));
    keys.iter().all(|key| !script.read_all(key).1.contains(&vec![0]))
}

#[test]
fn failover_brings_back_no_value_whose_token_a_busy_key_has_forgotten() {
    for is_blind in [false, true] {
        assert_holds_only_without(Bug::FailoverAppliedTwice, |bug| {
            let script = Script::start_with_bug("N=2", 3600, bug);
            (0..3).all(|coordinator| replace_during_failover(&script, coordinator, is_blind))
        });
    }
}
