//! `coronet bench --hosts`, with a script in place of ssh. `tools/deploy/rehearse-bench.sh` uses
//! the real one.

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStderr, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::wait_until;
use crate::{expect_failure, run_line, split_words, start_node, support};

pub const FIRST: &str = "127.0.0.1";
pub const SECOND: &str = "127.0.0.2";
const SMALL_BENCH: &str = "bench --json --keys 300 --value-size 20 --connections 4 --depth 2";
const LONG_READS: &str = "--read-percent 100 --rate 400 --seconds 300 --interval 0.2";
/// As with ssh, the generator has another directory and environment, and is not the process that
/// the command can kill.
const SSH: &str = r#"
dir=$(dirname "$0")
echo "$@" > "$dir/arguments"
shift $(($# - 2))
printf 'Welcome\nto %s' "$1"
cd /
env -i CORONET_CA=missing /bin/sh -c "echo \$\$ > $dir/$1; $2 2>/dev/null"
exit
"#;

pub struct Hosts {
    dir: tempfile::TempDir,
    pub options: String,
}

impl Hosts {
    pub fn create() -> Hosts {
        let dir = tempfile::tempdir().unwrap();
        let ssh = dir.path().join("ssh");
        fs::write(&ssh, SSH).unwrap();
        let (ssh, program) = (ssh.display(), env!("CARGO_BIN_EXE_coronet"));
        let options =
            format!("--hosts {FIRST},{SECOND} --ssh sh\t{ssh} --remote-program {program}");
        Hosts { dir, options }
    }

    pub fn read_arguments(&self) -> String {
        fs::read_to_string(self.dir.path().join("arguments")).unwrap()
    }

    fn read_pid(&self, host: &str) -> i32 {
        fs::read_to_string(self.dir.path().join(host)).unwrap().trim().parse().unwrap()
    }

    pub fn signal(&self, host: &str, signal: Signal) {
        kill_process(Pid::from_raw(self.read_pid(host)).unwrap(), signal).unwrap();
    }

    fn wait_until_ended(&self) {
        for host in [FIRST, SECOND] {
            let program = format!("/proc/{}/exe", self.read_pid(host));
            wait_until("the generator ends", || fs::read_link(&program).is_err());
        }
    }
}

/// A command whose generators are measuring.
pub struct Run {
    child: Child,
    progress: Lines<BufReader<ChildStderr>>,
}

impl Run {
    pub fn start(addr: &str, line: &str) -> Run {
        let mut command = support::build_command(addr, &split_words(line));
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
        let mut lines = progress.by_ref().map(Result::unwrap).inspect(|line| eprintln!("{line}"));
        assert!(lines.any(|line| line.starts_with("measure") || line.starts_with("warm-up")));
        Run { child, progress }
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Returns the standard output.
    pub fn expect_end(self, code: Option<i32>, message: &str) -> String {
        let stderr = std::thread::spawn(|| String::from_iter(self.progress.map(Result::unwrap)));
        let output = self.child.wait_with_output().unwrap();
        let stderr = stderr.join().unwrap();
        assert!(output.status.code() == code && stderr.contains(message), "{output:?}: {stderr}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[test]
fn hosts_share_the_load_and_their_histograms_add_up() {
    let (scratch, server) = start_node();
    let hosts = Hosts::create();
    let line = format!("{SMALL_BENCH} {} --processes 2 --load --check", hosts.options);
    let json = run_line(&server.addr, &format!("{line} --read-percent 100 --requests 200"));
    let mut report: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(run_line(&server.addr, "ls").lines().count(), 300);
    assert_eq!(report["processes"], 4);
    let buckets = report["get"]["histogram_us"].as_array().unwrap();
    assert_eq!(buckets.iter().map(|bucket| bucket[1].as_u64().unwrap()).sum::<u64>(), 200);
    for (index, host) in [FIRST, SECOND].into_iter().enumerate() {
        let work = &report["hosts"][index];
        assert!(work["host"] == host && work["successes"] == 100, "{work}");
        assert!(work["start_delay_us"].as_f64() > Some(0.0), "{work}");
    }
    hosts.wait_until_ended();

    report["hosts"][0] =
        serde_json::json!({"host": "late", "successes": 100, "start_delay_us": 9e7});
    report["hosts"][1] = serde_json::json!({"host": "slow", "successes": 60});
    report["nodes"][0]["cpu_percent"] = (0..32).map(|core| (core.to_string(), 1.0)).collect();
    let file = scratch.path().join("run.json");
    fs::write(&file, report.to_string()).unwrap();
    let page = run_line("", &format!("bench page {}", file.display()));
    for text in ["late started up to 90.00 s", "slow completed 60 requests", "the busiest core"] {
        assert!(page.contains(text), "{text}");
    }
}

#[test]
fn lost_or_silent_generator_is_named_and_leaves_no_figures() {
    let (_scratch, server) = start_node();
    let hosts = Hosts::create();
    let line = format!("{SMALL_BENCH} {LONG_READS} {} --timeout 3", hosts.options);
    for (signal, what) in [(Signal::KILL, "has ended"), (Signal::STOP, "has been silent for 3 s")] {
        let run = Run::start(&server.addr, &line);
        hosts.signal(SECOND, signal);
        assert_eq!(run.expect_end(Some(5), &format!("the generator on {SECOND} {what}")), "");
        // The kernel may have resumed it, as an orphan.
        let _ = kill_process(Pid::from_raw(hosts.read_pid(SECOND)).unwrap(), Signal::CONT);
        hosts.wait_until_ended();
    }
}

#[test]
fn generator_that_pauses_is_named_in_the_report() {
    let (_scratch, server) = start_node();
    let hosts = Hosts::create();
    let mut run =
        Run::start(&server.addr, &format!("{SMALL_BENCH} {LONG_READS} {}", hosts.options));
    hosts.signal(SECOND, Signal::STOP);
    std::thread::sleep(std::time::Duration::from_millis(1500));
    hosts.signal(SECOND, Signal::CONT);
    run.progress.nth(8).unwrap().unwrap();
    run.signal(Signal::INT);
    run.expect_end(Some(130), &format!("the generator on {SECOND} completed no request for"));
}

#[test]
fn generators_end_when_the_command_dies_or_falls_silent() {
    let (_scratch, server) = start_node();
    let hosts = Hosts::create();
    for (signal, timeout) in [(Signal::KILL, 300), (Signal::STOP, 3)] {
        let line = format!("{SMALL_BENCH} {LONG_READS} {} --timeout {timeout}", hosts.options);
        let run = Run::start(&server.addr, &line);
        run.signal(signal);
        hosts.wait_until_ended();
        run.signal(Signal::KILL);
        run.expect_end(None, "");
    }
}

#[test]
fn mistakes_with_hosts_are_explained() {
    let [addr] = support::find_free_addresses();
    let hosts = Hosts::create();
    for (options, code, message) in [
        ("--ssh false --hosts a,,b", 2, "has an item that is empty"),
        ("--ssh false --hosts a,-b", 2, "separated by commas"),
        ("--ssh false --hosts=-v", 2, "use names as for ssh"),
        ("--ssh false", 2, "--hosts"),
        ("--ssh false --hosts a", 2, "a cannot reach the loopback address"),
        ("--ssh /missing --hosts localhost", 1, "cannot run /missing"),
        ("--ssh false --hosts localhost", 5, "cannot start a generator on localhost"),
        (&format!("{} --processes 2 --connections 3", hosts.options), 2, "use at least 4"),
        (&hosts.options, 5, "on 127.0.0.1: cannot connect"),
    ] {
        expect_failure(&addr, &format!("bench {options}"), code, message);
    }
    let greeting = r#"echo '{"Greeting": {"version": "9.9.9", "machine": "", "cpus": 1}}'"#;
    fs::write(hosts.dir.path().join("ssh"), greeting).unwrap();
    expect_failure(&addr, &format!("bench {}", hosts.options), 1, "has coronet 9.9.9");
}

#[test]
fn logins_at_many_hosts_stay_below_the_limit_of_a_jump_host() {
    const JUMP: &str = r#"
dir=$(dirname "$0")
shift $(($# - 2))
mkdir "$dir/login-$1"
sleep 0.2
[ "$(ls "$dir" | grep -c login-)" -le 10 ] || exit 255
rmdir "$dir/login-$1"
exec /bin/sh -c "$2"
"#;
    let dir = tempfile::tempdir().unwrap();
    let node = support::Server::start(&dir.path().join("data"));
    let ssh = dir.path().join("ssh");
    fs::write(&ssh, JUMP).unwrap();
    let hosts = Vec::from_iter((1..=12).map(|n| format!("127.0.0.{n}"))).join(",");
    let (ssh, program) = (ssh.display(), env!("CARGO_BIN_EXE_coronet"));
    let options = format!("--hosts {hosts} --ssh sh\t{ssh} --remote-program {program}");
    let report =
        run_line(&node.addr, &format!("bench --json --connections 12 --requests 120 {options}"));
    assert_eq!(
        serde_json::from_str::<Value>(&report).unwrap()["hosts"].as_array().unwrap().len(),
        12
    );
}
