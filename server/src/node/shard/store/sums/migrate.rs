//! Brings the trees of earlier releases under the full sums, while they serve.
//!
//! Their expiring values and tombstones are in no sum. A partition with expiring values is
//! scrambled, so that the next round lists it. Collection spreads the tombstones.

use std::time::Duration;

use coronet_lsm::{Result, ScanRange};
use coronet_ring::anti_entropy::tally::SumPairs;
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::leaves::TRANSIENT_GROUPS;
use coronet_ring::{Cycle, Expiry, ObjectRef, PartitionId};

use super::log::RepairLog;
use crate::node::shard::store::{OpenKeyspace, Store, build_cycle_range, build_scan_options};
use crate::node::{NodeEnv, to_micros};

/// Three cycles after a tombstone was written, all replicas have it.
const CYCLES_TO_SPREAD: u64 = 3;
const THROTTLE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// What a new cluster stores before its version is raised needs no search, which would also read
/// all that is written meanwhile.
const MAX_PEEK_BYTES: usize = 32 << 10;

/// Reads about 32 KiB per keyspace. Afterward rounds compare the full sums.
pub(super) async fn begin_partition<E: NodeEnv>(
    store: &Store<E>,
    log: &RepairLog<E>,
    partition: PartitionId,
) -> Result<()> {
    let mut needs_search = false;
    for keyspace in store.keyspaces.all() {
        if !store.incomplete.contains(partition) {
            clear_transient_sums(store, &keyspace, partition)?;
        }
        if has_few_lasting_values(&keyspace, partition).await.unwrap_or(false) {
            continue;
        }
        if keyspace.settings.ttl.is_some() || store.expiring.contains(keyspace.id) {
            store.ledger.scramble_sums(&keyspace, partition)?;
        } else {
            needs_search = true;
        }
    }
    log.record_beginning(partition)?;
    if needs_search { Ok(()) } else { finish_partition(store, log, partition).await }
}

/// Whether the partition is small, and none of its values expires.
async fn has_few_lasting_values<E: NodeEnv>(
    keyspace: &OpenKeyspace<E>,
    partition: PartitionId,
) -> Result<bool> {
    let mut scan = keyspace.tree.scan(build_scan_options(to_range(partition))).await?;
    let mut read_bytes = 0;
    while let Some((key, bytes)) = scan.entry() {
        read_bytes += key.len() + bytes.len();
        if read_bytes > MAX_PEEK_BYTES || can_expire(bytes) {
            return Ok(false);
        }
        scan.advance().await?;
    }
    Ok(true)
}

fn can_expire(object: &[u8]) -> bool {
    let object = ObjectRef::decode(object).unwrap_or_default();
    object.siblings().any(|sibling| sibling.expiry != Expiry::NEVER)
}

/// The nodes of a rolling upgrade have begun to count tombstones at different times.
fn clear_transient_sums<E: NodeEnv>(
    store: &Store<E>,
    keyspace: &OpenKeyspace<E>,
    partition: PartitionId,
) -> Result<()> {
    let Some(sums) = keyspace.tree.sums(partition.0 | TRANSIENT_GROUPS) else { return Ok(()) };
    let deltas = SumPairs { full: Box::new(sums.map(u64::wrapping_neg)), ..SumPairs::default() };
    store.ledger.adjust_sums(keyspace, partition, &deltas)
}

/// Nothing records that a keyspace has had a time to live, so its values are read once, at
/// `cluster.repair_rate`. After an error a partition waits for the next call.
pub(super) async fn search_partitions<E: NodeEnv>(store: &Store<E>) {
    let Some(log) = store.ledger.log() else { return };
    for partition in store.context.own_partitions().map(PartitionId) {
        let is_due = log.has_begun(partition) && log.first_full_cycle(partition).is_none();
        if is_due && store.context.live().repair_rate > 0 {
            let _ = search_partition(store, log, partition).await;
        }
    }
}

async fn search_partition<E: NodeEnv>(
    store: &Store<E>,
    log: &RepairLog<E>,
    partition: PartitionId,
) -> Result<()> {
    for keyspace in store.keyspaces.all() {
        if has_expiring_value(store, &keyspace, partition).await? {
            store.ledger.scramble_sums(&keyspace, partition)?;
        }
    }
    finish_partition(store, log, partition).await
}

async fn has_expiring_value<E: NodeEnv>(
    store: &Store<E>,
    keyspace: &OpenKeyspace<E>,
    partition: PartitionId,
) -> Result<bool> {
    let env = store.context.env();
    let cores = u64::from(store.context.config().cores);
    let mut throttle = Throttle::new(store.context.live().repair_rate.div_ceil(cores));
    let mut scan = keyspace.tree.scan(to_range(partition)).await?;
    while let Some((key, bytes)) = scan.entry() {
        if can_expire(bytes) {
            return Ok(true);
        }
        throttle.spend((key.len() + bytes.len()) as u64, to_micros(env.now()));
        while !throttle.is_open(to_micros(env.now())) && !store.context.is_draining() {
            env.sleep(THROTTLE_POLL_INTERVAL).await;
        }
        if store.context.is_draining() {
            return Err(coronet_lsm::Error::Closed);
        }
        env.coop().await;
        scan.advance().await?;
    }
    Ok(false)
}

async fn finish_partition<E: NodeEnv>(
    store: &Store<E>,
    log: &RepairLog<E>,
    partition: PartitionId,
) -> Result<()> {
    let garbage = store.garbage.read_page(&mut build_cycle_range(partition, 0..u64::MAX)).await;
    let cycle = match garbage {
        Ok(None) => Cycle(0),
        _ => Cycle(store.garbage.horizon().cycle.0 + CYCLES_TO_SPREAD),
    };
    log.record_full_cycle(partition, cycle)
}

fn to_range(partition: PartitionId) -> ScanRange {
    ScanRange::prefix(&partition.0.to_be_bytes())
}
