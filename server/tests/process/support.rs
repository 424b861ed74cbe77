//! `coronetd` as a child process.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use coronet_net::client::blocking::Client;

pub const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

/// The server rejects unknown variables, such as those that configure the tests.
pub fn remove_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CORONET_") {
            command.env_remove(name);
        }
    }
}

pub fn build_command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coronetd"));
    remove_settings(&mut command);
    // The temporary directories may be on a tmpfs.
    command.env("CORONET_WRITE_ALLOW_VOLATILE_DISK", "true");
    // Otherwise each data core begins by zeroing 160 MiB, and the tests wait for the disk.
    command.env("CORONET_WRITE_WAL_SEGMENT", "2 MiB").stdin(Stdio::null());
    command
}

/// A port that is unused at the moment, below those that the kernel gives to outgoing connections.
pub fn reserve_port() -> u16 {
    reserve_ports(3)
}

/// Returns the first of `count` consecutive free ports that no other test of this program gets.
fn reserve_ports(count: u16) -> u16 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Test programs that run at the same time start at different ports.
    let start = std::process::id().wrapping_mul(97);
    loop {
        let at = start.wrapping_add(NEXT.fetch_add(count.into(), Ordering::Relaxed));
        let first = 10_000 + (at % 20_000) as u16;
        if (first..first + count).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok()) {
            return first;
        }
    }
}

/// A node in its own process, killed when dropped.
pub struct Node {
    pub child: Child,
    pub addr: SocketAddr,
    pub usage_hint: Vec<String>,
}

impl Node {
    pub fn start(dir: &Path, cores: &str) -> Node {
        Node::start_dev(&["--data-dir", dir.to_str().unwrap(), "--cores", cores])
    }

    pub fn start_dev(args: &[&str]) -> Node {
        Node::start_on(reserve_port(), args)
    }

    pub fn start_on(port: u16, args: &[&str]) -> Node {
        Node::start_with(&mut build_command(), port, args)
    }

    /// Runs `coronetd dev` with the environment and streams of `command`.
    pub fn start_with(command: &mut Command, port: u16, args: &[&str]) -> Node {
        let mut child = command
            .arg("dev")
            .args(args)
            .args(["--port", &port.to_string()])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // Printed once the node serves.
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let usage_hint: Vec<String> = lines.take(5).map(Result::unwrap).collect();
        assert_eq!(usage_hint.len(), 5, "the node did not start: {usage_hint:?}");
        Node { child, addr: SocketAddr::from(([127, 0, 0, 1], port)), usage_hint }
    }

    pub fn connect_client(&self) -> Client {
        Client::connect(self.addr.to_string()).unwrap()
    }

    pub fn send_signal(&self, name: &str) {
        let done = Command::new("kill").args([name, &self.child.id().to_string()]).status();
        assert!(done.unwrap().success());
    }

    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the node ends", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap()
    }

    pub fn stop(mut self) {
        self.send_signal("-TERM");
        assert_eq!(self.wait().code(), Some(0));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Creates the directory beside the build output, because `/tmp` may lack direct I/O.
pub fn create_dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Returns the first of 60 ports: enough for six nodes, 10 ports apart.
pub fn reserve_cluster_ports() -> u16 {
    reserve_ports(60)
}

/// Returns the pids that the main thread of process `id` has started.
pub fn list_children(id: u32) -> Vec<String> {
    let list = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).unwrap();
    list.split_whitespace().map(str::to_owned).collect()
}

/// Runs `coronetd`, which must end by itself.
pub fn run_to_end(command: &mut Command) -> Output {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let started = Instant::now();
    while child.try_wait().unwrap().is_none() {
        if started.elapsed() > PROCESS_TIMEOUT {
            let _ = child.kill();
            panic!("{command:?} still runs after {PROCESS_TIMEOUT:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    child.wait_with_output().unwrap()
}

/// Checks the exit code and that standard error is one line with these words.
pub fn assert_refusal(output: &Output, code: i32, words: &[&str]) {
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    assert_eq!(text.trim_end().lines().count(), 1, "{text}");
    for word in words {
        assert!(text.contains(word), "`{word}` is missing: {text}");
    }
}

/// Polls `done`; fails after [`PROCESS_TIMEOUT`].
pub fn wait_for(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < PROCESS_TIMEOUT, "timed out: {what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub fn wait_for_line(log: &Path, text: &str) {
    wait_for(text, || std::fs::read_to_string(log).is_ok_and(|log| log.contains(text)));
}

/// Returns all that arrives until the node closes the connection.
pub fn exchange_text(port: u16, request: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(PROCESS_TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    std::io::read_to_string(stream).unwrap()
}
