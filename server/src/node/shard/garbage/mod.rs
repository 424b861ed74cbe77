//! A data core's part in garbage collection; `coronet_ring::collection` has the rules.
//!
//! A write that leaves garbage records a *candidate* in the same batch ([`index`]), so collecting
//! costs in proportion to the deletions, not to the data. Once per cycle the control core sends a
//! task, and this core deletes its fallback copies and collects the candidates that are old enough
//! ([`collector`]). A node that has missed cycles first stops trusting its data ([`catch_up`]).
//!
//! Invariant: an object is collected only if its bytes are still those of its candidate.

mod catch_up;
mod collector;
mod index;

use std::rc::Rc;

use coronet_lsm::env::TaskClass;

use super::ShardInner;
use crate::node::message::{CollectionReport, CollectionTask};
use crate::node::{ControlMessage, NodeEnv};
pub(super) use collector::reindex_partition;
pub(super) use index::{CANDIDATES, GarbageIndex};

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
