//! A node that cannot store counts as down, and a healthy majority keeps serving.

use std::time::Duration;

use coronet_lsm::env::Env;
use coronet_net::codec::{Request, TopologyReply};
use coronet_net::report::{HEALTHY, ReportKind};
use coronet_probe::Bug;
use coronet_sim::Faults;
use coronet_sim_cluster::cluster::availability::MAX_LATENCY;
use coronet_sim_cluster::cluster::fault::Fault;
use coronet_sim_cluster::cluster::{Options, run};
use futures_util::future::join_all;

use crate::concerns::is_listed_in;
use crate::script::{START_TIME, Script};
use crate::support::{assert_holds_only_without, check_random_runs};

const DETECTION_TIME: Duration = Duration::from_secs(10);
const HANG_TIME: Duration = Duration::from_secs(40);

fn start(setting: &str, bug: Option<Bug>) -> Script {
    Script::start_prepared(setting, 3600, bug, |world| world.use_default_resp_settings())
}

/// Breaks host 0, and lets a write find that out.
fn start_broken(fault: Fault, bug: Option<Bug>) -> Script {
    let mut script = start("N=3", bug);
    let env = script.world.hosts[0].env.clone();
    match fault {
        Fault::HungDisk => env.hang_disk(HANG_TIME),
        _ => env.disk().set_faults(Faults::failing_writes(".wal")),
    }
    let end = env.now().after(DETECTION_TIME);
    script.try_redis(1, "CORONET.PUT first v");
    script.world.run_for(end.since(env.now()));
    script
}

fn read_report(script: &Script, kind: ReportKind) -> String {
    String::from_utf8(script.operate(0, &Request::Report(kind))).unwrap()
}

/// The number of hosts for which host 0 is alive.
fn count_users(script: &Script) -> usize {
    let is_user = |host: &usize| {
        let topology = TopologyReply::decode(&script.operate(*host, &Request::Topology)).unwrap();
        topology.nodes.iter().any(|node| node.id == script.find_node(0) && node.alive)
    };
    (0..3).filter(is_user).count()
}

/// The checker: the healthy hosts serve each kind of request in time, and host 0 refuses it in time.
fn is_served_by_the_majority(script: &Script) -> bool {
    let env = script.client_env();
    let commands = ["GET #", "SET # 1", "INCR #", "CORONET.PUT # v", "SET # 2 NX", "DEL #"];
    (0..30).all(|key| {
        commands.iter().all(|command| {
            let (host, since) = (key % 3, env.now());
            let reply = script.try_redis(host, &command.replace('#', &format!("key{key}")));
            reply.starts_with(if host == 0 { "-NOREPLICAS" } else { "-" }) == (host == 0)
                && env.now().since(since) <= MAX_LATENCY
        })
    })
}

#[test]
fn healthy_majority_serves_as_if_the_broken_node_were_dead() {
    for fault in [Fault::FailedWal, Fault::HungDisk] {
        assert_holds_only_without(Bug::BrokenNodeCounts, |bug| {
            let script = start_broken(fault, bug);
            is_served_by_the_majority(&script) && count_users(&script) == 0
        });
    }
}

#[test]
fn broken_node_names_the_cause_and_only_a_failed_wal_asks_for_a_restart() {
    for (fault, cause, is_live) in
        [(Fault::FailedWal, "WAL has failed", false), (Fault::HungDisk, "disk hangs", true)]
    {
        let script = start_broken(fault, None);
        assert!(read_report(&script, ReportKind::Readiness).contains(cause), "{fault:?}");
        assert_eq!(read_report(&script, ReportKind::Liveness) == HEALTHY, is_live, "{fault:?}");
        let status = read_report(&script, ReportKind::Status);
        assert!(is_listed_in(status.as_bytes(), "not_serving"), "{status}");
    }
}

#[test]
fn node_returns_with_its_disk_and_gets_the_writes_that_it_has_missed() {
    let mut script = start_broken(Fault::HungDisk, None);
    script.redis(1, "CORONET.PUT missed v");
    script.world.run_for(HANG_TIME - DETECTION_TIME + START_TIME);
    assert_eq!(read_report(&script, ReportKind::Readiness), HEALTHY);
    assert_eq!(count_users(&script), 3);
    assert_eq!(script.read_values(0, b"missed", coronet_net::Quorum(1)).1, [b"v"]);
}

#[test]
fn first_attempt_behind_stalled_disks_is_busy_and_not_too_old() {
    let commands =
        ["SET key 1", "DEL key", "SET key 2 EX 100", "SET key 3 GET", "CORONET.PUT key 4"];
    let mut replies = Vec::new();
    for setting in ["N=1", "N=3"] {
        let script = start(setting, None);
        let env = script.client_env();
        script.world.hosts.iter().for_each(|host| host.env.hang_disk(Duration::from_millis(4_500)));
        replies.extend(script.block_on(join_all((0..45).map(async |number: usize| {
            env.sleep(Duration::from_millis(100) * number as u32).await;
            script.exchange_redis(number % 3, commands[number % commands.len()]).await
        }))));
    }
    assert!(!replies.iter().any(|reply| reply.contains("too old")), "{replies:#?}");
    assert!(replies.iter().any(|reply| reply.starts_with("-BUSY")), "none has aged: {replies:#?}");
}

#[test]
#[ignore = "runs 40 seeds"]
fn random_runs_with_broken_nodes_have_no_violation() {
    check_random_runs(0..40, |seed, bug| {
        run(seed, &Options { bug, ..Options::new(3, &[Fault::FailedWal, Fault::HungDisk]) })
    });
}
