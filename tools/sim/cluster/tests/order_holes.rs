//! The order lasts through an expiry, a stall, the growth of a node and a restart after a switch.

use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::env::Env;
use coronet_net::codec::{KeyListBuf, PutBody, Request};
use coronet_net::{ErrorCode, Mutation, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_sim::{Faults, Latency};
use coronet_sim_cluster::cluster::requests::open_socket;
use futures_util::future::{join, join_all};
use tokio::io::AsyncWriteExt;

use crate::order::{are_numbers_unique, check_trap, start};
use crate::script::{START_TIME, Script, cut_link};

/// Host 0 is standalone. The others wait for it as the third of their initial nodes.
fn start_standalone(bug: Option<Bug>) -> Script {
    Script::start_prepared("N=3", 3600, bug, |world| {
        world.use_default_resp_settings();
        world.hosts[0].settings_mut().initial_nodes.clear();
        (1..3).for_each(|other| cut_link(world, 0, other));
    })
}

/// Extends 40 keys in their last moments, while they are read. `renewal` has `#` for the key.
/// Returns whether no read has missed a key that was extended.
fn are_extended_keys_never_absent(
    script: &mut Script,
    renewal: &str,
    is_absent: impl AsyncFn(&Script, &str) -> bool,
) -> bool {
    let env = &script.client_env();
    // An object outlasts its value for the first minute or so, for the sake of its tokens.
    let lifetime = Duration::from_secs(180);
    let (first, first_millis) = (env.now().after(lifetime), env.wall_micros() / 1000 + 180_000);
    for key in 0..40 {
        script.redis(0, &format!("SET {key} old PXAT {}", first_millis + 100 * key));
    }
    script.world.run_for(first.since(env.now()) - START_TIME);
    let slow = Latency { sync: Latency::default().sync * 20, slow: 0, ..Latency::default() };
    script.world.hosts.iter().for_each(|host| host.env.disk().set_latency(slow.clone()));
    let script = &*script;
    let races = (0..40).map(async |key| {
        let due = first.after(Duration::from_millis(100 * key));
        let renew = async {
            env.sleep(due.since(env.now()) - Duration::from_micros(20 * key * key)).await;
            script.exchange_redis(0, &renewal.replace('#', &key.to_string())).await
        };
        let reads = join_all((0..6).map(async |turn| {
            env.sleep(due.since(env.now()) + Duration::from_micros(500 * turn)).await;
            is_absent(script, &key.to_string()).await
        }));
        let (reply, absences) = join(renew, reads).await;
        [":1\r\n", "+OK\r\n"].contains(&&*reply).then(|| absences.contains(&true))
    });
    let extended = Vec::from_iter(script.block_on(join_all(races)).into_iter().flatten());
    assert!(extended.len() > 5, "only {} extensions came in time", extended.len());
    !extended.contains(&true)
}

async fn is_nil(script: &Script, key: &str) -> bool {
    script.send_redis(0, &format!("GET {key}")).await == "$-1"
}

#[test]
fn key_with_a_lifetime_of_minutes_is_never_absent_before_its_extension() {
    let large = format!("SET # {} XX EX 600", "x".repeat(20_000));
    for (is_linearizable, renewal) in
        [("no", "SET # new XX EX 600"), ("no", &large), ("yes", "EXPIRE # 600")]
    {
        let script = &mut crate::order::start("N=3", None);
        script.alter_default_keyspace(&[("linearizable", is_linearizable)]);
        assert!(are_extended_keys_never_absent(script, renewal, is_nil));
    }
}

#[test]
fn standalone_node_shows_the_extension_that_waits_for_its_commit() {
    let is_missing_among_several = async |script: &Script, key: &str| {
        let mut keys = KeyListBuf::new();
        assert!(keys.push(key.as_bytes()));
        let request = Request::MultiGet(keys.as_list());
        let header = RequestHeader::new(request.op(), 0);
        let reply = script.send(0, &request, &header, None).await;
        !reply.body.windows(3).any(|it| it == b"old")
    };
    for bug in
        [None].into_iter().chain(coronet_probe::AVAILABLE.then_some(Some(Bug::ReadEndsValue)))
    {
        let by_get =
            are_extended_keys_never_absent(&mut start_standalone(bug), "EXPIRE # 600", is_nil);
        let script = &mut start_standalone(bug);
        let by_multi_get =
            are_extended_keys_never_absent(script, "EXPIRE # 600", is_missing_among_several);
        assert_eq!([by_get, by_multi_get], [bug.is_none(); 2]);
    }
}

#[test]
fn node_that_has_stood_still_undoes_no_write_of_the_clients_that_have_left_it() {
    let put =
        "PUT /kv/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 15\r\n\r\n{\"value\":\"old\"}";
    let requests = [
        (FrontEndProtocol::Resp, "SET k old\r\n"),
        (FrontEndProtocol::Resp, "DEL k\r\n"),
        (FrontEndProtocol::Http, put),
    ];
    for ((protocol, request), connects_first) in requests.into_iter().zip([true, false, true]) {
        check_trap("N=3", Bug::StalledCoreReadsOn, |script| {
            let env = script.client_env();
            let connect =
                |script: &Script| open_socket(&env, script.transport(0), protocol).unwrap();
            let early = connects_first.then(|| connect(script));
            script.world.run_for(START_TIME);
            script.world.pause_process(0);
            let mut stream = early.unwrap_or_else(|| connect(script));
            script.block_on(stream.write_all(request.as_bytes())).unwrap();
            script.redis(1, "SET k new");
            script.world.run_for(Duration::from_millis(1200));
            script.world.resume_process(0);
            script.settle();
            script.redis(0, "GET k") == "new"
        });
    }
}

#[test]
fn standalone_node_that_becomes_one_of_three_grants_no_lock_again() {
    let holds_its_locks = |bug, restarts_early| {
        let mut script = start_standalone(bug);
        (0..40).for_each(|key| drop(script.redis(0, &format!("SET lock{key} ann NX"))));
        script.world.stop_process(0, false);
        let initial_nodes = script.world.hosts[1].settings_mut().initial_nodes.clone();
        script.world.hosts[0].settings_mut().initial_nodes = initial_nodes;
        script.world.peer_network.heal(script.world.normal_conditions);
        script.world.start_process(0);
        let mut replies = Vec::new();
        for key in 0..40 {
            script.world.run_for(Duration::from_millis(100));
            if restarts_early == Some(key) {
                script.while_stopped(&[0, 1, 2], |_| {});
            }
            // The empty nodes answer each other first.
            (1..3).for_each(|to| script.world.peer_network.slow_down(0, to, 300));
            let take = format!("SET lock{key} bob NX");
            replies.push(script.try_redis(1, &take));
        }
        script.heal();
        !replies.iter().any(|it| it.starts_with("+OK"))
            && (0..40).all(|key| script.redis(2, &format!("GET lock{key}")) == "ann")
    };
    for restarts_early in [None, Some(10), Some(13), Some(16), Some(19), Some(25)] {
        assert!(holds_its_locks(None, restarts_early), "{restarts_early:?}");
    }
    assert!(!coronet_probe::AVAILABLE || !holds_its_locks(Some(Bug::EmptyFounderCounts), None));
}

#[test]
fn switch_is_not_confirmed_by_a_node_that_would_forget_it() {
    check_trap("N=3", Bug::SwitchNotStored, |script| {
        script.world.choose_availability();
        let switch =
            |script: &Script| script.try_alter_default_keyspace(&[("linearizable", "yes")]);
        let disk = script.world.hosts[1].env.disk();
        disk.set_faults(Faults { capacity: Some(disk.used()), ..Faults::none() });
        let mut status = switch(script);
        if status == Status::Error(ErrorCode::InDoubt) {
            disk.set_faults(Faults::none());
            status = switch(script);
        }
        assert_eq!(status, Status::Ok);
        script.world.stop_process(1, true);
        script.world.hosts[1].env.disk().set_faults(Faults::none());
        script.cut_off(1);
        script.world.start_process(1);
        script.world.run_for(START_TIME);
        let is_ordered =
            script.read(1, b"k", Quorum(1)) == Status::Error(ErrorCode::NotEnoughReplicas);
        script.heal();
        is_ordered && are_numbers_unique(script, ["INCR k"; 2])
    });
}

#[test]
fn change_of_a_keyspace_holds_on_all_reachable_nodes_once_it_is_acknowledged() {
    let script = &mut start("N=3", None);
    script.alter_default_keyspace(&[("w", "1")]);
    (1..3).for_each(|to| script.world.peer_network.slow_down(0, to, 1000));
    assert_eq!(script.try_alter_default_keyspace(&[("w", "quorum")]), Status::Ok);
    (1..3).for_each(|to| script.world.peer_network.slow_down(0, to, 1));
    assert!(are_numbers_unique(script, ["INCR k"; 2]));
}

#[test]
fn round_sees_the_plain_write_that_its_own_replica_has_missed() {
    check_trap("N=3", Bug::PromiseConfirmsAnyCopy, |script| {
        let increment = Mutation::increment(1).encode();
        (0..10).all(|number| {
            let key = format!("counter:{number}");
            script.redis(1, &format!("INCR {key}"));
            script.heal();
            script.set_delay(1000);
            script.world.peer_network.slow_down(2, 0, 500);
            let body = PutBody { key: key.as_bytes(), context: &[], value: &increment };
            script.operate(2, &Request::Mutate(body));
            script.redis(0, &format!("INCR {key}")) == "3"
        })
    });
}
