//! Reads a chunk of a feed log for a coordinator.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Result, Scan, ScanRange};
use coronet_ring::rpc::feed_log::{ChunkEnd, LogChunk, LogEntry, LogOffset, LogRead, LogStart};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{CoreId, Hlc, ObjectRef, PartitionId};

use crate::node::NodeEnv;
use crate::node::shard::context::Context;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{
    ENTRIES_PER_YIELD, EngineReader, FeedLogs, OpenKeyspace, decode_entry_key, encode_entry_key,
};

/// A chunk ends once 1 MiB was read for it, even if no entry had the prefix.
const MAX_SCANNED_BYTES: usize = 1 << 20;

pub(super) struct FeedReader<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: EngineReader<E>,
}

impl<E: NodeEnv> FeedReader<E> {
    pub(super) fn new(context: &Rc<Context<E>>, engine: &EngineReader<E>) -> Self {
        FeedReader { context: Rc::clone(context), engine: engine.clone() }
    }

    pub(super) fn send_chunk(
        self: &Rc<Self>,
        rpc_id: u64,
        keyspace: &OpenKeyspace<E>,
        read: LogRead,
    ) {
        let Some(feed) = keyspace.feed.clone() else {
            return self.context.refuse_rpc(rpc_id, ReplicaError::UnknownKeyspace);
        };
        if !feed.reads.admit_read(self.context.env().now()) {
            return self.context.refuse_rpc(rpc_id, ReplicaError::Busy);
        }
        let reader = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            match reader.read_chunk(&feed, &read).await {
                Ok(chunk) => reader.context.send_reply(rpc_id, Reply::FeedChunk(Box::new(chunk))),
                Err(error) => reader.context.refuse_rpc(rpc_id, to_replica_error(&error)),
            }
            feed.reads.finish_read(reader.context.env().now());
        });
    }

    async fn read_chunk(&self, feed: &FeedLogs<E>, read: &LogRead) -> Result<LogChunk> {
        let head = feed.head(read.log);
        let floor = feed.floor(read.log);
        let other_logs = self.list_other_logs(feed, read.log);
        let mut chunk =
            LogChunk { entries: Vec::new(), next: head, end: ChunkEnd::Head, other_logs };
        let first_index = match read.start {
            LogStart::At(offset) if offset == head => return Ok(chunk),
            LogStart::At(offset) => offset.index.clamp(floor.min(head.index), head.index),
            LogStart::Head => head.index,
            LogStart::Oldest => floor,
        };
        self.engine.sync_wal().await?;
        let bound = |index| encode_entry_key(read.log, LogOffset { index, stamp: 0 }, &[]);
        let range = ScanRange { start: bound(first_index), end: Some(bound(head.index)) };
        let mut scan = feed.tree.scan(range).await?;
        let first = scan.entry().and_then(|(key, _)| decode_entry_key(key));
        let first = first.map_or(head, |(offset, _)| offset);
        match read.start {
            LogStart::At(offset) if offset.index < first.index => chunk.end = ChunkEnd::Gap,
            LogStart::At(offset) if offset != first => {
                chunk.end = ChunkEnd::Rewound;
                chunk.next = feed.first_offset(read.log);
            }
            _ => fill_chunk(self.context.env(), &mut scan, read, first.index, &mut chunk).await?,
        }
        Ok(chunk)
    }

    /// The logs that this core stores. The log of partition 0 also names one log of each other
    /// core.
    fn list_other_logs(&self, feed: &FeedLogs<E>, log: PartitionId) -> Vec<PartitionId> {
        let mut logs = feed.stored.clone();
        if log == PartitionId(0) {
            let ranges = (1..self.context.config().cores)
                .map(|core| self.context.partition_map().range_of(CoreId(core)));
            logs.extend(ranges.map(|range| PartitionId(range.start)));
        }
        logs.retain(|other| *other != log);
        logs
    }
}

/// Adds the entries from `first_index` up to `chunk.next`, or ends the chunk early at a limit or
/// gap.
async fn fill_chunk<E: NodeEnv>(
    env: &E,
    scan: &mut Scan<E>,
    read: &LogRead,
    first_index: u64,
    chunk: &mut LogChunk,
) -> Result<()> {
    let mut newest = Hlc::default();
    let mut scanned_bytes = 0;
    let mut bytes = 0;
    for index in first_index..chunk.next.index {
        let (entry_key, object) = scan.entry().unwrap_or_default();
        let Some((offset, key)) = decode_entry_key(entry_key).filter(|(at, _)| at.index == index)
        else {
            chunk.end = ChunkEnd::Gap;
            break;
        };
        let is_wanted = key.starts_with(&read.prefix);
        scanned_bytes += key.len() + object.len();
        bytes += if is_wanted { key.len() + object.len() } else { 0 };
        let is_full = scanned_bytes > MAX_SCANNED_BYTES || bytes > read.max_bytes as usize;
        if is_full && index > first_index {
            chunk.next = offset;
            chunk.end = ChunkEnd::Limit { newest };
            break;
        }
        newest = newest.max(ObjectRef::decode(object).unwrap_or_default().latest_hlc());
        if bytes > read.max_bytes as usize {
            chunk.next = offset;
            chunk.end = ChunkEnd::Large { written: newest, bytes: bytes as u32 }; // one entry
            break;
        }
        if is_wanted {
            chunk.entries.push(LogEntry { offset, key: key.to_vec(), object: object.to_vec() });
        }
        if index.is_multiple_of(ENTRIES_PER_YIELD.into()) {
            env.coop().await;
        }
        scan.advance().await?;
    }
    Ok(())
}
