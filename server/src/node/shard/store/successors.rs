//! The actors that a core takes after its first one.

use std::cell::{Cell, OnceCell};

use coronet_lsm::env::Env;
use coronet_ring::Actor;

/// A core that retires one actor per second uses up its range in 136 years.
const RANGE_LEN: u64 = 1 << 32;

/// All successors of one core in one process. They are consecutive, so 8 bytes name them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node::shard) struct SuccessorRange {
    pub first: Actor,
}

impl SuccessorRange {
    pub(super) fn contains(self, actor: Actor) -> bool {
        actor.0.wrapping_sub(self.first.0) < RANGE_LEN
    }
}

#[derive(Default)]
pub(super) struct Successors {
    range: OnceCell<SuccessorRange>,
    drawn: Cell<u64>,
}

impl Successors {
    pub(super) fn range(&self, env: &impl Env) -> SuccessorRange {
        let draw_first = || Actor(env.random() % (u64::MAX - RANGE_LEN) + 1);
        *self.range.get_or_init(|| SuccessorRange { first: draw_first() })
    }

    pub(super) fn draw_actor(&self, env: &impl Env) -> Actor {
        let offset = self.drawn.get();
        self.drawn.set(offset + 1);
        Actor(self.range(env).first.0.wrapping_add(offset))
    }
}
