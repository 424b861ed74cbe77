//! A disk that hangs, and a WAL that fails, under real nodes.

use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::cluster::{Cluster, wait_until};
use crate::loop_disk::Disk;
use crate::support::Server;
use crate::{expect_failure, prerequisite, run_line, try_line, wait_for_stdout, wait_for_success};

#[test]
#[ignore = "mounts and freezes a file system"]
fn idle_node_reports_a_hanging_disk_until_it_returns() {
    let mounted = Disk::mount().inspect_err(|reason| _ = prerequisite::require(false, reason));
    let Ok(disk) = mounted else { return };
    let server = Server::start(&disk.path().join("data"));
    run_line(&server.addr, "put key value");
    let freeze = disk.freeze();
    wait_for_stdout("the hang is a concern", &server.addr, "status", "the disk hangs");
    assert_eq!(try_line(&server.addr, "status").status.code(), Some(5));
    // No other node could serve it.
    assert_eq!(run_line(&server.addr, "get key"), "value");
    drop(freeze);
    wait_for_success("the node returns", &server.addr, "status");
    wait_until("the log has both events", || {
        let log = server.read_log();
        log.contains("completed no write") && log.contains("completes writes again")
    });
    run_line(&server.addr, "put key later");
}

#[test]
fn node_with_a_failed_wal_is_down_for_all_and_says_why() {
    let cluster = Cluster::start::<3>(3);
    let [broken, healthy, _] = &cluster.addresses()[..] else { unreachable!() };
    let pid = Pid::from_raw(cluster.nodes[0].as_ref().unwrap().pid().try_into().unwrap());
    // The log is shorter. Each commit adds 4 KiB to the WAL.
    prlimit(pid, Resource::Fsize, Rlimit { current: Some(64 << 10), maximum: None }).unwrap();
    wait_until("the WAL fails", || {
        try_line(healthy, "put key value --w all");
        cluster.read_log(0).contains("the WAL has failed (")
    });
    assert!(cluster.read_log(0).contains(".wal"), "{}", cluster.read_log(0));
    for addr in [broken, healthy] {
        let concern = "the node is down for the others, and says: the WAL has failed";
        wait_for_stdout("the failure is a concern", addr, "status", concern);
    }
    for number in 0..10 {
        run_line(broken, &format!("put new{number} value --if-absent"));
    }
    expect_failure(healthy, "put key value --w all", 5, "replicas");
}
