//! One order per key: locks, limits and logouts through RESP, and linearizable keyspaces.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{ConditionalReply, MutateReply, PutBody, PutReply, Request};
use coronet_net::{ErrorCode, Mutation, Op, Quorum, RequestFlags, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_sim::Latency;
use coronet_sim_cluster::Reply;
use futures_util::future::{join, join_all};

use crate::script::{START_TIME, Script};
use crate::support::{assert_holds_only_without, build_put};

const LINEARIZABLE: [(&str, &str); 1] = [("linearizable", "yes")];

/// The nodes have their default settings.
pub fn start(setting: &str, bug: Option<Bug>) -> Script {
    Script::start_prepared(setting, 3600, bug, |world| {
        world.use_default_resp_settings();
        world.use_default_blind_writes();
    })
}

/// The history must end well, but not with the bug.
pub fn check_trap(setting: &str, bug: Bug, ends_well: impl Fn(&mut Script) -> bool) {
    assert_holds_only_without(bug, |bug| ends_well(&mut start(setting, bug)));
}

/// Sends two commands through two nodes, the second after this delay.
pub fn race(script: &Script, first: &str, delay: Duration, second: &str) {
    let env = script.client_env();
    let delayed = async {
        env.sleep(delay).await;
        script.send_redis(0, second).await
    };
    script.block_on(join(script.send_redis(1, first), delayed));
}

/// Whether 30 simultaneous increments through all nodes get as many numbers.
pub fn are_numbers_unique(script: &Script, commands: [&str; 2]) -> bool {
    let env = &script.client_env();
    let increments = (0..30).map(|client| async move {
        env.sleep(Duration::from_micros(client as u64 * 50)).await;
        script.send_redis(client % 3, commands[client % 2]).await
    });
    BTreeSet::from_iter(script.block_on(join_all(increments))).len() == 30
}

#[test]
fn lifetime_has_one_winner_although_its_clients_have_waited_for_a_silent_node() {
    let commands = [
        ("SET # me NX PX 900", "+OK"),
        ("SET # me NX PXAT %", "+OK"),
        ("MULTI\nINCR #\nPEXPIRE # 900 NX\nEXEC", "*2\r\n:1\r\n"),
    ];
    for (command, success) in commands {
        check_trap("N=3", Bug::LifetimeRunsWhileWaiting, |script| {
            // One of the nodes leads the key.
            (0..3).all(|silent| {
                let env = script.client_env();
                let end = (env.wall_micros() / 1000 + 900).to_string();
                let command = &command.replace('#', "key").replace('%', &end);
                script.cut_off(silent);
                let start = env.now();
                let clients =
                    (0..10).map(|it| script.exchange_redis((silent + 1 + it % 2) % 3, command));
                let replies = script.block_on(join_all(clients));
                let lifetimes = 1 + env.now().since(start).as_millis() as usize / 900;
                script.heal();
                let winners = replies.iter().filter(|reply| reply.starts_with(success)).count();
                // A fixed time may have passed for all.
                (usize::from(!command.contains("PXAT"))..=lifetimes).contains(&winners)
            })
        });
    }
}

#[test]
fn each_increment_gets_a_number_of_its_own_unless_availability_is_chosen() {
    check_trap("N=3", Bug::RedisIsPlain, |script| are_numbers_unique(script, ["INCR k"; 2]));
    let choices = [("w", "1"), ("w", "available"), ("r", "available"), ("conflicts", "lww")];
    for choice in choices {
        let script = &mut start("N=3", None);
        script.alter_default_keyspace(&[choice]);
        assert!(!are_numbers_unique(script, ["INCR k"; 2]), "{choice:?}");
        // With W = 1, the last increment may not have reached a majority yet.
        script.settle();
        assert_eq!(script.redis(0, "GET k"), "30", "{choice:?}");
    }
}

/// Its leader may still get the increment that the next one refuses for the type of the value.
#[test]
fn first_increment_of_a_number_succeeds_while_a_node_hangs() {
    let script = &mut start("N=3", None);
    script.world.pause_process(2);
    let count = async |key| script.send_redis(0, &format!("SET {key} 1\nINCR {key}")).await;
    assert_eq!(script.block_on(join_all((0..12).map(count))), ["2"; 12]);
    script.world.resume_process(2);
    script.settle();
    assert!((0..12).all(|key| script.redis(2, &format!("GET {key}")) == "2"));
}

#[test]
fn other_clients_stay_writable_where_redis_commands_are_refused() {
    let script = &mut start("N=3", None);
    script.cut_off(0);
    script.settle();
    let refusal = script.try_redis(0, "SET k v");
    assert!(refusal.starts_with("-NOREPLICAS"), "{refusal}");
    assert_eq!(put(script, &[], b"v", Quorum::AVAILABLE).header.status, Status::Ok);
    script.redis(0, "CORONET.PUT k chosen W available");
    assert_eq!(script.redis(0, "CORONET.GET k R one"), "chosen");
}

#[test]
fn transaction_reads_the_lifetime_that_its_round_has_stored() {
    let script = start("N=3", None);
    let inside = script.redis(0, "MULTI\nSET k v EX 100\nPEXPIRETIME k\nEXEC");
    assert_eq!(script.redis(1, "PEXPIRETIME k"), inside);
    assert_eq!(script.redis(0, "MULTI\nPEXPIRE k 5000\nPTTL k\nEXEC"), "5000");
}

#[test]
fn redis_client_misses_no_acknowledged_write_unless_the_operator_has_chosen_availability() {
    let is_never_stale = |script: &mut Script| {
        (0..10).for_each(|key| drop(script.redis(1, &format!("SET {key} old"))));
        script.isolate(0);
        (0..10).all(|key| {
            let is_set = script.try_redis(0, &format!("SET {key} new")).starts_with("+OK");
            let found = script.try_redis(1, &format!("GET {key}"));
            !is_set || found.starts_with('-') || found.contains("new")
        })
    };
    check_trap("N=1, Sloppy", Bug::RedisIsPlain, is_never_stale);
    assert!(!is_never_stale(&mut Script::start_world("N=1, Sloppy", 3600)));
}

#[test]
fn set_is_not_hidden_behind_a_condition_on_the_value_that_it_replaces() {
    let plain_set_wins = |script: &mut Script| {
        script.set_delay(200);
        [0, 2].into_iter().for_each(|to| script.world.peer_network.slow_down(1, to, 10));
        (0..60).all(|key| {
            script.redis(0, &format!("SET {key} old"));
            script.world.run_for(Duration::from_millis(100));
            let delay = Duration::from_micros(key * 50);
            let swap = format!("SET {key} swapped IFEQ old");
            race(script, &format!("SET {key} reset"), delay, &swap);
            script.redis(2, &format!("GET {key}")) == "reset"
        })
    };
    check_trap("N=3", Bug::RedisIsPlain, plain_set_wins);
}

#[test]
fn round_sees_the_commit_that_waits_for_its_sync() {
    check_trap("N=3", Bug::PromiseAwaitsNoSync, |script| {
        let slow = Latency { sync: Latency::default().sync * 20, slow: 0, ..Latency::default() };
        script.world.hosts.iter().for_each(|host| host.env.disk().set_latency(slow.clone()));
        let (script, env) = (&*script, &script.client_env());
        (0..100).all(|key| {
            let increments = join_all((0..3).map(async |host| {
                env.sleep(Duration::from_micros(5 * key * key * host)).await;
                script.send_redis(host as usize, &format!("INCR {key}")).await
            }));
            BTreeSet::from_iter(script.block_on(increments)).len() == 3
        })
    });
}

#[test]
fn single_replica_orders_plain_increments_with_transactions() {
    check_trap("N=1", Bug::LoneRoundHasSteps, |script| {
        script.world.choose_availability();
        (0..10).all(|_| are_numbers_unique(script, ["INCR k", "MULTI\nINCR k\nEXEC"]))
    });
}

#[test]
fn keyspace_has_its_order_on_all_nodes_once_the_switch_is_acknowledged() {
    check_trap("N=3", Bug::SwitchNotAwaited, |script| {
        script.world.choose_availability();
        assert!(!are_numbers_unique(script, ["INCR before"; 2]));
        let slow_down = |factor| {
            (1..3).for_each(|to| script.world.peer_network.slow_down(0, to, factor));
        };
        slow_down(6000);
        assert_eq!(script.try_alter_default_keyspace(&LINEARIZABLE), Status::Ok);
        slow_down(1);
        are_numbers_unique(script, ["INCR before"; 2])
    });
}

#[test]
fn replica_that_is_cut_off_serves_no_read_of_a_linearizable_keyspace() {
    check_trap("N=3", Bug::OrderedReadIsPlain, |script| {
        script.alter_default_keyspace(&LINEARIZABLE);
        script.redis(0, "SET k old");
        script.cut_off(2);
        script.settle();
        script.redis(0, "SET k new");
        script.read(2, b"k", Quorum(1)) == Status::Error(ErrorCode::NotEnoughReplicas)
    });
}

#[test]
fn only_equal_copies_without_an_expired_value_spare_a_read_its_round() {
    let script = &mut start("N=3", None);
    let get = |script: &Script, command| {
        let count_confirmed = || {
            script.read_counter(2, "cluster.fast_requests")
                - script.read_counter(2, "cluster.promoted_requests")
        };
        let before = count_confirmed();
        (script.redis(2, command), count_confirmed() - before)
    };
    script.redis(0, "SET brief value PX 100");
    script.redis(0, "SET k old");
    script.settle();
    assert_eq!(get(script, "GET k"), ("old".into(), 1));
    assert_eq!(get(script, "GET absent"), ("$-1".into(), 1));
    assert_eq!(get(script, "GET brief"), ("$-1".into(), 0));
    script.world.peer_network.cut(0, 2);
    script.redis(0, "SET k new");
    assert_eq!(get(script, "GET k"), ("new".into(), 0));
}

#[test]
fn read_writes_nothing_while_a_replica_is_down() {
    let script = &mut start("N=3", None);
    let large = "x".repeat(40_000);
    script.redis(0, "SET small value EX 600");
    script.redis(0, &format!("SET large {large}"));
    script.settle();
    script.redis(0, "SET brief value EX 20");
    script.cut_off(2);
    script.settle();
    let count = |name| [0, 1].map(|host| script.read_counter(host, name));
    let [writes, promoted] = ["engine.writes", "cluster.promoted_requests"].map(count);
    for host in [0, 1] {
        assert_eq!(script.redis(host, "GET small"), "value");
        assert_eq!(script.redis(host, "GET large"), large);
        assert_eq!(script.redis(host, "MGET large small"), "value");
        for command in ["GET absent", "GET brief", "SET small other NX"] {
            assert_eq!(script.redis(host, command), "$-1");
        }
    }
    assert_eq!(count("engine.writes"), writes);
    assert_eq!(count("cluster.promoted_requests"), promoted);
}

#[test]
fn read_that_has_asked_a_silent_replica_hedges_instead_of_waiting_for_it_as_the_leader() {
    for silent in [1, 2] {
        let script = &mut start("N=3", None);
        (0..20).for_each(|key| drop(script.redis(0, &format!("SET {key} value"))));
        script.settle();
        script.cut_off(silent);
        let (env, script) = (script.client_env(), &*script);
        let start = env.now();
        let reads = (0..20).map(async |key| script.send_redis(0, &format!("GET {key}")).await);
        assert_eq!(script.block_on(join_all(reads)), ["value"; 20]);
        // In simulated time: a silent leader is given up after 1 s.
        assert!(env.now().since(start) < Duration::from_millis(100));
    }
}

#[test]
fn write_that_has_asked_a_silent_replica_turns_to_the_other() {
    for silent in [1, 2] {
        let script = &mut start("N=3", None);
        script.alter_default_keyspace(&LINEARIZABLE);
        script.cut_off(silent);
        let writes = (0..20).map(|n| format!("SET key{n} value")).collect::<Vec<_>>();
        let replies = join_all(writes.iter().map(|write| script.send_redis(0, write)));
        assert_eq!(script.block_on(replies), ["OK"; 20]);
    }
}

#[test]
fn first_increment_of_a_number_succeeds_although_its_leader_is_silent() {
    let script = &mut start("N=3", None);
    script.alter_default_keyspace(&LINEARIZABLE);
    let send_all = |command: &str| {
        let commands = Vec::from_iter((0..12).map(|key| command.replace('#', &key.to_string())));
        script.block_on(join_all(commands.iter().map(|it| script.send_redis(0, it))))
    };
    send_all("SET # 5");
    script.cut_off(1);
    assert_eq!(send_all("INCR #"), ["6"; 12]);
}

#[test]
fn switch_is_refused_or_in_doubt_while_a_node_is_cut_off() {
    let mut script = start("N=3", None);
    let switch = |script: &Script| script.try_alter_default_keyspace(&LINEARIZABLE);
    script.cut_off(2);
    assert_eq!(switch(&script), Status::Error(ErrorCode::InDoubt));
    assert_eq!(switch(&script), Status::Error(ErrorCode::NotEnoughReplicas));
    script.heal();
    assert_eq!(switch(&script), Status::Ok);
}

#[test]
fn setting_of_the_nodes_makes_all_databases_linearizable() {
    let script = Script::start_prepared("N=3", 3600, None, |world| {
        world.resp_settings.has_linearizable_databases = true;
    });
    assert!(are_numbers_unique(&script, ["INCR k"; 2]));
    script.redis(0, "SELECT 15");
    assert!(are_numbers_unique(&script, ["SELECT 15\nINCR k"; 2]));
}

fn put(script: &Script, context: &[u8], value: &[u8], w: Quorum) -> Reply {
    let header = RequestHeader { w, ..RequestHeader::new(Op::Put, 0) };
    script.call(0, &Request::Put(PutBody { key: b"k", context, value }), &header)
}

/// The sorted values and the context.
fn get(script: &Script, host: usize) -> (Vec<Vec<u8>>, Vec<u8>) {
    let (context, values) = script.read_values(host, b"k", Quorum::DEFAULT);
    (BTreeSet::from_iter(values).into_iter().collect(), context)
}

#[test]
fn linearizable_keyspace_loses_no_write_to_an_old_context() {
    let mut script = start("N=3", None);
    script.alter_default_keyspace(&LINEARIZABLE);
    let first = put(&script, &[], b"milk", Quorum::DEFAULT);
    let context = PutReply::decode(&first.body).unwrap().context;
    put(&script, context, b"eggs", Quorum::DEFAULT);
    let (_, before_tea) = get(&script, 1);
    put(&script, context, b"tea", Quorum::DEFAULT);
    assert_eq!(get(&script, 1).0, [&b"eggs"[..], b"tea"]);
    script.delete(2, b"k", &before_tea);
    assert_eq!(get(&script, 1).0, [b"tea"]);
    put(&script, &[], b"rice", Quorum::DEFAULT);
    assert_eq!(get(&script, 2).0, [b"rice"]);
}

#[test]
fn ordered_write_waits_for_more_replicas_on_request_and_never_for_fewer() {
    let mut script = start("N=3", None);
    script.alter_default_keyspace(&LINEARIZABLE);
    let write = |script: &Script, w| {
        let header = put(script, &[], b"v", w).header;
        (header.status, header.acks)
    };
    assert_eq!(write(&script, Quorum::ALL), (Status::Ok, 3));
    assert_eq!(write(&script, Quorum(4)).0, Status::Error(ErrorCode::InvalidArgument));
    script.cut_off(2);
    assert_eq!(write(&script, Quorum::ALL).0, Status::Error(ErrorCode::InDoubt));
    script.settle();
    let refused = Status::Error(ErrorCode::NotEnoughReplicas);
    assert_eq!(write(&script, Quorum::ALL).0, refused);
    assert_eq!(write(&script, Quorum(1)), (Status::Ok, 2));
    assert_eq!(script.read(2, b"k", Quorum(1)), refused);
    script.heal();
    script.alter_default_keyspace(&[("linearizable", "no"), ("w", "all")]);
    script.cut_off(2);
    script.settle();
    let deletion = script.try_redis(0, "DEL k");
    assert!(deletion.starts_with("-NOREPLICAS"), "{deletion}");
}

#[test]
fn replica_that_lags_does_not_refuse_a_mutation_for_a_value_that_is_gone() {
    check_trap("N=3", Bug::StaleCopyDecidesType, |script| {
        script.world.choose_availability();
        script.redis(0, "SET k text");
        script.world.run_for(START_TIME);
        (1..3).for_each(|from| script.world.peer_network.slow_down(from, 0, 200));
        script.redis(1, "DEL k");
        script.try_redis(0, "SADD k member") == ":1\r\n"
    });
}

fn put_if(
    script: &Script,
    condition: Condition<'_>,
    context: &[u8],
    token: u128,
    header: RequestHeader,
) -> Result<bool, Status> {
    let value = &ConditionalWrite::new(condition, Action::Put(b"new")).encode();
    let request = Request::Put(PutBody { key: b"k", context, value });
    let header = RequestHeader { flags: header.flags | RequestFlags::LINEARIZABLE, ..header };
    let reply = script.call_with_token(0, &request, &header, Some(&token.to_le_bytes()));
    match reply.header.status {
        Status::Ok => Ok(ConditionalReply::decode(&reply.body).unwrap().written.is_some()),
        status => Err(status),
    }
}

fn with_given_token(op: Op) -> RequestHeader {
    RequestHeader { flags: RequestFlags::GIVEN_TOKEN, ..RequestHeader::new(op, 0) }
}

#[test]
fn any_number_of_conditions_is_false_and_none_of_them_is_applied_late() {
    check_trap("N=3", Bug::EvictedRefusalIgnored, |script| {
        script.redis(0, "SET k taken");
        let first_attempt = Some(script.client_env().wall_micros());
        let header = with_given_token(Op::Put);
        for token in 0..1100 {
            assert_eq!(put_if(script, Condition::Absent, &[], token, header), Ok(false));
        }
        script.redis(0, "DEL k");
        let late =
            put_if(script, Condition::Absent, &[], 0, RequestHeader { first_attempt, ..header });
        late == Err(Status::Error(ErrorCode::TooOld))
            && put_if(script, Condition::Absent, &[], 2000, header) == Ok(true)
    });
}

#[test]
fn context_from_a_history_that_a_restore_has_undone_meets_no_condition() {
    check_trap("N=3", Bug::LostHistoryUnchanged, |script| {
        put(script, &[], b"saved", Quorum::ALL);
        let list_disks = |world: &coronet_sim_cluster::cluster::world::World| {
            Vec::from_iter(world.hosts.iter().map(|host| host.env.disk().image()))
        };
        let copies = script.while_stopped(&[0, 1, 2], list_disks);
        script.settle();
        put(script, &[], b"undone", Quorum::ALL);
        let (_, undone) = get(script, 0);
        script.while_stopped(&[0, 1, 2], |world| {
            world.hosts.iter().zip(&copies).for_each(|(host, copy)| host.env.disk().restore(copy));
        });
        script.settle();
        let (values, saved) = get(script, 0);
        assert_eq!(values, [b"saved"]);
        let header = RequestHeader::new(Op::Put, 0);
        put_if(script, Condition::Unchanged, &undone, 1, header) == Ok(false)
            && put_if(script, Condition::Unchanged, &saved, 2, header) == Ok(true)
    });
}

fn send_with_token(script: &Script, request: &Request<'_>) -> Reply {
    script.call_with_token(0, request, &with_given_token(request.op()), Some(&[7; 16]))
}

#[test]
fn used_token_with_another_request_names_another_write() {
    check_trap("N=3", Bug::TokenNotBound, |script| {
        for value in [&b"first"[..], b"second", b"first"] {
            send_with_token(script, &build_put(b"k", value));
        }
        let results = [1, 10, 10].map(|amount| {
            let value = &Mutation::increment(amount).encode();
            let request = Request::Mutate(PutBody { key: b"n", context: &[], value });
            let reply = send_with_token(script, &request);
            MutateReply::decode(&reply.body).unwrap().result
        });
        get(script, 1).0 == [b"second"] && results == [1, 11, 11]
    });
}

/// The earlier release is this one with a bug that leaves tokens unbound.
#[cfg(debug_assertions)]
#[test]
fn repetition_that_spans_an_upgrade_changes_nothing() {
    let is_applied_once = |bug| {
        let mut script = Script::start_with_bug("N=3", 3600, Some(Bug::TokenNotBound));
        let send_both = |script: &Script| {
            send_with_token(script, &build_put(b"k", b"first"));
            let value = &Mutation::increment(1).encode();
            send_with_token(script, &Request::Mutate(PutBody { key: b"n", context: &[], value }));
        };
        send_both(&script);
        script.redis(1, "SET k second");
        script.while_stopped(&[0, 1, 2], |_| {});
        let _watch = coronet_probe::Watch::start(bug);
        script.settle();
        send_both(&script);
        [script.redis(1, "GET k") == "second", script.redis(1, "GET n") == "1"]
    };
    assert_eq!(is_applied_once(None), [true; 2]);
    assert_eq!(is_applied_once(Some(Bug::OtherFormIgnored)), [false; 2]);
}
