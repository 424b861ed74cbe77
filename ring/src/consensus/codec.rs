//! The fields of registers and messages. Little endian; a *string* is a length u32 and bytes.

use crate::bytes::Reader;

pub(super) fn write_u64(number: u64, into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
}

pub(crate) fn write_string(bytes: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // messages are far below 4 GiB
    into.extend_from_slice(bytes);
}

pub(super) fn write_string_with(into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let start = into.len() + size_of::<u32>();
    into.resize(start, 0);
    write(into);
    let len = (into.len() - start) as u32; // as above
    into[start - size_of::<u32>()..start].copy_from_slice(&len.to_le_bytes());
}

pub(crate) fn read_string<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = reader.u32()?;
    reader.take(len as usize)
}

/// A string, which is empty for `None`.
pub(super) fn write_object(object: Option<&[u8]>, into: &mut Vec<u8>) {
    write_string(object.unwrap_or_default(), into);
}

pub(super) fn read_object(reader: &mut Reader<'_>) -> Option<Option<Vec<u8>>> {
    read_string(reader).map(|bytes| (!bytes.is_empty()).then(|| bytes.to_vec()))
}

pub(crate) fn write_optional(number: Option<u64>, into: &mut Vec<u8>) {
    into.push(number.is_some().into());
    write_u64(number.unwrap_or_default(), into);
}

pub(crate) fn read_optional(reader: &mut Reader<'_>) -> Option<Option<u64>> {
    Some((reader.u8()? != 0).then_some(reader.u64()?))
}
