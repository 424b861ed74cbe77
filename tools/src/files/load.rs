//! `coronet load`.

use std::path::{Path, PathBuf};

use futures_util::stream::{FuturesUnordered, StreamExt};

use super::file_reader::{FileContent, FileReader, Source};
use super::journal::Journal;
use super::progress::{Progress, Total};
use super::summary::Summary;
use super::{Store, TreeArgs};
use crate::common::args::DurabilityArg;
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;

/// Store every file of a tree under PREFIX and its relative path. Links and special files are
/// not stored; a file that is unreadable or over the limit of a value is skipped, with exit code 8.
#[derive(Debug, clap::Args)]
pub struct LoadArgs {
    #[command(flatten)]
    pub tree: TreeArgs,
    /// Append every acknowledged key to this journal, percent-encoded, one per line.
    #[arg(long, value_name = "FILE")]
    pub acked: Option<PathBuf>,
    /// Choose when replicas acknowledge a write.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    pub durability: DurabilityArg,
    /// Replace the values that keys already have.
    #[arg(long)]
    pub yes: bool,
}

/// Skips files larger than `max_value`. After a write has failed, `load` starts no further writes,
/// completes those in flight, records them in the journal and returns the first error.
pub async fn load_tree<S: Store>(
    store: &S,
    args: &LoadArgs,
    max_value: u64,
) -> Result<Summary, CliError> {
    let mut journal = match &args.acked {
        None => None,
        Some(path) => Some(
            Journal::append_to(path)
                .map_err(|e| CliError::local(format_args!("cannot open {}", path.display()), &e))?,
        ),
    };
    ensure_dir_readable(&args.tree.dir)?;
    let mut progress = Progress::new("stored", args.tree.quiet, Total::Tree(&args.tree.dir));
    let mut summary = Summary::default();
    let mut reader = FileReader::start(&args.tree.dir, Source::Tree, max_value);
    let mut writes = FuturesUnordered::new();
    let mut failure = None;
    let mut has_more = true;
    while has_more || !writes.is_empty() {
        let can_read = has_more && writes.len() < usize::from(args.tree.in_flight);
        tokio::select! {
            biased;
            Some(write) = writes.next(), if !writes.is_empty() => {
                let recorded = record_write(write, journal.as_mut(), &mut summary, &mut progress);
                if let Err(error) = recorded {
                    failure.get_or_insert(error);
                    has_more = false;
                }
            }
            read = reader.next(), if can_read => match read {
                _ if interrupt::is_requested() => has_more = false,
                Some(Ok(file)) => writes.push(write_file(store, &args.tree.prefix, file)),
                Some(Err(reason)) => summary.skipped.count_entry(&reason, &progress),
                None => has_more = false,
            },
        }
    }
    summary.seconds = progress.finish();
    failure.map_or(Ok(summary), Err)
}

/// Reports an unreadable root as an error; the walk would only skip it. An empty one may be a
/// mount point without its disk, or the output of a program that has failed.
pub fn ensure_dir_readable(dir: &Path) -> Result<(), CliError> {
    let mut entries = std::fs::read_dir(dir)
        .map_err(|e| CliError::local(format_args!("cannot read {}", dir.display()), &e))?;
    entries.next().map(drop).ok_or_else(|| {
        CliError::new(Exit::Data, format!("{} is empty: check the path", dir.display()))
    })
}

struct CompletedWrite {
    key: Vec<u8>,
    bytes: u64,
    result: Result<(), CliError>,
}

async fn write_file<S: Store>(store: &S, prefix: &str, file: FileContent) -> CompletedWrite {
    let key = [prefix.as_bytes(), &file.relative].concat();
    let bytes = file.content.len() as u64;
    let result = store.put(&key, file.content).await;
    drop(file.reserved);
    CompletedWrite { key, bytes, result }
}

fn record_write(
    write: CompletedWrite,
    journal: Option<&mut Journal>,
    summary: &mut Summary,
    progress: &mut Progress,
) -> Result<(), CliError> {
    write.result.map_err(|e| {
        CliError::new(e.exit, format!("{}: {}", super::summary::format_key(&write.key), e.message))
    })?;
    if let Some(journal) = journal {
        journal
            .record_key(&write.key)
            .map_err(|e| CliError::local("cannot write the journal", &e))?;
    }
    summary.files += 1;
    summary.bytes += write.bytes;
    progress.add_file(write.bytes);
    Ok(())
}
