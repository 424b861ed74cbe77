//! The work of a data core in one cycle.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::{Result, ScanRange, SyncMode};
use coronet_probe::{Bug, seeded};
use coronet_ring::{Cycle, Horizon, PartitionId, Subpartition};

use super::Collector;
use crate::node::NodeEnv;
use crate::node::shard::engine_key::{StoredEntry, write_engine_key};
use crate::node::shard::store::{Candidate, ForgottenRecords, build_cycle_range};

/// Pause between two checks whether the objects of a page have been read from disk.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Held by each candidate in progress; has records only while nodes are stale.
type SharedRecords = Rc<RefCell<Option<ForgottenRecords>>>;

impl<E: NodeEnv> Collector<E> {
    /// Returns false if the core may still hold ghosts: it has incomplete partitions, or fallback
    /// copies whose hints are not delivered. `collectable`: the newest cycle to collect.
    pub(super) async fn finish_cycle(&self, collectable: Option<Cycle>) -> Result<bool> {
        let index = self.store.garbage();
        if self.store.incomplete().len() > 0 {
            index.record_disturbance();
            return Ok(false);
        }
        // The write of such a record may have its reply, and be in no copy.
        if self.store.doubts().must_prolong(index.horizon().cycle) {
            return Ok(false);
        }
        // After an error timestamps decide for one more cycle.
        let _ = self.store.collected().update_recording();
        // After an error the records stay until the next cycle.
        let _ = self.store.delete_suspects().await;
        if !seeded(Bug::FallbackCopiesKept) && !self.cleanup.delete_fallback_copies().await {
            return Ok(false);
        }
        let collectable = collectable.and_then(|newest| self.limit_to_cleared(newest));
        if let Some(newest) = collectable.filter(|_| !seeded(Bug::GarbageKept)) {
            match self.collect_cycles(newest).await {
                // Client writes come first; the candidates stay for the next cycle.
                Ok(()) | Err(coronet_lsm::Error::Busy { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        // The other replicas rely on the tombstones that this one has, buffered ones included.
        let first = PartitionId(self.context.own_partitions().start);
        match index.commit(first, SyncMode::Durable).await {
            Err(coronet_lsm::Error::Busy { .. }) => Ok(false),
            committed => committed.map(|()| true),
        }
    }

    /// Uses the topology of this core, by which it also refuses outdated imports.
    fn limit_to_cleared(&self, newest: Cycle) -> Option<Cycle> {
        self.context.replica_sets().topology()?.regions().limit_collection(newest)
    }

    async fn collect_cycles(&self, newest: Cycle) -> Result<()> {
        let index = self.store.garbage();
        let Horizon { cycle, stable_point } = index.horizon();
        let collected = self.collected.get();
        let start = if collected.stable_point == stable_point { collected.cycle.0 } else { 0 };
        let end = newest.0 + 1;
        // A new partner lowers the limit below what was collected without it.
        if end < start {
            return Ok(());
        }
        if self.context.topology().is_some_and(|it| it.stale_version() > 0 && !it.has_stale_nodes())
        {
            self.store.collected().settle_all()?;
        }
        for partition in index.list_partitions().await? {
            // A node that was standalone has candidates of cycles that its cluster has not reached.
            index
                .renew_candidates(build_cycle_range(partition, cycle.0.saturating_add(1)..u64::MAX))
                .await?;
            self.collect_range(partition, build_cycle_range(partition, start..end)).await?;
            self.context.env().coop().await;
        }
        if !index.is_disturbed() {
            self.collected.set(Horizon { cycle: Cycle(end), stable_point });
        }
        Ok(())
    }

    /// Counts the forgotten dots of a partition, or deletes them if no node needs them any more.
    async fn prepare_records(&self, partition: PartitionId) -> Result<Option<ForgottenRecords>> {
        let Some(topology) = self.context.topology() else {
            return Ok(None);
        };
        if topology.has_stale_nodes() && !seeded(Bug::ForgottenDotsNotRecorded) {
            let splits = topology.table().splits();
            return ForgottenRecords::load(self.store.garbage(), partition, splits).await.map(Some);
        }
        if topology.stale_version() > 0 {
            self.store.delete_forgotten_records(partition).await?;
        }
        Ok(None)
    }

    async fn collect_range(&self, partition: PartitionId, mut range: ScanRange) -> Result<()> {
        let stable_point = self.store.garbage().horizon().stable_point;
        let records = Rc::new(RefCell::new(self.prepare_records(partition).await?));
        let is_full = || records.borrow().as_ref().is_some_and(ForgottenRecords::is_full);
        while !self.context.is_draining()
            && !is_full()
            && !self.store.garbage().is_disturbed()
            && let Some(mut page) = self.store.garbage().read_page(&mut range).await?
        {
            self.context.env().coop().await;
            page.retain(|candidate| candidate.written <= stable_point);
            if page.is_empty() {
                continue;
            }
            for candidate in page {
                self.start_candidate(candidate, Rc::clone(&records))?;
                self.context.env().coop().await;
            }
            while Rc::strong_count(&records) > 1 {
                self.context.env().sleep(READ_POLL_INTERVAL).await;
            }
            self.store.garbage().commit(partition, SyncMode::Buffered).await?;
        }
        Ok(())
    }

    /// Collects a candidate under the lock of its key, then drops `records`.
    fn start_candidate(&self, candidate: Candidate, records: SharedRecords) -> Result<()> {
        let keyspace = self.store.keyspaces().get(candidate.keyspace);
        let leaf = Subpartition::of_key(candidate.partition, &candidate.key);
        let Some(keyspace) =
            keyspace.filter(|keyspace| self.context.is_replica(leaf, keyspace.replication()))
        else {
            return self.store.delete_candidate(&candidate);
        };
        let mut engine_key = Vec::new();
        write_engine_key(candidate.partition, &candidate.key, &mut engine_key);
        self.store.update_key(&Rc::clone(&keyspace), &engine_key, move |store, key, stored| {
            let mut records = records.borrow_mut();
            let entry = StoredEntry { key, stored: stored.ok()? };
            store.collect_object(&keyspace, &candidate, entry, records.as_mut())
        });
        Ok(())
    }
}
