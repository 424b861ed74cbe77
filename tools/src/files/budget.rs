//! Limits the bytes that are read ahead: the reading thread blocks until earlier files are sent.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

#[derive(Clone, Debug)]
pub struct ByteBudget {
    shared: Arc<SharedBudget>,
}

#[derive(Debug)]
struct SharedBudget {
    state: Mutex<BudgetState>,
    changed: Condvar,
}

#[derive(Debug)]
struct BudgetState {
    free: usize,
    total: usize,
    is_closed: bool,
}

/// Part of a budget; released when dropped.
#[derive(Debug)]
pub struct ReservedBytes {
    budget: ByteBudget,
    bytes: usize,
}

impl ByteBudget {
    pub fn new(total: usize) -> ByteBudget {
        let state = BudgetState { free: total, total, is_closed: false };
        ByteBudget {
            shared: Arc::new(SharedBudget { state: Mutex::new(state), changed: Condvar::new() }),
        }
    }

    /// Blocks until `bytes` are free, or the whole budget if that is less. Returns `None` if the
    /// budget is closed.
    pub fn reserve_bytes(&self, bytes: usize) -> Option<ReservedBytes> {
        let mut state = self.lock();
        let bytes = bytes.min(state.total);
        while state.free < bytes && !state.is_closed {
            state = self.shared.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        if state.is_closed {
            return None;
        }
        state.free -= bytes;
        Some(ReservedBytes { budget: self.clone(), bytes })
    }

    /// Makes all waiting and future calls of `reserve_bytes` return `None`.
    pub fn close(&self) {
        self.lock().is_closed = true;
        self.shared.changed.notify_all();
    }

    fn release_bytes(&self, bytes: usize) {
        self.lock().free += bytes;
        self.shared.changed.notify_all();
    }

    // Poisoning is ignored: no panic can occur while the state is being changed.
    fn lock(&self) -> MutexGuard<'_, BudgetState> {
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReservedBytes {
    fn drop(&mut self) {
        self.budget.release_bytes(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_blocks_until_bytes_are_released() {
        let budget = ByteBudget::new(10);
        let first = budget.reserve_bytes(8).unwrap();
        let waiter = budget.clone();
        let thread =
            std::thread::spawn(move || waiter.reserve_bytes(5).map(|reserved| reserved.bytes));
        drop(first);
        assert_eq!(thread.join().unwrap(), Some(5));
    }

    #[test]
    fn request_above_total_reserves_the_whole_budget() {
        let budget = ByteBudget::new(10);
        assert_eq!(budget.reserve_bytes(1000).unwrap().bytes, 10);
        assert_eq!(budget.reserve_bytes(10).unwrap().bytes, 10);
    }

    #[test]
    fn close_wakes_waiters() {
        let budget = ByteBudget::new(10);
        let _all = budget.reserve_bytes(10).unwrap();
        let waiter = budget.clone();
        let thread = std::thread::spawn(move || waiter.reserve_bytes(1).is_none());
        budget.close();
        assert!(thread.join().unwrap());
    }
}
