//! DynamoDB's attributes with their types, as in an export to S3, a scan and the console's CSV.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::value::RawValue;

use super::{Columns, Datum};
use crate::records::json;
use crate::records::lifetime::parse_epoch_seconds;
use crate::records::names::is_like_lifetime;
use crate::records::record::{Lifetime, quote};

/// DynamoDB's own limit.
const MAX_DEPTH: usize = 32;
/// DynamoDB keeps an item whose TTL is further in the past.
const MAX_TTL_AGE: Duration = Duration::from_secs(5 * 365 * 86_400);

pub fn is_export(first: &str) -> bool {
    is_change(first) || parse_item(first).is_ok_and(|columns| !columns.is_empty())
}

/// A line of an incremental export.
pub fn is_change(object: &str) -> bool {
    object.contains("\"WriteTimestampMicros\"") && object.contains("\"Keys\"")
}

/// With or without `{"Item": ...}` around it.
pub(super) fn parse_item(object: &str) -> Result<Columns, String> {
    let mut members = json::list_members(object)?;
    if let [(name, item)] = &members[..]
        && name == "Item"
    {
        members = json::list_members(item.get())?;
    }
    members.into_iter().map(|(name, value)| Ok((name, parse_attribute(value.get(), 0)?))).collect()
}

fn parse_attribute(text: &str, depth: usize) -> Result<Datum, String> {
    let invalid = || format!("{} is not an attribute of DynamoDB: check the file", quote(text));
    let members = json::list_members(text).map_err(|_| invalid())?;
    let [(tag, value)] = &members[..] else { return Err(invalid()) };
    let value = value.get();
    Ok(match (&**tag, value) {
        ("S", _) => Datum::Text(json::parse_string(value)?),
        ("N", _) => parse_number(json::parse_string(value)?),
        ("B", _) => Datum::Base64(json::parse_string(value)?),
        ("BOOL", "true" | "false") => Datum::Json(value.to_owned()),
        ("NULL", "true") => Datum::Null,
        ("SS" | "NS" | "BS", _) => {
            let json = json::convert_array(value, |member| {
                json::parse_string(member).map(|_| member.to_owned())
            })?;
            let encoding = if tag == "BS" { "base64" } else { "" };
            Datum::Typed { type_name: "set", encoding, json }
        }
        ("M", _) if depth < MAX_DEPTH => Datum::Json(convert_map(value, depth)?),
        ("L", _) if depth < MAX_DEPTH => Datum::Json(convert_list(value, depth)?),
        _ => return Err(invalid()),
    })
}

/// Keeps all 38 digits.
fn parse_number(text: String) -> Datum {
    let is_json = text.parse::<f64>().is_ok() && serde_json::from_str::<&RawValue>(&text).is_ok();
    if is_json { Datum::Json(text) } else { Datum::Text(text) }
}

fn convert_map(text: &str, depth: usize) -> Result<String, String> {
    let mut members = String::new();
    json::visit_members(text, |name, value| {
        let value = parse_attribute(value.get(), depth + 1)?.to_json();
        members += &format!("{}:{value},", json::format_string(name));
        Ok(())
    })?;
    Ok(format!("{{{}}}", members.trim_end_matches(',')))
}

fn convert_list(text: &str, depth: usize) -> Result<String, String> {
    json::convert_array(text, |element| Ok(parse_attribute(element, depth + 1)?.to_json()))
}

/// Some versions of the console write the type behind the name, as in `id (S)`.
pub(super) fn split_type(name: &str) -> (&str, &str) {
    let split = name.strip_suffix(')').and_then(|name| name.rsplit_once(" ("));
    let tags = ["S", "N", "B", "BOOL", "NULL", "SS", "NS", "BS", "M", "L"];
    split.filter(|(_, tag)| tags.contains(tag)).unwrap_or((name, ""))
}

/// The console leaves out the type of a cell, but not those within a map or list.
pub(super) fn parse_cell(text: &str, tag: &str) -> Datum {
    match tag {
        _ if text.is_empty() => Datum::Null,
        "S" => Datum::Text(text.to_owned()),
        "N" => parse_number(text.to_owned()),
        "B" => Datum::Base64(text.to_owned()),
        _ if !text.starts_with(['{', '[']) => Datum::Untyped(text.to_owned()),
        _ => convert_map(text, 0)
            .or_else(|_| convert_list(text, 0))
            .map_or_else(|_| Datum::Text(text.to_owned()), Datum::Json),
    }
}

/// The export does not say which attribute the table's TTL uses. It can be any number that is a
/// time in the future, or one in the past with a fitting name.
pub(super) fn can_be_ttl(name: &str, datum: &Datum) -> bool {
    let (Datum::Json(text) | Datum::Untyped(text)) = datum else { return false };
    matches!(parse_ttl(text), Lifetime::Until(time) if time > read_clock() || is_like_lifetime(name))
}

fn read_clock() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// DynamoDB ignores a TTL that is not a recent or future time in seconds.
pub(super) fn parse_ttl(text: &str) -> Lifetime {
    let time = parse_epoch_seconds(text).filter(|time| *time + MAX_TTL_AGE > read_clock());
    time.map_or(Lifetime::OfKeyspace, Lifetime::Until)
}
