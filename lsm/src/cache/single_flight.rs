//! Single-flight: concurrent misses of a block share one load.
//!
//! The leader loads the block within its own future. If that future is dropped early, one of the
//! followers becomes the next leader.

use super::BlockKey;
use crate::Result;
use crate::block::Block;
use ahash::RandomState;
use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A load has a [`PendingLoad`] only once it has a follower. Seeded and never iterated, so deterministic.
#[allow(clippy::disallowed_types)]
type Loads = std::collections::HashMap<BlockKey, Option<Rc<PendingLoad>>, RandomState>;

pub(super) struct SingleFlight(RefCell<Loads>);

impl Default for SingleFlight {
    fn default() -> Self {
        SingleFlight(Loads::with_hasher(RandomState::with_seeds(1, 2, 3, 4)).into())
    }
}

pub(super) enum LoadRole<'a> {
    /// Must load the block.
    Leader(LoadLeader<'a>),
    /// Waits for the leader.
    Follower(Rc<PendingLoad>),
}

impl SingleFlight {
    pub fn join(&self, key: BlockKey) -> LoadRole<'_> {
        let mut loads = self.0.borrow_mut();
        if let Some(load) = loads.get_mut(&key) {
            return LoadRole::Follower(load.get_or_insert_default().clone());
        }
        loads.insert(key, None);
        LoadRole::Leader(LoadLeader { loads: self, key, block: None })
    }
}

#[derive(Default)]
pub(super) struct PendingLoad(RefCell<State>);

#[derive(Default)]
struct State {
    /// `None` if the leader was dropped early.
    block: Option<Result<Block>>,
    /// The leader finished or was dropped.
    has_ended: bool,
    followers: Vec<Waker>,
}

impl PendingLoad {
    /// Returns the loaded block; `None` if the leader was dropped early.
    pub async fn wait(&self) -> Option<Result<Block>> {
        poll_fn(|cx| {
            let mut state = self.0.borrow_mut();
            if state.has_ended {
                return Poll::Ready(state.block.clone());
            }
            if !state.followers.iter().any(|known| known.will_wake(cx.waker())) {
                state.followers.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }
}

/// Ends the load when dropped.
pub(super) struct LoadLeader<'a> {
    loads: &'a SingleFlight,
    key: BlockKey,
    block: Option<Result<Block>>,
}

impl LoadLeader<'_> {
    pub fn finish(mut self, block: Result<Block>) {
        self.block = Some(block);
    }
}

impl Drop for LoadLeader<'_> {
    fn drop(&mut self) {
        let Some(Some(load)) = self.loads.0.borrow_mut().remove(&self.key) else { return };
        let ended = State { block: self.block.take(), has_ended: true, followers: Vec::new() };
        load.0.replace(ended).followers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests;
