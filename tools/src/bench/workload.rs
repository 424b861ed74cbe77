//! What clients do: the data, the mix of operations, and a seeded stream of them.

use std::collections::BTreeMap;
use std::io::{self, Read};

use anstream::eprintln;
use coronet_net::text_file::decode_text;
use coronet_text::{format_bytes, format_millis_setting, parse_lifetime};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{Distribution, KeyPicker, MAX_KEYS, ValueSizes};
use super::presets;
use super::random::Random;
use super::ycsb_file::YcsbFile;
use crate::common::args::parse_size;

const MAX_FILE_BYTES: u64 = 64 << 10;
const MAX_LIFETIME_MILLIS: u64 = 36_500 * 86_400_000;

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
    /// Gives a key its whole lifetime again.
    Extend,
    Increment,
    /// Writes one field of a map.
    SetField,
    /// Overwrites a key if it has a value.
    Conditional,
}

/// What all keys of a workload hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    Bytes,
    Counter,
    Map,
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
    pub extend: u32,
    pub increment: u32,
    pub set_field: u32,
    pub conditional: u32,
}

impl Mix {
    fn shares(&self) -> [(Operation, &'static str, u32); 10] {
        [
            (Operation::Read, "reads", self.read),
            (Operation::Update, "updates", self.update),
            (Operation::Insert, "inserts", self.insert),
            (Operation::Scan, "scans", self.scan),
            (Operation::ReadModifyWrite, "read-modify-writes", self.read_modify_write),
            (Operation::Delete, "deletes", self.delete),
            (Operation::Extend, "extensions", self.extend),
            (Operation::Increment, "increments", self.increment),
            (Operation::SetField, "writes of a field", self.set_field),
            (Operation::Conditional, "conditional writes", self.conditional),
        ]
    }

    pub fn value_kind(&self) -> ValueKind {
        match (self.increment, self.set_field) {
            (0, 0) => ValueKind::Bytes,
            (_, 0) => ValueKind::Counter,
            _ => ValueKind::Map,
        }
    }

    /// Percentage of the operations that write a stored key again.
    pub fn count_rewrites(&self) -> u32 {
        self.update
            + self.read_modify_write
            + self.extend
            + self.increment
            + self.set_field
            + self.conditional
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
    /// Of a value, or of a field. The mean of `value_sizes`, if there are any.
    #[serde(deserialize_with = "deserialize_size")]
    pub value_size: u32,
    /// Percentage of the keys by the size of their value.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub value_sizes: BTreeMap<String, u32>,
    /// Percentage of each value that is zeros.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compressible: Option<u8>,
    /// Of every write, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "deserialize_lifetime", serialize_with = "serialize_lifetime")]
    pub lifetime: Option<u64>,
    /// Of each map.
    pub fields: u32,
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
            value_sizes: BTreeMap::new(),
            compressible: None,
            lifetime: None,
            fields: 8,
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
    #[error("{0}")]
    Inconsistent(&'static str),
    #[error("{field} is {value}: use {min} to {max}")]
    OutOfRange { field: &'static str, value: f64, min: f64, max: f64 },
}

impl Workload {
    /// Returns the preset or YCSB workload of this name, or else reads the file at this path.
    pub fn load(name_or_path: &str) -> Result<Workload, WorkloadError> {
        if let Some(workload) = Workload::ycsb(name_or_path) {
            return Ok(workload);
        }
        if let Some(text) = presets::find_preset(name_or_path) {
            return Workload::from_toml(text);
        }
        let unreadable = |source| WorkloadError::Unreadable { path: name_or_path.into(), source };
        let text = read_file(name_or_path).map_err(unreadable)?;
        if text.trim().is_empty() {
            return Err(unreadable(io::Error::other("the file is empty")));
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
        let mut table = DeTable::parse(text)?;
        lower_case(table.get_mut())?;
        let parsed = Workload::deserialize(toml::de::Deserializer::from(table));
        let mut workload = parsed.map_err(|mut error| {
            error.set_input(Some(text));
            error
        })?;
        workload.validate()?;
        workload.value_size = workload.list_sizes().mean();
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
        check_range("compressible", self.compressible.unwrap_or(0).into(), 0.0, 100.0)?;
        check_range("fields", self.fields.into(), 1.0, 1000.0)?;
        match self.mix.shares().iter().map(|share| u64::from(share.2)).sum() {
            100 => {
                self.find_inconsistency().map_or(Ok(()), |it| Err(WorkloadError::Inconsistent(it)))
            }
            total => Err(WorkloadError::MixTotal(total)),
        }
    }

    fn find_inconsistency(&self) -> Option<&'static str> {
        let (mix, sizes) = (&self.mix, &self.value_sizes);
        let plain = mix.update + mix.insert + mix.read_modify_write + mix.conditional;
        if [plain, mix.increment, mix.set_field].iter().filter(|share| **share > 0).count() > 1 {
            Some(
                "a key holds a value, a counter or a map: mix increment or set_field only with read, scan, delete and extend",
            )
        } else if mix.extend > 0 && self.lifetime.is_none() {
            Some("extend needs a lifetime, such as lifetime = \"30m\"")
        } else if sizes
            .keys()
            .any(|size| !parse_size::<u32>(size).is_ok_and(|size| size <= 16 << 20))
        {
            Some(
                "value_sizes has a name that is no size: use 0 to 16MiB, as in { 300 = 90, 4KiB = 10 }",
            )
        } else if !sizes.is_empty() && sizes.values().copied().map(u64::from).sum::<u64>() != 100 {
            Some("the percentages of value_sizes do not add up to 100: correct them")
        } else {
            None
        }
    }

    /// Requires a valid workload.
    pub fn list_sizes(&self) -> ValueSizes {
        let sizes = self.value_sizes.iter();
        let mut all = sizes.flat_map(|(size, percent)| {
            std::iter::repeat_n(parse_size(size).ok(), *percent as usize)
        });
        ValueSizes(std::array::from_fn(|_| all.next().flatten().unwrap_or(self.value_size)))
    }

    /// Size, compressibility and lifetime of the values.
    pub fn describe_values(&self) -> String {
        let mut text = format!("{} byte values", self.value_size);
        text.extend((!self.value_sizes.is_empty()).then_some(" on average"));
        text.extend((self.mix.set_field > 0).then(|| format!(" in {} fields", self.fields)));
        text.extend(self.compressible.map(|percent| format!(", {percent} % compressible")));
        text.extend(self.lifetime.map(|it| format!(", lifetime {}", format_millis_setting(it))));
        text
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
            fields: self.fields,
        }
    }
}

/// Leaves the name of the workload, and units, in which `m` and `M` differ.
fn lower_case(table: &mut DeTable<'_>) -> Result<(), WorkloadError> {
    for (name, mut value) in std::mem::take(table) {
        let lower = name.get_ref().to_ascii_lowercase();
        match (lower.as_str(), value.get_mut()) {
            ("distribution", DeValue::String(word)) => word.to_mut().make_ascii_lowercase(),
            ("mix", DeValue::Table(mix)) => lower_case(mix)?,
            _ => {}
        }
        if table.insert(Spanned::new(name.span(), lower.into()), value).is_some() {
            let text = "a field is in the file twice, in upper and in lower case: remove one";
            return Err(WorkloadError::Inconsistent(text));
        }
    }
    Ok(())
}

fn read_file(path: &str) -> io::Result<String> {
    let file = std::fs::File::open(path).map_err(|error| {
        io::Error::new(error.kind(), format!("{error}; use a to f for YCSB, sessions, rate-limits, carts, events, or a workload file"))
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

/// Milliseconds, at least 1. A number without a unit counts seconds.
pub fn parse_lifetime_millis(text: &str) -> Result<u64, String> {
    let millis = parse_lifetime(text).and_then(|time| u64::try_from(time.as_millis()).ok());
    let millis = millis.filter(|millis| (1..=MAX_LIFETIME_MILLIS).contains(millis));
    millis
        .ok_or_else(|| format!("{text:?} is no lifetime: use 1ms to 36500d, as in 90s, 30m or 7d"))
}

fn deserialize_lifetime<'de, D: Deserializer<'de>>(input: D) -> Result<Option<u64>, D::Error> {
    let millis = match toml::Value::deserialize(input)? {
        toml::Value::String(text) => parse_lifetime_millis(&text),
        number => parse_lifetime_millis(&number.to_string()),
    };
    millis.map(Some).map_err(serde::de::Error::custom)
}

fn serialize_lifetime<S: Serializer>(millis: &Option<u64>, output: S) -> Result<S::Ok, S::Error> {
    millis.map(format_millis_setting).serialize(output)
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
    fields: u32,
}

impl Operations {
    /// Returns the next operation and the number of its key.
    #[inline]
    pub fn draw_operation(&mut self) -> (Operation, u64) {
        let operation = self.by_percent[self.random.draw_below(100) as usize];
        let key = match operation {
            Operation::Read | Operation::Scan => self.picker.next_read(),
            Operation::Insert => self.picker.next_insert(),
            _ => self.picker.next_update(),
        };
        (operation, key)
    }

    pub(super) fn draw_updated_key(&mut self) -> u64 {
        self.picker.next_update()
    }

    pub fn draw_field(&mut self) -> u32 {
        self.random.draw_below(self.fields.into()) as u32
    }

    pub fn draw_scan_length(&mut self) -> u32 {
        1 + self.random.draw_below(self.max_scan_length.into()) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presets_follow_their_mix_and_insert_new_keys() {
        for name in
            ["a", "B", "ycsb-c", "d", "e", "f", "Sessions", "rate_limits", "carts", "events"]
        {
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
    fn keys_have_the_sizes_of_the_distribution_also_after_a_round_trip() {
        let workload =
            Workload::from_toml("lifetime = 90\nvalue_sizes = { 100 = 90, '4 KiB' = 10 }").unwrap();
        assert_eq!((workload.value_size, workload.lifetime), (499, Some(90_000)));
        let copy: Workload =
            serde_json::from_str(&serde_json::to_string(&workload).unwrap()).unwrap();
        assert_eq!(copy, workload);
        let sizes = copy.list_sizes();
        let large = (0..10_000).filter(|key| sizes.get(*key) == 4096).count();
        assert!(large.abs_diff(1000) < 100, "{large}");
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
            ("mix = { update = 50, increment = 50 }", "a counter or a map"),
            ("mix.extend = 100", "needs a lifetime"),
            ("lifetime = 'soon'", "is no lifetime"),
            ("value_sizes = { 100 = 99 }", "do not add up"),
            ("value_sizes = { large = 100 }", "no size"),
        ] {
            let error = Workload::from_toml(text).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
