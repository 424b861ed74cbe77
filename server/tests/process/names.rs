//! A node finds its entry by name, on a host with a network and an `/etc/hosts` of its own.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command};

use coronet_server::node::ALL_REACHED;

use crate::prerequisite::require;
use crate::support::{create_dir, remove_settings, wait_for, wait_for_line};

/// The second address of an interface is never the source of a route. No name server is asked.
const SETUP: &str = "ip link set lo up && ip address add 10.0.0.1/24 dev lo && \
    ip address add 10.0.0.2/24 dev lo && mount --bind hosts /etc/hosts && \
    mount --bind nsswitch.conf /etc/nsswitch.conf && exec \"$@\"";
const SETTINGS: &str = "data_dir = 'data'\ninsecure = true\npartitions = 16\ncores.data = 1\n\
    listen = { clients = '0.0.0.0:4720', peers = '0.0.0.0:4721' }\n\
    write = { allow_volatile_disk = true, wal_segment = '2 MiB' }";

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn build_host_command(dir: &Path) -> Command {
    let mut command = Command::new("unshare");
    command.args(["-r", "-m", "-n", "sh", "-c", SETUP, "sh"]).current_dir(dir);
    remove_settings(&mut command);
    command
}

fn prepare_host(dir: &Path, hosts: &str) -> bool {
    for (name, text) in [("hosts", hosts), ("nsswitch.conf", "hosts: files\n"), ("toml", SETTINGS)]
    {
        fs::write(dir.join(name), text).unwrap();
    }
    let works = build_host_command(dir).arg("true").status().is_ok_and(|it| it.success());
    require(works, "install iproute2, and allow user namespaces")
}

fn start_node(dir: &Path, initial_nodes: &str) -> Process {
    let mut command = build_host_command(dir);
    command.args([env!("CARGO_BIN_EXE_coronetd"), "--config", "toml"]);
    command
        .env("CORONET_CLUSTER_INITIAL_NODES", initial_nodes)
        .env("CORONET_CLUSTER_CREATE", "true");
    Process(command.stderr(File::create(dir.join("log")).unwrap()).spawn().unwrap())
}

#[test]
fn entry_that_leads_to_any_address_of_the_machine_is_its_own() {
    let dir = create_dir();
    if prepare_host(dir.path(), "10.0.0.2 db1.test\n") {
        let _node = start_node(dir.path(), "db1.test:4721");
        wait_for_line(&dir.path().join("log"), ALL_REACHED);
    }
}

#[test]
fn node_waits_for_its_name_and_a_member_starts_without_it() {
    let scratch = create_dir();
    let (dir, log) = (scratch.path(), scratch.path().join("log"));
    if !prepare_host(dir, "") {
        return;
    }
    let node = start_node(dir, "db1.test:4721");
    wait_for_line(&log, "cannot resolve db1.test");
    fs::write(dir.join("hosts"), "127.0.1.1 db1.test\n").unwrap();
    wait_for("the cluster is stored", || {
        ["cluster", "topology"].iter().all(|file| dir.join("data").join(file).exists())
    });
    drop(node);

    fs::write(dir.join("hosts"), "").unwrap();
    let _member = start_node(dir, "db1.test:4721,db2.test:4721");
    wait_for_line(&log, "advertising db1.test:4721 meanwhile");
    wait_for_line(&log, ALL_REACHED);
    fs::write(dir.join("hosts"), "127.0.1.1 db2.test\n").unwrap();
    wait_for_line(&log, "the address of this node is db2.test:4721");
    wait_for("the node serves again", || {
        fs::read_to_string(&log).unwrap().matches(ALL_REACHED).count() == 2
    });
}
