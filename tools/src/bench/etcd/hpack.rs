//! Header compression (RFC 7541), reduced to the headers of a call and the status of its reply.

use std::collections::VecDeque;

use super::build_error;
use crate::bench::driver::BenchError;

const FIRST_DYNAMIC_INDEX: usize = 62;
/// The dynamic table has 4096 bytes, and an entry takes at least 32.
const MAX_DYNAMIC_ENTRIES: usize = 128;
/// `:method: POST` and `:scheme: http` of the static table.
const POST_OVER_HTTP: [u8; 2] = [0x83, 0x86];
const STATUS_NAME: &[u8] = b"grpc-status";
const HUFFMAN_STATUS_NAME: &[u8] = &[0x9A, 0xCA, 0xC8, 0xB2, 0x12, 0x34, 0xDA, 0x8F];

/// Sends each header once and its index afterwards, as gRPC libraries do; that is the least work
/// for the server.
#[derive(Default)]
pub struct HeaderEncoder {
    /// The server's dynamic table, oldest first. Seven entries at most, so none is evicted.
    table: Vec<(&'static str, &'static str)>,
}

impl HeaderEncoder {
    pub fn write_call(&mut self, block: &mut Vec<u8>, path: &'static str) {
        block.extend_from_slice(&POST_OVER_HTTP);
        self.write_field(block, ":path", path);
        self.write_field(block, ":authority", "etcd");
        self.write_field(block, "content-type", "application/grpc");
        self.write_field(block, "te", "trailers");
    }

    /// Requires strings shorter than 127 bytes.
    fn write_field(&mut self, block: &mut Vec<u8>, name: &'static str, value: &'static str) {
        if let Some(age) = self.table.iter().rev().position(|&field| field == (name, value)) {
            block.push(0x80 | (FIRST_DYNAMIC_INDEX + age) as u8);
            return;
        }
        self.table.push((name, value));
        block.push(0x40);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend_from_slice(text.as_bytes());
        }
    }
}

#[derive(Clone, Copy)]
enum Field {
    /// `None` if the value is not a plain number.
    Status(Option<u8>),
    Other,
}

/// Finds `grpc-status` without decoding Huffman strings: the name has only one encoding, and gRPC
/// servers send its one or two digits as they are, because coding would not shorten them.
#[derive(Default)]
pub struct StatusDecoder {
    /// Newest first. Evicted entries stay, because they do not change the index of any other.
    table: VecDeque<Field>,
}

impl StatusDecoder {
    /// Requires all header blocks of the connection, in order.
    pub fn find_status(&mut self, mut block: &[u8]) -> Result<Option<u8>, BenchError> {
        let mut status = None;
        while !block.is_empty() {
            let field = self.read_field(&mut block);
            if let Field::Status(code) = field.ok_or_else(|| build_error("malformed HPACK"))? {
                status = code;
            }
        }
        Ok(status)
    }

    fn read_field(&mut self, block: &mut &[u8]) -> Option<Field> {
        match *block.first()? {
            0x80.. => self.find_field(read_integer(block, 0x7F)?),
            0x40.. => {
                let field = self.read_literal(block, 0x3F)?;
                self.table.push_front(field);
                self.table.truncate(MAX_DYNAMIC_ENTRIES);
                Some(field)
            }
            // A change of the table's size.
            0x20.. => read_integer(block, 0x1F).map(|_| Field::Other),
            _ => self.read_literal(block, 0x0F),
        }
    }

    fn find_field(&self, index: usize) -> Option<Field> {
        match index {
            0 => None,
            1..FIRST_DYNAMIC_INDEX => Some(Field::Other),
            _ => self.table.get(index - FIRST_DYNAMIC_INDEX).copied(),
        }
    }

    fn read_literal(&self, block: &mut &[u8], index_mask: u8) -> Option<Field> {
        let is_status = match read_integer(block, index_mask)? {
            0 => matches!(read_string(block)?, (false, STATUS_NAME) | (true, HUFFMAN_STATUS_NAME)),
            index => matches!(self.find_field(index)?, Field::Status(_)),
        };
        let (is_huffman, value) = read_string(block)?;
        if !is_status {
            return Some(Field::Other);
        }
        let digits = std::str::from_utf8(value).ok().filter(|_| !is_huffman);
        Some(Field::Status(digits.and_then(|digits| digits.parse().ok())))
    }
}

/// `mask` selects the bits of the first byte that belong to the integer.
fn read_integer(block: &mut &[u8], mask: u8) -> Option<usize> {
    let prefix = block.split_off_first()? & mask;
    if prefix < mask {
        return Some(prefix.into());
    }
    usize::try_from(super::protobuf::read_varint(block)?).ok()?.checked_add(mask.into())
}

/// Returns whether the string is Huffman-coded, and its bytes.
fn read_string<'a>(block: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_huffman = block.first()? & 0x80 != 0;
    let length = read_integer(block, 0x7F)?;
    Some((is_huffman, block.split_off(..length)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_headers_are_sent_as_indexes() {
        let mut encoder = HeaderEncoder::default();
        let mut encode = |path| {
            let mut block = Vec::new();
            encoder.write_call(&mut block, path);
            block
        };
        assert!(encode("/a").starts_with(b"\x83\x86\x40\x05:path\x02/a\x40\x0A:authority"));
        assert_eq!(encode("/a"), b"\x83\x86\xC1\xC0\xBF\xBE");
        assert_eq!(encode("/b"), b"\x83\x86\x40\x05:path\x02/b\xC1\xC0\xBF");
    }

    #[test]
    fn status_is_found_through_the_dynamic_table() {
        let mut decoder = StatusDecoder::default();
        let first = [b"\x88\x40\x88", HUFFMAN_STATUS_NAME, b"\x010\x40\x01x\x00"].concat();
        assert_eq!(decoder.find_status(&first).unwrap(), Some(0));
        assert_eq!(decoder.find_status(b"\xBE").unwrap(), None);
        assert_eq!(decoder.find_status(b"\x7F\x00\x0214").unwrap(), Some(14));
        assert_eq!(decoder.find_status(b"\x3F\xE1\x1F\xC0").unwrap(), Some(0));
        assert_eq!(decoder.find_status(b"\x00\x0Bgrpc-status\x018").unwrap(), Some(8));
        assert_eq!(decoder.find_status(b"\xBE").unwrap(), Some(14));
    }

    #[test]
    fn malformed_block_is_an_error() {
        for bad in [&b"\x80"[..], b"\xBE", b"\x40\x05ab", b"\x41", &[0xFF; 12]] {
            assert!(StatusDecoder::default().find_status(bad).is_err(), "{bad:?}");
        }
    }
}
