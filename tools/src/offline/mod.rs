//! `coronet sst`, `blob`, `wal`, `manifest` and `datadir`: read the files of an
//! engine and of a data directory offline.
//!
//! The commands only read, and accept copies taken from a running node. Damage does not stop
//! the reader: each finding is reported with file and offset, and the exit code is that for damaged
//! data.

pub mod blob;
pub mod datadir;
pub mod manifest;
pub mod sst;
pub mod wal;

use std::ffi::OsString;
use std::io::{BufWriter, IsTerminal, StdoutLock, Write};
use std::path::{Path, PathBuf};

use anstream::eprintln;
use clap::{Args, Subcommand};
use coronet_lsm::inspect::Finding;
use coronet_text::escape_controls;
use serde::Serialize;

use crate::common::exit::{CliError, Exit};

#[derive(Debug, Args)]
pub struct FilesArgs {
    /// Files to read.
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<OsString>,
    /// Print one JSON object per line.
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Subcommand)]
pub enum SstCommand {
    /// Print all readable entries.
    Dump(FilesArgs),
    /// Check all blocks and report damage.
    Verify(FilesArgs),
    /// Print sizes, counts and ratios.
    Stats(FilesArgs),
}

#[derive(Debug, Subcommand)]
pub enum DumpCommand {
    /// Print all readable records and report damage.
    Dump(FilesArgs),
}

/// Buffered standard output. Remembers the first error until `finish`.
pub struct Output {
    out: BufWriter<StdoutLock<'static>>,
    is_json: bool,
    is_terminal: bool,
    failed: Option<std::io::Error>,
}

impl Output {
    fn new(is_json: bool) -> Self {
        let out = std::io::stdout().lock();
        Output { is_terminal: out.is_terminal(), out: BufWriter::new(out), is_json, failed: None }
    }

    /// Prints `item` as JSON with `--json`, otherwise its text.
    pub fn print(&mut self, item: &impl Serialize, format_text: impl FnOnce() -> String) {
        if self.failed.is_some() {
            return;
        }
        let line = if self.is_json { serde_json::to_string(item) } else { Ok(format_text()) };
        let written = line.map_err(Into::into).and_then(|line| {
            let line = if self.is_terminal { escape_controls(line.as_bytes()) } else { line };
            self.out.write_all(line.as_bytes())
        });
        self.failed = written.and_then(|()| self.out.write_all(b"\n")).err();
    }

    pub fn flush(&mut self) {
        if self.failed.is_none() {
            self.failed = self.out.flush().err();
        }
    }

    fn finish(mut self) -> Result<(), CliError> {
        let flushed = self.out.flush();
        match self.failed.map_or(flushed, Err) {
            // The reader has closed the pipe, as `head` does.
            Err(e) if e.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
            written => written.map_err(|e| CliError::local("cannot write to standard output", &e)),
        }
    }
}

#[derive(Serialize)]
struct FindingJson<'a> {
    file: &'a str,
    offset: u64,
    damage: &'a str,
}

/// Calls `check` for each file; it prints the content and returns the damage.
pub fn check_files(
    args: &FilesArgs,
    mut check: impl FnMut(&Path, &[u8], &mut Output) -> Vec<Finding>,
) -> Result<Exit, CliError> {
    let mut exit = Exit::Ok;
    let mut out = Output::new(args.json);
    for file in args.files.iter().map(PathBuf::from) {
        let name = file.display().to_string();
        let bytes = match std::fs::read(&file) {
            Ok(bytes) => bytes,
            Err(error) => {
                eprintln!(
                    "coronet: {name}: {error}; skipped it, check the path and its permissions"
                );
                exit = Exit::Data;
                continue;
            }
        };
        for Finding { offset, what } in check(&file, &bytes, &mut out) {
            exit = Exit::Data;
            if args.json {
                out.print(&FindingJson { file: &name, offset, damage: &what }, String::new);
            } else {
                eprintln!("coronet: {name} at offset {offset}: {what}");
            }
        }
    }
    out.finish()?;
    Ok(exit)
}
