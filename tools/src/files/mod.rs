//! `coronet load` stores the files of a directory tree; `coronet verify` compares them with the
//! store.
//!
//! A thread walks the tree and reads files ahead, up to 64 files or 16 MiB (`file_reader`). The
//! async side sends them with a fixed number of requests in flight. `load` can append each
//! acknowledged key to a journal, and `verify` can check the keys of that journal, for example
//! after a crash.

pub mod budget;
pub mod file_reader;
pub mod journal;
pub mod load;
pub mod progress;
pub mod summary;
pub mod verify;
pub mod walk;

use std::path::PathBuf;

use crate::common::args::{RequestArgs, parse_size};
use crate::common::exit::CliError;

/// What `load` and `verify` have in common.
#[derive(Debug, clap::Args)]
pub struct TreeArgs {
    /// Root of the directory tree.
    pub dir: PathBuf,
    /// Start every key with this prefix.
    #[arg(long, default_value = "")]
    pub prefix: String,
    /// Allow this many requests in flight.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub in_flight: u16,
    /// Skip files larger than this many bytes, or than the limit of the server.
    #[arg(long, value_name = "SIZE", value_parser = parse_size::<u64>)]
    pub max_value: Option<u64>,
    #[command(flatten)]
    pub request: RequestArgs,
    /// Suppress progress output.
    #[arg(long)]
    pub quiet: bool,
    /// Print the summary as JSON.
    #[arg(long)]
    pub json: bool,
}

/// The destination of a transfer: a client, or a map in tests.
pub trait Store {
    /// Completes when the server has acknowledged the write.
    fn put(&self, key: &[u8], value: Vec<u8>) -> impl Future<Output = Result<(), CliError>>;

    fn get(&self, key: &[u8]) -> impl Future<Output = Result<Option<Vec<u8>>, CliError>>;
}
