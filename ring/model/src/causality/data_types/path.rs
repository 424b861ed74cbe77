//! Paths of entries: one step per nested value, each a type u8 and, for a map or a set, a name.
//! Names follow their length, so the entries of one value are exactly those with its prefix.

use std::collections::BTreeMap;

use super::codec::{read_bytes, write_bytes};
use super::mutation::{Mutation, MutationOp};
use super::value::DataType;
use crate::bytes::Reader;

/// The paths that a mutation writes or removes, each with the bytes that it assigns there.
pub(super) type Targets<'a> = BTreeMap<Vec<u8>, &'a [u8]>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step<'a> {
    pub data_type: DataType,
    /// The field or member; empty for a counter or a register.
    pub name: &'a [u8],
    /// Offset of the next step in the path.
    pub end: usize,
}

/// The step at offset `start`; `None` at the end of the path.
#[inline]
pub(super) fn read_step(path: &[u8], start: usize) -> Option<Step<'_>> {
    let mut reader = Reader::new(path.get(start..)?);
    let data_type = DataType::from_u8(reader.u8()?)?;
    let name = match data_type {
        DataType::Map | DataType::Set => read_bytes(&mut reader)?,
        DataType::Counter | DataType::Register => &[],
    };
    Some(Step { data_type, name, end: path.len() - reader.len() })
}

fn append_step(prefix: &[u8], data_type: DataType, name: &[u8]) -> Vec<u8> {
    let mut path = [prefix, &[data_type as u8]].concat();
    if matches!(data_type, DataType::Map | DataType::Set) {
        write_bytes(name, &mut path);
    }
    path
}

pub(super) fn encode_fields(names: &[Vec<u8>]) -> Vec<u8> {
    names.iter().fold(Vec::new(), |path, name| append_step(&path, DataType::Map, name))
}

pub(super) fn list_paths<'a>(
    all: impl IntoIterator<Item = &'a Targets<'a>>,
) -> impl Iterator<Item = &'a [u8]> {
    all.into_iter().flat_map(|targets| targets.keys().map(Vec::as_slice))
}

pub(super) fn list_targets(mutation: &Mutation) -> Targets<'_> {
    let prefix = encode_fields(&mutation.path);
    let to_target = |data_type, name: &[u8]| (append_step(&prefix, data_type, name), &[][..]);
    let to_register = |prefix: &[u8]| append_step(prefix, DataType::Register, &[]);
    match &mutation.op {
        MutationOp::Increment(_) => [to_target(DataType::Counter, &[])].into(),
        MutationOp::Add(members) | MutationOp::Remove(members) => {
            members.iter().map(|member| to_target(DataType::Set, member)).collect()
        }
        MutationOp::Assign(value) => [(to_register(&prefix), &value[..])].into(),
        MutationOp::AssignFields(fields) => {
            let mut targets = Targets::new();
            for (name, value) in fields {
                targets.insert(to_register(&append_step(&prefix, DataType::Map, name)), value);
            }
            targets
        }
        MutationOp::RemoveFields(names) => {
            names.iter().map(|name| to_target(DataType::Map, name)).collect()
        }
        MutationOp::Touch => Targets::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn steps_have_fixed_bytes() {
        for (name, data_type) in [
            ("map", DataType::Map),
            ("set", DataType::Set),
            ("counter", DataType::Counter),
            ("register", DataType::Register),
        ] {
            let path =
                pin_bytes(&format!("typed.path.{name}"), &append_step(&[], data_type, b"name"));
            let step = read_step(&path, 0).unwrap();
            assert_eq!((step.data_type, step.end), (data_type, path.len()));
        }
    }
}
