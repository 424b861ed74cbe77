//! Converts between records and their fields: the columns of CSV, the members of JSON Lines.

use std::borrow::Cow;
use std::ops::{Index, IndexMut};
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coronet_net::TypedValue;

use super::args::ImportArgs;
use super::json::{self, Members};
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

/// The end of the year 9999, and of RFC 3339.
const LATEST_EXPIRY: Duration = Duration::from_secs(253_402_300_799);

/// The field of a column or member; `None` if the user ignores it.
pub fn find_field(name: &str, args: &ImportArgs) -> Result<Option<Field>, String> {
    let fold = |byte: u8| if b" -".contains(&byte) { b'_' } else { byte.to_ascii_lowercase() };
    let is_named = |other: &str| name.trim().bytes().map(fold).eq(other.bytes().map(fold));
    if args.ignore_columns.iter().any(|ignored| is_named(ignored)) {
        return Ok(None);
    }
    let chosen = [(Field::Key, &*args.key_column), (Field::Value, &*args.value_column)];
    let found = chosen.iter().chain(&FIELDS[chosen.len()..]).find(|(_, name)| is_named(name));
    found.map(|(field, _)| Some(*field)).ok_or_else(|| {
        format!(
            "unknown field {}: rename it to one of {}, or name it with --key-column, \
             --value-column or --ignore-columns",
            quote(name),
            FIELDS.map(|(_, name)| name).join(", ")
        )
    })
}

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
    pub fn from_members(
        members: Members<'a>,
        find: impl Fn(&str) -> Result<Option<Field>, String>,
    ) -> Result<Self, String> {
        let mut fields = Fields::default();
        for (name, value) in members.0 {
            let Some(field) = find(&name)? else { continue };
            if std::mem::replace(&mut fields[field], json::to_text(value)?).is_some() {
                return Err(format!("{} appears twice: remove one", quote(name)));
            }
        }
        Ok(fields)
    }

    pub fn to_record(&self) -> Result<Record, String> {
        let key = self[Field::Key].as_deref().ok_or("the key is missing: add one")?;
        let key = decode_bytes(key, &self.read_word(Field::KeyEncoding))?;
        let values = match &*self.read_word(Field::Type) {
            "siblings" => self.parse_siblings()?,
            _ => vec![self.parse_value()?],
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
        let siblings: Vec<Members<'_>> = json::parse(self.read_trimmed(Field::Value))?;
        if siblings.is_empty() {
            return Err("the list of siblings is empty: leave the key out".into());
        }
        siblings.into_iter().map(|it| Fields::from_members(it, find)?.parse_value()).collect()
    }

    fn parse_value(&self) -> Result<Value, String> {
        let text = self[Field::Value].as_deref();
        let text = text.ok_or("the value is missing: write \"\" for an empty one")?;
        let encoding = self.read_word(Field::Encoding);
        let decode = |text: &str| decode_bytes(text, &encoding);
        let content = match &*self.read_word(Field::Type) {
            "" | "bytes" | "string" => Content::Plain(decode(text)?),
            "register" => Content::Typed(TypedValue::Register(decode(text)?)),
            name @ ("counter" | "set" | "map") => {
                let typed = json::parse_typed(self.read_trimmed(Field::Value), &decode, 0)?;
                let found = typed.data_type().name();
                if found != name {
                    return Err(format!("the type is {name}, the value a {found}: change one"));
                }
                Content::Typed(typed)
            }
            other => {
                return Err(format!(
                    "unknown type {}: use none, counter, set, register, map or siblings, or pass \
                     --ignore-columns type",
                    quote(other)
                ));
            }
        };
        Ok(Value { content, lifetime: self.parse_lifetime()? })
    }

    fn parse_lifetime(&self) -> Result<Lifetime, String> {
        match (self.read_trimmed(Field::Ttl), self.read_trimmed(Field::ExpiresAt)) {
            ("", "") => Ok(Lifetime::OfKeyspace),
            ("", word) | (word, "") if word.eq_ignore_ascii_case("never") => {
                Ok(Lifetime::Unlimited)
            }
            ("", time) => parse_time(time).map(Lifetime::Until).ok_or_else(|| {
                format!(
                    "expires_at {} is not a time with a zone: write it as 2030-01-31T12:00:00Z",
                    quote(time)
                )
            }),
            (text, "") => match parse_ttl(text) {
                Some(ttl) => Ok(Lifetime::Remaining(ttl, Instant::now())),
                None => Err(format!(
                    "ttl {} is not a lifetime: write whole seconds above 0, a unit as in 2h, or \
                     never",
                    quote(text)
                )),
            },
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

/// Some spreadsheets save the apostrophe that marks text, others remove it.
fn strip_apostrophe(text: &str) -> &str {
    text.strip_prefix('\'').unwrap_or(text)
}

fn decode_bytes(text: &str, encoding: &str) -> Result<Vec<u8>, String> {
    match encoding {
        "" | "utf-8" | "utf8" => Ok(text.into()),
        "apostrophe" => Ok(strip_apostrophe(text).into()),
        "json" => json::parse::<String>(text).map(Vec::from),
        "base64" => STANDARD
            .decode(strip_apostrophe(text.trim()))
            .map_err(|_| format!("{} is not base64: correct it or its encoding", quote(text))),
        _ => Err(format!(
            "unknown encoding {}: use utf-8, base64, apostrophe or json",
            quote(encoding)
        )),
    }
}

/// Accepts `60.0`, as data frames write a column with gaps; `1.000` would depend on the country.
fn parse_ttl(text: &str) -> Option<Duration> {
    let seconds = text.strip_suffix(".0").unwrap_or(text).parse().map(Duration::from_secs);
    seconds.or_else(|_| humantime::parse_duration(text)).ok().filter(|ttl| !ttl.is_zero())
}

fn parse_time(text: &str) -> Option<Duration> {
    let (local, zone) = text.split_at(text.rfind(['Z', 'z', '+', '-'])?);
    let local = humantime::parse_rfc3339_weak(local).ok()?.duration_since(UNIX_EPOCH).ok()?;
    if zone.eq_ignore_ascii_case("z") {
        return Some(local);
    }
    let (hours, minutes) = zone[1..].split_once(':').unwrap_or((&zone[1..], "0"));
    let parse = |text: &str, end: u64| text.parse().ok().filter(|number: &u64| *number < end);
    let offset = Duration::from_secs(parse(hours, 24)? * 3600 + parse(minutes, 60)? * 60);
    match &zone[..1] {
        "+" => local.checked_sub(offset),
        "-" => local.checked_add(offset),
        _ => None,
    }
}
