//! Eviction policy of the block cache: S3-FIFO (Yang et al., SOSP 2023).
//!
//! A new block enters the small queue, 1/10 of the budget. If it is used before it reaches the
//! front, it moves to the main queue, otherwise it is evicted: a scan evicts only unused blocks.
//! The main queue reinserts used blocks. A block that returns soon after its eviction (its key is
//! still in the ghost queue) enters the main queue directly.
//!
//! Warm blocks, which a flush or compaction has just written, enter the main queue while at least
//! one in 9 of them is used before their eviction. Otherwise only samples are admitted, to the
//! small queue: under a load that never reads what it writes, copying all of them costs several
//! percent of throughput.
//!
//! A hit writes one byte and moves nothing. The reader stores the slot number as a hint; the next
//! lookup then costs one comparison instead of a hash lookup.

use super::BlockKey;
use crate::prefetch::prefetch;
use ahash::RandomState;
use std::cell::Cell;
use std::collections::VecDeque;

/// The use counter saturates here.
const MAX_USES: u8 = 3;
/// Uses that move a block from the small queue to the main queue.
const PROMOTION_USES: u8 = 1;
/// The small queue takes 1/10 of the budget.
const SMALL_QUEUE_DIVISOR: u64 = 10;
/// The queues are compacted when they hold more removed blocks than this plus half of the others.
const MAX_REMOVED_SLOTS: usize = 256;
/// Warm blocks enter the main queue while at least one in 9 is used before its eviction.
const MAX_UNUSED_PER_USED: u32 = 8;
/// While warm blocks are mostly unused, one in 16 is admitted as a sample.
const SAMPLE_ONE_IN: u32 = 16;
/// Both outcome counters are halved after 1024 warm blocks, so that recent ones count more.
const WARM_WINDOW_BLOCKS: u32 = 1024;
/// Bytes per block besides its data: the slot, and its entries in queue, map and ghost queue.
const SLOT_OVERHEAD_BYTES: u64 = 192;

// Seeded and never iterated, so deterministic.
#[allow(clippy::disallowed_types)]
type Map = std::collections::HashMap<BlockKey, u32, RandomState>;
#[allow(clippy::disallowed_types)]
type Set = std::collections::HashSet<BlockKey, RandomState>;

/// Takes one cache line, 64 bytes, with the block cache's `B`.
#[derive(Debug)]
#[repr(align(64))]
struct Slot<B> {
    key: BlockKey,
    block: Option<B>,
    weight: u32,
    uses: Cell<u8>,
    /// Inserted as a warm block whose outcome is not counted yet.
    is_warm: bool,
}

#[derive(Debug)]
pub(super) struct S3Fifo<B> {
    slots: Vec<Slot<B>>,
    free: Vec<u32>,
    by_key: Map,
    small: VecDeque<u32>,
    main: VecDeque<u32>,
    small_bytes: u64,
    bytes: u64,
    budget: u64,
    /// Slots in the queues whose block was removed.
    removed: usize,
    /// Keys evicted from the small queue, oldest first; at most as many as the main queue holds.
    ghosts: VecDeque<BlockKey>,
    ghost_keys: Set,
    warm: WarmOutcomes,
}

/// How many warm blocks were used before their eviction; recent ones count more.
#[derive(Debug)]
struct WarmOutcomes {
    used: u32,
    unused: u32,
    /// Blocks rejected since the last admitted one.
    rejected: u32,
}

impl Default for WarmOutcomes {
    /// Starts with 16 successes, so that the first evictions do not close the main queue.
    fn default() -> Self {
        WarmOutcomes { used: WARM_WINDOW_BLOCKS / 64, unused: 0, rejected: 0 }
    }
}

impl WarmOutcomes {
    fn record_outcome(&mut self, is_used: bool) {
        let counter = if is_used { &mut self.used } else { &mut self.unused };
        *counter += 1;
        if self.used + self.unused >= WARM_WINDOW_BLOCKS {
            self.used /= 2;
            self.unused /= 2;
        }
    }

    fn is_warming_useful(&self) -> bool {
        self.used * MAX_UNUSED_PER_USED >= self.unused
    }

    /// Admits all blocks while they are useful, otherwise samples.
    fn try_admit(&mut self) -> bool {
        let is_admitted = self.is_warming_useful() || self.rejected + 1 >= SAMPLE_ONE_IN;
        self.rejected = if is_admitted { 0 } else { self.rejected + 1 };
        is_admitted
    }
}

impl<B> S3Fifo<B> {
    /// `budget` is in bytes.
    pub fn new(budget: u64) -> Self {
        // Fixed seeds make simulator runs reproducible.
        let hasher = || RandomState::with_seeds(1, 2, 3, 4);
        S3Fifo {
            slots: Vec::new(),
            free: Vec::new(),
            by_key: Map::with_hasher(hasher()),
            small: VecDeque::new(),
            main: VecDeque::new(),
            small_bytes: 0,
            bytes: 0,
            budget,
            removed: 0,
            ghosts: VecDeque::new(),
            ghost_keys: Set::with_hasher(hasher()),
            warm: WarmOutcomes::default(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn budget(&self) -> u64 {
        self.budget
    }

    /// Evicts blocks until the rest fits the new budget.
    pub fn set_budget(&mut self, budget: u64) {
        self.budget = budget;
        while self.bytes > budget {
            self.evict_block();
        }
    }

    /// The block, and whether it was used before in its queue. `slot_hint` belongs to the caller.
    pub fn get(&self, key: BlockKey, slot_hint: &Cell<u32>) -> Option<(&B, bool)> {
        let slot = self.find_slot(key, slot_hint)?;
        let uses = slot.uses.get();
        slot.uses.set((uses + 1).min(MAX_USES));
        Some((slot.block.as_ref()?, uses > 0))
    }

    /// Like [`S3Fifo::get`], but does not count as a use.
    pub fn peek(&self, key: BlockKey, slot_hint: &Cell<u32>) -> Option<&B> {
        self.find_slot(key, slot_hint)?.block.as_ref()
    }

    pub fn prefetch(&self, slot_hint: &Cell<u32>) {
        if let Some(slot) = self.slots.get(slot_hint.get() as usize) {
            prefetch(slot);
        }
    }

    fn find_slot(&self, key: BlockKey, slot_hint: &Cell<u32>) -> Option<&Slot<B>> {
        let hinted = self.slots.get(slot_hint.get() as usize);
        if let Some(slot) = hinted.filter(|slot| slot.key == key && slot.block.is_some()) {
            return Some(slot);
        }
        let at = *self.by_key.get(&key)?;
        slot_hint.set(at);
        self.slots.get(at as usize)
    }

    /// Inserts a block that was read, after evicting others until it fits.
    pub fn insert(&mut self, key: BlockKey, block: B, bytes: usize) {
        self.insert_block(key, block, bytes, false);
    }

    /// Whether to copy a block that was just written for [`S3Fifo::insert_warm`].
    pub fn try_admit_warm(&mut self) -> bool {
        self.warm.try_admit()
    }

    /// Inserts a block that was just written and not read yet.
    pub fn insert_warm(&mut self, key: BlockKey, block: B, bytes: usize) {
        self.insert_block(key, block, bytes, true);
    }

    fn insert_block(&mut self, key: BlockKey, block: B, bytes: usize, is_warm: bool) {
        let weight = bytes as u64 + SLOT_OVERHEAD_BYTES;
        if weight > self.budget.min(u64::from(u32::MAX)) || self.by_key.contains_key(&key) {
            return;
        }
        // Checked before the evictions below, which may drop the ghost.
        let is_main = self.ghost_keys.remove(&key) || (is_warm && self.warm.is_warming_useful());
        while self.bytes + weight > self.budget {
            self.evict_block();
        }
        let slot =
            Slot { key, block: Some(block), weight: weight as u32, uses: Cell::new(0), is_warm };
        let at = match self.free.pop() {
            Some(at) => {
                self.slots[at as usize] = slot;
                at
            }
            None => {
                self.slots.push(slot);
                (self.slots.len() - 1) as u32
            }
        };
        self.by_key.insert(key, at);
        self.bytes += weight;
        if is_main {
            self.main.push_back(at);
        } else {
            self.small.push_back(at);
            self.small_bytes += weight;
        }
    }

    pub fn remove(&mut self, key: BlockKey) {
        let Some(at) = self.by_key.get(&key).copied() else { return };
        self.remove_block(at);
        // The queue entry stays until it reaches the front or the queues are compacted.
        self.removed += 1;
        if self.removed > MAX_REMOVED_SLOTS + self.by_key.len() / 2 {
            self.compact_queues();
        }
    }

    /// Drops the queue entries of removed blocks.
    fn compact_queues(&mut self) {
        let S3Fifo { slots, free, small, main, small_bytes, .. } = self;
        let mut retain = |at: &u32, bytes: Option<&mut u64>| {
            let slot = &slots[*at as usize];
            if slot.block.is_none() {
                free.push(*at);
                if let Some(bytes) = bytes {
                    *bytes -= u64::from(slot.weight);
                }
            }
            slot.block.is_some()
        };
        small.retain(|at| retain(at, Some(small_bytes)));
        main.retain(|at| retain(at, None));
        self.removed = 0;
    }

    /// Evicts or reinserts one block.
    fn evict_block(&mut self) {
        if self.small_bytes > self.budget / SMALL_QUEUE_DIVISOR || self.main.is_empty() {
            self.evict_small();
        } else {
            self.evict_main();
        }
    }

    fn evict_small(&mut self) {
        let Some(at) = self.small.pop_front() else { return };
        let slot = &mut self.slots[at as usize];
        self.small_bytes -= u64::from(slot.weight);
        if slot.block.is_none() {
            return self.release_removed(at);
        }
        if slot.is_warm {
            slot.is_warm = false;
            self.warm.record_outcome(slot.uses.get() > 0);
        }
        if slot.uses.get() >= PROMOTION_USES {
            slot.uses.set(0);
            self.main.push_back(at);
            return;
        }
        let key = slot.key;
        self.release_slot(at);
        self.ghosts.push_back(key);
        self.ghost_keys.insert(key);
        while self.ghosts.len() > self.main.len().max(1) {
            if let Some(oldest) = self.ghosts.pop_front() {
                self.ghost_keys.remove(&oldest);
            }
        }
    }

    fn evict_main(&mut self) {
        let Some(at) = self.main.pop_front() else { return };
        let slot = &mut self.slots[at as usize];
        if slot.block.is_none() {
            return self.release_removed(at);
        }
        if slot.is_warm {
            slot.is_warm = false;
            self.warm.record_outcome(slot.uses.get() > 0);
        }
        let uses = &slot.uses;
        match uses.get() {
            0 => self.release_slot(at),
            used => {
                uses.set(used - 1);
                self.main.push_back(at);
            }
        }
    }

    /// Frees a slot that is in no queue.
    fn release_slot(&mut self, at: u32) {
        self.remove_block(at);
        self.free.push(at);
    }

    fn remove_block(&mut self, at: u32) {
        let slot = &mut self.slots[at as usize];
        self.by_key.remove(&slot.key);
        self.bytes -= u64::from(slot.weight);
        slot.block = None;
    }

    /// Frees the slot of a removed block whose queue entry reached the front.
    fn release_removed(&mut self, at: u32) {
        self.removed -= 1;
        self.free.push(at);
    }
}

#[cfg(test)]
mod tests;
