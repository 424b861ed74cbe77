//! The arguments of `coronet bench`, and the job and plan that they describe.

use std::path::PathBuf;
use std::time::Duration;

use coronet_net::Quorum;

use super::cassandra;
use super::coronet::RequestSettings;
use super::driver::Quorums;
use super::generator::Setup;
use super::hosts::HostArgs;
use super::keys::Distribution;
use super::memcached;
use super::phase::{Part, Plan};
use super::worker::{Job, Protocol};
use super::workload::{Mix, ValueKind, Workload, parse_lifetime_millis};
use crate::common::args::{
    DurabilityArg, parse_latency_micros, parse_location, parse_period, parse_quorum, parse_seconds,
    parse_size,
};
use crate::common::exit::CliError;
use crate::common::login::Login;

/// A measurement that would exceed 3600 intervals gets longer ones.
const MAX_INTERVALS: f64 = 3600.0;
/// Options that the drivers of memcached, etcd and Cassandra have no equivalent for.
const REPLICATION_OPTIONS: [&str; 4] = ["durability", "r", "w", "strict"];
const NO_SCANS: &str = "only Coronet is measured with scans: use a workload without scans";

#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    #[command(flatten)]
    pub run: RunArgs,
}

impl BenchArgs {
    /// Whether it sends requests to a keyspace of Coronet.
    pub fn has_keyspace(&self) -> bool {
        self.command.is_none() && matches!(self.run.select_target("", "").1, Protocol::Coronet(_))
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum BenchCommand {
    /// Decide whether B differs from A by more than noise. Exits with code 8 if B is worse.
    Compare(CompareArgs),
    /// Write the HTML page of saved runs to standard output.
    Page {
        /// Output of `coronet bench --json`.
        runs: PathBuf,
    },
    #[command(hide = true)]
    Worker,
}

#[derive(Debug, clap::Args)]
pub struct CompareArgs {
    /// Output of `coronet bench --json` for the baseline; one or more runs.
    pub a: PathBuf,
    /// Output of `coronet bench --json` for the candidate.
    pub b: PathBuf,
    /// Ignore changes below this percentage. Defaults to 3, or to 10 if a side has fewer than three
    /// runs.
    #[arg(long, value_name = "PERCENT", value_parser = parse_not_negative)]
    pub threshold: Option<f64>,
    /// Also write the comparison as an HTML page.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, clap::Args)]
pub struct RunArgs {
    /// Measure the RESP server (Redis) at this address instead.
    #[arg(long, value_name = "HOST:PORT", group = "other_server")]
    pub resp: Option<String>,
    /// Let writes over RESP wait for this many replicas, with one WAIT per batch.
    #[arg(long, value_name = "REPLICAS", value_parser = clap::value_parser!(u16).range(1..))]
    #[arg(requires = "resp", conflicts_with_all = ["memcached", "etcd", "cassandra", "raw"])]
    pub wait: Option<u16>,
    /// Measure the memcached (1.6.10 or later) at this address instead.
    #[arg(long, value_name = "HOST:PORT", group = "other_server")]
    #[arg(conflicts_with_all = REPLICATION_OPTIONS)]
    pub memcached: Option<String>,
    /// Measure the etcd members at these addresses instead, over gRPC without TLS.
    #[arg(long, value_name = "HOST:PORT,..", group = "other_server")]
    #[arg(conflicts_with_all = REPLICATION_OPTIONS)]
    pub etcd: Option<String>,
    /// Measure a server of fixed-size frames at this address instead; reads only.
    #[arg(long, value_name = "HOST:PORT", group = "other_server")]
    #[arg(conflicts_with_all = ["load", "load_only"])]
    pub raw: Option<String>,
    /// Set the request size for --raw, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 68, requires = "raw")]
    pub raw_request: u32,
    /// Set the reply size for --raw, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1126, requires = "raw")]
    pub raw_reply: u32,
    /// Open this many connections, spread evenly over the data cores of all nodes.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub connections: u32,
    /// Allow this many requests in flight on each connection.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub depth: u32,
    /// Start this many generator processes; they share connections, rate and requests.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub processes: u32,
    /// Run sessions, rate-limits, carts, events, a YCSB workload (a to f), or a file in TOML or
    /// YCSB's format. The next eight options override it.
    #[arg(long, value_name = "NAME|FILE", value_parser = parse_location)]
    pub workload: Option<String>,
    /// Use this many keys [default: 100000].
    #[arg(long)]
    pub keys: Option<u64>,
    /// Set the value size, as in 100 or 4KiB. Values identify their key [default: 1024].
    #[arg(long, value_parser = parse_size::<u32>)]
    pub value_size: Option<u32>,
    /// Make this percentage of each value compressible [default: 0].
    #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(..=100))]
    pub compressible: Option<u8>,
    /// Let each value expire this long after its write, as in 90s or 7d.
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime_millis)]
    pub lifetime: Option<u64>,
    /// Set the key size in bytes [default: 24].
    #[arg(long)]
    pub key_size: Option<u32>,
    /// Set the percentage of reads; the rest are updates, or inserts with the latest distribution
    /// [default: 90].
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub read_percent: Option<u32>,
    /// Draw keys from this distribution [default: uniform].
    #[arg(long, value_enum)]
    pub distribution: Option<Distribution>,
    /// Set the exponent of the zipfian and latest distributions [default: 0.99].
    #[arg(long)]
    pub zipf: Option<f64>,
    /// Start every key with this prefix.
    #[arg(long, default_value = "bench:")]
    pub prefix: String,
    /// Measure for this many seconds. Defaults to 10 without --requests, 3 with --p99.
    #[arg(long, value_parser = parse_period)]
    pub seconds: Option<f64>,
    /// Stop after this many requests.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub requests: Option<u64>,
    /// Warm up for this many seconds before each measurement.
    #[arg(long, default_value_t = 0.0, value_parser = |text: &str| parse_seconds(text, 0.0))]
    pub warmup: f64,
    /// Send this many requests per second at fixed times (open loop).
    #[arg(long, value_parser = parse_positive)]
    pub rate: Option<f64>,
    /// Search for the highest rate at which every operation meets this p99, as in 2ms or 500us.
    #[arg(long, value_name = "TIME", value_parser = parse_latency_micros, conflicts_with_all = ["rate", "requests"])]
    pub p99: Option<f64>,
    /// Repeat the measurement, so that `compare` can estimate its noise.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Set the resolution of the time series, in seconds; at least 0.1.
    #[arg(long, default_value_t = 1.0, value_parser = parse_period)]
    pub interval: f64,
    /// Fail the requests of a connection and reconnect if a reply takes longer, in seconds.
    #[arg(long, default_value_t = 15.0, value_parser = parse_period)]
    pub timeout: f64,
    /// Let the server fail requests that it cannot complete within this time, as in 200ms.
    #[arg(long, value_name = "TIME", value_parser = parse_deadline)]
    #[arg(conflicts_with = "other_server")]
    pub deadline: Option<u32>,
    /// Store every key once before the measurement.
    #[arg(long)]
    pub load: bool,
    /// Store every key once, without a measurement.
    #[arg(long, conflicts_with_all = ["load", "seconds", "requests", "rate", "p99", "rounds", "quorums"])]
    pub load_only: bool,
    /// Choose when replicas acknowledge a write.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    pub durability: DurabilityArg,
    /// Set how many replicas must respond to a read: a number, quorum or all (0: default of the
    /// keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub r: Quorum,
    /// Set how many replicas must store a write: a number, quorum or all (0: default of the
    /// keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub w: Quorum,
    /// Measure each of these pairs of R and W in turn, as in 1/1,2/2,1/all.
    #[arg(long, value_name = "R/W,..", value_delimiter = ',', value_parser = parse_quorums)]
    #[arg(conflicts_with_all = ["r", "w", "other_server"])]
    pub quorums: Vec<Quorums>,
    /// Count only replicas of the key toward the quorum.
    #[arg(long)]
    pub strict: bool,
    /// Verify the content of every value, not only its length.
    #[arg(long)]
    pub check: bool,
    /// Pin the generator processes to these CPUs.
    #[arg(long, value_name = "CPU,..", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(..1024))]
    pub pin: Vec<u16>,
    /// Report the CPU time of these server processes, and their writes to the disk.
    #[arg(long, value_name = "PID,..", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
    /// Seed the random keys with this number.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Suppress the progress line of every interval.
    #[arg(long)]
    pub quiet: bool,
    /// Also write the report as an HTML page.
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
    /// Print the report as JSON, one line per measurement.
    #[arg(long)]
    pub json: bool,
    /// Store every key, and overwrite the keys until the write amplification has settled. Exits
    /// with code 8 if it does not.
    #[arg(long, conflicts_with_all = ["load_only", "raw"])]
    pub steady: bool,
    /// Wait at most this long for the write amplification to settle.
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_period)]
    #[arg(requires = "steady")]
    pub settle_limit: f64,
    /// Make each write conditional: it fails if its key has no value. Store the keys first, as with
    /// --load.
    #[arg(long, conflicts_with_all = ["load_only", "w", "quorums", "durability"])]
    pub if_present: bool,
    /// Measure the Cassandra nodes at these addresses instead, at QUORUM; up to three nodes.
    #[arg(long, value_name = "HOST:PORT,..", group = "other_server")]
    #[arg(conflicts_with_all = REPLICATION_OPTIONS)]
    pub cassandra: Option<String>,
    /// With `worker`: ssh has started this process, and the login arrives on standard input.
    #[arg(long, hide = true)]
    pub remote: bool,
    #[command(flatten)]
    pub hosts: HostArgs,
}

impl RunArgs {
    /// Only Coronet servers use `addr` and `keyspace`.
    pub fn build_job(&self, addr: &str, keyspace: &str) -> Result<Job, CliError> {
        let workload = self.resolve_workload()?;
        let (addr, protocol) = self.select_target(addr, keyspace);
        self.check_support(&protocol, &workload).map_err(CliError::usage)?;
        self.hosts.check_target(addr)?;
        let processes = u64::from(self.processes) * self.hosts.hosts.len().max(1) as u64;
        if u64::from(self.connections) < processes {
            return Err(CliError::usage(format!(
                "--connections is {}, but each process needs a connection: use at least {processes}",
                self.connections
            )));
        }
        let setup = Setup {
            part: Part { index: 0, count: processes },
            connections: self.connections as usize,
            depth: self.depth as usize,
            workload,
            prefix: self.prefix.clone(),
            seed: self.seed,
            checks_content: self.check,
            if_present: self.if_present,
            timeout: Duration::from_secs_f64(self.timeout),
        };
        Ok(Job { addr: addr.to_owned(), protocol, setup, cpu: None })
    }

    fn select_target<'a>(&'a self, addr: &'a str, keyspace: &str) -> (&'a str, Protocol) {
        if let Some(resp) = &self.resp {
            (resp, self.wait.map_or(Protocol::Resp, |replicas| Protocol::RespWait { replicas }))
        } else if let Some(memcached) = &self.memcached {
            (memcached, Protocol::Memcached)
        } else if let Some(etcd) = &self.etcd {
            (etcd, Protocol::Etcd)
        } else if let Some(cassandra) = &self.cassandra {
            (cassandra, Protocol::Cassandra)
        } else if let Some(raw) = &self.raw {
            let request_bytes = self.raw_request as usize;
            (raw, Protocol::Raw { request_bytes, reply_bytes: self.raw_reply as usize })
        } else {
            let settings = RequestSettings {
                durability: self.durability,
                is_strict: self.strict,
                deadline_us: self.deadline.unwrap_or(0),
                keyspace: keyspace.to_owned(),
            };
            (addr, Protocol::Coronet(settings))
        }
    }

    /// Refuses a run that the driver of `protocol` cannot perform.
    fn check_support(&self, protocol: &Protocol, workload: &Workload) -> Result<(), String> {
        let mix = &workload.mix;
        if self.if_present
            && !matches!(protocol, Protocol::Coronet(_) | Protocol::Etcd | Protocol::Cassandra)
        {
            let text = "--if-present works with Coronet's own protocol, --etcd and --cassandra: \
                        omit it for this server";
            return Err(text.into());
        }
        if self.if_present
            && (mix.insert + mix.delete + mix.extend + mix.conditional > 0
                || mix.update + mix.read_modify_write == 0)
        {
            let text = "--if-present needs writes of stored keys: use a workload with updates, and \
                        without inserts and deletes";
            return Err(text.into());
        }
        let is_plain = workload.lifetime.is_none()
            && mix.value_kind() == ValueKind::Bytes
            && mix.conditional == 0;
        if !is_plain && !matches!(protocol, Protocol::Coronet(_) | Protocol::Resp) {
            let text = "lifetimes, increments, fields and conditional writes of a workload need Coronet, \
                        or --resp without --wait: use another workload for this server";
            return Err(text.into());
        }
        let login = Login::current();
        let has_login = login.tls.is_some() || login.credentials.is_some();
        match protocol {
            Protocol::Coronet(_) | Protocol::Raw { .. } => Ok(()),
            _ if mix.scan > 0 => Err(NO_SCANS.into()),
            Protocol::Memcached | Protocol::Etcd if has_login => {
                Err("--memcached and --etcd support neither TLS nor users: omit --ca and --user"
                    .into())
            }
            Protocol::Cassandra if has_login => {
                Err("--cassandra supports neither TLS nor users: omit --ca and --user".into())
            }
            Protocol::Cassandra => cassandra::check_depth(self.depth),
            Protocol::Memcached => memcached::check_keys(&self.prefix, workload.key_size as usize),
            Protocol::Resp | Protocol::RespWait { .. } | Protocol::Etcd => Ok(()),
        }
    }

    fn resolve_workload(&self) -> Result<Workload, CliError> {
        let named =
            self.workload.as_deref().map(Workload::load).transpose().map_err(CliError::usage)?;
        let base = named.unwrap_or_default();
        let distribution = self.distribution.unwrap_or(base.distribution);
        let none = Mix::default();
        let mix = match self.read_percent.or(self.workload.is_none().then_some(base.mix.read)) {
            _ if self.raw.is_some() => Mix { read: 100, ..none },
            None if base.mix.value_kind() != ValueKind::Bytes => base.mix,
            _ if self.load_only => Mix { insert: 100, ..none },
            Some(read) if distribution == Distribution::Latest => {
                Mix { read, insert: 100 - read, ..none }
            }
            Some(read) => Mix { read, update: 100 - read, ..none },
            None => base.mix,
        };
        let workload = Workload {
            keys: self.keys.unwrap_or(base.keys),
            key_size: self.key_size.unwrap_or(base.key_size),
            value_size: self.value_size.unwrap_or(base.value_size),
            value_sizes: if self.value_size.is_some() {
                Default::default()
            } else {
                base.value_sizes
            },
            compressible: self.compressible.or(base.compressible),
            lifetime: self.lifetime.or(base.lifetime),
            zipf: self.zipf.unwrap_or(base.zipf),
            distribution,
            mix,
            ..base
        };
        workload.validate().map_err(CliError::usage)?;
        Ok(workload)
    }

    pub fn plan_fill(&self) -> Plan {
        Plan {
            is_fill: true,
            quorums: Quorums { r: self.r.0, w: self.w.0 },
            interval: Duration::from_secs_f64(self.interval.max(0.1)),
            ..Plan::default()
        }
    }

    pub(super) fn has_limit(&self) -> bool {
        self.seconds.is_some() || self.requests.is_some() || self.p99.is_some()
    }

    /// The measurements in order. The pairs of R and W take turns, so that drift affects all.
    pub fn plan_measurements(&self) -> Vec<Plan> {
        let fill = self.plan_fill();
        if self.load_only {
            return vec![fill];
        }
        let default_seconds = if self.p99.is_some() { 3.0 } else { 10.0 };
        let seconds = self.seconds.or(self.requests.is_none().then_some(default_seconds));
        let time = seconds.map(Duration::from_secs_f64);
        let plan = |&quorums| Plan {
            is_fill: false,
            only_overwrites: false,
            rate: self.rate,
            time,
            requests: self.requests,
            quorums,
            interval: fill.interval.max(time.unwrap_or_default().div_f64(MAX_INTERVALS)),
        };
        let pairs = if self.quorums.is_empty() { &[fill.quorums][..] } else { &self.quorums };
        pairs.repeat(self.rounds as usize).iter().map(plan).collect()
    }
}

/// The maximum is 1e9, because that many seconds still fit into a u64 of nanoseconds.
fn parse_at_least(text: &str, min: f64) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| (min..=1e9).contains(number));
    number.ok_or_else(|| format!("use a number from {min} to 1e9"))
}

fn parse_positive(text: &str) -> Result<f64, String> {
    parse_at_least(text, 0.001)
}

fn parse_not_negative(text: &str) -> Result<f64, String> {
    parse_at_least(text, 0.0)
}

fn parse_deadline(text: &str) -> Result<u32, String> {
    let micros = parse_latency_micros(text)?;
    let is_valid = (1.0..=3600e6).contains(&micros);
    is_valid.then_some(micros as u32).ok_or_else(|| "use a time from 1us to 3600s".to_owned())
}

fn parse_quorums(text: &str) -> Result<Quorums, String> {
    let (r, w) = text.split_once('/').ok_or("use R/W, as in 1/all")?;
    Ok(Quorums { r: parse_quorum(r)?.0, w: parse_quorum(w)?.0 })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        run: RunArgs,
    }

    fn build_job(options: &str) -> Option<Job> {
        let command = Command::try_parse_from(format!("bench {options}").split(' ')).ok()?;
        command.run.build_job("node:1", "default").ok()
    }

    fn select_protocol(options: &str) -> Option<Protocol> {
        Some(build_job(options)?.protocol)
    }

    #[test]
    fn option_of_a_server_selects_its_protocol() {
        assert!(matches!(select_protocol("--etcd a:1,b:1"), Some(Protocol::Etcd)));
        let job = build_job("--cassandra a:1,b:1").unwrap();
        assert!(matches!(job.protocol, Protocol::Cassandra) && job.addr == "a:1,b:1");
        assert!(matches!(select_protocol("--memcached a:1"), Some(Protocol::Memcached)));
        assert!(matches!(select_protocol("--resp a:1"), Some(Protocol::Resp)));
        let waiting = select_protocol("--resp a:1 --wait 2");
        assert!(matches!(waiting, Some(Protocol::RespWait { replicas: 2 })));
    }

    #[test]
    fn servers_with_conditional_writes_accept_if_present() {
        for server in ["--strict", "--etcd a:1", "--cassandra a:1"] {
            assert!(build_job(&format!("{server} --if-present")).unwrap().setup.if_present);
        }
    }

    #[test]
    fn option_without_meaning_for_the_server_is_refused() {
        for options in [
            "--wait 1",
            "--settle-limit 5m",
            "--steady --load-only",
            "--resp a:1 --wait 0",
            "--resp a:1 --raw b:1",
            "--resp a:1 --quorums 1/1",
            "--resp a:1 --workload e",
            "--resp a:1 --if-present",
            "--resp a:1 --wait 1 --if-present",
            "--raw a:1 --if-present",
            "--memcached a:1 --if-present",
            "--cassandra a:1 --if-present --workload d",
            "--cassandra a:1 --wait 1",
            "--cassandra a:1 --etcd b:1",
            "--cassandra a:1 --r 1",
            "--cassandra a:1 --durability durable",
            "--cassandra a:1 --quorums 1/1",
            "--cassandra a:1 --workload e",
            "--cassandra a:1 --depth 32769",
            "--etcd a:1 --wait 1",
            "--etcd a:1 --lifetime 1m",
            "--resp a:1 --wait 1 --workload carts",
            "--etcd a:1 --memcached b:1",
            "--etcd a:1 --w 2",
            "--etcd a:1 --deadline 1s",
            "--etcd a:1 --workload e",
            "--memcached a:1 --durability durable",
            "--memcached a:1 --key-size 251",
            "--memcached a:1 --workload e",
        ] {
            assert!(select_protocol(options).is_none(), "{options}");
        }
    }
}
