//! The footer: the last page of an SSTable, with the offsets of index and filter and the totals.

use super::TableInfo;
use super::filter::compute_frame_bytes;
use crate::block::{BlockKey, Damage, FRAME_HEADER_BYTES, compute_checksum, read_u32, read_u64};
use crate::env::PAGE_BYTES;
use crate::{LeafMask, Seq, TableUid};
use std::ops::Range;

pub(super) const VERSION: u32 = 7;
pub(super) const MAGIC: [u8; 8] = *b"CORTABLE";
/// Bytes in use; the rest of the page is zero.
const USED_BYTES: usize = 124;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Footer {
    pub uid: TableUid,
    pub file_bytes: u64,
    pub index_offset: u64,
    /// Bytes of one copy of all index blocks.
    pub index_len: u32,
    pub filter_offset: u64,
    pub filter_len: u32,
    pub filter_lines: u32,
    /// Bytes of the top-level index.
    pub top_len: u32,
    pub blocks: u32,
    /// Data blocks in each index block but the last.
    pub index_block_entries: u32,
    pub entries: u64,
    pub deletes: u64,
    pub min_seq: Seq,
    pub max_seq: Seq,
    /// Bytes of all data frames before compression.
    pub raw_bytes: u64,
    /// Bytes of each key prefix in the filter; zero if the filter holds whole keys only.
    pub prefix_bytes: u32,
    /// Number of prefixes in the filter.
    pub prefixes: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadFooter {
    Damaged(Damage),
    /// The footer is intact but has this unknown format version.
    Version(u32),
}

impl From<Damage> for BadFooter {
    fn from(what: Damage) -> Self {
        BadFooter::Damaged(what)
    }
}

impl Footer {
    /// File offset of the footer itself.
    pub fn offset(&self) -> u64 {
        self.file_bytes - PAGE_BYTES as u64
    }

    /// File offset of the end of the filter, where the second copy of the index blocks begins.
    pub fn filter_end(&self) -> u64 {
        self.filter_offset + u64::from(self.filter_len)
    }

    pub fn index_blocks(&self) -> u32 {
        self.blocks.div_ceil(self.index_block_entries.max(1))
    }

    pub fn leaf_map_bytes(&self) -> u64 {
        u64::from(self.index_blocks()) * FRAME_HEADER_BYTES as u64
            + u64::from(self.blocks) * LeafMask::BYTES as u64
    }

    pub fn leaf_map_frames(&self) -> Range<u64> {
        let start = self.filter_end() + u64::from(self.index_len);
        start..start + self.leaf_map_bytes()
    }

    pub fn top_frame(&self) -> Range<u64> {
        let start = self.leaf_map_frames().end;
        start..start + u64::from(self.top_len)
    }

    pub fn encode(&self) -> [u8; PAGE_BYTES] {
        let mut page = [0; PAGE_BYTES];
        page[..8].copy_from_slice(&MAGIC);
        page[8..12].copy_from_slice(&VERSION.to_le_bytes());
        let words = [
            self.uid.0,
            self.file_bytes,
            self.index_offset,
            self.filter_offset,
            u64::from(self.index_len) | u64::from(self.filter_len) << 32,
            u64::from(self.blocks) | u64::from(self.filter_lines) << 32,
            self.entries,
            self.deletes,
            self.min_seq.0,
            self.max_seq.0,
            self.raw_bytes,
            u64::from(self.prefix_bytes) | u64::from(self.top_len) << 32,
            self.prefixes,
            u64::from(self.index_block_entries),
        ];
        for (i, word) in words.iter().enumerate() {
            page[16 + i * 8..24 + i * 8].copy_from_slice(&word.to_le_bytes());
        }
        let crc = compute_checksum(
            BlockKey { uid: self.uid, offset: self.offset() },
            &[&page[..12], &page[16..]],
        );
        page[12..16].copy_from_slice(&crc.to_le_bytes());
        page
    }

    /// The table's properties, with its key range.
    pub fn info(&self, smallest: &[u8], largest: &[u8]) -> TableInfo {
        TableInfo {
            uid: self.uid,
            file_bytes: self.file_bytes,
            smallest: smallest.into(),
            largest: largest.into(),
            entries: self.entries,
            deletes: self.deletes,
            min_seq: self.min_seq,
            max_seq: self.max_seq,
            data_bytes: self.index_offset,
            raw_bytes: self.raw_bytes,
            filter_prefix_bytes: self.prefix_bytes,
            filter_prefixes: self.prefixes,
        }
    }

    /// Decodes the last page of a file of `file_bytes`. Magic, version, checksum and uid keep their
    /// offsets in every format version, and the checksum is verified before the version: a damaged
    /// version number is reported as damage, not as an unknown format.
    pub fn decode(page: &[u8], file_bytes: u64) -> Result<Footer, BadFooter> {
        if page.len() != PAGE_BYTES || page[..8] != MAGIC {
            return Err("no footer: not an SSTable, or truncated".into());
        }
        let read_u32 = |at| read_u32(page, at).ok_or("footer is truncated");
        let read_u64 = |at| read_u64(page, at).ok_or("footer is truncated");
        let uid = TableUid(read_u64(16)?);
        let end = file_bytes.saturating_sub(PAGE_BYTES as u64);
        if read_u32(12)?
            != compute_checksum(BlockKey { uid, offset: end }, &[&page[..12], &page[16..]])
        {
            return Err("footer checksum mismatch".into());
        }
        let version = read_u32(8)?;
        if version != VERSION {
            return Err(BadFooter::Version(version));
        }
        let footer = Footer {
            uid,
            file_bytes: read_u64(24)?,
            index_offset: read_u64(32)?,
            filter_offset: read_u64(40)?,
            index_len: read_u32(48)?,
            filter_len: read_u32(52)?,
            blocks: read_u32(56)?,
            filter_lines: read_u32(60)?,
            top_len: read_u32(108)?,
            entries: read_u64(64)?,
            deletes: read_u64(72)?,
            min_seq: Seq(read_u64(80)?),
            max_seq: Seq(read_u64(88)?),
            raw_bytes: read_u64(96)?,
            prefix_bytes: read_u32(104)?,
            prefixes: read_u64(112)?,
            index_block_entries: read_u32(120)?,
        };
        if footer.file_bytes != file_bytes {
            return Err("file length differs from the footer".into());
        }
        if page[USED_BYTES..].iter().any(|byte| *byte != 0) {
            return Err("footer has unknown fields".into());
        }
        footer.check_consistency()?;
        Ok(footer)
    }

    /// Checks that the frames follow each other without a gap, that the footer begins on the next
    /// page, that every block has an entry, and that the counters agree.
    fn check_consistency(&self) -> Result<(), Damage> {
        let index_end = self.index_offset.checked_add(self.index_len.into());
        let rest = [self.filter_len, self.index_len, self.top_len].map(u64::from);
        let end = self.filter_offset.checked_add(rest.iter().sum::<u64>() + self.leaf_map_bytes());
        let footer = end.and_then(|end| end.checked_next_multiple_of(PAGE_BYTES as u64));
        if index_end == Some(self.filter_offset)
            && footer == Some(self.offset())
            && self.blocks > 0
            && self.index_block_entries > 0
            && self.filter_lines > 0
            && compute_frame_bytes(self.filter_lines as usize) == u64::from(self.filter_len)
            && self.entries >= u64::from(self.blocks)
            && self.prefixes <= self.entries
            && (self.prefix_bytes > 0 || self.prefixes == 0)
            && self.deletes <= self.entries
            && self.min_seq <= self.max_seq
        {
            Ok(())
        } else {
            Err("footer is inconsistent")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_footer() -> Footer {
        Footer {
            uid: TableUid(77),
            file_bytes: 5 * 4096,
            index_offset: 2 * 4096 - 7,
            index_len: 100,
            filter_offset: 2 * 4096 + 93,
            filter_len: 4120,
            filter_lines: 64,
            top_len: 50,
            blocks: 2,
            index_block_entries: 256,
            entries: 10,
            deletes: 3,
            min_seq: Seq(5),
            max_seq: Seq(14),
            raw_bytes: 9000,
            prefix_bytes: 7,
            prefixes: 10,
        }
    }

    #[test]
    fn footer_with_any_flipped_byte_is_rejected() {
        let page = build_footer().encode();
        assert_eq!(Footer::decode(&page, 5 * 4096), Ok(build_footer()));
        for at in 0..PAGE_BYTES {
            let mut flipped = page;
            flipped[at] ^= 1;
            assert!(Footer::decode(&flipped, 5 * 4096).is_err(), "flip at {at} was not detected");
        }
        assert!(Footer::decode(&page, 6 * 4096).is_err());
        assert!(Footer::decode(&page[1..], 5 * 4096).is_err());
    }

    #[test]
    fn unknown_version_is_reported_only_with_valid_checksum() {
        for version in [VERSION - 1, VERSION + 1] {
            let mut page = build_footer().encode();
            page[8..12].copy_from_slice(&version.to_le_bytes());
            let damaged = Err("footer checksum mismatch".into());
            assert_eq!(Footer::decode(&page, 5 * 4096), damaged);
            let crc = compute_checksum(
                BlockKey { uid: build_footer().uid, offset: build_footer().offset() },
                &[&page[..12], &page[16..]],
            );
            page[12..16].copy_from_slice(&crc.to_le_bytes());
            assert_eq!(Footer::decode(&page, 5 * 4096), Err(BadFooter::Version(version)));
        }
    }

    #[test]
    fn contradictory_fields_are_rejected() {
        for wrong in [
            Footer { index_offset: 4096, ..build_footer() },
            Footer { filter_offset: 2 * 4096 + 92, ..build_footer() },
            Footer { filter_len: 8100, ..build_footer() },
            Footer { filter_len: 4003, ..build_footer() },
            Footer { index_offset: u64::MAX - 50, ..build_footer() },
            Footer { filter_offset: u64::MAX - 5, index_offset: u64::MAX - 105, ..build_footer() },
            Footer { filter_lines: 65, ..build_footer() },
            Footer { top_len: 4096, ..build_footer() },
            Footer { blocks: 0, ..build_footer() },
            Footer { index_block_entries: 0, ..build_footer() },
            Footer { deletes: 11, ..build_footer() },
            Footer { min_seq: Seq(15), ..build_footer() },
            Footer { prefixes: 11, ..build_footer() },
            Footer { prefix_bytes: 0, ..build_footer() },
        ] {
            assert!(Footer::decode(&wrong.encode(), 5 * 4096).is_err(), "{wrong:?}");
        }
    }
}
