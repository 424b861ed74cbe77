//! The entries of a repair log, which says by which key each sum of a partition has changed.

use crate::KeyspaceId;
use crate::bytes::Reader;

/// A place between two entries of a partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct LogPosition {
    pub chunk: u64,
    /// Bytes of the chunk that precede the position; may exceed its length.
    pub offset: u32,
}

impl LogPosition {
    /// The end of the previous chunk.
    pub fn step_back(self) -> Option<LogPosition> {
        Some(LogPosition { chunk: self.chunk.checked_sub(1)?, offset: u32::MAX })
    }

    pub(crate) fn write(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.chunk.to_le_bytes());
        into.extend_from_slice(&self.offset.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(LogPosition { chunk: reader.u64()?, offset: reader.u32()? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogEntry<'a> {
    pub keyspace: KeyspaceId,
    pub leaf: u8,
    /// What was added to the sum of the leaf, wrapping.
    pub delta: u64,
    /// Empty for an alignment.
    pub key: &'a [u8],
}

impl<'a> LogEntry<'a> {
    const HEADER_BYTES: usize = 15;

    /// Leaves out a key of 64 KiB or more: a listing finds what the log does not explain.
    #[inline(always)]
    pub fn write(&self, into: &mut Vec<u8>) {
        let Ok(length) = u16::try_from(self.key.len()) else { return };
        let mut header = [self.leaf; LogEntry::HEADER_BYTES];
        header[..8].copy_from_slice(&self.delta.to_le_bytes());
        header[8..12].copy_from_slice(&self.keyspace.0.to_le_bytes());
        header[12..14].copy_from_slice(&length.to_le_bytes());
        into.extend_from_slice(&header);
        into.extend_from_slice(self.key);
    }

    /// Ends before an entry that is cut off.
    pub fn read_all(bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(bytes);
        std::iter::from_fn(move || {
            let delta = reader.u64()?;
            let keyspace = KeyspaceId(reader.u32()?);
            let length = reader.u16()?;
            Some(LogEntry { keyspace, delta, leaf: reader.u8()?, key: reader.take(length.into())? })
        })
    }
}
