//! Shows the bytes of users legibly, without letting them act on a terminal or a page.

use std::borrow::Cow;

/// One line, distinct for distinct bytes: like `escape_ascii`, but printable UTF-8 stays as it is.
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character.is_ascii() || is_control(character) || is_invisible(character) {
                push_escaped(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(character);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text
}

/// [`escape_bytes`] for the start of a longer key. Ends with `…`, which also replaces a character
/// that was cut in two.
pub fn escape_start(start: &[u8]) -> String {
    let whole = match std::str::from_utf8(start) {
        Err(error) if error.error_len().is_none() => &start[..error.valid_up_to()],
        _ => start,
    };
    escape_bytes(whole) + "…"
}

/// Makes finished output safe for a terminal. Line ends and tabs stay, and JSON stays valid.
pub fn escape_controls(output: &[u8]) -> String {
    let mut text = String::new();
    for chunk in output.utf8_chunks() {
        for character in chunk.valid().replace("\r\n", "\n").chars() {
            if is_control(character) && !matches!(character, '\n' | '\t') {
                text += &format!("\\u{:04x}", u32::from(character));
            } else {
                text.push(character);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text
}

/// Line ends and tabs count; bytes that are not UTF-8 do not.
pub fn has_controls(bytes: &[u8]) -> bool {
    bytes.utf8_chunks().any(|chunk| chunk.valid().contains(is_control))
}

/// For the text of an element, or an attribute in double quotes.
pub fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Reads `%XX` as a byte. `None` for a `%` without two hex digits, which has no clear meaning.
pub fn decode_percent(text: &[u8]) -> Option<Cow<'_, [u8]>> {
    let decoded = Cow::from(percent_encoding::percent_decode(text));
    // The library leaves such a `%` as it is; each other one saves two bytes.
    let escapes = text.iter().filter(|byte| **byte == b'%').count();
    (decoded.len() + 2 * escapes == text.len()).then_some(decoded)
}

fn push_escaped(text: &mut String, bytes: &[u8]) {
    text.extend(bytes.escape_ascii().map(char::from));
}

/// Includes Unicode's line separators and the characters that reorder the text after them.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Characters that make two keys look alike. Excludes the joiners, which Persian and emoji need.
fn is_invisible(character: char) -> bool {
    character.is_whitespace()
        || "\u{ad}\u{61c}\u{200b}\u{200e}\u{200f}\u{2060}\u{feff}".contains(character)
}
