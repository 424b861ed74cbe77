//! Runs `coronetd` and `coronet` as processes for tests.
#![allow(dead_code)]

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use coronet_ring::bytes::Reader;
use coronet_ring::gossip::mask_secret::MaskSecret;
use coronet_text::{KeyExcerpt, KeyMask};
use tempfile::NamedTempFile;

/// Longest wait for a server to start or stop; 60 s allow for a host that runs other tests.
const SERVER_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns `CORONETD` if it is set, otherwise the binary next to `coronet`.
pub fn locate_coronetd() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    let named = || std::env::var_os("CORONETD").map(PathBuf::from);
    BINARY.get_or_init(|| named().unwrap_or_else(|| locate_program("coronetd")))
}

/// Cargo builds only `coronet` for the tests of this package, so a program next to it is checked to
/// be up to date.
pub fn locate_program(name: &str) -> PathBuf {
    let binary = Path::new(env!("CARGO_BIN_EXE_coronet")).with_file_name(name);
    assert!(
        is_up_to_date(&binary),
        "{} is missing or older than its sources: run `cargo build --bin {name}` in this test's \
         profile, or `cargo test --workspace`",
        binary.display()
    );
    binary
}

fn read_mtime(path: &Path) -> Option<std::time::SystemTime> {
    fs::metadata(path).and_then(|file| file.modified()).ok()
}

/// Compares the binary with the source files in the dependency file that cargo writes next to it.
fn is_up_to_date(binary: &Path) -> bool {
    let Some(built) = read_mtime(binary) else { return false };
    let sources = fs::read_to_string(binary.with_extension("d")).unwrap_or_default();
    let sources = sources.split_once(": ").map(|(_, sources)| sources).unwrap_or_default();
    sources.split_whitespace().all(|source| read_mtime(Path::new(source)) <= Some(built))
}

/// Returns a `coronet` command that has not been started. `addr` is empty if it needs no node.
pub fn build_command(addr: &str, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_coronet"));
    command.env_remove("CORONET_ADDR").envs((!addr.is_empty()).then_some(("CORONET_ADDR", addr)));
    command.args(args).stdin(Stdio::null());
    stop_ignoring_ctrl_c();
    command
}

/// A script starts its background jobs with SIGINT ignored. Children inherit that, but no handler.
fn stop_ignoring_ctrl_c() {
    static HANDLER: OnceLock<signal_hook::SigId> = OnceLock::new();
    HANDLER.get_or_init(|| {
        let always = std::sync::Arc::new(true.into());
        signal_hook::flag::register_conditional_default(signal_hook::consts::SIGINT, always)
            .expect("handle SIGINT")
    });
}

/// Runs `coronet` and waits for it.
pub fn run_coronet(addr: &str, args: &[&str]) -> Output {
    build_command(addr, args).output().expect("run coronet")
}

/// Runs `coronet`, asserts success and returns its standard output.
pub fn expect_success(addr: &str, args: &[&str]) -> Vec<u8> {
    let output = run_coronet(addr, args);
    assert!(
        output.status.success(),
        "coronet {args:?} ended with {:?}: {}{}",
        output.status.code(),
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

/// A command that runs until it is dropped. Its standard error is printed if the test fails.
pub struct Background {
    child: Child,
    log: NamedTempFile,
}

impl Background {
    pub fn start(command: &mut Command) -> Background {
        let log = NamedTempFile::new().expect("log");
        let child = command.stderr(log.reopen().expect("log handle")).spawn().expect("start");
        Background { child, log }
    }

    pub fn read_log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap_or_default()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- the process printed ---\n{}", self.read_log());
        }
    }
}

/// A node pins its cores to the first CPUs of its set, so the sets of successive nodes begin at
/// different CPUs.
fn choose_cpus(cores: usize) -> String {
    static STARTS: AtomicUsize = AtomicUsize::new(0);
    let cpus = coronet_server::rt::executor::available_cpus();
    let first = STARTS.fetch_add(1, Ordering::Relaxed) % (cpus.len().saturating_sub(cores) + 1);
    cpus[first..].iter().map(usize::to_string).collect::<Vec<_>>().join(",")
}

/// A running `coronetd`. Dropping it kills the process.
pub struct Server {
    process: Background,
    pub addr: String,
}

impl Server {
    /// Starts a server on a data directory and waits until it responds.
    pub fn start(dir: &Path) -> Server {
        Server::start_with(dir, &[])
    }

    /// `settings` are environment variables.
    pub fn start_with(dir: &Path, settings: &[(&str, &str)]) -> Server {
        let [clients] = find_free_addresses();
        Server::start_at(&clients, dir, settings)
    }

    /// `clients` is the address on which the server listens for clients.
    pub fn start_at(clients: &str, dir: &Path, settings: &[(&str, &str)]) -> Server {
        Server::start_on_cores(1, clients, dir, settings)
    }

    pub fn start_on_cores(
        cores: usize,
        clients: &str,
        dir: &Path,
        settings: &[(&str, &str)],
    ) -> Server {
        let started = Instant::now();
        // The kernel releases the port of a killed process with a short delay.
        while TcpListener::bind(clients).is_err() && started.elapsed() < SERVER_TIMEOUT {
            std::thread::sleep(Duration::from_millis(10));
        }
        let [peers, http] = find_free_addresses();
        let log = NamedTempFile::new().expect("server log");
        let output = log.reopen().expect("log handle");
        let mut command = Command::new("taskset");
        command.args(["--cpu-list", &choose_cpus(cores)]).arg(locate_coronetd());
        // The server rejects unknown variables, such as those that configure the tests.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("CORONET_") {
                command.env_remove(name);
            }
        }
        let child = command
            .args(["dev", "--cores", &cores.to_string(), "--data-dir"])
            .arg(dir)
            .args(["--port", clients.rsplit(':').next().unwrap_or_default()])
            .env("CORONET_LISTEN_PEERS", &peers)
            .env("CORONET_LISTEN_HTTP", &http)
            // Otherwise each data core begins by zeroing 160 MiB, and the tests wait for the disk.
            .env("CORONET_WRITE_WAL_SEGMENT", "2 MiB")
            .envs(settings.iter().copied())
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("log handle"))
            .stderr(output)
            .spawn()
            .expect("start coronetd");
        let mut server = Server { process: Background { child, log }, addr: clients.to_owned() };
        server.wait_until_ready();
        server
    }

    fn wait_until_ready(&mut self) {
        let started = Instant::now();
        loop {
            if let Some(status) = self.process.child.try_wait().expect("wait") {
                panic!("coronetd ended with {status} at start:\n{}", self.read_log());
            }
            // A node with TLS or users rejects the ping, which then exits with code 7.
            if TcpStream::connect(&self.addr).is_ok()
                && matches!(run_coronet(&self.addr, &["ping"]).status.code(), Some(0 | 7))
            {
                return;
            }
            assert!(
                started.elapsed() < SERVER_TIMEOUT,
                "coronetd did not respond within {SERVER_TIMEOUT:?}:\n{}",
                self.read_log()
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub fn pid(&self) -> u32 {
        self.process.child.id()
    }

    /// Returns the output of the server so far.
    pub fn read_log(&self) -> String {
        self.process.read_log()
    }

    pub fn is_running(&mut self) -> bool {
        self.process.child.try_wait().expect("wait").is_none()
    }

    /// Sends SIGSTOP and returns when all threads have stopped; connections stay open.
    pub fn pause(&self) {
        self.send_signal(rustix::process::Signal::STOP);
        while !self.is_paused() {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn is_paused(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid())).expect("threads");
        let stats = threads.flatten().map(|thread| fs::read_to_string(thread.path().join("stat")));
        stats.flatten().all(|stat| is_thread_stopped(&stat))
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.send_signal(rustix::process::Signal::CONT);
    }

    fn send_signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.process.child);
        rustix::process::kill_process(pid, signal).expect("signal");
    }

    /// Sends SIGKILL and waits for the process.
    pub fn kill9(mut self) {
        self.process.child.kill().expect("kill -9");
        self.process.child.wait().expect("wait");
    }

    /// Sends SIGTERM and waits for the process.
    pub fn stop(mut self) -> ExitStatus {
        self.send_signal(rustix::process::Signal::TERM);
        let started = Instant::now();
        loop {
            if let Some(status) = self.process.child.try_wait().expect("wait") {
                return status;
            }
            assert!(
                started.elapsed() < SERVER_TIMEOUT,
                "coronetd did not exit within {SERVER_TIMEOUT:?}:\n{}",
                self.read_log()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

/// In a `stat` file of `/proc`, the state follows the thread's name in parentheses.
fn is_thread_stopped(stat: &str) -> bool {
    stat.rsplit(')').next().is_some_and(|fields| fields.starts_with(" T"))
}

/// The name of a key in the log of the node that runs on `data_dir`.
pub fn mask_key(data_dir: &Path, keyspace: &str, key: &str) -> String {
    let path = data_dir.join("mask_secret");
    let file = (0..900).find_map(|_| {
        fs::read(&path).inspect_err(|_| std::thread::sleep(Duration::from_millis(100))).ok()
    });
    // The header of the file and the version precede the secret.
    let secret = MaskSecret::read(&mut Reader::new(&file.unwrap()[17..])).unwrap();
    KeyExcerpt::of(key.as_bytes()).format_name(KeyMask { secret: secret.bytes, keyspace }, false)
}

/// Returns distinct loopback addresses that are unused at the moment. Their ports lie below those
/// that the kernel gives to outgoing connections, which could take them before a server does.
pub fn find_free_addresses<const N: usize>() -> [String; N] {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Test programs that run at the same time start at different ports.
    let start = std::process::id().wrapping_mul(97);
    [(); N].map(|()| {
        loop {
            // By default a node also listens on the two ports after its client port.
            let port = 10_000 + start.wrapping_add(NEXT.fetch_add(3, Ordering::Relaxed)) % 20_000;
            let address = |port| format!("127.0.0.1:{port}");
            if (port..port + 3).all(|port| TcpListener::bind(address(port)).is_ok()) {
                return address(port);
            }
        }
    })
}

/// A SplitMix64 generator: the same seed yields the same test data.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn draw_below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }

    pub fn draw_bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(length + 8);
        while bytes.len() < length {
            bytes.extend_from_slice(&self.next().to_le_bytes());
        }
        bytes.truncate(length);
        bytes
    }
}
