//! Blind writes of one key through different replicas.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::{Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use futures_util::future::join;

use crate::hot_keys::{check_trap, rush, start, start_available};
use crate::script::Script;
use crate::support::build_put;

const MOMENT: Duration = Duration::from_millis(300);
const PROMOTED: &str = "cluster.promoted_requests";

async fn put(script: &Script, host: usize, w: u8) {
    let request = build_put(b"k", &[7; 200]);
    let header = RequestHeader { w: Quorum(w), ..RequestHeader::new(Op::Put, 0) };
    assert_eq!(script.send(host, &request, &header, None).await.header.status, Status::Ok);
}

/// Each write reaches the other's replica after both have begun. That of host 0 is first at host 2.
#[test]
fn only_the_later_of_two_colliding_writes_takes_a_second_step() {
    let mut script = start("N=3", None);
    let network = script.world.peer_network.clone();
    let env = script.client_env();
    let promoted = script.sum_counter(PROMOTED);
    [(0, 1), (1, 0), (1, 2), (2, 0)].into_iter().for_each(|(from, to)| network.cut(from, to));
    let heal = async {
        env.sleep(Duration::from_millis(100)).await;
        network.heal_links(&[(0, 1), (1, 0), (1, 2)]);
        env.sleep(Duration::from_millis(30)).await;
        network.heal_links(&[(2, 0)]);
    };
    script.block_on(join(heal, join(put(&script, 0, 2), put(&script, 1, 2))));
    script.world.run_for(MOMENT);
    assert_eq!(script.sum_counter(PROMOTED) - promoted, 1);
    assert_eq!(script.count_values(b"k"), 1);
}

#[test]
fn reported_write_is_superseded_while_the_third_replica_is_silent() {
    check_trap("N=3", Bug::ReporterCounts, |script| {
        let env = script.client_env();
        script.world.peer_network.cut(1, 0);
        let started = env.now();
        for host in [1, 0] {
            script.block_on(put(script, host, 2));
        }
        assert!(env.now().since(started) < MOMENT, "the write has waited for the silent replica");
        script.world.peer_network.heal_links(&[(1, 0)]);
        script.world.run_for(MOMENT);
        script.count_values(b"k") == 1
    });
}

#[test]
fn first_large_writes_of_redis_clients_do_not_collide() {
    let script = start_available("N=3", None);
    script.set_delay(20_000);
    let commands = ["a", "b", "c"].map(|it| format!("SET k {}", it.repeat(1 << 20)));
    let before = script.world.peer_network.sent_bytes();
    rush(&script, 3, &commands, "engine.writes");
    // Two for the leader's own write, and three for each of the others.
    let copies = (script.world.peer_network.sent_bytes() - before) >> 20;
    assert!(copies <= 8, "{copies}");
    assert_eq!(script.count_values(b"k"), 1);
}
