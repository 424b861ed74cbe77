//! The work of a data core in one cycle.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::{Result, ScanOptions, ScanRange, SyncMode, WriteBatch};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::collection::garbage::has_garbage;
use coronet_ring::coordinate::message::hash_object;
use coronet_ring::{Cycle, Horizon, ObjectRef, PartitionId, Subpartition};

use super::busy::DueObject;
use super::forgotten::{ForgottenRecords, delete_records};
use super::index::{CANDIDATES, Candidate, ObjectStamp, build_cycle_range};
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::shard::anti_entropy::{ObjectWrite, compute_stored_sum};
use crate::node::shard::keyspaces::OpenKeyspace;
use crate::node::shard::write_engine_key;
use crate::node::shard::{ShardInner, StoredEntry, leftovers, suspects};

/// Pause between two checks whether the objects of a page have been read from disk.
const READ_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Held by each candidate in progress; has records only while nodes are stale.
type SharedRecords = Rc<RefCell<Option<ForgottenRecords>>>;

/// Returns false if the core may still hold ghosts: it has incomplete partitions, or fallback
/// copies whose hints are not delivered. `collectable`: the newest cycle to collect.
pub(super) async fn finish_cycle<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    collectable: Option<Cycle>,
) -> Result<bool> {
    let index = &shard.garbage;
    if shard.incomplete.len() > 0 {
        index.record_disturbance();
        return Ok(false);
    }
    // After an error the records stay until the next cycle.
    let _ = suspects::delete_suspects(&shard.env, &shard.engine, &shard.incomplete).await;
    if !seeded(Bug::FallbackCopiesKept) && !leftovers::delete_fallback_copies(shard).await {
        return Ok(false);
    }
    let collectable = collectable.and_then(|newest| limit_to_cleared(shard, newest));
    if let Some(newest) = collectable.filter(|_| !seeded(Bug::GarbageKept)) {
        match collect_cycles(shard, newest).await {
            // Client writes come first; the candidates stay for the next cycle.
            Ok(()) | Err(coronet_lsm::Error::Busy { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    // The other replicas rely on the tombstones that this one has, buffered ones included.
    let first = PartitionId(shard.own_partitions().start);
    match index.commit(first, SyncMode::Durable).await {
        Err(coronet_lsm::Error::Busy { .. }) => Ok(false),
        committed => committed.map(|()| true),
    }
}

/// Uses the topology of this core, by which it also refuses outdated imports.
fn limit_to_cleared<E: NodeEnv>(shard: &ShardInner<E>, newest: Cycle) -> Option<Cycle> {
    shard.replica_sets.borrow().topology()?.regions().limit_collection(newest)
}

async fn collect_cycles<E: NodeEnv>(shard: &Rc<ShardInner<E>>, newest: Cycle) -> Result<()> {
    let index = &shard.garbage;
    let Horizon { cycle, stable_point } = index.horizon();
    let collected = index.collected.get();
    let start = if collected.stable_point == stable_point { collected.cycle.0 } else { 0 };
    let end = newest.0 + 1;
    // A new partner lowers the limit below what was collected without it.
    if end < start {
        return Ok(());
    }
    for partition in index.list_partitions().await? {
        // A node that was standalone has candidates of cycles that its cluster has not reached.
        index
            .renew_candidates(build_cycle_range(partition, cycle.0.saturating_add(1)..u64::MAX))
            .await?;
        collect_range(shard, partition, build_cycle_range(partition, start..end)).await?;
        shard.env.coop().await;
    }
    index.collected.set(Horizon { cycle: Cycle(end), stable_point });
    Ok(())
}

/// Records the garbage of a partition again, because some of its candidates are damaged.
pub(in crate::node::shard) async fn reindex_partition<E: NodeEnv>(
    shard: &ShardInner<E>,
    partition: PartitionId,
) -> Result<()> {
    for keyspace in shard.keyspaces.all() {
        let range = ScanRange::prefix(&partition.0.to_be_bytes());
        let options = ScanOptions { range, include_quarantined: true, ..ScanOptions::default() };
        let mut scan = keyspace.tree.scan(options).await?;
        while let Some((key, bytes)) = scan.entry() {
            if let Some(object) = ObjectRef::decode(bytes).ok().filter(has_garbage) {
                let mut batch = WriteBatch::new();
                let stamp =
                    ObjectStamp { digest: hash_object(bytes), written: object.latest_hlc() };
                shard.garbage.record_candidate(&mut batch, keyspace.id, key, stamp);
                drop(shard.engine.write(&batch, SyncMode::Buffered)?);
            }
            shard.env.coop().await;
            scan.advance().await?;
        }
    }
    shard.garbage.commit(partition, SyncMode::Durable).await
}

/// Counts the forgotten dots of a partition, or deletes them if no node needs them any more.
async fn prepare_records<E: NodeEnv>(
    shard: &ShardInner<E>,
    partition: PartitionId,
) -> Result<Option<ForgottenRecords>> {
    let Some(topology) = shard.topology() else {
        return Ok(None);
    };
    if topology.has_stale_nodes() && !seeded(Bug::ForgottenDotsNotRecorded) {
        let splits = topology.table().splits();
        return ForgottenRecords::load(&shard.garbage, partition, splits).await.map(Some);
    }
    if topology.stale_version() > 0 {
        delete_records(shard, partition).await?;
    }
    Ok(None)
}

async fn collect_range<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    partition: PartitionId,
    mut range: ScanRange,
) -> Result<()> {
    let stable_point = shard.garbage.horizon().stable_point;
    let records = Rc::new(RefCell::new(prepare_records(shard, partition).await?));
    let is_full = || records.borrow().as_ref().is_some_and(ForgottenRecords::is_full);
    while !shard.is_draining.get()
        && !is_full()
        && let Some(mut page) = shard.garbage.read_page(&mut range).await?
    {
        shard.env.coop().await;
        page.retain(|candidate| candidate.written <= stable_point);
        if page.is_empty() {
            continue;
        }
        for candidate in page {
            start_candidate(shard, candidate, Rc::clone(&records))?;
            shard.env.coop().await;
        }
        while Rc::strong_count(&records) > 1 {
            shard.env.sleep(READ_POLL_INTERVAL).await;
        }
        shard.garbage.commit(partition, SyncMode::Buffered).await?;
    }
    Ok(())
}

/// Collects a candidate under the lock of its key, then drops `records`.
fn start_candidate<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    candidate: Candidate,
    records: SharedRecords,
) -> Result<()> {
    let keyspace = shard.keyspaces.get(candidate.keyspace);
    let leaf = Subpartition::of_key(candidate.partition, &candidate.key);
    let Some(keyspace) = keyspace.filter(|keyspace| shard.is_replica(leaf, keyspace)) else {
        return shard
            .engine
            .write(&build_candidate_deletion(&candidate), SyncMode::Buffered)
            .map(drop);
    };
    let mut engine_key = Vec::new();
    write_engine_key(candidate.partition, &candidate.key, &mut engine_key);
    shard.update_key(&Rc::clone(&keyspace), &engine_key, move |shard, key, stored| {
        let mut records = records.borrow_mut();
        let entry = StoredEntry { key, stored: stored.ok()? };
        collect_object(shard, &keyspace, &candidate, entry, records.as_mut())
    });
    Ok(())
}

fn build_candidate_deletion(candidate: &Candidate) -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.in_keyspace(CANDIDATES);
    batch.accept_when_full();
    batch.delete(&candidate.encode_index_key());
    batch
}

/// Returns the written object, as a key update does. After an error the candidate stays.
fn collect_object<E: NodeEnv>(
    shard: &ShardInner<E>,
    keyspace: &OpenKeyspace<E>,
    candidate: &Candidate,
    entry: StoredEntry<'_>,
    records: Option<&mut ForgottenRecords>,
) -> Option<Vec<u8>> {
    let StoredEntry { key, stored } = entry;
    let mut batch = build_candidate_deletion(candidate);
    let due = stored.and_then(|bytes| {
        Some(DueObject {
            candidate,
            engine_key: key,
            bytes,
            object: ObjectRef::decode(bytes).ok()?,
        })
    });
    let stripped = due.as_ref().and_then(|due| {
        due.strip(&shard.garbage, &mut batch, records.is_some(), shard.engine.wall_micros())
    });
    let Some((DueObject { bytes: stored, object, .. }, stripped)) = due.zip(stripped) else {
        shard.engine.write(&batch, SyncMode::Buffered).map(drop).ok()?;
        return None;
    };
    if let Some(records) = records {
        records.record_object(&mut batch, candidate, &object);
    }
    let stored_sum = compute_stored_sum(key, Some(stored));
    shard.stage_object(&mut batch, keyspace, ObjectWrite { key, bytes: &stripped, stored_sum });
    keyspace.tree.write(&batch, SyncMode::Buffered).map(drop).ok()?;
    shard.garbage.forget_dots(object.context().highest(shard.actors.get(candidate.partition)));
    mark(Mark::GarbageCollected);
    count(&shard.counters.keys_collected);
    Some(stripped)
}
