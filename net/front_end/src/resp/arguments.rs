//! The arguments of a Redis command, read as keywords, numbers and quorums.

use std::ops::Range;

use coronet_wire::Quorum;

use crate::text::parse_quorum;

/// The exact text of Redis, because clients may match on it.
pub(super) const SYNTAX_ERROR: &str = "ERR syntax error";
pub(super) const INTEGER_ERROR: &str = "ERR value is not an integer or out of range";

/// The arguments of a command, its name included, borrowed from the input.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arguments<'a> {
    pub(super) input: &'a [u8],
    pub(super) ranges: &'a [Range<usize>],
}

impl<'a> Arguments<'a> {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The argument at `index`; empty if the command has no such argument.
    pub(super) fn get(&self, index: usize) -> &'a [u8] {
        self.ranges.get(index).and_then(|range| self.input.get(range.clone())).unwrap_or_default()
    }

    #[inline(always)]
    pub(super) fn is_command(&self, name: &str) -> bool {
        self.get(0).eq_ignore_ascii_case(name.as_bytes())
    }

    /// The first 32 bytes of an argument in upper case, to match command names and options.
    pub(super) fn read_keyword(&self, index: usize) -> String {
        let bytes = self.get(index);
        String::from_utf8_lossy(&bytes[..bytes.len().min(32)]).to_uppercase()
    }

    pub(super) fn iter_from(self, index: usize) -> impl Iterator<Item = &'a [u8]> {
        (index..self.len()).map(move |index| self.get(index))
    }

    pub(super) fn decode_number(&self, index: usize) -> Result<i64, String> {
        let number = std::str::from_utf8(self.get(index)).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| INTEGER_ERROR.to_owned())
    }

    pub(super) fn decode_quorum(&self, index: usize) -> Result<Quorum, String> {
        let text = self.get(index).to_ascii_lowercase();
        let quorum = std::str::from_utf8(&text).ok().and_then(parse_quorum);
        quorum.ok_or_else(|| {
            format!(
                "ERR invalid quorum '{}': use one, quorum, all, available or a number",
                self.read_keyword(index)
            )
        })
    }
}
