//! Where recent searches in the SSTables have stopped, so that the next one for the key starts there.
//!
//! A request looks for its key up to four times: in the prefetch of its group, without I/O, in the
//! task that reads the disk, and in the second pass of a write.
//!
//! Invariant: a location follows from the key and from the ranges, filters and indexes of one
//! version, which never change. So it holds for readers of any sequence number, and no write
//! invalidates it: readers look into the memtables first.

use crate::env::Env;
use crate::stats::LEVELS;
use crate::table::SearchStart;
use crate::version::Version;
use std::cell::RefCell;
use std::rc::{Rc, Weak};

/// Above the requests of one turn of a busy core. With short keys, 80 KiB per engine.
const SLOTS: usize = 512;
/// Bounds the memory of the slots. A longer key is searched from the start each time.
const MAX_KEY_BYTES: usize = 256;

/// The newest SSTable that may hold a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Location {
    /// Counted over all levels, from the newest.
    pub run: usize,
    /// By level, the SSTables of newer runs whose filters exclude the key.
    pub filter_skips: [u32; LEVELS],
    pub start: SearchStart,
}

struct Slot<E: Env> {
    hash: u64,
    /// Retains no file, but keeps a later version from getting the same address.
    version: Weak<Version<E>>,
    key: Vec<u8>,
    location: Location,
}

/// Shared by the keyspaces of an engine. A key replaces the one that has its slot.
pub(crate) struct RecentLocations<E: Env> {
    /// Empty before the first location.
    slots: RefCell<Vec<Option<Slot<E>>>>,
}

impl<E: Env> RecentLocations<E> {
    pub fn new() -> Self {
        RecentLocations { slots: RefCell::default() }
    }

    pub(super) fn find(&self, version: &Version<E>, key: &[u8], hash: u64) -> Option<Location> {
        let slots = self.slots.borrow();
        let slot = slots.get(hash as usize % SLOTS)?.as_ref()?;
        let is_same =
            slot.hash == hash && std::ptr::eq(slot.version.as_ptr(), version) && slot.key == key;
        is_same.then_some(slot.location)
    }

    pub(super) fn insert(
        &self,
        version: &Rc<Version<E>>,
        key: &[u8],
        hash: u64,
        location: Location,
    ) {
        if key.len() > MAX_KEY_BYTES {
            return;
        }
        let mut slots = self.slots.borrow_mut();
        slots.resize_with(SLOTS, || None);
        let slot = &mut slots[hash as usize % SLOTS];
        let mut copy = slot.take().map(|old| old.key).unwrap_or_default();
        key.clone_into(&mut copy);
        *slot = Some(Slot { hash, version: Rc::downgrade(version), key: copy, location });
    }
}
