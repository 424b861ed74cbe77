//! Recomputes the lasting sums of a partition for a relay, or for a node of cluster version 1.
//!
//! Sums follow the writes. They no longer match the data if objects vanish without a write: a
//! damaged block was dropped, or the keyspace had FIFO compaction before.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{ScanOptions, ScanRange};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::leaves::{LEAVES, LeafSums, compute_contribution, leaf_of, subtract_sums};
use coronet_ring::rpc::{ReplicaError, Reply};
use coronet_ring::{KeyspaceId, PartitionId, key_hash};

use crate::node::shard::context::Context;
use crate::node::shard::engine_key::to_user_key;
use crate::node::shard::store::{ENTRIES_PER_YIELD, OpenKeyspace, Store};
use crate::node::{NodeEnv, to_micros};

const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Beyond 4,096 queued partitions, a recount is left for the next round of anti-entropy.
const MAX_QUEUED_PARTITIONS: usize = 4096;

pub(super) struct Recounts<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    /// The partitions to count. The first one is being counted, and stays until that is done: two
    /// corrections of the same error would add up.
    queue: RefCell<BTreeSet<(KeyspaceId, PartitionId)>>,
}

impl<E: NodeEnv> Recounts<E> {
    pub(super) fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        Recounts { context: Rc::clone(context), store: Rc::clone(store), queue: RefCell::default() }
    }

    /// Queues the recount and responds at once, because a recount is slow.
    pub(super) fn recount_leaves(
        self: &Rc<Self>,
        rpc_id: u64,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) {
        let queued = self.queue.borrow().len();
        if queued >= MAX_QUEUED_PARTITIONS || self.context.live().repair_rate == 0 {
            return self.context.refuse_rpc(rpc_id, ReplicaError::Busy);
        }
        self.queue.borrow_mut().insert((keyspace, partition));
        self.context.send_reply(rpc_id, Reply::Stored);
        if queued == 0 {
            let recounts = Rc::clone(self);
            self.context
                .env()
                .spawn(TaskClass::Background, async move { recounts.run_recounts().await });
        }
    }

    async fn run_recounts(&self) {
        let core_rate =
            self.context.live().repair_rate.div_ceil(u64::from(self.context.config().cores.max(1)));
        let mut throttle = Throttle::new(core_rate);
        loop {
            let next = self.queue.borrow().first().copied();
            let Some((id, partition)) = next.filter(|_| !self.context.is_draining()) else {
                return;
            };
            if let Some(keyspace) = self.store.keyspaces().get(id)
                && let Err(error) = self.correct_sums(&keyspace, partition, &mut throttle).await
            {
                self.context.env().log(&format!(
                    "cannot count the sums of {partition} again: {error}; they may stay wrong \
                     until the next recount; check the disk"
                ));
            }
            self.queue.borrow_mut().remove(&(id, partition));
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
        let Some(stored) = self.store.wait_for_settled_sums(keyspace, partition).await else {
            return Ok(());
        };
        let stamp = self.store.ledger().stamp(partition);
        // No await since the sums were read: the scan sees exactly the writes that they include.
        let range = ScanRange::prefix(&partition.0.to_be_bytes());
        let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
        let mut scan = keyspace.tree.scan(options).await?;
        let mut counted: LeafSums = [0; LEAVES];
        let mut entries_read = 0_u32;
        while let Some((engine_key, object)) = scan.entry() {
            let hash = key_hash(to_user_key(engine_key));
            let sum = &mut counted[usize::from(leaf_of(hash))];
            *sum = sum.wrapping_add(compute_contribution(hash, Some(object)));
            throttle.spend(
                (engine_key.len() + object.len()) as u64,
                to_micros(self.context.env().now()),
            );
            entries_read = entries_read.wrapping_add(1);
            if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
                self.context.env().coop().await;
                while !throttle.is_open(to_micros(self.context.env().now())) {
                    if self.context.is_draining() {
                        return Ok(());
                    }
                    self.context.env().sleep(THROTTLE_POLL_INTERVAL).await;
                }
            }
            scan.advance().await?;
        }
        // A listing may have corrected the same error meanwhile.
        if self.store.ledger().stamp(partition) != stamp {
            return Ok(());
        }
        self.store.ledger().correct_sums(keyspace, partition, &subtract_sums(&stored, &counted))
    }
}
