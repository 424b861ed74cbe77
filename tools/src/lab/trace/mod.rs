//! `coronet trace`: records the requests of a running node, describes them, and replays them.
//!
//! Each data core buffers time, kind, sizes, lifetime and a hash of the key of the requests it receives;
//! `record` drains the buffers, orders the records by time and replaces each hash by a number. The
//! `file` therefore shows which requests had the same key, and nothing else of keys or values. A
//! replay generates keys and values of the recorded sizes. A trace is held in memory, so it has at
//! most 20 million requests.

mod file;
mod record;
mod replay;
mod summary;

pub(super) use file::Trace;

use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use coronet_net::client::{Client, ClientError};
use coronet_net::codec::TracedOp;

use super::LabError;
use super::objective::parse_positive;
use super::sender::{LAB_KEYS, Pace, Sender, is_synthetic};
use crate::common::args::parse_period;
use crate::common::exit::CliError;
use crate::common::login::Login;

#[derive(Debug, Subcommand)]
pub enum TraceCommand {
    /// Record the requests that one node receives for a keyspace, without keys and values.
    Record(RecordArgs),
    /// Show the operations, sizes and key distribution of a trace.
    Show { file: PathBuf },
    /// Send the requests of a trace, with synthetic values and keys that begin with `lab:`.
    Replay(ReplayArgs),
}

#[derive(Debug, Args)]
pub struct RecordArgs {
    /// File to write when the recording ends.
    file: PathBuf,
    /// Stop after this time.
    #[arg(long, default_value_t = 60.0, value_parser = parse_period)]
    seconds: f64,
    /// Stop after this many requests; each takes 38 bytes.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u64).range(1..=file::MAX_RECORDS))]
    requests: u64,
}

#[derive(Debug, Args)]
pub struct ReplayArgs {
    file: PathBuf,
    /// Send this many times faster than recorded.
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = parse_positive)]
    speed: f64,
    /// First store what the keys had when the recording began.
    #[arg(long)]
    load: bool,
    /// Acknowledge writes after their sync, not from memory.
    #[arg(long)]
    durable: bool,
    /// Replace the values that such keys already have.
    #[arg(long)]
    yes: bool,
}

/// Returns the text to print. `confirm` gets the search for a value that a replay would replace.
pub async fn run(
    addr: &str,
    keyspace: &str,
    command: &TraceCommand,
    confirm: impl FnOnce(Result<Option<Vec<u8>>, ClientError>) -> Result<(), CliError>,
) -> Result<String, CliError> {
    let builder = Login::current().client_builder();
    match command {
        TraceCommand::Record(args) => {
            let client = builder.pinned().connect(addr).await?.keyspace(keyspace);
            record::record_trace(&client, args).await?;
            Ok(summary::describe_trace(&Trace::read(&args.file)?))
        }
        TraceCommand::Show { file } => Ok(summary::describe_trace(&Trace::read(file)?)),
        TraceCommand::Replay(args) => {
            let client = builder.connect(addr).await?.keyspace(keyspace);
            let trace = Trace::read(&args.file)?;
            let only_reads =
                trace.records.iter().all(|it| matches!(it.op, TracedOp::Get | TracedOp::List));
            if !args.yes && (args.load || !only_reads) {
                confirm(LAB_KEYS.find_foreign_key(&client, is_synthetic).await)?;
            }
            Ok(replay_trace(client, &trace, args).await?)
        }
    }
}

async fn replay_trace(
    client: Client,
    trace: &Trace,
    args: &ReplayArgs,
) -> Result<String, LabError> {
    let sender = Sender::new(client, args.durable, 0);
    if args.load {
        sender.send_requests(trace.generate_initial_data().into_iter(), Pace::Unlimited).await?;
    }
    let sent =
        sender.send_requests(trace.records.iter().copied(), Pace::Recorded(args.speed)).await?;
    Ok(format!(
        "replayed {} requests in {:.1} s: p50 {} ms, p99 {} ms, p99.9 {} ms\n",
        trace.records.len(),
        sent.elapsed.as_secs_f64(),
        sent.latency_millis(50.0),
        sent.latency_millis(99.0),
        sent.latency_millis(99.9),
    ))
}
