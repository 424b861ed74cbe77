//! Hinted handoff: sends the objects that a reachable target has missed to the control core.
//!
//! [`Handoff`] owns the progress of each target (`replay`); the hints are in `store::hints`.
//!
//! Invariant: a delivered hint is deleted only if its object has not changed since it was sent.

mod replay;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Result, ScanRange};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::{KeyspaceId, NodeId, Subpartition};

use crate::node::counters::count;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::store::{HintLocation, Store, decode_hint, encode_hint_key};
use crate::node::{ControlMessage, HintDelivery, NodeEnv, PartitionHint};
use replay::{HintReplay, NextRead};

/// Each hint in flight counts as its key and object plus 64 bytes.
const HINT_OVERHEAD_BYTES: usize = 64;
/// Hints read before other tasks of the core may run.
const HINTS_PER_YIELD: usize = 64;

/// Hints read from the store, with their objects.
#[derive(Default)]
struct HintBatch {
    deliveries: Vec<HintDelivery>,
    bytes: usize,
    /// Key of the last hint that was read, even if it is not delivered now.
    last_key: Option<Vec<u8>>,
}

pub(in crate::node::shard) struct Handoff<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    replays: RefCell<BTreeMap<NodeId, HintReplay>>,
}

impl<E: NodeEnv> Handoff<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>) -> Self {
        Handoff {
            context: Rc::clone(context),
            store: Rc::clone(store),
            replays: RefCell::default(),
        }
    }

    /// Starts to send the hints for a reachable target. The control core calls this again once none
    /// are on their way.
    pub fn replay_hints(self: &Rc<Self>, target: NodeId) {
        if self.store.hints().has_hints_for(target) {
            self.with_replay(target, |replay| replay.start_pass(self.context.env().now()));
            self.send_hints(target);
        }
    }

    /// Sends further hints to the control core if at most 512 KiB are in flight.
    fn send_hints(self: &Rc<Self>, target: NodeId) {
        let Some(next) = self.with_replay(target, HintReplay::start_read) else { return };
        let handoff = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            let batch = match handoff.read_hints(target, next).await {
                Ok(batch) => batch,
                Err(error) => {
                    handoff.context.env().log(&format!(
                        "cannot read the hints for node {target}: {error}; retrying, their \
                         delivery is delayed; check the disk"
                    ));
                    HintBatch::default()
                }
            };
            let HintBatch { deliveries, bytes, last_key } = batch;
            handoff.with_replay(target, |replay| replay.finish_read(last_key, bytes));
            for delivery in deliveries {
                match delivery.object.is_empty() {
                    // The object was dropped by age or size: only its hint is left to delete.
                    true => handoff.on_hint_response(delivery, true),
                    false => handoff.context.send_to_control(ControlMessage::DeliverHint(delivery)),
                }
            }
        });
    }

    async fn read_hints(&self, target: NodeId, next: NextRead) -> Result<HintBatch> {
        let mut batch = HintBatch::default();
        let mut after = next.after;
        let mut partition = match after.as_deref().and_then(HintLocation::parse) {
            Some((location, _)) => Some(location.partition),
            None => self.store.hints().find_next_partition(target, None),
        };
        while let Some(current) = partition {
            let location = HintLocation { target, partition: current };
            self.read_hints_at(location, after.take(), next.max_bytes, &mut batch).await?;
            if batch.bytes >= next.max_bytes {
                return Ok(batch);
            }
            partition = self.store.hints().find_next_partition(target, Some(current));
        }
        batch.last_key = None;
        Ok(batch)
    }

    /// Reads the hints of one partition, starting after the key `after`.
    async fn read_hints_at(
        &self,
        location: HintLocation,
        after: Option<Vec<u8>>,
        max_bytes: usize,
        batch: &mut HintBatch,
    ) -> Result<()> {
        // Unmark before the read: a hint that commits during the read marks the location again. The
        // location stays unmarked only if the read finds no hints.
        if after.is_none() {
            self.store.hints().unmark_location(location);
        }
        let found = self.scan_hints(location, after, max_bytes, batch).await;
        if !matches!(found, Ok(0)) {
            self.store.hints().mark_location(location);
        }
        found.map(|_| ())
    }

    /// Returns the number of hints, including those that are not delivered now.
    async fn scan_hints(
        &self,
        location: HintLocation,
        after: Option<Vec<u8>>,
        max_bytes: usize,
        batch: &mut HintBatch,
    ) -> Result<usize> {
        let HintLocation { target, partition } = location;
        let mut range = ScanRange::prefix(&location.encode_key_prefix());
        if let Some(after) = after {
            range.start = [&after[..], &[0]].concat(); // the smallest greater key
        }
        let mut scan = self.store.hints().scan(range).await?;
        let mut found = 0;
        while batch.bytes < max_bytes {
            if seeded(Bug::HintsTrickle) && batch.deliveries.len() >= 128 {
                return Ok(found + 1);
            }
            let Some((hint_key, value)) = scan.next().await? else { break };
            let Some((id, key)) = decode_hint(&hint_key, &value) else { continue };
            found += 1;
            if found % HINTS_PER_YIELD == 0 {
                self.context.env().coop().await;
            }
            batch.last_key = Some(hint_key.clone());
            let now = self.context.env().now();
            if self.with_replay(target, |replay| replay.is_backed_off(&hint_key, now)) {
                continue;
            }
            if self.store.keyspaces().is_dropped(id) {
                self.store.hints().delete(&hint_key);
            }
            // A missing keyspace was dropped, or its definition has not arrived yet.
            let Some(keyspace) = self.store.keyspaces().get(id) else { continue };
            if key.is_empty() {
                self.send_partition_hint(PartitionHint { target, keyspace: id, partition });
                continue;
            }
            let leaf = Subpartition::of_key(partition, key);
            if self.context.replica_sets().is_unattended(leaf, keyspace.replication()) {
                continue; // no replica can take the object
            }
            if self.store.is_incomplete_at(leaf, &keyspace) {
                continue; // the object may hold a ghost
            }
            let mut engine_key = Vec::new();
            write_engine_key(partition, key, &mut engine_key);
            let cycle = self.store.garbage().horizon().cycle;
            let object = match keyspace.tree.get(&engine_key).await {
                Ok(object) => object.unwrap_or_default(),
                Err(coronet_lsm::Error::Closed) => return Err(coronet_lsm::Error::Closed),
                Err(error) => {
                    self.context.env().log(&format!(
                        "cannot read an object that node {target} has missed: {error}; trying \
                         again later, its other hints are delivered; check the disk"
                    ));
                    self.with_replay(target, |replay| replay.record_refused(hint_key, 0, now));
                    continue;
                }
            };
            let core = self.context.me();
            let key = key.to_vec();
            let delivery =
                HintDelivery { target, core, keyspace: id, partition, key, object, cycle };
            batch.bytes += estimate_delivery_bytes(&delivery);
            batch.deliveries.push(delivery);
        }
        Ok(found)
    }

    /// The target has stored or refused the object.
    pub fn on_hint_response(self: &Rc<Self>, delivery: HintDelivery, is_stored: bool) {
        let target = delivery.target;
        let bytes = estimate_delivery_bytes(&delivery);
        let mut engine_key = Vec::new();
        write_engine_key(delivery.partition, &delivery.key, &mut engine_key);
        let hint_key = encode_hint_key(target, delivery.keyspace, &engine_key);
        if is_stored {
            self.with_replay(target, |replay| replay.record_stored(&hint_key, bytes));
            self.delete_delivered_hint(delivery, engine_key);
        } else {
            let now = self.context.env().now();
            self.with_replay(target, |replay| replay.record_refused(hint_key, bytes, now));
        }
        self.send_hints(target);
    }

    /// Deletes the hint, unless the object has changed since it was sent.
    fn delete_delivered_hint(&self, delivery: HintDelivery, engine_key: Vec<u8>) {
        let Some(keyspace) = self.store.keyspaces().get(delivery.keyspace) else { return };
        // Under the lock of the key nothing else writes the object or its hints.
        self.store.update_key(&keyspace, &engine_key, move |store, key, stored| {
            if stored.is_ok_and(|stored| stored.unwrap_or_default() == delivery.object) {
                mark(Mark::HintDelivered);
                store.hints().delete(&encode_hint_key(delivery.target, delivery.keyspace, key));
            } else {
                mark(Mark::HintOutdated);
            }
            None
        });
    }

    /// Whether no hints are left. A read unmarks its location until it has ended.
    pub fn is_drained(&self) -> bool {
        self.store.hints().is_empty() && !self.replays.borrow().values().any(HintReplay::is_reading)
    }

    fn with_replay<R>(&self, target: NodeId, action: impl FnOnce(&mut HintReplay) -> R) -> R {
        action(self.replays.borrow_mut().entry(target).or_default())
    }

    /// Removes the engine keys that have a committed hint and returns the others.
    pub(super) async fn remove_hinted_keys(
        &self,
        keyspace: KeyspaceId,
        keys: Vec<Vec<u8>>,
    ) -> Result<Vec<Vec<u8>>> {
        // A read unmarks its location until it has ended.
        let targets = self.replays.borrow().keys().copied().collect();
        self.store.hints().remove_hinted_keys(targets, keyspace, keys).await
    }

    /// The control core retries until it succeeds, so it gets each hint once.
    fn send_partition_hint(&self, hint: PartitionHint) {
        if self
            .store
            .hints()
            .partition_hints()
            .start_delivery(hint, self.store.engine().visible_seq())
        {
            self.context.send_to_control(ControlMessage::DeliverPartitionHint(hint));
        }
    }

    pub fn on_partition_hint_delivered(&self, hint: PartitionHint) {
        count(&self.context.counters().directed_repairs);
        if self.store.hints().partition_hints().finish_delivery(hint) {
            self.store.hints().delete(&encode_hint_key(
                hint.target,
                hint.keyspace,
                &hint.partition.0.to_be_bytes(),
            ));
        }
    }
}

fn estimate_delivery_bytes(delivery: &HintDelivery) -> usize {
    delivery.key.len() + delivery.object.len() + HINT_OVERHEAD_BYTES
}
