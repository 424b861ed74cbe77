//! Key and value of a stored hint; see `docs/internals/FORMATS.md`.

use coronet_ring::{KeyspaceId, NodeId, PartitionId};

const FORMAT_VERSION: u8 = 3;
const VALUE_BYTES: usize = 9;
/// Bytes that the key of a hint adds to the engine key of its object: target and keyspace.
const KEY_OVERHEAD_BYTES: usize = 20;

/// Where the hints for one target in one partition are stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard) struct HintLocation {
    pub target: NodeId,
    pub partition: PartitionId,
}

impl HintLocation {
    pub fn encode_key_prefix(self) -> Vec<u8> {
        [&self.partition.0.to_be_bytes()[..], &self.target.0.to_be_bytes()].concat()
    }

    /// Splits a hint key into its location and the remaining bytes.
    pub fn parse(hint_key: &[u8]) -> Option<(Self, &[u8])> {
        let (partition, rest) = hint_key.split_first_chunk::<2>()?;
        let (target, rest) = rest.split_first_chunk::<16>()?;
        let target = NodeId(u128::from_be_bytes(*target));
        let partition = PartitionId(u16::from_be_bytes(*partition));
        Some((HintLocation { target, partition }, rest))
    }
}

pub(in crate::node::shard) fn encode_hint_key(
    target: NodeId,
    keyspace: KeyspaceId,
    engine_key: &[u8],
) -> Vec<u8> {
    let (partition, key) = engine_key.split_at(engine_key.len().min(2));
    [partition, &target.0.to_be_bytes(), &keyspace.0.to_be_bytes(), key].concat()
}

/// Keyspace and user key of a hint. The user key of a partition hint is empty.
pub(in crate::node::shard) fn decode_hint<'a>(
    hint_key: &'a [u8],
    value: &[u8],
) -> Option<(KeyspaceId, &'a [u8])> {
    HintValue::decode(value)?;
    let (_, rest) = HintLocation::parse(hint_key)?;
    let (keyspace, key) = rest.split_first_chunk::<4>()?;
    Some((KeyspaceId(u32::from_be_bytes(*keyspace)), key))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard::store) struct HintValue {
    /// Counts toward `cluster.max_hint_bytes`.
    pub(super) bytes: u32,
    /// Seconds since the Unix epoch.
    pub(super) written_at: u32,
}

impl HintValue {
    /// `copy_bytes`: what the node stores only because of this hint.
    pub fn new(engine_key: &[u8], copy_bytes: usize, wall_micros: u64) -> Self {
        let bytes = engine_key.len() + KEY_OVERHEAD_BYTES + VALUE_BYTES + copy_bytes;
        HintValue {
            bytes: u32::try_from(bytes).unwrap_or(u32::MAX),
            written_at: u32::try_from(wall_micros / 1_000_000).unwrap_or(u32::MAX),
        }
    }

    pub fn encode(self) -> [u8; VALUE_BYTES] {
        let mut value = [FORMAT_VERSION; VALUE_BYTES];
        value[1..5].copy_from_slice(&self.bytes.to_le_bytes());
        value[5..].copy_from_slice(&self.written_at.to_le_bytes());
        value
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (bytes, written_at) = value.strip_prefix(&[FORMAT_VERSION])?.split_first_chunk()?;
        Some(HintValue {
            bytes: u32::from_le_bytes(*bytes),
            written_at: u32::from_le_bytes(written_at.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    const VALUE: &[u8] = &[3, 134, 0, 0, 0, 7, 0, 0, 0];

    #[test]
    fn encoded_hint_value_decodes_unchanged() {
        let value = HintValue::new(b"\x01\x02key", 100, 7_000_000);
        assert_eq!(value.encode(), VALUE);
        assert_eq!(HintValue::decode(VALUE), Some(value));
    }

    #[test]
    fn encoded_hint_key_decodes_unchanged() {
        let key = encode_hint_key(NodeId(7), KeyspaceId(99), b"\x01\x02key");
        let location = HintLocation { target: NodeId(7), partition: PartitionId(0x0102) };
        assert_eq!(HintLocation::parse(&key).unwrap().0, location);
        assert_eq!(decode_hint(&key, VALUE), Some((KeyspaceId(99), &b"key"[..])));
        assert!(key.starts_with(b"\x01\x02"), "sorted by partition like its object");
        assert!(key.starts_with(&location.encode_key_prefix()));
        assert_eq!((HintLocation::parse(&key[..17]), decode_hint(&key[..19], VALUE)), (None, None));
        assert_eq!(decode_hint(&key, &[2]), None, "an unknown format");
    }

    #[test]
    fn hint_of_the_longest_key_fits_the_engine() {
        let engine_key = vec![0; 2 + coronet_net::Limits::default().max_key as usize];
        let key = encode_hint_key(NodeId(7), KeyspaceId(99), &engine_key);
        assert!(key.len() <= coronet_lsm::Options::default().max_key_bytes);
    }

    #[test]
    fn hint_has_fixed_bytes() {
        let key = pin_bytes("hint.key", &encode_hint_key(NodeId(2), KeyspaceId(3), b"\0\x04key"));
        let value = pin_bytes("hint.value", &HintValue { bytes: 5, written_at: 6 }.encode());
        assert_eq!(decode_hint(&key, &value), Some((KeyspaceId(3), &b"key"[..])));
        let (location, _) = HintLocation::parse(&key).unwrap();
        assert_eq!((location.target, location.partition), (NodeId(2), PartitionId(4)));
        let value = HintValue::decode(&value).unwrap();
        assert_eq!((value.bytes, value.written_at), (5, 6));
    }
}
