//! Streams the objects of JSON that is not one per line: arrays, indented objects, and the output
//! of `aws dynamodb scan`.

use std::cell::Cell;
use std::fmt;
use std::io::{self, Read};

use coronet_text::format_bytes;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;
use serde_json::value::RawValue;

use super::json::{ENDS_EARLY, format_string};
use super::lines::{Lines, fail_at};
use crate::common::exit::CliError;

/// The members of a scan beside its `Items`.
const SCAN_TOTALS: [&str; 3] = ["Count", "ScannedCount", "ConsumedCapacity"];
const SCAN_CURSORS: [&str; 2] = ["LastEvaluatedKey", "NextToken"];

pub fn is_document(first_line: &str) -> bool {
    let line = first_line.trim();
    let Some(members) = line.strip_prefix('{') else { return line.starts_with('[') };
    let first_name = members.split('"').nth(1);
    first_name.is_none_or(|name| name == "Items")
        || (first_name.is_some_and(is_of_scan) && members.contains("\"Items\""))
}

fn is_of_scan(name: &str) -> bool {
    SCAN_TOTALS.contains(&name) || SCAN_CURSORS.contains(&name)
}

/// Begins at the current line. `visit` gets each object with the number of its first line.
pub fn visit_objects(
    lines: &mut Lines,
    visit: &mut dyn FnMut(u64, &str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let position = Position::default();
    let mut parser =
        serde_json::Deserializer::from_reader(Input { lines, offset: 0, position: &position });
    let mut objects = Objects { position: &position, visit, has_further_pages: false };
    loop {
        let result = (&mut objects).deserialize(&mut parser);
        let is_last = result.is_ok() && parser.end().is_ok();
        if let Some(failure) = position.failure.take() {
            return Err(failure);
        }
        result.map_err(|error| fail_at(position.line.get(), describe_error(&error)))?;
        if is_last && objects.has_further_pages {
            let cause = "the scan has only a part of the table: repeat it without --max-items, \
                         --limit and --no-paginate";
            return Err(fail_at(position.line.get(), cause));
        } else if is_last {
            return Ok(());
        }
    }
}

fn describe_error(error: &serde_json::Error) -> String {
    match error.classify() {
        Category::Eof => ENDS_EARLY.to_owned(),
        // The parser's own error would quote a string of any length.
        Category::Data => "invalid JSON: expected an object or an array".to_owned(),
        Category::Syntax | Category::Io => {
            let text = error.to_string();
            format!("invalid JSON: {}", text.split(" at line ").next().unwrap_or_default())
        }
    }
}

/// What the input and the visitor share across the parser.
#[derive(Default)]
struct Position {
    line: Cell<u64>,
    /// Read since the last object.
    bytes: Cell<usize>,
    failure: Cell<Option<CliError>>,
}

struct Input<'a> {
    lines: &'a mut Lines,
    /// In the current line.
    offset: usize,
    position: &'a Position,
}

impl Input<'_> {
    fn advance(&mut self) -> Result<(), CliError> {
        if self.position.bytes.get() > self.lines.max_bytes() {
            let limit = format_bytes(self.lines.max_bytes() as u64);
            let cause = format!("the object has more than {limit}: write one key per object");
            return Err(fail_at(self.lines.number(), cause));
        }
        self.offset = 0;
        self.lines.advance_to_text()
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset == self.lines.current().len()
            && let Err(failure) = self.advance()
        {
            self.position.failure.set(Some(failure));
            return Err(io::ErrorKind::InvalidData.into());
        }
        let length = (&self.lines.current().as_bytes()[self.offset..]).read(buffer)?;
        self.offset += length;
        self.position.bytes.update(|bytes| bytes + length);
        if length > 0 {
            self.position.line.set(self.lines.number());
        }
        Ok(length)
    }
}

struct Objects<'a> {
    position: &'a Position,
    visit: &'a mut dyn FnMut(u64, &str) -> Result<(), CliError>,
    /// The latest scan says where to go on.
    has_further_pages: bool,
}

impl Objects<'_> {
    fn pass_object<E: Error>(&mut self, line: u64, object: &str) -> Result<(), E> {
        self.position.bytes.set(0);
        (self.visit)(line, object).map_err(|failure| {
            self.position.failure.set(Some(failure));
            E::custom("refused")
        })
    }
}

impl<'de> DeserializeSeed<'de> for &mut Objects<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Objects<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(object) = array.next_element::<Box<RawValue>>()? {
            let inner_lines = object.get().matches('\n').count() as u64;
            let line = self.position.line.get().saturating_sub(inner_lines);
            self.pass_object::<A::Error>(line, object.get())?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let line = self.position.line.get();
        let mut members = String::new();
        let (mut is_record, mut is_scan, mut has_cursor) = (false, false, false);
        while let Some(name) = map.next_key::<String>()? {
            if name == "Items" && !is_record {
                is_scan = true;
                map.next_value_seed(&mut *self)?;
                continue;
            }
            let value: Box<RawValue> = map.next_value()?;
            is_record |= !is_of_scan(&name);
            has_cursor |= SCAN_CURSORS.contains(&&*name) && value.get() != "null";
            members += &format!("{}:{},", format_string(&name), value.get());
        }
        self.has_further_pages = is_scan && has_cursor;
        match is_scan {
            true => Ok(()),
            false => self.pass_object(line, &format!("{{{}}}", members.trim_end_matches(','))),
        }
    }
}
