//! Lets the engine rule out trouble without visiting its keyspaces.

use std::cell::Cell;

/// Clear only while no keyspace has some condition. Raised at first, for what recovery has found.
#[derive(Debug, Default)]
pub(crate) struct Alert {
    is_clear: Cell<bool>,
}

impl Alert {
    /// Call after the condition has begun.
    pub fn raise(&self) {
        self.is_clear.set(false);
    }

    /// Whether the condition holds. Runs `search` only if it may.
    pub fn confirm(&self, search: impl FnOnce() -> bool) -> bool {
        let is_found = !self.is_clear.get() && search();
        self.is_clear.set(!is_found);
        is_found
    }
}

#[derive(Debug, Default)]
pub(crate) struct Alerts {
    pub incidents: Alert,
    pub quarantine: Alert,
    pub disk_full: Alert,
}
