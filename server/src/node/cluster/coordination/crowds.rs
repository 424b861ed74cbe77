//! Tells the keys whose mutations crowd on a node that is no replica of them.

/// A key that loses its slot only counts anew.
const SLOTS: usize = 64;
/// So many mutations in a row have found the previous one still running. Fewer gain little from a
/// delegate, and would depend on its links to the other replicas.
const MIN_OVERLAPS: u32 = 4;

#[derive(Clone, Copy, Default)]
struct Slot {
    hash: u64,
    request: u64,
    overlaps: u32,
}

pub(super) struct Crowds([Slot; SLOTS]);

impl Crowds {
    pub(super) fn new() -> Self {
        Crowds([Slot::default(); SLOTS])
    }

    /// Returns whether the request is part of a crowd. `hash` covers key and keyspace.
    pub(super) fn record(&mut self, hash: u64, id: u64, is_running: impl Fn(u64) -> bool) -> bool {
        let slot = &mut self.0[hash as usize % SLOTS];
        let known = if slot.hash == hash { slot.overlaps } else { 0 };
        // All members of a group end together, so one gap does not end a crowd.
        let overlaps = match slot.hash == hash && is_running(slot.request) {
            true => (known + 1).min(4 * MIN_OVERLAPS),
            false => known / 2,
        };
        *slot = Slot { hash, request: id, overlaps };
        overlaps >= MIN_OVERLAPS
    }
}
