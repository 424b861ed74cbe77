//! A deletion without a context is a round while a majority is reachable, and plain otherwise.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{DeleteBody, Request};
use coronet_net::{ErrorCode, Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::consensus::find_leader;
use futures_util::future::{join, join_all};

use crate::order::{check_trap, race, start};
use crate::script::Script;

async fn delete(script: &Script, host: usize, key: u64, w: Quorum) -> Status {
    let (name, token) = (key.to_string(), u128::from(key).to_le_bytes());
    let request = Request::Delete(DeleteBody { key: name.as_bytes(), context: &[] });
    let header = RequestHeader { w, ..RequestHeader::new(Op::Delete, 0) };
    script.send(host, &request, &header, Some(&token)).await.header.status
}

#[test]
fn logout_is_not_undone_by_the_simultaneous_save_of_its_session() {
    let holds = |script: &Script, log_out: &dyn Fn(u64, &str, Duration)| {
        (0..60).all(|key| {
            script.redis(0, &format!("SET {key} old"));
            log_out(key, &format!("SET {key} new XX"), Duration::from_micros(key * key));
            script.redis(2, &format!("GET {key}")) == "$-1"
        })
    };
    check_trap("N=3", Bug::DeletionPassesConditions, |script| {
        holds(script, &|key, save, delay| {
            let deletion = async {
                script.client_env().sleep(delay).await;
                assert_eq!(delete(script, 0, key, Quorum::DEFAULT).await, Status::Ok);
            };
            script.block_on(join(script.send_redis(1, save), deletion));
        })
    });
    let script = &mut start("N=3", None);
    for _ in 0..2 {
        let log_out = |key, save: &str, delay| race(script, save, delay, &format!("DEL {key}"));
        assert!(holds(script, &log_out));
        script.world.choose_availability();
    }
}

#[test]
fn deletion_succeeds_before_and_after_the_node_has_noticed_that_it_is_cut_off() {
    check_trap("N=3", Bug::DeletionNeedsMajority, |script| {
        (0..20).for_each(|key| drop(script.redis(0, &format!("SET {key} old"))));
        script.settle();
        script.cut_off(0);
        let delete_all = |script: &Script, keys: std::ops::Range<u64>| {
            let deletions = join_all(keys.map(|key| delete(script, 0, key, Quorum::AVAILABLE)));
            script.block_on(deletions).iter().all(|status| *status == Status::Ok)
        };
        let has_early_succeeded = delete_all(script, 0..10);
        script.settle();
        assert!(delete_all(script, 10..20));
        let strict = script.block_on(delete(script, 0, 20, Quorum::MAJORITY));
        assert_eq!(strict, Status::Error(ErrorCode::NotEnoughReplicas));
        script.heal();
        has_early_succeeded && (0..20).all(|key| script.redis(1, &format!("GET {key}")) == "$-1")
    });
}

#[test]
fn deletion_on_all_replicas_removes_a_write_that_only_the_slowest_has() {
    let script = &mut start("N=3", None);
    for key in 0..10 {
        (0..2).for_each(|to| script.world.peer_network.slow_down(2, to, 100));
        script.put(2, key.to_string().as_bytes(), None);
        assert_eq!(script.block_on(delete(script, 0, key, Quorum::ALL)), Status::Ok);
        script.heal();
        assert!(!script.has_value(key.to_string().as_bytes()), "key {key}");
    }
}

#[test]
fn deletion_on_all_replicas_lets_others_pass_while_one_replica_is_slow() {
    check_trap("N=3", Bug::WideWriteHoldsTurn, |script| {
        let env = &script.client_env();
        let nodes = [0, 1, 2].map(|host| script.find_node(host));
        let is_led_by_first = |key: &u64| {
            find_leader(key.to_string().as_bytes(), nodes.into_iter()) == Some(nodes[0])
        };
        (0..).filter(is_led_by_first).zip(0..10).all(|(key, step)| {
            script.redis(0, &format!("SET {key} old"));
            script.set_delay(1000);
            (0..2).for_each(|to| script.world.peer_network.slow_down(2, to, 700));
            let other = async {
                // It meets the wait for the last promise, or that for the last commit.
                env.sleep(Duration::from_millis(10 + 150 * step)).await;
                let sent = env.now();
                let reply = script.exchange_redis(0, &format!("SET {key} new NX")).await;
                !reply.starts_with('-') && env.now().since(sent) < Duration::from_millis(320)
            };
            let wide = delete(script, 0, key, Quorum::ALL);
            let (status, has_passed) = script.block_on(join(wide, other));
            assert_eq!(status, Status::Ok);
            script.heal();
            has_passed
        })
    });
}
