//! A data core's part in garbage collection; `coronet_ring::collection` has the rules.
//!
//! Once per cycle the control core sends a task, and this core deletes its fallback copies and
//! collects the candidates of `store::garbage` that are old enough ([`cycle`]). A node that has
//! missed cycles first stops trusting its data ([`catch_up`]). With other regions it collects only
//! what the relay has listed (`replica::relay`) and cleared.

mod catch_up;
mod cycle;

use std::cell::Cell;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_ring::Horizon;

use super::cleanup::Cleanup;
use crate::node::message::{CollectionReport, CollectionTask};
use crate::node::shard::context::Context;
use crate::node::shard::store::Store;
use crate::node::{ControlMessage, NodeEnv};

pub(in crate::node::shard) struct Collector<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    cleanup: Rc<Cleanup<E>>,
    /// The remaining candidates of cycles before `cycle` are all newer than `stable_point`.
    collected: Cell<Horizon>,
}

impl<E: NodeEnv> Collector<E> {
    pub fn new(context: &Rc<Context<E>>, store: &Rc<Store<E>>, cleanup: &Rc<Cleanup<E>>) -> Self {
        Collector {
            context: Rc::clone(context),
            store: Rc::clone(store),
            cleanup: Rc::clone(cleanup),
            collected: Cell::default(),
        }
    }

    /// Runs a task and reports its end. The control core sends one at a time and repeats a failed
    /// one.
    pub fn start_task(self: &Rc<Self>, task: CollectionTask) {
        let collector = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            let result = match task {
                _ if collector.context.is_draining()
                    || collector.store.keyspaces().is_applying() =>
                {
                    Ok(false)
                }
                CollectionTask::CatchUp(horizon) => {
                    collector.skip_cycles(horizon).await.map(|()| true)
                }
                CollectionTask::Fence(cycle) => collector.raise_fence(cycle).await.map(|()| true),
                CollectionTask::Resume(horizon) => {
                    collector.resume_cycles(horizon).await.map(|()| true)
                }
                CollectionTask::FinishCycle { collectable } => {
                    collector.finish_cycle(collectable).await
                }
            };
            if let Err(error) = &result
                && !collector.context.is_draining()
            {
                collector.context.env().log(&format!(
                    "cannot collect garbage: {error}; retrying; until then all nodes retain their \
                 tombstones; check the disk"
                ));
            }
            collector.context.send_to_control(ControlMessage::Collected(CollectionReport {
                core: collector.context.me(),
                is_done: result.unwrap_or(false),
                is_disturbed: collector.store.garbage().take_disturbance(),
                last_garbage: collector.store.garbage().last_garbage(),
            }));
        });
    }
}
