//! `coronet datadir`: prints the files outside the engines, and verifies whole data directories.
//!
//! `verify` reads the identity, the engines of the generation that it names, and the checkpoints.
//! Each engine's files are compared with its manifest. A running node changes files while they are
//! read, which would be reported as damage, so `verify` refuses to read a directory in use.

mod dump;
mod engine;
mod report;
mod time;
mod verify;

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::{FilesArgs, check_files};
use crate::common::exit::{CliError, Exit};

#[derive(Debug, Subcommand)]
pub enum DatadirCommand {
    /// Print the contents of the files `node`, `clean_shutdown`, `cluster`, `topology` and
    /// `horizon`.
    ///
    /// The type of a file is detected from its first bytes, then from its name. Exits with code 8
    /// if a file is damaged, written by a later release or of another type.
    Dump(FilesArgs),
    /// Check every file of data directories, including their checkpoints.
    ///
    /// Reports damaged, missing and unknown files, and exits with code 8 if there are any. Files
    /// left behind by a crash are `unused`, not damaged; the next start removes them. Fails with
    /// code 1 while a node uses the directory: verify a checkpoint instead. Also accepts the
    /// directory of a single engine.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// Directories to check.
    #[arg(required = true, value_name = "DIR")]
    pub dirs: Vec<OsString>,
    /// Print one JSON object per line.
    #[arg(long)]
    pub json: bool,
}

pub fn run(command: &DatadirCommand) -> Result<Exit, CliError> {
    match command {
        DatadirCommand::Dump(args) => check_files(args, dump::dump_file),
        DatadirCommand::Verify(args) => verify::verify_directories(args),
    }
}
