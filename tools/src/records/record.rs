//! A key with its values, independent of any format.

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, Instant};

use coronet_net::TypedValue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// What a node adds to each entry of a typed value, and to each name in its path.
pub const ENTRY_BYTES: usize = 21;
pub const NAME_BYTES: usize = 5;
/// The memory of a map or set with one element.
const COLLECTION_BYTES: usize = 640;
const MAX_QUOTED_CHARS: usize = 200;

pub struct Record {
    pub key: Vec<u8>,
    /// Several for siblings, the newest last.
    pub values: Vec<Value>,
}

pub struct Value {
    pub content: Content,
    pub lifetime: Lifetime,
}

pub enum Content {
    Plain(Vec<u8>),
    Typed(TypedValue),
}

#[derive(Clone, Copy)]
pub enum Lifetime {
    OfKeyspace,
    Unlimited,
    /// Since the Unix epoch, by the cluster's clock.
    Until(Duration),
    /// What was left at an instant.
    Remaining(Duration, Instant),
}

/// Where a record comes from, for messages.
pub enum Origin {
    Line(u64),
    Key(Vec<u8>),
}

impl Record {
    /// Of the values with their types and lifetimes.
    pub fn hash_content(&self) -> u64 {
        self.values.iter().fold(0, |hash, value| {
            let (kind, time) = match value.lifetime {
                Lifetime::OfKeyspace => (0, Duration::ZERO),
                Lifetime::Unlimited => (1, Duration::ZERO),
                Lifetime::Until(time) => (2, time),
                Lifetime::Remaining(ttl, _) => (3, ttl),
            };
            let hash = xxh3_64_with_seed(&[kind, value.content.is_typed().into()], hash);
            let hash = xxh3_64_with_seed(&time.as_millis().to_le_bytes(), hash);
            xxh3_64_with_seed(&value.content.encode(), hash)
        })
    }

    pub fn estimate_bytes(&self) -> usize {
        let values = self.values.iter().map(|value| match &value.content {
            Content::Plain(bytes) => size_of::<Value>() + bytes.len(),
            Content::Typed(typed) => {
                value.content.measure() + COLLECTION_BYTES * count_collections(typed)
            }
        });
        self.key.len() + values.sum::<usize>()
    }
}

impl Content {
    pub fn is_typed(&self) -> bool {
        matches!(self, Content::Typed(_))
    }

    /// As in requests and replies.
    pub fn encode(&self) -> Cow<'_, [u8]> {
        match self {
            Content::Plain(bytes) => bytes.into(),
            Content::Typed(typed) => typed.encode().into(),
        }
    }

    /// The bytes that count toward the limits of a node.
    pub fn measure(&self) -> usize {
        match self {
            Content::Plain(bytes) => bytes.len(),
            Content::Typed(typed) => measure_entries(typed, ENTRY_BYTES),
        }
    }
}

fn count_collections(value: &TypedValue) -> usize {
    match value {
        TypedValue::Map(fields) => 1 + fields.values().map(count_collections).sum::<usize>(),
        TypedValue::Set(_) => 1,
        TypedValue::Counter(_) | TypedValue::Register(_) => 0,
    }
}

/// Each entry repeats the `prefix` bytes of its header and path.
fn measure_entries(value: &TypedValue, prefix: usize) -> usize {
    let extend = |name: &Vec<u8>| prefix + NAME_BYTES + name.len();
    match value {
        TypedValue::Map(fields) => {
            fields.iter().map(|(name, value)| measure_entries(value, extend(name))).sum()
        }
        TypedValue::Set(members) => members.iter().map(extend).sum(),
        TypedValue::Counter(_) => prefix + 1,
        TypedValue::Register(bytes) => prefix + 1 + bytes.len(),
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Line(line) => write!(f, "line {line}"),
            Origin::Key(key) => write!(f, "key {}", quote(key)),
        }
    }
}

/// The start of a user's text, legible and without effect on a terminal.
pub fn quote(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let Ok(text) = str::from_utf8(bytes) else {
        return format!("\"{}\"", bytes[..bytes.len().min(MAX_QUOTED_CHARS)].escape_ascii());
    };
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}
