//! What the names of columns and JSON members mean.

use super::args::ImportArgs;
use super::fields::{FIELDS, Field};
use super::record::quote;

/// The width of a spreadsheet.
pub const MAX_COLUMNS: usize = 16_384;

pub const TABLE_ADVICE: &str = "for a table of Cassandra or DynamoDB, add --from cqlsh, --from \
                                dsbulk or --from dynamodb";

pub fn is_same_name(one: &str, other: &str) -> bool {
    let fold = |byte: u8| if b" -".contains(&byte) { b'_' } else { byte.to_ascii_lowercase() };
    one.trim().bytes().map(fold).eq(other.trim().bytes().map(fold))
}

pub fn is_ignored(name: &str, args: &ImportArgs) -> bool {
    args.ignore_columns.iter().any(|ignored| is_same_name(name, ignored))
}

pub fn is_like_lifetime(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace(['_', '-', ' '], "");
    name.starts_with("ttl")
        || name.ends_with("ttl")
        || name.contains("expir")
        || name.contains("timetolive")
}

/// The field of a column or member; `None` if the user ignores it.
pub fn find_field(name: &str, args: &ImportArgs) -> Result<Option<Field>, String> {
    if is_ignored(name, args) {
        return Ok(None);
    }
    let chosen = [(Field::Key, args.key_name()), (Field::Value, args.value_name())];
    let expiry = args.expiry_column.as_deref().map(|name| (Field::ExpiresAt, name));
    let mut known = chosen.iter().chain(&expiry).chain(&FIELDS[chosen.len()..]);
    if let Some((field, _)) = known.find(|(_, known)| is_same_name(name, known)) {
        return Ok(Some(*field));
    }
    let advice = if name.to_ascii_lowercase().starts_with("ttl(") {
        "it is a lifetime of Cassandra, so add --from cqlsh or --from dsbulk".to_owned()
    } else if is_like_lifetime(name) {
        "rename it to ttl if it has seconds to live, or name it with --expiry-column if it has the \
         time at which the key expires"
            .to_owned()
    } else {
        format!(
            "{TABLE_ADVICE}; otherwise rename it to one of {}, or name it with --key-column, \
             --value-column or --ignore-columns",
            FIELDS.map(|(_, name)| name).join(", ")
        )
    };
    Err(format!("unknown field {}: {advice}", quote(name)))
}

/// The names in options that the file has not had so far.
pub struct MissingNames<'a>(Vec<(&'static str, &'a str)>);

impl<'a> MissingNames<'a> {
    pub fn new(args: &'a ImportArgs) -> Self {
        let ignored = args.ignore_columns.iter().map(|name| ("--ignore-columns", &**name));
        let value = args.value_column.as_deref().map(|name| ("--value-column", name));
        let expiry = args.expiry_column.as_deref().map(|name| ("--expiry-column", name));
        let listed = args.from.iter().flat_map(|it| &it.columns).map(|it| ("--from", &*it.name));
        MissingNames(ignored.chain(value).chain(expiry).chain(listed).collect())
    }

    pub fn remove(&mut self, name: &str) {
        self.0.retain(|(_, missing)| !is_same_name(name, missing));
    }

    pub fn check(&self) -> Result<(), String> {
        self.0.first().map_or(Ok(()), |(option, name)| {
            Err(format!("the file has no column {}: correct {option}", quote(name)))
        })
    }
}
