//! Makes a record of each row of a table.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::{Columns, Datum, cassandra, dynamodb};
use crate::common::exit::CliError;
use crate::records::args::{Exporter, ImportArgs};
use crate::records::fields::{Field, Fields, decode_bytes};
use crate::records::json;
use crate::records::lifetime::{parse_epoch_seconds, parse_expiry};
use crate::records::lines::fail_at;
use crate::records::names::{MissingNames, is_ignored, is_like_lifetime, is_same_name};
use crate::records::queue::Sender;
use crate::records::record::{Content, Lifetime, Origin, Record, Value, quote};

const KEY_SEPARATOR: u8 = b':';
/// The columns of a row that were written together can differ by this many seconds.
const MAX_TTL_DIFFERENCE: u64 = 2;

type Column = (String, Datum);

enum Refusal {
    Row(String),
    /// An option is missing, without which further rows would be misread.
    File(String),
}

impl From<String> for Refusal {
    fn from(cause: String) -> Self {
        Refusal::Row(cause)
    }
}

/// What the rows so far show about a column without a type.
#[derive(Clone, Copy)]
enum Notation {
    Unknown,
    Text,
    Hex,
}

pub struct Table<'a> {
    exporter: Exporter,
    args: &'a ImportArgs,
    queue: &'a Sender,
    missing: MissingNames<'a>,
    /// Of the value, then of each column of the key.
    notations: Vec<Notation>,
    /// How the first record was made.
    mapping: Option<String>,
}

impl<'a> Table<'a> {
    pub fn new(
        exporter: Exporter,
        args: &'a ImportArgs,
        queue: &'a Sender,
    ) -> Result<Self, CliError> {
        args.refuse_db()?;
        let notations = vec![Notation::Unknown; 1 + args.key_name().split(',').count()];
        Ok(Table {
            exporter,
            args,
            queue,
            missing: MissingNames::new(args),
            notations,
            mapping: None,
        })
    }

    pub fn check_names(&self) -> Result<(), String> {
        self.missing.check()
    }

    pub(super) fn check_header<'n>(
        &mut self,
        names: impl Iterator<Item = &'n str>,
    ) -> Result<(), String> {
        names.for_each(|name| self.missing.remove(name));
        self.check_names()
    }

    pub fn send_object(&mut self, line: u64, object: &str) -> Result<(), CliError> {
        if self.exporter != Exporter::Dynamodb {
            return self.send_row(line, cassandra::parse_row(object));
        }
        let item = dynamodb::parse_item(object);
        // Unlike all other exports, this one does not begin with the key.
        if let Ok(item) = &item
            && self.args.key_column.is_none()
            && find_column(item, "key").is_none()
        {
            let cause = format!(
                "the export of DynamoDB does not say which of {} is the key: name the partition \
                 key and any sort key, as in --key-column pk,sk",
                list_names(item.iter())
            );
            return Err(fail_at(line, cause));
        }
        self.send_row(line, item)
    }

    pub(super) fn send_row(
        &mut self,
        line: u64,
        row: Result<Columns, String>,
    ) -> Result<(), CliError> {
        let had_mapping = self.mapping.is_some();
        let record = match row.map_err(Refusal::Row).and_then(|row| self.build_record(row)) {
            Ok(record) => Ok(record),
            Err(Refusal::Row(cause)) => Err(cause),
            Err(Refusal::File(cause)) => return Err(fail_at(line, cause)),
        };
        if let Some(mapping) = self.mapping.as_ref().filter(|_| !had_mapping) {
            self.queue.send_note(format!("line {line}: {mapping}"))?;
        }
        self.queue.send_record(Origin::Line(line), record)
    }

    fn build_record(&mut self, mut row: Columns) -> Result<Record, Refusal> {
        let is_dynamodb = self.exporter == Exporter::Dynamodb;
        row.iter().for_each(|(name, _)| self.missing.remove(name));
        row.retain(|(name, _)| !is_ignored(name, self.args) && !name.starts_with("writetime("));
        let ttls = Vec::from_iter(row.extract_if(.., |(name, _)| !is_dynamodb && is_ttl(name)));
        let keys = self.find_key_columns(&row)?;
        let expiry = self.find_expiry_column(&row, &keys)?;
        let is_other = |column: &&Column| !keys.iter().chain(&expiry).any(|it| it.0 == column.0);
        let single =
            match (&self.args.value_column, &Vec::from_iter(row.iter().filter(is_other))[..]) {
                (Some(name), _) => {
                    Some(find_column(&row, name).ok_or_else(|| describe_null(name))?)
                }
                // The items of one table differ in their attributes.
                (None, &[only]) if !is_dynamodb || is_same_name(&only.0, "value") => Some(only),
                (None, _) => None,
            };
        let mut key = Vec::new();
        for (index, column) in keys.iter().enumerate() {
            key.extend((index > 0).then_some(KEY_SEPARATOR));
            let text = column.1.as_text().ok_or_else(|| describe_null(&column.0))?;
            key.extend(decode_bytes(text, self.find_encoding(column, 1 + index)?)?);
        }
        let content = match single {
            Some(column) => self.parse_content(column)?,
            None => self.format_row(&row)?,
        };
        let lifetime = match expiry.and_then(|(_, datum)| datum.as_text()) {
            Some(time) if is_dynamodb && (self.args.expiry_column.is_none() || is_number(time)) => {
                dynamodb::parse_ttl(time)
            }
            Some(time) => parse_expiry(time)?,
            None => combine_ttls(&ttls, single.map_or(&row[..], std::slice::from_ref))?,
        };
        self.mapping.get_or_insert_with(|| {
            let value = single.map_or("the row as JSON".to_owned(), |(name, _)| quote(name));
            let expiry = expiry.map(|(name, _)| format!(", the expiry {}", quote(name)));
            let key = list_names(keys.iter().copied());
            format!("the key is {key}, the value {value}{}", expiry.unwrap_or_default())
        });
        Ok(Record { key, values: vec![Value { content, lifetime }] })
    }

    /// The exporters write the primary key first.
    fn find_key_columns<'r>(&self, row: &'r [Column]) -> Result<Vec<&'r Column>, Refusal> {
        let is_chosen = self.args.key_column.is_some() || find_column(row, "key").is_some();
        let is_like_key =
            |it: &&Column| ["id", "pk", "sk"].iter().any(|name| is_same_name(&it.0, name));
        if !is_chosen && let Some((name, _)) = row.iter().skip(1).find(is_like_key) {
            return Err(Refusal::File(format!(
                "the key can be {}, {} or both: name the whole primary key with --key-column, \
                 separated by commas",
                quote(&row[0].0),
                quote(name)
            )));
        }
        let find = |name| match find_column(row, name) {
            Some(column) => Ok(column),
            None => row.first().filter(|_| self.args.key_column.is_none()).ok_or_else(|| {
                let names = list_names(row.iter());
                Refusal::File(format!("{} is none of {names}: correct --key-column", quote(name)))
            }),
        };
        self.args.key_name().split(',').map(find).collect()
    }

    fn find_expiry_column<'r>(
        &self,
        row: &'r [Column],
        keys: &[&Column],
    ) -> Result<Option<&'r Column>, Refusal> {
        if self.args.expiry_column.is_some() {
            return Ok(self.args.expiry_name().and_then(|name| find_column(row, name)));
        }
        let mut candidates = Vec::from_iter(row.iter().filter(|(name, _)| {
            is_like_lifetime(name) && !keys.iter().any(|(key, _)| key == name)
        }));
        if self.exporter != Exporter::Dynamodb {
            let alias = candidates.iter().find(|(name, _)| name.to_lowercase().contains("ttl"));
            return alias.map_or(Ok(None), |(name, _)| {
                Err(Refusal::File(format!(
                    "{} can be the lifetime of the row: rename it to ttl, or keep it as data with \
                     --expiry-column none",
                    quote(name)
                )))
            });
        }
        let usual = candidates.iter().find(|(name, _)| dynamodb::is_ttl_attribute(name)).copied();
        candidates.retain(|(_, datum)| datum.as_text().and_then(parse_epoch_seconds).is_some());
        match candidates[..] {
            [] => Ok(usual),
            [only] if dynamodb::is_ttl_attribute(&only.0) => Ok(Some(only)),
            _ => Err(Refusal::File(format!(
                "the TTL of the table can be in {}: name its attribute with --expiry-column, or \
                 add --expiry-column none",
                list_names(candidates.into_iter())
            ))),
        }
    }

    fn parse_content(&mut self, column: &Column) -> Result<Content, Refusal> {
        let mut fields = Fields::default();
        fields[Field::Value] =
            Some(column.1.as_text().ok_or_else(|| describe_null(&column.0))?.into());
        fields[Field::Encoding] = Some(self.find_encoding(column, 0)?.into());
        if let Datum::Typed { type_name, .. } = column.1 {
            fields[Field::Type] = Some(type_name.into());
        }
        Ok(fields.parse_content(&mut 0)?)
    }

    fn format_row(&self, row: &[Column]) -> Result<Content, Refusal> {
        if self.args.find_encoding("value").is_some_and(|encoding| encoding != "utf-8") {
            let cause = "the row has several values: name the blob with --value-column";
            return Err(Refusal::File(cause.into()));
        }
        let members =
            row.iter().map(|it| format!("{}:{}", json::format_string(&it.0), it.1.to_json()));
        Ok(Content::Plain(format!("{{{}}}", Vec::from_iter(members).join(",")).into()))
    }

    /// `place` is an index of `notations`.
    fn find_encoding(&mut self, column: &Column, place: usize) -> Result<&'static str, Refusal> {
        let part = if place == 0 { "value" } else { "key" };
        let text = match (&column.1, self.args.find_encoding(part)) {
            (Datum::Base64(_), _) => return Ok("base64"),
            (Datum::Typed { encoding, .. }, None) => return Ok(encoding),
            (_, Some(encoding)) => return Ok(encoding),
            (Datum::Untyped(text), None) => text,
            (_, None) => return Ok(""),
        };
        let is_hex = self.exporter != Exporter::Dynamodb && cassandra::is_hex_blob(text);
        let is_base64 = self.exporter != Exporter::Cqlsh && STANDARD.decode(text).is_ok();
        let notation = &mut self.notations[place];
        *notation = match *notation {
            Notation::Text => Notation::Text,
            Notation::Unknown | Notation::Hex if is_hex => Notation::Hex,
            Notation::Hex => {
                return Err(Refusal::File(format!(
                    "{} is text, but the rows above were read as blobs: add --text {part}",
                    quote(text)
                )));
            }
            Notation::Unknown if is_base64 && text.ends_with('=') => {
                return Err(Refusal::File(format!(
                    "{} can be a blob or text: add --base64 {part} or --text {part}",
                    quote(text)
                )));
            }
            // So is any word of 4 or 8 letters.
            Notation::Unknown if is_base64 => Notation::Unknown,
            Notation::Unknown => Notation::Text,
        };
        Ok(if matches!(notation, Notation::Hex) { "hex" } else { "" })
    }
}

fn find_column<'r>(row: &'r [Column], name: &str) -> Option<&'r Column> {
    let exact = row.iter().find(|column| column.0 == name);
    exact.or_else(|| row.iter().find(|column| is_same_name(&column.0, name)))
}

fn list_names<'r>(columns: impl Iterator<Item = &'r Column>) -> String {
    quote(Vec::from_iter(columns.map(|(name, _)| &**name)).join(","))
}

fn describe_null(name: &str) -> String {
    format!("{} is null or missing: give it a value, or remove the row", quote(name))
}

fn is_number(text: &str) -> bool {
    text.parse::<f64>().is_ok()
}

fn is_ttl(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    name == "ttl" || name.starts_with("ttl(")
}

/// Cassandra has a lifetime for each column of `values`, Coronet one for the key.
fn combine_ttls(ttls: &[Column], values: &[Column]) -> Result<Lifetime, String> {
    let mut seconds = Vec::new();
    for (name, ttl) in ttls {
        let of = name.get("ttl(".len()..).map(|it| it.trim_end_matches(')').trim_matches('"'));
        let has_value = |of| find_column(values, of).is_some_and(|it| it.1.as_text().is_some());
        if of.is_none_or(has_value) {
            let text = ttl.as_text().unwrap_or("0");
            let invalid = |_| format!("{} is {}: write whole seconds", quote(name), quote(text));
            seconds.push(match text.parse().map_err(invalid)? {
                // Null and 0 never expire.
                0 => u64::MAX,
                left => left,
            });
        }
    }
    let longest = seconds.iter().copied().max().unwrap_or(u64::MAX);
    if seconds.iter().any(|it| longest - it > MAX_TTL_DIFFERENCE) {
        return Err("the columns expire at different times, a key only as a whole: import each \
                    into a keyspace of its own with --value-column"
            .into());
    }
    Ok(match longest {
        u64::MAX => Lifetime::OfKeyspace,
        _ => Lifetime::Remaining(Duration::from_secs(longest), Instant::now()),
    })
}
