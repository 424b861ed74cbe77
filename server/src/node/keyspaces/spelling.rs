//! Rewrites the values of options as every release reads them: a definition is stored and
//! gossiped as text.

use std::time::Duration;

use coronet_lsm::CompactionPolicy;

use super::engine::{
    self, BLOB_THRESHOLD, COMPACTION, DURATION_UNITS, FEED, LINEARIZABLE, MEMTABLE, TTL, YES,
};
use crate::config::{parse_duration, parse_size};

const RELEASED_SIZE_UNITS: [&str; 15] =
    ["", "B", "kB", "KB", "MB", "GB", "TB", "K", "M", "G", "T", "KiB", "MiB", "GiB", "TiB"];
const SIZE_UNITS: [(&str, u64); 6] = [
    ("", 1),
    ("KiB", 1 << 10),
    ("MB", 1_000_000),
    ("MiB", 1 << 20),
    ("GB", 1_000_000_000),
    ("GiB", 1 << 30),
];

/// `None` if the value needs no change, or is invalid in any spelling.
pub(super) fn respell_option(name: &str, value: &str) -> Option<String> {
    match name {
        BLOB_THRESHOLD | FEED | MEMTABLE if !is_released_size(value) => respell_size(value),
        TTL if engine::parse_duration(value).is_err() => respell_duration(value),
        COMPACTION if value.parse::<CompactionPolicy>().is_err() => respell_policy(value),
        LINEARIZABLE => match value.trim().to_ascii_lowercase().as_str() {
            "yes" | "true" | "on" => Some(YES.to_owned()),
            "no" | "false" | "off" => Some(String::new()),
            _ => None,
        },
        _ => None,
    }
}

fn is_released_size(text: &str) -> bool {
    let unit = text.trim().trim_start_matches(|c: char| c.is_ascii_digit());
    RELEASED_SIZE_UNITS.contains(&unit.trim())
}

fn respell_size(text: &str) -> Option<String> {
    format_exactly(parse_size(text)?, &SIZE_UNITS)
}

/// A bare number counts seconds, as in `put --ttl`.
fn respell_duration(text: &str) -> Option<String> {
    let time =
        text.trim().parse().ok().map(Duration::from_secs).or_else(|| parse_duration(text))?;
    let millis = u64::try_from(time.as_millis()).ok().filter(|millis| *millis > 0)?;
    format_exactly(millis, &DURATION_UNITS)
}

fn respell_policy(text: &str) -> Option<String> {
    let (policy, parameters) = text.trim().strip_suffix(')')?.split_once('(')?;
    let parameters = parameters.split(',').map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        let value = match name.trim() {
            "level1" | "table" | "max" => respell_size(value)?,
            "ttl" | "window" => respell_duration(value)?,
            _ => value.trim().to_owned(),
        };
        Some(format!("{}={value}", name.trim()))
    });
    Some(format!("{}({})", policy.trim(), parameters.collect::<Option<Vec<_>>>()?.join(",")))
}

/// Uses the last of `units` that divides `amount`.
fn format_exactly(amount: u64, units: &[(&str, u64)]) -> Option<String> {
    let (name, unit) = units.iter().rfind(|(_, unit)| amount.is_multiple_of(*unit))?;
    Some(format!("{}{name}", amount / unit))
}
