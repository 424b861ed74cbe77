//! Data blocks, and the frame that protects every part of an SSTable.
//!
//! A *frame* is a 20-byte header and a payload. The header holds a CRC-32C, the kind (data, index,
//! filter or leaf map), the codec, the payload length and two counts. The checksum covers header
//! and payload and also the table's uid and the file offset: a frame that the device wrote to or
//! read from the wrong place fails its check like one with a flipped bit.
//!
//! The payload of a data block is a sequence of entries, ascending by key and newest version first,
//! followed by the offsets of its *restart points*. An entry stores only the bytes of its key that
//! differ from the key before. At a restart point it stores the whole key, so a search can start
//! there; the writer sets one every 16 entries or 1 KiB. `docs/internals/FORMATS.md` gives every
//! byte.
//!
//! [`Block::open`] verifies and decompresses a frame once. Clones share that memory, and searches
//! and cursors decode entries in place. A valid checksum does not make content trusted: malformed
//! entries end in a [`Damage`], never in a panic.

mod builder;
mod codec;
mod cursor;
mod entry;
mod frame;
mod hash_index;
mod memory;
mod search;
#[cfg(test)]
mod tests;

pub(crate) use builder::BlockBuilder;
pub use codec::Codec;
pub(crate) use codec::Compressor;
pub(crate) use cursor::BlockCursor;
pub(crate) use entry::{ValueRange, put_varint, read_varint};
pub(crate) use frame::{
    BlockKey, Damage, FRAME_HEADER_BYTES, FrameCounts, FrameHeader, FrameKind, compute_checksum,
    read_u32, read_u64, seal_frame, verify_frame,
};
pub(crate) use hash_index::BlockHashIndex;
pub(crate) use memory::BlockMemory;
pub(crate) use search::SearchResult;

use crate::Seq;
use crate::env::AlignedBuf;
use crate::prefetch::prefetch;
use codec::decompress_payload;
use frame::decode_header;
use std::rc::Rc;

/// A block is copied out of its read buffer if that frees more than 1/8 of the buffer.
const MIN_FREED_DIVISOR: usize = 8;

/// A verified, decompressed data block. A clone shares the memory.
#[derive(Debug, Clone)]
pub(crate) struct Block {
    buf: Rc<BlockMemory>,
    /// Position of the first entry in `buf`.
    start: u32,
    /// Bytes of all entries; the restart offsets follow them.
    entries_len: u32,
    restart_count: u32,
    entry_count: u32,
}

impl Block {
    /// Verifies the frame of `len` bytes at `at` in `buf`, which was read from `key`.
    pub fn open(
        buf: Rc<BlockMemory>,
        at: usize,
        len: usize,
        key: BlockKey,
    ) -> Result<Block, Damage> {
        let frame = at.checked_add(len).and_then(|end| buf.get(at..end));
        let frame = frame.ok_or("block is cut off")?;
        let header = verify_frame(frame, FrameKind::Data, key)?;
        if header.codec == Codec::None {
            return Self::parse_payload(buf, at + FRAME_HEADER_BYTES, header.payload_len, &header);
        }
        Self::parse_compressed(frame, &header)
    }

    /// Opens a frame that this process has just sealed, without computing its checksum again.
    pub fn open_sealed(frame: &[u8]) -> Result<Block, Damage> {
        let header = decode_header(frame, FrameKind::Data)?;
        if header.codec == Codec::None {
            let buf = BlockMemory::copy_of(frame);
            return Self::parse_payload(buf, FRAME_HEADER_BYTES, header.payload_len, &header);
        }
        Self::parse_compressed(frame, &header)
    }

    fn parse_compressed(frame: &[u8], header: &FrameHeader) -> Result<Block, Damage> {
        let payload = decompress_payload(header.codec, &frame[FRAME_HEADER_BYTES..])?;
        let len = payload.len();
        Self::parse_payload(BlockMemory::share(payload), 0, len, header)
    }

    /// The block whose decompressed payload is the `len` bytes at `start`.
    fn parse_payload(
        buf: Rc<BlockMemory>,
        start: usize,
        len: usize,
        header: &FrameHeader,
    ) -> Result<Block, Damage> {
        let restart_count = header.restarts as usize;
        let entries_len = restart_count
            .checked_mul(4)
            .and_then(|bytes| len.checked_sub(bytes))
            .ok_or("block has more restarts than bytes")?;
        if restart_count == 0 || header.count < header.restarts {
            return Err("block has too few restarts or entries");
        }
        let too_far = "block lies beyond 4 GiB of its buffer";
        let block = Block {
            start: u32::try_from(start).map_err(|_| too_far)?,
            entries_len: u32::try_from(entries_len).map_err(|_| too_far)?,
            restart_count: header.restarts,
            entry_count: header.count,
            buf,
        };
        let are_restarts_valid = (0..restart_count).all(|i| block.restart_offset(i) < entries_len);
        if !are_restarts_valid || block.restart_offset(0) != 0 {
            return Err("block has a restart outside its entries");
        }
        Ok(block)
    }

    /// Copies the block into memory of its own where that frees more than 1/8 of the read buffer
    /// around it ([`MIN_FREED_DIVISOR`]).
    pub fn shrink_to_fit(self) -> Block {
        let start = self.start as usize;
        let len = self.payload_len();
        let freed = self.buf.capacity().saturating_sub(len);
        if freed <= self.buf.capacity() / MIN_FREED_DIVISOR {
            return self;
        }
        Block { buf: BlockMemory::copy_of(&self.buf[start..start + len]), start: 0, ..self }
    }

    /// Holds the concatenated parts in place of entries, so that the cache can hold a whole blob.
    pub fn join(parts: &[&[u8]]) -> Block {
        let mut buf = AlignedBuf::with_capacity(parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| buf.extend_from_slice(part));
        let entries_len = buf.len() as u32; // a value is below 4 GiB
        Block {
            buf: BlockMemory::share(buf),
            start: 0,
            entries_len,
            restart_count: 0,
            entry_count: 0,
        }
    }

    pub fn entries(&self) -> &[u8] {
        let start = self.start as usize;
        &self.buf[start..start + self.entries_len as usize]
    }

    /// Offset in the entries of restart point `i`.
    fn restart_offset(&self, i: usize) -> usize {
        let restarts = self.start as usize + self.entries_len as usize;
        read_u32(&self.buf, restarts + i * 4).unwrap_or(u32::MAX) as usize
    }

    pub fn value(&self, range: ValueRange) -> &[u8] {
        &self.entries()[range.start as usize..range.end as usize]
    }

    /// Sequence number and value of the first entry.
    pub fn decode_first_value(&self) -> Result<(Seq, &[u8]), Damage> {
        let first = entry::decode_entry(self.entries(), 0)?;
        Ok((first.seq, self.value(first.value)))
    }

    /// Bytes of entries and restart offsets.
    pub fn payload_len(&self) -> usize {
        self.entries_len as usize + self.restart_count as usize * 4
    }

    /// Prefetches the descriptor of the block's buffer.
    pub fn prefetch(&self) {
        prefetch(&*self.buf);
    }

    /// Heap bytes of the block, as if no clone shared them.
    pub fn memory_bytes(&self) -> usize {
        self.buf.capacity() + size_of::<BlockMemory>() + 2 * size_of::<usize>()
    }
}
