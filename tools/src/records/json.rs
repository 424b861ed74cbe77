//! JSON objects with their members as written, and typed values in JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use coronet_net::TypedValue;
use coronet_ring::data_types::MAX_PATH_FIELDS;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::record::quote;

/// Unlike a map, retains repeated names and every digit of a number.
pub struct Members<'a>(pub Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Members<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Members(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Members<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

pub fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    serde_json::from_str(text).map_err(|error| {
        if error.is_eof() {
            return "the JSON ends early: check that the file is complete".to_owned();
        }
        format!("invalid JSON: {error}").replace(" at line 1 column ", " at byte ")
    })
}

/// The content of a string, or any other value as it is written. `None` for null.
pub fn to_text(value: &RawValue) -> Result<Option<Cow<'_, str>>, String> {
    Ok(match value.get() {
        "null" => None,
        text if !text.starts_with('"') => Some(text.into()),
        text if text.contains('\\') => Some(parse::<String>(text)?.into()),
        text => Some(text[1..text.len() - 1].into()),
    })
}

pub fn format_string(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// `depth` counts the maps around the value.
pub fn parse_typed(
    text: &str,
    decode: &dyn Fn(&str) -> Result<Vec<u8>, String>,
    depth: usize,
) -> Result<TypedValue, String> {
    const EMPTY: &str = "an empty set or map cannot be stored: leave it out";
    Ok(match text.as_bytes().first() {
        Some(b'{') if depth > MAX_PATH_FIELDS => {
            return Err(format!("more than {depth} maps are nested: store the value as text"));
        }
        Some(b'{') => {
            let mut fields = BTreeMap::new();
            for (name, value) in parse::<Members<'_>>(text)?.0 {
                let value = parse_typed(value.get(), decode, depth + 1)?;
                if fields.insert(decode(&name)?, value).is_some() {
                    return Err(format!("the map has {} twice: remove one", quote(name)));
                }
            }
            TypedValue::Map(Some(fields).filter(|it| !it.is_empty()).ok_or(EMPTY)?)
        }
        Some(b'[') => {
            let members = Some(parse::<Vec<String>>(text)?).filter(|it| !it.is_empty());
            let members = members.ok_or(EMPTY)?.into_iter().map(|member| decode(&member));
            TypedValue::Set(members.collect::<Result<_, _>>()?)
        }
        Some(b'"') => TypedValue::Register(decode(&parse::<String>(text)?)?),
        _ => TypedValue::Counter(text.strip_suffix(".0").unwrap_or(text).parse().map_err(|_| {
            format!(
                "{} is not a typed value: write a counter as digits within 64 signed bits, a set \
                 as [\"a\"], a map as {{\"a\": \"text\"}}",
                quote(text)
            )
        })?),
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
