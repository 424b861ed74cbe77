//! The arguments of `coronet lab`.

use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand, value_parser};
use coronet_text::{format_size_setting, parse_size};

use super::grid::MIN_MEMTABLE_BYTES;
use super::objective::Objective;
use crate::bench::workload::parse_lifetime_millis;

const DEFAULT_RESULTS_DIR: &str = "lab-results";

#[derive(Debug, Args)]
pub struct LabArgs {
    #[command(subcommand)]
    pub(crate) command: Option<LabCommand>,
    #[command(flatten)]
    pub(super) run: RunArgs,
}

#[derive(Debug, Subcommand)]
pub enum LabCommand {
    /// Send the lab's workload to a keyspace of a running node, and compare with the prediction.
    /// Exits with code 8 if they differ by more than the tolerance.
    Check(CheckArgs),
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Read the lab's results from this directory.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RESULTS_DIR)]
    pub out: PathBuf,
    /// Accept this deviation from the prediction.
    #[arg(long, value_name = "PERCENT", default_value_t = 20)]
    pub tolerance: u32,
    /// Measure this many times and compare the medians.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub rounds: u8,
}

#[derive(Debug, Args)]
pub struct RunArgs {
    /// Run a small grid over little data, in four to ten minutes.
    #[arg(long)]
    pub quick: bool,
    /// Write the results and the page to this directory, on the device to measure. Runs that it
    /// already has are not repeated.
    #[arg(long, value_name = "DIR", default_value = DEFAULT_RESULTS_DIR)]
    pub out: PathBuf,
    /// Run each configuration this many times and report the medians.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u8).range(1..))]
    pub rounds: u8,
    /// Give the lab's node this loopback port and the next two; 0 takes any free ones.
    #[arg(long, default_value_t = 0, value_parser = value_parser!(u16).range(..65_534))]
    pub port: u16,
    #[command(flatten, next_help_heading = "Objective")]
    pub objective: Objective,
    #[command(flatten, next_help_heading = "Workload")]
    pub load: ExperimentArgs,
    #[command(flatten, next_help_heading = "Grid (lists with commas; runs all combinations)")]
    pub grid: GridArgs,
}

#[derive(Debug, Args)]
pub struct ExperimentArgs {
    /// Run sessions, rate-limits, carts, events, a YCSB workload (a to f) or a workload file.
    /// Defaults to 75 % overwrites and 25 % reads of uniform keys with values of 2 KiB.
    #[arg(long, value_name = "NAME|FILE")]
    pub workload: Option<String>,
    /// Take the requests from a file of `coronet trace record`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["workload", "keys", "lifetime"])]
    pub trace: Option<PathBuf>,
    /// Use this many keys. Defaults to the number in the workload; --quick limits it to 10000 keys
    /// and 20 MiB.
    #[arg(long)]
    pub keys: Option<u64>,
    /// Measure this many requests in each run. Defaults to four per key.
    #[arg(long, value_parser = value_parser!(u64).range(100..=1_000_000_000))]
    pub requests: Option<u64>,
    /// Send this many requests per second. Defaults to 4000, or fewer for large values and scans,
    /// and is halved while the first runs fall behind.
    #[arg(long, value_parser = value_parser!(u64).range(1..=10_000_000))]
    pub rate: Option<u64>,
    /// Make this percentage of each value compressible. Defaults to that of the workload, or 50.
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(..=100))]
    pub compressible: Option<u8>,
    /// Give the values this lifetime in production, as in 30m or 7d. The lab shortens it.
    #[arg(long, value_name = "TIME", value_parser = parse_lifetime_millis)]
    pub lifetime: Option<u64>,
    /// Give the node a block cache of this size. Defaults to 1/8 of the data.
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_bytes(text, 1 << 20, 1 << 40))]
    pub cache: Option<u64>,
    /// Acknowledge writes after their sync, not from memory.
    #[arg(long)]
    pub durable: bool,
    /// Seed the workload's requests with this number.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Debug, Default, PartialEq, Args)]
pub struct GridArgs {
    /// Try these strategies: leveled, lazy-leveled, tiered, bounded, fifo, default, or a policy with
    /// parameters as for `keyspace set`. Defaults to the first three without --runs.
    #[arg(long)]
    pub strategy: Vec<String>,
    /// Add strategies between leveled and tiered, with this many sorted runs per level.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=99))]
    pub runs: Vec<u32>,
    /// Try these size ratios of neighboring levels. Defaults to 4.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(2..=100))]
    pub fanout: Vec<u32>,
    /// Try these filter sizes, in bits per key. Defaults to 10.
    #[arg(long, value_name = "BITS", value_delimiter = ',', value_parser = value_parser!(u32).range(1..=32))]
    pub filter_bits: Vec<u32>,
    /// Try these memtable sizes. Defaults to 1/72 of the data, at most 64MiB.
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = parse_file_bytes)]
    pub memtable: Vec<u64>,
    /// Try these SSTable sizes. Defaults to 1/18 of the data, at most 64MiB.
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = parse_file_bytes)]
    pub table: Vec<u64>,
    /// Try these codecs. Defaults to none.
    #[arg(long, value_name = "CODEC", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(["none", "lz4", "zstd"]).map(|it| it.to_lowercase()))]
    pub compression: Vec<String>,
    /// Try these sizes from which values are stored in blob files, or off. Defaults to off.
    #[arg(long, value_name = "SIZE", value_delimiter = ',', value_parser = parse_blob_threshold)]
    pub blob_threshold: Vec<u64>,
}

fn parse_blob_threshold(text: &str) -> Result<u64, String> {
    if text.eq_ignore_ascii_case("off") { Ok(0) } else { parse_bytes(text, 128, 64 << 20) }
}

fn parse_file_bytes(text: &str) -> Result<u64, String> {
    parse_bytes(text, MIN_MEMTABLE_BYTES, 4 << 30)
}

fn parse_bytes(text: &str, min: u64, max: u64) -> Result<u64, String> {
    let bytes = parse_size(text).filter(|bytes| (min..=max).contains(bytes));
    bytes.ok_or_else(|| {
        format!("use a size from {} to {}", format_size_setting(min), format_size_setting(max))
    })
}
