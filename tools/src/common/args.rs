//! Arguments that several tools have.

use std::any::TypeId;
use std::path::PathBuf;
use std::time::Duration;

use anstream::eprintln;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Args, Command, ValueEnum};
use coronet_net::client::RequestOptions;
use coronet_net::{Quorum, QuorumMode};
use coronet_server::config::expand_path;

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

/// Lets every path argument of a command and its subcommands pass through [`expand_path`].
pub fn expand_path_args(command: Command) -> Command {
    command.mut_subcommands(expand_path_args).mut_args(|arg| {
        if arg.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
            return arg;
        }
        arg.value_parser(PathBufValueParser::new().try_map(expand_path))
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
    let bytes = coronet_server::config::parse_size(text);
    let bytes = bytes.ok_or("use a whole number of bytes, or with a unit as in 64KiB or 1.5GB")?;
    T::try_from(bytes).map_err(|_| {
        format!("{bytes} bytes do not fit into {} bits: use a smaller size", 8 * size_of::<T>())
    })
}

pub fn parse_quorum(text: &str) -> Result<Quorum, String> {
    match text {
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
