//! Records which dots this core collects while nodes are stale.
//!
//! A record has the format of a candidate of [`FORGOTTEN_CYCLE`]: its value is the digest.

use std::collections::BTreeMap;

use coronet_lsm::{Result, ScanRange, SyncMode, WriteBatch};
use coronet_ring::collection::forgotten::{Coverage, ForgottenDots};
use coronet_ring::{Cycle, Hlc, KeyspaceId, ObjectRef, PartitionId};

use super::index::{CANDIDATES, Candidate, GarbageIndex, encode_cycle_prefix};
use crate::node::NodeEnv;
use crate::node::shard::ShardInner;

/// No cluster reaches this cycle, and no range of candidates includes it.
pub(in crate::node::shard) const FORGOTTEN_CYCLE: Cycle = Cycle(u64::MAX);

fn build_record_range(partition: PartitionId) -> ScanRange {
    ScanRange::prefix(&encode_cycle_prefix(partition, FORGOTTEN_CYCLE))
}

/// The records of one partition.
pub(super) struct ForgottenRecords {
    dots: BTreeMap<KeyspaceId, ForgottenDots>,
    splits: u8,
}

impl ForgottenRecords {
    pub(super) async fn load<E: NodeEnv>(
        index: &GarbageIndex<E>,
        partition: PartitionId,
        splits: u8,
    ) -> Result<Self> {
        let mut records = ForgottenRecords { dots: BTreeMap::new(), splits };
        let mut range = build_record_range(partition);
        while let Some(page) = index.read_page(&mut range).await? {
            for record in page {
                records.open_dots(record.keyspace).load_record(&record.key, record.digest);
            }
        }
        Ok(records)
    }

    fn open_dots(&mut self, keyspace: KeyspaceId) -> &mut ForgottenDots {
        self.dots.entry(keyspace).or_insert_with(|| ForgottenDots::new(self.splits))
    }

    /// Adds the dots of an object to the batch that collects it.
    pub(super) fn record_object(
        &mut self,
        batch: &mut WriteBatch,
        candidate: &Candidate,
        object: &ObjectRef<'_>,
    ) {
        batch.in_keyspace(CANDIDATES);
        let dots = self.open_dots(candidate.keyspace);
        let vector = object.vector_entries().map(|dot| (dot, Coverage::UpToDot));
        let singles = object.dot_entries().map(|dot| (dot, Coverage::SingleDot));
        for (dot, coverage) in vector.chain(singles) {
            dots.insert(&candidate.key, dot, coverage, |key, counter| {
                let record =
                    Candidate { cycle: FORGOTTEN_CYCLE, key, written: Hlc(0), ..*candidate };
                match counter {
                    Some(digest) => Candidate { digest, ..record }.write(batch),
                    None => batch.delete(&record.encode_index_key()),
                }
            });
        }
    }
}

pub(super) async fn delete_records<E: NodeEnv>(
    shard: &ShardInner<E>,
    partition: PartitionId,
) -> Result<()> {
    let mut range = build_record_range(partition);
    while let Some(page) = shard.garbage.read_page(&mut range).await? {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CANDIDATES);
        batch.accept_when_full();
        page.iter().for_each(|record| batch.delete(&record.encode_index_key()));
        shard.engine.write(&batch, SyncMode::Buffered)?.await?;
    }
    Ok(())
}
