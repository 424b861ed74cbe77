//! The keys of an incomplete partition that may have lost data. For all others it is complete.

use coronet_lsm::ScanRange;
use coronet_ring::bytes::Reader;

/// Bounds the marker of a partition: ranges with more than 16 KiB count as all keys.
const MAX_ENCODED_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LostKeys {
    All,
    /// Engine keys whose quarantine was lifted, in any keyspace.
    Ranges(Vec<ScanRange>),
}

impl LostKeys {
    pub(super) fn contains(&self, engine_key: &[u8]) -> bool {
        let LostKeys::Ranges(ranges) = self else { return true };
        ranges.iter().any(|range| {
            *range.start <= *engine_key && range.end.as_deref().is_none_or(|end| engine_key < end)
        })
    }

    /// The lost keys after a further loss.
    pub(super) fn extend(&self, next: &LostKeys) -> LostKeys {
        let (LostKeys::Ranges(old), LostKeys::Ranges(new)) = (self, next) else {
            return LostKeys::All;
        };
        let both = LostKeys::Ranges([&old[..], new].concat());
        if both.encode().len() <= MAX_ENCODED_BYTES { both } else { LostKeys::All }
    }

    /// Start and end of each range, each with its length (4); no bytes stand for all keys.
    pub(super) fn encode(&self) -> Vec<u8> {
        let LostKeys::Ranges(ranges) = self else { return Vec::new() };
        let mut bytes = Vec::new();
        for range in ranges {
            for key in [&range.start[..], range.end.as_deref().unwrap_or_default()] {
                bytes.extend_from_slice(&(key.len() as u32).to_le_bytes()); // a key is far shorter
                bytes.extend_from_slice(key);
            }
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> LostKeys {
        let ranges = read_ranges(&mut Reader::new(bytes)).filter(|ranges| !ranges.is_empty());
        ranges.map_or(LostKeys::All, LostKeys::Ranges)
    }
}

fn read_ranges(reader: &mut Reader<'_>) -> Option<Vec<ScanRange>> {
    let mut ranges = Vec::new();
    while !reader.is_empty() {
        let start = read_key(reader)?;
        let end = Some(read_key(reader)?).filter(|end| !end.is_empty());
        ranges.push(ScanRange { start, end });
    }
    Some(ranges)
}

fn read_key(reader: &mut Reader<'_>) -> Option<Vec<u8>> {
    let len = reader.u32()? as usize;
    reader.take(len).map(<[u8]>::to_vec)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    fn build_range(start: &[u8], end: Option<&[u8]>) -> LostKeys {
        LostKeys::Ranges(vec![ScanRange { start: start.to_vec(), end: end.map(<[u8]>::to_vec) }])
    }

    #[test]
    fn lost_keys_add_up_and_have_fixed_bytes() {
        let lost = build_range(b"b", Some(b"c")).extend(&build_range(b"d", None));
        assert_eq!(
            [b"a", b"b", b"c", b"e"].map(|key| lost.contains(key)),
            [false, true, false, true]
        );
        assert_eq!(LostKeys::decode(&pin_bytes("incomplete.lost_keys", &lost.encode())), lost);
        assert_eq!(LostKeys::decode(&[]), LostKeys::All);
        assert_eq!(lost.extend(&LostKeys::All), LostKeys::All);
        assert_eq!(lost.extend(&build_range(&[0; MAX_ENCODED_BYTES], None)), LostKeys::All);
    }
}
