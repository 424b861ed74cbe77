//! A data core's part in garbage collection; `coronet_ring::collection` has the rules.
//!
//! A write that leaves garbage records a *candidate* in the same batch ([`index`]), so collecting
//! costs in proportion to the deletions, not to the data. Once per cycle the control core sends a
//! task, and this core deletes its fallback copies and collects the candidates that are old enough
//! ([`collector`]). A node that has missed cycles first stops trusting its data ([`catch_up`]).
//! While nodes are stale, the core records the dots that it collects ([`forgotten`]).
//! With other regions it collects only what the relay has listed ([`export`]) and cleared.
//!
//! Invariant: an object is collected only if its bytes are still those of its candidate. One that
//! has changed loses only retired actors ([`busy`]).

mod busy;
mod catch_up;
mod collector;
mod export;
mod forgotten;
mod index;
mod take_over;

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_ring::Cycle;
use coronet_ring::coordinate::message::ReplicaResponse;

use super::ShardInner;
use super::reply::to_replica_error;
use crate::node::message::{CollectionReport, CollectionTask};
use crate::node::{ControlMessage, NodeEnv, ShardRequest};
pub(super) use catch_up::remove_ghosts;
pub(super) use collector::reindex_partition;
pub(super) use export::list_core_candidates;
pub(super) use forgotten::FORGOTTEN_CYCLE;
pub(super) use index::{CANDIDATES, GarbageIndex, ObjectStamp};
pub(super) use take_over::start_take_over;

/// Runs a task and reports its end. The control core sends one at a time and repeats a failed one.
pub(super) fn start_task<E: NodeEnv>(shard: &Rc<ShardInner<E>>, task: CollectionTask) {
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Background, async move {
        let result = match task {
            _ if shard.is_draining.get() || shard.keyspaces.is_applying() => Ok(false),
            CollectionTask::CatchUp(horizon) => {
                catch_up::skip_cycles(&shard, horizon).await.map(|()| true)
            }
            CollectionTask::Fence(cycle) => {
                catch_up::raise_fence(&shard, cycle);
                Ok(true)
            }
            CollectionTask::Resume(horizon) => {
                catch_up::resume_cycles(&shard, horizon).await.map(|()| true)
            }
            CollectionTask::FinishCycle { collectable } => {
                collector::finish_cycle(&shard, collectable).await
            }
        };
        if let Err(error) = &result
            && !shard.is_draining.get()
        {
            shard.env.log(&format!(
                "cannot collect garbage: {error}; retrying; until then all nodes retain their \
                 tombstones; check the disk"
            ));
        }
        shard.send_to_control(ControlMessage::Collected(CollectionReport {
            core: shard.me,
            is_done: result.unwrap_or(false),
            is_disturbed: shard.garbage.take_disturbance(),
            last_garbage: shard.garbage.last_garbage(),
        }));
    });
}

/// Responds to a request with a page of the candidates of a cycle.
pub(super) fn send_candidates<E: NodeEnv>(
    shard: &Rc<ShardInner<E>>,
    request: &ShardRequest,
    cycle: Cycle,
    after: Option<Vec<u8>>,
) {
    let ShardRequest { rpc_id, keyspace, partition, .. } = *request;
    let env = &shard.env;
    let shard = Rc::clone(shard);
    env.spawn(TaskClass::Background, async move {
        match shard.garbage.list_candidates(keyspace, partition, cycle, after).await {
            Ok(page) => shard.send_response(rpc_id, ReplicaResponse::LeafKeys(page)),
            Err(error) => shard.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
    });
}
