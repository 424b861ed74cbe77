//! A rising number for each of any count of owners, in memory of a fixed size.
//!
//! Invariant: an owner without a slot has at most the lowest number of its set. So the table may
//! overstate a number, once the other owners in its set have higher ones, but never understates it.

use xxhash_rust::xxh3::xxh3_64;

/// 512 KiB.
const SETS: usize = 1 << 13;
const SLOTS_PER_SET: usize = 4;

#[derive(Debug, Clone, Copy, Default)]
struct Slot {
    owner: u64,
    number: u64,
}

/// Empty until its first use.
#[derive(Debug, Default)]
pub(super) struct Maxima(Vec<[Slot; SLOTS_PER_SET]>);

impl Maxima {
    /// The number of the owner, which the caller may raise. All begin with 0.
    pub(super) fn find_number(&mut self, owner: u64) -> &mut u64 {
        self.0.resize(SETS, Default::default());
        let set = &mut self.0[find_set(owner)];
        let find_lowest = || (0..SLOTS_PER_SET).min_by_key(|at| set[*at].number);
        let at = set.iter().position(|slot| slot.owner == owner).or_else(find_lowest);
        let slot = &mut set[at.unwrap_or(0)];
        slot.owner = owner;
        &mut slot.number
    }

    /// Loads the slots of the owner into the processor's cache. The loads of several owners overlap.
    pub(super) fn prefetch(&self, owner: u64) {
        std::hint::black_box(self.0.get(find_set(owner)).map(|set| set[0].number));
    }
}

fn find_set(owner: u64) -> usize {
    xxh3_64(&owner.to_le_bytes()) as usize % SETS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The first is 0, like the owner of an unused slot.
    fn list_owners_of_one_set(count: usize) -> Vec<u64> {
        (0..).filter(|owner| find_set(*owner) == find_set(0)).take(count).collect()
    }

    #[test]
    fn number_is_exact_until_its_set_is_full_of_higher_ones() {
        let (mut maxima, owners) = (Maxima::default(), list_owners_of_one_set(5));
        (0..4).for_each(|at| *maxima.find_number(owners[at]) = 10 + at as u64);
        assert_eq!([0, 1, 2, 3].map(|at| *maxima.find_number(owners[at])), [10, 11, 12, 13]);
        *maxima.find_number(owners[4]) = 14;
        assert_eq!([1, 0].map(|at| *maxima.find_number(owners[at])), [11, 11]);
    }

    #[test]
    fn number_never_falls() {
        let owners = list_owners_of_one_set(12);
        proptest!(|(steps in prop::collection::vec((0..12_usize, 1..99_u64), 0..200))| {
            let (mut maxima, mut known) = (Maxima::default(), [0; 12]);
            for (at, raised) in steps {
                let number = maxima.find_number(owners[at]);
                prop_assert!(*number >= known[at]);
                *number = raised.max(*number);
                known[at] = *number;
            }
        });
    }
}
