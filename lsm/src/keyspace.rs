//! Options of a keyspace, and their encoding in the manifest (`docs/internals/FORMATS.md`,
//! "Manifest").

use crate::stats::LEVELS;
use crate::{Codec, Options, SyncMode};
use std::time::Duration;

/// Id of a keyspace, chosen by the caller, so that all cores and nodes of a cluster can use the
/// same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct KeyspaceId(pub u32);

impl KeyspaceId {
    /// The keyspace that always exists and cannot be dropped.
    pub const DEFAULT: KeyspaceId = KeyspaceId(0);
}

impl std::fmt::Display for KeyspaceId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Options of one keyspace, stored in the manifest. `None` means the engine's [`Options`] of the
/// same name, as of its latest opening. The compaction policy is separate
/// ([`crate::Keyspace::set_policy`]).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyspaceOptions {
    /// Size of the memtable in percent of [`Options::memtable_bytes`], 1 to 100; `None` is 100. If
    /// the active memtables of all keyspaces together exceed [`Options::memtable_bytes`], the
    /// largest is flushed.
    pub memtable_percent: Option<u32>,
    /// Upper limit of the memtable's size that does not depend on the engine's options, bytes.
    pub max_memtable_bytes: Option<usize>,
    /// See [`Options::block_bytes`].
    pub block_bytes: Option<usize>,
    /// See [`Options::compression`].
    pub compression: Option<[Codec; LEVELS]>,
    /// See [`Options::blob_threshold`].
    pub blob_threshold: Option<usize>,
    /// See [`Options::filter_bits_per_key`].
    pub filter_bits_per_key: Option<u32>,
    /// See [`Options::filter_prefix_bytes`].
    pub filter_prefix_bytes: Option<u32>,
    /// See [`Options::default_ttl`].
    pub default_ttl: Option<Duration>,
    /// See [`Options::durability`].
    pub durability: Option<SyncMode>,
}

/// An encoded option is a tag of 1 byte and a number of 8.
const FIELD_BYTES: usize = 9;

const TAG_MEMTABLE_PERCENT: u8 = 1;
const TAG_BLOCK_BYTES: u8 = 2;
const TAG_FILTER_BITS: u8 = 3;
const TAG_DEFAULT_TTL: u8 = 4;
const TAG_DURABILITY: u8 = 5;
/// One byte per level, little endian; the rest is zero.
const TAG_COMPRESSION: u8 = 6;
const TAG_FILTER_PREFIX: u8 = 7;
const TAG_BLOB_THRESHOLD: u8 = 8;
const TAG_MAX_MEMTABLE: u8 = 9;

impl KeyspaceOptions {
    /// The engine's options, overridden by those set here.
    pub(crate) fn resolve(&self, engine: &Options) -> Options {
        let percent = self.memtable_percent.unwrap_or(100).clamp(1, 100) as usize;
        let share = engine.memtable_bytes / 100 * percent;
        Options {
            memtable_bytes: share.min(self.max_memtable_bytes.unwrap_or(share)).max(1),
            block_bytes: self.block_bytes.unwrap_or(engine.block_bytes),
            compression: self.compression.unwrap_or(engine.compression),
            blob_threshold: self.blob_threshold.unwrap_or(engine.blob_threshold),
            filter_bits_per_key: self.filter_bits_per_key.unwrap_or(engine.filter_bits_per_key),
            filter_prefix_bytes: self.filter_prefix_bytes.unwrap_or(engine.filter_prefix_bytes),
            default_ttl: self.default_ttl.or(engine.default_ttl),
            durability: self.durability.unwrap_or(engine.durability),
            ..engine.clone()
        }
    }

    /// Checks all ranges. The error names the field and its valid range.
    pub(crate) fn validate(&self, engine: &Options) -> Result<(), String> {
        if let Some(percent) = self.memtable_percent
            && !(1..=100).contains(&percent)
        {
            return Err(format!("memtable_percent is {percent}, use 1 to 100"));
        }
        self.resolve(engine).validate()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let fields = [
            (TAG_MEMTABLE_PERCENT, self.memtable_percent.map(u64::from)),
            (TAG_BLOCK_BYTES, self.block_bytes.map(|n| n as u64)),
            (TAG_FILTER_BITS, self.filter_bits_per_key.map(u64::from)),
            (TAG_DEFAULT_TTL, self.default_ttl.map(millis)),
            (TAG_DURABILITY, self.durability.map(|d| u64::from(d == SyncMode::Buffered))),
            (TAG_COMPRESSION, self.compression.map(encode_codecs)),
            (TAG_FILTER_PREFIX, self.filter_prefix_bytes.map(u64::from)),
            (TAG_BLOB_THRESHOLD, self.blob_threshold.map(|n| n as u64)),
            (TAG_MAX_MEMTABLE, self.max_memtable_bytes.map(|n| n as u64)),
        ];
        let mut bytes = Vec::new();
        for (tag, value) in fields {
            if let Some(value) = value {
                bytes.push(tag);
                bytes.extend_from_slice(&value.to_le_bytes());
            }
        }
        bytes
    }

    /// Returns `None` if the bytes are invalid.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (fields, rest) = bytes.as_chunks::<FIELD_BYTES>();
        if !rest.is_empty() {
            return None;
        }
        let mut options = KeyspaceOptions::default();
        for field in fields {
            let value = u64::from_le_bytes(*field[1..].first_chunk()?);
            let small = || u32::try_from(value).ok();
            match field[0] {
                TAG_MEMTABLE_PERCENT => options.memtable_percent = Some(small()?),
                TAG_MAX_MEMTABLE => options.max_memtable_bytes = Some(value.try_into().ok()?),
                TAG_BLOCK_BYTES => options.block_bytes = Some(small()? as usize),
                TAG_BLOB_THRESHOLD => options.blob_threshold = Some(value.try_into().ok()?),
                TAG_FILTER_BITS => options.filter_bits_per_key = Some(small()?),
                TAG_FILTER_PREFIX => options.filter_prefix_bytes = Some(small()?),
                TAG_DEFAULT_TTL => options.default_ttl = Some(Duration::from_millis(value)),
                TAG_DURABILITY => {
                    options.durability = Some(match value {
                        0 => SyncMode::Durable,
                        1 => SyncMode::Buffered,
                        _ => return None,
                    });
                }
                TAG_COMPRESSION => options.compression = Some(decode_codecs(value)?),
                _ => return None,
            }
        }
        Some(options)
    }
}

fn encode_codecs(codecs: [Codec; LEVELS]) -> u64 {
    let mut bytes = [0; 8];
    for (byte, codec) in bytes.iter_mut().zip(codecs) {
        *byte = codec as u8;
    }
    u64::from_le_bytes(bytes)
}

fn decode_codecs(value: u64) -> Option<[Codec; LEVELS]> {
    let mut codecs = [Codec::None; LEVELS];
    for (level, byte) in value.to_le_bytes().into_iter().enumerate() {
        let codec = Codec::from_byte(byte)?;
        match codecs.get_mut(level) {
            Some(slot) => *slot = codec,
            None if codec == Codec::None => {}
            None => return None,
        }
    }
    Some(codecs)
}

const _: () = assert!(LEVELS <= 8, "compression is stored as one byte per level in a number");

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn options_round_trip_and_invalid_bytes_are_refused(
            numbers in proptest::collection::vec(proptest::option::of(0u32..1 << 20), 6),
            codecs in proptest::option::of(proptest::array::uniform7(0u8..3)),
            is_buffered in proptest::option::of(any::<bool>()),
            bytes in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let options = KeyspaceOptions {
                memtable_percent: numbers[0],
                max_memtable_bytes: numbers[1].map(|n| n as usize * 2),
                block_bytes: numbers[1].map(|n| n as usize),
                compression: codecs.map(|c| c.map(|byte| Codec::from_byte(byte).unwrap())),
                filter_bits_per_key: numbers[2],
                filter_prefix_bytes: numbers[4],
                blob_threshold: numbers[5].map(|n| n as usize),
                default_ttl: numbers[3].map(|n| Duration::from_millis(n.into())),
                durability: is_buffered
                    .map(|b| if b { SyncMode::Buffered } else { SyncMode::Durable }),
            };
            let encoded = options.encode();
            prop_assert_eq!(KeyspaceOptions::decode(&encoded), Some(options));
            if !encoded.is_empty() {
                prop_assert_eq!(KeyspaceOptions::decode(&encoded[1..]), None);
            }
            // Must not panic.
            let _ = KeyspaceOptions::decode(&bytes);
        }
    }

    #[test]
    fn unset_options_follow_the_engine() {
        let engine = Options::tiny();
        let own = KeyspaceOptions {
            memtable_percent: Some(25),
            block_bytes: Some(700),
            ..KeyspaceOptions::default()
        };
        let options = own.resolve(&engine);
        assert_eq!(options.memtable_bytes, engine.memtable_bytes / 100 * 25);
        assert_eq!(options.block_bytes, 700);
        assert_eq!(options.filter_bits_per_key, engine.filter_bits_per_key);
        assert!(own.validate(&engine).is_ok());
        let limited = |bytes| KeyspaceOptions { max_memtable_bytes: Some(bytes), ..own.clone() };
        assert_eq!(limited(100).resolve(&engine).memtable_bytes, 100);
        assert_eq!(limited(1 << 30).resolve(&engine).memtable_bytes, options.memtable_bytes);
        let zero = KeyspaceOptions { memtable_percent: Some(0), ..own.clone() };
        assert!(zero.validate(&engine).unwrap_err().contains("memtable_percent"));
        assert!(KeyspaceOptions { block_bytes: Some(1), ..own.clone() }.validate(&engine).is_err());
        let long = KeyspaceOptions { filter_prefix_bytes: Some(513), ..own };
        assert!(long.validate(&engine).unwrap_err().contains("filter_prefix_bytes"));
    }
}
