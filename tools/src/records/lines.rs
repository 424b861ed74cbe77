//! Decodes a stream into lines of bounded length. Never replaces a byte that it cannot decode.

use std::fmt::Display;
use std::io::{BufRead, BufReader, Cursor, Read};

use coronet_text::format_bytes;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

use crate::common::exit::{CliError, Exit};

const CHUNK_BYTES: usize = 128 << 10;

const RDB: &str = "a dump of Redis: start a Redis with it, and import redis://HOST";
const COMMANDS: &str =
    "commands of Redis: run them in a Redis with `redis-cli --pipe`, and import redis://HOST";
const RDBTOOLS: &str = "the JSON of rdbtools, which has no types or lifetimes: start a Redis with \
                        the .rdb file, and import redis://HOST";

const OTHER_FORMATS: [(&[u8], &str); 13] = [
    (b"\xff\xfe\0\0", "UTF-32: save it as UTF-8"),
    (b"\0\0\xfe\xff", "UTF-32: save it as UTF-8"),
    (b"\x1f\x8b", "compressed: pipe it through `gzip -dc`"),
    (b"\x28\xb5\x2f\xfd", "compressed: pipe it through `zstd -dc`"),
    (b"PK\x03\x04", "a workbook or ZIP archive: save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "a workbook: save it as CSV"),
    (b"REDIS0", RDB),
    (b"VALKEY0", RDB),
    (b"*2\r\n$", COMMANDS),
    (b"*3\r\n$", COMMANDS),
    (b"[{\r\n\"", RDBTOOLS),
    (b"[{\n\"", RDBTOOLS),
    (b"$ion_1_0", "Amazon Ion: export the table as DynamoDB JSON"),
];

pub fn fail_at(line: u64, cause: impl Display) -> CliError {
    CliError::new(Exit::Data, format!("line {line}: {cause}"))
}

#[derive(PartialEq, Eq)]
enum InputState {
    Open,
    Ended,
    Malformed,
}

pub struct Lines {
    input: BufReader<Box<dyn Read>>,
    state: InputState,
    decoder: Decoder,
    /// Decoded input, of which `start..end` is the current line.
    text: String,
    start: usize,
    end: usize,
    number: u64,
    max_bytes: usize,
}

impl Lines {
    pub fn new(
        mut input: Box<dyn Read>,
        encoding: Option<&'static Encoding>,
        max_bytes: usize,
    ) -> Result<Lines, CliError> {
        let mut head = Vec::new();
        let read = input.by_ref().take(8).read_to_end(&mut head);
        read.map_err(|e| CliError::local("cannot read the input", &e))?;
        if let Some((_, what)) = OTHER_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(fail_at(1, format_args!("the input is {what}")));
        }
        // Such text would pass as UTF-8 that is full of NUL.
        if encoding.is_none()
            && Encoding::for_bom(&head).is_none()
            && head.iter().take(2).any(|byte| *byte == 0)
        {
            let cause = "the text is not UTF-8; UTF-16 without a byte order mark needs --encoding \
                         utf-16le or utf-16be";
            return Err(fail_at(1, cause));
        }
        Ok(Lines {
            input: BufReader::with_capacity(CHUNK_BYTES, Box::new(Cursor::new(head).chain(input))),
            state: InputState::Open,
            // A byte order mark overrides the encoding.
            decoder: encoding.unwrap_or(UTF_8).new_decoder(),
            text: String::new(),
            start: 0,
            end: 0,
            number: 0,
            max_bytes,
        })
    }

    /// The current line with its LF, CRLF or CR; empty at the end of the input.
    pub fn current(&self) -> &str {
        &self.text[self.start..self.end]
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn max_bytes(&self) -> usize {
        self.max_bytes
    }

    /// Moves to the next line that is not blank.
    pub fn advance_to_text(&mut self) -> Result<(), CliError> {
        loop {
            self.advance()?;
            // Files that were joined have a byte order mark each.
            self.start = self.end - self.current().trim_start_matches('\u{feff}').len();
            // Programs of DOS end a file with 0x1a.
            if self.current().is_empty() || !matches!(self.current().trim(), "" | "\x1a") {
                return Ok(());
            }
        }
    }

    pub fn advance(&mut self) -> Result<(), CliError> {
        self.start = self.end;
        self.number += 1;
        loop {
            let rest = &self.text.as_bytes()[self.end..];
            let length = memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
            self.end += length;
            self.end += match (&rest[length..], &self.state) {
                ([] | [b'\r'], InputState::Open) => {
                    self.decode_chunk()?;
                    continue;
                }
                ([], InputState::Malformed) => {
                    let advice = match self.current().trim_start().starts_with("{\"db\":") {
                        true => "it has binary values of Redis, so import redis://HOST",
                        false => "name its encoding, as in --encoding windows-1252",
                    };
                    let cause =
                        format!("the text is not {}: {advice}", self.decoder.encoding().name());
                    return Err(fail_at(self.number, cause));
                }
                ([], InputState::Ended) => 0,
                ([b'\r', b'\n', ..], _) => 2,
                _ => 1,
            };
            return Ok(());
        }
    }

    fn decode_chunk(&mut self) -> Result<(), CliError> {
        self.text.drain(..self.start);
        self.end -= std::mem::take(&mut self.start);
        if self.end > self.max_bytes {
            let limit = format_bytes(self.max_bytes as u64);
            let cause = format!("the line has more than {limit}: write one key per line");
            return Err(fail_at(self.number, cause));
        }
        let bytes = self.input.fill_buf();
        let bytes = bytes.map_err(|e| CliError::local("cannot read the input", &e))?;
        let is_last = bytes.is_empty();
        self.text.reserve(CHUNK_BYTES);
        let (result, used) =
            self.decoder.decode_to_string_without_replacement(bytes, &mut self.text, is_last);
        self.input.consume(used);
        self.state = match result {
            DecoderResult::Malformed(..) => InputState::Malformed,
            DecoderResult::InputEmpty if is_last => InputState::Ended,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => InputState::Open,
        };
        Ok(())
    }
}
