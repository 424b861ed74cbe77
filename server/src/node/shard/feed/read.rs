//! Reads a chunk of a feed log for a coordinator.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Result, Scan, ScanRange};
use coronet_ring::coordinate::message::{ReplicaError, ReplicaResponse};
use coronet_ring::feed::log::{ChunkEnd, LogChunk, LogEntry, LogOffset, LogRead, LogStart};
use coronet_ring::{CoreId, Hlc, ObjectRef, PartitionId};

use super::logs::{FeedLogs, decode_entry_key, encode_entry_key};
use crate::node::NodeEnv;
use crate::node::shard::ShardInner;
use crate::node::shard::keyspaces::OpenKeyspace;
use crate::node::shard::list::ENTRIES_PER_YIELD;
use crate::node::shard::reply::to_replica_error;

/// A chunk ends once 1 MiB was read for it, even if no entry had the prefix.
const MAX_SCANNED_BYTES: usize = 1 << 20;
/// Bounds the memory of the chunks that one core fills for one keyspace.
const MAX_RUNNING_READS: usize = 256;
/// Reads are refused once none has finished for 1 s, so that coordinators need not wait for a disk
/// that hangs.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct RunningReads {
    count: Cell<usize>,
    last_progress: Cell<Nanos>,
}

impl RunningReads {
    fn admit_read(&self, now: Nanos) -> bool {
        if self.count.get() == 0 {
            self.last_progress.set(now);
        }
        let is_admitted = self.count.get() < MAX_RUNNING_READS
            && now.since(self.last_progress.get()) < STALL_TIMEOUT;
        self.count.update(|count| count + usize::from(is_admitted));
        is_admitted
    }

    fn finish_read(&self, now: Nanos) {
        self.count.update(|count| count - 1);
        self.last_progress.set(now);
    }
}

pub(in crate::node::shard) fn send_chunk<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    rpc_id: u64,
    keyspace: &OpenKeyspace<E>,
    read: LogRead,
) {
    let Some(feed) = keyspace.feed.clone() else {
        return shard.refuse_rpc(rpc_id, ReplicaError::UnknownKeyspace);
    };
    if !feed.reads.admit_read(shard.env.now()) {
        return shard.refuse_rpc(rpc_id, ReplicaError::Busy);
    }
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Foreground, async move {
        match read_chunk(&shard, &feed, &read).await {
            Ok(chunk) => shard.send_response(rpc_id, ReplicaResponse::FeedChunk(Box::new(chunk))),
            Err(error) => shard.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
        feed.reads.finish_read(shard.env.now());
    });
}

async fn read_chunk<E: NodeEnv>(
    shard: &ShardInner<E>,
    feed: &FeedLogs<E>,
    read: &LogRead,
) -> Result<LogChunk> {
    let head = feed.head(read.log);
    let floor = feed.floor(read.log);
    let other_logs = list_other_logs(shard, feed, read.log);
    let mut chunk = LogChunk { entries: Vec::new(), next: head, end: ChunkEnd::Head, other_logs };
    let first_index = match read.start {
        LogStart::At(offset) if offset == head => return Ok(chunk),
        LogStart::At(offset) => offset.index.clamp(floor.min(head.index), head.index),
        LogStart::Head => head.index,
        LogStart::Oldest => floor,
    };
    shard.engine.sync_wal().await?;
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
        _ => fill_chunk(&shard.env, &mut scan, read, first.index, &mut chunk).await?,
    }
    Ok(chunk)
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

/// The logs that this core stores. The log of partition 0 also names one log of each other core.
fn list_other_logs<E: NodeEnv>(
    shard: &ShardInner<E>,
    feed: &FeedLogs<E>,
    log: PartitionId,
) -> Vec<PartitionId> {
    let mut logs = feed.stored.clone();
    if log == PartitionId(0) {
        let ranges = (1..shard.config.cores).map(|core| shard.partition_map.range_of(CoreId(core)));
        logs.extend(ranges.map(|range| PartitionId(range.start)));
    }
    logs.retain(|other| *other != log);
    logs
}
