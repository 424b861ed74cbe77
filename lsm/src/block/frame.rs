//! The frame around every data block, index, filter and leaf map: a header with a checksum.

use super::Codec;
use crate::TableUid;

/// Bytes of a frame before its payload.
pub(crate) const FRAME_HEADER_BYTES: usize = 20;

const TOO_SHORT: Damage = "block is shorter than its header of 20 bytes";

/// Why bytes failed validation. The table adds file and offset.
pub(crate) type Damage = &'static str;

/// A frame's identity: its table and its file offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BlockKey {
    pub uid: TableUid,
    pub offset: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    Data = 1,
    Index = 2,
    Filter = 3,
    TopIndex = 4,
    LeafMap = 5,
}

/// What a writer stores as [`FrameHeader::count`] and [`FrameHeader::restarts`].
#[derive(Debug, Clone, Copy)]
pub(crate) struct FrameCounts {
    pub items: u32,
    pub restarts: u32,
}

/// The fields of a valid header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    pub payload_len: usize,
    /// Entries of a data block, blocks of an index or leaf map, or lines of a filter.
    pub count: u32,
    /// Restart points; only data blocks have them.
    pub restarts: u32,
    pub codec: Codec,
}

pub(crate) fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().map(|b| u32::from_le_bytes(*b))
}

pub(crate) fn read_u64(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().map(|b| u64::from_le_bytes(*b))
}

/// CRC-32C of the key and `parts`: a frame that the device misplaced fails its check.
pub(crate) fn compute_checksum(key: BlockKey, parts: &[&[u8]]) -> u32 {
    let uid = coronet_crc::crc32c(&key.uid.0.to_le_bytes());
    let seed = coronet_crc::crc32c_append(uid, &key.offset.to_le_bytes());
    parts.iter().fold(seed, |crc, part| coronet_crc::crc32c_append(crc, part))
}

/// Writes the header of `frame`, whose payload is complete and compressed with `codec`.
pub(crate) fn seal_frame(
    frame: &mut [u8],
    kind: FrameKind,
    codec: Codec,
    counts: FrameCounts,
    key: BlockKey,
) {
    let payload_len = (frame.len() - FRAME_HEADER_BYTES) as u32;
    frame[4..8].copy_from_slice(&[kind as u8, codec as u8, 0, 0]);
    frame[8..12].copy_from_slice(&payload_len.to_le_bytes());
    frame[12..16].copy_from_slice(&counts.items.to_le_bytes());
    frame[16..20].copy_from_slice(&counts.restarts.to_le_bytes());
    let crc = compute_checksum(key, &[&frame[4..]]);
    frame[..4].copy_from_slice(&crc.to_le_bytes());
}

/// Verifies that `frame` is exactly the frame that was written as `key`.
pub(crate) fn verify_frame(
    frame: &[u8],
    kind: FrameKind,
    key: BlockKey,
) -> Result<FrameHeader, Damage> {
    let crc = read_field(frame, 0)?;
    let payload_len = read_field(frame, 8)? as usize;
    if frame.len().checked_sub(FRAME_HEADER_BYTES).ok_or(TOO_SHORT)? != payload_len {
        return Err("block length differs from the index");
    }
    if crc != compute_checksum(key, &[&frame[4..]]) {
        return Err("block checksum mismatch");
    }
    decode_header(frame, kind)
}

/// Decodes the header without verifying the checksum.
pub(super) fn decode_header(frame: &[u8], kind: FrameKind) -> Result<FrameHeader, Damage> {
    let payload_len = read_field(frame, 8)? as usize;
    let count = read_field(frame, 12)?;
    let restarts = read_field(frame, 16)?;
    if frame[4] != kind as u8 || frame[6..8] != [0, 0] {
        return Err("block has an unexpected kind");
    }
    let codec = Codec::from_byte(frame[5])
        .ok_or("block has an unknown compression, expected none, lz4 or zstd")?;
    if codec != Codec::None && kind != FrameKind::Data {
        return Err("index or filter is compressed");
    }
    Ok(FrameHeader { payload_len, count, restarts, codec })
}

fn read_field(frame: &[u8], at: usize) -> Result<u32, Damage> {
    read_u32(frame, at).ok_or(TOO_SHORT)
}
