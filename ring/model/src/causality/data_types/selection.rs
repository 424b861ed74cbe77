//! The part of a value that a read asks for.

use std::ops::RangeInclusive;

use super::codec::write_bytes;
use super::mutation::{Mutation, MutationOp};
use super::outline::Outline;
use super::path::read_step;
use super::value::DataType;
use crate::bytes::Reader;

const KIND_OUTLINE: u8 = 5;
const KIND_SAMPLE: u8 = 6;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selection<'a> {
    /// Members of a set, or fields of a map. Encoded as at least one of: type u8, length u32, name.
    Names {
        data_type: DataType,
        /// The first step of each selected path, ascending and distinct.
        prefixes: Vec<&'a [u8]>,
    },
    /// The [`Outline`](super::Outline). Encoded as the byte 5, and the first and last position as i64.
    Outline(RangeInclusive<i64>),
    /// So many members of a set, chosen at random. Encoded as the byte 6, count u32 and seed u64.
    Sample { count: u32, seed: u64 },
}

impl<'a> Selection<'a> {
    pub fn encode(data_type: DataType, names: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<u8> {
        let mut bytes = Vec::new();
        for name in names {
            bytes.push(data_type as u8);
            write_bytes(name, &mut bytes);
        }
        bytes
    }

    pub fn encode_outline(range: RangeInclusive<i64>) -> [u8; 17] {
        let mut bytes = [KIND_OUTLINE; 17];
        bytes[1..].copy_from_slice(
            [range.start(), range.end()].map(|it| it.to_le_bytes()).as_flattened(),
        );
        bytes
    }

    pub fn encode_sample(count: u32, seed: u64) -> Vec<u8> {
        [&[KIND_SAMPLE][..], &count.to_le_bytes(), &seed.to_le_bytes()].concat()
    }

    /// What the result of the mutation depends on.
    pub fn encode_targets(mutation: &Mutation) -> Vec<u8> {
        match (&mutation.path[..], &mutation.op) {
            ([field, ..], _) => Self::encode(DataType::Map, [field]),
            ([], MutationOp::Add(names) | MutationOp::Remove(names)) => {
                Self::encode(DataType::Set, names)
            }
            ([], MutationOp::RemoveFields(names)) => Self::encode(DataType::Map, names),
            ([], MutationOp::AssignFields(fields)) => {
                Self::encode(DataType::Map, fields.iter().map(|(name, _)| name))
            }
            ([], MutationOp::Increment(_) | MutationOp::Assign(_) | MutationOp::Touch) => {
                Self::encode_outline(Outline::NO_BYTES).to_vec()
            }
        }
    }

    /// The names of all these encoded selections; `None` unless all have names of one type.
    pub fn unite(selections: impl Iterator<Item = &'a [u8]>) -> Option<Vec<u8>> {
        let mut united = Vec::new();
        for selection in selections {
            let has_same_type = united.first().is_none_or(|kind| selection.first() == Some(kind));
            matches!(Self::decode(selection)?, Self::Names { .. } if has_same_type).then_some(())?;
            united.extend_from_slice(selection);
        }
        Some(united)
    }

    /// Those of the named members or fields; `None` for a sample.
    pub fn find_prefixes(&self) -> Option<&[&'a [u8]]> {
        match self {
            Self::Names { prefixes, .. } => Some(prefixes),
            Self::Outline(_) => Some(&[]),
            Self::Sample { .. } => None,
        }
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let selection = match reader.u8()? {
            KIND_OUTLINE => {
                Self::Outline(reader.u64()?.cast_signed()..=reader.u64()?.cast_signed())
            }
            KIND_SAMPLE => {
                Self::Sample { count: reader.u32().filter(|it| *it > 0)?, seed: reader.u64()? }
            }
            kind => return Self::decode_names(DataType::from_u8(kind)?, bytes),
        };
        reader.is_empty().then_some(selection)
    }

    fn decode_names(data_type: DataType, mut bytes: &'a [u8]) -> Option<Self> {
        matches!(data_type, DataType::Set | DataType::Map).then_some(())?;
        let mut prefixes = Vec::new();
        while !bytes.is_empty() {
            let step = read_step(bytes, 0).filter(|step| step.data_type == data_type)?;
            prefixes.push(bytes.split_off(..step.end)?);
        }
        prefixes.sort_unstable();
        prefixes.dedup();
        Some(Self::Names { data_type, prefixes })
    }
}
