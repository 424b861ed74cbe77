//! The arguments of `coronet`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use coronet_net::Quorum;
use coronet_net::client::Condition;

use super::admin::{AcceptLossArgs, ScrubArgs};
use super::backup::BackupCommand;
use super::backup::restore::RestoreArgs;
use super::certs::CertsCommand;
use super::checkpoint::CheckpointArgs;
use super::cluster_change::ClusterCommand;
use super::compact::CompactArgs;
use super::config::ConfigCommand;
use super::debug::DebugCommand;
use super::key::KeyArg;
use super::keyspace::KeyspaceCommand;
use super::mutate::MutateArgs;
use super::quorum::QuorumCommand;
use super::region::RegionAction;
use super::render::Token;
use super::repair::RepairArgs;
use super::top::TopArgs;
use super::truncate::TruncateArgs;
use super::user::UserArgs;
use super::watch::WatchArgs;
use crate::bench::args::BenchArgs;
use crate::common::args::{DurabilityArg, GlobalArgs, RequestArgs, parse_period, parse_quorum};
use crate::common::exit;
use crate::files::load::LoadArgs;
use crate::files::verify::VerifyArgs;
use crate::lab::LabArgs;
use crate::lab::trace::TraceCommand;
use crate::offline::datadir::DatadirCommand;
use crate::offline::{DumpCommand, SstCommand};
use crate::prove::ProveArgs;
use crate::records::{ExportArgs, ImportArgs};

/// Client and operator tool of Coronet.
#[derive(Debug, Parser)]
#[command(name = "coronet", version, after_help = exit::HELP, max_term_width = 100)]
pub struct CliArgs {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Store a value.
    #[command(visible_alias = "set")]
    Put(PutArgs),
    /// Print the value of a key as raw bytes, a typed value as JSON. Exits with code 3 if it has
    /// none, and with code 4 if it has several that differ.
    Get(GetArgs),
    /// Read several keys, and print a line of JSON for each, as `get --json` does.
    Mget(MgetArgs),
    /// Delete a key.
    #[command(visible_aliases = ["del", "rm"])]
    Delete(DeleteArgs),
    /// Change a counter, set, register or map, or the expiry of any value. Prints the new count, or
    /// how many members or fields were added or removed.
    Mutate(MutateArgs),
    /// List keys, optionally those with a prefix. They are in order only with --sorted.
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    /// Print the changes of keys as they happen. Needs `keyspace set NAME --feed SIZE`.
    Watch(WatchArgs),
    /// Run commands at a prompt, with history and completion, or from standard input.
    Shell,
    /// Show the nodes of the cluster. Exits with code 5 if anything needs a person.
    Status(StatusArgs),
    /// Show how partitions are placed on nodes. Exits with code 8 if replicas share a rack although
    /// there are enough racks.
    Ring(RingArgs),
    /// Found a cluster, and add and remove nodes while it serves requests.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Replicate asynchronously between clusters in several regions.
    #[command(subcommand)]
    Region(RegionAction),
    /// Add, kill and restart nodes of `coronetd dev --nodes N`.
    #[command(subcommand)]
    Dev(coronet_server::daemon::DevCommand),
    /// Create, change, list and drop keyspaces.
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),
    /// Show and change the settings of a running node.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Collect what a bug report needs.
    #[command(subcommand)]
    Debug(DebugCommand),
    /// Create and show the certificates of nodes and users.
    #[command(subcommand)]
    Certs(CertsCommand),
    /// Edit the file of users and their rights.
    User(UserArgs),
    /// Show statistics of a node: requests, latencies, I/O, levels and keyspaces.
    Stats(StatsArgs),
    /// Watch a node: load, latency, hot keys, slow requests, hints, repair and compaction debt.
    Top(TopArgs),
    /// Control the scrub, which reads all SSTables to find damage.
    Scrub(ScrubArgs),
    /// Accept the loss of quarantined keys: reads return what is left of them.
    AcceptLoss(AcceptLossArgs),
    /// Create, list and remove copies of a node's data directory from which a node can start.
    Checkpoint(CheckpointArgs),
    /// Back the cluster up to a directory or to S3, and manage these backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Write the keyspaces and keys of a backup to a running cluster of any size.
    Restore(RestoreArgs),
    /// Compare all replicas now and repair those that differ; the nodes do this in the background,
    /// too. Exits with code 5 if a node is down, with code 8 if keys still differ.
    Repair(RepairArgs),
    /// Compare the latency and staleness of other values of R and W.
    #[command(subcommand)]
    Quorum(QuorumCommand),
    /// Show the partition, core and node of a key.
    Route(RouteArgs),
    /// Measure the round trip to every core of a node.
    Ping,
    /// Check whether this machine can run a server, and print a fix for each problem. Exits with
    /// the code that `coronetd` would exit with (70 to 79); warnings do not change it.
    Doctor(DoctorArgs),
    /// Print the completion script for a shell.
    Completions { shell: clap_complete::Shell },
    /// Write a man page for each command to a directory.
    Man { dir: PathBuf },
    /// Read SSTable files offline.
    #[command(subcommand)]
    Sst(SstCommand),
    /// Read blob files offline.
    #[command(subcommand)]
    Blob(DumpCommand),
    /// Read WAL segments offline.
    #[command(subcommand)]
    Wal(DumpCommand),
    /// Read manifests offline.
    #[command(subcommand)]
    Manifest(DumpCommand),
    /// Verify data directories and read their other files offline.
    #[command(subcommand)]
    Datadir(DatadirCommand),
    /// Store every file of a directory tree under its path.
    Load(LoadArgs),
    /// Compare the files of a directory tree with what `load` has stored.
    Verify(VerifyArgs),
    /// Compare compaction settings under a workload, on nodes of its own, and recommend one. Exits
    /// with code 8 if none fits the objective.
    Lab(Box<LabArgs>),
    /// Record the requests of a node for the lab, and replay them.
    #[command(subcommand)]
    Trace(TraceCommand),
    /// Simulate clusters under faults and check their replies. Exits with code 8 if a check fails.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments of the program `coronet-sim`, which `coronet sim --help` lists.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Measure throughput and latency of a Coronet or RESP server.
    ///
    /// By default every connection has --depth requests in flight (closed loop). With --rate,
    /// requests are due at fixed times and their response time counts from then (open loop).
    Bench(Box<BenchArgs>),
    /// Store the keys of a JSON or CSV file, or of a running Redis. Exits with code 8 if one is
    /// rejected.
    Import(ImportArgs),
    /// Write keys with their values, types, lifetimes and siblings as JSON Lines or CSV.
    Export(ExportArgs),
    /// Free the space of deleted and replaced values now, by rewriting keyspaces.
    Compact(CompactArgs),
    /// Delete all keys of a keyspace, which retains its name and settings.
    Truncate(TruncateArgs),
    /// Find the highest rates that a cluster serves with data larger than its memory, and write a
    /// page. Shows its plan first. Exits with code 8 if no rate meets the p99.
    Prove(ProveArgs),
}

#[derive(Debug, Args)]
pub struct ReadArgs {
    /// Set how many replicas must respond: a number, quorum, all or available (0: default of the
    /// keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub r: Quorum,
    /// Write the result back to a quorum before returning it, so that later reads with the same R
    /// never return older data.
    #[arg(long)]
    pub monotonic: bool,
    #[command(flatten)]
    pub request: RequestArgs,
}

#[derive(Debug, Args)]
pub struct WriteArgs {
    /// Set how many replicas must store the write: a number, quorum, all or available (0: default
    /// of the keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub w: Quorum,
    /// Replace the siblings that this causal context covers, as printed by `get --json`.
    #[arg(long, value_name = "BASE64URL", allow_hyphen_values = true)]
    pub context: Option<Token>,
    /// Choose when replicas acknowledge the write.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    pub durability: DurabilityArg,
    /// Print the coordinator, acknowledgments and server time to standard error.
    #[arg(long, short)]
    pub verbose: bool,
    #[command(flatten)]
    pub request: RequestArgs,
}

#[derive(Debug, Args)]
pub struct PutArgs {
    #[command(flatten)]
    pub key: KeyArg,
    /// Value to store, or `-` for standard input. Defaults to piped input that is not empty.
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Let the value expire after this time, overriding the keyspace: seconds, a time such as
    /// `30s` or `2h`, or `never`.
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
    #[command(flatten)]
    pub write: WriteArgs,
    /// Print the new causal context as JSON.
    #[arg(long)]
    pub json: bool,
    /// Write only if the key has no value; otherwise print it and exit with code 9.
    #[arg(long, conflicts_with_all = ["if_unchanged", "context", "w", "sloppy"])]
    pub if_absent: bool,
    /// Write only if the key has a value; otherwise exit with the code of a false condition.
    #[arg(long, conflicts_with_all = ["if_absent", "if_unchanged", "context", "w", "sloppy"])]
    pub if_present: bool,
    #[command(flatten)]
    pub unchanged: UnchangedArg,
}

#[derive(Debug, Args)]
pub struct UnchangedArg {
    /// Write only if the key still has the value for which --json printed this context; otherwise
    /// print the current value and exit with code 9.
    #[arg(long, value_name = "CONTEXT", conflicts_with_all = ["context", "w", "sloppy"])]
    if_unchanged: Option<Token>,
}

impl UnchangedArg {
    pub fn to_condition(&self) -> Option<Condition<'_>> {
        self.if_unchanged.as_ref().map(|token| Condition::Unchanged(&token.0))
    }
}

impl Command {
    pub fn takes_value_from_input(&self) -> bool {
        matches!(self, Command::Put(args) if args.value.as_ref().is_none_or(|it| it == "-"))
    }
}

pub(super) fn parse_ttl(text: &str) -> Result<Duration, &'static str> {
    let ttl = coronet_text::parse_lifetime(text).or((text == "never").then_some(Duration::MAX));
    ttl.filter(|ttl| !ttl.is_zero())
        .ok_or("not a time above 0: write seconds or never, or add a unit as in 30s, 5min or 2h")
}

#[derive(Debug, Args)]
pub struct GetArgs {
    #[command(flatten)]
    pub key: KeyArg,
    /// Print all siblings and the causal context as JSON.
    #[arg(long)]
    pub json: bool,
    /// Exit with code 4 if the key has several siblings, also equal ones or with --json.
    #[arg(long)]
    pub fail_on_siblings: bool,
    /// Print the coordinator, responses and server time to standard error.
    #[arg(long, short)]
    pub verbose: bool,
    #[command(flatten)]
    pub read: ReadArgs,
    /// Read in one order with conditional writes, from a majority of the replicas.
    #[arg(long, conflicts_with_all = ["r", "sloppy"])]
    pub linearizable: bool,
}

#[derive(Debug, Args)]
pub struct MgetArgs {
    /// Put `--` before keys that start with a dash.
    #[arg(required = true, allow_negative_numbers = true)]
    pub keys: Vec<OsString>,
    /// Read %XX in the keys as a byte, as `ls --escaped` prints it.
    #[arg(long, short)]
    pub escaped: bool,
    #[command(flatten)]
    pub read: ReadArgs,
}

#[derive(Debug, Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    pub key: KeyArg,
    #[command(flatten)]
    pub write: WriteArgs,
    /// Print the new causal context as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub unchanged: UnchangedArg,
}

#[derive(Debug, Args)]
pub struct LsArgs {
    /// List only keys with this prefix.
    #[arg(default_value = "")]
    pub prefix: OsString,
    /// Print unusual bytes of keys as %XX, and decode %XX in the prefix. Without this or --json,
    /// keys with control characters are left out and the exit code is 8.
    #[arg(long, short)]
    pub escaped: bool,
    /// Print at most this many keys, and a cursor if there are more.
    #[arg(long, value_name = "N")]
    pub limit: Option<u64>,
    /// Continue after the end of an earlier listing with --limit.
    #[arg(long, value_name = "BASE64URL", allow_hyphen_values = true)]
    pub cursor: Option<Token>,
    /// Print one JSON object per key, then one with the cursor.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub read: ReadArgs,
    /// Print the keys in the order of their bytes. Reads all keys with the prefix first; beyond 32
    /// MiB they are sorted in $TMPDIR.
    #[arg(long)]
    pub sorted: bool,
}

#[derive(Debug, Args)]
pub struct StatusArgs {
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct RingArgs {
    /// Also show the replicas of this key.
    #[arg(long)]
    pub key: Option<OsString>,
    /// Read %XX in the key as a byte.
    #[arg(long, short, requires = "key")]
    pub escaped: bool,
    /// Show what would move if a node joined on this rack. Can be repeated.
    #[arg(long, value_name = "RACK")]
    pub join: Vec<String>,
    /// Show what would move if the node at this address left. Can be repeated.
    #[arg(long, value_name = "ADDRESS")]
    pub leave: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct StatsArgs {
    /// Print every counter as JSON.
    #[arg(long)]
    pub json: bool,
    /// Print every counter, one per line.
    #[arg(long, conflicts_with = "json")]
    pub all: bool,
}

#[derive(Debug, Args)]
pub struct RouteArgs {
    #[command(flatten)]
    pub key: KeyArg,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// Check this settings file. The environment variables `CORONET_*` apply, as they do for the
    /// server.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "listen", "cores"])]
    pub config: Option<PathBuf>,
    /// Check this data directory. Defaults to a temporary one.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Check this client address.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:4720")]
    #[arg(value_parser = coronet_server::config::parse_listen_address)]
    pub listen: SocketAddr,
    /// Check for this many data cores. Without it, the layouts are those of a new node
    /// [default: 1].
    #[arg(long)]
    pub cores: Option<usize>,
    /// Measure the disk of the data directory for a minute, or this long, in a temporary file of up
    /// to 2 GiB, and estimate the rates that this machine can serve.
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60")]
    #[arg(value_parser = parse_period)]
    pub measure_disk: Option<f64>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::grid::build_grid;
    use clap::CommandFactory;

    #[test]
    fn argument_definitions_pass_the_checks_of_clap() {
        CliArgs::command().debug_assert();
    }

    #[test]
    fn command_of_every_preset_is_valid_at_any_scale() {
        for data_bytes in [1, 32 << 20, 1 << 40] {
            for configuration in
                build_grid(&Default::default(), data_bytes, Some(60_000), false).unwrap()
            {
                let command = configuration.format_command("carts", 0.3).replace('\'', "");
                CliArgs::try_parse_from(command.split(' ')).unwrap();
            }
        }
    }
}
