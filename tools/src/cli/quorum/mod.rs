//! `coronet quorum what-if`: the latency and staleness of other values of R and W.
//!
//! The command probes the running cluster beside its load, one request at a time ([`probe`]).
//! Latency is measured with each R and W. Stale reads are too rare to be counted in seconds, so
//! [`staleness`] computes their share from the times at which each replica stored a write.
//! [`report`] compares every pair with the keyspace's setting.
//!
//! Limits: probes read from memory, and the result holds only while all replicas are reachable.

mod probe;
mod report;
mod staleness;

use std::time::Duration;

use clap::{Args, Subcommand};
use coronet_net::client::Client;

use super::{print, print_json};
use crate::common::args::DurabilityArg;
use crate::common::exit::{CliError, Exit};
use report::Comparison;

use crate::common::args::{parse_duration, parse_whole_seconds};

#[derive(Debug, Subcommand)]
pub enum QuorumCommand {
    /// Measure what other values of R and W would cost, and how often reads would be stale. Writes
    /// 64 keys that expire after a minute, and needs all replicas.
    WhatIf(WhatIfArgs),
}

#[derive(Debug, Args)]
pub struct WhatIfArgs {
    /// Probe for this many seconds.
    #[arg(long, default_value_t = 20, value_parser = |text: &str| parse_whole_seconds(text, 1..=600))]
    seconds: u64,
    /// Consider the reads that start within this time after a write is acknowledged.
    #[arg(long, default_value = "5ms", value_parser = parse_duration)]
    within: Duration,
    /// Write values of this many bytes.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(..=16 << 20))]
    value_size: u32,
    /// Choose when replicas acknowledge the writes.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    durability: DurabilityArg,
    /// Put this before `coronet-what-if/` in the keys, for a user whose rights have a prefix.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// Replace the values that these keys already have.
    #[arg(long)]
    yes: bool,
}

pub async fn run(client: &Client, command: &QuorumCommand) -> Result<Exit, CliError> {
    let QuorumCommand::WhatIf(args) = command;
    let samples = probe::collect_samples(client, args).await?;
    let comparison = Comparison::new(&samples, args.within);
    if args.json {
        print_json(&comparison)?;
    } else {
        print(comparison.to_string().as_bytes())?;
    }
    Ok(Exit::Ok)
}
