//! The thread-local state of one run. Builds without debug assertions have stubs with the same
//! signatures, which compile to nothing.

use std::collections::BTreeMap;

use crate::{Bug, Mark};

/// Whether this build supports seeded bugs and marks.
pub const AVAILABLE: bool = cfg!(debug_assertions);

/// Enables a seeded bug and counts marks on this thread until it is dropped.
#[derive(Debug)]
pub struct Watch {
    /// Pins the watch to the thread whose state it controls.
    _not_send: std::marker::PhantomData<*const ()>,
}

#[cfg(debug_assertions)]
mod state {
    use std::cell::{Cell, RefCell};
    use std::collections::BTreeMap;

    use crate::{Bug, Mark};

    thread_local! {
        pub static BUG: Cell<Option<Bug>> = const { Cell::new(None) };
        pub static MARKS: RefCell<Option<BTreeMap<Mark, u64>>> = const { RefCell::new(None) };
    }
}

impl Watch {
    /// Replaces an earlier watch of this thread.
    pub fn start(bug: Option<Bug>) -> Watch {
        #[cfg(debug_assertions)]
        {
            state::BUG.set(bug);
            state::MARKS.set(Some(BTreeMap::new()));
        }
        let _ = bug;
        Watch { _not_send: std::marker::PhantomData }
    }

    /// How often each mark was reached so far.
    pub fn marks(&self) -> BTreeMap<Mark, u64> {
        #[cfg(debug_assertions)]
        return state::MARKS.with_borrow(|marks| marks.clone().unwrap_or_default());
        #[cfg(not(debug_assertions))]
        BTreeMap::new()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        {
            state::BUG.set(None);
            state::MARKS.set(None);
        }
    }
}

/// Whether this thread's [`Watch`] injects `bug`; always false without debug assertions.
#[inline(always)]
pub fn seeded(bug: Bug) -> bool {
    #[cfg(debug_assertions)]
    return state::BUG.get() == Some(bug);
    #[cfg(not(debug_assertions))]
    {
        let _ = bug;
        false
    }
}

/// Counts one pass through a branch if this thread has a [`Watch`].
#[inline(always)]
pub fn mark(mark: Mark) {
    #[cfg(debug_assertions)]
    state::MARKS.with_borrow_mut(|marks| {
        if let Some(marks) = marks {
            *marks.entry(mark).or_default() += 1;
        }
    });
    #[cfg(not(debug_assertions))]
    let _ = mark;
}

/// How often the [`Watch`] of this thread has counted the mark so far.
pub fn count_marks(mark: Mark) -> u64 {
    #[cfg(debug_assertions)]
    return state::MARKS.with_borrow(|all| all.as_ref()?.get(&mark).copied()).unwrap_or(0);
    #[cfg(not(debug_assertions))]
    {
        let _ = mark;
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bugs_and_marks_are_inactive_without_a_watch() {
        let bug = Bug::ALL[0];
        mark(Mark::Flush);
        assert!(!seeded(bug));
        let watch = Watch::start(Some(bug));
        assert_eq!(seeded(bug), AVAILABLE);
        assert!(!seeded(Bug::ALL[1]));
        mark(Mark::Flush);
        mark(Mark::Flush);
        let counted = watch.marks();
        assert_eq!(counted.get(&Mark::Flush).copied(), AVAILABLE.then_some(2));
        drop(watch);
        assert!(!seeded(bug));
        assert!(Watch::start(None).marks().is_empty());
    }

    #[test]
    fn from_name_finds_every_bug_and_mark() {
        for bug in Bug::ALL {
            assert_eq!(Bug::from_name(bug.name()), Some(*bug));
            assert!(bug.text().ends_with('.'));
        }
        for mark in Mark::ALL {
            assert_eq!(Mark::from_name(mark.name()), Some(*mark));
        }
        assert_eq!(Bug::from_name("none"), None);
    }
}
