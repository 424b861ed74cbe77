//! Recomputes the sums of a partition and corrects them.
//!
//! Sums follow the writes. They no longer match the data if objects vanish without a write: a
//! damaged block was dropped, or the keyspace had FIFO compaction before.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_ring::anti_entropy::leaves::{LEAVES, LeafSums, leaf_of};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::coordinate::message::{ReplicaError, ReplicaResponse};
use coronet_ring::{KeyspaceId, PartitionId, key_hash};

use super::anti_entropy::compute_stored_sum;
use super::keyspaces::OpenKeyspace;
use super::list::ENTRIES_PER_YIELD;
use super::{ShardInner, to_user_key};
use crate::node::counters::count;
use crate::node::{NodeEnv, to_micros};

/// Pause between two checks whether the writes in flight have become visible.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A partition that is written without a pause for 5,000 polls (at least 5 s), or whose writes do
/// not commit, is left for the next round.
const MAX_COMMIT_POLLS: usize = 5000;
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Beyond 4,096 queued partitions, a recount is left for the next round of anti-entropy.
const MAX_QUEUED_PARTITIONS: usize = 4096;

/// The partitions to count. The first one is being counted, and stays until that is done: two
/// corrections of the same error would add up.
pub(super) type Recounts = RefCell<BTreeSet<(KeyspaceId, PartitionId)>>;

impl<E: NodeEnv> ShardInner<E> {
    /// Queues the recount and responds at once, because a recount is slow.
    pub(super) fn recount_leaves(
        self: &Rc<Self>,
        rpc_id: u64,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) {
        let queued = self.recounts.borrow().len();
        if queued >= MAX_QUEUED_PARTITIONS || self.live.get().repair_rate == 0 {
            return self.refuse_rpc(rpc_id, ReplicaError::Busy);
        }
        self.recounts.borrow_mut().insert((keyspace, partition));
        self.send_response(rpc_id, ReplicaResponse::Stored);
        if queued == 0 {
            let shard = Rc::clone(self);
            self.env.spawn(TaskClass::Background, async move { shard.run_recounts().await });
        }
    }

    /// Waits until reads see all writes so far. Returns false after about 5 s.
    pub(super) async fn wait_for_commits(&self) -> bool {
        let written = self.engine.last_seq();
        for _ in 0..MAX_COMMIT_POLLS {
            if self.engine.visible_seq() >= written || self.engine.check_writable().is_err() {
                break;
            }
            self.env.sleep(COMMIT_POLL_INTERVAL).await;
        }
        self.engine.visible_seq() >= written
    }

    async fn run_recounts(&self) {
        let core_rate = self.live.get().repair_rate.div_ceil(u64::from(self.config.cores.max(1)));
        let mut throttle = Throttle::new(core_rate);
        loop {
            let next = self.recounts.borrow().first().copied();
            let Some((id, partition)) = next.filter(|_| !self.is_draining.get()) else { return };
            if let Some(keyspace) = self.keyspaces.get(id)
                && let Err(error) = self.correct_sums(&keyspace, partition, &mut throttle).await
            {
                self.env.log(&format!(
                    "cannot count the sums of {partition} again: {error}; they may stay wrong \
                     until the next recount; check the disk"
                ));
            }
            self.recounts.borrow_mut().remove(&(id, partition));
        }
    }

    /// Adds the difference between the counted and the stored sums. The difference stays valid
    /// during concurrent writes, because they add only what they change.
    async fn correct_sums(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        throttle: &mut Throttle,
    ) -> coronet_lsm::Result<()> {
        let Some(stored) = self.wait_for_settled_sums(keyspace, partition).await else {
            return Ok(());
        };
        // No await since the sums were read: the scan sees exactly the writes that they include.
        let range = ScanRange::prefix(&partition.0.to_be_bytes());
        let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
        let mut scan = keyspace.tree.scan(options).await?;
        let mut counted: LeafSums = [0; LEAVES];
        let mut entries_read = 0_u32;
        while let Some((engine_key, object)) = scan.entry() {
            let leaf = leaf_of(key_hash(to_user_key(engine_key)));
            let sum = &mut counted[usize::from(leaf)];
            *sum = sum.wrapping_add(compute_stored_sum(engine_key, Some(object)));
            throttle.spend((engine_key.len() + object.len()) as u64, to_micros(self.env.now()));
            entries_read = entries_read.wrapping_add(1);
            if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
                self.env.coop().await;
                while !throttle.is_open(to_micros(self.env.now())) {
                    if self.is_draining.get() {
                        return Ok(());
                    }
                    self.env.sleep(THROTTLE_POLL_INTERVAL).await;
                }
            }
            scan.advance().await?;
        }
        let mut batch = WriteBatch::new();
        batch.in_keyspace(keyspace.tree.id());
        for (leaf, (counted, stored)) in (0..=u8::MAX).zip(counted.iter().zip(stored.iter())) {
            if counted != stored {
                batch.add(partition.0, leaf, counted.wrapping_sub(*stored));
            }
        }
        if counted != *stored {
            count(&self.counters.sums_corrected);
            self.env.log(&format!(
                "corrected the sums by which {partition} of keyspace {} is compared with other \
                 replicas; expected after damage and after a change from FIFO compaction; \
                 otherwise check the disk",
                keyspace.id
            ));
            keyspace.tree.write(&batch, SyncMode::Buffered)?.await?;
        }
        Ok(())
    }

    /// The sums at a moment at which all writes that they include are visible to scans. `None` if
    /// there is no such moment within about 5 s.
    async fn wait_for_settled_sums(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
    ) -> Option<Box<LeafSums>> {
        let mut sums = keyspace.leaf_sums(partition);
        let mut written = self.engine.last_seq();
        for _ in 0..MAX_COMMIT_POLLS {
            if self.engine.visible_seq() >= written {
                let now = keyspace.leaf_sums(partition);
                if now == sums {
                    return Some(sums);
                }
                sums = now;
                written = self.engine.last_seq();
            }
            if self.is_draining.get() {
                return None;
            }
            self.env.sleep(COMMIT_POLL_INTERVAL).await;
        }
        None
    }
}
