//! The results of requests whose [`Waiter`] is a task.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::node::map::{Map, new_map};
use crate::node::message::Waiter;
use crate::node::overload::load_shedding::QueuePosition;
use crate::node::shard::completion::Completion;
use crate::node::{CoreId, PendingReply, ReplyAddress};

#[derive(Default)]
struct Slot {
    completion: Option<Completion>,
    task: Option<Waker>,
}

pub(in crate::node::shard) struct WaitingTasks {
    core: CoreId,
    last_id: Cell<u32>,
    slots: RefCell<Map<u32, Slot>>,
}

impl WaitingTasks {
    pub(super) fn new(core: CoreId) -> Self {
        WaitingTasks { core, last_id: Cell::new(0), slots: RefCell::new(new_map()) }
    }

    /// Returns the id of a new waiter, and a reply to it that has the deadline and the tag of `model`.
    /// The caller [waits](Self::wait) or [cancels](Self::cancel).
    pub fn open(&self, model: &PendingReply) -> (u32, PendingReply) {
        let id = self.last_id.get().wrapping_add(1);
        self.last_id.set(id);
        let replaced = self.slots.borrow_mut().insert(id, Slot::default());
        debug_assert!(replaced.is_none(), "a task has waited for 2^32 others");
        let to = ReplyAddress { core: self.core, waiter: Waiter::Task(id), cost: 0, ..model.to };
        let mut reply = PendingReply { to, is_forwarded: false, ..*model };
        reply.set_queue_position(QueuePosition::NONE);
        (id, reply)
    }

    /// For a request that was not started.
    pub fn cancel(&self, id: u32) {
        self.slots.borrow_mut().remove(&id);
    }

    /// Borrows no connection.
    pub fn complete(&self, id: u32, completion: Completion) {
        let mut slots = self.slots.borrow_mut();
        let slot = slots.get_mut(&id).filter(|slot| slot.completion.is_none());
        debug_assert!(slot.is_some(), "a request has got a second result");
        if let Some(slot) = slot {
            slot.completion = Some(completion);
            slot.task.take().into_iter().for_each(Waker::wake);
        }
    }

    /// May be dropped and called again.
    pub async fn wait(&self, id: u32) -> Completion {
        poll_fn(|task| {
            let mut slots = self.slots.borrow_mut();
            let slot = slots.entry(id).or_default();
            let Some(completion) = slot.completion.take() else {
                slot.task = Some(task.waker().clone());
                return Poll::Pending;
            };
            slots.remove(&id);
            Poll::Ready(completion)
        })
        .await
    }
}
