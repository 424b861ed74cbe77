//! Encodes the byte strings, booleans and options that all messages use.

use coronet_ring::bytes::{Reader, read_string, write_string};

use super::message::MessageError;

pub(super) type DecodeResult<T> = Result<T, MessageError>;

const MIN_LARGE_BYTES: usize = 32 << 10;

pub(super) fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) {
    reserve_if_large(bytes.len(), into);
    write_string(bytes, into);
}

/// A byte string with what `write` appends.
pub(super) fn write_sized(
    expected_bytes: usize,
    into: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) {
    reserve_if_large(expected_bytes, into);
    let start = into.len() + size_of::<u32>();
    into.resize(start, 0);
    write(into);
    let len = (into.len() - start) as u32; // values are far below 4 GiB
    into[start - size_of::<u32>()..start].copy_from_slice(&len.to_le_bytes());
}

/// Without room for the next fields and messages, the buffer would grow and copy the value again.
fn reserve_if_large(bytes: usize, into: &mut Vec<u8>) {
    if bytes >= MIN_LARGE_BYTES {
        into.reserve(bytes + bytes / 32);
    }
}

/// Writes the only part of a message, and returns its kind.
pub(super) fn write_part(kind: u8, into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> u8 {
    write_sized(0, into, write);
    kind
}

pub(super) fn write_option<T: ?Sized>(
    value: Option<&T>,
    into: &mut Vec<u8>,
    write: impl Fn(&T, &mut Vec<u8>),
) {
    into.push(u8::from(value.is_some()));
    if let Some(value) = value {
        write(value, into);
    }
}

pub(super) fn require_field<T>(value: Option<T>) -> DecodeResult<T> {
    value.ok_or(MessageError::Truncated)
}

pub(super) fn borrow_bytes<'a>(reader: &mut Reader<'a>) -> DecodeResult<&'a [u8]> {
    require_field(read_string(reader))
}

/// Decodes a part that [`write_sized`] has written. The part may read to the end of its bytes.
pub(super) fn read_sized<T>(
    reader: &mut Reader<'_>,
    what: &'static str,
    read: impl FnOnce(&mut Reader<'_>) -> Option<T>,
) -> DecodeResult<T> {
    let part = &mut Reader::new(borrow_bytes(reader)?);
    read(part).filter(|_| part.is_empty()).ok_or(MessageError::Malformed(what))
}

pub(super) fn read_bytes(reader: &mut Reader<'_>) -> DecodeResult<Vec<u8>> {
    borrow_bytes(reader).map(<[u8]>::to_vec)
}

pub(super) fn read_bool(reader: &mut Reader<'_>, what: &'static str) -> DecodeResult<bool> {
    match require_field(reader.u8())? {
        0 => Ok(false),
        1 => Ok(true),
        value => Err(MessageError::Unknown { what, value }),
    }
}

pub(super) fn read_option<T>(
    reader: &mut Reader<'_>,
    what: &'static str,
    read: impl FnOnce(&mut Reader<'_>) -> DecodeResult<T>,
) -> DecodeResult<Option<T>> {
    if read_bool(reader, what)? { read(reader).map(Some) } else { Ok(None) }
}
