//! Skips cycles that the cluster has run without this node.
//!
//! A node that is behind without being stale is new, or its disk went back in time. In the second
//! case it may hold values whose tombstones are gone.

use coronet_lsm::{Result, SyncMode};
use coronet_ring::{Cycle, Horizon, PartitionId};

use super::Collector;
use crate::node::NodeEnv;
use crate::node::shard::store::{Marker, SuspectScope, build_cycle_range};

impl<E: NodeEnv> Collector<E> {
    /// Marks this core's partitions for a rebuild, so that it serves no ghost even after a restart.
    pub(super) async fn skip_cycles(&self, horizon: Horizon) -> Result<()> {
        self.store.collected().update_recording()?;
        let has_objects = self.store.keyspaces().has_objects().await?;
        let topology = self.context.topology();
        let is_serving = topology
            .as_ref()
            .is_some_and(|known| known.table().node(self.context.config().node_id).is_some());
        if !has_objects && !is_serving {
            self.store.garbage().set_horizon(horizon);
            return Ok(());
        }
        let partitions = self.context.own_partitions();
        // The feed logs of an empty disk show their loss by their stamps.
        let is_replaced =
            self.store.garbage().horizon().cycle == Cycle(0) && self.store.incomplete().len() > 0;
        if !is_replaced {
            self.store.keyspaces().interrupt_feeds()?;
        }
        let marked_at = topology.and_then(|known| known.marked_at(self.context.config().node_id));
        // A directory that has missed a run but no cycle lacks writes, and has no ghosts.
        let suspects = match horizon.cycle == self.store.garbage().horizon().cycle {
            true => SuspectScope::Recorded,
            false => self.store.restored_scope(marked_at),
        };
        let marker = Marker::for_partition(suspects);
        self.store.incomplete().insert(partitions.map(PartitionId), &marker).await?;
        self.resume_cycles(horizon).await?;
        if has_objects {
            self.context.env().log(
                "the data of this node is older than its last contact with the cluster, as after a \
         restore; it is rebuilt from the other replicas, and keys deleted since stay deleted; \
         coronet status shows the progress",
            );
        }
        self.store.incomplete().request_rebuild(&self.context);
        Ok(())
    }

    /// Enters the cycle of the cluster under new actors, and moves this core's candidates to that
    /// cycle.
    pub(super) async fn resume_cycles(&self, horizon: Horizon) -> Result<()> {
        self.store.dots().retire_actors();
        self.store.garbage().set_horizon(horizon);
        for partition in self.store.garbage().list_partitions().await? {
            self.store
                .garbage()
                .renew_candidates(build_cycle_range(partition, 0..horizon.cycle.0))
                .await?;
        }
        let first = PartitionId(self.context.own_partitions().start);
        self.store.garbage().commit(first, SyncMode::Durable).await
    }

    /// Refuses the requests of other stale nodes from now on: they could bring dropped ghosts back.
    /// Retires the actors, whose next dots would cover the dropped ones.
    pub(super) async fn raise_fence(&self, cycle: Cycle) -> Result<()> {
        self.store.garbage().set_fence(cycle);
        self.store.dots().retire_actors();
        let me = self.context.config().node_id;
        match self.context.topology().and_then(|known| known.marked_at(me)) {
            Some(mark) => self.store.incomplete().record_mark(mark, &self.context).await,
            None => Ok(()),
        }
    }
}
