//! Records which dots this core collects while nodes are stale.
//!
//! A record has the format of a candidate of [`FORGOTTEN_CYCLE`]: its value is the digest.

use std::cell::Cell;
use std::rc::Rc;

use coronet_lsm::{Result, ScanRange, WriteBatch};
use coronet_ring::collection::forgotten::{Coverage, ForgottenDots};
use coronet_ring::{Cycle, Hlc, ObjectRef, PartitionId};

use super::index::{CANDIDATES, Candidate, GarbageIndex, encode_cycle_prefix};
use crate::node::NodeEnv;

/// No cluster reaches this cycle, and no range of candidates includes it.
pub(in crate::node::shard) const FORGOTTEN_CYCLE: Cycle = Cycle(u64::MAX);
/// With this many records a partition retains its tombstones. Bounds the memory of a returning
/// node, which loads the records of 16 partitions at a time, to about 32 MiB.
const MAX_RECORDS: usize = 1 << 16;

pub(in crate::node::shard::store) fn build_record_range(partition: PartitionId) -> ScanRange {
    ScanRange::prefix(&encode_cycle_prefix(partition, FORGOTTEN_CYCLE))
}

/// The records of one partition.
pub(in crate::node::shard) struct ForgottenRecords {
    count: Rc<Cell<usize>>,
    splits: u8,
}

impl ForgottenRecords {
    pub async fn load<E: NodeEnv>(
        index: &GarbageIndex<E>,
        partition: PartitionId,
        splits: u8,
    ) -> Result<Self> {
        if let Some(count) = index.forgotten_counts.borrow().get(&partition) {
            return Ok(ForgottenRecords { count: Rc::clone(count), splits });
        }
        let count = Rc::new(Cell::new(0));
        let mut range = build_record_range(partition);
        while let Some(page) = index.read_page(&mut range).await? {
            count.update(|count| count + page.len());
        }
        index.forgotten_counts.borrow_mut().insert(partition, Rc::clone(&count));
        Ok(ForgottenRecords { count, splits })
    }

    pub fn is_full(&self) -> bool {
        self.count.get() >= MAX_RECORDS
    }

    /// Adds the dots of an object to the batch that collects it.
    pub(in crate::node::shard::store) fn record_object(
        &mut self,
        batch: &mut WriteBatch,
        candidate: &Candidate,
        object: &ObjectRef<'_>,
    ) {
        batch.in_keyspace(CANDIDATES);
        let mut dots = ForgottenDots::new(self.splits);
        let vector = object.vector_entries().map(|dot| (dot, Coverage::UpToDot));
        let singles = object.dot_entries().map(|dot| (dot, Coverage::SingleDot));
        for (dot, coverage) in vector.chain(singles) {
            dots.insert(&candidate.key, dot, coverage, |key, _| {
                let digest = dot.counter;
                Candidate { cycle: FORGOTTEN_CYCLE, key, digest, written: Hlc(0), ..*candidate }
                    .write(batch);
                self.count.update(|count| count + 1);
            });
        }
    }
}
