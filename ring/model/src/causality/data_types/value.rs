//! Typed values as clients see them.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::codec::{read_bytes, read_list, write_bytes, write_list};
use super::mutation::MAX_PATH_FIELDS;
use crate::bytes::Reader;

/// The discriminant is the number on disk and on the wire. If concurrent mutations create a value
/// with different types, the lowest one hides the others; but a counter starts at the number
/// in a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum DataType {
    Map = 1,
    Set = 2,
    Counter = 3,
    Register = 4,
}

impl DataType {
    pub(super) fn from_u8(number: u8) -> Option<Self> {
        let all = [DataType::Map, DataType::Set, DataType::Counter, DataType::Register];
        all.into_iter().find(|data_type| *data_type as u8 == number)
    }

    pub fn name(self) -> &'static str {
        match self {
            DataType::Map => "map",
            DataType::Set => "set",
            DataType::Counter => "counter",
            DataType::Register => "register",
        }
    }
}

/// Sets and maps are never empty: they disappear with their last member or field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TypedValue {
    Map(BTreeMap<Vec<u8>, TypedValue>),
    Set(BTreeSet<Vec<u8>>),
    Counter(i64),
    Register(Vec<u8>),
}

/// A set or a map that borrows from its encoding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Elements<'a> {
    /// With [the bytes](TypedValue::to_bytes) of each field.
    Map(BTreeMap<&'a [u8], Option<Cow<'a, [u8]>>>),
    Set(BTreeSet<&'a [u8]>),
}

impl<'a> Elements<'a> {
    /// `None` for a value of another type.
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let read_field = |reader: &mut Reader<'a>| {
            if reader.rest().first() == Some(&(DataType::Register as u8)) {
                return reader.u8().and_then(|_| Some(Some(read_bytes(reader)?.into())));
            }
            Some(TypedValue::read(reader, MAX_PATH_FIELDS)?.to_bytes().map(|it| it.to_vec().into()))
        };
        let reader = &mut Reader::new(bytes);
        let elements = match DataType::from_u8(reader.u8()?)? {
            DataType::Map => Self::Map(read_list(reader, |it| read_bytes(it).zip(read_field(it)))?),
            DataType::Set => Self::Set(read_list(reader, read_bytes)?),
            DataType::Counter | DataType::Register => return None,
        };
        reader.is_empty().then_some(elements)
    }
}

/// Accepts only the digits that a counter would have, so neither `+1` nor `01`.
pub(super) fn parse_integer(digits: &[u8]) -> Option<i64> {
    const MAX_DIGITS: usize = 20;
    let text = std::str::from_utf8(&digits[..digits.len().min(MAX_DIGITS)]).ok()?;
    text.parse().ok().filter(|number: &i64| number.to_string().as_bytes() == digits)
}

impl TypedValue {
    pub fn data_type(&self) -> DataType {
        match self {
            TypedValue::Map(_) => DataType::Map,
            TypedValue::Set(_) => DataType::Set,
            TypedValue::Counter(_) => DataType::Counter,
            TypedValue::Register(_) => DataType::Register,
        }
    }

    /// `None` unless this is a map with such a field.
    pub fn get_field(&self, name: impl AsRef<[u8]>) -> Option<&TypedValue> {
        let TypedValue::Map(fields) = self else { return None };
        fields.get(name.as_ref())
    }

    /// The bytes of a register, or the decimal digits of a counter.
    pub fn to_bytes(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            TypedValue::Counter(count) => Some(count.to_string().into_bytes().into()),
            TypedValue::Register(bytes) => Some(bytes.into()),
            TypedValue::Set(_) | TypedValue::Map(_) => None,
        }
    }

    pub fn to_integer(&self) -> Option<i64> {
        parse_integer(&self.to_bytes()?)
    }

    /// Type u8, then a list of names and values, a list of members, an i64, or bytes. Lists follow
    /// a u32 count, bytes a u32 length.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        Self::read(&mut reader, MAX_PATH_FIELDS + 1).filter(|_| reader.is_empty())
    }

    fn write(&self, into: &mut Vec<u8>) {
        into.push(self.data_type() as u8);
        match self {
            TypedValue::Map(fields) => write_list(fields.iter(), into, |(name, value), into| {
                write_bytes(name, into);
                value.write(into);
            }),
            TypedValue::Set(members) => write_list(members.iter(), into, write_bytes),
            TypedValue::Counter(count) => into.extend_from_slice(&count.to_le_bytes()),
            TypedValue::Register(bytes) => write_bytes(bytes, into),
        }
    }

    fn read(reader: &mut Reader<'_>, maps_left: usize) -> Option<Self> {
        let read_vec = |reader: &mut Reader<'_>| read_bytes(reader).map(<[u8]>::to_vec);
        Some(match DataType::from_u8(reader.u8()?)? {
            DataType::Map => TypedValue::Map(read_list(reader, |reader| {
                Some((read_vec(reader)?, Self::read(reader, maps_left.checked_sub(1)?)?))
            })?),
            DataType::Set => TypedValue::Set(read_list(reader, read_vec)?),
            DataType::Counter => TypedValue::Counter(reader.u64()?.cast_signed()),
            DataType::Register => TypedValue::Register(read_vec(reader)?),
        })
    }
}
