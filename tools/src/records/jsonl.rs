//! Reads JSON Lines.

use super::args::ImportArgs;
use super::fields::{Fields, find_field};
use super::lines::{Lines, fail_at};
use super::queue::Sender;
use super::record::Origin;
use crate::common::exit::CliError;

/// Begins at the current line.
pub fn read_records(lines: &mut Lines, args: &ImportArgs, queue: &Sender) -> Result<(), CliError> {
    let first = lines.current().trim();
    if first.starts_with('[') || first == "{" {
        let cause = "JSON Lines has one object per line: convert an array with `jq -c '.[]'`, \
                     indented objects with `jq -c .`";
        return Err(fail_at(lines.number(), cause));
    }
    while !lines.current().is_empty() {
        let record = Fields::from_json(lines.current().trim_end(), |name| find_field(name, args))
            .and_then(|fields| fields.into_record(args));
        queue.send_record(Origin::Line(lines.number()), record)?;
        lines.advance_to_text()?;
    }
    Ok(())
}
