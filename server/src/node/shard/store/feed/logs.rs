//! The feed logs of one keyspace in the engine.
//!
//! The key of an entry is the log's partition u16, the entry's offset and the user key; the value
//! is the object. A log's head is in the sums of its partition, which change atomically with the
//! entries and outlive them.

use std::ops::Range;

use coronet_lsm::{
    CompactionPolicy, Engine, Keyspace, KeyspaceOptions, Result, SyncMode, WriteBatch,
};
use coronet_ring::bytes::Reader;
use coronet_ring::rpc::feed_log::LogOffset;
use coronet_ring::{KeyspaceId, PartitionId};

use super::running_reads::RunningReads;
use crate::node::NodeEnv;
use crate::node::shard::context::Context;
use crate::node::shard::store::incomplete::IncompletePartitions;
use crate::node::shard::store::reader::TreeReader;

const SLOT_INDEX: u8 = 0;
const SLOT_STAMP: u8 = 1;
/// Holds the first index since the feed was last switched off, or the disk restored.
const SLOT_FLOOR: u8 = 2;
/// Holds the stamp of index 0.
const SLOT_FIRST_STAMP: u8 = 3;

const MIN_CORE_BYTES: u64 = 256 << 10;
/// Entries are dropped one flush at a time, so a full feed retains 3/4 of its size or more.
const MEMTABLES_PER_LIMIT: u64 = 4;

pub(in crate::node::shard) struct FeedLogs<E: NodeEnv> {
    pub tree: TreeReader<E>,
    /// The log to which this core appends.
    own: PartitionId,
    /// This core's log, and those that it has inherited when the number of cores changed.
    pub stored: Vec<PartitionId>,
    /// What each entry adds to the stamp; drawn at random whenever the feed is opened.
    stamp_step: u64,
    pub reads: RunningReads,
}

impl<E: NodeEnv> FeedLogs<E> {
    /// Creates the tree or adjusts its size. `node_bytes` is the limit of all cores together.
    pub(in crate::node::shard::store) async fn open(
        context: &Context<E>,
        engine: &Engine<E>,
        incomplete: &IncompletePartitions<E>,
        id: KeyspaceId,
        node_bytes: u64,
    ) -> Result<Self> {
        let max_bytes = (node_bytes / u64::from(context.config().cores)).max(MIN_CORE_BYTES);
        let tree = open_tree(engine, id, max_bytes).await?;
        limit_size(&tree, max_bytes).await?;
        let partitions = context.own_partitions();
        let logs = FeedLogs {
            own: PartitionId(partitions.start),
            stored: list_logs(&tree, partitions),
            stamp_step: context.env().random(),
            reads: RunningReads::default(),
            tree: TreeReader::new(tree),
        };
        if incomplete.len() > 0 && logs.head(logs.own) == LogOffset::default() {
            logs.mark_replacement()?;
        }
        Ok(logs)
    }

    /// Lets the log of a replaced disk begin with a random stamp. So a consumer notices the loss even
    /// if it has read nothing of the previous log.
    fn mark_replacement(&self) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(self.tree.id());
        batch.add(self.own.0, SLOT_STAMP, self.stamp_step);
        batch.add(self.own.0, SLOT_FIRST_STAMP, self.stamp_step);
        // The WAL makes the batch durable before the rebuild can end.
        self.tree.writable().write(&batch, SyncMode::Durable).map(drop)
    }

    pub fn first_offset(&self, log: PartitionId) -> LogOffset {
        LogOffset { index: 0, stamp: self.tree.sum(log.0, SLOT_FIRST_STAMP) }
    }

    pub(in crate::node::shard::store) fn stage_entry(
        &self,
        batch: &mut WriteBatch,
        key: &[u8],
        object: &[u8],
    ) {
        batch.in_keyspace(self.tree.id());
        batch.put(&encode_entry_key(self.own, self.head(self.own), key), object);
        batch.add(self.own.0, SLOT_INDEX, 1);
        batch.add(self.own.0, SLOT_STAMP, self.stamp_step);
    }

    /// The offset after the newest entry, committed or not.
    pub fn head(&self, log: PartitionId) -> LogOffset {
        let index = self.tree.sum(log.0, SLOT_INDEX);
        LogOffset { index, stamp: self.tree.sum(log.0, SLOT_STAMP) }
    }

    /// Consumers at lower indexes have missed the changes while the feed was off.
    pub fn floor(&self, log: PartitionId) -> u64 {
        self.tree.sum(log.0, SLOT_FLOOR)
    }
}

/// Deletes the entries of a keyspace that has had a feed. All positions are too old if the feed
/// is switched on again.
pub(in crate::node::shard::store) async fn switch_off_feed<E: NodeEnv>(
    context: &Context<E>,
    engine: &Engine<E>,
    id: KeyspaceId,
) -> Result<()> {
    let Ok(tree) = engine.keyspace(to_tree_id(id)) else { return Ok(()) };
    interrupt_feed(context, engine, id)?;
    limit_size(&tree, 1).await
}

/// Lets each log of a keyspace skip an index, so that all positions are too old.
pub(in crate::node::shard::store) fn interrupt_feed<E: NodeEnv>(
    context: &Context<E>,
    engine: &Engine<E>,
    id: KeyspaceId,
) -> Result<()> {
    let Ok(tree) = engine.keyspace(to_tree_id(id)) else { return Ok(()) };
    let mut batch = WriteBatch::new();
    batch.in_keyspace(tree.id());
    for PartitionId(log) in list_logs(&tree, context.own_partitions()) {
        let floor = tree.sum(log, SLOT_INDEX) + 1;
        batch.add(log, SLOT_INDEX, 1);
        batch.add(log, SLOT_FLOOR, floor.wrapping_sub(tree.sum(log, SLOT_FLOOR)));
    }
    // The WAL makes the batch durable before any write that has no entry.
    tree.write(&batch, SyncMode::Durable).map(drop)
}

fn to_tree_id(id: KeyspaceId) -> coronet_lsm::KeyspaceId {
    coronet_lsm::KeyspaceId(id.feed_id().0)
}

async fn open_tree<E: NodeEnv>(
    engine: &Engine<E>,
    id: KeyspaceId,
    max_bytes: u64,
) -> Result<Keyspace<E>> {
    let id = to_tree_id(id);
    let options = KeyspaceOptions {
        max_memtable_bytes: usize::try_from(max_bytes / MEMTABLES_PER_LIMIT).ok(),
        // Entries are only scanned, and rarely compacted: filters and blobs would not pay off.
        filter_bits_per_key: Some(1),
        filter_prefix_bytes: Some(0),
        blob_threshold: Some(0),
        ..KeyspaceOptions::default()
    };
    match engine.keyspaces().await.into_iter().find(|(known, _)| *known == id) {
        None => return engine.create_keyspace(id, options).await,
        Some((_, present)) if present != options => engine.alter_keyspace(id, options).await?,
        Some(_) => {}
    }
    engine.keyspace(id)
}

async fn limit_size<E: NodeEnv>(tree: &Keyspace<E>, max_bytes: u64) -> Result<()> {
    let policy = CompactionPolicy::fifo(None, Some(max_bytes));
    if tree.policy() == policy { Ok(()) } else { tree.set_policy(policy).await }
}

fn list_logs<E: NodeEnv>(tree: &Keyspace<E>, partitions: Range<u16>) -> Vec<PartitionId> {
    let own = partitions.start;
    let logs = partitions.filter(|log| *log == own || tree.sum(*log, SLOT_INDEX) > 0);
    logs.map(PartitionId).collect()
}

pub(in crate::node::shard) fn encode_entry_key(
    log: PartitionId,
    offset: LogOffset,
    key: &[u8],
) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(size_of_val(&log) + size_of_val(&offset) + key.len());
    encoded.extend_from_slice(&log.0.to_be_bytes());
    offset.write(&mut encoded);
    encoded.extend_from_slice(key);
    encoded
}

/// Returns the offset and the user key.
pub(in crate::node::shard) fn decode_entry_key(encoded: &[u8]) -> Option<(LogOffset, &[u8])> {
    let mut reader = Reader::new(encoded);
    reader.take(size_of::<PartitionId>())?;
    Some((LogOffset::read(&mut reader)?, reader.rest()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn feed_log_has_fixed_bytes() {
        pin_bytes("feed_log.keyspace", &to_tree_id(KeyspaceId(17)).0.to_le_bytes());
        pin_bytes("feed_log.slots", &[SLOT_INDEX, SLOT_STAMP, SLOT_FLOOR, SLOT_FIRST_STAMP]);
        let offset = LogOffset { index: 2, stamp: 3 };
        let key = pin_bytes("feed_log.key", &encode_entry_key(PartitionId(1), offset, b"key"));
        assert_eq!(decode_entry_key(&key), Some((offset, &b"key"[..])));
    }
}
