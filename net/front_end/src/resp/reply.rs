//! Encodes replies in RESP2 and RESP3.

use core::fmt::NumBuffer;

use coronet_wire::codec::DecodeError;

use super::errors::describe_invalid_reply;

/// The type, the length and two ends of lines.
const MAX_BULK_OVERHEAD_BYTES: usize = 1 + 20 + 2 * 2;

/// Appends values to the output of a connection.
#[derive(Debug)]
pub(super) struct Encoder<'a> {
    pub(super) out: &'a mut Vec<u8>,
    /// The client has chosen RESP3, which has more types.
    pub(super) is_resp3: bool,
}

impl Encoder<'_> {
    #[inline]
    fn write_line(&mut self, kind: u8, text: &str) {
        self.out.push(kind);
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    #[inline]
    fn write_length(&mut self, kind: u8, len: usize) {
        self.write_line(kind, len.format_into(&mut NumBuffer::new()));
    }

    #[inline]
    pub(super) fn write_simple(&mut self, text: &str) {
        self.write_line(b'+', text);
    }

    /// `text` begins with the kind of the error in capitals.
    pub(super) fn write_error(&mut self, text: &str) {
        self.out.push(b'-');
        // A line break would end the reply.
        self.out.extend(text.bytes().map(|byte| if byte.is_ascii_control() { b' ' } else { byte }));
        self.out.extend_from_slice(b"\r\n");
    }

    pub(super) fn write_invalid_reply(&mut self, error: DecodeError) {
        self.write_error(&describe_invalid_reply(error));
    }

    pub(super) fn write_integer(&mut self, number: i64) {
        self.write_line(b':', number.format_into(&mut NumBuffer::new()));
    }

    pub(super) fn write_bulk(&mut self, bytes: &[u8]) {
        // Otherwise the end of the line would double the buffer of a large value.
        self.out.reserve(bytes.len() + MAX_BULK_OVERHEAD_BYTES);
        self.write_length(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    pub(super) fn write_null(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(super) fn write_null_array(&mut self) {
        self.out.extend_from_slice(if self.is_resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub(super) fn write_optional(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.write_bulk(bytes),
            None => self.write_null(),
        }
    }

    /// The reply to TIME. `micros`: since the Unix epoch.
    pub(super) fn write_time(&mut self, micros: u64) {
        self.write_array(2);
        self.write_bulk((micros / 1_000_000).to_string().as_bytes());
        self.write_bulk((micros % 1_000_000).to_string().as_bytes());
    }

    /// Starts an array; the caller appends `len` values.
    pub(super) fn write_array(&mut self, len: usize) {
        self.write_length(b'*', len);
    }

    /// Starts a set; the caller appends `len` members.
    pub(super) fn write_set(&mut self, len: usize) {
        self.write_length(if self.is_resp3 { b'~' } else { b'*' }, len);
    }

    /// Starts a map; the caller appends `len` keys, each followed by its value.
    pub(super) fn write_map(&mut self, len: usize) {
        if self.is_resp3 {
            self.write_length(b'%', len);
        } else {
            self.write_array(2 * len);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_value_does_not_double_the_buffer() {
        let mut out = Vec::new();
        Encoder { out: &mut out, is_resp3: false }.write_bulk(&vec![7; 1 << 20]);
        assert!(out.capacity() < out.len() + 100);
    }

    #[test]
    fn types_of_resp3_have_a_form_in_resp2() {
        let encode = |is_resp3| {
            let mut out = Vec::new();
            let mut encoder = Encoder { out: &mut out, is_resp3 };
            encoder.write_map(1);
            encoder.write_bulk(b"a\r\n");
            encoder.write_null();
            encoder.write_error("ERR two\r\nlines");
            encoder.write_integer(-1);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(encode(true), "%1\r\n$3\r\na\r\n\r\n_\r\n-ERR two  lines\r\n:-1\r\n");
        assert_eq!(encode(false), "*2\r\n$3\r\na\r\n\r\n$-1\r\n-ERR two  lines\r\n:-1\r\n");
    }
}
