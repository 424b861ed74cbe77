//! Verifies the checksums of a checkpoint's file while it is copied, and decodes no entry.

use super::Finding;
use crate::TableUid;
use crate::blob::HEADER_BYTES;
use crate::block::{BlockKey, Damage, FRAME_HEADER_BYTES, FrameKind, compute_checksum, read_u32};
use crate::env::PAGE_BYTES;
use crate::table::raw::has_valid_footer;
use crate::wal::format::{BATCH_HEADER_BYTES, BatchHeader, SegmentHeader};
use std::path::Path;

const NO_BATCH: Damage = "WAL batch has an invalid header";

/// The part of the file that comes next.
#[derive(Clone, Copy)]
enum Part {
    TableFrame(TableUid),
    /// With the padding before it.
    TableFooter,
    BlobHeader(TableUid),
    BlobPiece(TableUid),
    SegmentHeader,
    Batch(SegmentHeader),
    End,
}

/// Receives the bytes of one file in order, and retains only a part that spans several calls.
pub struct ChecksumScan {
    next: Part,
    /// File offset of `next`.
    offset: u64,
    file_bytes: u64,
    /// A file whose parts end before this offset is truncated.
    min_end: u64,
    pending: Vec<u8>,
    damage: Option<Damage>,
}

impl ChecksumScan {
    fn new(next: Part, file_bytes: u64, min_end: u64) -> Self {
        ChecksumScan { next, offset: 0, file_bytes, min_end, pending: Vec::new(), damage: None }
    }

    pub fn of_table(uid: TableUid, file_bytes: u64) -> Self {
        Self::new(Part::TableFrame(uid), file_bytes, file_bytes)
    }

    /// `piece_bytes` is the size of all pieces by the manifest, or 0 if that lacks the file.
    pub fn of_blob_file(uid: TableUid, file_bytes: u64, piece_bytes: u64) -> Self {
        Self::new(Part::BlobHeader(uid), file_bytes, HEADER_BYTES as u64 + piece_bytes)
    }

    /// A checkpoint has only whole batches, so what a replay takes for a torn tail is damage here.
    pub fn of_segment(file_bytes: u64) -> Self {
        Self::new(Part::SegmentHeader, file_bytes, file_bytes)
    }

    pub fn push(&mut self, bytes: &[u8]) {
        if self.damage.is_none() {
            self.damage = self.check_parts(bytes).err();
        }
    }

    /// Returns the first damage.
    pub fn finish(self) -> Option<Finding> {
        let is_whole = matches!(self.next, Part::BlobPiece(_) | Part::Batch(_) | Part::End)
            && self.offset >= self.min_end;
        let damage = self.damage.or((!is_whole).then_some("the file is truncated"));
        damage.map(|what| Finding::new(self.offset, what))
    }

    fn check_parts(&mut self, mut bytes: &[u8]) -> Result<(), Damage> {
        while self.offset < self.file_bytes && !matches!(self.next, Part::End) {
            let len =
                self.measure_part(if self.pending.is_empty() { bytes } else { &self.pending })?;
            if len as u64 > self.file_bytes - self.offset {
                return Err("block ends beyond the file");
            }
            if self.pending.is_empty() && len <= bytes.len() {
                self.check_part(&bytes[..len])?;
                bytes = &bytes[len..];
            } else if self.pending.len() == len {
                let part = std::mem::take(&mut self.pending);
                self.check_part(&part)?;
            } else if bytes.is_empty() {
                break;
            } else {
                let (head, rest) = bytes.split_at(bytes.len().min(len - self.pending.len()));
                self.pending.extend_from_slice(head);
                bytes = rest;
            }
        }
        Ok(())
    }

    /// The length of the part that begins with `head`, or of its header if `head` lacks that.
    fn measure_part(&self, head: &[u8]) -> Result<usize, Damage> {
        let rest = (self.file_bytes - self.offset) as usize;
        Ok(match self.next {
            Part::TableFrame(_) | Part::BlobPiece(_) => {
                (FRAME_HEADER_BYTES + read_u32(head, 8).unwrap_or(0) as usize).min(rest)
            }
            Part::TableFooter | Part::End => rest,
            Part::BlobHeader(_) => HEADER_BYTES,
            Part::SegmentHeader => PAGE_BYTES,
            Part::Batch(_) if head.len() < BATCH_HEADER_BYTES => BATCH_HEADER_BYTES,
            Part::Batch(segment) => {
                BatchHeader::decode(head, &segment).ok_or(NO_BATCH)?.disk_len() as usize
            }
        })
    }

    fn check_part(&mut self, part: &[u8]) -> Result<(), Damage> {
        match self.next {
            Part::TableFrame(uid) => {
                self.check_frame(uid, part)?;
                if part[4] == FrameKind::TopIndex as u8 {
                    self.next = Part::TableFooter;
                }
            }
            Part::TableFooter if has_valid_footer(part, self.file_bytes) => self.next = Part::End,
            Part::TableFooter | Part::End => return Err("the footer is invalid"),
            // Engines do not read this header.
            Part::BlobHeader(uid) => self.next = Part::BlobPiece(uid),
            Part::BlobPiece(_) if self.is_padding(part) => self.next = Part::End,
            Part::BlobPiece(uid) => self.check_frame(uid, part)?,
            Part::SegmentHeader => {
                let header = SegmentHeader::decode(part, Path::new("")).ok().flatten();
                self.next = Part::Batch(header.ok_or("WAL segment has an invalid header")?);
            }
            Part::Batch(segment) => {
                let batch = BatchHeader::decode(part, &segment).ok_or(NO_BATCH)?;
                if !batch.has_valid_checksum(&part[..BATCH_HEADER_BYTES + batch.len as usize]) {
                    return Err("WAL batch checksum mismatch");
                }
            }
        }
        self.offset += part.len() as u64;
        Ok(())
    }

    fn check_frame(&self, uid: TableUid, frame: &[u8]) -> Result<(), Damage> {
        let key = BlockKey { uid, offset: self.offset };
        let is_valid = frame.len() >= FRAME_HEADER_BYTES
            && read_u32(frame, 0) == Some(compute_checksum(key, &[&frame[4..]]));
        is_valid.then_some(()).ok_or("block checksum mismatch")
    }

    fn is_padding(&self, part: &[u8]) -> bool {
        self.offset >= self.min_end
            && self.file_bytes - self.offset < PAGE_BYTES as u64
            && part.iter().all(|byte| *byte == 0)
    }
}
