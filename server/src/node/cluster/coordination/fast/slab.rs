//! Slots in the order of their arrival, found by their sequence number.

use std::collections::VecDeque;

use coronet_probe::{Bug, seeded};

use crate::node::message::fast_id::SEQUENCE_MASK;

pub struct Slab<T> {
    /// Each with the memory that it holds until all earlier ones have ended. The first is occupied.
    slots: VecDeque<(Option<T>, usize)>,
    /// Sequence number of the first slot.
    first: u64,
    bytes: usize,
}

impl<T> Slab<T> {
    pub fn new() -> Self {
        Slab { slots: VecDeque::new(), first: 0, bytes: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the sequence number of the slot.
    #[inline]
    pub fn push(&mut self, slot: T, held_bytes: usize) -> u64 {
        let bytes = size_of::<T>() + held_bytes;
        self.bytes += bytes;
        self.slots.push_back((Some(slot), bytes));
        self.first + self.slots.len() as u64 - 1
    }

    #[inline]
    pub fn get_mut(&mut self, sequence: u64) -> Option<&mut T> {
        self.find_slot(sequence)?.as_mut()
    }

    #[inline(always)]
    pub fn remove(&mut self, sequence: u64) -> Option<T> {
        let slot = self.find_slot(sequence)?.take();
        while let Some((None, bytes)) = self.slots.front() {
            self.bytes -= bytes;
            self.first += 1;
            self.slots.pop_front();
        }
        slot
    }

    /// The oldest slot while the slab holds more than `max_bytes`.
    #[inline]
    pub fn find_excess(&self, max_bytes: usize) -> Option<u64> {
        (self.bytes > max_bytes).then_some(self.first)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        (self.first..).zip(&self.slots).filter_map(|(at, (slot, _))| Some((at, slot.as_ref()?)))
    }

    #[inline]
    fn find_slot(&mut self, sequence: u64) -> Option<&mut Option<T>> {
        let mut at = (sequence.wrapping_sub(self.first) & SEQUENCE_MASK) as usize;
        if at >= self.slots.len() && seeded(Bug::LateAnswerCountsForNext) {
            at = 0;
        }
        Some(&mut self.slots.get_mut(at)?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_counts_until_all_earlier_slots_have_ended() {
        let mut slab = Slab::new();
        let [slow, fast] = [(); 2].map(|slot| slab.push(slot, 100));
        slab.remove(fast);
        assert_eq!(slab.find_excess(199), Some(slow));
        slab.remove(slow);
        assert!(slab.is_empty() && slab.find_excess(0).is_none());
    }

    #[test]
    fn ended_slot_is_not_found_again_even_where_ids_wrap() {
        let mut slab = Slab { first: SEQUENCE_MASK, ..Slab::new() };
        let [last, wrapped] = ["last", "wrapped"].map(|slot| slab.push(slot, 0) & SEQUENCE_MASK);
        assert_eq!([last, last].map(|at| slab.remove(at)), [Some("last"), None]);
        assert_eq!((wrapped, slab.remove(wrapped)), (0, Some("wrapped")));
    }
}
