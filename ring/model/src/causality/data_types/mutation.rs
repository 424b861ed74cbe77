//! Mutations: the operations that clients apply to a typed value.

use thiserror::Error;

use super::codec::{ENTRY_OVERHEAD_BYTES, read_bytes, read_list, write_bytes, write_list};
use super::path::encode_fields;
use crate::bytes::Reader;

/// Most fields in the path of a mutation; bounds the recursion of readers.
pub const MAX_PATH_FIELDS: usize = 8;

/// No mutation grows a value beyond this size, because each one copies all of it on a data core.
pub const MAX_TYPED_BYTES: usize = 1 << 20;

/// The mutation was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MutationError {
    #[error("the key or field holds another type of value: use that type, or delete it first")]
    WrongType,
    #[error("the counter would leave the range of 64 signed bits: use a smaller amount")]
    Overflow,
    #[error(
        "the typed value would exceed {MAX_TYPED_BYTES} bytes or limits.value: remove members, or \
         spread them over several keys"
    )]
    TooLarge,
    #[error(
        "the mutation is malformed, or its path has more than {MAX_PATH_FIELDS} fields: see \
         docs/using/DATA_TYPES.md"
    )]
    Malformed,
}

/// Each operation returns a number, which describes the copy of the issuing replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MutationOp {
    /// Returns the new count.
    Increment(i64),
    /// Returns how many members are new to the set.
    Add(Vec<Vec<u8>>),
    /// Returns how many members have left the set.
    Remove(Vec<Vec<u8>>),
    /// Returns 1 if the register is new.
    Assign(Vec<u8>),
    /// Assigns registers in a map, and returns how many are new.
    AssignFields(Vec<(Vec<u8>, Vec<u8>)>),
    /// Removes fields of any type from a map, and returns how many are gone.
    RemoveFields(Vec<Vec<u8>>),
    /// Changes only the expiry of the key. Returns 1 if the key has a value.
    Touch,
}

/// One operation on a key's value, or on a value in its nested maps. Creates what does not exist.
///
/// ```
/// use coronet_model::data_types::Mutation;
///
/// let two_more_eggs = Mutation::increment(2).at(["items", "eggs"]);
/// assert_eq!(Mutation::decode(&two_more_eggs.encode()), Ok(two_more_eggs));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mutation {
    /// Names of fields, outermost first; empty for the value of the key itself.
    pub path: Vec<Vec<u8>>,
    pub op: MutationOp,
}

const OP_INCREMENT: u8 = 1;
const OP_ADD: u8 = 2;
const OP_REMOVE: u8 = 3;
const OP_ASSIGN: u8 = 4;
const OP_ASSIGN_FIELDS: u8 = 5;
const OP_REMOVE_FIELDS: u8 = 6;
const OP_TOUCH: u8 = 7;

impl From<MutationOp> for Mutation {
    fn from(op: MutationOp) -> Self {
        Mutation { path: Vec::new(), op }
    }
}

impl Mutation {
    pub fn increment(amount: i64) -> Self {
        MutationOp::Increment(amount).into()
    }

    pub fn add_members(members: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        MutationOp::Add(collect_names(members)).into()
    }

    pub fn remove_members(members: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        MutationOp::Remove(collect_names(members)).into()
    }

    pub fn assign(value: impl Into<Vec<u8>>) -> Self {
        MutationOp::Assign(value.into()).into()
    }

    pub fn assign_fields(
        fields: impl IntoIterator<Item = (impl Into<Vec<u8>>, impl Into<Vec<u8>>)>,
    ) -> Self {
        let fields = fields.into_iter().map(|(name, value)| (name.into(), value.into()));
        MutationOp::AssignFields(fields.collect()).into()
    }

    pub fn remove_fields(names: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        MutationOp::RemoveFields(collect_names(names)).into()
    }

    /// Changes only the expiry of the key.
    pub fn touch() -> Self {
        MutationOp::Touch.into()
    }

    /// Whether this is a touch of the whole key.
    pub fn is_touch(&self) -> bool {
        self.op == MutationOp::Touch && self.path.is_empty()
    }

    #[must_use]
    pub fn at(self, path: impl IntoIterator<Item: Into<Vec<u8>>>) -> Self {
        Mutation { path: collect_names(path), ..self }
    }

    /// Only removals use a causal context.
    pub fn is_removal(&self) -> bool {
        matches!(self.op, MutationOp::Remove(_) | MutationOp::RemoveFields(_))
    }

    /// Path, operation u8, operand. Lists follow a u32 count, bytes a u32 length.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_list(self.path.iter(), &mut bytes, write_bytes);
        self.op.write(&mut bytes);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, MutationError> {
        if bytes.len() > MAX_TYPED_BYTES {
            return Err(MutationError::TooLarge);
        }
        let mut reader = Reader::new(bytes);
        let path: Vec<_> = read_list(&mut reader, read_vec).ok_or(MutationError::Malformed)?;
        let op = MutationOp::read(&mut reader).ok_or(MutationError::Malformed)?;
        if !reader.is_empty() || path.len() > MAX_PATH_FIELDS {
            return Err(MutationError::Malformed);
        }
        // Each entry repeats the path.
        let entry_bytes = encode_fields(&path).len() + ENTRY_OVERHEAD_BYTES;
        if op.count_operands().saturating_mul(entry_bytes) > MAX_TYPED_BYTES {
            return Err(MutationError::TooLarge);
        }
        Ok(Mutation { path, op })
    }
}

impl MutationOp {
    fn count_operands(&self) -> usize {
        match self {
            Self::Add(names) | Self::Remove(names) | Self::RemoveFields(names) => names.len(),
            Self::AssignFields(fields) => fields.len(),
            Self::Increment(_) | Self::Assign(_) | Self::Touch => 1,
        }
    }

    fn write(&self, into: &mut Vec<u8>) {
        into.push(match self {
            Self::Increment(_) => OP_INCREMENT,
            Self::Add(_) => OP_ADD,
            Self::Remove(_) => OP_REMOVE,
            Self::Assign(_) => OP_ASSIGN,
            Self::AssignFields(_) => OP_ASSIGN_FIELDS,
            Self::RemoveFields(_) => OP_REMOVE_FIELDS,
            Self::Touch => OP_TOUCH,
        });
        match self {
            Self::Increment(amount) => into.extend_from_slice(&amount.to_le_bytes()),
            Self::Add(names) | Self::Remove(names) | Self::RemoveFields(names) => {
                write_list(names.iter(), into, write_bytes);
            }
            Self::Assign(value) => write_bytes(value, into),
            Self::AssignFields(fields) => write_list(fields.iter(), into, |(name, value), into| {
                write_bytes(name, into);
                write_bytes(value, into);
            }),
            Self::Touch => {}
        }
    }

    fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            OP_INCREMENT => Self::Increment(reader.u64()?.cast_signed()),
            OP_ADD => Self::Add(read_list(reader, read_vec)?),
            OP_REMOVE => Self::Remove(read_list(reader, read_vec)?),
            OP_ASSIGN => Self::Assign(read_vec(reader)?),
            OP_ASSIGN_FIELDS => Self::AssignFields(read_list(reader, |reader| {
                Some((read_vec(reader)?, read_vec(reader)?))
            })?),
            OP_REMOVE_FIELDS => Self::RemoveFields(read_list(reader, read_vec)?),
            OP_TOUCH => Self::Touch,
            _ => return None,
        })
    }
}

fn collect_names(names: impl IntoIterator<Item: Into<Vec<u8>>>) -> Vec<Vec<u8>> {
    names.into_iter().map(Into::into).collect()
}

fn read_vec(reader: &mut Reader<'_>) -> Option<Vec<u8>> {
    read_bytes(reader).map(<[u8]>::to_vec)
}
