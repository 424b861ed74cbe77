//! Begins the repair log, writes its waiting entries and adapts its size. Scrambles the sums that
//! a clock has spoiled.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::Result;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_probe::{Bug, seeded};
use coronet_ring::PartitionId;

use super::migrate::{begin_partition, search_partitions};
use crate::node::NodeEnv;
use crate::node::shard::store::Store;

/// A crash loses the entries of at most a minute.
const INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The log takes 1/64 to 1/32 of the core's SSTables, and at least the size of a memtable. With values
/// of 1 KiB it wraps once half of the data has been written, and a listing costs no more than that.
const DATA_PER_LOG_BYTE: u64 = 64;
/// What a smaller step has ended early expires before a round would bring it back.
const MAX_HARMLESS_STEP_MICROS: u64 = 10_000_000;

#[derive(Default)]
pub(in crate::node::shard::store) struct Upkeep {
    due_at: Cell<Nanos>,
    is_searching: Cell<bool>,
    /// Values may have vanished by a time that was ahead. The sums would take them for residue.
    has_stepped_back: Cell<bool>,
}

impl Upkeep {
    /// The cluster time has changed from `before` to `after`, in microseconds.
    pub fn record_step(&self, before: u64, after: u64) {
        if before.saturating_sub(after) > MAX_HARMLESS_STEP_MICROS {
            self.has_stepped_back.set(true);
        }
    }

    pub fn tick<E: NodeEnv>(&self, store: &Rc<Store<E>>, now: Nanos) {
        let context = store.context();
        if self.has_stepped_back.take() {
            let store = Rc::clone(store);
            context.env().spawn(TaskClass::Background, async move {
                while scramble_expiring(&store).await.is_err() && !store.context.is_draining() {
                    store.context.env().sleep(RETRY_DELAY).await;
                }
            });
        }
        if now < self.due_at.get()
            || context.topology().is_none()
            || seeded(Bug::SumsIgnoreExpiring)
            || !context.has_peers()
            || context.is_draining()
            || store.keyspaces.is_applying()
        {
            return;
        }
        self.due_at.set(Nanos(u64::MAX));
        let store = Rc::clone(store);
        context.env().spawn(TaskClass::Background, async move {
            let pause = if run_upkeep(&store).await.is_ok() { INTERVAL } else { RETRY_DELAY };
            store.upkeep.due_at.set(store.context.env().now().after(pause));
            if !store.upkeep.is_searching.replace(true) {
                search_partitions(&store).await;
                store.upkeep.is_searching.set(false);
            }
        });
    }
}

async fn scramble_expiring<E: NodeEnv>(store: &Store<E>) -> Result<()> {
    for partition in store.context.own_partitions().map(PartitionId) {
        for keyspace in store.keyspaces.all() {
            if keyspace.settings.ttl.is_some() || store.expiring.contains(keyspace.id) {
                store.ledger.scramble_sums(&keyspace, partition)?;
            }
        }
        store.context.env().coop().await;
    }
    Ok(())
}

async fn run_upkeep<E: NodeEnv>(store: &Store<E>) -> Result<()> {
    store.ledger.create_log().await?;
    store.ledger.expire_tallies();
    let Some(log) = store.ledger.log() else { return Ok(()) };
    let share = (store.engine.stats().level_bytes.iter().sum::<u64>() / DATA_PER_LOG_BYTE)
        .next_power_of_two();
    log.limit_size(share.max(store.context.config().engine.memtable_bytes as u64)).await?;
    for partition in store.context.own_partitions().map(PartitionId) {
        if !log.has_begun(partition) {
            begin_partition(store, log, partition).await?;
        }
        log.flush(partition);
        store.context.env().coop().await;
    }
    Ok(())
}
