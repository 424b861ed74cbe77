//! The mutations that create a whole typed value.

use super::codec::{ENTRY_OVERHEAD_BYTES, read_bytes};
use super::mutation::{MAX_PATH_FIELDS, MAX_TYPED_BYTES, Mutation, MutationError};
use super::value::DataType;
use crate::bytes::Reader;

/// The type and the length before each name in a path.
const STEP_BYTES: usize = 5;

/// Takes an encoded [`TypedValue`](super::TypedValue). No two of the mutations write one path.
/// Stops at the size limit, so it needs bounded memory for any input.
pub fn plan_creation(encoded: &[u8]) -> Result<Vec<Mutation>, MutationError> {
    let mut plan = Plan { reader: Reader::new(encoded), mutations: Vec::new(), bytes: 0 };
    match plan.read_value(&mut Vec::new()) {
        _ if plan.bytes > MAX_TYPED_BYTES => Err(MutationError::TooLarge),
        Some(()) if plan.reader.is_empty() => Ok(plan.mutations),
        _ => Err(MutationError::Malformed),
    }
}

struct Plan<'a> {
    reader: Reader<'a>,
    mutations: Vec<Mutation>,
    /// The size of the entries so far.
    bytes: usize,
}

impl<'a> Plan<'a> {
    fn read_value(&mut self, path: &mut Vec<&'a [u8]>) -> Option<()> {
        let data_type = DataType::from_u8(self.reader.u8()?)?;
        self.read_content(data_type, path)
    }

    fn read_content(&mut self, data_type: DataType, path: &mut Vec<&'a [u8]>) -> Option<()> {
        let mutation = match data_type {
            _ if path.len() > MAX_PATH_FIELDS => return None,
            DataType::Map => return self.read_map(path),
            DataType::Register => Mutation::assign(self.read_entry(path, 1)?),
            DataType::Counter => {
                self.count_entry(path, 1)?;
                Mutation::increment(self.reader.u64()?.cast_signed())
            }
            DataType::Set => {
                let members = (0..self.read_count()?).map(|_| self.read_entry(path, STEP_BYTES));
                Mutation::add_members(members.collect::<Option<Vec<_>>>()?)
            }
        };
        self.mutations.push(mutation.at(path.iter().copied()));
        Some(())
    }

    fn read_map(&mut self, path: &mut Vec<&'a [u8]>) -> Option<()> {
        let mut registers = Vec::new();
        let mut previous = None;
        for _ in 0..self.read_count()? {
            let name = read_bytes(&mut self.reader).filter(|name| Some(*name) > previous)?;
            previous = Some(name);
            path.push(name);
            match DataType::from_u8(self.reader.u8()?)? {
                DataType::Register => registers.push((name, self.read_entry(path, 1)?)),
                other => self.read_content(other, path)?,
            }
            path.pop();
        }
        if !registers.is_empty() {
            self.mutations.push(Mutation::assign_fields(registers).at(path.iter().copied()));
        }
        Some(())
    }

    fn read_count(&mut self) -> Option<u32> {
        self.reader.u32().filter(|count| *count > 0)
    }

    fn read_entry(&mut self, path: &[&[u8]], step_bytes: usize) -> Option<&'a [u8]> {
        let bytes = read_bytes(&mut self.reader)?;
        self.count_entry(path, step_bytes + bytes.len()).map(|()| bytes)
    }

    fn count_entry(&mut self, path: &[&[u8]], own_bytes: usize) -> Option<()> {
        let path_bytes: usize = path.iter().map(|name| STEP_BYTES + name.len()).sum();
        self.bytes += ENTRY_OVERHEAD_BYTES + path_bytes + own_bytes;
        (self.bytes <= MAX_TYPED_BYTES).then_some(())
    }
}
