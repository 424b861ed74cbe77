//! The value of an [`EntryKind::Blob`] entry: expiry and position of the real value.
//!
//! A *patched* handle has the position of an earlier value, and the difference from that. Any other
//! may have the *head* of its value: a short part that the caller needs to replace it.

use super::{HEADER_BYTES, PIECE_BYTES};
use crate::block::{read_u32, read_u64};
use crate::{EntryKind, EntryRef, Millis, Seq, TableUid};
use std::ops::Range;

/// Expiry, uid, offset and length; the lengths of the frames follow.
const FIXED_BYTES: usize = 28;
/// Flags in the length.
const IS_PATCHED: u32 = 1 << 31;
const HAS_HEAD: u32 = 1 << 30;
/// A longer handle has no head: its value may have 1 GiB, and so the bit of [`HAS_HEAD`].
const MAX_BYTES_WITH_HEAD: usize = 4096;
/// A longer head is not stored.
const MAX_HEAD_BYTES: usize = 512;

/// Returns the head of a value, if it has one.
pub type HeadCutter = fn(&[u8]) -> Option<Vec<u8>>;

/// Where a blob is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobHandle<'a> {
    /// Random id of the blob file, and its name on disk.
    pub uid: TableUid,
    /// File offset of the first piece.
    pub offset: u64,
    /// Length of the value in the file, before compression.
    pub value_bytes: usize,
    /// Frame length of each piece.
    pub(crate) frames: &'a [[u8; 4]],
    /// The sequence number in the pieces, and what turns their value into that of the entry.
    pub(crate) patch: Option<(Seq, &'a [u8])>,
    pub(crate) head: Option<&'a [u8]>,
}

impl<'a> BlobHandle<'a> {
    /// `None` if the entry is of another kind.
    #[inline]
    pub fn of(entry: &EntryRef<'a>) -> Option<Self> {
        (entry.kind == EntryKind::Blob).then(|| Self::decode(entry.value))?
    }

    /// Succeeds if [`BlobHandle::is_valid_len`]. A malformed handle has no pieces.
    pub(crate) fn decode(stored: &'a [u8]) -> Option<Self> {
        let len = read_u32(stored, 24)?;
        let flags =
            if stored.len() <= MAX_BYTES_WITH_HEAD { IS_PATCHED | HAS_HEAD } else { IS_PATCHED };
        let value_bytes = (len & !flags) as usize;
        let rest = stored.get(FIXED_BYTES..)?;
        let split = || {
            let (frames, rest) = rest.split_at_checked(4 * value_bytes.div_ceil(PIECE_BYTES))?;
            match len & flags {
                IS_PATCHED => Some((frames, Some((Seq(read_u64(rest, 0)?), rest.get(8..)?)), None)),
                HAS_HEAD => {
                    let head = rest.get(4..)?.get(..read_u32(rest, 0)? as usize)?;
                    Some((frames, None, Some(head)))
                }
                _ => None,
            }
        };
        let (frames, patch, head) =
            if len & flags == 0 { (rest, None, None) } else { split().unwrap_or_default() };
        Some(BlobHandle {
            uid: TableUid(read_u64(stored, 8)?),
            offset: read_u64(stored, 16)?,
            value_bytes,
            frames: frames.as_chunks().0,
            patch,
            head,
        })
    }

    /// The blob that a patch in the WAL is based on, if any.
    pub fn of_patch(patch: &'a [u8]) -> Option<Self> {
        crate::patch::Anchor::split(patch).map(|(anchor, _)| anchor.handle)
    }

    /// Length of the patch; `None` if the file has the entry's own value.
    pub fn patch_bytes(&self) -> Option<usize> {
        self.patch.map(|(_, patch)| patch.len())
    }

    /// Bytes of the file's pieces up to the end of this blob; `None` if the handle is malformed.
    pub(crate) fn find_end(&self) -> Option<u64> {
        let end = self.pieces().last()?.end.checked_sub(HEADER_BYTES as u64)?;
        (self.value_bytes <= self.frames.len() * PIECE_BYTES).then_some(end)
    }

    pub(crate) fn is_valid_len(len: usize) -> bool {
        len > FIXED_BYTES && len.is_multiple_of(4)
    }

    pub(crate) fn encode(&self, expiry: Millis) -> Vec<u8> {
        let numbers = [expiry.0, self.uid.0, self.offset].map(u64::to_le_bytes);
        let has_room =
            FIXED_BYTES + 4 * self.frames.len() + 4 + MAX_HEAD_BYTES <= MAX_BYTES_WITH_HEAD;
        let head = self.head.filter(|head| has_room && head.len() <= MAX_HEAD_BYTES);
        let flag = self.patch.map(|_| IS_PATCHED).or(head.map(|_| HAS_HEAD));
        let len = (self.value_bytes as u32 | flag.unwrap_or(0)).to_le_bytes();
        let mut stored = [numbers.as_flattened(), &len, self.frames.as_flattened()].concat();
        if let Some((seq, patch)) = self.patch {
            stored.extend_from_slice(&seq.0.to_le_bytes());
            stored.extend_from_slice(patch);
        } else if let Some(head) = head {
            stored.extend_from_slice(&(head.len() as u32).to_le_bytes());
            stored.extend_from_slice(head);
        }
        stored.resize(stored.len().next_multiple_of(4), 0);
        stored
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::patch::Anchor;

    #[test]
    fn handle_with_a_head_has_fixed_bytes() {
        let (frames, head) = (&[[60, 0, 0, 0]], Some(&b"abcde"[..]));
        let handle =
            BlobHandle { uid: TableUid(2), offset: 20, value_bytes: 9, frames, patch: None, head };
        let stored = b"\0\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x14\0\0\0\0\0\0\0\x09\0\0\x40\
                       \x3c\0\0\0\x05\0\0\0abcde\0\0\0";
        assert_eq!(handle.encode(Millis(0)), stored);
        assert_eq!(BlobHandle::decode(stored), Some(handle));
        assert_eq!(BlobHandle::decode(&stored[..40]).unwrap().find_end(), None);
    }

    #[test]
    fn long_head_and_long_value_leave_the_handle_without_a_head() {
        for (value_bytes, head_bytes) in [(9_usize, 513), (100 << 20, 5), (1 << 30, 5)] {
            let frames = &vec![[60, 0, 0, 0]; value_bytes.div_ceil(PIECE_BYTES)];
            let (uid, offset) = (TableUid(2), 20);
            let plain = BlobHandle { uid, offset, value_bytes, frames, patch: None, head: None };
            let stored = BlobHandle { head: Some(&vec![1; head_bytes]), ..plain }.encode(Millis(0));
            assert_eq!(BlobHandle::decode(&stored), Some(plain));
        }
    }

    #[test]
    fn patched_handle_and_anchor_have_fixed_bytes() {
        let (frames, patch) = (&[[60, 0, 0, 0]], Some((Seq(7), &b"abcd"[..])));
        let handle =
            BlobHandle { uid: TableUid(2), offset: 20, value_bytes: 9, frames, patch, head: None };
        let stored = b"\0\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x14\0\0\0\0\0\0\0\x09\0\0\x80\
                       \x3c\0\0\0\x07\0\0\0\0\0\0\0abcd";
        assert_eq!(handle.encode(Millis(0)), stored);
        assert_eq!(BlobHandle::decode(stored), Some(handle));
        assert_eq!(BlobHandle::decode(&stored[..36]).unwrap().find_end(), None);
        let anchor = Anchor { handle, seq: Seq(8) };
        let logged = [&b"\x05\x08\0\0\0\0\0\0\0\x2c"[..], stored, b"rest"].concat();
        assert_eq!(anchor.prepend_to(b"rest"), logged);
        assert_eq!(Anchor::split(&logged), Some((anchor, &b"rest"[..])));
    }
}
