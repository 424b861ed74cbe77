//! Drops the repeats of a change, which each of its replicas has logged.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_128;

use crate::causality::context::CausalContext;
use crate::causality::object::ObjectRef;
use crate::hash::hash_object;

/// The filter remembers the last 8,192 to 16,384 changes, in about 3 MiB.
const MAX_GENERATION_CHANGES: usize = 8192;

/// Keys are stored as hashes, so that their length does not matter.
#[derive(Debug, Default)]
struct Generation {
    /// Key and digest of each delivered object.
    objects: BTreeSet<(u128, u64)>,
    /// What the last delivered object of each key has seen.
    contexts: BTreeMap<u128, CausalContext>,
}

/// Remembers the latest changes that a consumer has received.
#[derive(Debug, Default)]
pub struct RepeatFilter {
    /// The current generation comes first.
    generations: [Generation; 2],
}

impl RepeatFilter {
    /// Records a change, and returns whether the consumer needs it. It needs every object once, and
    /// again if an older object of the key has followed it.
    pub fn admit_change(&mut self, key: &[u8], object: &[u8]) -> bool {
        let key = xxh3_128(key);
        let id = (key, hash_object(object));
        let context = ObjectRef::decode(object).unwrap_or_default().context();
        let last = self.generations.iter().find_map(|known| known.contexts.get(&key));
        if last.is_some_and(|last| last.covers(&context))
            && self.generations.iter().any(|known| known.objects.contains(&id))
        {
            return false;
        }
        let [current, previous] = &mut self.generations;
        if current.objects.len() >= MAX_GENERATION_CHANGES {
            *previous = std::mem::take(current);
        }
        current.objects.insert(id);
        current.contexts.insert(key, context);
        true
    }
}
