//! Reads JSON. The first object shows which program has written it.

use super::args::ImportArgs;
use super::fields::Fields;
use super::foreign::{Description, Exporter, RedisDump, Table, dynamodb};
use super::lines::{Lines, fail_at};
use super::names::{MissingNames, find_field};
use super::queue::Sender;
use super::record::Origin;
use super::{document, json};
use crate::common::exit::{CliError, Exit};

enum Reader<'a> {
    Records(MissingNames<'a>),
    Redis(RedisDump<'a>),
    Table(Table<'a>),
}

/// Begins at the current line.
pub fn read_records(lines: &mut Lines, args: &ImportArgs, queue: &Sender) -> Result<(), CliError> {
    let mut reader = None;
    let mut visit = |line: u64, object: &str| {
        let reader = match &mut reader {
            Some(reader) => reader,
            none => none.insert(Reader::choose(object, args, queue)?),
        };
        reader.send_object(line, object, args, queue)
    };
    if document::is_document(lines.current()) {
        document::visit_objects(lines, &mut visit)?;
    }
    while !lines.current().is_empty() {
        visit(lines.number(), lines.current().trim())?;
        lines.advance_to_text()?;
    }
    let checked = match reader {
        None => Ok(()),
        Some(Reader::Records(missing)) => missing.check(),
        Some(Reader::Redis(dump)) => dump.check_names(),
        Some(Reader::Table(table)) => table.check_names(),
    };
    checked.map_err(|cause| CliError::new(Exit::Data, cause))
}

impl<'a> Reader<'a> {
    fn choose(first: &str, args: &'a ImportArgs, queue: &'a Sender) -> Result<Self, CliError> {
        let recognize = || dynamodb::is_export(first).then(|| Description::new(Exporter::Dynamodb));
        if let Some(description) = args.from.clone().or_else(recognize) {
            return Table::new(description, args, queue).map(Reader::Table);
        }
        if let Some(dump) = RedisDump::recognize(first, args, queue) {
            return Ok(Reader::Redis(dump));
        }
        args.refuse_db()?;
        Ok(Reader::Records(MissingNames::new(args)))
    }

    fn send_object(
        &mut self,
        line: u64,
        object: &str,
        args: &ImportArgs,
        queue: &Sender,
    ) -> Result<(), CliError> {
        match self {
            Reader::Records(missing) => {
                let fields = Fields::from_json(object, |name| {
                    missing.remove(name);
                    find_field(name, args)
                });
                if fields.is_err() {
                    // The members behind the fault are in the file, too.
                    let members = json::list_members(object).unwrap_or_default();
                    members.iter().for_each(|(name, _)| missing.remove(name));
                }
                queue.send_record(Origin::Line(line), fields.and_then(|it| it.into_record(args)))
            }
            Reader::Redis(dump) => dump.send_object(line, object),
            Reader::Table(_) if dynamodb::is_change(object) => Err(fail_at(
                line,
                "an incremental export of DynamoDB has changes and deletions: use a full export",
            )),
            Reader::Table(table) => table.send_object(line, object),
        }
    }
}
