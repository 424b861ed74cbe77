//! Counts the keys of the Redis databases in this core's first partitions, for INFO.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use coronet_front_end::find_database;
use coronet_front_end::view::KeySample;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{ScanOptions, ScanRange};
use coronet_ring::leaves::LeafSet;
use coronet_ring::{Expiry, ObjectRef, PartitionId, select_visible};

use crate::node::NodeEnv;
use crate::node::shard::engine_key::{to_leaf, to_partition};
use crate::node::shard::store::{OpenKeyspace, Store, build_scan_options, to_leaf_mask};

/// An entry costs as much as this many bytes more than it has.
const ENTRY_COST_BYTES: u64 = 1 << 10;
/// A sample ends with the partition in which it reaches this cost.
const MAX_SAMPLE_BYTES: u64 = 16 << 20;
/// Pauses keep the average cost of all samples of a core below this.
const MAX_BYTES_PER_SECOND: f64 = (2 << 20) as f64;
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// Of a larger tree, a sample takes only the first leaf of each partition.
const MAX_SMALL_TREE_BYTES: u64 = 4 << 30;
const LEAVES_PER_PARTITION: u64 = 256;

pub(in crate::node::shard) struct KeySampler<E: NodeEnv> {
    store: Rc<Store<E>>,
    /// By database, each with the changes of the tree and the version of the topology before it.
    samples: RefCell<BTreeMap<i64, (KeySample, [u64; 2])>>,
    /// `None` while the task runs.
    paused_until: Cell<Option<Nanos>>,
}

impl<E: NodeEnv> KeySampler<E> {
    pub fn new(store: &Rc<Store<E>>) -> Self {
        KeySampler {
            store: Rc::clone(store),
            samples: RefCell::default(),
            paused_until: Cell::new(Some(Nanos(0))),
        }
    }

    /// Returns the last samples, and starts the next ones if they are due.
    pub fn collect_samples(self: &Rc<Self>) -> BTreeMap<i64, KeySample> {
        let env = self.store.context().env();
        if self.paused_until.get().is_some_and(|end| env.now() >= end) {
            self.paused_until.set(None);
            let sampler = Rc::clone(self);
            env.spawn(TaskClass::Background, async move { sampler.renew_samples().await });
        }
        self.samples.borrow().iter().map(|(database, (sample, _))| (*database, *sample)).collect()
    }

    async fn renew_samples(&self) {
        let context = self.store.context();
        let mut samples = BTreeMap::new();
        let mut cost = 0;
        for keyspace in self.store.keyspaces().all() {
            let Some(database) = find_database(&keyspace.name) else { continue };
            let state = [keyspace.tree.count_changes(), context.replica_sets().version()];
            let mut last = self.samples.borrow().get(&database).copied();
            if last.is_none_or(|(sample, seen)| seen != state || sample.expiring > 0) {
                // After a failed read the last sample stays; the scrub reports the damage.
                last = self.take_sample(&keyspace, &mut cost).await.map(|it| (it, state)).or(last);
            }
            samples.extend(last.map(|it| (database, it)));
        }
        self.samples.replace(samples);
        let pause = Duration::from_secs_f64(cost as f64 / MAX_BYTES_PER_SECOND).max(MIN_PAUSE);
        self.paused_until.set(Some(context.env().now().after(pause)));
    }

    async fn take_sample(&self, keyspace: &OpenKeyspace<E>, cost: &mut u64) -> Option<KeySample> {
        let context = self.store.context();
        let now = self.store.engine().wall_micros() / 1000;
        let max_cost = *cost + MAX_SAMPLE_BYTES;
        let mut partitions = context.own_partitions();
        let is_large = keyspace.tree.disk_bytes() > MAX_SMALL_TREE_BYTES;
        let leaves = to_leaf_mask(&LeafSet::from_iter([0])).filter(|_| is_large);
        let range = ScanRange { start: partitions.start.to_be_bytes().to_vec(), end: None };
        let options = ScanOptions { leaves, ..build_scan_options(range) };
        let mut scan = keyspace.tree.scan(options).await.ok()?;
        let mut sample = KeySample::default();
        while let Some((key, stored)) =
            scan.entry().filter(|(key, _)| to_partition(key).0 < partitions.end)
        {
            if context.is_draining() {
                return None;
            }
            *cost += ENTRY_COST_BYTES + (key.len() + stored.len()) as u64;
            if *cost + scan.excluded_bytes() >= max_cost {
                partitions.end = to_partition(key).0 + 1;
            }
            let values = select_visible(&ObjectRef::decode(stored).ok()?, keyspace.conflicts, now);
            if let Some(expiry) = values.map(|value| value.expiry).max()
                && context.is_replica(to_leaf(key), keyspace.replication())
            {
                sample.keys += 1;
                if expiry != Expiry::NEVER {
                    sample.expiring += 1;
                    sample.lifetime_millis += u128::from(expiry.0.saturating_sub(now));
                }
            }
            context.env().coop().await;
            scan.advance().await.ok()?;
        }
        *cost += scan.excluded_bytes();
        sample.share = self.measure_share(keyspace, partitions, is_large).await;
        Some(sample)
    }

    /// The part of the ring that this node serves in these partitions, or in their first leaves.
    async fn measure_share(
        &self,
        keyspace: &OpenKeyspace<E>,
        partitions: Range<u16>,
        is_first_leaf: bool,
    ) -> u64 {
        let context = self.store.context();
        let whole = KeySample::WHOLE_RING / u64::from(context.partition_map().partitions());
        let mut share = 0;
        for partition in partitions.map(PartitionId) {
            let split = || context.replica_sets().split_partition(partition);
            let mut served =
                split().map(|it| u64::from(context.is_replica(it, keyspace.replication())));
            share += if is_first_leaf {
                served.next().unwrap_or(0) * whole / LEAVES_PER_PARTITION
            } else {
                served.sum::<u64>() * whole / split().count() as u64
            };
            context.env().coop().await;
        }
        share
    }
}
