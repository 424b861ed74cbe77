//! Excerpts: an object with only the entries of a [`Selection`], cut without decoding the others.
//!
//! States merge path by path, so an excerpt yields the same members as its object. It has the dots
//! of that object without their bytes: it serves one reply, and must never reach a replica.

use std::collections::BTreeMap;
use std::ops::Range;

use coronet_probe::{Bug, seeded};

use super::codec::{read_bytes, skip_entry, skip_to_entries};
use super::selection::Selection;
use crate::bytes::Reader;
use crate::causality::context::MAX_VECTOR_ENTRIES;
use crate::causality::object;
use crate::causality::superseded::SupersededWrites;
use crate::{Actor, Hlc, ObjectRef, SiblingRef};

/// An index has the offset of one entry in 16, and so under 1 % of the size of its state.
const ENTRIES_PER_OFFSET: u32 = 16;

/// Remembers where the entries of recently read states are.
#[derive(Debug)]
pub struct ExcerptCutter {
    /// By the hash of the key and the actor of the sibling.
    indexes: BTreeMap<(u64, Actor), EntryIndex>,
    bytes: usize,
    max_bytes: usize,
}

impl ExcerptCutter {
    /// The indexes exceed `max_bytes` by at most one of them.
    pub fn new(max_bytes: usize) -> Self {
        ExcerptCutter { indexes: BTreeMap::new(), bytes: 0, max_bytes }
    }

    /// `None` if the reader needs the whole object: for a value of another type, for a context that
    /// depends on the entries, or to report damage. `key_hash` covers key and keyspace.
    pub fn cut(
        &mut self,
        key_hash: u64,
        stored: &[u8],
        selection: &Selection<'_>,
    ) -> Option<Vec<u8>> {
        let object = ObjectRef::decode(stored).ok()?;
        if object::count_actors(stored) > MAX_VECTOR_ENTRIES {
            return None;
        }
        let states = object.siblings().map(|sibling| match sibling.typed {
            true => self.load_index(key_hash, &sibling)?.cut_state(sibling.value, selection),
            false => sibling.tombstone.then(Vec::new),
        });
        let states: Vec<_> = states.collect::<Option<_>>()?;
        let siblings = object.siblings().zip(&states);
        let siblings: Vec<_> =
            siblings.map(|(whole, value)| SiblingRef { value, ..whole }).collect();
        let mut excerpt = Vec::new();
        object::encode(&object.context(), &siblings, &SupersededWrites::default(), &mut excerpt)
            .ok()?;
        Some(excerpt)
    }

    fn load_index(&mut self, key_hash: u64, sibling: &SiblingRef<'_>) -> Option<&EntryIndex> {
        let slot = (key_hash, sibling.dot.actor);
        let is_current = |index: &EntryIndex| {
            index.stamp == to_stamp(sibling) || seeded(Bug::EntryIndexOutdated)
        };
        if !self.indexes.get(&slot).is_some_and(is_current) {
            let index = EntryIndex::build(sibling)?;
            while self.bytes > self.max_bytes {
                // Slots are hashes, so the next one is a random victim.
                let victim = *self.indexes.range(slot..).chain(&self.indexes).next()?.0;
                self.bytes -= self.indexes.remove(&victim)?.measure_memory();
            }
            self.bytes += index.measure_memory();
            self.bytes -= self.indexes.insert(slot, index).map_or(0, |old| old.measure_memory());
        }
        self.indexes.get(&slot)
    }

    #[cfg(test)]
    pub(super) fn count_indexes(&self) -> usize {
        self.indexes.len()
    }
}

/// Tells the states of one key and actor apart: counter, timestamp and length.
type Stamp = (u64, Hlc, usize);

fn to_stamp(sibling: &SiblingRef<'_>) -> Stamp {
    (sibling.dot.counter, sibling.hlc, sibling.value.len())
}

#[derive(Debug)]
struct EntryIndex {
    stamp: Stamp,
    /// The bytes of all entries in the state; their count precedes them.
    entries: Range<usize>,
    /// From the first entry.
    offsets: Box<[u32]>,
    /// The types with which the first and the last path begin; `None` without entries.
    types: Option<[u8; 2]>,
}

impl EntryIndex {
    fn build(sibling: &SiblingRef<'_>) -> Option<Self> {
        let (count, mut reader) = skip_to_entries(sibling.value)?;
        let left_at_start = reader.len();
        let mut offsets = Vec::new();
        let mut types = None;
        for number in 0..count {
            if number % ENTRIES_PER_OFFSET == 0 {
                offsets.push((left_at_start - reader.len()) as u32); // a value is below 4 GiB
            }
            let data_type = *skip_entry(&mut reader)?.first()?;
            types.get_or_insert([data_type; 2])[1] = data_type;
        }
        let entries = sibling.value.len() - left_at_start..sibling.value.len() - reader.len();
        Some(EntryIndex { stamp: to_stamp(sibling), entries, offsets: offsets.into(), types })
    }

    /// Allows for half-empty nodes of the map.
    fn measure_memory(&self) -> usize {
        2 * size_of::<((u64, Actor), Self)>() + size_of_val(&*self.offsets)
    }

    fn cut_state(&self, state: &[u8], selection: &Selection<'_>) -> Option<Vec<u8>> {
        if self.types.is_some_and(|types| types != [selection.data_type as u8; 2]) {
            return None;
        }
        let entries = state.get(self.entries.clone())?;
        let mut selected = Vec::new();
        let mut count = 0_u32;
        for prefix in &selection.prefixes {
            let mut reader = Reader::new(&entries[self.find_start(entries, prefix)..]);
            while !reader.is_empty() {
                let rest = reader.rest();
                let path = skip_entry(&mut reader)?;
                if path.starts_with(prefix) {
                    selected.extend_from_slice(&rest[..rest.len() - reader.len()]);
                    count += 1;
                } else if path > *prefix {
                    break;
                }
            }
        }
        let before = &state[..self.entries.start - size_of_val(&count)];
        Some([before, &count.to_le_bytes(), &selected, &state[self.entries.end..]].concat())
    }

    /// The offset of an entry that no entry with the prefix precedes.
    fn find_start(&self, entries: &[u8], prefix: &[u8]) -> usize {
        let read_path = |offset: u32| read_bytes(&mut Reader::new(&entries[offset as usize..]));
        let smaller = self.offsets.partition_point(|offset| read_path(*offset) < Some(prefix));
        self.offsets[..smaller].last().map_or(0, |offset| *offset as usize)
    }
}
