//! Plain reads and writes of values of several MiB.

use std::num::NonZeroU64;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{PutBody, Request};
use coronet_net::{ErrorCode, Op, RequestHeader, Status};
use coronet_sim_cluster::cluster::requests::connect;
use futures_util::future::join_all;

use crate::hot_keys::{count_values, put_all, set_delay, start, sum_counter};
use crate::large_rounds::store_large_values;
use crate::script::{Script, build_keys};

const BUSY: Status = Status::Error(ErrorCode::Busy);

/// The majority alone would be done with each within a tenth of a second.
#[test]
fn writes_wait_for_a_slow_replica_only_once_it_is_behind() {
    let script = start("N=3", None);
    script.world.peer_network.slow_down(2, 0, 4500);
    let (env, header) = (script.world.sim.node_env("clients"), RequestHeader::new(Op::Put, 0));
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

/// The values are more than a control core may hold.
#[test]
fn crowd_of_new_connections_is_served_by_the_size_of_the_recent_reads() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 48, 400);
    let measure = async |key| script.send_redis(0, &format!("STRLEN {key}")).await;
    keys.iter().take(8).for_each(|key| drop(script.world.sim.block_on(measure(key))));
    let lengths = script.world.sim.block_on(join_all(keys.iter().map(measure)));
    assert_eq!(lengths, vec![(6 << 20).to_string(); 48]);
}

/// The replicas refuse most of the first wave, so the second one waits for the window.
#[test]
fn crowd_of_connections_with_small_replies_so_far_is_served_or_busy() {
    let mut script = start("N=3", None);
    let keys = store_on_disks(&mut script, 12, 800);
    let (env, header) = (script.world.sim.node_env("clients"), RequestHeader::new(Op::Get, 0));
    let node = script.world.directory.borrow()[0].clone().unwrap();
    let clients = script.world.sim.block_on(join_all((0..400).map(async |_| {
        let client = connect(&env, &node).await.unwrap();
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
        let statuses = script.world.sim.block_on(join_all(reads));
        assert!(statuses.iter().all(|it| [Status::Ok, BUSY].contains(it)), "{statuses:?}");
        statuses.iter().filter(|it| **it == Status::Ok).count()
    };
    let served = [read_all(), read_all()];
    assert!(served[1] >= 100, "{served:?}");
}

#[test]
fn writes_through_all_nodes_are_issued_by_the_first_replica_and_do_not_collide() {
    let script = start("N=3", None);
    set_delay(&script, 20_000);
    let (value, header) = (&vec![7; 1 << 20], RequestHeader::new(Op::Put, 0));
    let request = Request::Put(PutBody { key: b"k", context: &[], value });
    let replies = script.world.sim.block_on(join_all((0..3).map(async |host| {
        script.send(host, &request, &header, Some(&[host as u8; 16])).await.header.status
    })));
    assert_eq!(replies, [Status::Ok; 3]);
    assert_eq!((count_values(&script, b"k"), sum_counter(&script, "node.siblings_left")), (1, 0));
}
