//! `coronetd dev --nodes N`: a cluster on this machine, one process per node.
//!
//! The parent starts the nodes, prints their output with a prefix, forwards SIGTERM and SIGINT, and
//! waits until all have ended. If a node ends before all are ready, the parent stops the others.
//! The kernel stops the nodes if the parent is killed.

use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{DaemonError, DevArgs, print_line};
use crate::rt::executor::available_cpus;
use crate::rt::log_line;

/// Distance of two nodes' client ports.
const PORT_STRIDE: u16 = 10;

enum NodeOutput {
    Line(String),
    /// The node has ended.
    End,
}

/// Runs the nodes until all have ended. Each has a data directory under `dir`.
pub(super) fn run(args: &DevArgs, dir: &Path) -> Result<(), DaemonError> {
    let signals = Signals::new([SIGTERM, SIGINT, SIGHUP]).map_err(DaemonError::Signals)?;
    let handle = signals.handle();
    let (output_tx, output_rx) = mpsc::channel();
    let children = start_nodes(args, dir, &output_tx)?;
    drop(output_tx);
    let stopper = Arc::new(NodeStopper {
        pids: children.iter().map(Child::id).collect(),
        stopping: AtomicBool::new(false),
    });
    let signal_thread = thread::spawn({
        let stopper = Arc::clone(&stopper);
        move || forward_signals(signals, &stopper)
    });
    let mut ready = 0;
    for (index, output) in output_rx {
        match output {
            NodeOutput::Line(line) => {
                log_line(format!("node {} | {line}", index + 1));
                if line.contains(" ready: ") {
                    ready += 1;
                    if ready == args.nodes {
                        print_line(&usage_hint(args, dir));
                    }
                }
            }
            NodeOutput::End if ready < args.nodes && !stopper.is_stopping() => stopper.stop(),
            NodeOutput::End => {}
        }
    }
    let result = wait_for_all(children);
    handle.close();
    let _ = signal_thread.join();
    result
}

fn start_nodes(
    args: &DevArgs,
    dir: &Path,
    output_tx: &mpsc::Sender<(u16, NodeOutput)>,
) -> Result<Vec<Child>, DaemonError> {
    let mut children = Vec::new();
    for index in 0..args.nodes {
        match spawn_node(args, dir, index) {
            Ok(mut child) => {
                let streams: [Option<Box<dyn Read + Send>>; 2] = [
                    child.stdout.take().map(|stream| Box::new(stream) as _),
                    child.stderr.take().map(|stream| Box::new(stream) as _),
                ];
                for stream in streams.into_iter().flatten() {
                    let output_tx = output_tx.clone();
                    thread::spawn(move || forward_output(index, stream, &output_tx));
                }
                children.push(child);
            }
            Err(cause) => {
                children.iter().for_each(|child| terminate(child.id()));
                // The spawn error is the cause, so the exit statuses of these nodes are ignored.
                let _ = wait_for_all(children);
                return Err(DaemonError::Node { node: index + 1, cause });
            }
        }
    }
    Ok(children)
}

/// Sends SIGTERM to all nodes.
struct NodeStopper {
    pids: Vec<u32>,
    stopping: AtomicBool,
}

impl NodeStopper {
    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// A second call ends the nodes without finishing requests.
    fn stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.pids.iter().for_each(|pid| terminate(*pid));
    }
}

fn forward_signals(mut signals: Signals, stopper: &NodeStopper) {
    for signal in &mut signals {
        if signal == SIGHUP {
            log_line("coronetd: ignored SIGHUP; to stop the nodes, send SIGTERM");
        } else {
            stopper.stop();
        }
    }
}

fn client_port(args: &DevArgs, index: u16) -> u16 {
    args.port.saturating_add(index * PORT_STRIDE)
}

pub(super) fn loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

fn spawn_node(args: &DevArgs, dir: &Path, index: u16) -> std::io::Result<Child> {
    let port = client_port(args, index);
    let peers: Vec<String> =
        (0..args.nodes).map(|other| loopback(client_port(args, other) + 1)).collect();
    let node_dir = dir.join(format!("node-{}", index + 1));
    let mut command = Command::new(std::env::current_exe()?);
    end_with_parent(&mut command);
    if let Some(first) = args.resp {
        command.args(["--resp", &first.saturating_add(index * PORT_STRIDE).to_string()]);
    }
    command
        .arg("--data-dir")
        .arg(&node_dir)
        .args(["--listen", &loopback(port)])
        .args(["--cores", &choose_data_cores(&args.cores, index, &available_cpus())])
        .env("CORONET_LISTEN_PEERS", loopback(port + 1))
        .env("CORONET_LISTEN_HTTP", loopback(port + 2))
        .env("CORONET_CLUSTER_INITIAL_NODES", peers.join(","))
        .env("CORONET_CLUSTER_REPLICAS", args.replicas.to_string())
        .env("CORONET_CLUSTER_RACK", format!("rack-{}", index + 1))
        // Ctrl-C at the terminal must reach only the parent, which forwards it once.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
}

/// Lets the kernel send SIGTERM to the new process when the thread that starts it ends, which is
/// the main thread here.
#[allow(unsafe_code)]
fn end_with_parent(command: &mut Command) {
    let parent = std::process::id();
    let request_signal = move || {
        // SAFETY: no memory is passed.
        unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, SIGTERM as libc::c_ulong) };
        // The parent may have been killed before the request.
        if std::os::unix::process::parent_id() == parent {
            Ok(())
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    };
    // SAFETY: between fork and exec, the closure makes two system calls; it neither allocates nor
    // locks.
    unsafe { command.pre_exec(request_signal) };
}

/// The `cores.data` setting of one node. If `cores` is a number, each node gets that many CPUs, and
/// nodes share a CPU only once all are in use. A list of CPUs applies to every node.
fn choose_data_cores(cores: &str, index: u16, cpus: &[usize]) -> String {
    let count = cores.trim().parse().ok().filter(|count| (1..=cpus.len()).contains(count));
    let Some(count) = count else { return cores.to_owned() };
    let first = usize::from(index) * count;
    let mut chosen: Vec<usize> = (first..first + count).map(|n| cpus[n % cpus.len()]).collect();
    chosen.sort_unstable();
    // A single number would be read as a count.
    chosen.iter().map(|cpu| format!("{cpu}-{cpu}")).collect::<Vec<_>>().join(",")
}

fn forward_output(index: u16, stream: impl Read, output_tx: &mpsc::Sender<(u16, NodeOutput)>) {
    for line in BufReader::new(stream).lines() {
        let Ok(line) = line else { break };
        if output_tx.send((index, NodeOutput::Line(line))).is_err() {
            break;
        }
    }
    let _ = output_tx.send((index, NodeOutput::End));
}

#[allow(unsafe_code)]
fn terminate(pid: u32) {
    if let Ok(pid) = libc::pid_t::try_from(pid) {
        // SAFETY: no memory is passed. The parent reaps its children after their streams have
        // ended, so the pid is not reused yet.
        unsafe { libc::kill(pid, SIGTERM) };
    }
}

/// Returns the first failure. A node that SIGTERM ended while it was starting has not failed.
fn wait_for_all(children: Vec<Child>) -> Result<(), DaemonError> {
    let mut result = Ok(());
    for (index, mut child) in children.into_iter().enumerate() {
        let node = index + 1;
        if let Ok(status) = child.wait()
            && !status.success()
            && status.signal() != Some(SIGTERM)
        {
            log_line(format!("node {node} exited: {status}"));
            let code = status.code().and_then(|code| u8::try_from(code).ok());
            result = result.and(Err(DaemonError::NodeFailed { node, code }));
        }
    }
    result
}

fn usage_hint(args: &DevArgs, dir: &Path) -> String {
    let first = loopback(args.port);
    let last = loopback(client_port(args, args.nodes - 1));
    format!(
        "{} nodes serve, data directories under {}; node 1 is at {first}\ntry, in another \
         terminal:\n  coronet --addr {first} put greeting 'hello world'\n  coronet --addr {last} \
         get greeting\n  coronet --addr {first} status",
        args.nodes,
        dir.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::choose_data_cores;

    #[test]
    fn nodes_share_cpus_only_once_all_are_in_use() {
        let cpus = [2, 3, 5];
        let of = |cores, index| choose_data_cores(cores, index, &cpus);
        assert_eq!([of("1", 0), of("1", 1), of("1", 2), of("1", 3)], ["2-2", "3-3", "5-5", "2-2"]);
        assert_eq!([of("2", 0), of("2", 1)], ["2-2,3-3", "2-2,5-5"]);
        // The node itself refuses values that are not valid.
        assert_eq!([of("0-1", 1), of("all", 1), of("9", 1)], ["0-1", "all", "9"]);
        assert_eq!(choose_data_cores("1", 0, &[]), "1");
    }
}
