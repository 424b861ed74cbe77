//! The tallies of the listings on this core.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::anti_entropy::tally::Tally;
use coronet_ring::leaves::{LeafSet, LeafSums};
use coronet_ring::{KeyspaceId, PartitionId};

/// A new listing displaces the tally that has been idle for longest. Each takes 4 KiB.
const MAX_TALLIES: usize = 256;
/// The tally of a new replica is complete at once, and waits until the partition is copied.
const MAX_IDLE_TIME: Duration = Duration::from_secs(6 * 3600);

/// A partition of one generation of a keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::node::shard) struct SumsId {
    pub(super) partition: PartitionId,
    pub(super) keyspace: KeyspaceId,
    pub(super) generation: u64,
}

/// Dangles once the tally has failed.
pub(in crate::node::shard) type TallyRef = Weak<RefCell<Tally>>;

struct Entry {
    tally: Rc<RefCell<Tally>>,
    used_at: Nanos,
}

/// By partition, and then in the order of their starts.
#[derive(Default)]
pub(super) struct Tallies {
    entries: BTreeMap<(SumsId, u64), Entry>,
    started: u64,
}

impl Tallies {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn insert(&mut self, id: SumsId, tally: Tally, now: Nanos) -> TallyRef {
        if self.entries.len() >= MAX_TALLIES
            && let Some((&idlest, _)) = self.entries.iter().min_by_key(|(_, it)| it.used_at)
        {
            self.entries.remove(&idlest);
        }
        self.started += 1;
        let entry = Entry { tally: Rc::new(RefCell::new(tally)), used_at: now };
        Rc::downgrade(&self.entries.entry((id, self.started)).or_insert(entry).tally)
    }

    /// Any listing of the same leaves can continue a tally.
    pub(super) fn resume(
        &mut self,
        id: SumsId,
        leaves: LeafSet,
        after: &[u8],
        now: Nanos,
    ) -> TallyRef {
        let mut entries = self.entries.range_mut((id, 0)..=(id, u64::MAX)).map(|(_, it)| it);
        let is_match = |it: &Tally| it.leaves() == leaves && it.is_waiting_at(Some(after));
        let Some(entry) = entries.rfind(|it| is_match(&it.tally.borrow())) else {
            return Weak::new();
        };
        entry.used_at = now;
        Rc::downgrade(&entry.tally)
    }

    /// Drops the tallies of a partition for which `update` returns false.
    pub(super) fn update(&mut self, id: SumsId, mut update: impl FnMut(&mut Tally) -> bool) {
        let has_failed = |_: &_, it: &mut Entry| !update(&mut it.tally.borrow_mut());
        self.entries.extract_if((id, 0)..=(id, u64::MAX), has_failed).for_each(drop);
    }

    /// Ends the newest complete tally of these leaves.
    pub(super) fn take_residue(&mut self, id: SumsId, leaves: LeafSet) -> Option<Box<LeafSums>> {
        let (key, residue) =
            self.entries.range((id, 0)..=(id, u64::MAX)).rev().find_map(|(key, it)| {
                let tally = it.tally.borrow();
                Some((*key, tally.residue().filter(|_| tally.leaves() == leaves)?.full.clone()))
            })?;
        self.entries.remove(&key);
        Some(residue)
    }

    pub(super) fn expire(&mut self, now: Nanos) {
        self.entries.retain(|_, entry| now.since(entry.used_at) < MAX_IDLE_TIME);
    }
}
