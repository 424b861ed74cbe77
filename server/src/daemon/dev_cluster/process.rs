//! The process of one node of a development cluster.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use signal_hook::consts::SIGTERM;

use crate::config::CREATE_VARIABLE;
use crate::daemon::DevArgs;
use crate::rt::executor::available_cpus;

/// Distance between the client ports of consecutive nodes.
const PORT_STRIDE: u16 = 10;

pub(super) fn compute_client_port(args: &DevArgs, index: u16) -> u16 {
    args.port.saturating_add(index * PORT_STRIDE)
}

pub(in crate::daemon) fn format_loopback(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

pub(super) fn node_dir(dir: &Path, index: u16) -> PathBuf {
    dir.join(format!("node-{}", index + 1))
}

/// A node beyond the initial ones joins through the node with the index `contact`.
pub(super) fn spawn_node(
    args: &DevArgs,
    dir: &Path,
    index: u16,
    contact: u16,
) -> std::io::Result<Child> {
    let port = compute_client_port(args, index);
    let peers: Vec<String> = (0..args.nodes)
        .map(|other| format_loopback(compute_client_port(args, other) + 1))
        .collect();
    let mut command = Command::new(std::env::current_exe()?);
    end_with_parent(&mut command);
    match index < args.nodes {
        true => command.env("CORONET_CLUSTER_INITIAL_NODES", peers.join(",")),
        false => command.args(["--join", &format_loopback(compute_client_port(args, contact))]),
    };
    if let Some(first) = args.resp {
        command.args(["--resp", &first.saturating_add(index * PORT_STRIDE).to_string()]);
    }
    command
        .arg("--data-dir")
        .arg(node_dir(dir, index))
        .args(["--listen", &format_loopback(port)])
        .args(["--cores", &choose_data_cores(&args.cores, index, &available_cpus())])
        .env("CORONET_LISTEN_PEERS", format_loopback(port + 1))
        .env("CORONET_LISTEN_HTTP", format_loopback(port + 2))
        .env(CREATE_VARIABLE, "true")
        .env("CORONET_WRITE_ALLOW_VOLATILE_DISK", "true")
        .env("CORONET_CLUSTER_REPLICAS", args.replicas.to_string())
        .env("CORONET_CLUSTER_RACK", format!("rack-{}", index + 1))
        // Ctrl-C at the terminal must reach only the parent, which forwards it once.
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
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

/// Sends SIGTERM to a child that is not reaped yet, so that its pid is still its own.
#[allow(unsafe_code)]
pub(super) fn terminate_node(child: &Child) {
    if let Ok(pid) = libc::pid_t::try_from(child.id()) {
        // SAFETY: no memory is passed.
        unsafe { libc::kill(pid, SIGTERM) };
    }
}

#[cfg(test)]
mod tests {
    use super::choose_data_cores;

    #[test]
    fn nodes_share_cpus_only_once_all_are_in_use() {
        let cpus = [2, 3, 5];
        let choose = |cores, index| choose_data_cores(cores, index, &cpus);
        assert_eq!(
            [choose("1", 0), choose("1", 1), choose("1", 2), choose("1", 3)],
            ["2-2", "3-3", "5-5", "2-2"]
        );
        assert_eq!([choose("2", 0), choose("2", 1)], ["2-2,3-3", "2-2,5-5"]);
        // The node itself refuses values that are not valid.
        assert_eq!([choose("0-1", 1), choose("all", 1), choose("9", 1)], ["0-1", "all", "9"]);
        assert_eq!(choose_data_cores("1", 0, &[]), "1");
    }
}
