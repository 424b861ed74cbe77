//! Reads the CSV of cqlsh, DSBulk and the console of DynamoDB.

use super::cassandra::{CopyCells, parse_collection, parse_dsbulk_cell};
use super::description::Notation;
use super::{Columns, Datum, Description, Exporter, Refusal, Table, dynamodb};
use crate::common::exit::CliError;
use crate::records::args::ImportArgs;
use crate::records::csv::{
    Cell, Quoting, Row, is_label_of_sum, is_like_title, read_row, split_line,
};
use crate::records::lines::{Lines, fail_at};
use crate::records::names::is_same_name;
use crate::records::queue::Sender;
use crate::records::record::quote;

const MAX_EXAMPLE_COLUMNS: usize = 20;
const PADDED_HEADER: &str = "the header is padded, so the spaces of the values are unclear: import \
                             the file as it was exported, and in cqlsh use COPY TO or SELECT JSON";

/// Begins at the current line.
pub fn read_rows(
    lines: &mut Lines,
    description: &Description,
    args: &ImportArgs,
    queue: &Sender,
) -> Result<(), CliError> {
    let is_dynamodb = description.exporter == Exporter::Dynamodb;
    let quoting = if is_dynamodb { Quoting::Doubled } else { Quoting::Backslash };
    let splits = split_line(lines.current(), quoting, args);
    let found = splits.iter().find(|(_, cells)| cells.len() > 1).map(|(delimiter, _)| *delimiter);
    let delimiter = args.shared.delimiter.or(found).unwrap_or(b',');
    let mut row = Row::new(delimiter, quoting);
    let mut reader = None;
    while !lines.current().is_empty() {
        let line = lines.number();
        read_row(lines, &mut row)?;
        let cells = row.list_cells();
        if cells.iter().any(|cell| !cell.text.is_empty()) {
            let (layout, table) = match &mut reader {
                Some(reader) => reader,
                none => {
                    let layout = Layout::new(&cells, delimiter, description);
                    let layout = layout.map_err(|cause| fail_at(line, cause))?;
                    let mut table = Table::new(layout.description.clone(), args, queue)?;
                    let names = layout.names.iter().map(|name| dynamodb::split_type(name).0);
                    let advise = |cause| format!("{cause}, or remove any title above the header");
                    table.check_header(names).map_err(|cause| fail_at(line, advise(cause)))?;
                    none.insert((layout, table))
                }
            };
            // DSBulk writes several files, each with the header.
            if !layout.is_header(&cells) {
                table.send_row(line, layout.parse_row(&cells))?;
            }
        }
        lines.advance_to_text()?;
    }
    Ok(())
}

struct Layout {
    /// Lists all columns if the file has no header.
    description: Description,
    names: Vec<String>,
    copy_cells: CopyCells,
}

impl Layout {
    fn new(first: &[Cell<'_>], delimiter: u8, given: &Description) -> Result<Layout, String> {
        let is_padded = first.iter().any(|cell| cell.text.trim() != cell.text);
        let first = Vec::from_iter(first.iter().map(|cell| cell.text.trim()));
        let mut description = given.clone();
        let names = if has_header(&first, given)? {
            if is_padded {
                return Err(PADDED_HEADER.into());
            }
            first.iter().map(|name| (*name).to_owned()).collect()
        } else {
            if given.columns.is_empty() {
                description = given.with("key", None, None).with("value", None, None);
            }
            description.columns.iter().map(|column| column.name.clone()).collect()
        };
        let python = if let Exporter::Cqlsh(python) = given.exporter { python } else { None };
        Ok(Layout { description, names, copy_cells: CopyCells { delimiter, python } })
    }

    fn is_header(&self, cells: &[Cell<'_>]) -> bool {
        cells.len() == self.names.len()
            && cells.iter().zip(&self.names).all(|(cell, name)| is_same_name(cell.text, name))
    }

    fn parse_row(&mut self, cells: &[Cell<'_>]) -> Result<Columns, Refusal> {
        let (found, expected) = (cells.len(), self.names.len());
        if found != expected {
            return Err(Refusal::Row(format!(
                "the row has {found} cells, not {expected}: check that the file is complete"
            )));
        }
        self.refuse_decoration(cells)?;
        let mut columns = Vec::new();
        for (name, cell) in self.names.iter().zip(cells) {
            let (name, tag) = dynamodb::split_type(name);
            let datum = match self.description.exporter {
                _ if name.is_empty() && cell.text.is_empty() => continue,
                _ if name.is_empty() => {
                    let cause = format!("{} has no name in the header: add one", quote(cell.text));
                    return Err(Refusal::Row(cause));
                }
                Exporter::Cqlsh(_) if cell.text.is_empty() => Datum::Null,
                Exporter::Cqlsh(_) => {
                    let text = self.copy_cells.unescape(cell, &self.description)?;
                    let collection = parse_collection(&text).filter(|_| !self.is_text(name));
                    collection.unwrap_or(Datum::Untyped(text))
                }
                Exporter::Dsbulk => parse_dsbulk_cell(cell)?,
                Exporter::Dynamodb => dynamodb::parse_cell(cell.text, tag),
            };
            columns.push((name.to_owned(), datum));
        }
        Ok(columns)
    }

    fn is_text(&self, name: &str) -> bool {
        self.description.find(name).is_some_and(|it| it.notation == Some(Notation::Text))
    }

    /// Finds the rows that a person has moved or added in a spreadsheet.
    fn refuse_decoration(&self, cells: &[Cell<'_>]) -> Result<(), Refusal> {
        let mut filled = self.names.iter().zip(cells).filter(|(_, cell)| !cell.text.is_empty());
        let Some((name, Cell { text, .. })) = filled.next() else { return Ok(()) };
        let name = dynamodb::split_type(name).0;
        let what = if is_usual_key_name(text) && cells.iter().all(|cell| is_name(cell.text)) {
            "a header that was sorted with the rows"
        } else if is_label_of_sum(text) {
            "a sum"
        } else if is_like_title(text) && filled.next().is_none() {
            "a title"
        } else {
            return Ok(());
        };
        if self.is_text(name) {
            return Ok(());
        }
        let refuse = if is_usual_key_name(text) { Refusal::File } else { Refusal::Row };
        Err(refuse(format!(
            "the row {} can be {what}: correct the file if it is, or else use {}",
            quote(text),
            self.description.with(name, None, Some(Notation::Text))
        )))
    }
}

/// Whether Cassandra could have such a column without quotes.
fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_()".contains(c))
}

fn is_usual_key_name(text: &str) -> bool {
    is_same_name(text, "key") || is_same_name(text, "id")
}

/// By default `COPY TO` writes no header, and the others do. Without one, the description must list
/// all columns, unless there are only a key and a value.
fn has_header(first: &[&str], table: &Description) -> Result<bool, String> {
    if let [only] = Vec::from_iter(first.iter().filter(|cell| !cell.is_empty()))[..]
        && (first.len() == 1 || (is_like_title(only) && table.columns.len() != first.len()))
    {
        return Err(format!(
            "{} is alone in its row: remove any title, or name the separator with --delimiter",
            quote(only)
        ));
    }
    let are_names = first.iter().all(|cell| is_name(cell));
    let is_cqlsh = matches!(table.exporter, Exporter::Cqlsh(_));
    let listed = first.iter().filter(|it| table.find(dynamodb::split_type(it).0).is_some()).count();
    let is_header = match is_cqlsh {
        _ if listed > 0 && (are_names || listed == table.columns.len()) => true,
        true => are_names && first.iter().any(|it| is_usual_key_name(it) || it.ends_with("_id")),
        false => !first.iter().any(|cell| cell.starts_with(|c: char| c.is_ascii_digit())),
    };
    let is_pair = is_cqlsh && table.columns.is_empty() && first.len() == 2 && !are_names;
    if is_header || is_pair || table.columns.len() == first.len() {
        return Ok(is_header);
    }
    let unnamed = Description::new(table.exporter).with_key("c1");
    let numbered = (2..=first.len().min(MAX_EXAMPLE_COLUMNS))
        .fold(unnamed, |it, number| it.with(&format!("c{number}"), None, None));
    let advice = format!("list its {} columns with their own names, as in {numbered}", first.len());
    Err(match are_names {
        true => format!(
            "{} can be a header or a row: use {} for a header, or else {advice}",
            quote(first.join(",")),
            Description::new(table.exporter).with_key(first[0])
        ),
        false => format!("the file has no header: {advice}"),
    })
}
