//! Skips cycles that the cluster has run without this node.
//!
//! The cluster waits for all of its nodes, so a node that is behind is new, or its disk went back
//! in time. In the second case it may hold values whose tombstones are gone.

use coronet_lsm::{Result, ScanOptions, SyncMode};
use coronet_ring::{Horizon, KeyspaceId, PartitionId};

use super::index::build_cycle_range;
use crate::node::NodeEnv;
use crate::node::shard::ShardInner;

/// Afterwards the core serves no ghost, even if it restarts: its partitions wait for a rebuild.
pub(super) async fn skip_cycles<E: NodeEnv>(shard: &ShardInner<E>, horizon: Horizon) -> Result<()> {
    let has_objects = has_objects(shard).await?;
    let topology = shard.replica_sets.borrow().view().topology.clone();
    let is_serving =
        topology.is_some_and(|known| known.table().node(shard.config.node_id).is_some());
    if !has_objects && !is_serving {
        shard.garbage.set_horizon(horizon);
        return Ok(());
    }
    let partitions = shard.partition_map.range_of(shard.me);
    shard.incomplete.insert(partitions.clone().map(PartitionId)).await?;
    shard.replace_actor();
    shard.delete_hints_before(horizon.stable_point).await?;
    shard.garbage.set_horizon(horizon);
    for partition in shard.garbage.list_partitions().await? {
        shard.garbage.renew_candidates(build_cycle_range(partition, 0..horizon.cycle.0)).await?;
    }
    shard.garbage.commit(PartitionId(partitions.start), SyncMode::Durable).await?;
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

async fn has_objects<E: NodeEnv>(shard: &ShardInner<E>) -> Result<bool> {
    for (id, _) in shard.engine.keyspaces().await {
        let is_internal = (1..KeyspaceId::FIRST_NAMED.0).contains(&id.0);
        let all = ScanOptions { include_quarantined: true, ..ScanOptions::default() };
        if !is_internal && shard.engine.keyspace(id)?.scan(all).await?.entry().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
