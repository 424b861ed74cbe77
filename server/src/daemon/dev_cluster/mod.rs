//! `coronetd dev --nodes N`: a cluster on this machine, one process per node.
//!
//! The parent starts the nodes, prints their log with a prefix, forwards SIGTERM and SIGINT, runs
//! the commands of `coronet dev` ([`control`]), and ends when no node runs. It announces the
//! cluster once each node has reached all others; if a node ends before that, the parent stops the
//! rest. The kernel stops the nodes if the parent is killed.
//!
//! Threads only turn logs, signals and commands into events. The main thread owns the processes.

mod control;
mod process;

pub use control::{DevCommand, DevCommandError};
pub(super) use process::format_loopback;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, ChildStderr};
use std::sync::mpsc::{self, Sender};
use std::thread;

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::{DaemonError, DevArgs, print_usage_hint};
use crate::inspect::FileKind;
use crate::node::ALL_REACHED;
use crate::rt::log_line;
use control::send_reply;
use process::{compute_client_port, node_dir, spawn_node, terminate_node};

/// Includes the nodes from `coronet dev add`.
const MAX_NODES: u16 = 16;

/// Nodes are identified by their index, which is their number minus 1.
enum Event {
    Logged(u16, String),
    Ended(u16),
    Signal(i32),
    Command(DevCommand, UnixStream),
}

struct RunningNode {
    child: Child,
    /// The node was killed on request, or has left the cluster.
    is_end_expected: bool,
    /// The `coronet dev` that waits for the node's start or end.
    caller: Option<UnixStream>,
}

struct DevCluster<'a> {
    args: &'a DevArgs,
    dir: &'a Path,
    events: Sender<Event>,
    /// Includes stopped nodes.
    node_count: u16,
    running: BTreeMap<u16, RunningNode>,
    /// Nodes that the announcement of the cluster waits for.
    starting: BTreeSet<u16>,
    is_stopping: bool,
    /// Oldest first; the failure of a node is removed when it serves again.
    failures: Vec<DaemonError>,
}

/// Runs the nodes until all have ended. Each has a data directory under `dir`.
pub(super) fn run_cluster(args: &DevArgs, dir: &Path) -> Result<(), DaemonError> {
    let (events, received) = mpsc::channel();
    let mut signals = Signals::new([SIGTERM, SIGINT, SIGHUP]).map_err(DaemonError::Signals)?;
    let sender = events.clone();
    thread::spawn(move || {
        signals.forever().try_for_each(|signal| sender.send(Event::Signal(signal)))
    });
    let sender = events.clone();
    match control::bind_socket(args.port) {
        Ok(listener) => drop(thread::spawn(move || forward_commands(&listener, &sender))),
        Err(error) => log_line(format!(
            "coronetd: `coronet dev` cannot reach this cluster: {error}; the nodes \
             start without it; to use it, choose another --port"
        )),
    }
    // An earlier run may have added nodes.
    let node_count =
        (args.nodes..MAX_NODES).find(|index| !has_cluster_view(dir, *index)).unwrap_or(MAX_NODES);
    let mut cluster = DevCluster {
        args,
        dir,
        events,
        node_count,
        running: BTreeMap::new(),
        starting: (0..node_count).collect(),
        is_stopping: false,
        failures: Vec::new(),
    };
    if let Err(error) = (0..node_count).try_for_each(|index| cluster.start_node(index)) {
        cluster.failures.push(error);
        cluster.stop_nodes();
    }
    while !cluster.running.is_empty()
        && let Ok(event) = received.recv()
    {
        cluster.handle_event(event);
    }
    cluster.failures.into_iter().next().map_or(Ok(()), Err)
}

impl DevCluster<'_> {
    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Logged(index, line) => self.on_logged(index, &line),
            Event::Ended(index) => self.on_ended(index),
            Event::Signal(SIGHUP) => {
                log_line("coronetd: ignored SIGHUP; to stop the nodes, send SIGTERM")
            }
            Event::Signal(_) => self.stop_nodes(),
            Event::Command(command, caller) => match self.run_command(command) {
                Ok(index) => {
                    self.running.entry(index).and_modify(|node| node.caller = Some(caller));
                }
                Err(text) => send_reply(caller, Err(text)),
            },
        }
    }

    fn start_node(&mut self, index: u16) -> Result<(), DaemonError> {
        let contact = self.running.keys().next_back().copied().unwrap_or(0);
        let mut child = spawn_node(self.args, self.dir, index, contact)
            .map_err(|cause| DaemonError::Node { node: index + 1, cause })?;
        if let Some(log) = child.stderr.take() {
            let events = self.events.clone();
            thread::spawn(move || forward_log(index, log, &events));
        }
        self.running.insert(index, RunningNode { child, is_end_expected: false, caller: None });
        Ok(())
    }

    /// A second call ends the nodes without finishing requests.
    fn stop_nodes(&mut self) {
        self.is_stopping = true;
        self.running.values().for_each(|node| terminate_node(&node.child));
    }

    /// Returns the node whose start or end completes the command.
    fn run_command(&mut self, command: DevCommand) -> Result<u16, String> {
        if self.is_stopping || !self.starting.is_empty() {
            return Err(
                "the cluster is starting or stopping: retry once coronetd reports that it serves"
                    .to_owned(),
            );
        }
        let count = self.node_count;
        let number = match command {
            DevCommand::Add if count < MAX_NODES => count + 1,
            DevCommand::Add => {
                return Err(format!(
                    "there are {MAX_NODES} nodes, which is the limit: restart one with \
                     `coronet dev start`"
                ));
            }
            DevCommand::Kill { node } | DevCommand::Start { node }
                if (1..=count).contains(&node) =>
            {
                node
            }
            DevCommand::Kill { node } | DevCommand::Start { node } => {
                return Err(format!("there is no node {node}: use 1 to {count}"));
            }
        };
        let index = number - 1;
        match (command, self.running.get_mut(&index)) {
            (DevCommand::Kill { .. }, Some(node)) => {
                node.is_end_expected = true;
                node.child.kill().map_err(|error| {
                    format!("cannot kill node {number}: {error}; use `kill -9`")
                })?;
            }
            (DevCommand::Kill { .. }, None) => {
                return Err(format!(
                    "node {number} is down: `coronet dev start {number}` starts it"
                ));
            }
            (_, Some(_)) => return Err(format!("node {number} is already running: kill it first")),
            (_, None) => self.start_node(index).map_err(|error| error.to_string())?,
        }
        self.node_count = count.max(number);
        Ok(index)
    }

    fn on_logged(&mut self, index: u16, line: &str) {
        log_line(format!("node {} | {line}", index + 1));
        let Some(node) = self.running.get_mut(&index) else { return };
        if line.contains(" ready: ")
            && let Some(caller) = node.caller.take()
        {
            let number = usize::from(index) + 1;
            self.failures.retain(
                |error| !matches!(error, DaemonError::NodeFailed { node, .. } if *node == number),
            );
            send_reply(caller, Ok(format_loopback(compute_client_port(self.args, index))));
        }
        let has_left = line.contains(&DaemonError::Removed.to_string());
        node.is_end_expected |= has_left;
        if (has_left || line.contains(ALL_REACHED))
            && self.starting.remove(&index)
            && self.starting.is_empty()
        {
            print_usage_hint(&self.format_usage_hint());
        }
    }

    fn on_ended(&mut self, index: u16) {
        let Some(mut ended) = self.running.remove(&index) else { return };
        if self.starting.contains(&index) && !self.is_stopping {
            self.stop_nodes();
        }
        let Ok(status) = ended.child.wait() else { return };
        let node = usize::from(index) + 1;
        let code = status.code().and_then(|code| u8::try_from(code).ok());
        // A node that SIGTERM ended while it was starting has not failed.
        if !status.success() && status.signal() != Some(SIGTERM) && !ended.is_end_expected {
            log_line(format!(
                "node {node} exited: {status}; it stays down; its last lines above \
                 give the cause"
            ));
            self.failures.push(DaemonError::NodeFailed { node, code });
        }
        if let Some(caller) = ended.caller {
            let result = match ended.is_end_expected && code.is_none() {
                true => Ok(format_loopback(compute_client_port(self.args, index))),
                false => Err(format!("node {node} has exited: see the output of coronetd")),
            };
            send_reply(caller, result);
        }
    }

    fn format_usage_hint(&self) -> String {
        let first = format_loopback(self.args.port);
        let last = format_loopback(compute_client_port(self.args, self.node_count - 1));
        format!(
            "{} nodes serve, data directories under {}; node 1 is at {first}\ntry, in another \
             terminal:\n  coronet --addr {first} put greeting 'hello world'\n  coronet --addr {last} \
             get greeting\n  coronet --addr {first} status\n  coronet --addr {first} dev add\n  \
             coronet --addr {first} dev kill 2\nconnect to {first}, or try: curl \
             http://{}/status",
            self.running.len(),
            self.dir.display(),
            format_loopback(self.args.port + 2),
        )
    }
}

fn has_cluster_view(dir: &Path, index: u16) -> bool {
    node_dir(dir, index).join(FileKind::ClusterView.name()).exists()
}

fn forward_commands(listener: &UnixListener, events: &Sender<Event>) {
    for caller in listener.incoming().map_while(Result::ok) {
        if let Some(command) = DevCommand::receive(&caller) {
            // The receiver lives until the process ends.
            let _ = events.send(Event::Command(command, caller));
        }
    }
}

fn forward_log(index: u16, log: ChildStderr, events: &Sender<Event>) {
    let lines = BufReader::new(log).split(b'\n').map_while(Result::ok);
    let logged =
        lines.map(|line| Event::Logged(index, String::from_utf8_lossy(&line).into_owned()));
    // The receiver lives while a node runs.
    let _ = logged.chain([Event::Ended(index)]).try_for_each(|event| events.send(event));
}
