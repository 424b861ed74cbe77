//! Excerpts: an object with only the part that a [`Selection`] names, cut without decoding the rest.
//!
//! States merge path by path, so an excerpt yields the same members as its object. It has the dots
//! of that object without their bytes: it serves one reply, and must never reach a replica.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use coronet_probe::{Bug, seeded};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codec::visit_state;
use super::entry_index::EntryIndex;
use super::outline::Outline;
use super::path::read_step;
use super::selection::Selection;
use super::splice::{encode_part, find_large_state};
use super::state::Content;
use super::value::DataType;
use crate::causality::context::MAX_VECTOR_ENTRIES;
use crate::causality::object;
use crate::causality::superseded::SupersededWrites;
use crate::{Actor, Hlc, ObjectRef, SiblingRef};

/// A sample has at most one in so many entries, so that few draws repeat a member.
const ENTRIES_PER_DRAW: u32 = 4;
/// A smaller object is decoded whole.
const MIN_CUT_BYTES: usize = 1 << 10;

/// Remembers where the entries of recently read states are.
#[derive(Debug)]
pub struct ExcerptCutter {
    /// By the hash of the key and the actor of the sibling.
    states: BTreeMap<(u64, Actor), KnownState>,
    bytes: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct KnownState {
    stamp: Stamp,
    index: EntryIndex,
    /// Its members or fields, once a read has asked for their number.
    names: Option<u64>,
}

/// Tells the states of one key and actor apart: counter, timestamp and length.
type Stamp = (u64, Hlc, usize);

impl ExcerptCutter {
    /// The indexes exceed `max_bytes` by at most one of them.
    pub fn new(max_bytes: usize) -> Self {
        ExcerptCutter { states: BTreeMap::new(), bytes: 0, max_bytes }
    }

    /// [`Self::cut`] for a read, whose encoded selection is empty if it asks for the whole value.
    #[inline(always)]
    pub fn cut_for_read(
        &mut self,
        key_hash: u64,
        stored: Option<&[u8]>,
        selection: &[u8],
    ) -> Option<Vec<u8>> {
        let stored = stored.filter(|it| !selection.is_empty() && it.len() >= MIN_CUT_BYTES)?;
        self.cut_encoded(key_hash, stored, selection)
    }

    #[inline(never)]
    fn cut_encoded(&mut self, key_hash: u64, stored: &[u8], selection: &[u8]) -> Option<Vec<u8>> {
        self.cut(key_hash, stored, &Selection::decode(selection)?)
    }

    /// `None` if the reader needs the whole object: for a value of another type, for an outline or a
    /// sample of concurrent values, for a context that depends on the entries, or to report damage.
    /// `key_hash` covers key and keyspace.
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
        match selection {
            Selection::Names { data_type, prefixes } => {
                let states = object.siblings().map(|sibling| match sibling.typed {
                    true => {
                        let index = &self.load_state(key_hash, &sibling)?.index;
                        cut_state(index, sibling.value, *data_type, prefixes)
                    }
                    false => sibling.tombstone.then(Vec::new),
                });
                let states: Vec<_> = states.collect::<Option<_>>()?;
                let siblings = object.siblings().zip(&states);
                let siblings = siblings.map(|(whole, value)| SiblingRef { value, ..whole });
                encode_excerpt(&object, &Vec::from_iter(siblings))
            }
            Selection::Outline(range) => self.cut_outline(key_hash, &object, range.clone()),
            Selection::Sample { count, seed } => {
                let only = object.find_only_sibling().filter(|only| only.typed)?;
                let index = &self.load_state(key_hash, &only)?.index;
                let members = draw_members(index, only.value, *count, *seed)?;
                let value = &cut_state(index, only.value, DataType::Set, &members)?;
                encode_excerpt(&object, &[SiblingRef { value, ..only }])
            }
        }
    }

    fn cut_outline(
        &mut self,
        key_hash: u64,
        object: &ObjectRef<'_>,
        range: RangeInclusive<i64>,
    ) -> Option<Vec<u8>> {
        let mut siblings = object.siblings().filter(|sibling| !sibling.is_touch_marker());
        let only = siblings.next().filter(|only| !only.tombstone && !only.repeated)?;
        if siblings.next().is_some() || object.dot_entries().next().is_some() {
            return None;
        }
        let outline = match only.typed {
            false => Outline::of_bytes(only.value, range),
            true if object.len() > 1 => return None,
            true => {
                let KnownState { index, names, .. } = self.load_state(key_hash, &only)?;
                let data_type =
                    [DataType::Set, DataType::Map].into_iter().find(|it| index.has_only(*it))?;
                let size = *names.insert(names.or_else(|| count_names(&only))?);
                Outline { data_type: Some(data_type), size, bytes: Default::default() }
            }
        };
        encode_excerpt(object, &[SiblingRef { typed: true, value: &outline.encode(), ..only }])
    }

    fn load_state(&mut self, key_hash: u64, sibling: &SiblingRef<'_>) -> Option<&mut KnownState> {
        let slot = (key_hash, sibling.dot.actor);
        let stamp = (sibling.dot.counter, sibling.hlc, sibling.value.len());
        let is_current =
            |known: &KnownState| known.stamp == stamp || seeded(Bug::EntryIndexOutdated);
        if !self.states.get(&slot).is_some_and(is_current) {
            let (index, _) = EntryIndex::build(sibling.value, &mut drop)?;
            let known = KnownState { stamp, index, names: None };
            while self.bytes > self.max_bytes {
                // Slots are hashes, so the next one is a random victim.
                let victim = *self.states.range(slot..).chain(&self.states).next()?.0;
                self.bytes -= self.states.remove(&victim)?.measure_memory();
            }
            self.bytes += known.measure_memory();
            self.bytes -= self.states.insert(slot, known).map_or(0, |old| old.measure_memory());
        }
        self.states.get_mut(&slot)
    }

    #[cfg(test)]
    pub(super) fn count_indexes(&self) -> usize {
        self.states.len()
    }
}

impl KnownState {
    /// Allows for half-empty nodes of the map.
    fn measure_memory(&self) -> usize {
        2 * size_of::<((u64, Actor), Self)>() + self.index.measure_offsets()
    }
}

/// The excerpt whose value is that of [`read_part`](super::read_part). Unlike one for a read, it shows
/// whether the set or map has further members. `None` if the reader needs the whole object.
pub fn cut_part(object: &ObjectRef<'_>, selection: &Selection<'_>) -> Option<Vec<u8>> {
    let only = find_large_state(object)
        .filter(|_| object::count_actors(object.as_bytes()) <= MAX_VECTOR_ENTRIES)?;
    let value = &encode_part(&only, selection.find_prefixes()?)?;
    encode_excerpt(object, &[SiblingRef { value, ..only }])
}

fn encode_excerpt(object: &ObjectRef<'_>, siblings: &[SiblingRef<'_>]) -> Option<Vec<u8>> {
    let mut excerpt = Vec::new();
    object::encode(&object.context(), siblings, &SupersededWrites::default(), &mut excerpt).ok()?;
    Some(excerpt)
}

/// `prefixes` ascend.
fn cut_state(
    index: &EntryIndex,
    state: &[u8],
    data_type: DataType,
    prefixes: &[&[u8]],
) -> Option<Vec<u8>> {
    index.has_only(data_type).then_some(())?;
    let (mut selected, mut count) = (Vec::new(), 0_u32);
    for prefix in prefixes {
        let (found, entries) = index.find_entries(state, prefix)?;
        selected.extend_from_slice(&state[found]);
        count += entries;
    }
    let before = &state[..index.entries.start - size_of_val(&count)];
    Some([before, &count.to_le_bytes(), &selected, state.get(index.entries.end..)?].concat())
}

/// The paths of so many different members, ascending; `None` if the set has too few.
fn draw_members<'a>(
    index: &EntryIndex,
    state: &'a [u8],
    count: u32,
    seed: u64,
) -> Option<Vec<&'a [u8]>> {
    (index.has_only(DataType::Set) && count <= index.count / ENTRIES_PER_DRAW).then_some(())?;
    let mut members = BTreeSet::new();
    let mut turns = 0..ENTRIES_PER_DRAW * count;
    while members.len() < count as usize {
        let draw = xxh3_64_with_seed(&turns.next()?.to_le_bytes(), seed) % u64::from(index.count);
        members.insert(index.find_path(state, draw as u32)?);
    }
    Some(members.into_iter().collect())
}

/// `None` if there is none, or if the expiry of the sibling is not that of the value.
fn count_names(sibling: &SiblingRef<'_>) -> Option<u64> {
    let (mut count, mut last) = (0, None);
    let (rest, _) = visit_state(sibling.value, |_, (key, content)| {
        if content != Content::Canceled {
            let name = read_step(key.path, 0).map(|step| step.name);
            count += u64::from(std::mem::replace(&mut last, name) != name);
        }
    })?;
    (count > 0 && rest.expiry.is_none_or(|chosen| chosen.expiry == sibling.expiry)).then_some(count)
}
