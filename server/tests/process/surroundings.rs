//! `coronetd` and its surroundings: systemd, log rotation, limits, a log that is not read, a parent
//! that is killed, variables of other programs.

use std::io::{PipeReader, Read, Write};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use coronet_net::client::blocking::Client;
use coronet_server::daemon::DevCommand;

use crate::support::{
    Node, PROCESS_TIMEOUT, assert_refusal, build_command, create_dir, exchange_text, list_children,
    reserve_cluster_ports, reserve_port, run_to_end, wait_for, wait_for_line,
};

/// Starts a node that logs to a pipe. Returns the pipe's reader.
fn start_with_log_pipe(dir: &Path, is_full: bool) -> (Node, PipeReader) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    if is_full {
        writer.write_all(&[b'x'; 64 << 10]).unwrap(); // the capacity of a pipe
    }
    let args = ["--data-dir", dir.to_str().unwrap(), "--cores", "1"];
    let node = Node::start_with(build_command().stderr(writer), reserve_port(), &args);
    (node, reader)
}

#[test]
fn node_stops_cleanly_after_the_reader_of_its_log_has_ended() {
    let dir = create_dir();
    let (node, reader) = start_with_log_pipe(dir.path(), false);
    drop(reader);
    node.connect_client().put(b"k", b"v").unwrap();
    node.stop();
}

#[test]
fn node_serves_and_stops_while_nothing_reads_its_log() {
    let dir = create_dir();
    let (node, _reader) = start_with_log_pipe(dir.path(), true);
    node.connect_client().put(b"k", b"v").unwrap();
    node.stop();
}

#[test]
fn sighup_without_a_log_file_is_only_logged() {
    let dir = create_dir();
    let (node, mut reader) = start_with_log_pipe(dir.path(), false);
    node.send_signal("-HUP");
    std::thread::sleep(Duration::from_millis(200));
    node.connect_client().put(b"k", b"v").unwrap();
    node.stop();
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.contains("received SIGHUP"), "{log}");
}

fn count_watchdog_wakeups(node: &Node) -> u128 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.child.id())).unwrap();
    let mut states = threads.flat_map(|task| std::fs::read_to_string(task?.path().join("status")));
    let state = states.find(|state| state.starts_with("Name:\twatchdog\n")).unwrap();
    let count = state.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
    count.unwrap().trim().parse().unwrap()
}

#[test]
fn busy_core_does_not_wake_the_watchdog_thread() {
    let node = Node::start_dev(&[]);
    let client = node.connect_client();
    let started = Instant::now();
    let before = count_watchdog_wakeups(&node);
    (0..5000).for_each(|_| drop(client.get(b"k").unwrap()));
    let wakeups = count_watchdog_wakeups(&node) - before;
    let checks = started.elapsed().as_millis() / 100 + 1;
    // A check may also wait for the lock of a waker.
    assert!(wakeups <= 3 * checks, "{wakeups} wakeups for {checks} checks");
    node.stop();
}

#[test]
fn sighup_continues_a_renamed_log_in_a_new_file() {
    let dir = create_dir();
    let logs = create_dir();
    let log = logs.path().join("log");
    let args = ["--data-dir", dir.path().to_str().unwrap()];
    let node =
        Node::start_with(build_command().env("CORONET_LOG_FILE", &log), reserve_port(), &args);
    wait_for_line(&log, "ready: clients");
    std::fs::rename(&log, logs.path().join("log.1")).unwrap();
    node.send_signal("-HUP");
    wait_for_line(&log, "Z coronetd: received SIGHUP");
    node.stop();
}

#[test]
fn systemd_is_notified_of_start_progress_and_stop() {
    let dir = create_dir();
    // The path of a socket has at most 107 bytes.
    let sockets = tempfile::tempdir_in("/tmp").unwrap();
    let path = sockets.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    let mut command = build_command();
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "800000").env_remove("WATCHDOG_PID");
    let args = ["--data-dir", dir.path().to_str().unwrap()];
    let mut node = Node::start_with(&mut command, reserve_port(), &args);
    let mut states = std::iter::repeat_with(|| receive_state(&socket));
    let first: Vec<String> = states.by_ref().take(3).collect();
    assert_eq!(first, ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]);
    node.send_signal("-TERM");
    assert_eq!(states.find(|state| state != "WATCHDOG=1").unwrap(), "STOPPING=1");
    assert!(node.wait().success());
}

#[test]
fn systemd_is_notified_on_an_abstract_socket() {
    let name = format!("coronet-test-{}", std::process::id());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    let address = format!("@{name}");
    let node = Node::start_with(build_command().env("NOTIFY_SOCKET", address), reserve_port(), &[]);
    assert_eq!(receive_state(&socket), "READY=1");
    node.stop();
}

fn receive_state(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 64];
    loop {
        match socket.recv(&mut bytes) {
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            len => return String::from_utf8_lossy(&bytes[..len.unwrap()]).trim().to_owned(),
        }
    }
}

#[test]
fn example_file_is_valid_and_connections_fit_the_limit_of_open_files() {
    let script = "ulimit -n 4096; \"$0\" example-config | \"$0\" check-config /dev/stdin";
    let mut shell = Command::new("/bin/sh");
    shell.env_clear().env("CORONET_DATA_DIR", "/x").env("CORONET_CORES_DATA", "1");
    let output = shell.args(["-c", script, env!("CARGO_BIN_EXE_coronetd")]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().find(|line| line.starts_with("limits.connections "));
    assert!(line.is_some_and(|line| line.ends_with("limit of open files")), "{output:?}");
}

#[test]
fn mistyped_variable_stops_the_start() {
    let dir = create_dir();
    for (mistyped, intended) in [
        ("CORONET_CLUSTER_INITIAL_NODE", "CORONET_CLUSTER_INITIAL_NODES?"),
        ("CORONET_CLSUTER_INITIAL_NODES", "CORONET_CLUSTER_INITIAL_NODES?"),
        ("CORONET_INITIAL_NODES", "CORONET_CLUSTER_INITIAL_NODES?"),
        ("CORONET_CLUSTER_CREAT", "CORONET_CLUSTER_CREATE?"),
        ("CORONET_CLUSTER_SEED_ADDRESSES", "did you mean"),
        ("CORONET_CLUSTER_CREATE", "true or false"),
    ] {
        let mut command = build_command();
        command.env(mistyped, "127.0.0.1:1").arg("--data-dir").arg(dir.path());
        assert_refusal(&run_to_end(&mut command), 64, &[mistyped, intended]);
    }
}

#[test]
fn settings_file_cannot_found_a_cluster() {
    let dir = create_dir();
    let file = dir.path().join("coronet.toml");
    std::fs::write(&file, "cluster.create = true").unwrap();
    let output = run_to_end(build_command().arg("--config").arg(file));
    assert_refusal(&output, 64, &["coronet cluster create"]);
}

#[test]
fn foreign_variables_do_not_prevent_the_start() {
    let dir = create_dir();
    let mut command = build_command();
    command.env("CORONET_PORT", "tcp://10.0.0.9:4720").env("CORONET_KEYSPACE", "carts");
    for name in
        ["SERVICE_HOST", "CLUSTER_PORT_4720_TCP_ADDR", "RESP_SERVICE_PORT_REDIS", "ADDR", "IMAGE"]
    {
        command.env(format!("CORONET_{name}"), "other");
    }
    let args = ["--data-dir", dir.path().to_str().unwrap()];
    Node::start_with(&mut command, reserve_port(), &args).stop();
}

/// A zombie counts as ended.
fn is_running(pid: &str) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/stat"));
    status.is_ok_and(|status| !status.contains(") Z "))
}

#[test]
fn nodes_of_a_killed_dev_cluster_end_and_free_their_ports() {
    let dir = create_dir();
    let port = reserve_cluster_ports();
    let args = ["--nodes", "3", "--data-dir", dir.path().to_str().unwrap()];
    let mut cluster = Node::start_on(port, &args);
    let nodes = list_children(cluster.child.id());
    assert_eq!(nodes.len(), 3);
    cluster.send_signal("-KILL");
    cluster.wait();
    wait_for("the nodes end with their parent", || !nodes.iter().any(|pid| is_running(pid)));
    // The main thread of a node is a zombie before its other threads have released the lock.
    for node in 1..=3 {
        let lock = std::fs::File::open(dir.path().join(format!("node-{node}/LOCK"))).unwrap();
        lock.lock().unwrap();
    }
    let cluster = Node::start_on(port, &args);
    Client::connect(cluster.addr.to_string()).unwrap();
    cluster.stop();
}

/// The second node's port is taken.
#[test]
fn incomplete_dev_cluster_exits_with_the_code_of_the_failed_node() {
    let dir = create_dir();
    let port = reserve_cluster_ports();
    let _taken = TcpListener::bind(("127.0.0.1", port + 10)).unwrap();
    let dir = dir.path().to_str().unwrap();
    let port = port.to_string();
    let args = ["dev", "--nodes", "3", "--data-dir", dir, "--port", &port];
    let output = run_to_end(build_command().args(args));
    let log = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{log}");
    assert!(log.contains("node 2 failed"), "{log}");
}

#[test]
fn dev_cluster_whose_killed_node_serves_again_exits_with_0() {
    let port = reserve_cluster_ports();
    let cluster = Node::start_on(port, &["--nodes", "2"]);
    let nodes = list_children(cluster.child.id());
    assert!(Command::new("kill").args(["-KILL", &nodes[0]]).status().unwrap().success());
    let start = |node| DevCommand::Start { node }.send(port).is_ok();
    wait_for("the node starts again", || (1..=2).any(start));
    cluster.stop();
}

#[test]
fn client_above_the_connection_limit_is_told_in_its_protocol() {
    let (port, resp) = (reserve_port(), reserve_port());
    let mut command = build_command();
    command.env("CORONET_LIMITS_CONNECTIONS", "1");
    let node = Node::start_with(&mut command, port, &["--resp", &resp.to_string()]);
    let _admitted = node.connect_client();
    let error = Client::connect(node.addr.to_string()).err().unwrap();
    assert!(error.is_retryable() && error.to_string().contains("limits.connections"), "{error}");
    for (port, request, expected) in [
        (port + 2, "GET /kv/a HTTP/1.1\r\n\r\n", "HTTP/1.1 503"),
        (resp, "PING\r\n", "-ERR max number of clients reached"),
    ] {
        let reply = exchange_text(port, request);
        assert!(reply.starts_with(expected), "{reply}");
    }
    node.stop();
}
