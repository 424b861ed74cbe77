//! Index blocks and filter blocks in the cache budget.
//!
//! An open SSTable holds its blocks in [`MetadataSlot`]s, so a hit needs no hash lookup. The cache
//! only counts their bytes and chooses which to evict, by CLOCK.

use super::{BlockCache, MAX_ROWS_DIVISOR};
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::rc::Weak;

/// Data blocks and rows keep at least 1/4 of the cache.
const MIN_BUDGET_DIVISOR: usize = 4;
/// Metadata is preloaded while it takes at most 1/2 of the cache.
const PRELOAD_DIVISOR: usize = 2;
/// One eviction skips at most 32 used blocks, which bounds its time when all blocks are in use.
const MAX_SPARED_BLOCKS: usize = 32;

/// Holds one index block or filter block while it is cached.
#[derive(Debug)]
pub(crate) struct MetadataSlot<T> {
    block: RefCell<Option<T>>,
    bytes: Cell<u32>,
    /// Turns of the clock that the block survives without another use.
    lives: Cell<u8>,
}

impl<T> Default for MetadataSlot<T> {
    fn default() -> Self {
        MetadataSlot { block: RefCell::new(None), bytes: Cell::new(0), lives: Cell::new(0) }
    }
}

impl<T> MetadataSlot<T> {
    /// Returns the block without counting a use.
    #[inline]
    pub fn peek(&self) -> Option<Ref<'_, T>> {
        Ref::filter_map(self.block.borrow(), Option::as_ref).ok()
    }

    #[inline]
    pub fn get(&self, lives: u8) -> Option<Ref<'_, T>> {
        self.peek().inspect(|_| self.lives.set(lives))
    }

    /// Stores the block; returns false if another reader has filled the slot.
    pub fn fill(&self, block: T, bytes: u32) -> bool {
        if self.peek().is_some() {
            return false;
        }
        self.block.replace(Some(block));
        self.bytes.set(bytes);
        self.lives.set(0);
        true
    }

    /// Zero if the slot is empty.
    pub fn bytes(&self) -> usize {
        self.bytes.get() as usize
    }

    /// Empties the slot and returns its bytes, unless the block has a life left and `can_spare`.
    pub fn evict(&self, can_spare: bool) -> Option<usize> {
        if can_spare && self.lives.get() > 0 {
            self.lives.set(self.lives.get() - 1);
            return None;
        }
        self.block.take();
        Some(self.bytes.take() as usize)
    }
}

/// The slots of one SSTable.
pub(crate) trait SlotOwner {
    /// See [`MetadataSlot::evict`].
    fn evict(&self, slot: usize, can_spare: bool) -> Option<usize>;
}

/// The filled slots, next candidate first.
#[derive(Default)]
pub(super) struct MetadataClock {
    queue: VecDeque<(Weak<dyn SlotOwner>, usize)>,
    /// Elements of the queue whose table was closed.
    stale: usize,
}

impl MetadataClock {
    /// Returns the bytes freed; `None` if no slot is filled.
    fn evict(&mut self) -> Option<usize> {
        let mut spared = 0;
        loop {
            let (owner, slot) = self.queue.pop_front()?;
            match owner.upgrade().map(|owner| owner.evict(slot, spared < MAX_SPARED_BLOCKS)) {
                None => self.stale -= 1,
                Some(Some(bytes)) => return Some(bytes),
                Some(None) => {
                    spared += 1;
                    self.queue.push_back((owner, slot));
                }
            }
        }
    }

    /// Appends a slot. Also drops up to 4 stale elements, which would accumulate in a cache without
    /// evictions.
    fn push(&mut self, owner: Weak<dyn SlotOwner>, slot: usize) {
        for _ in 0..4 {
            if self.stale > self.queue.len() / 2
                && let Some(next) = self.queue.pop_front()
            {
                match next.0.strong_count() {
                    0 => self.stale -= 1,
                    _ => self.queue.push_back(next),
                }
            }
        }
        self.queue.push_back((owner, slot));
    }
}

impl BlockCache {
    /// Whether there is room for metadata that no read needs yet.
    pub(crate) fn can_preload(&self, bytes: usize) -> bool {
        self.reserved.get() - self.summaries.borrow().bytes + bytes <= self.total / PRELOAD_DIVISOR
    }

    /// Takes memory for an SSTable out of the budget; evicts metadata beyond 3/4 of the total.
    pub(crate) fn reserve(&self, bytes: usize) {
        let mut reserved = self.reserved.get() + bytes;
        while reserved > self.total - self.total / MIN_BUDGET_DIVISOR
            && let Some(freed) = self.metadata.borrow_mut().evict()
        {
            reserved -= freed;
        }
        self.set_reserved(reserved);
    }

    /// Counts a slot that was just filled.
    pub(crate) fn add_slot(&self, owner: Weak<dyn SlotOwner>, slot: usize, bytes: usize) {
        self.metadata.borrow_mut().push(owner, slot);
        self.reserve(bytes);
    }

    /// Returns all memory of a closed SSTable.
    pub(crate) fn release(&self, bytes: usize, filled_slots: usize) {
        self.metadata.borrow_mut().stale += filled_slots;
        self.set_reserved(self.reserved.get() - bytes);
    }

    /// Counts an index block or filter block that a read had to wait for.
    pub(crate) fn record_metadata_miss(&self, bytes: u64) {
        self.metadata_misses.set(self.metadata_misses.get() + 1);
        self.record_load(bytes);
    }

    /// Sets the memory of open SSTables; blocks and rows get the rest.
    fn set_reserved(&self, bytes: usize) {
        self.reserved.set(bytes);
        let budget = self.total.saturating_sub(bytes).max(self.total / MIN_BUDGET_DIVISOR);
        let has_shrunk = budget < self.budget.get();
        self.budget.set(budget);
        let mut rows = self.rows.borrow_mut();
        let mut blocks = self.blocks.borrow_mut();
        while has_shrunk && rows.bytes() > budget / MAX_ROWS_DIVISOR && rows.shrink() {}
        self.update_block_budget(&rows, &mut blocks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Rc;

    impl SlotOwner for MetadataSlot<()> {
        fn evict(&self, _: usize, can_spare: bool) -> Option<usize> {
            MetadataSlot::evict(self, can_spare)
        }
    }

    fn add_filled_slot(cache: &BlockCache) -> Rc<MetadataSlot<()>> {
        let slot = Rc::<MetadataSlot<()>>::default();
        slot.fill((), 100);
        cache.add_slot(Rc::<MetadataSlot<()>>::downgrade(&slot), 0, 100);
        slot
    }

    #[test]
    fn used_block_survives_a_stream_of_unused_ones() {
        let cache = BlockCache::new(1000);
        let mut slots = vec![add_filled_slot(&cache)];
        for _ in 0..100 {
            assert!(slots[0].get(1).is_some());
            slots.push(add_filled_slot(&cache));
        }
        assert_eq!(slots.iter().map(|slot| slot.bytes()).sum::<usize>(), 700);
        assert_eq!(cache.stats().budget, 300);
    }

    #[test]
    fn closed_tables_leave_nothing_behind() {
        let cache = BlockCache::new(1000);
        let _open = add_filled_slot(&cache);
        for _ in 0..1000 {
            drop(add_filled_slot(&cache));
            cache.release(100, 1);
        }
        assert_eq!(cache.stats().table_bytes, 100);
        assert!(cache.metadata.borrow().queue.len() < 8);
    }
}
