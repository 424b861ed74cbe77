//! Many clients on one key: shared rounds, combined writes, and admission by bytes.
//! `CORONET_SIM_SEED=7` or `0..3000` selects the seeds of the random runs.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{MutateReply, PutBody, PutReply, Request, WatchBody, WatchPage};
use coronet_net::report::ReportKind;
use coronet_net::{Mutation, Op, Quorum, RequestHeader, Status};
use coronet_probe::Bug;
use coronet_ring::ObjectRef;
use coronet_sim::Latency;
use coronet_sim_cluster::Reply;
use coronet_sim_cluster::cluster::conditions::run_crowds;
use futures_util::future::{join, join_all};

use crate::script::{START_TIME, Script, build_keys};
use crate::support::{BUSY, assert_holds_only_without, build_put, check_random_runs};

#[test]
fn crowds_get_one_order() {
    check_random_runs(0..20, run_crowds);
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "searches seeds for seeded bugs"]
fn crowds_find_seeded_bugs() {
    for (bug, first) in [
        (Bug::RiderSeesOldObject, 0),
        (Bug::RiderSeesHollowObject, 0),
        (Bug::SharedProposalMissed, 37),
        (Bug::RiderNotInDoubt, 339),
    ] {
        let seeds = (first..first + 300).chain(0..first);
        crate::support::search_bug(bug, "", seeds, run_crowds);
    }
}

/// The nodes have their default settings, and engines with room for large values.
pub fn start(setting: &str, bug: Option<Bug>) -> Script {
    let script = Script::start_prepared(setting, 3600, bug, |world| {
        world.use_default_resp_settings();
        world.use_default_blind_writes();
        world.use_large_engines();
    });
    script.set_delay(200);
    script
}

/// Redis commands are plain requests.
pub fn start_available(setting: &str, bug: Option<Bug>) -> Script {
    let mut script = start(setting, bug);
    script.world.choose_availability();
    script
}

/// The history must end well, but not with the bug.
pub fn check_trap(setting: &str, bug: Bug, ends_well: impl Fn(&mut Script) -> bool) {
    assert_holds_only_without(bug, |bug| ends_well(&mut start(setting, bug)));
}

/// The label of the requests that control cores have coordinated, which only the metrics have.
const COORDINATED: &str = "from=\"client\"";

fn sum_counter(script: &Script, name: &str) -> u64 {
    if name == COORDINATED {
        let fetch = |host| script.operate(host, &Request::Report(ReportKind::Metrics));
        let text = String::from_utf8((0..3).flat_map(fetch).collect()).unwrap();
        let samples = text.lines().filter(|line| line.contains(name));
        let sum =
            samples.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum();
        assert!(sum > 0);
        return sum;
    }
    script.sum_counter(name)
}

/// Sends the commands at once, in turn through the first `hosts` nodes. Returns the replies, and how
/// much the counter has grown on all nodes.
pub fn rush(
    script: &Script,
    hosts: usize,
    commands: &[String],
    counter: &str,
) -> (Vec<String>, u64) {
    let before = sum_counter(script, counter);
    let clients = commands.iter().enumerate().map(|(at, it)| script.send_redis(at % hosts, it));
    let replies = script.block_on(join_all(clients));
    (replies, sum_counter(script, counter) - before)
}

fn parse_numbers(replies: &[String]) -> BTreeSet<u64> {
    replies.iter().map(|reply| reply.parse().unwrap()).collect()
}

#[test]
fn waiting_transactions_share_their_rounds_and_each_gets_its_own_number() {
    for setting in ["N=3", "N=1"] {
        let script = start(setting, None);
        script.redis(0, "MULTI\nINCRBY hot 0\nEXEC");
        let commands = vec!["MULTI\nINCR hot\nEXEC".to_owned(); 90];
        let (replies, writes) = rush(&script, 3, &commands, "engine.writes");
        assert_eq!(parse_numbers(&replies), (1..=90).collect(), "{setting}");
        assert!(writes < 90, "{setting}: {writes}");
    }
}

/// The promises for the first condition are slow, and a plain write passes them.
#[test]
fn operation_joins_no_round_that_has_begun() {
    check_trap("N=3", Bug::RiderJoinsLate, |script| {
        script.world.choose_availability();
        (0..20).for_each(|key| drop(script.redis(0, &format!("SET {key} old"))));
        script.world.run_for(START_TIME);
        [1, 2].into_iter().for_each(|from| script.world.peer_network.slow_down(from, 0, 100));
        (0..20).all(|key| {
            let (first, last) = (format!("SET {key} x IFEQ none"), format!("SET {key} x NX GET"));
            let later = async {
                script.client_env().sleep(Duration::from_millis(2)).await;
                script.send_redis(1, &format!("SET {key} new")).await;
                script.send_redis(0, &last).await
            };
            script.block_on(join(script.send_redis(0, &first), later)).1 == "new"
        })
    });
}

#[test]
fn clients_of_all_nodes_win_swaps() {
    let script = &start("N=3", None);
    script.redis(0, "SET hot 0");
    let compete = async |client: usize| {
        let (mut known, mut wins) = (0, 0);
        while known < 120 {
            let swap = format!("SET hot {} IFEQ {known} GET", known + 1);
            let found: u32 = script.send_redis(client % 3, &swap).await.parse().unwrap();
            wins += u32::from(found == known);
            known = found + u32::from(found == known);
        }
        wins
    };
    let wins = script.block_on(join_all((0..6).map(compete)));
    assert_eq!(wins.iter().sum::<u32>(), 120);
    assert!(wins.iter().all(|wins| *wins >= 5), "{wins:?}");
}

/// A round on the large value has no riders, and the slow links make the queue longer than any
/// timeout of a forwarded operation.
#[test]
fn forwarded_operations_retain_their_places_in_a_long_queue() {
    let script = &start("N=3", None);
    script.redis(0, &format!("SET hot {}", "x".repeat(300 << 10)));
    script.set_delay(20_000);
    let env = &script.client_env();
    let ends = script.block_on(join_all((0..60_u32).map(async |client| {
        env.sleep(Duration::from_millis(10) * client).await;
        let reply = script.send_redis(client as usize % 3, "SET hot y NX").await;
        assert_eq!(reply, "$-1");
        env.now()
    })));
    // The way to the leader and back lets its own clients pass a few of the others.
    let passed = |client: usize| ends[..client].iter().filter(|end| **end > ends[client]).count();
    assert!((6..60).all(|client| passed(client) <= 6), "{ends:?}");
}

/// A forwarder that gave up on a silent leader could not tell whether its write was applied.
#[test]
fn leader_without_progress_returns_forwarded_operations_as_busy() {
    let script = &start("N=3", None);
    let hung = Latency { sync: Duration::from_secs(60), slow: 0, ..Latency::default() };
    script.world.hosts.iter().for_each(|host| host.env.disk().set_latency(hung.clone()));
    let env = &script.client_env();
    let replies = script.block_on(join_all((0..15_u32).map(async |client| {
        env.sleep(Duration::from_millis(1) * client).await;
        script.exchange_redis(client as usize % 3, "SET hot y NX").await
    })));
    // The first write of each node has started a round.
    assert!(replies[3..].iter().all(|reply| reply.contains("busy")), "{replies:#?}");
}

#[test]
fn blind_writes_of_a_contended_key_are_combined_and_leave_no_siblings() {
    for (bytes, crowd) in [(10, 60), (40 << 10, 18)] {
        let script = start_available("N=3", None);
        // Each node's crowd arrives during its first write, so it stores two values on three replicas.
        script.set_delay(5000);
        let commands = Vec::from_iter((0..crowd).map(|it| format!("SET hot {it:0bytes$}")));
        rush(&script, 3, &commands, "engine.writes");
        let siblings = script.sum_counter("node.siblings_left");
        let (replies, writes) = rush(&script, 3, &commands, "engine.writes");
        assert!(replies.iter().all(|reply| reply == "OK"));
        assert!(writes <= 21, "{bytes}: {writes}");
        assert_eq!(script.sum_counter("node.siblings_left"), siblings);
        assert_eq!(script.count_values(b"hot"), 1);
    }
}

/// Sends large values through host 0 at once.
pub fn put_all(
    script: &Script,
    keys: &[Vec<u8>],
    bytes: usize,
    header: &RequestHeader,
) -> Vec<Reply> {
    script.block_on(join_all(keys.iter().zip(0..).map(async |(key, number)| {
        script.send(0, &build_put(key, &vec![number; bytes]), header, None).await
    })))
}

#[test]
fn client_of_an_absorbed_write_has_not_seen_its_successor() {
    check_trap("N=3", Bug::AbsorbedWriteSeesSuccessor, |script| {
        script.set_delay(20_000);
        let (key, header) = (&b"hot"[..], RequestHeader::new(Op::Put, 0));
        let replies = put_all(script, &vec![key.to_vec(); 8], 40 << 10, &header);
        let last = script.read_values(0, key, Quorum::DEFAULT).1[0][0];
        // Each of the others adds a sibling.
        for (_, reply) in replies.iter().enumerate().filter(|(at, _)| *at != usize::from(last)) {
            let context = PutReply::decode(&reply.body).unwrap().context;
            script.call(0, &Request::Put(PutBody { key, context, value: b"next" }), &header);
        }
        script.count_values(key) == 8
    });
}

/// The other replicas are so far away that only some of the writes can finish in time.
#[test]
fn large_writes_that_cannot_finish_are_refused_and_not_applied() {
    let mut script = start("N=3", None);
    script.set_delay(60_000);
    let keys = Vec::from_iter((0..120).map(|key| vec![key]));
    let header = RequestHeader { deadline_us: 1_000_000, ..RequestHeader::new(Op::Put, 0) };
    let replies = put_all(&script, &keys, 512 << 10, &header);
    script.heal();
    let statuses = Vec::from_iter(replies.iter().map(|reply| reply.header.status));
    let count = |status| statuses.iter().filter(|it| **it == status).count();
    let [written, busy] = [Status::Ok, BUSY].map(count);
    assert!(written >= 10 && busy >= 10 && written + busy == keys.len(), "{statuses:?}");
    for (key, status) in keys.iter().zip(statuses) {
        assert_eq!(script.has_value(key), status == Status::Ok);
    }
}

fn fill_set(script: &Script) {
    let members = Vec::from_iter((0..800).map(|member| format!("member{member}")));
    script.redis(0, &format!("SADD set {}", members.join(" ")));
}

/// Sends the mutations through host 0 in one pipeline. Returns the sum of their results.
fn mutate_all(script: &Script, mutations: impl Iterator<Item = Mutation>) -> i64 {
    mutate_key(script, b"set", &[], mutations)
}

pub fn mutate_key(
    script: &Script,
    key: &[u8],
    context: &[u8],
    mutations: impl Iterator<Item = Mutation>,
) -> i64 {
    let values = Vec::from_iter(mutations.map(|mutation| mutation.encode()));
    let mutate = |value| Request::Mutate(PutBody { key, context, value });
    let requests = Vec::from_iter(values.iter().map(Vec::as_slice).map(mutate));
    script.block_on(async {
        let client = script.connect(0).await;
        let mut sum = 0;
        for mut replies in client.send_pipeline(&requests, &RequestHeader::new(Op::Mutate, 0)) {
            sum += MutateReply::decode(&replies.recv().await.unwrap().body).unwrap().result;
        }
        sum
    })
}

#[test]
fn waiting_mutations_of_a_large_set_are_replicated_together() {
    let script = start("N=3", None);
    fill_set(&script);
    // Each member is added twice.
    assert_eq!(mutate_all(&script, (0..120).map(|it| Mutation::add_members([[it / 2]]))), 60);
    assert_eq!(script.redis(1, "SCARD set"), "860");
    assert_eq!(mutate_all(&script, (0..60).map(|it| Mutation::remove_members([[it]]))), 60);
    assert_eq!(script.redis(1, "SCARD set"), "800");
    assert!((1..60).contains(&script.sum_counter("node.deltas_merged")));
}

#[test]
fn redis_removals_from_a_large_set_are_replicated_together() {
    let script = start_available("N=3", None);
    fill_set(&script);
    script.world.sim.run_for(START_TIME);
    let commands = Vec::from_iter((0..120).map(|it| format!("SREM set member{it}")));
    let (replies, deltas) = rush(&script, 1, &commands, "node.deltas_merged");
    assert_eq!(replies.iter().map(|it| it.parse::<u64>().unwrap()).sum::<u64>(), 120);
    assert!((1..60).contains(&deltas), "{deltas}");
    assert_eq!(script.redis(1, "SREM set absent"), "0");
    assert_eq!(script.redis(2, "SCARD set"), "680");
}

/// Host 0 has missed that the members were added again, and a new one.
#[test]
fn group_of_removals_also_removes_what_its_replica_has_missed() {
    let script = start_available("N=3", None);
    fill_set(&script);
    script.world.sim.run_for(START_TIME);
    script.world.peer_network.slow_down(1, 0, 500);
    let members = Vec::from_iter((0..20).map(|it| format!("member{it}")).chain(["new".to_owned()]));
    assert_eq!(script.redis(1, &format!("SADD set {}", members.join(" "))), "1");
    let removals = members.iter().map(|it| Mutation::remove_members([&it[..]]));
    assert_eq!(mutate_all(&script, removals), 21);
    script.world.sim.run_for(START_TIME);
    assert_eq!(script.redis(2, "SCARD set"), "780");
}

#[test]
fn feed_reports_each_of_the_writes_that_wait_together() {
    check_trap("N=3", Bug::FeedOmitsCombinedWrites, |script| {
        script.alter_default_keyspace(&[("feed", "16MiB")]);
        let watch = |position: &[u8]| {
            script.operate(0, &Request::Watch(WatchBody { position, ..WatchBody::default() }))
        };
        let mut position = WatchPage::decode(&watch(&[])).unwrap().position.to_vec();
        let swaps = Vec::from_iter((0..30).map(|it| format!("GETSET small {it}")));
        rush(script, 3, &swaps, "engine.writes");
        put_all(script, &vec![b"large".to_vec(); 8], 40 << 10, &RequestHeader::new(Op::Put, 0));
        script.world.sim.run_for(START_TIME);
        let mut values = BTreeSet::new();
        loop {
            let body = watch(&position);
            let page = WatchPage::decode(&body).unwrap();
            for change in &page.changes {
                let object = ObjectRef::decode(change.object).unwrap();
                values.extend(object.values().map(|it| it.value.to_vec()));
            }
            position = page.position.to_vec();
            if page.is_caught_up {
                return values.len() == 38;
            }
        }
    });
}

/// With one replica, two of the nodes have no copy.
#[test]
fn waiting_reads_of_a_large_set_share_a_read_and_each_gets_its_own_member() {
    for (setting, linearizable) in [("N=3", "no"), ("N=3", "yes"), ("N=1", "no")] {
        let mut script = start(setting, None);
        script.alter_default_keyspace(&[("linearizable", linearizable)]);
        fill_set(&script);
        script.set_delay(5000);
        let commands = Vec::from_iter((740..860).map(|it| format!("SISMEMBER set member{it}")));
        let (replies, reads) = rush(&script, 3, &commands, COORDINATED);
        assert_eq!(replies, [["1"; 60], ["0"; 60]].concat());
        assert!(reads <= 20, "{setting}, {linearizable}: {reads}");
    }
}

/// Host 0 lags, so every round merges two copies.
#[test]
fn redis_removals_share_their_rounds_while_the_replicas_differ() {
    let script = start("N=3", None);
    fill_set(&script);
    script.world.sim.run_for(START_TIME);
    script.world.peer_network.slow_down(1, 0, 500);
    script.world.peer_network.slow_down(2, 0, 20);
    assert_eq!(script.redis(1, "SADD set member800"), "1");
    let commands = Vec::from_iter((681..=800).rev().map(|it| format!("SREM set member{it}")));
    let (replies, writes) = rush(&script, 1, &commands, "engine.writes");
    assert_eq!(replies, ["1"; 120]);
    assert!(writes < 120, "{writes}");
    assert_eq!(script.redis(2, "SCARD set"), "681");
}

/// The responses to the first read are slow, and a write passes them.
#[test]
fn request_shares_no_read_that_has_begun() {
    check_trap("N=3", Bug::ReaderJoinsLate, |script| {
        script.world.choose_availability();
        fill_set(script);
        script.world.sim.run_for(START_TIME);
        [1, 2].into_iter().for_each(|from| script.world.peer_network.slow_down(from, 0, 150));
        let later = async {
            script.client_env().sleep(Duration::from_millis(10)).await;
            script.send_redis(1, "SADD set new").await;
            script.send_redis(0, "SISMEMBER set new").await
        };
        script.block_on(join(script.send_redis(0, "SISMEMBER set new"), later)).1 == "1"
    });
}

/// Host 0 lacks a write that all removals have read, which may be an increment of their fields.
#[test]
fn removals_of_fields_share_the_lookup_of_a_replica_that_lags() {
    let script = start_available("N=3", None);
    let fields = Vec::from_iter((0..800).map(|field| format!("field{field} x")));
    script.redis(0, &format!("HSET hash {}", fields.join(" ")));
    script.world.sim.run_for(START_TIME);
    script.world.peer_network.slow_down(1, 0, 500);
    script.world.peer_network.slow_down(2, 0, 20);
    script.redis(1, "HINCRBY hash field800 5");
    let context = &script.read_values(2, b"hash", Quorum::DEFAULT).0;
    let before = sum_counter(&script, COORDINATED);
    let removals = (701..=800).map(|it| Mutation::remove_fields([format!("field{it}")]));
    assert_eq!(mutate_key(&script, b"hash", context, removals), 100);
    let requests = sum_counter(&script, COORDINATED) - before;
    assert!(requests < 20, "{requests}");
    assert_eq!(script.redis(2, "HLEN hash"), "701");
}

/// Each write takes more than an eighth of its timeout, and more than the last quarter.
#[test]
fn slow_large_writes_start_only_if_they_can_finish() {
    let script = start("N=3", None);
    script.set_delay(350_000);
    let keys = Vec::from_iter((0..40).map(|key| vec![key]));
    let header = RequestHeader { deadline_us: 2_000_000, ..RequestHeader::new(Op::Put, 0) };
    let replies = put_all(&script, &keys, 512 << 10, &header);
    let count = |status| replies.iter().filter(|it| it.header.status == status).count();
    let [written, busy] = [Status::Ok, BUSY].map(count);
    assert!(written > 0 && written + busy == keys.len(), "{written}, {busy}");
}

#[test]
fn reads_of_many_large_values_wait_for_each_other_instead_of_being_refused() {
    let script = start("N=3", None);
    let keys = Vec::from_iter((0..160).map(|key| vec![key]));
    let header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(Op::Put, 0) };
    keys.chunks(8).for_each(|keys| drop(put_all(&script, keys, 512 << 10, &header)));
    script.set_delay(40_000);
    let env = &script.client_env();
    let ends = script.block_on(join_all(keys.iter().map(async |key| {
        let header = RequestHeader::new(Op::Get, 0);
        let reply = script.send(0, &Request::Get { key }, &header, None).await;
        assert_eq!(reply.header.status, Status::Ok);
        env.now()
    })));
    let first = *ends.iter().min().unwrap();
    let early = ends.iter().filter(|end| end.since(first) < Duration::from_millis(60)).count();
    assert!(early <= 128, "{early}");
}

/// Each read takes more than the last quarter of its timeout.
#[test]
#[ignore = "simulates a heavy load"]
fn slow_large_reads_start_only_if_they_can_finish_and_the_rest_is_refused_at_once() {
    let script = start("N=3", None);
    let keys = Vec::from_iter((0..=255).map(|key| vec![key]));
    let header = RequestHeader { w: Quorum::ALL, ..RequestHeader::new(Op::Put, 0) };
    keys.chunks(8).for_each(|keys| drop(put_all(&script, keys, 512 << 10, &header)));
    script.set_delay(350_000);
    let env = &script.client_env();
    let read_all = |deadline_us| {
        let header = RequestHeader { deadline_us, ..RequestHeader::new(Op::Get, 0) };
        let start = env.now();
        script.block_on(join_all(keys.iter().map(async |key| {
            let reply = script.send(0, &Request::Get { key }, &header, None).await;
            (reply.header.status, env.now().since(start) < Duration::from_millis(300))
        })))
    };
    let (first, second) = (read_all(2_000_000), read_all(2_000_000));
    for outcomes in [&first, &second] {
        assert!(outcomes.iter().all(|it| [Status::Ok, BUSY].contains(&it.0)), "{outcomes:?}");
        assert!(outcomes.iter().filter(|it| it.0 == Status::Ok).count() >= 64, "{outcomes:?}");
    }
    assert!(second.contains(&(BUSY, true)), "{second:?}");
    let hopeless = read_all(600_000);
    assert!(hopeless.iter().filter(|it| **it != (BUSY, true)).count() <= 40, "{hopeless:?}");
}

/// The last write of host 0 waits for the window while one of host 1 passes it.
#[test]
fn write_that_has_become_late_while_it_waited_is_busy() {
    let script = &start_available("N=3", None);
    script.set_delay(400_000);
    let env = &script.client_env();
    let value = "x".repeat(512 << 10);
    let send = async |millis, host, command: String| {
        env.sleep(Duration::from_millis(millis)).await;
        script.exchange_redis(host, &command).await
    };
    let keys = Vec::from_iter(build_keys("k", 35).into_iter().flat_map(String::from_utf8));
    let (last, keys) = keys.split_last().unwrap();
    let others = join_all(keys.iter().map(|key| send(0, 0, format!("SET {key} {value}"))));
    let rivals =
        join(send(300, 0, format!("SET {last} {value}")), send(2900, 1, format!("SET {last} new")));
    let (others, (late, _)) = script.block_on(join(others, rivals));
    assert_eq!(others, ["+OK\r\n"; 34]);
    assert!(late.starts_with("-BUSY ERR busy"), "{late}");
    assert_eq!(script.redis(2, &format!("GET {last}")), "new");
}
