//! The real `coronetd` on loopback: start, stop, kill, change of cores, refusals.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use coronet_net::Quorum;
use coronet_net::client::RequestOptions;
use coronet_net::client::blocking::Client;
use coronet_server::daemon::DevCommand;

use crate::support;
use crate::support::{
    Node, PROCESS_TIMEOUT, assert_refusal, build_command, create_dir, exchange_text, list_children,
    reserve_cluster_ports, reserve_port, run_to_end, wait_for, wait_for_line,
};

fn make_key(n: u32) -> Vec<u8> {
    format!("key/{n}").into_bytes()
}

fn make_value(n: u32) -> Vec<u8> {
    n.to_le_bytes().repeat(1 + n as usize % 300)
}

fn put_keys(client: &Client, keys: std::ops::Range<u32>) {
    for n in keys {
        client.put(&make_key(n), &make_value(n)).unwrap();
    }
}

fn check_keys(client: &Client, keys: std::ops::Range<u32>) {
    for n in keys {
        let found = client.get(&make_key(n)).unwrap();
        assert_eq!(found.value().unwrap(), Some(&make_value(n)[..]), "key {n}");
    }
}

/// CPUs that this process may use, which limits a node's cores.
fn count_cpus() -> usize {
    std::thread::available_parallelism().unwrap().get()
}

#[test]
fn change_of_cores_preserves_all_data() {
    let dir = create_dir();
    let mut total = 0;
    for cores in [1, 2, 1, count_cpus().min(4)] {
        if cores > count_cpus() {
            continue; // one CPU: nothing to change to
        }
        let node = Node::start(dir.path(), &cores.to_string());
        let client = node.connect_client();
        check_keys(&client, 0..total);
        put_keys(&client, total..total + 150);
        total += 150;
        check_keys(&client, 0..total);
        node.stop();
    }
}

#[test]
fn acknowledged_writes_survive_kill_9() {
    let dir = create_dir();
    // The kernel may still hold the port of the killed node; the restart must wait for it.
    let port = reserve_port();
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--cores", "1"];
    for round in 0..5_u32 {
        let mut node = Node::start_on(port, &args);
        let client = node.connect_client();
        check_keys(&client, 0..round * 100);
        put_keys(&client, round * 100..(round + 1) * 100);
        node.send_signal("-KILL");
        assert_eq!(node.wait().code(), None);
    }
    let node = Node::start(dir.path(), "1");
    check_keys(&node.connect_client(), 0..500);
    node.stop();
}

#[test]
fn larger_values_stay_readable_after_the_limit_is_lowered() {
    let dir = create_dir();
    let value = vec![7; 1 << 20];
    let node = Node::start(dir.path(), "1");
    node.connect_client().put(b"k", &value).unwrap();
    node.stop();
    let mut lowered = build_command();
    lowered.env("CORONET_LIMITS_VALUE", "1 KiB");
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--cores", "1"];
    let node = Node::start_with(&mut lowered, reserve_port(), &args);
    assert_eq!(node.connect_client().get(b"k").unwrap().value().unwrap(), Some(&value[..]));
    assert!(node.connect_client().put(b"k", &value).is_err());
    node.stop();
}

#[test]
fn temporary_data_directory_is_removed_at_exit() {
    let mut node = Node::start_dev(&[]);
    let line = node.usage_hint[0].clone();
    let dir = line.strip_prefix("data directory ").unwrap().split(" (").next().unwrap().to_owned();
    assert!(Path::new(&dir).join("node").exists(), "{line}");
    assert!(node.usage_hint[2].contains(&node.addr.to_string()), "{:?}", node.usage_hint);
    put_keys(&node.connect_client(), 0..10);
    node.send_signal("-INT");
    assert_eq!(node.wait().code(), Some(0));
    assert!(!Path::new(&dir).exists());
}

#[test]
fn dev_cluster_serves_and_ends_with_its_parent() {
    let dir = create_dir();
    let port = reserve_cluster_ports();
    let at = |node: u16| format!("127.0.0.1:{}", port + 10 * node);
    let args = ["--nodes", "3", "--data-dir", dir.path().to_str().unwrap()];
    let mut cluster = Node::start_on(port, &args);
    let output = cluster.usage_hint.join("\n");
    for expected in
        ["3 nodes serve", &at(0), &at(2), dir.path().to_str().unwrap(), "coronet --addr"]
    {
        assert!(output.contains(expected), "no {expected:?} in: {output}");
    }
    let nodes = list_children(cluster.child.id());
    assert_eq!(nodes.len(), 3, "one process per node");
    let all = RequestOptions::new().r(Quorum::ALL).w(Quorum::ALL);
    assert!(Client::connect(at(0)).unwrap().topology().unwrap().unwrap().table.is_some());
    let started = Instant::now();
    wait_for("the nodes form a cluster", || {
        Client::connect(at(0)).unwrap().put_with(b"k", b"v", &all).is_ok()
    });
    for node in 0..3 {
        // The write has shown only that its coordinator reaches all nodes.
        let found = loop {
            match Client::connect(at(node)).unwrap().get_with(b"k", &all) {
                Ok(found) => break found,
                Err(error) => assert!(started.elapsed() < PROCESS_TIMEOUT, "{error}"),
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        assert_eq!(found.value().unwrap(), Some(&b"v"[..]));
        assert_eq!(found.info.racks, 3);
        assert!(dir.path().join(format!("node-{}", node + 1)).join("node").exists());
    }
    assert_eq!(DevCommand::Add.send(port).unwrap(), at(3));
    assert_eq!(DevCommand::Kill { node: 2 }.send(port).unwrap(), at(1));
    assert!(DevCommand::Kill { node: 2 }.send(port).unwrap_err().to_string().contains("is down"));
    assert!(DevCommand::Start { node: 5 }.send(port).unwrap_err().to_string().contains("1 to 4"));
    Client::connect(at(3)).unwrap();
    let nodes = list_children(cluster.child.id());
    assert_eq!(nodes.len(), 3);
    // Like Ctrl-C at a terminal.
    cluster.send_signal("-INT");
    assert_eq!(cluster.wait().code(), Some(0));
    for node in nodes {
        let running = std::fs::read_to_string(format!("/proc/{node}/comm"));
        assert!(!running.is_ok_and(|name| name.starts_with("coronetd")), "node {node} still runs");
    }
}

/// Leaves out small mappings: the allocator asks for huge pages for its own map, of 2.25 MiB.
fn has_vm_flag(smaps_path: &str, flag: &str) -> bool {
    let text = std::fs::read_to_string(smaps_path).unwrap();
    let fields = |name| text.lines().filter_map(move |line| line.strip_prefix(name));
    fields("Size:").zip(fields("VmFlags:")).any(|(size, flags)| {
        let kib: u64 = size.trim_end_matches("kB").trim().parse().unwrap();
        kib > 4096 && flags.split_ascii_whitespace().any(|word| word == flag)
    })
}

/// The VmFlags `nh` and `hg` show memory without huge pages and with them.
#[test]
fn huge_pages_are_populated_once_a_node_has_data() {
    let has_huge_pages = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    if !crate::prerequisite::require(has_huge_pages, "use a kernel with transparent huge pages") {
        return;
    }
    let dir = create_dir();
    let node = Node::start(dir.path(), "1");
    let maps = format!("/proc/{}/smaps", node.child.id());
    assert!(
        has_vm_flag(&maps, "nh"),
        "a core that touches memory first waits for a huge page to be cleared"
    );
    assert!(!has_vm_flag(&maps, "hg"), "memory was prefaulted for a node without data");
    let client = node.connect_client();
    for n in 0..48 {
        client.put(&make_key(n), &vec![7; 1 << 20]).unwrap();
    }
    wait_for("memory is prefaulted", || has_vm_flag(&maps, "hg"));
}

fn run_daemon(args: &[&str]) -> Output {
    run_to_end(build_command().args(args))
}

/// Checks the exit code and that standard error is one line with these words.
fn assert_refused(args: &[&str], code: i32, words: &[&str]) {
    assert_refusal(&run_daemon(args), code, words);
}

#[test]
fn port_and_data_directory_in_use_have_distinct_exit_codes() {
    let dir = create_dir();
    let node = Node::start(dir.path(), "1");
    let in_use = dir.path().to_str().unwrap();
    let port = reserve_port().to_string();
    assert_refused(&["dev", "--data-dir", in_use, "--port", &port], 77, &[in_use, "stop"]);
    let other = create_dir();
    let other = other.path().to_str().unwrap();
    let port = node.addr.port().to_string();
    assert_refused(&["dev", "--data-dir", other, "--port", &port], 78, &[&port]);
    put_keys(&node.connect_client(), 0..3);
    node.stop();
}

/// Uses only limits that any user can set.
#[test]
fn failed_preflight_checks_have_distinct_exit_codes() {
    let dir = create_dir();
    let data = dir.path().join("data");
    let data = data.to_str().unwrap();
    let port = reserve_port().to_string();
    let start = ["dev", "--data-dir", data, "--port", &port];
    let many = (count_cpus() + 1).to_string();
    assert_refused(&[&start[..], &["--cores", &many]].concat(), 79, &["; fix: ", &many]);
    let limits = [("-n 500", 73, "ulimit -n "), ("-l 64", 72, "ulimit -l unlimited")];
    for (limit, code, fix) in limits {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {limit}; exec \"$@\""), "sh"]);
        let output = run_to_end(shell.arg(env!("CARGO_BIN_EXE_coronetd")).args(start));
        assert_refusal(&output, code, &["; fix: ", fix]);
    }
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let file = file.to_str().unwrap();
    assert_refused(&["dev", "--data-dir", file, "--port", &port], 74, &["; fix: ", file]);
    let mut command = build_command();
    let output = run_to_end(command.args(["dev", "--port", &port]).env("TMPDIR", file));
    assert_refusal(&output, 68, &["--data-dir DIR"]);
    assert_eq!(run_daemon(&["--no-such-flag"]).status.code(), Some(2));
}

#[test]
fn damaged_data_directory_has_distinct_exit_codes() {
    let dir = create_dir();
    let data = dir.path().to_str().unwrap();
    let port = reserve_port().to_string();
    let start = ["dev", "--data-dir", data, "--port", &port];
    Node::start(dir.path(), "1").stop();
    let manifest = dir.path().join("gen-000001/core-000/MANIFEST-000001");
    let intact = std::fs::read(&manifest).unwrap();
    let mut changed = intact.clone();
    changed[20] ^= 0x10;
    std::fs::write(&manifest, changed).unwrap();
    assert_refused(&start, 66, &["core 0", manifest.to_str().unwrap(), "offset"]);
    std::fs::write(&manifest, intact).unwrap();
    let identity = dir.path().join("node");
    let mut changed = std::fs::read(&identity).unwrap();
    changed[20] ^= 0x10;
    std::fs::write(&identity, changed).unwrap();
    assert_refused(&start, 65, &[identity.to_str().unwrap(), "backup"]);
}

#[test]
fn invalid_settings_prevent_the_start() {
    let dir = create_dir();
    let file = dir.path().join("coronet.toml");
    let path = file.to_str().unwrap();
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    assert_refused(&["--config", "/does/not/exist"], 64, &["/does/not/exist"]);
    assert_refused(&[], 64, &["data_dir"]);
    write("data_dri = '/x'\n");
    assert_refused(&["--config", path], 64, &["data_dri", "data_dir"]);
    write("data_dir = '/x'\n[listen]\nclients = '0.0.0.0:4720'\n");
    assert_refused(&["check-config", path], 64, &["insecure"]);
    write("data_dir = '/x'\n[memory]\nblock_cache = '1 GiB'\n");
    let valid = run_daemon(&["check-config", path]);
    assert!(valid.status.success());
    assert!(String::from_utf8_lossy(&valid.stdout).contains("1 GiB"));
    let version = run_daemon(&["--version"]);
    assert!(String::from_utf8_lossy(&version.stdout).contains(env!("CARGO_PKG_VERSION")));
}

/// Runs `coronetd` without `dev`, and does not wait for it.
fn start_daemon(args: &[&str], addr: SocketAddr, log: &Path) -> Node {
    let child = build_command().args(args).stderr(File::create(log).unwrap()).spawn().unwrap();
    Node { child, addr, usage_hint: Vec::new() }
}

#[test]
fn node_serves_on_its_configured_address() {
    let dir = create_dir();
    let file = dir.path().join("coronet.toml");
    let data = dir.path().join("data");
    let port = reserve_port();
    let settings = format!(
        "data_dir = '{}'\n[listen]\nclients = '127.0.0.1:{port}'\n[cores]\ndata = 1\n",
        data.display()
    );
    std::fs::write(&file, settings).unwrap();
    let log = dir.path().join("log");
    let addr = SocketAddr::from(([127, 0, 0, 1], port));
    let node = start_daemon(&["--config", file.to_str().unwrap()], addr, &log);
    wait_for_line(&log, "ready");
    put_keys(&node.connect_client(), 0..20);
    node.stop();
    let log = std::fs::read_to_string(&log).unwrap();
    assert!(log.contains(&addr.to_string()) && log.contains("1 data core on CPU"), "{log}");
}

#[test]
fn start_without_settings_keeps_the_data_cores_of_the_directory() {
    let dir = create_dir();
    Node::start(dir.path(), "1").stop();
    let addr = SocketAddr::from(([127, 0, 0, 1], support::reserve_port()));
    let logs = create_dir();
    let log = logs.path().join("log");
    let args = ["--data-dir", dir.path().to_str().unwrap(), "--listen", &addr.to_string()];
    let node = start_daemon(&args, addr, &log);
    wait_for_line(&log, " ready: ");
    assert_eq!(node.connect_client().stats().unwrap().get("node.data_cores"), Some(1));
    node.stop();
    let log = std::fs::read_to_string(&log).unwrap();
    assert_eq!(log.contains("keeps cores.data = 1"), count_cpus() > 1, "{log}");
}

/// Sends one HTTP request and returns the whole response, after which the node closes the
/// connection.
fn exchange_http(node: &Node, request: &str) -> String {
    let request = request.replace("\r\n\r\n", "\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    exchange_text(node.addr.port() + 2, &request)
}

#[test]
fn http_and_binary_clients_see_the_same_data() {
    let dir = create_dir();
    let node = Node::start(dir.path(), &count_cpus().min(2).to_string());
    let client = node.connect_client();
    client.put(b"greeting", b"hello").unwrap();
    let found = exchange_http(&node, "GET /kv/greeting HTTP/1.1\r\n\r\n");
    assert!(found.starts_with("HTTP/1.1 200 OK\r\n") && found.contains(r#""value":"hello""#));
    // The request is large enough to arrive in many receives.
    let value = "large ".repeat(200_000);
    let head = format!("Content-Type: text/plain\r\nContent-Length: {}", value.len());
    let put = format!("PUT /kv/large HTTP/1.1\r\n{head}\r\n\r\n{value}");
    assert!(exchange_http(&node, &put).contains(r#"{"context":""#));
    assert_eq!(client.get(b"large").unwrap().value().unwrap(), Some(value.as_bytes()));
    let raw = "GET /kv/large HTTP/1.1\r\nAccept: application/octet-stream\r\n\r\n";
    assert!(exchange_http(&node, raw).ends_with(&value));
    let (connect, command) = node.usage_hint[4].split_once("terminal: ").unwrap();
    assert!(connect.contains(&node.addr.to_string()), "{connect}");
    let tried =
        std::process::Command::new("sh").args(["-c", command]).env("no_proxy", "*").output();
    assert!(tried.unwrap().status.success(), "{command}");
    assert_eq!(client.get(b"note").unwrap().value().unwrap(), Some(&b"hello"[..]));
    node.stop();
}

#[test]
fn redis_clients_are_served_if_enabled() {
    let port = reserve_port();
    let node = Node::start_dev(&["--resp", &port.to_string()]);
    let commands = "SET greeting hello EX 100\r\nGET greeting\r\nPERSIST greeting\r\nQUIT\r\n";
    assert_eq!(exchange_text(port, commands), "+OK\r\n$5\r\nhello\r\n:1\r\n+OK\r\n");
    let found = node.connect_client().get(b"greeting").unwrap();
    assert_eq!(found.value().unwrap(), Some(&b"hello"[..]));
    node.stop();
}
