//! The arguments of `coronet bench`.

use std::path::PathBuf;

use coronet_net::Quorum;

use super::driver::Quorums;
use super::hosts::HostArgs;
use super::keys::Distribution;
use super::workload::parse_lifetime_millis;
use crate::common::args::{
    DurabilityArg, parse_latency_micros, parse_location, parse_period, parse_quorum, parse_seconds,
    parse_size,
};

pub(super) const DEFAULT_PREFIX: &str = "bench:";
/// Options that the drivers of memcached, etcd and Cassandra have no equivalent for.
const REPLICATION_OPTIONS: [&str; 4] = ["durability", "r", "w", "strict"];

#[derive(Debug, clap::Args)]
pub struct BenchArgs {
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
    #[command(flatten)]
    pub run: RunArgs,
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
    #[arg(long, default_value = DEFAULT_PREFIX)]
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
    /// Replace values that the keys have from other clients.
    #[arg(long)]
    pub yes: bool,
    /// With `worker`: ssh has started this process, and the login arrives on standard input.
    #[arg(long, hide = true)]
    pub remote: bool,
    #[command(flatten)]
    pub hosts: HostArgs,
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
