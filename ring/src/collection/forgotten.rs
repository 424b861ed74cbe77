//! The dots that a replica has collected in one partition and keyspace while nodes were stale.
//!
//! The 64 highest dots of an actor are recorded with their keys. A *floor* replaces the lower ones
//! and covers all keys. A floor alone would be too coarse: a client that reaches both sides of a
//! network partition passes dots of the stale node on in its contexts.
//!
//! | record | key (big endian) | value |
//! |---|---|---|
//! | floor | actor u64 | counter |
//! | dot | actor u64, counter u64, hash u64 of the user key, inverted for a single dot | counter |

use std::collections::{BTreeMap, BTreeSet};

use crate::{Actor, Dot, key_hash};

const MAX_DOTS_PER_ACTOR: usize = 64;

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
    /// Counters with the hashes of their keys.
    highest: BTreeSet<(u64, u64)>,
}

#[derive(Debug, Default)]
pub struct ForgottenDots(BTreeMap<Actor, ActorDots>);

impl ForgottenDots {
    /// Ignores a malformed key.
    pub fn load_record(&mut self, record_key: &[u8], counter: u64) {
        let Some((actor, rest)) = record_key.split_first_chunk() else { return };
        let dots = self.0.entry(Actor(u64::from_be_bytes(*actor))).or_default();
        if let Some(hash) = rest.last_chunk() {
            dots.highest.insert((counter, u64::from_be_bytes(*hash)));
        } else {
            dots.floor = counter;
        }
    }

    /// Adds an entry of a collected object's context. `write_record` gets the records to change
    /// atomically with the collection; `None` deletes one.
    pub fn insert(
        &mut self,
        key: &[u8],
        dot: Dot,
        coverage: Coverage,
        mut write_record: impl FnMut(Vec<u8>, Option<u64>),
    ) {
        let encode_key =
            |counter, hash| [dot.actor.0, counter, hash].map(u64::to_be_bytes).concat();
        let dots = self.0.entry(dot.actor).or_default();
        let hash = coverage.hash_key(key);
        dots.highest.insert((dot.counter, hash));
        write_record(encode_key(dot.counter, hash), Some(dot.counter));
        while dots.highest.len() > MAX_DOTS_PER_ACTOR
            && let Some((counter, hash)) = dots.highest.pop_first()
        {
            dots.floor = dots.floor.max(counter);
            write_record(encode_key(counter, hash), None);
            write_record(dot.actor.0.to_be_bytes().to_vec(), Some(dots.floor));
        }
    }

    /// Leaves only the dots that were certainly collected.
    pub fn clear_floors(&mut self) {
        self.0.values_mut().for_each(|dots| dots.floor = 0);
    }

    /// True for every write that a collected object covered, and for others below the floor.
    pub fn contains(&self, key: &[u8], dot: Dot) -> bool {
        let Some(dots) = self.0.get(&dot.actor) else { return false };
        let hash = Coverage::UpToDot.hash_key(key);
        dot.counter <= dots.floor
            || dots.highest.contains(&(dot.counter, Coverage::SingleDot.hash_key(key)))
            || dots.highest.range((dot.counter, 0)..).any(|(_, other)| *other == hash)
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
    fn bounded_records_cover_all_collected_dots_and_no_other_key_above_the_floor() {
        let dot = |counter| Dot::new(Actor(7), counter);
        let mut dots = ForgottenDots::default();
        let mut records = BTreeMap::new();
        for counter in (51..=100_u64).chain(1..=50) {
            dots.insert(&counter.to_be_bytes(), dot(counter), Coverage::UpToDot, |key, value| {
                records.insert(key, value);
            });
        }
        records.retain(|_, value| value.is_some());
        assert_eq!(records.len(), MAX_DOTS_PER_ACTOR + 1);
        let mut loaded = ForgottenDots::default();
        records.iter().for_each(|(key, value)| loaded.load_record(key, value.unwrap()));
        for counter in 1..=100_u64 {
            assert!(loaded.contains(&counter.to_be_bytes(), dot(counter)));
            assert!(loaded.contains(&100_u64.to_be_bytes(), dot(counter)), "an earlier write");
            assert_eq!(loaded.contains(b"other", dot(counter)), counter <= 36);
        }
    }
}
