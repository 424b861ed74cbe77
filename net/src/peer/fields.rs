//! Encodes the byte strings, booleans and options that all messages use.

use coronet_ring::bytes::Reader;

use super::message::MessageError;

pub(super) type DecodeResult<T> = Result<T, MessageError>;

const MIN_LARGE_BYTES: usize = 32 << 10;

pub(super) fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) {
    if bytes.len() >= MIN_LARGE_BYTES {
        // Without room for the next fields and messages, the buffer would grow and copy it again.
        into.reserve(bytes.len() + bytes.len() / 32);
    }
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // values are far below 4 GiB
    into.extend_from_slice(bytes);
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

fn borrow_bytes<'a>(reader: &mut Reader<'a>) -> DecodeResult<&'a [u8]> {
    let len = require_field(reader.u32())?;
    require_field(reader.take(len as usize))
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

pub(super) fn write_envelope((number, body): (u16, &[u8]), into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
    write_bytes(body, into);
}

pub(super) fn read_envelope<'a>(reader: &mut Reader<'a>) -> DecodeResult<(u16, &'a [u8])> {
    Ok((require_field(reader.u16())?, borrow_bytes(reader)?))
}
