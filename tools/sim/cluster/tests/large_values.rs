//! Plain reads and writes of values of several MiB.

use std::num::NonZeroU64;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{PutBody, Request};
use coronet_net::{Op, RequestHeader, Status};
use futures_util::future::{join, join_all};

use crate::hot_keys::{put_all, start};
use crate::large_rounds::store_large_values;
use crate::script::{Script, build_keys};
use crate::support::{BUSY, build_put};

/// The majority alone would be done with each within a tenth of a second.
#[test]
fn writes_wait_for_a_slow_replica_only_once_it_is_behind() {
    let script = start("N=3", None);
    script.world.peer_network.slow_down(2, 0, 4500);
    let (env, header) = (script.client_env(), RequestHeader::new(Op::Put, 0));
    let are_slow = Vec::from_iter(build_keys("k", 4).chunks(1).map(|key| {
        let before = env.now();
        assert_eq!(put_all(&script, key, 6 << 20, &header)[0].header.status, Status::Ok);
        env.now().since(before) > Duration::from_millis(400)
    }));
    assert_eq!(are_slow, [false, false, false, true]);
}

/// Leaves the values on the disks alone, which read so many MiB per second.
fn store_on_disks(script: &mut Script, count: usize, mib_per_second: u64) -> Vec<String> {
    let keys = store_large_values(script, build_keys("k", count), 6 << 20);
    script.while_stopped(&[0, 1, 2], |_| ());
    let bandwidth = NonZeroU64::new(mib_per_second << 20);
    script.world.hosts.iter().for_each(|host| host.env.disk().set_bandwidth(bandwidth));
    keys
}

/// SMEMBERS reads the whole string before it finds the wrong type, and its reply is short.
async fn read_whole(script: &Script, key: &String) {
    let reply = script.exchange_redis(0, &format!("SMEMBERS {key}")).await;
    assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
}

/// The values are more than a control core may hold.
#[test]
#[ignore = "simulates a heavy load"]
fn crowd_of_new_connections_is_served_by_the_size_of_the_recent_reads() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 48, 400);
    let read = async |key| read_whole(&script, key).await;
    keys.iter().take(8).for_each(|key| script.block_on(read(key)));
    script.block_on(join_all(keys.iter().map(read)));
}

/// Each read takes longer than the usual delays of a hedge and a failover, because of the others.
#[test]
fn reads_that_are_slow_behind_others_ask_no_further_replica() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 16, 800);
    let read = async |key| read_whole(&script, key).await;
    keys[..4].iter().for_each(|key| script.block_on(read(key)));
    script.block_on(join_all(keys[4..].iter().map(read)));
    // The first one of the crowd has no others ahead of it.
    assert!(script.sum_counter("node.hedged_reads") <= 2);
}

/// The replicas refuse most of the first wave, so the second one waits for the window.
#[test]
#[ignore = "simulates a heavy load"]
fn crowd_of_connections_with_small_replies_so_far_is_served_or_busy() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 12, 800);
    let header = RequestHeader::new(Op::Get, 0);
    let clients = script.block_on(join_all((0..400).map(async |_| {
        let client = script.connect(0).await;
        for _ in 0..64 {
            client.call(&Request::Get { key: b"absent" }, &header, None).await.unwrap();
        }
        client
    })));
    let read_all = || {
        let reads = clients.iter().zip(keys.iter().cycle()).map(async |(client, key)| {
            let request = Request::Get { key: key.as_bytes() };
            client.call(&request, &header, None).await.unwrap().header.status
        });
        let statuses = script.block_on(join_all(reads));
        assert!(statuses.iter().all(|it| [Status::Ok, BUSY].contains(it)), "{statuses:?}");
        statuses.iter().filter(|it| **it == Status::Ok).count()
    };
    let served = [read_all(), read_all()];
    assert!(served[1] >= 100, "{served:?}");
}

#[test]
fn writes_through_all_nodes_are_issued_by_the_first_replica_and_do_not_collide() {
    let script = start("N=3", None);
    script.set_delay(20_000);
    let (value, header) = (&vec![7; 1 << 20], RequestHeader::new(Op::Put, 0));
    let request = build_put(b"k", value);
    let replies = script.block_on(join_all((0..3).map(async |host| {
        script.send(host, &request, &header, Some(&[host as u8; 16])).await.header.status
    })));
    assert_eq!(replies, [Status::Ok; 3]);
    assert_eq!((script.count_values(b"k"), script.sum_counter("node.siblings_left")), (1, 0));
}

/// Sends a request through host 0 after a delay. Returns its status, if that has come in time.
async fn send_later(
    script: &Script,
    request: &Request<'_>,
    delay_millis: u64,
    timeout_millis: u32,
) -> Option<Status> {
    let env = script.client_env();
    env.sleep(Duration::from_millis(delay_millis)).await;
    let header =
        RequestHeader { deadline_us: timeout_millis * 1000, ..RequestHeader::new(request.op(), 0) };
    let sent = env.now();
    let status = script.send(0, request, &header, None).await.header.status;
    (env.now().since(sent) < Duration::from_millis(timeout_millis.into())).then_some(status)
}

/// The first write fills the window for longer than the next two have. The last one absorbs the third.
/// Both keys belong to one core.
#[test]
fn writes_behind_a_slow_one_are_busy_before_their_deadlines() {
    let mut script = start("N=3", None);
    script.set_delay(400_000);
    let writes = [
        ("slow", 2 << 20, 0, 30_000),
        ("alone", 40 << 10, 50, 400),
        ("slow", 40 << 10, 60, 400),
        ("slow", 50 << 10, 70, 30_000),
    ];
    let statuses = script.block_on(join_all(writes.map(async |it| {
        let (key, bytes, delay, timeout) = it;
        let put = PutBody { key: key.as_bytes(), context: &[], value: &vec![7; bytes] };
        send_later(&script, &Request::Put(put), delay, timeout).await
    })));
    assert_eq!(statuses, [Status::Ok, BUSY, BUSY, Status::Ok].map(Some));
    script.heal();
    assert!(!script.has_value(b"alone"));
    assert_eq!(script.redis(1, "STRLEN slow"), (50 << 10).to_string());
}

/// The disks turn slow after the node has learned its pace, so it admits the last read.
#[test]
fn read_behind_slow_ones_is_busy_before_its_deadline() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 16, 4000);
    let read = async |key: &String, delay, timeout| {
        send_later(&script, &Request::Get { key: key.as_bytes() }, delay, timeout).await
    };
    script.block_on(join_all(keys[..7].iter().map(|key| read(key, 0, 30_000))));
    let bandwidth = NonZeroU64::new(8 << 20);
    script.world.hosts.iter().for_each(|host| host.env.disk().set_bandwidth(bandwidth));
    let slow = join_all(keys[7..15].iter().map(|key| read(key, 0, 30_000)));
    let (slow, last) = script.block_on(join(slow, read(&keys[15], 10, 400)));
    assert_eq!((slow, last), (vec![Some(Status::Ok); 8], Some(BUSY)));
}

/// Host 1 gets each message after 2 to 6 s. It is the first replica of some of the keys.
#[test]
#[ignore = "simulates a heavy load"]
fn large_write_leaves_a_lagging_first_replica_in_time() {
    let mut script = start("N=3", None);
    let header = RequestHeader { deadline_us: 1_500_000, ..RequestHeader::new(Op::Put, 0) };
    let (env, value) = (script.client_env(), &vec![7; 4_000_000]);
    let failovers = (0..12).filter(|number| {
        let key = &[*number];
        script.world.peer_network.slow_down(0, 1, 20_000);
        let (request, before) = (build_put(key, value), env.now());
        let reply = script.call_with_token(0, &request, &header, Some(&[*number; 16]));
        assert_eq!(reply.header.status, Status::Ok);
        let has_failed_over = env.now().since(before) > Duration::from_millis(500);
        script.world.peer_network.slow_down(0, 1, 1);
        script.world.run_for(Duration::from_secs(10));
        has_failed_over
    });
    assert!(failovers.count() > 0);
}
