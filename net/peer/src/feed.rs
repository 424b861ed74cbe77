//! Encodes the read of a feed log and its chunk.

use coronet_ring::bytes::Reader;
use coronet_ring::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogOffset, LogRead, LogStart};
use coronet_ring::{Hlc, PartitionId};

use super::fields::{read_bytes, require_field, write_bytes};
use super::message::MessageError;

pub(super) fn write_log_read(read: &LogRead, into: &mut Vec<u8>) {
    into.extend_from_slice(&read.log.0.to_le_bytes());
    match read.start {
        LogStart::Head => into.push(0),
        LogStart::Oldest => into.push(1),
        LogStart::At(offset) => {
            into.push(2);
            offset.write(into);
        }
    }
    write_bytes(&read.prefix, into);
    into.extend_from_slice(&read.max_bytes.to_le_bytes());
}

pub(super) fn read_log_read(reader: &mut Reader<'_>) -> Result<LogRead, MessageError> {
    let log = PartitionId(require_field(reader.u16())?);
    let start = match require_field(reader.u8())? {
        0 => LogStart::Head,
        1 => LogStart::Oldest,
        2 => LogStart::At(require_field(LogOffset::read(reader))?),
        value => return Err(MessageError::Unknown { what: "start of a feed log", value }),
    };
    Ok(LogRead { log, start, prefix: read_bytes(reader)?, max_bytes: require_field(reader.u32())? })
}

pub(super) fn write_chunk(chunk: &LogChunk, into: &mut Vec<u8>) {
    into.extend_from_slice(&(chunk.entries.len() as u32).to_le_bytes()); // a few MiB at most
    for entry in &chunk.entries {
        entry.offset.write(into);
        write_bytes(&entry.key, into);
        write_bytes(&entry.object, into);
    }
    chunk.next.write(into);
    match chunk.end {
        ChunkEnd::Head => into.push(0),
        ChunkEnd::Limit { newest } => {
            into.push(1);
            into.extend_from_slice(&newest.0.to_le_bytes());
        }
        ChunkEnd::Gap => into.push(2),
        ChunkEnd::Rewound => into.push(3),
        ChunkEnd::Large { written, bytes } => {
            into.push(4);
            into.extend_from_slice(&written.0.to_le_bytes());
            into.extend_from_slice(&bytes.to_le_bytes());
        }
    }
    into.extend_from_slice(&(chunk.other_logs.len() as u16).to_le_bytes()); // one per partition
    chunk.other_logs.iter().for_each(|log| into.extend_from_slice(&log.0.to_le_bytes()));
}

pub(super) fn read_chunk(reader: &mut Reader<'_>) -> Result<LogChunk, MessageError> {
    let mut entries = Vec::new();
    for _ in 0..require_field(reader.u32())? {
        let offset = require_field(LogOffset::read(reader))?;
        entries.push(LogEntry { offset, key: read_bytes(reader)?, object: read_bytes(reader)? });
    }
    let next = require_field(LogOffset::read(reader))?;
    let end = match require_field(reader.u8())? {
        0 => ChunkEnd::Head,
        1 => ChunkEnd::Limit { newest: Hlc(require_field(reader.u64())?) },
        2 => ChunkEnd::Gap,
        3 => ChunkEnd::Rewound,
        4 => ChunkEnd::Large {
            written: Hlc(require_field(reader.u64())?),
            bytes: require_field(reader.u32())?,
        },
        value => return Err(MessageError::Unknown { what: "end of a chunk", value }),
    };
    let other_logs = (0..require_field(reader.u16())?).map(|_| reader.u16().map(PartitionId));
    Ok(LogChunk { entries, next, end, other_logs: require_field(other_logs.collect())? })
}
