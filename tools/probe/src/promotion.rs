//! Forces requests off the fast path, so that simulations cover every way out of it.

use std::cell::Cell;

/// When a healthy request moves from the fast path to the general one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promotion {
    /// As in production.
    Never,
    /// At one of four occasions.
    Random,
    /// As soon as it has been sent.
    Always,
    /// No request takes the fast path.
    BeforeStart,
}

thread_local! {
    static PROMOTION: Cell<Promotion> = const { Cell::new(Promotion::Never) };
}

impl Promotion {
    /// That of this thread; always [`Promotion::Never`] without debug assertions.
    #[inline(always)]
    pub fn current() -> Promotion {
        if crate::AVAILABLE { PROMOTION.get() } else { Promotion::Never }
    }

    /// Applies to this thread during `run`.
    pub fn force<T>(self, run: impl FnOnce() -> T) -> T {
        let outer = PROMOTION.replace(self);
        let result = run();
        PROMOTION.set(outer);
        result
    }

    #[inline(always)]
    pub fn has_fast_path() -> bool {
        Self::current() != Promotion::BeforeStart
    }

    /// Whether a request must leave the fast path at this occasion.
    #[inline(always)]
    pub fn is_forced(draw: impl FnOnce() -> u64) -> bool {
        match Self::current() {
            Promotion::Never => false,
            Promotion::Random => draw().is_multiple_of(4),
            Promotion::Always | Promotion::BeforeStart => true,
        }
    }
}
