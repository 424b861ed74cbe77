//! Checks a blob file, piece by piece.

use super::{Finding, check_file_version};
use crate::blob::{HEADER_BYTES, MAGIC, VERSION};
use crate::block::{
    Block, BlockCursor, BlockKey, BlockMemory, Damage, FRAME_HEADER_BYTES, read_u32, read_u64,
};
use crate::env::PAGE_BYTES;
use crate::{EntryRef, TableUid};

#[derive(Debug, Clone, Default)]
pub struct BlobReport {
    /// `None` if the header cannot be read.
    pub uid: Option<TableUid>,
    /// Intact pieces.
    pub pieces: u64,
    /// Bytes of the intact pieces on disk.
    pub piece_bytes: u64,
    pub findings: Vec<Finding>,
}

/// Checks a whole blob file, garbage included. `visit` receives every intact piece with its offset.
/// The pieces of a value have the same sequence number, and the first has the key.
pub fn check_blob_file(bytes: &[u8], mut visit: impl FnMut(u64, EntryRef<'_>)) -> BlobReport {
    let mut report = BlobReport::default();
    let has_header = bytes.starts_with(&MAGIC) && read_u32(bytes, 8) == Some(VERSION);
    report.uid = read_u64(bytes, 12).filter(|_| has_header).map(TableUid);
    let Some(uid) = report.uid else {
        let foreign = || Finding::new(0, format!("not a blob file of version {VERSION}"));
        report.findings.push(check_file_version(bytes).unwrap_or_else(foreign));
        return report;
    };
    let mut at = HEADER_BYTES;
    while !is_padding(&bytes[at..]) {
        let offset = at as u64;
        let len = read_u32(bytes, at + 8).filter(|len| *len > 0);
        let frame = len.and_then(|len| bytes[at..].get(..FRAME_HEADER_BYTES + len as usize));
        let Some(frame) = frame else {
            let what = "piece has an invalid length; the rest of the file is not checked";
            report.findings.push(Finding::damage(offset, what));
            return report;
        };
        match open_piece(frame, BlockKey { uid, offset }) {
            Ok(cursor) => {
                cursor.entry().into_iter().for_each(|entry| visit(offset, entry));
                report.pieces += 1;
                report.piece_bytes += frame.len() as u64;
            }
            Err(what) => report.findings.push(Finding::damage(offset, what)),
        }
        at += frame.len();
    }
    if !bytes.len().is_multiple_of(PAGE_BYTES) {
        let what = format!("the file is truncated inside a page of {PAGE_BYTES} bytes");
        report.findings.push(Finding::damage(bytes.len() as u64, &what));
    }
    report
}

fn is_padding(rest: &[u8]) -> bool {
    rest.len() < PAGE_BYTES && rest.iter().all(|byte| *byte == 0)
}

fn open_piece(frame: &[u8], key: BlockKey) -> Result<BlockCursor, Damage> {
    let block = Block::open(BlockMemory::copy_of(frame), 0, frame.len(), key)?;
    let mut cursor = BlockCursor::default();
    cursor.seek_to_first(block)?;
    Ok(cursor)
}
