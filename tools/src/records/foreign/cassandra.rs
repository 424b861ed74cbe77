//! The notations of cqlsh and DSBulk.

use super::description::Python;
use super::{Columns, Datum, Description, Exporter, Refusal, Table};
use crate::common::exit::CliError;
use crate::records::args::ImportArgs;
use crate::records::csv::Cell;
use crate::records::json;
use crate::records::lines::{Lines, fail_at};
use crate::records::queue::Sender;
use crate::records::record::quote;

/// Bounds the recursion.
const MAX_DEPTH: usize = 32;

pub fn is_hex_blob(text: &str) -> bool {
    let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    text.strip_prefix("0x").is_some_and(|it| it.len().is_multiple_of(2) && it.bytes().all(is_digit))
}

/// Whether the text has backslashes, and only where cqlsh and DSBulk would put them.
pub fn has_csv_escapes(text: &str) -> bool {
    text.contains('\\') && unescape_csv(text).is_some()
}

/// Undoes `\\` and `\"`. `None` for any other backslash or quote.
fn unescape_csv(text: &str) -> Option<String> {
    let mut plain = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        plain.push(match c {
            '\\' => chars.next().filter(|next| matches!(next, '\\' | '"'))?,
            '"' => return None,
            _ => c,
        });
    }
    Some(plain)
}

/// Undoes how cqlsh prints text. The characters `literals` need a backslash, too.
fn unescape_text(text: &str, literals: &str) -> Option<String> {
    let mut plain = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        plain.push(match if c == '\\' { Some(chars.next()?) } else { None } {
            None if literals.contains(c) => return None,
            None => c,
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('x') => {
                let code = 16 * chars.next()?.to_digit(16)? + chars.next()?.to_digit(16)?;
                char::from_u32(code)?
            }
            Some(escaped) if escaped == '\\' || literals.contains(escaped) => escaped,
            Some(_) => return None,
        });
    }
    Some(plain)
}

fn describe_bad_escape(text: &str) -> String {
    format!(
        "{} has a backslash or quote that this exporter never writes: check --from, and import the \
         file as it was exported",
        quote(text)
    )
}

/// DSBulk escapes only within quotes, and quotes empty text.
pub(super) fn parse_dsbulk_cell(cell: &Cell<'_>) -> Result<Datum, String> {
    match (cell.is_quoted, cell.text) {
        (false, "") => Ok(Datum::Null),
        (false, text) => Ok(Datum::Untyped(text.to_owned())),
        (true, text) => {
            unescape_csv(text).map(Datum::Untyped).ok_or_else(|| describe_bad_escape(text))
        }
    }
}

/// Reads the cells of `COPY TO`, which escapes text once to print it, and again as CSV.
pub(super) struct CopyCells {
    pub delimiter: u8,
    /// As the description or an earlier cell has shown.
    pub python: Option<Python>,
}

impl CopyCells {
    pub fn unescape(&mut self, cell: &Cell<'_>, table: &Description) -> Result<String, Refusal> {
        let read = |python| match python {
            Python::Before310 => unescape_text(cell.text, "\""),
            Python::From310 => unescape_text(&unescape_csv(cell.text)?, ""),
        };
        let python = match self.python {
            Some(python) => python,
            None => match (read(Python::Before310), read(Python::From310)) {
                (old, new) if old == new => Python::From310,
                (_, None) => *self.python.insert(Python::Before310),
                _ => *self.python.insert(self.tell_python(cell, table)?),
            },
        };
        Ok(read(python).ok_or_else(|| describe_bad_escape(cell.text))?)
    }

    /// Both quote a cell with a delimiter, and only the older also one with a backslash.
    fn tell_python(&self, cell: &Cell<'_>, table: &Description) -> Result<Python, Refusal> {
        let name =
            |python| Description { exporter: Exporter::Cqlsh(Some(python)), ..table.clone() };
        match (cell.is_quoted, cell.text.as_bytes().contains(&self.delimiter)) {
            (false, _) => Ok(Python::From310),
            (true, false) => Ok(Python::Before310),
            (true, true) => Err(Refusal::File(format!(
                "the backslashes of {} depend on the Python that ran cqlsh: use {} for 3.10 or \
                 newer, or {} for an older one",
                quote(cell.text),
                name(Python::From310),
                name(Python::Before310)
            ))),
        }
    }
}

/// `{'a', 'b'}`, `{'a': 1}` or `['a']`. Text that is JSON stays as it is.
pub(super) fn parse_collection(text: &str) -> Option<Datum> {
    if !text.starts_with(['{', '[']) || serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
    {
        return None;
    }
    let mut literal = Literal { rest: text };
    literal.parse(0).filter(|_| literal.rest.is_empty())
}

/// What is left of a literal of CQL.
struct Literal<'a> {
    rest: &'a str,
}

impl Literal<'_> {
    fn skip(&mut self, start: &str) -> bool {
        self.rest.strip_prefix(start).map(|rest| self.rest = rest).is_some()
    }

    fn parse(&mut self, depth: usize) -> Option<Datum> {
        let mut brackets = [("{", "}"), ("[", "]"), ("(", ")")].into_iter();
        if let Some((_, close)) = brackets.find(|(open, _)| self.skip(open)) {
            return if depth < MAX_DEPTH { self.parse_elements(close, depth) } else { None };
        }
        if self.skip("'") {
            let mut text = String::new();
            loop {
                let (part, rest) = self.rest.split_once('\'')?;
                text += part;
                self.rest = rest;
                if !self.skip("'") {
                    return Some(Datum::Text(text));
                }
                text.push('\'');
            }
        }
        let (word, rest) = self.rest.split_at(self.rest.find([',', ':', '}', ']', ')'])?);
        self.rest = rest;
        let is_uuid =
            word.len() == 36 && word.bytes().all(|it| it == b'-' || it.is_ascii_hexdigit());
        let is_field_name = rest.starts_with(": ")
            && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        match word {
            "True" | "False" | "null" => Some(Datum::Json(word.to_ascii_lowercase())),
            _ if word.parse::<serde_json::Number>().is_ok() => Some(Datum::Json(word.to_owned())),
            _ if is_uuid || is_field_name || is_hex_blob(word) => {
                Some(Datum::Text(word.to_owned()))
            }
            _ => None,
        }
    }

    /// A set or map of scalars becomes a typed value, and anything else JSON.
    fn parse_elements(&mut self, close: &str, depth: usize) -> Option<Datum> {
        let is_scalar = |datum: &Datum| match datum {
            Datum::Typed { .. } => false,
            Datum::Json(json) => !json.starts_with(['{', '[']),
            _ => true,
        };
        let (mut as_json, mut as_text) = (String::new(), String::new());
        let (mut is_map, mut is_flat) = (None, close == "}" && depth == 0);
        while !self.skip(close) {
            if is_map.is_some() && !self.skip(", ") {
                return None;
            }
            let mut element = self.parse(depth + 1)?;
            let has_name = close == "}" && self.skip(": ");
            if *is_map.get_or_insert(has_name) != has_name {
                return None;
            }
            let mut name = String::new();
            if has_name {
                name = json::format_string(element.as_text()?) + ":";
                element = self.parse(depth + 1)?;
            }
            is_flat &= is_scalar(&element);
            as_json += &format!("{name}{},", element.to_json());
            as_text += &format!("{name}{},", json::format_string(element.as_text()?));
        }
        let elements = if is_flat { as_text } else { as_json };
        let (type_name, json) = match is_map {
            Some(true) => ("map", format!("{{{}}}", elements.trim_end_matches(','))),
            _ => ("set", format!("[{}]", elements.trim_end_matches(','))),
        };
        Some(if is_flat {
            Datum::Typed { type_name, encoding: "", json }
        } else {
            Datum::Json(json)
        })
    }
}

/// A row of `SELECT JSON`, or of DSBulk's JSON.
pub(super) fn parse_row(object: &str) -> Result<Columns, String> {
    let columns = json::list_members(object)?.into_iter().map(|(name, value)| {
        let datum = match value.get() {
            "null" => Datum::Null,
            text if text.starts_with('"') => Datum::Untyped(json::parse_string(text)?),
            text => Datum::Json(text.to_owned()),
        };
        // Cassandra quotes a name that has capitals.
        Ok((name.trim_matches('"').to_owned(), datum))
    });
    columns.collect()
}

pub fn is_select_json(first_line: &str) -> bool {
    first_line.trim() == "[json]"
}

/// What cqlsh prints above the rows: for a server of another version, for CONSISTENCY, and for PAGING.
pub fn is_preamble(line: &str) -> bool {
    let starts =
        ["WARNING: cqlsh ", "Consistency level set to ", "Page size: ", "Disabled Query paging"];
    starts.iter().any(|start| line.starts_with(start))
}

/// Reads what cqlsh prints for `SELECT JSON`, from the current line.
pub fn read_select_json(
    lines: &mut Lines,
    args: &ImportArgs,
    queue: &Sender,
) -> Result<(), CliError> {
    let description = args.from.clone().unwrap_or(Description::new(Exporter::Cqlsh(None)));
    let mut table = Table::new(description, args, queue)?;
    let (mut rows, mut is_complete) = (0_u64, false);
    while !lines.current().is_empty() {
        let (line, text) = (lines.number(), lines.current().trim());
        if text.starts_with('{') {
            let object = unescape_text(text, "").ok_or_else(|| describe_bad_escape(text));
            table.send_row(line, object.and_then(|it| parse_row(&it)).map_err(Refusal::Row))?;
            (rows, is_complete) = (rows + 1, false);
        } else if text == format!("({rows} rows)") {
            (rows, is_complete) = (0, true);
        } else if !is_complete && !is_select_json(text) && text.contains(|c| c != '-') {
            let cause = format!("expected a row of SELECT JSON or \"({rows} rows)\"");
            return Err(fail_at(line, format!("{cause}, found {}: repeat the query", quote(text))));
        }
        lines.advance_to_text()?;
    }
    let checked = match is_complete {
        true => table.check_names(),
        false => Err("the count of rows is missing: check that the file is complete".into()),
    };
    checked.map_err(|cause| fail_at(lines.number(), cause))
}
