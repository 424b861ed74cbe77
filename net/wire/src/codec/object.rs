//! Replies to GET, PUT, DELETE and MUTATE.

use coronet_model::bytes::Reader;
use coronet_model::{Expiry, Hlc};

use super::{DecodeError, expect_end, read_u16_bytes, write_u16_bytes};
use crate::TypedValue;

/// Flags, timestamp and length of a sibling.
const SIBLING_HEADER_BYTES: usize = 1 + 8 + 4;
/// So much of a value's size is reserved behind it. Otherwise the context would double the buffer.
const CONTEXT_ROOM_DIVISOR: usize = 1024;
const FLAG_TOMBSTONE: u8 = 1;
/// Flag of a sibling whose expiry follows its timestamp.
const FLAG_EXPIRES: u8 = 2;
const FLAG_TYPED: u8 = 4;

/// One of the values of a key, borrowed from a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplySibling<'a> {
    pub hlc: Hlc,
    /// Whether the sibling is a deletion, concurrent with the other siblings.
    pub tombstone: bool,
    /// The value is an encoded [`TypedValue`].
    pub typed: bool,
    pub expiry: Expiry,
    pub value: &'a [u8],
}

impl<'a> ReplySibling<'a> {
    /// `None` for plain bytes, and for a data type of a later version.
    #[inline]
    pub fn decode_typed_value(&self) -> Option<TypedValue> {
        if self.typed { TypedValue::decode(self.value) } else { None }
    }

    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let flags = reader.u8()?;
        let hlc = Hlc(reader.u64()?);
        let expiry = if flags & FLAG_EXPIRES != 0 { Expiry(reader.u64()?) } else { Expiry::NEVER };
        let len = usize::try_from(reader.u32()?).ok()?;
        let value = reader.take(len)?;
        Some(Self {
            hlc,
            tombstone: flags & FLAG_TOMBSTONE != 0,
            typed: flags & FLAG_TYPED != 0,
            expiry,
            value,
        })
    }
}

/// Encodes the body of a GET reply: count u16; per sibling flags u8 (1 tombstone, 2 expires,
/// 4 typed), hlc u64, expiry u64 if flagged, value (u32 length, bytes); causal context (u16 length,
/// bytes).
///
/// ```
/// use coronet_wire::codec::{GetReply, GetReplyWriter, ReplySibling};
/// use coronet_model::{Expiry, Hlc};
///
/// let mut body = Vec::new();
/// let mut reply = GetReplyWriter::new(&mut body);
/// let hlc = Hlc(1);
/// let expiry = Expiry::NEVER;
/// reply.push(ReplySibling { hlc, tombstone: false, typed: false, expiry, value: b"v" });
/// reply.finish(|context| context.extend_from_slice(b"opaque"));
/// let decoded = GetReply::decode(&body).unwrap();
/// assert_eq!(decoded.iter().next().unwrap().value, b"v");
/// assert_eq!(decoded.context(), b"opaque");
/// ```
#[derive(Debug)]
pub struct GetReplyWriter<'a> {
    body: &'a mut Vec<u8>,
    start: usize,
    count: u16,
}

impl<'a> GetReplyWriter<'a> {
    #[inline]
    pub fn new(body: &'a mut Vec<u8>) -> Self {
        let start = body.len();
        body.extend_from_slice(&[0; 2]);
        Self { body, start, count: 0 }
    }

    /// # Panics
    /// After 65,535 siblings, or if a value exceeds 4 GiB. Stored objects are far smaller.
    #[inline(always)]
    pub fn push(&mut self, sibling: ReplySibling<'_>) {
        let len = sibling.value.len();
        assert!(
            self.count < u16::MAX && len <= u32::MAX as usize,
            "sibling {} has {len} bytes, the limits are 65,535 siblings and 4 GiB",
            self.count
        );
        self.count += 1;
        self.body.reserve(SIBLING_HEADER_BYTES + len + len / CONTEXT_ROOM_DIVISOR);
        let expires = sibling.expiry != Expiry::NEVER;
        let flags = if sibling.tombstone { FLAG_TOMBSTONE } else { 0 };
        let flags = flags | if sibling.typed { FLAG_TYPED } else { 0 };
        self.body.push(flags | if expires { FLAG_EXPIRES } else { 0 });
        self.body.extend_from_slice(&sibling.hlc.0.to_le_bytes());
        if expires {
            self.body.extend_from_slice(&sibling.expiry.0.to_le_bytes());
        }
        self.body.extend_from_slice(&(len as u32).to_le_bytes()); // below 4 GiB
        self.body.extend_from_slice(sibling.value);
    }

    /// Completes the body. `write` appends the causal context, or nothing.
    #[inline]
    pub fn finish(self, write: impl FnOnce(&mut Vec<u8>)) {
        self.body[self.start..self.start + 2].copy_from_slice(&self.count.to_le_bytes());
        write_u16_bytes(self.body, write);
    }
}

/// The body of a GET reply. With status not-found it has no siblings, but the context of a deletion
/// or of a key that was never written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetReply<'a> {
    siblings: &'a [u8],
    count: u16,
    context: &'a [u8],
}

impl<'a> GetReply<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let siblings = Self::read(&mut reader)?;
        expect_end(&reader)?;
        Ok(siblings)
    }

    /// Decodes the front of a longer body.
    pub(crate) fn read(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let count = reader.u16().ok_or(DecodeError::Truncated("number of siblings"))?;
        let start = reader.rest();
        for _ in 0..count {
            ReplySibling::read(reader).ok_or(DecodeError::Truncated("sibling"))?;
        }
        let siblings = &start[..start.len() - reader.len()];
        let context = read_u16_bytes(reader, "context")?;
        Ok(Self { siblings, count, context })
    }

    pub fn iter(&self) -> ReplySiblings<'a> {
        ReplySiblings { reader: Reader::new(self.siblings), remaining: usize::from(self.count) }
    }

    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Causal context for the client's next write of the key; empty if there is none.
    pub fn context(&self) -> &'a [u8] {
        self.context
    }
}

#[derive(Debug, Clone)]
pub struct ReplySiblings<'a> {
    reader: Reader<'a>,
    remaining: usize,
}

impl<'a> Iterator for ReplySiblings<'a> {
    type Item = ReplySibling<'a>;

    fn next(&mut self) -> Option<ReplySibling<'a>> {
        self.remaining = self.remaining.checked_sub(1)?;
        ReplySibling::read(&mut self.reader)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for ReplySiblings<'_> {}

/// The body of PUT and DELETE replies: hlc u64, causal context (u16 length, bytes).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PutReply<'a> {
    /// Timestamp of the write.
    pub hlc: Hlc,
    /// Causal context for the client's next write of the key; empty if there is none.
    pub context: &'a [u8],
}

impl<'a> PutReply<'a> {
    /// `context` appends the causal context, or nothing.
    #[inline(always)]
    pub fn write(body: &mut Vec<u8>, hlc: Hlc, context: impl FnOnce(&mut Vec<u8>)) {
        body.extend_from_slice(&hlc.0.to_le_bytes());
        write_u16_bytes(body, context);
    }

    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let hlc = Hlc(reader.u64().ok_or(DecodeError::Truncated("timestamp"))?);
        let context = read_u16_bytes(&mut reader, "context")?;
        expect_end(&reader)?;
        Ok(Self { hlc, context })
    }
}

/// The body of a MUTATE reply: that of a PUT, with the result as an i64 in place of the context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MutateReply {
    pub hlc: Hlc,
    /// See [`MutationOp`](crate::MutationOp).
    pub result: i64,
}

impl MutateReply {
    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let reply = PutReply::decode(body)?;
        let result = reply.context.try_into().map_err(|_| DecodeError::OutOfBounds("result"))?;
        Ok(Self { hlc: reply.hlc, result: i64::from_le_bytes(result) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_behind_a_large_value_does_not_double_the_buffer() {
        let (mut body, value) = (Vec::new(), &vec![7; 1 << 20]);
        let mut reply = GetReplyWriter::new(&mut body);
        let (hlc, expiry) = (Hlc(1), Expiry::NEVER);
        reply.push(ReplySibling { hlc, tombstone: false, typed: false, expiry, value });
        reply.finish(|context| context.extend([0; 1000]));
        assert!(body.capacity() < body.len() / 10 * 11);
    }
}
