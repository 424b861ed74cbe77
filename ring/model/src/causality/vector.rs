//! Version vectors: the highest counter seen of each actor.

use smallvec::SmallVec;

use super::dot::{DOT_BYTES, Dot};
use crate::ids::Actor;

const INLINE_ENTRIES: usize = 4;

/// An entry covers all writes of its actor up to its counter. Sorted by actor, searched by binary
/// search: a vector has one entry per actor that issued writes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Hash)]
pub struct VersionVector {
    /// Inline up to one entry per replica and one spare; allocating them was 1 % of a write.
    entries: SmallVec<Dot, INLINE_ENTRIES>,
}

impl VersionVector {
    pub fn new() -> Self {
        Self::default()
    }

    /// `entries` must ascend strictly by actor and have counters from 1.
    pub(crate) fn from_sorted(entries: impl IntoIterator<Item = Dot>) -> Self {
        let entries: SmallVec<_, _> = entries.into_iter().collect();
        debug_assert!(entries.is_sorted_by(|a: &Dot, b| a.actor < b.actor));
        Self { entries }
    }

    /// [`Self::from_sorted`] without a loop for inline entries.
    #[inline]
    pub(crate) fn from_encoded(encoded: &[[u8; DOT_BYTES]]) -> Self {
        if encoded.len() > INLINE_ENTRIES {
            return Self::from_sorted(encoded.iter().map(Dot::from_bytes));
        }
        let read = |at| Dot::from_bytes(encoded.get(at).unwrap_or(&[0; DOT_BYTES]));
        let mut entries = SmallVec::inline::<INLINE_ENTRIES>(std::array::from_fn(read));
        entries.truncate(encoded.len());
        Self { entries }
    }

    /// The highest counter seen of an actor; 0 if none.
    pub fn get(&self, actor: Actor) -> u64 {
        match self.find_entry(actor) {
            Ok(at) => self.entries[at].counter,
            Err(_) => 0,
        }
    }

    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter <= self.get(dot.actor)
    }

    /// Adds a write and all earlier ones of its actor.
    pub fn observe(&mut self, dot: Dot) {
        if dot.counter == 0 {
            return;
        }
        match self.find_entry(dot.actor) {
            Ok(at) => {
                let entry = &mut self.entries[at];
                entry.counter = entry.counter.max(dot.counter);
            }
            Err(at) => self.entries.insert(at, dot),
        }
    }

    pub(crate) fn retain(&mut self, is_retained: impl Fn(Dot) -> bool) {
        self.entries.retain(|entry| is_retained(*entry));
    }

    pub fn merge(&mut self, other: &VersionVector) {
        for (at, entry) in other.entries.iter().enumerate() {
            // Most copies of a key have the same actors, which saves the search.
            match self.entries.get_mut(at) {
                Some(own) if own.actor == entry.actor => {
                    own.counter = own.counter.max(entry.counter)
                }
                _ => self.observe(*entry),
            }
        }
    }

    /// Whether this vector has seen every write that `other` has.
    pub fn covers(&self, other: &VersionVector) -> bool {
        other.entries.iter().all(|entry| self.contains(*entry))
    }

    /// The highest dot of each actor, ascending by actor.
    pub fn entries(&self) -> &[Dot] {
        &self.entries
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    fn find_entry(&self, actor: Actor) -> Result<usize, usize> {
        self.entries.binary_search_by_key(&actor, |entry| entry.actor)
    }
}

impl FromIterator<Dot> for VersionVector {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut vector = VersionVector::new();
        dots.into_iter().for_each(|dot| vector.observe(dot));
        vector
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    pub(crate) fn generate_dots(max: usize) -> impl Strategy<Value = Vec<Dot>> {
        let dot = (0_u64..8, 1_u64..9).prop_map(|(actor, n)| Dot::new(Actor(actor), n));
        prop::collection::vec(dot, 0..=max)
    }

    pub(crate) fn generate_vector() -> impl Strategy<Value = VersionVector> {
        generate_dots(8).prop_map(VersionVector::from_iter)
    }

    proptest! {
        #[test]
        fn merge_is_a_least_upper_bound(
            a in generate_vector(), b in generate_vector(), c in generate_vector(),
        ) {
            let merged = |x: &VersionVector, y: &VersionVector| {
                let mut merged = x.clone();
                merged.merge(y);
                merged
            };
            prop_assert_eq!(merged(&a, &b), merged(&b, &a));
            prop_assert_eq!(merged(&a, &a), a.clone());
            prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
            prop_assert!(merged(&a, &b).covers(&a) && merged(&a, &b).covers(&b));
            if c.covers(&a) && c.covers(&b) {
                prop_assert!(c.covers(&merged(&a, &b)));
            }
        }

        #[test]
        fn entries_stay_sorted_and_positive(a in generate_vector(), b in generate_vector()) {
            let mut merged = a;
            merged.merge(&b);
            prop_assert!(merged.entries().is_sorted_by(|x, y| x.actor < y.actor));
            prop_assert!(merged.entries().iter().all(|entry| entry.counter > 0));
        }
    }
}
