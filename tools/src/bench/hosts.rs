//! The other machines of a run: how ssh reaches them, and what each has contributed.

use std::net::IpAddr;
use std::process::Command;

use serde::{Deserialize, Serialize};

use super::histogram::format_micros;
use super::report::Report;
use crate::common::exit::CliError;
use crate::common::html::Table;
use crate::common::quote_word;

/// A host with less than this share of the requests of the best one has lagged.
const MIN_SHARE_OF_BEST: f64 = 0.67;
/// Delay of a start, as a share of the measurement.
const MAX_START_DELAY_SHARE: f64 = 0.05;

#[derive(Clone, Debug, Default, clap::Args)]
pub struct HostArgs {
    /// Run the generators on these machines by ssh, --processes on each.
    #[arg(long, value_name = "[USER@]HOST,..", value_delimiter = ',', value_parser = parse_host)]
    pub hosts: Vec<String>,
    /// Reach the hosts with this command, as in "ssh -p 2222" [default: ssh].
    #[arg(long, value_name = "COMMAND", value_parser = parse_ssh, requires = "hosts")]
    ssh: Option<(String, Vec<String>)>,
    /// Start this program on the hosts [default: coronet].
    #[arg(long, value_name = "PATH", requires = "hosts")]
    remote_program: Option<String>,
}

impl HostArgs {
    pub(super) fn build_command(&self, host: &str) -> Command {
        let (ssh, options) = self.ssh.clone().unwrap_or(("ssh".to_owned(), Vec::new()));
        let program = self.remote_program.as_deref().unwrap_or("coronet");
        let program = match program.strip_prefix("~/") {
            Some(in_home) => format!("~/{}", quote_word(in_home)),
            None => quote_word(program),
        };
        let mut command = Command::new(ssh);
        // ssh runs outside the terminal's process group, where a prompt would stop it.
        command.args(options).args(["-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=10"]);
        command.args(["--", host, &format!("exec {program} bench --remote worker")]);
        command
    }

    /// Each host would take a loopback address for its own.
    pub fn check_target(&self, addresses: &str) -> Result<(), CliError> {
        let is_local = |addr: &&str| is_loopback(addr.rsplit_once(':').map_or(addr, |it| it.0));
        let is_remote = |host: &&String| !is_loopback(host.rsplit('@').next().unwrap_or(host));
        match (addresses.split(',').find(is_local), self.hosts.iter().find(is_remote)) {
            (Some(addr), Some(host)) => Err(CliError::usage(format!(
                "{host} cannot reach the loopback address {addr}: name the server by its address \
                 in the network"
            ))),
            _ => Ok(()),
        }
    }
}

fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = text.trim();
    let is_valid =
        !host.is_empty() && !host.starts_with('-') && !host.contains(char::is_whitespace);
    is_valid.then(|| host.to_owned()).ok_or("use names as for ssh, separated by commas")
}

fn parse_ssh(text: &str) -> Result<(String, Vec<String>), &'static str> {
    let mut words = shlex::split(text).ok_or("close its quotes")?.into_iter();
    Ok((words.next().ok_or("name a program, such as ssh")?, words.collect()))
}

/// The part of one host in a measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostWork {
    pub host: String,
    pub machine: String,
    pub successes: u64,
    pub failed: u64,
    /// Of the slowest operation.
    pub p99_us: Option<f64>,
    /// Of the busiest process; 100 is a fully used core.
    pub cpu_percent: f64,
    /// From the order to start until the last process has confirmed it: a bound that needs no
    /// common clock.
    pub start_delay_us: f64,
    /// Time in which one of its processes had no success, and other processes had many.
    pub silent_seconds: f64,
}

pub(super) fn build_table(hosts: &[HostWork]) -> Table {
    let header = ["host", "succeeded", "failed", "p99", "busiest process", "started within"];
    let mut table = Table::new(&header);
    for work in hosts {
        table.add_row([
            work.host.clone(),
            work.successes.to_string(),
            work.failed.to_string(),
            work.p99_us.map_or("-".to_owned(), format_micros),
            format!("{:.0} % CPU", work.cpu_percent),
            format_micros(work.start_delay_us),
        ]);
    }
    table
}

/// Names the hosts whose shortfall the sums would hide.
pub(super) fn collect_warnings(hosts: &[HostWork], report: &Report) -> Vec<String> {
    let best = hosts.iter().map(|work| work.successes).max().unwrap_or(0);
    let find_fault = |work: &HostWork| {
        let fault = if work.silent_seconds > 0.0 {
            format!("completed no request for {:.1} s", work.silent_seconds)
        } else if (work.successes as f64) < best as f64 * MIN_SHARE_OF_BEST {
            format!("completed {} requests, another host {best}", work.successes)
        } else if work.start_delay_us / 1e6 > report.seconds * MAX_START_DELAY_SHARE {
            format!("started up to {} late", format_micros(work.start_delay_us))
        } else {
            return None;
        };
        Some(format!("the generator on {} {fault}: check its load and network", work.host))
    };
    hosts.iter().filter_map(find_fault).collect()
}
