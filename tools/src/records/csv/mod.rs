//! Reads CSV as people and spreadsheets save it, and writes it.

mod row;

use super::args::ImportArgs;
use super::fields::{FIELDS, Field, Fields};
use super::foreign::cassandra::{has_csv_escapes, is_hex_blob};
use super::lines::{Lines, fail_at};
use super::names::{MissingNames, TABLE_ADVICE, find_field};
use super::queue::Sender;
use super::record::{Origin, Record, quote};
use crate::common::exit::CliError;
pub use row::{Cell, Quoting, Row};

const DELIMITERS: &[u8] = b",;\t|";
const MAX_TITLE_LINES: usize = 50;
const MAX_TITLE_CHARS: usize = 1 << 16;
const OPEN_QUOTE: &str = "a quote is not closed: close it, and check that the file is complete";
const CASSANDRA_ADVICE: &str = "add --from cqlsh or --from dsbulk";

struct Header {
    delimiter: u8,
    columns: Vec<(String, Option<Field>)>,
    /// The names have spaces around them, so those around other cells are layout, too.
    is_padded: bool,
}

/// Begins at the current line.
pub fn read_records(lines: &mut Lines, args: &ImportArgs, queue: &Sender) -> Result<(), CliError> {
    let header = match args.columns.is_empty() {
        true => find_header(lines, args, queue)?,
        false => build_given_header(lines, args)?,
    };
    let mut row = Row::new(header.delimiter, Quoting::Doubled);
    let mut is_first = true;
    while !lines.current().is_empty() {
        let line = lines.number();
        read_row(lines, &mut row)?;
        let cells = row.list_cells();
        let is_cut = cells.len() < header.columns.len() && !lines.current().ends_with(['\n', '\r']);
        if cells.iter().map(|cell| cell.text.trim()).eq(header.columns.iter().map(|it| &*it.0)) {
            queue.send_note(format!("line {line}: skipped a repetition of the header"))?;
        } else if !cells.iter().all(is_blank) {
            if std::mem::take(&mut is_first) {
                header.refuse_blobs(&cells, args).map_err(|cause| fail_at(line, cause))?;
            }
            let record = match is_cut {
                true => Err("the last row ends early: check that the file is complete".into()),
                false => header.parse_record(&cells, args),
            };
            queue.send_record(Origin::Line(line), record)?;
        }
        lines.advance_to_text()?;
    }
    Ok(())
}

pub fn is_label_of_sum(text: &str) -> bool {
    let labels = ["total", "totals", "grand total", "subtotal", "sum"];
    labels.iter().any(|label| text.trim_end_matches(':').eq_ignore_ascii_case(label))
}

/// A spreadsheet adds empty cells to a title. Then only its capital and its spaces tell it from a
/// key with an empty value.
pub fn is_like_title(text: &str) -> bool {
    !text.trim().starts_with(char::is_lowercase) && text.trim().contains(' ')
}

fn is_blank(cell: &Cell<'_>) -> bool {
    cell.text.is_empty() || (!cell.is_quoted && cell.text.trim().is_empty())
}

/// An error ends the import, because the start of the next row is unknown.
pub fn read_row(lines: &mut Lines, row: &mut Row) -> Result<(), CliError> {
    let line = lines.number();
    row.clear();
    let cause = loop {
        match row.push_line(lines.current()) {
            Ok(true) => return Ok(()),
            Ok(false) => lines.advance()?,
            Err(cause) => break cause,
        }
        if lines.current().is_empty() || row.raw_bytes() > lines.max_bytes() {
            break OPEN_QUOTE.to_owned();
        }
    };
    Err(match row.has_backslash_quote() {
        true => fail_at(line, format!("{cause}; if Cassandra wrote \\\", just {CASSANDRA_ADVICE}")),
        false => fail_at(line, cause),
    })
}

/// The cells of a line, for each delimiter with which it is a valid row.
pub fn split_line(line: &str, quoting: Quoting, args: &ImportArgs) -> Vec<(u8, Vec<String>)> {
    let delimiters = args.shared.delimiter.as_ref().map_or(DELIMITERS, std::slice::from_ref);
    let splits = delimiters.iter().filter_map(|&delimiter| {
        let mut row = Row::new(delimiter, quoting);
        row.push_line(line).ok().filter(|is_complete| *is_complete)?;
        Some((delimiter, row.list_cells().iter().map(|cell| cell.text.to_owned()).collect()))
    });
    splits.collect()
}

fn has_key_and_value(names: &[String], args: &ImportArgs) -> bool {
    let has = |field| names.iter().any(|name| find_field(name, args) == Ok(Some(field)));
    has(Field::Key) && has(Field::Value)
}

fn find_header(lines: &mut Lines, args: &ImportArgs, queue: &Sender) -> Result<Header, CliError> {
    let first_line = lines.number();
    let mut titles = Vec::<(u64, String)>::new();
    while !lines.current().is_empty() && titles.len() <= MAX_TITLE_LINES {
        let line = lines.number();
        let splits = split_line(lines.current(), Quoting::Doubled, args);
        if let Some((delimiter, names)) = splits.iter().find(|it| has_key_and_value(&it.1, args)) {
            let header = Header::new(*delimiter, names, args).map_err(|e| fail_at(line, e))?;
            if let Some((number, text)) = titles.iter().find(|it| header.is_like_row(&it.1)) {
                let cause = format!(
                    "{} looks like a row, but the header is in line {line}, as after sorting: move \
                     the header to the top, or remove this line if it is a title",
                    quote(text.trim())
                );
                return Err(fail_at(*number, cause));
            }
            for (number, text) in titles {
                let title = quote(text.trim());
                queue.send_note(format!("line {number}: skipped {title} above the header"))?;
            }
            if header.is_padded {
                queue.send_note(format!(
                    "line {line}: the header is padded; trimming unquoted cells"
                ))?;
            }
            lines.advance_to_text()?;
            return Ok(header);
        }
        if is_cut_within_quotes(lines.current()) {
            return Err(fail_at(line, OPEN_QUOTE));
        }
        titles.push((line, lines.current().chars().take(MAX_TITLE_CHARS).collect()));
        lines.advance_to_text()?;
    }
    let cause = format!(
        "found no header with the columns {} and {}: {TABLE_ADVICE}; otherwise move the header to \
         the top, use --key-column and --value-column for other names, --columns key,value \
         without a header, or --delimiter",
        quote(args.key_name()),
        quote(args.value_name())
    );
    Err(fail_at(first_line, cause))
}

fn is_cut_within_quotes(line: &str) -> bool {
    line.starts_with('"') && !line.ends_with(['\n', '\r']) && line.matches('"').count() % 2 == 1
}

fn build_given_header(lines: &Lines, args: &ImportArgs) -> Result<Header, CliError> {
    if !has_key_and_value(&args.columns, args) {
        return Err(CliError::usage("--columns lacks the key or the value: write key,value"));
    }
    let mut splits = split_line(lines.current(), Quoting::Doubled, args);
    splits.retain(|(_, cells)| cells.len() > 1);
    match (args.shared.delimiter, &splits[..]) {
        (Some(delimiter), _) | (None, &[(delimiter, _)]) => {
            Header::new(delimiter, &args.columns, args).map_err(CliError::usage)
        }
        _ => Err(fail_at(lines.number(), "the separator is unclear: name it with --delimiter")),
    }
}

impl Header {
    fn new(delimiter: u8, names: &[String], args: &ImportArgs) -> Result<Header, String> {
        let mut missing = MissingNames::new(args);
        names.iter().for_each(|name| missing.remove(name));
        missing.check()?;
        let mut columns = Vec::new();
        for name in names.iter().map(|name| name.trim()) {
            let field = if name.is_empty() { None } else { find_field(name, args)? };
            if field.is_some() && columns.iter().any(|(_, other)| *other == field) {
                return Err(format!("the column {} appears twice: remove one", quote(name)));
            }
            columns.push((name.to_owned(), field));
        }
        let is_padded = args.columns.is_empty() && names.iter().any(|name| name.trim() != name);
        Ok(Header { delimiter, columns, is_padded })
    }

    /// A title is a comment, or has one cell.
    fn is_like_row(&self, line: &str) -> bool {
        let mut row = Row::new(self.delimiter, Quoting::Doubled);
        if line.starts_with("# ") || line.starts_with("sep=") {
            return false;
        }
        if row.push_line(line) != Ok(true) {
            return line.as_bytes().contains(&self.delimiter);
        }
        let cells = row.list_cells();
        let filled = Vec::from_iter(cells.iter().filter(|cell| !is_blank(cell)));
        match filled[..] {
            [] => false,
            [only] => cells.len() > 1 && !is_like_title(only.text),
            _ => true,
        }
    }

    /// The key and the value, unless an option or a column says how they are written.
    fn list_undeclared<'a>(
        &self,
        cells: &[Cell<'a>],
        args: &ImportArgs,
    ) -> impl Iterator<Item = (&'static str, &'a str)> {
        let is_declared =
            self.columns.iter().any(|it| matches!(it.1, Some(Field::Encoding | Field::Type)));
        let parts = self.columns.iter().zip(cells).filter_map(|((_, field), cell)| match field {
            Some(Field::Key) => Some(("key", cell.text)),
            Some(Field::Value) => Some(("value", cell.text)),
            _ => None,
        });
        parts.filter(move |(part, _)| !is_declared && args.find_encoding(part).is_none())
    }

    /// A column of blobs has one in its first row, too.
    fn refuse_blobs(&self, cells: &[Cell<'_>], args: &ImportArgs) -> Result<(), String> {
        let blobs =
            Vec::from_iter(self.list_undeclared(cells, args).filter(|it| is_hex_blob(it.1)));
        let parts = Vec::from_iter(blobs.iter().map(|(part, _)| *part)).join(",");
        blobs.first().map_or(Ok(()), |(_, text)| {
            let text = quote(text);
            Err(format!("{text} can be a blob or text: add --hex {parts} or --text {parts}"))
        })
    }

    /// An export has all fields and quotes each cell, so any key can stand in it.
    fn refuse_decoration(&self, cells: &[Cell<'_>], args: &ImportArgs) -> Result<(), String> {
        let is_exported = cells.len() == FIELDS.len() && cells.iter().all(|cell| cell.is_quoted);
        let key = self.columns.iter().zip(cells).find(|(column, _)| column.1 == Some(Field::Key));
        let key = key.filter(|_| !is_exported && args.find_encoding("key").is_none());
        let is_alone = || cells.iter().filter(|cell| !is_blank(cell)).count() == 1;
        let (text, what) = match key {
            Some((_, cell)) if is_label_of_sum(cell.text.trim()) => (cell.text, "sum"),
            Some((_, cell)) if is_like_title(cell.text) && is_alone() => (cell.text, "title"),
            _ => return Ok(()),
        };
        Err(format!("{} can be a {what} or a key: remove the row, or add --text key", quote(text)))
    }

    fn parse_record(&self, cells: &[Cell<'_>], args: &ImportArgs) -> Result<Record, String> {
        self.refuse_decoration(cells, args)?;
        let escaped = self.list_undeclared(cells, args).find(|(_, text)| has_csv_escapes(text));
        if let Some((part, text)) = escaped {
            return Err(format!(
                "{} has escapes as Cassandra's tools write them: {CASSANDRA_ADVICE}, or keep the \
                 backslashes with --text {part}",
                quote(text)
            ));
        }
        let mut fields = Fields::default();
        for (index, cell) in cells.iter().enumerate() {
            match self.columns.get(index) {
                Some(&(_, Some(field))) => {
                    fields[field] = Some(self.read_cell(field, cell)?.into())
                }
                Some((ignored, None)) if !ignored.is_empty() => {}
                _ if is_blank(cell) => {}
                _ => {
                    return Err(format!(
                        "cell {}, {}, has no name in the header: add one, or quote text that \
                         contains {:?}",
                        index + 1,
                        quote(cell.text),
                        char::from(self.delimiter)
                    ));
                }
            }
        }
        fields.into_record(args)
    }

    fn read_cell<'a>(&self, field: Field, cell: &Cell<'a>) -> Result<&'a str, String> {
        let trimmed = cell.text.trim();
        if cell.is_quoted || trimmed.len() == cell.text.len() {
            Ok(cell.text)
        } else if self.is_padded && !trimmed.starts_with('"') {
            Ok(trimmed)
        } else if field == Field::Key || trimmed.starts_with('"') {
            let text = quote(cell.text);
            Err(format!("{text} has spaces around it: remove them, or put them inside quotes"))
        } else {
            Ok(cell.text)
        }
    }
}

/// Quotes every cell, because spreadsheets split at several separators.
pub fn write_row(fields: &Fields<'_>, delimiter: u8, out: &mut Vec<u8>) {
    for (field, _) in FIELDS {
        if field != Field::Key {
            out.push(delimiter);
        }
        out.push(b'"');
        out.extend(fields[field].as_deref().unwrap_or_default().replace('"', "\"\"").as_bytes());
        out.push(b'"');
    }
    out.push(b'\n');
}

pub fn write_header(delimiter: u8, out: &mut Vec<u8>) {
    let mut names = Fields::default();
    FIELDS.into_iter().for_each(|(field, name)| names[field] = Some(name.into()));
    write_row(&names, delimiter, out);
}
