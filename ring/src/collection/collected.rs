//! An upper bound of the dots that the replicas of a partition have collected (decision 0073).
//!
//! A value beyond the bound is no ghost, whatever its timestamp. A value within it was issued
//! before a write that has passed six cycles and the stable point.

use crate::bytes::Reader;
use crate::{Actor, Dot, Hlc, SiblingRef};

/// With the header, 256 words: one group of the engine's sums.
const MAX_ACTORS: usize = 63;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Entry {
    actor: Actor,
    highest: u64,
    /// Leaves out the dots that are [forgotten](super::forgotten) for nodes that are stale.
    settled: u64,
    /// The latest stable point at which a dot of the actor was collected.
    collected_at: Hlc,
}

/// The highest collected counter of each of the latest 63 actors, and a time for all others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CollectedDots {
    entries: Vec<Entry>,
    /// Values up to this time may have been collected without an entry.
    unlisted_until: Hlc,
}

impl CollectedDots {
    /// The bound of a replica that has recorded nothing up to this stable point.
    pub fn up_to(stable_point: Hlc) -> Self {
        CollectedDots { entries: Vec::new(), unlisted_until: stable_point }
    }

    pub fn covers(&self, value: &SiblingRef<'_>) -> bool {
        let Dot { actor, counter } = value.dot;
        value.hlc <= self.unlisted_until
            || self.entries.iter().any(|it| it.actor == actor && counter <= it.highest)
    }

    /// Call [`settle`](Self::settle) afterwards, unless a node is stale.
    pub fn insert(&mut self, dot: Dot, stable_point: Hlc) {
        let Dot { actor, counter: highest } = dot;
        self.merge_entry(Entry { actor, highest, settled: 0, collected_at: stable_point });
    }

    pub fn settle(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.settled = entry.highest);
    }

    pub fn merge(&mut self, other: &CollectedDots) {
        self.unlisted_until = self.unlisted_until.max(other.unlisted_until);
        other.entries.iter().for_each(|entry| self.merge_entry(*entry));
    }

    fn merge_entry(&mut self, new: Entry) {
        if let Some(known) = self.entries.iter_mut().find(|it| it.actor == new.actor) {
            known.highest = known.highest.max(new.highest);
            known.settled = known.settled.max(new.settled);
            known.collected_at = known.collected_at.max(new.collected_at);
            return;
        }
        self.entries.push(new);
        if self.entries.len() > MAX_ACTORS {
            let oldest = (0..=MAX_ACTORS).min_by_key(|at| self.entries[*at].collected_at);
            let evicted = self.entries.swap_remove(oldest.unwrap_or_default());
            self.unlisted_until = self.unlisted_until.max(evicted.collected_at);
        }
    }

    /// After clocks were set back, an earlier stable point would cover new values.
    #[must_use]
    pub fn limit_to(mut self, stable_point: Hlc) -> Self {
        self.unlisted_until = self.unlisted_until.min(stable_point);
        self
    }

    /// The bound for a node that was marked as stale at this stable point. The cycles since have
    /// not waited for its writes, and its return drops their ghosts.
    #[must_use]
    pub fn before_mark(mut self, marked_at: Hlc) -> Self {
        self.entries.iter_mut().for_each(|entry| entry.highest = entry.settled);
        self.limit_to(marked_at)
    }

    /// At most 256 words, of which the first is not 0. An entry retains its place.
    pub fn to_words(&self) -> Vec<u64> {
        let header = [1, self.entries.len() as u64, self.unlisted_until.0, 0];
        let to_words = |it: &Entry| [it.actor.0, it.highest, it.settled, it.collected_at.0];
        header.into_iter().chain(self.entries.iter().flat_map(to_words)).collect()
    }

    /// Ignores the words after the last entry.
    pub fn from_words(words: &[u64]) -> Option<Self> {
        let [[1, count, unlisted_until, _], entries @ ..] = words.as_chunks::<4>().0 else {
            return None;
        };
        let count = usize::try_from(*count).ok().filter(|count| *count <= MAX_ACTORS)?;
        let to_entry = |&[actor, highest, settled, collected_at]: &[u64; 4]| Entry {
            actor: Actor(actor),
            highest,
            settled,
            collected_at: Hlc(collected_at),
        };
        let entries = entries.get(..count)?.iter().map(to_entry).collect();
        Some(CollectedDots { entries, unlisted_until: Hlc(*unlisted_until) })
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend(self.to_words().into_iter().flat_map(u64::to_le_bytes));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        CollectedDots::from_words(&std::iter::from_fn(|| reader.u64()).collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ObjectRef;
    use crate::test_objects::{build_put, write_object};

    fn covers(bound: &CollectedDots, actor: u64, counter: u64, written: u64) -> bool {
        let dot = Dot::new(Actor(actor), counter);
        let bytes = write_object(None, &build_put(b"v"), dot, Hlc(1));
        let value = ObjectRef::decode(&bytes).unwrap().siblings().next().unwrap();
        bound.covers(&SiblingRef { dot, hlc: Hlc(written), ..value })
    }

    #[test]
    fn dot_decides_whatever_the_timestamp() {
        let mut bound = CollectedDots::up_to(Hlc(10));
        bound.insert(Dot::new(Actor(1), 5), Hlc(100));
        assert!(covers(&bound, 1, 5, 1000) && covers(&bound, 2, 1, 10));
        assert!(!covers(&bound, 1, 6, 11) && !covers(&bound, 2, 1, 11));
        assert!(!covers(&bound.limit_to(Hlc(9)), 2, 1, 10));
    }

    #[test]
    fn bound_of_a_stale_node_ends_at_its_mark() {
        let mut bound = CollectedDots::default();
        bound.insert(Dot::new(Actor(1), 5), Hlc(100));
        bound.settle();
        bound.insert(Dot::new(Actor(1), 9), Hlc(200));
        assert!(covers(&bound, 1, 9, 1));
        let bound = bound.before_mark(Hlc(150));
        assert!(covers(&bound, 1, 5, 1) && !covers(&bound, 1, 6, 1));
    }

    #[test]
    fn oldest_actor_makes_room() {
        let mut bound = CollectedDots::default();
        (1..=64).rev().for_each(|actor| bound.insert(Dot::new(Actor(actor), 1), Hlc(actor)));
        assert!(covers(&bound, 1, 1, 1) && !covers(&bound, 1, 1, 2));
        assert!((2..=64).all(|actor| covers(&bound, actor, 1, 1000)));
    }

    #[test]
    fn words_without_a_whole_bound_are_refused() {
        let too_many = [&[1, 64][..], &[0; 300]].concat();
        for words in [&[][..], &[0; 256], &[1, 1, 0, 0, 7], &too_many] {
            assert_eq!(CollectedDots::from_words(words), None);
        }
    }

    proptest! {
        #[test]
        fn merged_bound_covers_all_that_either_replica_has_collected(
            dots in prop::collection::vec((0..2_usize, 1..150_u64, 1..999_u64, 0..99_u64), 0..300),
        ) {
            let mut bounds = [CollectedDots::default(), CollectedDots::default()];
            for &(replica, actor, counter, time) in &dots {
                bounds[replica].insert(Dot::new(Actor(actor), counter), Hlc(time));
            }
            let mut merged = CollectedDots::from_words(&bounds[0].to_words()).unwrap();
            merged.merge(&CollectedDots::from_words(&bounds[1].to_words()).unwrap());
            prop_assert!(merged.to_words().len() <= 256);
            for (_, actor, counter, time) in dots {
                prop_assert!(covers(&merged, actor, counter, time));
            }
        }
    }
}
