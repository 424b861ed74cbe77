//! Reads UTF-8 with or without a byte order mark, and UTF-16 with one.

use std::io::{self, BufRead};
use std::path::Path;

use encoding_rs::{DecoderResult, Encoding, UTF_8};

/// Reads a file with [`decode_text`].
pub fn read_text(path: &Path) -> io::Result<String> {
    decode_text(&std::fs::read(path)?)
}

/// Returns the text without its byte order mark, and with `\n` as line end. The error is
/// [`io::ErrorKind::InvalidData`] and names the line; it quotes nothing, as the text may be a secret.
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    decode(bytes).map_err(refuse_line)
}

/// Like [`decode_text`], but yields each line of UTF-8 as soon as it arrives.
pub fn read_lines(mut input: impl BufRead) -> impl Iterator<Item = io::Result<String>> {
    let mut decoded = Vec::new().into_iter();
    let mut lines_read = 0;
    let mut read_line = move || {
        if decoded.len() == 0 {
            let mut bytes = Vec::new();
            input.read_until(b'\n', &mut bytes)?;
            if Encoding::for_bom(&bytes).is_some_and(|(encoding, _)| encoding != UTF_8) {
                input.read_to_end(&mut bytes)?;
            }
            let text = decode(&bytes).map_err(|line| refuse_line(lines_read + line))?;
            decoded = Vec::from_iter(text.lines().map(String::from)).into_iter();
        }
        lines_read += 1;
        Ok(decoded.next())
    };
    std::iter::from_fn(move || read_line().transpose())
}

/// The line that has the byte at `offset`; the first is 1.
pub fn find_line_number(text: impl AsRef<[u8]>, offset: usize) -> usize {
    text.as_ref().iter().take(offset).filter(|byte| **byte == b'\n').count() + 1
}

/// Adds to a parser's `message` if the line at `offset` has a character that only looks like a space
/// or quote, as in text that was copied from a web page.
pub fn explain_syntax_error(text: &str, offset: usize, message: &str) -> String {
    let line = text.lines().nth(find_line_number(text, offset) - 1).unwrap_or_default();
    let is_lookalike =
        |c: &char| !c.is_ascii() && c.is_whitespace() || "‘’“”„\u{200b}\u{feff}".contains(*c);
    let Some(code) = line.chars().find(is_lookalike).map(u32::from) else {
        return message.to_owned();
    };
    format!("{message} (the line has U+{code:04X}, which is no plain space or quote)")
}

/// The error is the number of the invalid line.
fn decode(bytes: &[u8]) -> Result<String, usize> {
    // A byte order mark overrides the encoding.
    let mut decoder = UTF_8.new_decoder();
    let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(room.unwrap_or(0));
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    // UTF-32, and UTF-16 without a mark, pass as text that is full of NUL.
    if let Some(offset) =
        text.find('\0').or((result != DecoderResult::InputEmpty).then_some(text.len()))
    {
        return Err(find_line_number(&text, offset));
    }
    Ok(text.replace(if text.contains('\n') { "\r\n" } else { "\r" }, "\n"))
}

fn refuse_line(line: usize) -> io::Error {
    let message = format!("line {line} has an unknown encoding: save the file as UTF-8");
    io::Error::new(io::ErrorKind::InvalidData, message)
}
