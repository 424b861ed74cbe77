//! Hash index of the memtable: from key hash to record index, mostly within one cache line.
//!
//! Open addressing with linear probing. The top bits of the hash select one of 64 parts, which grow
//! separately, so that no write pays for rehashing everything. A slot holds 32 bits of the hash
//! next to the index, so probing rarely reads a key that does not match.

use crate::prefetch::prefetch;

const PART_COUNT: u32 = 64;
const MIN_SLOTS_PER_PART: usize = 8;

#[derive(Debug, Default)]
struct Part {
    /// `low 32 bits of the hash << 32 | index + 1`; zero is empty. The length is a power of two.
    slots: Vec<u64>,
    used: usize,
}

#[derive(Debug)]
pub(super) struct HashIndex {
    parts: Box<[Part; PART_COUNT as usize]>,
    allocated: usize,
}

impl Default for HashIndex {
    fn default() -> Self {
        let parts = Box::new(std::array::from_fn(|_| Part::default()));
        HashIndex { allocated: size_of_val(&*parts), parts }
    }
}

fn select_part(hash: u64) -> usize {
    (hash >> (64 - PART_COUNT.ilog2())) as usize
}

impl HashIndex {
    /// The index stored under `hash` for which `is_match` holds.
    #[inline(always)]
    pub fn find(&self, hash: u64, mut is_match: impl FnMut(u32) -> bool) -> Option<u32> {
        let slots = &self.parts[select_part(hash)].slots;
        let mask = slots.len().checked_sub(1)?;
        let tag = hash as u32;
        let mut at = tag as usize & mask;
        loop {
            let slot = slots[at];
            if slot == 0 {
                return None;
            }
            if (slot >> 32) as u32 == tag && is_match(slot as u32 - 1) {
                return Some(slot as u32 - 1);
            }
            at = (at + 1) & mask;
        }
    }

    /// Prefetches the first slot of [`HashIndex::find`].
    #[inline]
    pub fn prefetch(&self, hash: u64) {
        let slots = &self.parts[select_part(hash)].slots;
        if let Some(mask) = slots.len().checked_sub(1) {
            prefetch(&slots[hash as u32 as usize & mask]);
        }
    }

    /// Adds an index that [`HashIndex::find`] did not find.
    pub fn insert(&mut self, hash: u64, index: u32) {
        let part = &mut self.parts[select_part(hash)];
        if (part.used + 1) * 4 > part.slots.len() * 3 {
            self.allocated += part.grow();
        }
        part.add((hash << 32) | u64::from(index + 1));
        part.used += 1;
    }

    pub fn memory_bytes(&self) -> usize {
        self.allocated
    }
}

impl Part {
    fn add(&mut self, slot: u64) {
        let mask = self.slots.len() - 1;
        let mut at = (slot >> 32) as usize & mask;
        while self.slots[at] != 0 {
            at = (at + 1) & mask;
        }
        self.slots[at] = slot;
    }

    /// Doubles the part; returns the additional bytes.
    fn grow(&mut self) -> usize {
        let before = self.slots.len();
        let slots = vec![0; (before * 2).max(MIN_SLOTS_PER_PART)];
        let old_slots = std::mem::replace(&mut self.slots, slots);
        for slot in old_slots {
            if slot != 0 {
                self.add(slot);
            }
        }
        (self.slots.len() - before) * size_of::<u64>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inserted_indices_are_found_despite_collisions() {
        let mut index = HashIndex::default();
        let hash = |n: u32| u64::from(n % 500).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        for n in 0..1000 {
            assert_eq!(index.find(hash(n), |m| m == n), None);
            index.insert(hash(n), n);
        }
        for n in 0..1000 {
            assert_eq!(index.find(hash(n), |m| m == n), Some(n));
        }
        let slots: usize = index.parts.iter().map(|p| p.slots.capacity()).sum();
        assert_eq!(index.memory_bytes(), slots * 8 + PART_COUNT as usize * size_of::<Part>());
    }
}
