//! Splits lines into cells. Refuses the stray quotes that `csv_core` would silently drop.

use std::ops::Range;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::records::names::MAX_COLUMNS;

/// How a quote within quotes is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Quoting {
    Doubled,
    /// The text of a cell retains its backslashes, whose meaning depends on the exporter.
    Backslash,
}

pub struct Cell<'a> {
    pub text: &'a str,
    pub is_quoted: bool,
}

const STRAY_QUOTE: &str =
    "text follows the closing quote of a cell: quote the whole cell, and double the quotes in it";

pub struct Row {
    parser: Reader,
    quoting: Quoting,
    /// The lines so far, and where the unfinished cell begins in them.
    raw: String,
    raw_start: usize,
    /// The contents of all cells, in the first `used` bytes.
    contents: Vec<u8>,
    used: usize,
    /// In `contents`, or with backslashes in `raw`.
    cells: Vec<(Range<usize>, bool)>,
}

impl Row {
    pub fn new(delimiter: u8, quoting: Quoting) -> Row {
        let escape = (quoting == Quoting::Backslash).then_some(b'\\');
        Row {
            parser: ReaderBuilder::new().delimiter(delimiter).escape(escape).build(),
            quoting,
            raw: String::new(),
            raw_start: 0,
            contents: Vec::new(),
            used: 0,
            cells: Vec::new(),
        }
    }

    pub fn clear(&mut self) {
        self.parser.reset();
        self.raw.clear();
        self.raw_start = 0;
        self.used = 0;
        self.cells.clear();
    }

    pub fn raw_bytes(&self) -> usize {
        self.raw.len()
    }

    /// Whether the row may have been written with another quoting than this one.
    pub fn has_backslash_quote(&self) -> bool {
        self.quoting == Quoting::Doubled && self.raw.contains("\\\"")
    }

    /// Returns whether the row is complete; otherwise a quote is open.
    pub fn push_line(&mut self, line: &str) -> Result<bool, String> {
        let mut position = self.raw.len();
        self.raw.push_str(line);
        if !line.ends_with(['\n', '\r']) {
            self.raw.push('\n');
        }
        self.contents.resize(self.raw.len(), 0);
        while position < self.raw.len() {
            let input = &self.raw.as_bytes()[position..];
            let (result, read, written) =
                self.parser.read_field(input, &mut self.contents[self.used..]);
            position += read;
            self.used += written;
            let ReadFieldResult::Field { record_end } = result else { break };
            self.finish_cell(position - 1)?;
            if record_end {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn finish_cell(&mut self, raw_end: usize) -> Result<(), String> {
        let raw_start = std::mem::replace(&mut self.raw_start, raw_end + 1);
        let raw = &self.raw[raw_start..raw_end];
        let is_quoted = raw.starts_with('"');
        if is_quoted && !raw[1..].ends_with('"') {
            return Err(STRAY_QUOTE.into());
        }
        let range = match self.quoting {
            Quoting::Doubled => self.cells.last().map_or(0, |(last, _)| last.end)..self.used,
            Quoting::Backslash if is_quoted => raw_start + 1..raw_end - 1,
            Quoting::Backslash => raw_start..raw_end,
        };
        if is_quoted && self.quoting == Quoting::Doubled {
            let quotes = memchr::memchr_iter(b'"', &self.contents[range.clone()]).count();
            if raw.len() != range.len() + quotes + 2 {
                return Err(STRAY_QUOTE.into());
            }
        }
        if self.cells.len() == MAX_COLUMNS {
            return Err(format!(
                "the row has more than {MAX_COLUMNS} cells: write one key per row"
            ));
        }
        self.cells.push((range, is_quoted));
        Ok(())
    }

    pub fn list_cells(&self) -> Vec<Cell<'_>> {
        let bytes = match self.quoting {
            Quoting::Doubled => &self.contents,
            Quoting::Backslash => self.raw.as_bytes(),
        };
        let cells = self.cells.iter().map(|(range, is_quoted)| {
            // The parser removes only ASCII from valid text.
            let text = str::from_utf8(&bytes[range.clone()]).unwrap_or_default();
            Cell { text, is_quoted: *is_quoted }
        });
        cells.collect()
    }
}
