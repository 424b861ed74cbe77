//! The *outline* of a value: its type, its size, and some of its bytes.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::value::{DataType, TypedValue};
use crate::bytes::Reader;

/// No state and no typed value begins with this byte.
const MARK: u8 = 0;

/// Takes the place of a typed value in an excerpt and in a reply. Encoded as the byte 0, the type u8
/// (0 for plain bytes), the size u64, and the bytes up to the end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outline<'a> {
    /// `None` for plain bytes.
    pub data_type: Option<DataType>,
    /// The members of a set, the fields of a map, or else the bytes. A counter has its digits.
    pub size: u64,
    /// Those in the requested range; empty for a set or a map.
    pub bytes: Cow<'a, [u8]>,
}

impl<'a> Outline<'a> {
    /// A range without bytes.
    pub const NO_BYTES: RangeInclusive<i64> = RangeInclusive::new(1, 0);

    /// Negative positions count from the end.
    pub fn of_bytes(bytes: &'a [u8], range: RangeInclusive<i64>) -> Self {
        let (first, last, len) = (*range.start(), *range.end(), bytes.len() as i64);
        let [from, to] = [first, last].map(|at| if at < 0 { (at + len).max(0) } else { at });
        let cut = bytes.get(from as usize..(to.min(len - 1) + 1) as usize);
        let cut = cut.filter(|_| first <= last || first >= 0).unwrap_or_default();
        Outline { data_type: None, size: bytes.len() as u64, bytes: cut.into() }
    }

    /// `encoded`: the typed value of a reply, which the node may have outlined already.
    pub fn of_typed(encoded: &'a [u8], range: RangeInclusive<i64>) -> Option<Self> {
        let mut reader = Reader::new(encoded);
        let data_type = DataType::from_u8(reader.u8()?);
        match data_type {
            None => Self::decode(encoded),
            Some(DataType::Map | DataType::Set) => {
                Some(Outline { data_type, size: reader.u32()?.into(), bytes: Cow::default() })
            }
            Some(DataType::Counter | DataType::Register) => {
                let value = TypedValue::decode(encoded)?;
                let whole = value.to_bytes()?;
                let Outline { size, bytes, .. } = Outline::of_bytes(&whole, range);
                Some(Outline { data_type, size, bytes: bytes.into_owned().into() })
            }
        }
    }

    pub fn is_collection(&self) -> bool {
        matches!(self.data_type, Some(DataType::Map | DataType::Set))
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(&[MARK])?);
        let (data_type, size) = (DataType::from_u8(reader.u8()?), reader.u64()?);
        Some(Outline { data_type, size, bytes: reader.rest().into() })
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let start = [MARK, self.data_type.map_or(0, |it| it as u8)];
        [&start[..], &self.size.to_le_bytes(), &self.bytes].concat()
    }
}
