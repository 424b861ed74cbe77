//! LIST: the keys that begin with a prefix, in pages.
//!
//! Keys are ordered within a partition, and partitions follow each other. The node replies
//! with up to `credit` frames, one page each, all but the last flagged MORE. The client sends the
//! last page's cursor with its next request, to the core that owns the partition in that page's
//! header. An empty cursor ends the listing.

use coronet_model::Hlc;
use coronet_model::bytes::Reader;

use super::DecodeError;
use crate::limits::{Limits, MAX_LIST_PAGE_ENTRIES, MAX_LIST_PAGES};

/// Longest cursor, not counting the key in it.
const CURSOR_OVERHEAD_BYTES: u32 = 64;

/// The body of a LIST request: page limit u32, credit u16, reserved u16, prefix (u32 length),
/// cursor (u32 length), then the bytes of prefix and cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListBody<'a> {
    /// Most keys per page, 1 to [`MAX_LIST_PAGE_ENTRIES`].
    pub page_limit: u32,
    /// Most pages in the reply, 1 to [`MAX_LIST_PAGES`].
    pub credit: u16,
    /// Empty for all keys.
    pub prefix: &'a [u8],
    /// The cursor of the previous page; empty to start a listing.
    pub cursor: &'a [u8],
}

impl<'a> ListBody<'a> {
    /// Longest cursor that a node accepts.
    pub fn max_cursor_bytes(limits: &Limits) -> u32 {
        limits.max_key.saturating_add(CURSOR_OVERHEAD_BYTES)
    }

    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&self.page_limit.to_le_bytes());
        body.extend_from_slice(&self.credit.to_le_bytes());
        body.extend_from_slice(&[0; 2]);
        // Both lengths fit: a frame is below 4 GiB.
        body.extend_from_slice(&(self.prefix.len() as u32).to_le_bytes());
        body.extend_from_slice(&(self.cursor.len() as u32).to_le_bytes());
        body.extend_from_slice(self.prefix);
        body.extend_from_slice(self.cursor);
    }

    pub fn decode(body: &'a [u8], limits: &Limits) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let truncated = DecodeError::Truncated("LIST");
        let page_limit = reader.u32().ok_or(truncated)?;
        let credit = reader.u16().ok_or(truncated)?;
        let reserved = reader.u16().ok_or(truncated)?;
        let prefix = reader.u32().ok_or(truncated)?;
        let cursor = reader.u32().ok_or(truncated)?;
        if page_limit == 0 || page_limit > MAX_LIST_PAGE_ENTRIES {
            return Err(DecodeError::OutOfBounds("page limit"));
        }
        if credit == 0 || credit > MAX_LIST_PAGES || reserved != 0 {
            return Err(DecodeError::OutOfBounds("credit"));
        }
        if prefix > limits.max_key {
            return Err(DecodeError::KeyTooLarge { len: prefix, limit: limits.max_key });
        }
        if cursor > Self::max_cursor_bytes(limits) {
            return Err(DecodeError::OutOfBounds("length of the cursor"));
        }
        let prefix = reader.take(prefix as usize).ok_or(DecodeError::Truncated("prefix"))?;
        let cursor = reader.take(cursor as usize).ok_or(DecodeError::Truncated("cursor"))?;
        super::expect_end(&reader)?;
        Ok(Self { page_limit, credit, prefix, cursor })
    }
}

/// A key on a page, with a summary of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListEntry<'a> {
    pub key: &'a [u8],
    /// Number of siblings that have a value.
    pub siblings: u16,
    /// Total length of the siblings' values.
    pub bytes: u64,
    /// Timestamp of the latest sibling.
    pub hlc: Hlc,
}

impl<'a> ListEntry<'a> {
    fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let hlc = Hlc(reader.u64()?);
        let bytes = reader.u64()?;
        let siblings = reader.u16()?;
        let len = usize::try_from(reader.u32()?).ok()?;
        Some(Self { key: reader.take(len)?, siblings, bytes, hlc })
    }
}

/// Encodes a page: count u32; per entry hlc u64, bytes u64, siblings u16, key (u32 length, bytes);
/// cursor (u32 length, bytes).
#[derive(Debug)]
pub struct ListPageWriter<'a> {
    body: &'a mut Vec<u8>,
    start: usize,
    count: u32,
}

impl<'a> ListPageWriter<'a> {
    pub fn new(body: &'a mut Vec<u8>) -> Self {
        let start = body.len();
        body.extend_from_slice(&[0; 4]);
        Self { body, start, count: 0 }
    }

    pub fn push(&mut self, entry: ListEntry<'_>) {
        self.count += 1;
        self.body.extend_from_slice(&entry.hlc.0.to_le_bytes());
        self.body.extend_from_slice(&entry.bytes.to_le_bytes());
        self.body.extend_from_slice(&entry.siblings.to_le_bytes());
        self.body.extend_from_slice(&(entry.key.len() as u32).to_le_bytes()); // at most 64 KiB
        self.body.extend_from_slice(entry.key);
    }

    pub fn count(&self) -> u32 {
        self.count
    }

    /// Length of the page so far.
    pub fn len(&self) -> usize {
        self.body.len() - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Completes the page. `write` appends the cursor, or nothing at the end of the listing.
    pub fn finish(self, write: impl FnOnce(&mut Vec<u8>)) {
        self.body[self.start..self.start + 4].copy_from_slice(&self.count.to_le_bytes());
        let at = self.body.len();
        self.body.extend_from_slice(&[0; 4]);
        write(self.body);
        let len = (self.body.len() - at - 4) as u32; // a key and at most 64 bytes
        self.body[at..at + 4].copy_from_slice(&len.to_le_bytes());
    }
}

/// The body of a LIST reply: one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListPage<'a> {
    entries: &'a [u8],
    count: u32,
    cursor: &'a [u8],
}

impl<'a> ListPage<'a> {
    pub fn decode(body: &'a [u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let count = reader.u32().ok_or(DecodeError::Truncated("number of entries"))?;
        let start = reader.rest();
        for _ in 0..count {
            ListEntry::read(&mut reader).ok_or(DecodeError::Truncated("entry"))?;
        }
        let entries = &start[..start.len() - reader.len()];
        let len = reader.u32().ok_or(DecodeError::Truncated("cursor length"))?;
        let cursor = reader.take(len as usize).ok_or(DecodeError::Truncated("cursor"))?;
        super::expect_end(&reader)?;
        Ok(Self { entries, count, cursor })
    }

    pub fn entries(&self) -> ListEntries<'a> {
        ListEntries { reader: Reader::new(self.entries), remaining: self.count }
    }

    pub fn len(&self) -> usize {
        self.count as usize
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Where the listing continues; empty at its end.
    pub fn cursor(&self) -> &'a [u8] {
        self.cursor
    }
}

#[derive(Debug, Clone)]
pub struct ListEntries<'a> {
    reader: Reader<'a>,
    remaining: u32,
}

impl<'a> Iterator for ListEntries<'a> {
    type Item = ListEntry<'a>;

    fn next(&mut self) -> Option<ListEntry<'a>> {
        self.remaining = self.remaining.checked_sub(1)?;
        ListEntry::read(&mut self.reader)
    }
}
