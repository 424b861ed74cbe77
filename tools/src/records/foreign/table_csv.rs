//! Reads the CSV of cqlsh, DSBulk and the console of DynamoDB.

use super::cassandra::{CopyCells, parse_dsbulk_cell};
use super::{Columns, Table, dynamodb};
use crate::common::exit::CliError;
use crate::records::args::{Exporter, ImportArgs};
use crate::records::csv::{Cell, Quoting, Row, read_row, split_line};
use crate::records::lines::{Lines, fail_at};
use crate::records::names::is_same_name;
use crate::records::queue::Sender;
use crate::records::record::quote;

/// Begins at the current line.
pub fn read_rows(
    lines: &mut Lines,
    exporter: Exporter,
    args: &ImportArgs,
    queue: &Sender,
) -> Result<(), CliError> {
    let quoting =
        if exporter == Exporter::Dynamodb { Quoting::Doubled } else { Quoting::Backslash };
    let splits = split_line(lines.current(), quoting, args);
    let found = splits.iter().find(|(_, cells)| cells.len() > 1).map(|(delimiter, _)| *delimiter);
    let delimiter = args.shared.delimiter.or(found).unwrap_or(b',');
    let mut row = Row::new(delimiter, quoting);
    let copy_cells = CopyCells { delimiter, is_escaped_once: false };
    let mut layout = Layout { exporter, names: Vec::new(), copy_cells };
    let mut table = Table::new(exporter, args, queue)?;
    while !lines.current().is_empty() {
        let line = lines.number();
        read_row(lines, &mut row)?;
        let cells = row.list_cells();
        let texts = Vec::from_iter(cells.iter().map(|cell| cell.text));
        let is_blank = texts.iter().all(|text| text.is_empty());
        if layout.names.is_empty() && !is_blank {
            layout.names = find_names(&texts, exporter, args).map_err(|e| fail_at(line, e))?;
            let names = layout.names.iter().map(|name| dynamodb::split_type(name).0);
            table.check_header(names).map_err(|cause| fail_at(line, cause))?;
        }
        // DSBulk writes several files, each with the header.
        if texts != layout.names && !is_blank {
            if args.columns.is_empty() && is_usual_header(&texts[..1], args) && are_names(&texts) {
                let cause = "the row looks like the header, as after sorting: move it to the top, \
                             or remove the header and name the columns with --columns";
                return Err(fail_at(line, cause));
            }
            table.send_row(line, layout.parse_row(&cells))?;
        }
        lines.advance_to_text()?;
    }
    Ok(())
}

struct Layout {
    exporter: Exporter,
    names: Vec<String>,
    copy_cells: CopyCells,
}

impl Layout {
    fn parse_row(&mut self, cells: &[Cell<'_>]) -> Result<Columns, String> {
        let (found, expected) = (cells.len(), self.names.len());
        if found != expected {
            return Err(format!(
                "the row has {found} cells, not {expected}: check that the file is complete"
            ));
        }
        let mut columns = Vec::new();
        for (name, cell) in self.names.iter().zip(cells) {
            let (name, tag) = dynamodb::split_type(name.trim());
            let datum = match self.exporter {
                _ if name.is_empty() && cell.text.is_empty() => continue,
                _ if name.is_empty() => {
                    return Err(format!("{} has no name in the header: add one", quote(cell.text)));
                }
                Exporter::Cqlsh => self.copy_cells.parse(cell)?,
                Exporter::Dsbulk => parse_dsbulk_cell(cell)?,
                Exporter::Dynamodb => dynamodb::parse_cell(cell.text, tag),
            };
            columns.push((name.to_owned(), datum));
        }
        Ok(columns)
    }
}

/// Whether Cassandra could have such columns without quotes.
fn are_names(cells: &[&str]) -> bool {
    cells.iter().all(|cell| {
        cell.starts_with(|c: char| c.is_ascii_alphabetic())
            && cell.chars().all(|c| c.is_ascii_alphanumeric() || "_()".contains(c))
    })
}

fn is_usual_header(cells: &[&str], args: &ImportArgs) -> bool {
    let is_known =
        |cell: &&str| args.key_name().split(',').chain(["id"]).any(|it| is_same_name(cell, it));
    cells.iter().any(is_known)
}

/// By default `COPY TO` writes no header, and the others do.
fn find_names(
    first: &[&str],
    exporter: Exporter,
    args: &ImportArgs,
) -> Result<Vec<String>, String> {
    if !args.columns.is_empty() {
        return Ok(args.columns.clone());
    }
    if first.len() == 1 {
        return Err(
            "the row has one cell: remove any title, or name the separator with --delimiter".into(),
        );
    }
    let is_header = match exporter {
        Exporter::Cqlsh => {
            are_names(first)
                && (is_usual_header(first, args) || first.iter().any(|it| it.ends_with("_id")))
        }
        Exporter::Dsbulk | Exporter::Dynamodb => {
            !first.iter().any(|cell| cell.starts_with(|c: char| c.is_ascii_digit()))
        }
    };
    if is_header {
        Ok(first.iter().map(|name| (*name).to_owned()).collect())
    } else if are_names(first) {
        Err(format!(
            "{} can be a header or a row: add --key-column {} for a header, or else name the \
             columns with --columns",
            quote(first.join(",")),
            first[0]
        ))
    } else if exporter == Exporter::Cqlsh && first.len() == 2 {
        Ok(vec!["key".to_owned(), "value".to_owned()])
    } else {
        Err(format!("the file has no header: name its {} columns with --columns", first.len()))
    }
}
