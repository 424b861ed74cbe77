//! The members of a set, or the fields of a map, that a read asks for.

use super::codec::write_bytes;
use super::path::read_step;
use super::value::DataType;

/// Encoded as at least one of: type u8, length u32, name. The types are all a set's or all a map's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection<'a> {
    pub(super) data_type: DataType,
    /// The first step of each selected path, ascending and distinct.
    pub(super) prefixes: Vec<&'a [u8]>,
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

    pub fn decode(mut bytes: &'a [u8]) -> Option<Self> {
        let data_type = DataType::from_u8(*bytes.first()?)
            .filter(|data_type| matches!(data_type, DataType::Set | DataType::Map))?;
        let mut prefixes = Vec::new();
        while !bytes.is_empty() {
            let step = read_step(bytes, 0).filter(|step| step.data_type == data_type)?;
            prefixes.push(bytes.split_off(..step.end)?);
        }
        prefixes.sort_unstable();
        prefixes.dedup();
        Some(Selection { data_type, prefixes })
    }
}
