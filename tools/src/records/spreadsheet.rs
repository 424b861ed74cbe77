//! Keeps spreadsheets from reading exported text as a formula, number, date or truth value.

use super::fields::{Field, Fields};
use super::json::format_string;

/// Excel holds no longer text in a cell, in UTF-16 units.
pub const MAX_CELL_CHARS: usize = 32_767;

/// A spreadsheet splits at the separator of its country, whichever the file has. It then meets the
/// quotes of a cell in the middle of a field, where they protect nothing. Tabs are escaped anyway.
const SEPARATORS: [char; 3] = [',', ';', '|'];
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

/// Excel saves longer numbers in scientific notation.
const MAX_NUMBER_CHARS: usize = 11;

/// Truth values and numbers without digits, in the languages of spreadsheets that are ASCII.
const RESERVED_WORDS: &str = "true false inf infinity nan wahr falsch vrai faux verdadero falso \
    vero verdadeiro waar onwaar sant falskt sand falsk sann usann tosi prawda pravda nepravda igaz \
    hamis cert fals";

/// Each change of text is declared as its encoding, so other files retain their apostrophes.
pub fn protect_fields(fields: &mut Fields<'_>) {
    protect_text(fields, Field::Key, Field::KeyEncoding);
    let is_long = fields[Field::Value].as_ref().is_some_and(|it| it.len() > MAX_NUMBER_CHARS);
    if !fields.has_json_value() {
        protect_text(fields, Field::Value, Field::Encoding);
    } else if is_long && fields[Field::Type].as_deref() == Some("counter") {
        add_apostrophe(fields, Field::Value);
    } else if let Some(json) = &mut fields[Field::Value] {
        *json = escape_unsafe(json).into();
    }
    add_apostrophe(fields, Field::ExpiresAt);
}

pub fn has_overlong_cell(fields: &Fields<'_>) -> bool {
    let mut cells = fields[Field::Key].iter().chain(&fields[Field::Value]);
    cells.any(|text| text.len() > MAX_CELL_CHARS && text.encode_utf16().count() > MAX_CELL_CHARS)
}

fn protect_text(fields: &mut Fields<'_>, field: Field, encoding: Field) {
    let Some(text) = fields[field].as_deref() else { return };
    if text.starts_with('\'')
        || text.trim() != text
        || mark_unsafe(text).any(|(_, is_unsafe)| is_unsafe)
    {
        fields[field] = Some(escape_unsafe(&format_string(text)).into());
        fields[encoding] = Some("json".into());
    } else if !is_always_text(text) {
        add_apostrophe(fields, field);
        fields[encoding].get_or_insert("apostrophe".into());
    }
}

/// Whether a spreadsheet may drop the character, or end a line at it.
fn is_fragile(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}

/// Each character, and whether it is fragile or would begin a formula behind a separator.
fn mark_unsafe(text: &str) -> impl Iterator<Item = (char, bool)> {
    text.chars().scan(false, |is_cell_start, c| {
        let is_unsafe = is_fragile(c) || (*is_cell_start && FORMULA_STARTS.contains(&c));
        let is_skipped = c == '"' || c.is_whitespace();
        *is_cell_start = SEPARATORS.contains(&c) || (*is_cell_start && is_skipped);
        Some((c, is_unsafe))
    })
}

/// Such characters occur only within strings, because no record has an array of numbers.
fn escape_unsafe(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for (c, is_unsafe) in mark_unsafe(json) {
        match is_unsafe {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
            false => escaped.push(c),
        }
    }
    escaped
}

fn add_apostrophe(fields: &mut Fields<'_>, field: Field) {
    if let Some(text) = &mut fields[field] {
        text.to_mut().insert(0, '\'');
    }
}

/// Lists what is safe, because letters can begin a date or an amount: `SEPT2`, `EUR 5`.
fn is_always_text(text: &str) -> bool {
    let rest = text.trim_start_matches(char::is_alphabetic);
    if rest.is_empty() {
        text.is_ascii() && !RESERVED_WORDS.split(' ').any(|word| word.eq_ignore_ascii_case(text))
    } else if rest.len() == text.len() {
        text.starts_with(['{', '['])
    } else {
        rest.starts_with([':', '_']) || !rest.contains(char::is_numeric)
    }
}
