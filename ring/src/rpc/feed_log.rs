//! What a coordinator requests from one feed log, and what it receives.

use crate::bytes::Reader;
use crate::causality::hlc::Hlc;
use crate::ids::{NodeId, PartitionId};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogId {
    pub node: NodeId,
    /// The first partition of the core that has written the log. The log follows this partition
    /// when the number of cores changes.
    pub partition: PartitionId,
}

/// The position before an entry of a log. The default is the beginning, unless the log replaces a
/// lost one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogOffset {
    /// Number of earlier entries.
    pub index: u64,
    /// Sum of the random numbers of the earlier entries. It differs if a log has lost entries and
    /// has used their indexes again.
    pub stamp: u64,
}

impl LogOffset {
    /// Big endian, so that encoded offsets sort by index.
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.index.to_be_bytes());
        into.extend_from_slice(&self.stamp.to_be_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let index = u64::from_be_bytes(reader.array()?);
        Some(LogOffset { index, stamp: u64::from_be_bytes(reader.array()?) })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStart {
    /// After the newest entry.
    Head,
    /// The oldest entry that the log still has.
    Oldest,
    At(LogOffset),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRead {
    /// See [`LogId::partition`].
    pub log: PartitionId,
    pub start: LogStart,
    /// Entries of other keys are skipped.
    pub prefix: Vec<u8>,
    /// Bounds the keys and objects of the chunk; see [`ChunkEnd::Large`].
    pub max_bytes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    pub offset: LogOffset,
    pub key: Vec<u8>,
    /// The replica's encoded object after the change.
    pub object: Vec<u8>,
}

impl LogEntry {
    pub fn bytes(&self) -> usize {
        self.key.len() + self.object.len()
    }
}

/// Why a chunk has no further entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkEnd {
    /// The chunk includes the newest entry of the log.
    Head,
    /// The chunk is full. `newest` is the time of the newest write that was read for it.
    Limit { newest: Hlc },
    /// The chunk is empty, because its first entry exceeds `max_bytes`. Otherwise a poll could
    /// collect the largest object from every log, to deliver one of them.
    Large { written: Hlc, bytes: u32 },
    /// The next entry was dropped or damaged.
    Gap,
    /// The requested offset is from a log that was lost, or replaced by an older copy.
    Rewound,
}

/// Consecutive entries of a log, without those of other prefixes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogChunk {
    pub entries: Vec<LogEntry>,
    /// Where the next chunk starts.
    pub next: LogOffset,
    pub end: ChunkEnd,
    /// Further logs of the node. Starting from the log of partition 0, these lists lead to all.
    pub other_logs: Vec<PartitionId>,
}
