//! Converts between records and their fields: the columns of CSV, the members of JSON Lines.

use std::borrow::Cow;
use std::ops::{Index, IndexMut};
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coronet_net::TypedValue;
use data_encoding::HEXLOWER_PERMISSIVE;

use super::args::ImportArgs;
use super::foreign::{describe_missing_type, is_missing_type};
use super::json::{self, TypedParser};
use super::lifetime::{parse_expiry, parse_ttl};
use super::record::{Content, Lifetime, Record, Value, quote};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Field {
    Key,
    Value,
    Type,
    ExpiresAt,
    Encoding,
    KeyEncoding,
    Ttl,
}

pub const FIELDS: [(Field, &str); 7] = [
    (Field::Key, "key"),
    (Field::Value, "value"),
    (Field::Type, "type"),
    (Field::ExpiresAt, "expires_at"),
    (Field::Encoding, "encoding"),
    (Field::KeyEncoding, "key_encoding"),
    (Field::Ttl, "ttl"),
];

/// More than a key takes, because `--lww` stores only one.
const MAX_LISTED_SIBLINGS: usize = 4096;

/// The end of the year 9999, and of RFC 3339.
const LATEST_EXPIRY: Duration = Duration::from_secs(253_402_300_799);

#[derive(Default)]
pub struct Fields<'a>([Option<Cow<'a, str>>; FIELDS.len()]);

impl<'a> Index<Field> for Fields<'a> {
    type Output = Option<Cow<'a, str>>;

    fn index(&self, field: Field) -> &Self::Output {
        &self.0[field as usize]
    }
}

impl IndexMut<Field> for Fields<'_> {
    fn index_mut(&mut self, field: Field) -> &mut Self::Output {
        &mut self.0[field as usize]
    }
}

impl<'a> Fields<'a> {
    pub fn from_json(
        object: &'a str,
        mut find: impl FnMut(&str) -> Result<Option<Field>, String>,
    ) -> Result<Self, String> {
        let mut fields = Fields::default();
        json::visit_members(object, |name, value| {
            let Some(field) = find(name)? else { return Ok(()) };
            if std::mem::replace(&mut fields[field], json::to_text(value)?).is_some() {
                return Err(format!("{} appears twice: remove one", quote(name)));
            }
            Ok(())
        })?;
        Ok(fields)
    }

    pub fn into_record(mut self, args: &ImportArgs) -> Result<Record, String> {
        for (field, name) in [(Field::KeyEncoding, "key"), (Field::Encoding, "value")] {
            if let Some(encoding) = args.find_encoding(name)
                && self.read_trimmed(field).is_empty()
            {
                self[field] = Some(encoding.into());
            }
        }
        let key = self[Field::Key].as_deref().ok_or("the key is missing: add one")?;
        let key = decode_bytes(key, &self.read_word(Field::KeyEncoding))?;
        let values = match &*self.read_word(Field::Type) {
            "siblings" => self.parse_siblings()?,
            _ => vec![self.parse_value(&mut 0)?],
        };
        Ok(Record { key, values })
    }

    /// A field that is not free text; empty if it is absent.
    fn read_trimmed(&self, field: Field) -> &str {
        self[field].as_deref().map_or("", |text| strip_apostrophe(text.trim()))
    }

    fn read_word(&self, field: Field) -> String {
        self.read_trimmed(field).to_ascii_lowercase()
    }

    fn parse_siblings(&self) -> Result<Vec<Value>, String> {
        let own = [Field::Encoding, Field::ExpiresAt, Field::Ttl];
        if own.iter().any(|field| !self.read_trimmed(*field).is_empty()) {
            return Err("each sibling has its own encoding and lifetime: move them there".into());
        }
        let find = |name: &str| match FIELDS.iter().find(|(_, known)| *known == name) {
            None | Some((Field::Key | Field::KeyEncoding, _)) => {
                Err(format!("a sibling has no field {}: remove it", quote(name)))
            }
            Some((field, _)) => Ok(Some(*field)),
        };
        let mut siblings = Vec::new();
        let mut typed_bytes = 0;
        json::visit_elements(self.read_trimmed(Field::Value), |sibling| {
            if siblings.len() == MAX_LISTED_SIBLINGS {
                return Err(format!("the key has over {MAX_LISTED_SIBLINGS} siblings: merge them"));
            }
            siblings.push(Fields::from_json(sibling, find)?.parse_value(&mut typed_bytes)?);
            Ok(())
        })?;
        if siblings.is_empty() {
            return Err("the list of siblings is empty: leave the key out".into());
        }
        Ok(siblings)
    }

    fn parse_value(&self, typed_bytes: &mut usize) -> Result<Value, String> {
        Ok(Value { content: self.parse_content(typed_bytes)?, lifetime: self.parse_lifetime()? })
    }

    pub fn parse_content(&self, typed_bytes: &mut usize) -> Result<Content, String> {
        let text = self[Field::Value].as_deref();
        let text = text.ok_or("the value is missing: write \"\" for an empty one")?;
        let encoding = self.read_word(Field::Encoding);
        let decode = |text: &str| decode_bytes(text, &encoding);
        match &*self.read_word(Field::Type) {
            "" | "bytes" | "string" => Ok(Content::Plain(decode(text)?)),
            "register" => Ok(Content::Typed(TypedValue::Register(decode(text)?))),
            name @ ("counter" | "set" | "map" | "hash") => {
                let parser = TypedParser { decode: &decode, bytes: typed_bytes };
                let typed = parser.parse(self.read_trimmed(Field::Value))?;
                let found = typed.data_type().name();
                if found != name && !(name == "hash" && is_hash(&typed)) {
                    return Err(format!("the type is {name}, the value a {found}: change one"));
                }
                Ok(Content::Typed(typed))
            }
            other if is_missing_type(other) => Err(describe_missing_type(other)),
            other => Err(format!(
                "unknown type {}: use none, counter, set, register, map or siblings; if no row has \
                 such a type, the column can go into --ignore-columns",
                quote(other)
            )),
        }
    }

    fn parse_lifetime(&self) -> Result<Lifetime, String> {
        match (self.read_trimmed(Field::Ttl), self.read_trimmed(Field::ExpiresAt)) {
            ("", "") => Ok(Lifetime::OfKeyspace),
            ("", time) => parse_expiry(time),
            (ttl, "") => parse_ttl(ttl),
            _ => Err("both ttl and expires_at are set: remove one".into()),
        }
    }

    pub fn from_record(record: &'a Record) -> Self {
        let mut fields = Fields::default();
        if let [value] = &record.values[..] {
            fields = Fields::from_value(value);
        } else {
            let siblings = record.values.iter().map(|value| Fields::from_value(value).to_json());
            let list = format!("[{}]", siblings.collect::<Vec<_>>().join(","));
            fields[Field::Value] = Some(list.into());
            fields[Field::Type] = Some("siblings".into());
        }
        fields.set_bytes(Field::Key, Field::KeyEncoding, &record.key);
        fields
    }

    fn from_value(value: &'a Value) -> Self {
        let mut fields = Fields::default();
        match &value.content {
            Content::Plain(bytes) | Content::Typed(TypedValue::Register(bytes)) => {
                fields.set_bytes(Field::Value, Field::Encoding, bytes);
            }
            Content::Typed(typed) => {
                let as_text = json::format_typed(typed, |it| String::from_utf8(it.to_vec()).ok());
                fields[Field::Encoding] = as_text.is_none().then_some("base64".into());
                let as_base64 = || json::format_typed(typed, |it| Some(STANDARD.encode(it)));
                fields[Field::Value] = as_text.or_else(as_base64).map(|it| it.to_string().into());
            }
        }
        if let Content::Typed(typed) = &value.content {
            fields[Field::Type] = Some(typed.data_type().name().into());
        }
        match value.lifetime {
            Lifetime::OfKeyspace => {}
            Lifetime::Unlimited => fields[Field::ExpiresAt] = Some("never".into()),
            Lifetime::Until(time) => {
                let time = humantime::format_rfc3339(UNIX_EPOCH + time.min(LATEST_EXPIRY));
                fields[Field::ExpiresAt] = Some(time.to_string().into());
            }
            Lifetime::Remaining(ttl, _) => {
                fields[Field::Ttl] = Some(humantime::format_duration(ttl).to_string().into());
            }
        }
        fields
    }

    fn set_bytes(&mut self, field: Field, encoding: Field, bytes: &'a [u8]) {
        let text = str::from_utf8(bytes);
        self[encoding] = text.is_err().then_some("base64".into());
        self[field] = Some(text.map_or_else(|_| STANDARD.encode(bytes).into(), Cow::from));
    }

    pub fn has_json_value(&self) -> bool {
        self[Field::Type].as_deref().is_some_and(|name| name != "register")
    }

    pub fn to_json(&self) -> String {
        let members = FIELDS.iter().filter_map(|&(field, name)| {
            let text = self[field].as_deref()?;
            Some(match field == Field::Value && self.has_json_value() {
                true => format!("\"{name}\":{text}"),
                false => format!("\"{name}\":{}", json::format_string(text)),
            })
        });
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    }
}

/// A hash of Redis is a map of registers.
fn is_hash(value: &TypedValue) -> bool {
    let is_register = |field: &TypedValue| matches!(field, TypedValue::Register(_));
    matches!(value, TypedValue::Map(fields) if fields.values().all(is_register))
}

/// Some spreadsheets save the apostrophe that marks text, others remove it.
fn strip_apostrophe(text: &str) -> &str {
    text.strip_prefix('\'').unwrap_or(text)
}

pub fn decode_bytes(text: &str, encoding: &str) -> Result<Vec<u8>, String> {
    match encoding {
        "" | "utf-8" | "utf8" => Ok(text.into()),
        "apostrophe" => Ok(strip_apostrophe(text).into()),
        "json" => json::parse_string(text).map(Vec::from),
        "base64" => STANDARD
            .decode(strip_apostrophe(text.trim()))
            .map_err(|_| format!("{} is not base64: correct it or its encoding", quote(text))),
        "hex" => {
            let digits = strip_apostrophe(text.trim());
            let digits = digits.strip_prefix("0x").or(digits.strip_prefix("0X")).unwrap_or(digits);
            let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes());
            bytes.map_err(|_| format!("{} is not hex: correct it or its encoding", quote(text)))
        }
        _ => Err(format!(
            "unknown encoding {}: use utf-8, base64, hex, apostrophe or json",
            quote(encoding)
        )),
    }
}
