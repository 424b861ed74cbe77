//! Makes a record of each row of a table.

use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::description::{Notation, Role};
use super::{Columns, Datum, Description, Exporter, Refusal, cassandra, dynamodb};
use crate::common::exit::CliError;
use crate::records::args::ImportArgs;
use crate::records::fields::{Field, Fields, decode_bytes};
use crate::records::json;
use crate::records::lifetime::parse_expiry;
use crate::records::lines::fail_at;
use crate::records::names::{MissingNames, is_ignored, is_same_name};
use crate::records::queue::Sender;
use crate::records::record::{Content, Lifetime, Origin, Record, Value, quote};

const KEY_SEPARATOR: u8 = b':';
/// The columns of a row that were written together can differ by this many seconds.
const MAX_TTL_DIFFERENCE: u64 = 2;

type Column = (String, Datum);

pub struct Table<'a> {
    description: Description,
    args: &'a ImportArgs,
    queue: &'a Sender,
    missing: MissingNames<'a>,
    /// For the value and each column of the key: whether a row has had text that no blob can be.
    has_had_text: Vec<bool>,
    /// How the first record was made.
    mapping: Option<String>,
}

impl<'a> Table<'a> {
    pub fn new(
        description: Description,
        args: &'a ImportArgs,
        queue: &'a Sender,
    ) -> Result<Self, CliError> {
        args.refuse_db()?;
        if let Some(option) = args.find_column_option() {
            let example = Description::new(description.exporter).with_key("owner").with_key("id");
            return Err(CliError::usage(format!(
                "{option} does not apply to a table: list its columns as in {}",
                example.with("body", Some(Role::Value), None)
            )));
        }
        let has_had_text = vec![false; 1 + description.list_names(Role::Key).count().max(1)];
        let missing = MissingNames::new(args);
        Ok(Table { description, args, queue, missing, has_had_text, mapping: None })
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

    fn is_dynamodb(&self) -> bool {
        self.description.exporter == Exporter::Dynamodb
    }

    pub fn send_object(&mut self, line: u64, object: &str) -> Result<(), CliError> {
        if !self.is_dynamodb() {
            return self.send_row(line, cassandra::parse_row(object).map_err(Refusal::Row));
        }
        let item = dynamodb::parse_item(object);
        // Unlike all other exports, this one does not begin with the key.
        if let Ok(item) = &item
            && self.description.list_names(Role::Key).next().is_none()
            && find_column(item, "key").is_none()
        {
            let cause = format!(
                "the export of DynamoDB does not say which of {} is the key: name the partition \
                 key and any sort key, as in {}",
                list_names(item.iter()),
                self.description.with_key("pk").with_key("sk")
            );
            return Err(fail_at(line, cause));
        }
        self.send_row(line, item.map_err(Refusal::Row))
    }

    pub(super) fn send_row(
        &mut self,
        line: u64,
        row: Result<Columns, Refusal>,
    ) -> Result<(), CliError> {
        let had_mapping = self.mapping.is_some();
        let record = match row.and_then(|row| self.build_record(row)) {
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
        row.iter().for_each(|(name, _)| self.missing.remove(name));
        row.retain(|(name, _)| !is_ignored(name, self.args) && !name.starts_with("writetime("));
        let ttls = Vec::from_iter(row.extract_if(.., |(name, _)| self.is_ttl(name)));
        let keys = self.find_key_columns(&row)?;
        let expiry = self.description.list_names(Role::Expiry).find_map(|it| find_column(&row, it));
        let is_other = |column: &&Column| !keys.iter().chain(&expiry).any(|it| it.0 == column.0);
        let others = Vec::from_iter(row.iter().filter(is_other));
        self.refuse_unlisted_lifetime(&others)?;
        let single = match (self.description.list_names(Role::Value).next(), &others[..]) {
            (Some(name), _) => Some(find_column(&row, name).ok_or_else(|| describe_null(name))?),
            // The items of one table differ in their attributes.
            (None, &[only]) if !self.is_dynamodb() || is_same_name(&only.0, "value") => Some(only),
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
            None => self.refuse_blobs_in_row(&others).map(|()| format_row(&row))?,
        };
        let lifetime = match expiry.and_then(|(_, datum)| datum.as_text()) {
            Some(time) if self.is_dynamodb() && is_plain_number(time) => dynamodb::parse_ttl(time),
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

    fn is_ttl(&self, name: &str) -> bool {
        find_ttl_subject(name).is_some()
            || self.description.find(name).is_some_and(|it| it.role == Some(Role::Ttl))
    }

    /// The exporters write the primary key first.
    fn find_key_columns<'r>(&self, row: &'r [Column]) -> Result<Vec<&'r Column>, Refusal> {
        let find = |name| {
            find_column(row, name).ok_or_else(|| {
                let names = list_names(row.iter());
                Refusal::File(format!("{} is none of {names}: correct --from", quote(name)))
            })
        };
        let listed = self.description.list_names(Role::Key).map(find);
        let listed = listed.collect::<Result<Vec<_>, _>>()?;
        if !listed.is_empty() {
            return Ok(listed);
        }
        if let Some(column) = find_column(row, "key") {
            return Ok(vec![column]);
        }
        let (first, others) = row.split_first().ok_or_else(|| describe_null("key"))?;
        let is_like_key =
            |it: &&Column| ["id", "pk", "sk"].iter().any(|name| is_same_name(&it.0, name));
        match others.iter().find(is_like_key) {
            None => Ok(vec![first]),
            Some((name, _)) => Err(Refusal::File(format!(
                "the key can be {}, {} or both: name the whole primary key, as in {}",
                quote(&first.0),
                quote(name),
                self.description.with_key(&first.0).with_key(name)
            ))),
        }
    }

    fn refuse_unlisted_lifetime(&self, columns: &[&Column]) -> Result<(), Refusal> {
        let table = &self.description;
        if table.columns.iter().any(|it| matches!(it.role, Some(Role::Expiry | Role::Ttl))) {
            return Ok(());
        }
        let can_be_lifetime = |(name, datum): &Column| match self.is_dynamodb() {
            true => dynamodb::can_be_ttl(name, datum),
            false => name.to_lowercase().split(['_', ' ']).any(|word| word == "ttl"),
        };
        let role = if self.is_dynamodb() { Role::Expiry } else { Role::Ttl };
        match columns.iter().find(|it| can_be_lifetime(it) && table.find(&it.0).is_none()) {
            None => Ok(()),
            Some((name, _)) => Err(Refusal::File(format!(
                "{} can be the TTL of the table: use {} if it is, or else {}",
                quote(name),
                table.with(name, Some(role), None),
                table.with(name, None, None)
            ))),
        }
    }

    fn refuse_blobs_in_row(&self, columns: &[&Column]) -> Result<(), Refusal> {
        let is_blob = |name| self.find_notation(name).is_some_and(|it| it != Notation::Text);
        match columns.iter().find(|(name, _)| is_blob(name)) {
            None => Ok(()),
            Some((name, _)) => Err(Refusal::File(format!(
                "the row has several values, and its JSON cannot hold the bytes of {}: use {} to \
                 store only those, or give the column no notation",
                quote(name),
                self.description.with(name, Some(Role::Value), None)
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

    fn find_notation(&self, name: &str) -> Option<Notation> {
        self.description.find(name)?.notation
    }

    /// `place` is an index of `has_had_text`.
    fn find_encoding(&mut self, column: &Column, place: usize) -> Result<&'static str, Refusal> {
        let (name, datum) = column;
        match (datum, self.find_notation(name)) {
            (_, Some(Notation::Hex)) => Ok("hex"),
            (Datum::Base64(_), None) | (_, Some(Notation::Base64)) => Ok("base64"),
            (Datum::Typed { encoding, .. }, None) => Ok(encoding),
            (Datum::Untyped(text), None) if !self.has_had_text[place] && !text.is_empty() => {
                self.refuse_possible_blob(name, text)?;
                self.has_had_text[place] = true;
                Ok("")
            }
            _ => Ok(""),
        }
    }

    /// Any word of 4 or 8 letters is base64, too.
    fn refuse_possible_blob(&self, name: &str, text: &str) -> Result<(), Refusal> {
        let table = &self.description;
        let notation = match table.exporter {
            Exporter::Cqlsh(_) | Exporter::Dsbulk if cassandra::is_hex_blob(text) => Notation::Hex,
            Exporter::Dsbulk | Exporter::Dynamodb if STANDARD.decode(text).is_ok() => {
                Notation::Base64
            }
            _ => return Ok(()),
        };
        Err(Refusal::File(format!(
            "{} can be a blob: use {} if it is, or else {}",
            quote(text),
            table.with(name, None, Some(notation)),
            table.with(name, None, Some(Notation::Text))
        )))
    }
}

fn format_row(row: &[Column]) -> Content {
    let members = row.iter().map(|it| format!("{}:{}", json::format_string(&it.0), it.1.to_json()));
    Content::Plain(format!("{{{}}}", Vec::from_iter(members).join(",")).into())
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

/// A spreadsheet that writes an exponent has dropped digits.
fn is_plain_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || b"-.".contains(&byte))
}

/// `body` for the column `ttl(body)`.
fn find_ttl_subject(name: &str) -> Option<&str> {
    let (function, subject) = name.strip_suffix(')')?.split_once('(')?;
    function.eq_ignore_ascii_case("ttl").then_some(subject.trim_matches('"'))
}

/// Cassandra has a lifetime for each column of `values`, Coronet one for the key.
fn combine_ttls(ttls: &[Column], values: &[Column]) -> Result<Lifetime, String> {
    let mut seconds = Vec::new();
    for (name, ttl) in ttls {
        let has_value = |of| find_column(values, of).is_some_and(|it| it.1.as_text().is_some());
        if find_ttl_subject(name).is_none_or(has_value) {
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
                    into a keyspace of its own, as the value in --from"
            .into());
    }
    Ok(match longest {
        u64::MAX => Lifetime::OfKeyspace,
        _ => Lifetime::Remaining(Duration::from_secs(longest), Instant::now()),
    })
}
