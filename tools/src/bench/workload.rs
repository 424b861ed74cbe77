//! What clients do: the data, the mix of operations, and a seeded stream of them.

use std::io::{self, Read};

use anstream::eprintln;
use coronet_net::text::{decode_text, format_bytes};
use serde::{Deserialize, Deserializer, Serialize};

use super::keys::{Distribution, KeyPicker, MAX_KEYS};
use super::random::Random;
use super::ycsb_file::YcsbFile;
use crate::common::args::parse_size;

const MAX_FILE_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Read,
    /// Overwrites a key without reading it.
    Update,
    /// Writes a new key.
    Insert,
    /// Lists the keys that follow a key.
    Scan,
    /// Reads a key, then writes it with the causal context of the read.
    ReadModifyWrite,
    Delete,
}

/// Percentages of the operations; they add up to 100.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Mix {
    pub read: u32,
    pub update: u32,
    pub insert: u32,
    pub scan: u32,
    pub read_modify_write: u32,
    pub delete: u32,
}

impl Mix {
    fn shares(&self) -> [(Operation, &'static str, u32); 6] {
        [
            (Operation::Read, "reads", self.read),
            (Operation::Update, "updates", self.update),
            (Operation::Insert, "inserts", self.insert),
            (Operation::Scan, "scans", self.scan),
            (Operation::ReadModifyWrite, "read-modify-writes", self.read_modify_write),
            (Operation::Delete, "deletes", self.delete),
        ]
    }
}

impl std::fmt::Display for Mix {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let used = self.shares().into_iter().filter(|share| share.2 > 0);
        let parts: Vec<_> = used.map(|(_, name, percent)| format!("{percent} % {name}")).collect();
        f.write_str(&parts.join(", "))
    }
}

/// A workload file is this structure in TOML; every field is optional.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Workload {
    pub name: String,
    /// Keys that exist before the first insert.
    pub keys: u64,
    #[serde(deserialize_with = "deserialize_size")]
    pub key_size: u32,
    #[serde(deserialize_with = "deserialize_size")]
    pub value_size: u32,
    pub distribution: Distribution,
    /// Exponent of the zipfian and latest distributions.
    pub zipf: f64,
    /// The length of a scan is uniform from 1 to this bound, inclusive.
    pub max_scan_length: u32,
    pub mix: Mix,
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            name: "custom".to_owned(),
            keys: 100_000,
            key_size: 24,
            value_size: 1024,
            distribution: Distribution::Uniform,
            zipf: 0.99,
            max_scan_length: 100,
            mix: Mix { read: 90, update: 10, ..Mix::default() },
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum WorkloadError {
    #[error("cannot read the workload {path}: {source}")]
    Unreadable { path: String, source: std::io::Error },
    #[error("{0}see docs/operating/BENCH.md for the fields of a workload file")]
    Syntax(#[from] toml::de::Error),
    #[error("the mix adds up to {0} %: make it 100")]
    MixTotal(u64),
    #[error("{field} is {value}: use {min} to {max}")]
    OutOfRange { field: &'static str, value: f64, min: f64, max: f64 },
}

impl Workload {
    /// Returns the YCSB workload of this name, or else reads the file at this path.
    pub fn load(name_or_path: &str) -> Result<Workload, WorkloadError> {
        if let Some(workload) = Workload::ycsb(name_or_path) {
            return Ok(workload);
        }
        let unreadable = |source| WorkloadError::Unreadable { path: name_or_path.into(), source };
        let text = read_file(name_or_path).map_err(unreadable)?;
        if text.trim().is_empty() {
            eprintln!("coronet: the workload file is empty, so the defaults apply");
        }
        let Some(file) = YcsbFile::recognize(&text) else { return Workload::from_toml(&text) };
        let (workload, ignored) =
            file.into_workload().map_err(|cause| unreadable(io::Error::other(cause)))?;
        if !ignored.is_empty() {
            eprintln!(
                "coronet: ignoring the YCSB properties {ignored:?}; --requests or --seconds sets \
                 the length of a run"
            );
        }
        workload.validate()?;
        Ok(workload)
    }

    pub fn from_toml(text: &str) -> Result<Workload, WorkloadError> {
        let workload: Workload = toml::from_str(text)?;
        workload.validate()?;
        Ok(workload)
    }

    /// The core workloads `a` to `f`, also written `ycsb-a`. The ten fields of 100 bytes of a YCSB
    /// record are one value.
    pub fn ycsb(name: &str) -> Option<Workload> {
        let name = name.to_ascii_lowercase();
        let letter = name.strip_prefix("ycsb-").unwrap_or(&name);
        let none = Mix::default();
        let mix = match letter {
            "a" => Mix { read: 50, update: 50, ..none },
            "b" => Mix { read: 95, update: 5, ..none },
            "c" => Mix { read: 100, ..none },
            "d" => Mix { read: 95, insert: 5, ..none },
            "e" => Mix { scan: 95, insert: 5, ..none },
            "f" => Mix { read: 50, read_modify_write: 50, ..none },
            _ => return None,
        };
        let distribution = if letter == "d" { Distribution::Latest } else { Distribution::Zipfian };
        let name = format!("ycsb-{letter}");
        Some(Workload { name, value_size: 1000, distribution, mix, ..Workload::default() })
    }

    pub fn validate(&self) -> Result<(), WorkloadError> {
        check_range("keys", self.keys as f64, 1.0, MAX_KEYS as f64)?;
        check_range("key_size", self.key_size.into(), 1.0, 65_536.0)?;
        check_range("value_size", self.value_size.into(), 0.0, 16_777_216.0)?;
        check_range("zipf", self.zipf, 0.001, 10.0)?;
        check_range("max_scan_length", self.max_scan_length.into(), 1.0, 10_000.0)?;
        match self.mix.shares().iter().map(|share| u64::from(share.2)).sum() {
            100 => Ok(()),
            total => Err(WorkloadError::MixTotal(total)),
        }
    }

    /// Requires a valid workload. Equal seeds give equal streams.
    pub fn generate_operations(&self, seed: u64) -> Operations {
        let shares = self.mix.shares().into_iter();
        let mut all = shares.flat_map(|(op, _, percent)| std::iter::repeat_n(op, percent as usize));
        Operations {
            by_percent: std::array::from_fn(|_| all.next().unwrap_or(Operation::Read)),
            picker: KeyPicker::new(self.distribution, self.keys, self.zipf, seed),
            random: Random::new(!seed),
            max_scan_length: self.max_scan_length,
        }
    }
}

fn read_file(path: &str) -> io::Result<String> {
    let file = std::fs::File::open(path).map_err(|error| {
        io::Error::new(error.kind(), format!("{error}; use a to f for YCSB, or a workload file"))
    })?;
    let mut bytes = Vec::new();
    if file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
        let limit = format_bytes(MAX_FILE_BYTES);
        return Err(io::Error::other(format!("it exceeds {limit}: shorten it")));
    }
    decode_text(&bytes)
}

/// Accepts a number of bytes, or text such as `4 KiB`.
fn deserialize_size<'de, D: Deserializer<'de>>(input: D) -> Result<u32, D::Error> {
    let size = match toml::Value::deserialize(input)? {
        toml::Value::String(text) => parse_size(&text),
        number => parse_size(&number.to_string()),
    };
    size.map_err(serde::de::Error::custom)
}

fn check_range(field: &'static str, value: f64, min: f64, max: f64) -> Result<(), WorkloadError> {
    match (min..=max).contains(&value) {
        true => Ok(()),
        false => Err(WorkloadError::OutOfRange { field, value, min, max }),
    }
}

/// The endless stream of a workload's operations.
#[derive(Debug)]
pub struct Operations {
    by_percent: [Operation; 100],
    picker: KeyPicker,
    random: Random,
    max_scan_length: u32,
}

impl Operations {
    /// Returns the next operation and the number of its key.
    #[inline]
    pub fn draw_operation(&mut self) -> (Operation, u64) {
        let operation = self.by_percent[self.random.draw_below(100) as usize];
        let key = match operation {
            Operation::Read | Operation::Scan => self.picker.next_read(),
            Operation::Insert => self.picker.next_insert(),
            Operation::Update | Operation::ReadModifyWrite | Operation::Delete => {
                self.picker.next_update()
            }
        };
        (operation, key)
    }

    pub(super) fn draw_updated_key(&mut self) -> u64 {
        self.picker.next_update()
    }

    pub fn draw_scan_length(&mut self) -> u32 {
        1 + self.random.draw_below(self.max_scan_length.into()) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ycsb_streams_follow_their_mix_and_insert_new_keys() {
        for name in ["a", "B", "ycsb-c", "d", "e", "f"] {
            let workload = Workload::load(name).unwrap();
            workload.validate().unwrap();
            let mut operations = workload.generate_operations(1);
            let drawn: Vec<_> = (0..10_000).map(|_| operations.draw_operation()).collect();
            for (operation, _, percent) in workload.mix.shares() {
                let count = drawn.iter().filter(|drawn| drawn.0 == operation).count();
                assert!(count.abs_diff(percent as usize * 100) < 200, "{name} {operation:?}");
            }
            let mut keys = workload.keys;
            for (operation, key) in drawn {
                assert!(if operation == Operation::Insert { key == keys } else { key < keys });
                keys = keys.max(key + 1);
            }
        }
    }

    #[test]
    fn file_overrides_defaults_and_its_mistakes_are_named() {
        let workload = Workload::from_toml("distribution = 'latest'\n[mix]\ndelete = 100").unwrap();
        assert_eq!(workload.distribution, Distribution::Latest);
        assert_eq!(workload.mix.to_string(), "100 % deletes");
        for (text, message) in [
            ("keys = 0", "keys is 0"),
            ("zipf = nan", "zipf is NaN"),
            ("kees = 1", "unknown field `kees`"),
            ("mix.read = 99", "adds up to 99"),
        ] {
            let error = Workload::from_toml(text).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
