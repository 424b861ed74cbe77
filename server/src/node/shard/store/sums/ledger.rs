//! Follows each change of a sum: in the repair log, and in the tallies of running listings.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

use coronet_lsm::{Engine, Result, SyncMode, WriteBatch};
use coronet_ring::PartitionId;
use coronet_ring::anti_entropy::tally::{SumChange, SumPairs, Tally};
use coronet_ring::leaves::{Contribution, LeafSet, LeafSums};
use coronet_ring::rpc::repair_log::LogEntry;
use coronet_ring::rpc::sums::SumsSnapshot;

use super::log::{REPAIR_LOG, RepairLog};
use super::tallies::{Tallies, TallyRef};
use super::{scramble_sums, stage_delta};
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::shard::context::Context;
use crate::node::shard::store::keyspaces::OpenKeyspace;

pub(in crate::node::shard) struct Ledger<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    log: OnceCell<RepairLog<E>>,
    tallies: RefCell<Tallies>,
    /// By partition; advances when sums change without a write. Random at first.
    stamps: Vec<Cell<u64>>,
}

impl<E: NodeEnv> Ledger<E> {
    pub(in crate::node::shard::store) fn new(context: &Rc<Context<E>>, engine: &Engine<E>) -> Self {
        let log = RepairLog::open(engine, context.own_partitions());
        Ledger {
            context: Rc::clone(context),
            engine: engine.clone(),
            log: log.map_or_else(OnceCell::new, OnceCell::from),
            tallies: RefCell::default(),
            stamps: vec![Cell::new(context.env().random() >> 1); context.own_partitions().len()],
        }
    }

    /// `None` until this node has had peers.
    pub fn log(&self) -> Option<&RepairLog<E>> {
        self.log.get()
    }

    pub(super) async fn create_log(&self) -> Result<()> {
        if self.engine.keyspace(REPAIR_LOG).is_err() {
            RepairLog::create_tree(&self.engine).await?;
        }
        if let Some(log) = RepairLog::open(&self.engine, self.context.own_partitions()) {
            self.log.get_or_init(|| log);
        }
        Ok(())
    }

    pub(in crate::node::shard::store) fn flush_log(&self) {
        let Some(log) = self.log() else { return };
        self.context.own_partitions().for_each(|partition| log.flush(PartitionId(partition)));
    }

    pub(super) fn expire_tallies(&self) {
        self.tallies.borrow_mut().expire(self.context.env().now());
    }

    /// Call directly after the engine has taken the write.
    #[inline(always)]
    pub(in crate::node::shard::store) fn record_write(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        change: &SumChange<'_>,
    ) {
        let Some(log) = self.log() else { return };
        if !self.tallies.borrow().is_empty() {
            let [sequence, visible] = [self.engine.last_seq().0, self.engine.visible_seq().0];
            let record = |tally: &mut Tally| tally.record_write(change, sequence, visible);
            self.tallies.borrow_mut().update(keyspace.sums_id(partition), record);
        }
        let SumChange { key, leaf, delta } = *change;
        if delta.full != 0 {
            log.append(
                partition,
                &LogEntry { keyspace: keyspace.id, leaf, delta: delta.full, key },
            );
        }
    }

    /// An ingested object is not logged, and no tally can tell when it becomes visible.
    pub(in crate::node::shard::store) fn record_ingestion(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        change: &SumChange<'_>,
    ) {
        self.tallies.borrow_mut().update(keyspace.sums_id(partition), |it| !it.is_ahead(change));
    }

    /// Call before objects vanish without a write.
    pub(in crate::node::shard::store) fn scramble_sums(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
    ) -> Result<()> {
        self.tallies.borrow_mut().update(keyspace.sums_id(partition), |_| false);
        self.stamp_cell(partition).update(|stamp| stamp + 1);
        scramble_sums(self.context.env(), keyspace.tree.writable(), partition)
    }

    fn stamp_cell(&self, partition: PartitionId) -> &Cell<u64> {
        &self.stamps[usize::from(partition.0 - self.context.own_partitions().start)]
    }

    pub fn stamp(&self, partition: PartitionId) -> u64 {
        self.stamp_cell(partition).get()
    }

    pub fn build_snapshot(&self, partition: PartitionId, sums: Box<LeafSums>) -> SumsSnapshot {
        let head = self.log().map(|log| log.head(partition)).unwrap_or_default();
        SumsSnapshot { sums, head, stamp: self.stamp(partition) }
    }

    /// The tally for the page that follows `after`.
    pub fn find_tally(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        leaves: LeafSet,
        after: Option<&[u8]>,
    ) -> TallyRef {
        if self.log().is_none() || !keyspace.has_sound_sums() {
            return TallyRef::new();
        }
        let (id, now) = (keyspace.sums_id(partition), self.context.env().now());
        let mut tallies = self.tallies.borrow_mut();
        if let Some(after) = after {
            return tallies.resume(id, leaves, after, now);
        }
        let sums = SumPairs {
            lasting: keyspace.leaf_sums(partition),
            full: keyspace.full_sums(partition),
        };
        tallies.insert(id, Tally::new(leaves, sums), now)
    }

    pub fn take_residue(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        leaves: LeafSet,
    ) -> Option<SumsSnapshot> {
        let residue =
            self.tallies.borrow_mut().take_residue(keyspace.sums_id(partition), leaves)?;
        Some(self.build_snapshot(partition, residue))
    }

    /// Takes `excess` off the lasting sums. The full sums retain it as residue.
    pub fn correct_sums(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        excess: &LeafSums,
    ) -> Result<()> {
        if LeafSet::find_differing(excess).is_empty() {
            return Ok(());
        }
        let lasting = Box::new(excess.map(u64::wrapping_neg));
        self.adjust_sums(keyspace, partition, &SumPairs { lasting, ..SumPairs::default() })?;
        count(&self.context.counters().sums_corrected);
        self.context.env().log(&format!(
            "corrected the sums by which {partition} of keyspace {} is compared with other \
             replicas; expected after damage, and where FIFO compaction has dropped values; \
             otherwise check the disk",
            keyspace.name
        ));
        Ok(())
    }

    /// Changes sums without a write.
    pub fn adjust_sums(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        deltas: &SumPairs,
    ) -> Result<()> {
        let mut batch = WriteBatch::new();
        batch.in_keyspace(keyspace.tree.id()).accept_when_full();
        (0..=u8::MAX).for_each(|leaf| stage_delta(&mut batch, partition, leaf, deltas.get(leaf)));
        drop(self.engine.write(&batch, SyncMode::Buffered)?);
        self.stamp_cell(partition).update(|stamp| stamp + 1);
        self.tallies.borrow_mut().update(keyspace.sums_id(partition), |tally| {
            (0..=u8::MAX).for_each(|leaf| tally.record_adjustment(leaf, deltas.get(leaf)));
            true
        });
        let Some(log) = self.log() else { return Ok(()) };
        for leaf in LeafSet::find_differing(&deltas.full).iter() {
            let Contribution { full: delta, .. } = deltas.get(leaf);
            log.append(partition, &LogEntry { keyspace: keyspace.id, leaf, delta, key: &[] });
        }
        Ok(())
    }
}
