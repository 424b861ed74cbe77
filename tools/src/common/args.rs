//! Arguments that several tools have.

use std::any::TypeId;
use std::ffi::OsString;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use anstream::eprintln;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{ArgMatches, Args, Command, Parser, ValueEnum};
use coronet_net::client::RequestOptions;
use coronet_net::{Quorum, QuorumMode};
use coronet_server::config::expand_path;

use super::empty_values::refuse_empty_words;
use super::exit::report_error;
use super::login::LoginArgs;

#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// Connect to this node. Separate several nodes of a cluster with commas, in case one is down.
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        env = "CORONET_ADDR",
        default_value = "127.0.0.1:4720",
        global = true
    )]
    pub addr: String,
    /// Use this keyspace.
    #[arg(
        long = "keyspace",
        id = "in_keyspace",
        value_name = "NAME",
        env = "CORONET_KEYSPACE",
        default_value = "default",
        global = true
    )]
    pub keyspace: String,
    #[command(flatten)]
    pub(crate) login: LoginArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, serde::Serialize, serde::Deserialize)]
pub enum DurabilityArg {
    /// Acknowledge once the write is synced to disk.
    Durable,
    /// Acknowledge once the write is in memory; it is synced within `write.sync_interval`.
    Buffered,
}

#[derive(Debug, Default, Args)]
pub struct RequestArgs {
    /// Limit connecting and each request to this many milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub deadline_ms: u32,
    /// Count only replicas of the key toward the quorum; fail at once if too few are reachable.
    #[arg(long, conflicts_with = "sloppy")]
    pub strict: bool,
    /// Let fallback replicas count toward the quorum.
    #[arg(long)]
    pub sloppy: bool,
    /// Let the last write win: neither return nor store siblings.
    #[arg(long)]
    pub lww: bool,
    /// Print replicas, times, clocks, repairs and hedges of each request to standard error.
    #[arg(long)]
    pub explain: bool,
}

impl RequestArgs {
    pub fn to_options(&self) -> RequestOptions {
        let mut options = RequestOptions::new()
            .timeout(Duration::from_millis(u64::from(self.deadline_ms)))
            .last_write_wins(self.lww);
        if self.explain {
            options = options.explain(|explanation| eprintln!("{explanation}"));
        }
        match (self.strict, self.sloppy) {
            (true, _) => options.quorum_mode(QuorumMode::Strict),
            (_, true) => options.quorum_mode(QuorumMode::Sloppy),
            _ => options,
        }
    }
}

/// Exits if the command line is invalid or asks for help.
pub fn parse_words<A: Parser>(words: impl IntoIterator<Item = OsString>) -> (A, ArgMatches) {
    let words = Vec::from_iter(words);
    if let Err(error) = refuse_empty_words(A::command(), &words) {
        std::process::exit(report_error(error) as i32);
    }
    let matches = accept_all_spellings(A::command()).get_matches_from(words);
    (A::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()), matches)
}

/// Lets every path argument of a command and its subcommands pass through [`expand_path`], and
/// accepts the words of a fixed list in upper case, too.
fn accept_all_spellings(command: Command) -> Command {
    command.mut_subcommands(accept_all_spellings).mut_args(|arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
            return arg.value_parser(PathBufValueParser::new().try_map(expand_path));
        }
        let takes_values = arg.get_action().takes_values();
        arg.ignore_case(takes_values)
    })
}

/// For an argument that may be a path, a name or a URL.
pub fn parse_location(text: &str) -> Result<String, String> {
    if text.contains("://") {
        return Ok(text.to_owned());
    }
    Ok(expand_path(text)?.display().to_string())
}

pub fn parse_size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let bytes = coronet_text::parse_size(text);
    let bytes = bytes.ok_or("use a whole number of bytes, or with a unit as in 64KiB or 1.5GB")?;
    T::try_from(bytes).map_err(|_| {
        format!("{bytes} bytes do not fit into {} bits: use a smaller size", 8 * size_of::<T>())
    })
}

const DURATION_ADVICE: &str = "write a number with a unit, as in 500ms, 30s, 5min or 2h";

pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    coronet_text::parse_duration(text).ok_or(DURATION_ADVICE)
}

/// A bare number counts seconds.
pub(crate) fn parse_seconds(text: &str, min: f64) -> Result<f64, String> {
    let seconds = coronet_text::parse_seconds(text).map(|time| time.as_secs_f64());
    let seconds = seconds.filter(|seconds| (min..=1e9).contains(seconds));
    seconds
        .ok_or_else(|| format!("use a number from {min} to 1e9 for seconds, or {DURATION_ADVICE}"))
}

pub(crate) fn parse_period(text: &str) -> Result<f64, String> {
    parse_seconds(text, 0.001)
}

pub fn parse_whole_seconds(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let time = coronet_text::parse_lifetime(text).filter(|time| time.subsec_nanos() == 0);
    let seconds = time.map(|time| time.as_secs()).filter(|seconds| range.contains(seconds));
    seconds.ok_or_else(|| format!("use whole seconds in {range:?}, as in 30 or 2min"))
}

pub(crate) fn parse_latency_micros(text: &str) -> Result<f64, &'static str> {
    let time = coronet_text::parse_duration(text).filter(|time| !time.is_zero());
    let time = time.ok_or("use a time above 0 with us, ms or s, as in 2ms")?;
    Ok(time.as_nanos() as f64 / 1e3)
}

pub fn parse_quorum(text: &str) -> Result<Quorum, String> {
    match text.to_ascii_lowercase().as_str() {
        "quorum" | "majority" => Ok(Quorum::MAJORITY),
        "one" => Ok(Quorum(1)),
        "all" => Ok(Quorum::ALL),
        "available" => Ok(Quorum::AVAILABLE),
        number => match number.parse() {
            Ok(number @ 0..=252) => Ok(Quorum(number)),
            Ok(253..) | Err(_) => {
                Err("use a number up to 252, quorum, all or available".to_owned())
            }
        },
    }
}
