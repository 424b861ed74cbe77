//! The messages of `etcdserverpb.KV`, with the length prefix of gRPC.

use super::build_error;
use crate::bench::driver::{BenchError, KEY_ABSENT, Outcome};

/// A flag for compression and a length of four bytes.
const PREFIX_BYTES: usize = 5;
/// Field numbers: `key` of the requests on one key, `PutRequest.value`, `RangeResponse.kvs` and
/// `KeyValue.value`.
const REQUEST_KEY: u8 = 1;
const REQUEST_VALUE: u8 = 2;
const RESPONSE_KVS: u8 = 2;
const KV_VALUE: u8 = 5;
/// Field numbers: `TxnRequest.compare` and `.success`, `RequestOp.request_put`, `Compare.key` and
/// `TxnResponse.succeeded`.
const TXN_COMPARE: u8 = 1;
const TXN_SUCCESS: u8 = 2;
const OP_PUT: u8 = 2;
const COMPARE_KEY: u8 = 3;
const TXN_SUCCEEDED: u8 = 2;
/// The other fields of a `Compare`: `result` (1) is GREATER, and `version` (4) is 0. Its `target`
/// is VERSION by default.
const VERSION_ABOVE_ZERO: [u8; 4] = [1 << 3, 1, 4 << 3, 0];
/// Wire types; the responses have no others.
const VARINT: u8 = 0;
const LENGTH_DELIMITED: u8 = 2;

#[derive(Clone, Copy)]
pub enum Method {
    Range,
    Put,
    DeleteRange,
    /// A Put on the condition that the key exists.
    Txn,
}

impl Method {
    pub fn path(self) -> &'static str {
        match self {
            Method::Range => "/etcdserverpb.KV/Range",
            Method::Put => "/etcdserverpb.KV/Put",
            Method::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Method::Txn => "/etcdserverpb.KV/Txn",
        }
    }
}

enum Field<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

/// `value` is empty for Range and DeleteRange.
pub fn encode_request(method: Method, key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(key.len() + value.len() + 32);
    message.resize(PREFIX_BYTES, 0);
    match method {
        Method::Range | Method::Put | Method::DeleteRange => {
            write_key_and_value(&mut message, key, value)
        }
        Method::Txn => write_put_if_present(&mut message, key, value),
    }
    let length = (message.len() - PREFIX_BYTES) as u32;
    message[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
    message
}

pub fn decode_response(method: Method, response: &[u8]) -> Result<Outcome<'_>, BenchError> {
    let message = match response.split_first_chunk::<PREFIX_BYTES>() {
        Some((&[0, a, b, c, d], message))
            if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
        {
            message
        }
        _ => return Err(build_error("a gRPC response that is not one uncompressed message")),
    };
    match method {
        Method::Put | Method::DeleteRange => Ok(Outcome::Stored),
        Method::Range => Ok(match find_bytes(message, RESPONSE_KVS)? {
            None => Outcome::Missing,
            // Protobuf omits an empty value.
            Some(pair) => Outcome::Value(find_bytes(pair, KV_VALUE)?.unwrap_or_default()),
        }),
        Method::Txn => match find_field(message, TXN_SUCCEEDED)? {
            None | Some(Field::Number(0)) => Ok(Outcome::Failed(KEY_ABSENT.into())),
            Some(Field::Number(_)) => Ok(Outcome::Stored),
            Some(Field::Bytes(_)) => Err(build_error("bytes in a protobuf field for a number")),
        },
    }
}

fn write_key_and_value(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    write_field(out, REQUEST_KEY, key);
    if !value.is_empty() {
        write_field(out, REQUEST_VALUE, value);
    }
}

fn write_put_if_present(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let mut compare = VERSION_ABOVE_ZERO.to_vec();
    write_field(&mut compare, COMPARE_KEY, key);
    write_field(out, TXN_COMPARE, &compare);
    let mut put = Vec::new();
    write_key_and_value(&mut put, key, value);
    let mut operation = Vec::new();
    write_field(&mut operation, OP_PUT, &put);
    write_field(out, TXN_SUCCESS, &operation);
}

fn write_field(out: &mut Vec<u8>, number: u8, bytes: &[u8]) {
    out.push(number << 3 | LENGTH_DELIMITED);
    let mut length = bytes.len();
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
    out.extend_from_slice(bytes);
}

fn find_bytes(message: &[u8], number: u8) -> Result<Option<&[u8]>, BenchError> {
    match find_field(message, number)? {
        None => Ok(None),
        Some(Field::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Field::Number(_)) => Err(build_error("a number in a protobuf field for bytes")),
    }
}

/// Returns the first field with this number.
fn find_field(mut message: &[u8], number: u8) -> Result<Option<Field<'_>>, BenchError> {
    let malformed = || build_error("a malformed protobuf message");
    while !message.is_empty() {
        let tag = read_varint(&mut message).ok_or_else(malformed)?;
        let varint = read_varint(&mut message).ok_or_else(malformed)?;
        let field = match (tag & 7) as u8 {
            VARINT => Field::Number(varint),
            LENGTH_DELIMITED => {
                Field::Bytes(message.split_off(..varint as usize).ok_or_else(malformed)?)
            }
            _ => return Err(malformed()),
        };
        if tag >> 3 == u64::from(number) {
            return Ok(Some(field));
        }
    }
    Ok(None)
}

pub fn read_varint(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *input.split_off_first()?;
        value |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_prefix(message: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, 0, message.len() as u8], message].concat()
    }

    #[test]
    fn request_has_prefix_key_and_value() {
        assert_eq!(encode_request(Method::Range, b"k", b""), b"\0\0\0\0\x03\x0A\x01k");
        assert!(
            encode_request(Method::Put, b"k", &[7; 300])
                .starts_with(b"\0\0\0\x01\x32\x0A\x01k\x12\xAC\x02\x07")
        );
    }

    #[test]
    fn transaction_puts_if_the_version_is_above_zero() {
        let compare = &b"\x0A\x07\x08\x01\x20\x00\x1A\x01k"[..];
        let success = b"\x12\x08\x12\x06\x0A\x01k\x12\x01v";
        assert_eq!(
            encode_request(Method::Txn, b"k", b"v"),
            add_prefix(&[compare, success].concat())
        );
    }

    #[test]
    fn range_response_gives_the_value_or_a_miss() {
        for (message, outcome) in [
            (&b"\x0A\x02\x18\x01"[..], Outcome::Missing),
            (b"\x12\x03\x0A\x01k", Outcome::Value(b"")),
            (b"\x0A\x00\x12\x09\x0A\x01k\x10\x80\x01\x2A\x01v\x20\x01", Outcome::Value(b"v")),
        ] {
            assert_eq!(decode_response(Method::Range, &add_prefix(message)).unwrap(), outcome);
        }
    }

    #[test]
    fn malformed_response_is_an_error() {
        for bad in [&b""[..], b"\x01\0\0\0\0", b"\0\0\0\0\x01", b"\0\0\0\0\0x"] {
            assert!(decode_response(Method::Put, bad).is_err(), "{bad:?}");
        }
        assert!(decode_response(Method::Txn, &add_prefix(b"\x12\x00")).is_err());
        for bad in
            [&b"\x12"[..], b"\x10\x01", b"\x12\x05ab", b"\x0B\x00", b"\x12\x01\x2A", &[0xFF; 12]]
        {
            assert!(decode_response(Method::Range, &add_prefix(bad)).is_err(), "{bad:?}");
        }
    }
}
