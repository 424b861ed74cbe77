//! The table of settings: name, bounds and field of each.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use coronet_net::limits::MAX_VALUE_LIMIT_BYTES;
use toml::Value;

use super::value::{
    read_boolean, read_control_core, read_count, read_data_cores, read_duration, read_size,
    read_text,
};
use super::{Config, ConfigError, ENV_PREFIX, cluster};
use crate::node::BlindWrites;

/// Edits between a misspelled variable and the one that is suggested for it.
const MAX_TYPOS: usize = 3;

/// Stores a value in its field or returns what is expected.
type Setter = fn(&mut Config, &Value) -> Result<(), String>;

const SETTINGS: &[(&str, Setter)] = &[
    ("data_dir", |c, v| store(&mut c.data_dir, read_text(v).map(|path| Some(PathBuf::from(path))))),
    ("insecure", |c, v| store(&mut c.insecure, read_boolean(v))),
    ("partitions", |c, v| store(&mut c.partitions, read_partitions(v))),
    ("listen.clients", |c, v| store(&mut c.clients, read_address(v))),
    ("listen.peers", |c, v| store(&mut c.peers, read_address(v))),
    ("listen.http", |c, v| store(&mut c.http, read_address(v).map(Some))),
    ("listen.resp", |c, v| store(&mut c.resp, read_address(v).map(Some))),
    ("cores.data", |c, v| store(&mut c.data_cores, read_data_cores(v))),
    ("cores.control", |c, v| store(&mut c.control_core, read_control_core(v))),
    ("cluster.name", |c, v| store(&mut c.cluster.name, read_text(v).map(str::to_owned))),
    ("cluster.initial_nodes", |c, v| store(&mut c.cluster.initial_nodes, cluster::read_nodes(v))),
    ("cluster.join", |c, v| store(&mut c.cluster.join, read_text(v).map(|at| Some(at.to_owned())))),
    ("cluster.replace", |c, v| store(&mut c.cluster.replace, cluster::read_node_id(v).map(Some))),
    ("cluster.advertise_address", |c, v| {
        store(&mut c.cluster.advertise_address, read_address(v).map(Some))
    }),
    ("cluster.replicas", |c, v| {
        store(&mut c.cluster.replicas, read_count(v, 1, 7).map(|n| n as u8))
    }),
    ("cluster.rack", |c, v| store(&mut c.cluster.rack, read_text(v).map(str::to_owned))),
    ("cluster.quorum_mode", |c, v| store(&mut c.cluster.quorum_mode, cluster::read_quorum_mode(v))),
    ("cluster.repair_rate", |c, v| {
        store(&mut c.cluster.repair_rate, read_size_within(v, 0, 1 << 40))
    }),
    ("cluster.context_secret", |c, v| {
        store(&mut c.cluster.context_secret, read_text(v).map(|secret| Some(secret.to_owned())))
    }),
    ("memory.block_cache", |c, v| {
        store(&mut c.block_cache_bytes, read_size_within(v, 1 << 20, 1 << 44).map(Some))
    }),
    ("memory.memtable", |c, v| store(&mut c.memtable_bytes, read_size_within(v, 1 << 20, 4 << 30))),
    ("write.durability", |c, v| store(&mut c.buffered_by_default, read_buffered(v))),
    ("write.sync_interval", |c, v| store(&mut c.sync_interval, read_sync_interval(v))),
    ("write.blind", |c, v| store(&mut c.blind_writes, read_blind_writes(v))),
    ("limits.key", |c, v| store(&mut c.max_key_bytes, read_size_within(v, 1, 64 << 10))),
    ("limits.value", |c, v| {
        store(&mut c.max_value_bytes, read_size_within(v, 1, MAX_VALUE_LIMIT_BYTES.into()))
    }),
    ("limits.in_flight", |c, v| store(&mut c.max_in_flight, read_count(v, 1, 65_536))),
    ("limits.output_buffer", |c, v| {
        store(&mut c.output_buffer_bytes, read_size_within(v, 64 << 10, 1 << 30))
    }),
    ("limits.connections", |c, v| store(&mut c.max_connections, read_count(v, 1, 1_000_000))),
    ("limits.idle_timeout", |c, v| store(&mut c.idle_timeout, read_duration(v))),
    ("limits.commit_timeout", |c, v| store(&mut c.commit_timeout, read_commit_timeout(v))),
    ("monitor.slow_request", |c, v| store(&mut c.slow_request, read_duration(v))),
    ("shutdown.delay", |c, v| store(&mut c.shutdown_delay, read_duration(v))),
];

fn store<T>(field: &mut T, value: Result<T, String>) -> Result<(), String> {
    *field = value?;
    Ok(())
}

fn read_address(value: &Value) -> Result<SocketAddr, String> {
    let expected = || "must be an address and port such as \"127.0.0.1:4720\"".to_owned();
    read_text(value).ok().and_then(|text| text.parse().ok()).ok_or_else(expected)
}

fn read_partitions(value: &Value) -> Result<u32, String> {
    let number = read_count(value, 16, 32_768)?;
    u32::try_from(number)
        .ok()
        .filter(|number| number.is_power_of_two())
        .ok_or_else(|| "must be a power of two".to_owned())
}

fn read_size_within(value: &Value, low: u64, high: u64) -> Result<u64, String> {
    let bytes = read_size(value)?;
    if (low..=high).contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("must be from {} to {}", format_bytes(low), format_bytes(high)))
}

fn format_bytes(bytes: u64) -> String {
    let units = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1_u64 << 10, "KiB")];
    units
        .into_iter()
        .find(|(unit, _)| bytes >= *unit && bytes.is_multiple_of(*unit))
        .map_or_else(|| format!("{bytes} B"), |(unit, name)| format!("{} {name}", bytes / unit))
}

fn read_buffered(value: &Value) -> Result<bool, String> {
    match value.as_str() {
        Some("durable") => Ok(false),
        Some("buffered") => Ok(true),
        _ => Err("must be \"durable\" or \"buffered\"".to_owned()),
    }
}

fn read_blind_writes(value: &Value) -> Result<BlindWrites, String> {
    match value.as_str() {
        Some("replace") => Ok(BlindWrites::Replace),
        Some("siblings") => Ok(BlindWrites::Siblings),
        _ => Err("must be \"replace\" or \"siblings\"".to_owned()),
    }
}

/// The minimum is 1 ms, which a healthy disk may need for one commit.
fn read_commit_timeout(value: &Value) -> Result<Duration, String> {
    let wait = read_duration(value)?;
    if wait < Duration::from_millis(1) || wait > Duration::from_secs(3600) {
        return Err("must be a duration from 1 ms to 1 h".to_owned());
    }
    Ok(wait)
}

fn read_sync_interval(value: &Value) -> Result<Duration, String> {
    let interval = read_duration(value)?;
    if interval.is_zero() || interval > Duration::from_secs(60) {
        return Err("must be a duration from 1 ms to 60 s".to_owned());
    }
    Ok(interval)
}

impl Config {
    /// Sets one value by name. The caller adds the place to an error.
    pub(super) fn set(&mut self, name: &str, value: &Value) -> Result<(), ConfigError> {
        let Some((_, set)) = SETTINGS.iter().find(|(known, _)| *known == name) else {
            return Err(ConfigError::Unknown {
                place: String::new(),
                name: name.to_owned(),
                closest: find_closest_name(
                    name,
                    SETTINGS.iter().map(|(known, _)| (*known).to_owned()),
                ),
            });
        };
        set(self, value).map_err(|expected| ConfigError::Invalid {
            place: String::new(),
            name: name.to_owned(),
            expected,
            found: value.to_string(),
        })
    }
}

/// All values of a file under their full names.
pub(super) fn flatten(table: &toml::Table) -> Vec<(String, &Value)> {
    let mut found = Vec::new();
    let mut open: Vec<(String, &toml::Table)> = vec![(String::new(), table)];
    while let Some((prefix, table)) = open.pop() {
        for (key, value) in table {
            let name = format!("{prefix}{key}");
            match value {
                Value::Table(inner) => open.push((format!("{name}."), inner)),
                _ => found.push((name, value)),
            }
        }
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found
}

fn variable_name(name: &str) -> String {
    format!("{ENV_PREFIX}{}", name.replace('.', "_").to_uppercase())
}

/// The setting that belongs to an environment variable.
pub(super) fn setting_of_variable(variable: &str) -> Option<&'static str> {
    let found = SETTINGS.iter().find(|(name, _)| variable_name(name) == variable);
    found.map(|(name, _)| *name)
}

/// The variable that was probably meant.
pub(super) fn similar_variable(variable: &str) -> Option<String> {
    let closest = find_closest_name(variable, SETTINGS.iter().map(|(name, _)| variable_name(name)));
    (edit_distance(variable, &closest) <= MAX_TYPOS).then_some(closest)
}

fn find_closest_name(name: &str, candidates: impl Iterator<Item = String>) -> String {
    candidates.min_by_key(|known| edit_distance(name, known)).unwrap_or_default()
}

/// Levenshtein distance in bytes. Only the first 64 bytes of `a` count, which bounds the cost of a
/// hostile file.
fn edit_distance(a: &str, b: &str) -> usize {
    let a = a.as_bytes().get(..64).unwrap_or(a.as_bytes());
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replaced = diagonal + usize::from(*x != y);
            diagonal = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distance_counts_edits() {
        assert_eq!(edit_distance("cache", "cache"), 0);
        assert_eq!(edit_distance("cahce", "cache"), 2);
        assert_eq!(edit_distance("", "abc"), 3);
    }

    #[test]
    fn variable_names_are_unique() {
        let mut names: Vec<_> = SETTINGS.iter().map(|(name, _)| variable_name(name)).collect();
        names.sort();
        let all = names.len();
        names.dedup();
        assert_eq!(names.len(), all);
    }
}
