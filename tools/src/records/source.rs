//! Opens the source of an import and chooses its reader.

use std::fs::File;
use std::io::{self, IsTerminal, Read};

use indicatif::ProgressBar;

use super::args::{Format, ImportArgs};
use super::foreign::{cassandra, table_csv};
use super::lines::Lines;
use super::queue::Sender;
use super::{csv, json_file, redis_source};
use crate::common::exit::CliError;

/// JSON spends up to 6 bytes on a byte of the value; the rest is for the key and other fields.
const MAX_LINE_FACTOR: usize = 7;

/// Blocks until all of the source is in the queue. Advances `bar` if the length is known.
pub fn read_source(
    args: &ImportArgs,
    max_value: usize,
    queue: &Sender,
    bar: &ProgressBar,
) -> Result<(), CliError> {
    if let Some(url) = args.redis_url() {
        return redis_source::read_records(url, args, max_value, queue, bar);
    }
    let max_bytes = MAX_LINE_FACTOR * max_value.max(1 << 20);
    let mut lines = Lines::new(open_input(args, bar)?, args.encoding, max_bytes)?;
    lines.advance_to_text()?;
    while cassandra::is_preamble(lines.current()) {
        lines.advance_to_text()?;
    }
    if lines.current().is_empty() {
        return Ok(());
    }
    if cassandra::is_select_json(lines.current()) {
        return cassandra::read_select_json(&mut lines, args, queue);
    }
    let is_json = match args.shared.find_format(&args.source) {
        Some(format) => format == Format::Jsonl,
        None => args.columns.is_empty() && lines.current().trim_start().starts_with(['{', '[']),
    };
    match &args.from {
        _ if is_json => json_file::read_records(&mut lines, args, queue),
        Some(description) => table_csv::read_rows(&mut lines, description, args, queue),
        None => args.refuse_db().and_then(|()| csv::read_records(&mut lines, args, queue)),
    }
}

fn open_input(args: &ImportArgs, bar: &ProgressBar) -> Result<Box<dyn Read>, CliError> {
    if args.source.as_os_str() == "-" {
        if io::stdin().is_terminal() {
            return Err(CliError::usage("no input: name a file or redis://HOST, or use a pipe"));
        }
        return Ok(Box::new(io::stdin()));
    }
    let file = File::open(&args.source)
        .map_err(|e| CliError::local(format!("cannot read {}", args.source.display()), &e))?;
    bar.set_length(file.metadata().map_or(0, |metadata| metadata.len()));
    Ok(Box::new(bar.wrap_read(file)))
}
