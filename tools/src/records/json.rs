//! Walks JSON objects and arrays without collecting them, and converts typed values.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use coronet_net::TypedValue;
use coronet_ring::data_types::{MAX_PATH_FIELDS, MAX_TYPED_BYTES};
use serde::Deserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::names::MAX_COLUMNS;
use super::record::{ENTRY_BYTES, NAME_BYTES, quote};

pub const ENDS_EARLY: &str = "the JSON ends early: check that the file is complete";

pub type Members<'a> = Vec<(String, &'a RawValue)>;

pub fn list_members(text: &str) -> Result<Members<'_>, String> {
    let mut members = Vec::new();
    visit_members(text, |name, value| {
        if members.len() == MAX_COLUMNS {
            return Err(format!("the object has over {MAX_COLUMNS} members: write one per key"));
        }
        members.push((name.to_owned(), value));
        Ok(())
    })?;
    Ok(members)
}

/// The array of the converted elements.
pub fn convert_array(
    text: &str,
    convert: impl Fn(&str) -> Result<String, String>,
) -> Result<String, String> {
    let mut elements = String::new();
    visit_elements(text, |element| {
        elements += &(convert(element)? + ",");
        Ok(())
    })?;
    Ok(format!("[{}]", elements.trim_end_matches(',')))
}

/// Unlike a map, retains repeated names and every digit of a number.
pub fn visit_members<'a>(
    text: &'a str,
    visit: impl FnMut(&str, &'a RawValue) -> Result<(), String>,
) -> Result<(), String> {
    walk(text, ('{', "an object"), visit)
}

pub fn visit_elements<'a>(
    text: &'a str,
    mut visit: impl FnMut(&'a str) -> Result<(), String>,
) -> Result<(), String> {
    walk(text, ('[', "an array"), |_, element| visit(element.get()))
}

fn walk<'a>(
    text: &'a str,
    (bracket, expected): (char, &str),
    visit: impl FnMut(&str, &'a RawValue) -> Result<(), String>,
) -> Result<(), String> {
    // The parser's own error would quote a string of any length.
    if !text.trim_start().starts_with(bracket) {
        return Err(format!("invalid JSON: expected {expected}, found {}", quote(text)));
    }
    let mut walker = Walker { visit, refusal: None };
    let mut parser = serde_json::Deserializer::from_str(text);
    let walked = parser.deserialize_any(&mut walker).and_then(|()| parser.end());
    walked.map_err(|error| walker.refusal.unwrap_or_else(|| describe_error(&error)))
}

struct Walker<F> {
    visit: F,
    refusal: Option<String>,
}

impl<F> Walker<F> {
    fn stop<E: Error>(&mut self, cause: String) -> E {
        self.refusal = Some(cause);
        E::custom("refused")
    }
}

impl<'a, F: FnMut(&str, &'a RawValue) -> Result<(), String>> Visitor<'a> for &mut Walker<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some((name, value)) = map.next_entry::<String, _>()? {
            (self.visit)(&name, value).map_err(|cause| self.stop::<A::Error>(cause))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(element) = array.next_element()? {
            (self.visit)("", element).map_err(|cause| self.stop::<A::Error>(cause))?;
        }
        Ok(())
    }
}

fn describe_error(error: &serde_json::Error) -> String {
    if error.is_eof() {
        return ENDS_EARLY.to_owned();
    }
    format!("invalid JSON: {error}").replace(" at line 1 column ", " at byte ")
}

pub fn parse_string(text: &str) -> Result<String, String> {
    serde_json::from_str(text).map_err(|error| describe_error(&error))
}

/// The content of a string, or any other value as it is written. `None` for null.
pub fn to_text(value: &RawValue) -> Result<Option<Cow<'_, str>>, String> {
    Ok(match value.get() {
        "null" => None,
        text if !text.starts_with('"') => Some(text.into()),
        text if text.contains('\\') => Some(parse_string(text)?.into()),
        text => Some(text[1..text.len() - 1].into()),
    })
}

pub fn format_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Stops at the size limit of a typed value, which bounds its memory.
pub struct TypedParser<'a> {
    pub decode: &'a dyn Fn(&str) -> Result<Vec<u8>, String>,
    /// What the typed values of the record take so far.
    pub bytes: &'a mut usize,
}

const EMPTY: &str = "an empty set or map cannot be stored: leave it out";

impl TypedParser<'_> {
    pub fn parse(mut self, text: &str) -> Result<TypedValue, String> {
        self.parse_value(text, 0, ENTRY_BYTES)
    }

    /// `depth` counts the maps around the value. Each entry repeats `prefix` bytes.
    fn parse_value(
        &mut self,
        text: &str,
        depth: usize,
        prefix: usize,
    ) -> Result<TypedValue, String> {
        match text.as_bytes().first() {
            Some(b'"') => {
                let bytes = (self.decode)(&parse_string(text)?)?;
                self.count_bytes(prefix + 1 + bytes.len()).map(|()| TypedValue::Register(bytes))
            }
            _ if depth > MAX_PATH_FIELDS => Err(format!(
                "{depth} maps are nested, so the innermost takes only text: store the value as text"
            )),
            Some(b'{') => self.parse_map(text, depth, prefix),
            Some(b'[') => self.parse_set(text, prefix),
            _ => self.count_bytes(prefix + 1).and_then(|()| parse_counter(text)),
        }
    }

    fn parse_map(&mut self, text: &str, depth: usize, prefix: usize) -> Result<TypedValue, String> {
        let mut fields = BTreeMap::new();
        visit_members(text, |written, value| {
            let name = (self.decode)(written)?;
            let value =
                self.parse_value(value.get(), depth + 1, prefix + NAME_BYTES + name.len())?;
            match fields.insert(name, value) {
                Some(_) => Err(format!("the map has {} twice: remove one", quote(written))),
                None => Ok(()),
            }
        })?;
        if fields.is_empty() { Err(EMPTY.into()) } else { Ok(TypedValue::Map(fields)) }
    }

    fn parse_set(&mut self, text: &str, prefix: usize) -> Result<TypedValue, String> {
        let mut members = BTreeSet::new();
        visit_elements(text, |member| {
            let member = (self.decode)(&parse_string(member)?)?;
            let bytes = prefix + NAME_BYTES + member.len();
            if members.insert(member) { self.count_bytes(bytes) } else { Ok(()) }
        })?;
        if members.is_empty() { Err(EMPTY.into()) } else { Ok(TypedValue::Set(members)) }
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), String> {
        *self.bytes += bytes;
        if *self.bytes <= MAX_TYPED_BYTES {
            return Ok(());
        }
        Err(format!(
            "the value takes {} bytes or more, its type {MAX_TYPED_BYTES} at most: split it",
            self.bytes
        ))
    }
}

fn parse_counter(text: &str) -> Result<TypedValue, String> {
    text.strip_suffix(".0").unwrap_or(text).parse().map(TypedValue::Counter).map_err(|_| {
        format!(
            "{} is not a typed value: write a counter as digits within 64 signed bits, a set as \
             [\"a\"], a map as {{\"a\": \"text\"}}",
            quote(text)
        )
    })
}

/// `None` if `encode` fails for a name, member or register.
pub fn format_typed(
    value: &TypedValue,
    encode: fn(&[u8]) -> Option<String>,
) -> Option<serde_json::Value> {
    match value {
        TypedValue::Map(fields) => fields
            .iter()
            .map(|(name, value)| Some((encode(name)?, format_typed(value, encode)?)))
            .collect(),
        TypedValue::Set(members) => members.iter().map(|member| encode(member)).collect(),
        TypedValue::Counter(count) => Some((*count).into()),
        TypedValue::Register(bytes) => encode(bytes).map(Into::into),
    }
}
