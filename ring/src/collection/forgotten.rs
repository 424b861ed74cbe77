//! The dots that a replica has collected in one partition and keyspace while nodes were stale.
//!
//! Each dot is recorded with its key. A counter per actor would be too coarse: a client that reaches
//! both sides of a network partition passes later dots of the stale node on in its contexts, while
//! its earlier writes have no other copy.
//!
//! Release 4d45d51d has also stored *floors*, in place of the lower dots of all keys in a subpartition.
//!
//! | record | key (big endian) | value |
//! |---|---|---|
//! | floor | subpartition u16, actor u64 | counter |
//! | dot | subpartition u16, actor u64, counter u64, hash u64 of the user key, inverted for a single dot | counter |

use std::collections::{BTreeMap, BTreeSet};

use crate::leaves::leaf_of;
use crate::placement::subpartition::MAX_SPLITS;
use crate::{Actor, Dot, key_hash};

/// Which writes of its actor to a key an entry of a context covers.
#[derive(Debug, Clone, Copy)]
pub enum Coverage {
    UpToDot,
    SingleDot,
}

impl Coverage {
    fn hash_key(self, key: &[u8]) -> u64 {
        match self {
            Coverage::UpToDot => key_hash(key),
            Coverage::SingleDot => !key_hash(key),
        }
    }
}

#[derive(Debug, Default)]
struct ActorDots {
    floor: u64,
    /// Hashes of keys, each with a counter.
    by_key: BTreeSet<(u64, u64)>,
}

impl ActorDots {
    fn contains(&self, key: &[u8], counter: u64) -> bool {
        let hash = Coverage::UpToDot.hash_key(key);
        self.by_key.contains(&(Coverage::SingleDot.hash_key(key), counter))
            || self.by_key.range((hash, counter)..=(hash, u64::MAX)).next().is_some()
    }
}

/// Numbers the subpartitions of all sizes: the whole partition is 1, the halves of `n` are `2n` and
/// `2n + 1`.
fn number_subpartition(key: &[u8], splits: u8) -> u16 {
    (256 | u16::from(leaf_of(key_hash(key)))) >> (MAX_SPLITS - splits)
}

#[derive(Debug, Default)]
pub struct ForgottenDots {
    by_actor: BTreeMap<(u16, Actor), ActorDots>,
    /// Of the topology by which further dots are recorded.
    splits: u8,
}

impl ForgottenDots {
    /// `splits` is that of the serving placement table.
    pub fn new(splits: u8) -> Self {
        ForgottenDots { by_actor: BTreeMap::new(), splits: splits.min(MAX_SPLITS) }
    }

    /// Ignores a malformed key.
    pub fn load_record(&mut self, record_key: &[u8], counter: u64) {
        let Some((subpartition, rest)) = record_key.split_first_chunk() else { return };
        let Some((actor, rest)) = rest.split_first_chunk() else { return };
        let id = (u16::from_be_bytes(*subpartition), Actor(u64::from_be_bytes(*actor)));
        let dots = self.by_actor.entry(id).or_default();
        if let Some(hash) = rest.last_chunk() {
            dots.by_key.insert((u64::from_be_bytes(*hash), counter));
        } else {
            dots.floor = counter;
        }
    }

    /// Adds an entry of a collected object's context. `write_record` gets the record to store
    /// atomically with the collection.
    pub fn insert(
        &mut self,
        key: &[u8],
        dot: Dot,
        coverage: Coverage,
        mut write_record: impl FnMut(Vec<u8>, Option<u64>),
    ) {
        let subpartition = number_subpartition(key, self.splits);
        let hash = coverage.hash_key(key);
        self.by_actor
            .entry((subpartition, dot.actor))
            .or_default()
            .by_key
            .insert((hash, dot.counter));
        let numbers = [dot.actor.0, dot.counter, hash].map(u64::to_be_bytes);
        write_record(
            [&subpartition.to_be_bytes(), numbers.as_flattened()].concat(),
            Some(dot.counter),
        );
    }

    /// Leaves only the dots that were certainly collected.
    pub fn clear_floors(&mut self) {
        self.by_actor.values_mut().for_each(|dots| dots.floor = 0);
    }

    /// True for every write that a collected object covered, unless a floor has replaced its record.
    pub fn contains(&self, key: &[u8], dot: Dot) -> bool {
        self.list_records(key, dot.actor).any(|dots| dots.contains(key, dot.counter))
    }

    /// Such a write was collected, or has never arrived.
    pub fn is_below_floor(&self, key: &[u8], dot: Dot) -> bool {
        self.list_records(key, dot.actor).any(|dots| dot.counter <= dots.floor)
    }

    fn list_records(&self, key: &[u8], actor: Actor) -> impl Iterator<Item = &ActorDots> {
        let ids = (0..=MAX_SPLITS).map(move |splits| (number_subpartition(key, splits), actor));
        ids.filter_map(|id| self.by_actor.get(&id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_dot_covers_no_earlier_write_of_its_key() {
        let mut dots = ForgottenDots::default();
        dots.insert(b"k", Dot::new(Actor(7), 6), Coverage::SingleDot, |_, _| {});
        assert_eq!(
            [5, 6].map(|counter| dots.contains(b"k", Dot::new(Actor(7), counter))),
            [false, true]
        );
    }

    #[test]
    fn floor_of_one_half_covers_no_key_of_the_other() {
        let keys = (0..1000_u64).map(u64::to_be_bytes);
        let (first, second): (Vec<_>, Vec<_>) = keys.partition(|key| leaf_of(key_hash(key)) < 128);
        let mut loaded = ForgottenDots::default();
        loaded.load_record(&[0, 2, 0, 0, 0, 0, 0, 0, 0, 7], 35);
        assert!(loaded.is_below_floor(&first[200], Dot::new(Actor(7), 1)));
        assert!(!loaded.contains(&first[200], Dot::new(Actor(7), 1)));
        assert!(!loaded.is_below_floor(&second[0], Dot::new(Actor(7), 1)));
    }

    #[test]
    fn records_cover_all_collected_dots_and_no_other_key() {
        let dot = |counter| Dot::new(Actor(7), counter);
        let mut dots = ForgottenDots::default();
        let mut records = BTreeMap::new();
        for counter in (51..=100_u64).chain(1..=50) {
            dots.insert(&counter.to_be_bytes(), dot(counter), Coverage::UpToDot, |key, value| {
                records.insert(key, value);
            });
        }
        let mut loaded = ForgottenDots::default();
        records.iter().for_each(|(key, value)| loaded.load_record(key, value.unwrap()));
        for counter in 1..=100_u64 {
            assert!(loaded.contains(&counter.to_be_bytes(), dot(counter)));
            assert!(loaded.contains(&100_u64.to_be_bytes(), dot(counter)), "an earlier write");
            assert!(!loaded.contains(b"other", dot(counter)));
        }
    }
}
