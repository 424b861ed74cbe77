//! Skips cycles that the cluster has run without this node.
//!
//! A node that is behind without being stale is new, or its disk went back in time. In the second
//! case it may hold values whose tombstones are gone.

use coronet_lsm::{Result, ScanOptions, SyncMode};
use coronet_ring::collection::garbage::drop_ghosts;
use coronet_ring::coordinate::message::ReplicaError;
use coronet_ring::{Cycle, Dot, Horizon, KeyspaceId, ObjectRef, PartitionId};

use super::index::build_cycle_range;
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::shard::ShardInner;
use crate::node::shard::feed::interrupt_feed;
use crate::node::shard::incomplete::Marker;

/// Marks this core's partitions for a rebuild, so that it serves no ghost even after a restart.
pub(super) async fn skip_cycles<E: NodeEnv>(shard: &ShardInner<E>, horizon: Horizon) -> Result<()> {
    let has_objects = has_objects(shard).await?;
    let topology = shard.topology();
    let is_serving =
        topology.as_ref().is_some_and(|known| known.table().node(shard.config.node_id).is_some());
    if !has_objects && !is_serving {
        shard.garbage.set_horizon(horizon);
        return Ok(());
    }
    let partitions = shard.own_partitions();
    // The feed logs of an empty disk show their loss by their stamps.
    let is_replaced = shard.garbage.horizon().cycle == Cycle(0) && shard.incomplete.len() > 0;
    if !is_replaced {
        shard.keyspaces.all().iter().try_for_each(|keyspace| interrupt_feed(shard, keyspace.id))?;
    }
    let marked_at = topology.and_then(|known| known.marked_at(shard.config.node_id));
    let suspects = shard.incomplete.restored_scope(marked_at);
    let marker = Marker::for_partition(suspects);
    shard.incomplete.insert(partitions.map(PartitionId), &marker, shard.cluster_version()).await?;
    shard.delete_hints_before(horizon.stable_point, suspects).await?;
    resume_cycles(shard, horizon).await?;
    if has_objects {
        shard.env.log(
            "the data of this node is older than its last contact with the cluster, as after a \
         restore; it is rebuilt from the other replicas, and keys deleted since stay deleted; \
         coronet status shows the progress",
        );
    }
    shard.request_rebuild();
    Ok(())
}

/// Enters the cycle of the cluster under new actors, and moves this core's candidates to that
/// cycle.
pub(super) async fn resume_cycles<E: NodeEnv>(
    shard: &ShardInner<E>,
    horizon: Horizon,
) -> Result<()> {
    shard.actors.retire_all();
    shard.garbage.set_horizon(horizon);
    for partition in shard.garbage.list_partitions().await? {
        shard.garbage.renew_candidates(build_cycle_range(partition, 0..horizon.cycle.0)).await?;
    }
    let first = PartitionId(shard.own_partitions().start);
    shard.garbage.commit(first, SyncMode::Durable).await
}

/// Refuses the requests of other stale nodes from now on: they could bring dropped ghosts back.
/// Retires the actors, whose next dots would cover the dropped ones.
pub(super) fn raise_fence<E: NodeEnv>(shard: &ShardInner<E>, cycle: Cycle) {
    shard.garbage.fence.set(cycle);
    shard.actors.retire_all();
}

/// The stored object of a returning node without its ghosts; empty if nothing is left.
pub(in crate::node::shard) fn remove_ghosts<E: NodeEnv>(
    shard: &ShardInner<E>,
    stored: Option<&[u8]>,
    ghosts: &[Dot],
) -> std::result::Result<Vec<u8>, ReplicaError> {
    let sets = shard.replica_sets.borrow();
    if sets.topology().is_none_or(|known| !known.is_stale(shard.config.node_id)) {
        return Err(ReplicaError::Invalid);
    }
    let Some(stored) = stored else { return Ok(Vec::new()) };
    count(&shard.counters.ghosts_dropped);
    let left = ObjectRef::decode(stored).and_then(|object| drop_ghosts(&object, ghosts));
    left.map(Option::unwrap_or_default).map_err(|_| ReplicaError::Corrupt)
}

async fn has_objects<E: NodeEnv>(shard: &ShardInner<E>) -> Result<bool> {
    let trees = shard.engine.keyspaces().await;
    let feeds: Vec<_> = trees.iter().map(|(id, _)| KeyspaceId(id.0).feed_id().0).collect();
    for (id, _) in trees {
        let is_internal = (1..KeyspaceId::FIRST_NAMED.0).contains(&id.0) || feeds.contains(&id.0);
        let all = ScanOptions { include_quarantined: true, ..ScanOptions::default() };
        if !is_internal && shard.engine.keyspace(id)?.scan(all).await?.entry().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
