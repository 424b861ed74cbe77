//! The value of an [`EntryKind::Blob`] entry: expiry and position of the real value.

use crate::block::{read_u32, read_u64};
use crate::{EntryKind, EntryRef, Millis, TableUid};
use std::ops::Range;

/// Expiry, uid, offset and length; the lengths of the frames follow.
const FIXED_BYTES: usize = 28;

/// Where a blob is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobHandle<'a> {
    /// Random id of the blob file, and its name on disk.
    pub uid: TableUid,
    /// File offset of the first piece.
    pub offset: u64,
    /// Length of the value before compression.
    pub value_bytes: usize,
    /// Frame length of each piece.
    pub(super) frames: &'a [[u8; 4]],
}

impl<'a> BlobHandle<'a> {
    /// `None` if the entry is of another kind.
    #[inline]
    pub fn of(entry: &EntryRef<'a>) -> Option<Self> {
        (entry.kind == EntryKind::Blob).then(|| Self::decode(entry.value))?
    }

    /// Succeeds if [`BlobHandle::is_valid_len`].
    fn decode(stored: &'a [u8]) -> Option<Self> {
        Some(BlobHandle {
            uid: TableUid(read_u64(stored, 8)?),
            offset: read_u64(stored, 16)?,
            value_bytes: read_u32(stored, 24)? as usize,
            frames: stored.get(FIXED_BYTES..)?.as_chunks().0,
        })
    }

    pub(crate) fn is_valid_len(len: usize) -> bool {
        len > FIXED_BYTES && len.is_multiple_of(4)
    }

    pub(super) fn encode(&self, expiry: Millis) -> Vec<u8> {
        let numbers = [expiry.0, self.uid.0, self.offset].map(u64::to_le_bytes);
        let value_bytes = (self.value_bytes as u32).to_le_bytes();
        [numbers.as_flattened(), &value_bytes, self.frames.as_flattened()].concat()
    }

    /// The file range of each piece.
    pub(super) fn pieces(&self) -> impl Iterator<Item = Range<u64>> + use<'a> {
        self.frames.iter().scan(self.offset, |offset, len| {
            let start = *offset;
            *offset = start.saturating_add(u32::from_le_bytes(*len).into());
            Some(start..*offset)
        })
    }

    /// Bytes of all pieces on disk.
    pub fn disk_bytes(&self) -> u64 {
        self.pieces().map(|piece| piece.end - piece.start).sum()
    }
}
