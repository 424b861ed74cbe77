//! Short requests whose rounds carry large stored values.

use std::num::NonZeroU64;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::{Op, Quorum, RequestHeader, Status};
use coronet_ring::consensus::find_leader;
use futures_util::future::join_all;

use crate::hot_keys::{put_all, start};
use crate::script::{Script, build_keys};

pub fn store_large_values(script: &Script, keys: Vec<Vec<u8>>, bytes: usize) -> Vec<String> {
    let header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(Op::Put, 0) };
    for chunk in keys.chunks(4) {
        // Some are refused as busy.
        let is_stored = || {
            put_all(script, chunk, bytes, &header).iter().all(|it| it.header.status == Status::Ok)
        };
        assert!((0..10).any(|_| is_stored()));
    }
    keys.into_iter().flat_map(String::from_utf8).collect()
}

fn expire_all(script: &Script, keys: &[String], hosts: usize) -> Vec<String> {
    send_all(script, keys, hosts, "EXPIRE # 1000")
}

/// Sends the commands in turn through the first `hosts` nodes. A large value in a reply becomes `:1`.
fn send_all(script: &Script, keys: &[String], hosts: usize, command: &str) -> Vec<String> {
    script.block_on(join_all(keys.iter().enumerate().map(async |(at, key)| {
        let reply = script.exchange_redis(at % hosts, &command.replace('#', key)).await;
        if reply.len() > 1 << 20 { ":1\r\n".to_owned() } else { reply }
    })))
}

fn start_with_slow_links(mib_per_second: u32, count: usize) -> (Script, Vec<String>) {
    let script = start("N=3", None);
    let keys = store_large_values(&script, build_keys("k", count), 1 << 20);
    let mut slow = script.world.normal_conditions;
    slow.bandwidth = Some(mib_per_second << 20);
    script.world.peer_network.set_conditions(slow);
    (script, keys)
}

fn check_served_or_busy(script: &Script, keys: &[String], replies: &[String], min_served: usize) {
    let count = |text| replies.iter().filter(|reply| reply.starts_with(text)).count();
    let [served, busy] = [":1", "-BUSY ERR busy"].map(count);
    assert!(served >= min_served && busy > 0 && served + busy == keys.len(), "{replies:?}");
    for (key, reply) in keys.iter().zip(replies).step_by(9) {
        let ttl = script.redis(1, &format!("TTL {key}"));
        assert_eq!(ttl == "-1", reply.contains("busy"), "TTL {ttl} after {reply}");
    }
}

#[test]
#[ignore = "simulates a heavy load"]
fn expiries_of_large_values_are_all_served_over_slow_links() {
    let (script, keys) = start_with_slow_links(12, 120);
    assert_eq!(expire_all(&script, &keys, 3), [":1\r\n"; 120]);
}

/// The links carry the values of only some of the rounds in time. On the slower ones, a full window
/// takes longer than rounds that are stuck may hold it. On the slowest, a leader is silent for seconds.
#[test]
#[ignore = "simulates a heavy load"]
fn short_requests_about_large_values_are_served_or_busy_and_not_applied() {
    for (mib_per_second, count, hosts, min_served) in
        [(8, 180, 1, 40), (12, 90, 3, 55), (12, 120, 3, 55), (8, 80, 1, 12), (6, 60, 1, 12)]
    {
        let (mut script, keys) = start_with_slow_links(mib_per_second, count);
        let replies = send_all(&script, &keys, hosts, "SET # short GET EX 1000");
        script.heal();
        check_served_or_busy(&script, &keys, &replies, min_served);
    }
}

/// The disks read and write the values of only some of the rounds in time.
#[test]
fn single_replica_starts_only_the_rounds_that_it_can_finish() {
    let script = start("N=1", None);
    let keys = store_large_values(&script, build_keys("k", 240), 1 << 20);
    let set_bandwidth = |bandwidth| {
        let hosts = script.world.hosts.iter();
        hosts.for_each(|host| host.env.disk().set_bandwidth(NonZeroU64::new(bandwidth)));
    };
    set_bandwidth(12 << 20);
    let replies = expire_all(&script, &keys, 1);
    set_bandwidth(0);
    check_served_or_busy(&script, &keys, &replies, 12);
}

/// Six such values are two windows. The majority alone would be done within a tenth of a second.
#[test]
fn rounds_on_the_largest_values_wait_for_a_slow_replica() {
    let script = start("N=3", None);
    let nodes = [0, 1, 2].map(|host| script.find_node(host));
    let is_led = |key: &Vec<u8>| find_leader(key, nodes.into_iter()) == Some(nodes[0]);
    let keys = Vec::from_iter(build_keys("k", 200).into_iter().filter(is_led).take(6));
    let keys = store_large_values(&script, keys, 6 << 20);
    script.world.peer_network.slow_down(2, 0, 4500);
    let env = script.client_env();
    let before = env.now();
    let replies = expire_all(&script, &keys, 1);
    assert!(replies.iter().all(|reply| reply.starts_with(":1")), "{replies:?}");
    assert!(env.now().since(before) > Duration::from_millis(900));
}
