//! MULTI_GET: reads many keys. Results arrive in any order, spread over any number of frames.

use coronet_model::bytes::Reader;

use super::object::{GetReply, GetReplyWriter};
use super::{DecodeError, read_key};
use crate::error::{ErrorCode, Status};
use crate::limits::{Limits, MAX_MULTI_GET_KEYS};

/// The body of a MULTI_GET request: count u16; per key u32 length and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyList<'a> {
    count: u16,
    keys: &'a [u8],
}

impl<'a> KeyList<'a> {
    /// Checks the number of keys and the length of each.
    pub fn decode(body: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let count = reader.u16().ok_or(DecodeError::Truncated("number of keys"))?;
        if count == 0 || count > MAX_MULTI_GET_KEYS {
            return Err(DecodeError::OutOfBounds("number of keys"));
        }
        let keys = reader.rest();
        for _ in 0..count {
            read_key(&mut reader, limits)?;
        }
        super::expect_end(&reader)?;
        Ok(Self { count, keys })
    }

    /// The keys in order. Replies refer to a key by its position here.
    pub fn iter(&self) -> Keys<'a> {
        Keys { reader: Reader::new(self.keys), remaining: usize::from(self.count) }
    }

    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&self.count.to_le_bytes());
        body.extend_from_slice(self.keys);
    }
}

#[derive(Debug, Clone)]
pub struct Keys<'a> {
    reader: Reader<'a>,
    remaining: usize,
}

impl<'a> Iterator for Keys<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.remaining = self.remaining.checked_sub(1)?;
        let len = usize::try_from(self.reader.u32()?).ok()?;
        self.reader.take(len)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl ExactSizeIterator for Keys<'_> {}

/// Builds a [`KeyList`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyListBuf {
    count: u16,
    keys: Vec<u8>,
}

impl KeyListBuf {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a key. Returns `false` if the list has [`MAX_MULTI_GET_KEYS`] or the key exceeds 4 GiB.
    #[must_use]
    pub fn push(&mut self, key: &[u8]) -> bool {
        let Ok(len) = u32::try_from(key.len()) else { return false };
        if self.count >= MAX_MULTI_GET_KEYS {
            return false;
        }
        self.count += 1;
        self.keys.extend_from_slice(&len.to_le_bytes());
        self.keys.extend_from_slice(key);
        true
    }

    pub fn as_list(&self) -> KeyList<'_> {
        KeyList { count: self.count, keys: &self.keys }
    }

    /// Encoded length of the keys.
    pub fn bytes(&self) -> usize {
        self.keys.len()
    }

    pub fn len(&self) -> usize {
        usize::from(self.count)
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }
}

/// Encodes one frame of a MULTI_GET reply: count u16; per result index u16, status u16, and unless
/// the status is an error the body of a GET reply. A node that has filled a frame flags it MORE and
/// continues in the next.
#[derive(Debug)]
pub struct MultiGetWriter<'a> {
    body: &'a mut Vec<u8>,
    start: usize,
    count: u16,
}

impl<'a> MultiGetWriter<'a> {
    pub fn new(body: &'a mut Vec<u8>) -> Self {
        let start = body.len();
        body.extend_from_slice(&[0; 2]);
        Self { body, start, count: 0 }
    }

    /// Starts the result of a key that has a value; the caller adds the siblings.
    pub fn push_found(&mut self, index: u16) -> GetReplyWriter<'_> {
        self.push_header(index, Status::Ok);
        GetReplyWriter::new(self.body)
    }

    /// Adds the result of a key without a value. `context` appends its causal context.
    pub fn push_not_found(&mut self, index: u16, context: impl FnOnce(&mut Vec<u8>)) {
        self.push_header(index, Status::NotFound);
        GetReplyWriter::new(self.body).finish(context);
    }

    pub fn push_error(&mut self, index: u16, code: ErrorCode) {
        self.push_header(index, Status::Error(code));
    }

    /// Length of the body so far.
    pub fn len(&self) -> usize {
        self.body.len() - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn finish(self) {
        self.body[self.start..self.start + 2].copy_from_slice(&self.count.to_le_bytes());
    }

    fn push_header(&mut self, index: u16, status: Status) {
        self.count = self.count.saturating_add(1);
        self.body.extend_from_slice(&index.to_le_bytes());
        self.body.extend_from_slice(&status.to_u16().to_le_bytes());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MultiGetResult<'a> {
    /// Position of the key in the request.
    pub index: u16,
    /// The reply has no siblings if the key has no value.
    pub result: Result<GetReply<'a>, ErrorCode>,
}

/// The results in one frame of a MULTI_GET reply. Ends after the first decoding error.
#[derive(Debug, Clone)]
pub struct MultiGetResults<'a> {
    reader: Reader<'a>,
    remaining: u16,
}

impl<'a> MultiGetResults<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let remaining = reader.u16().ok_or(DecodeError::Truncated("number of results"))?;
        Ok(Self { reader, remaining })
    }

    fn read_result(&mut self) -> Result<MultiGetResult<'a>, DecodeError> {
        let index = self.reader.u16().ok_or(DecodeError::Truncated("result"))?;
        let status = self.reader.u16().ok_or(DecodeError::Truncated("result"))?;
        let result = match Status::from_u16(status) {
            Status::Error(code) => Err(code),
            Status::Ok | Status::NotFound => Ok(GetReply::read(&mut self.reader)?),
        };
        Ok(MultiGetResult { index, result })
    }
}

impl<'a> Iterator for MultiGetResults<'a> {
    type Item = Result<MultiGetResult<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.remaining == 0 {
            let trailing = self.reader.len();
            self.reader = Reader::new(&[]);
            return (trailing > 0).then_some(Err(DecodeError::Trailing(trailing)));
        }
        let entry = self.read_result();
        self.remaining = if entry.is_ok() { self.remaining - 1 } else { 0 };
        if entry.is_err() {
            self.reader = Reader::new(&[]);
        }
        Some(entry)
    }
}
