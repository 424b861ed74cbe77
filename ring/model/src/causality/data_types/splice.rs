//! Decodes only the entries of a large set or map that a write needs, and splices the new ones in.
//!
//! These entries are decoded:
//!
//! * those of the members or fields that the write names;
//! * those of the counters that may yet be folded;
//! * the first of all others. So the state still shows whether it has a value, and of which type.
//!
//! Invariant: a write gives the same bytes as with all entries. A step that depends on more calls
//! [`TypedState::decode_omitted`] first.

use super::codec::{encode_state, read_entry, skip_to_entries};
use super::entry_index::EntryIndex;
use super::path::read_step;
use super::state::{Content, Entry, EntryKey, TypedState, encode_value};
use super::value::DataType;
use crate::bytes::Reader;
use crate::{ObjectError, ObjectRef, SiblingRef};

/// A smaller state is decoded faster than it is indexed. Most values in simulations are short.
const MIN_SPLICED_BYTES: usize = if cfg!(debug_assertions) { 1 } else { 512 };

#[cfg(test)]
use super::tests::can_splice;

#[cfg(not(test))]
fn can_splice() -> bool {
    true
}

/// The entries of a state that are still encoded. None is an increment, or canceled.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct OmittedEntries<'a> {
    /// Entries in a row, each with its first key. No decoded entry belongs inside a run.
    pub runs: Vec<(EntryKey<'a>, &'a [u8])>,
    pub count: usize,
    /// Their part of [`TypedState::measure_entries`].
    pub size: usize,
    pub can_have_shares: bool,
}

impl<'a> TypedState<'a> {
    /// Like [`Self::load`], but may omit the entries outside the members or fields with which the
    /// paths begin.
    pub fn load_for<'p>(
        object: &ObjectRef<'a>,
        now: u64,
        paths: impl IntoIterator<Item = &'p [u8]>,
    ) -> Result<Self, ObjectError> {
        let part = find_large_state(object).and_then(|it| Some((it, decode_part(&it, paths)?)));
        part.map_or_else(
            || Self::load(object, now),
            |it| Ok(Self::merge_all(object, vec![it], now)),
        )
    }

    pub fn list_omitted(&self) -> impl Iterator<Item = Entry<'a>> {
        self.omitted.runs.iter().flat_map(|(_, run)| list_entries(run))
    }

    pub fn decode_omitted(&mut self) {
        let entries = Vec::from_iter(self.list_omitted());
        self.entries.extend(entries);
        self.omitted = OmittedEntries::default();
    }

    pub fn decode_omitted_shares(&mut self) {
        if self.omitted.can_have_shares {
            self.decode_omitted();
        }
    }
}

/// The only sibling, if it is typed and worth a splice.
pub(super) fn find_large_state<'a>(object: &ObjectRef<'a>) -> Option<SiblingRef<'a>> {
    let only = object.find_only_sibling()?;
    (only.typed && only.value.len() >= MIN_SPLICED_BYTES && can_splice()).then_some(only)
}

/// The encoded set or map with only its first entry, if that shows the value to be present. The only
/// sibling of an object has the expiry of its state. `now`: milliseconds since the Unix epoch.
pub(super) fn encode_first_entry(object: &ObjectRef<'_>, now: u64) -> Option<Vec<u8>> {
    let only = find_large_state(object).filter(|it| !it.tombstone && !it.expiry.has_passed(now))?;
    let (_, mut entries) = skip_to_entries(only.value).filter(|(count, _)| *count > 0)?;
    let (key, content) = read_entry(&mut entries)?;
    let is_element = matches!(read_step(key.path, 0)?.data_type, DataType::Set | DataType::Map);
    (is_element && !content.is_counter()).then(|| encode_value(&[(key, content)]))?
}

/// The state without the entries that [`TypedState::load_for`] omits.
pub(super) fn encode_part(sibling: &SiblingRef<'_>, prefixes: &[&[u8]]) -> Option<Vec<u8>> {
    let state = decode_part(sibling, prefixes.iter().copied())?;
    Some(encode_state(&TypedState { omitted: OmittedEntries::default(), ..state }))
}

/// `None` unless the state is that of a set or a map, and each path names a part of it.
fn decode_part<'a, 'p>(
    sibling: &SiblingRef<'a>,
    paths: impl IntoIterator<Item = &'p [u8]>,
) -> Option<TypedState<'a>> {
    let to_prefix = |path: &'p [u8]| {
        let step = read_step(path, 0)?;
        matches!(step.data_type, DataType::Set | DataType::Map).then(|| &path[..step.end])
    };
    let mut prefixes: Vec<&[u8]> = paths.into_iter().map(to_prefix).collect::<Option<_>>()?;
    let bytes = sibling.value;
    let mut last_counter = None::<EntryKey<'_>>;
    let (index, mut state) = EntryIndex::build(bytes, &mut |(key, content)| {
        let is_alike =
            |last: EntryKey<'_>| last.dot.actor == key.dot.actor && last.path == key.path;
        if last_counter.replace(key).is_some_and(is_alike)
            || !matches!(content, Content::Share { .. })
        {
            prefixes.push(key.path);
        }
    })?;
    if !index.has_only(DataType::Set) && !index.has_only(DataType::Map) {
        return None;
    }
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    let (mut runs, mut start) = (Vec::with_capacity(prefixes.len() + 1), index.entries.start);
    let mut entries = Vec::with_capacity(prefixes.len() + 1);
    for prefix in prefixes {
        let (found, _) = index.find_entries(bytes, prefix)?;
        runs.push(bytes.get(start..found.start)?);
        start = found.end;
        entries.extend(list_entries(&bytes[found]));
    }
    runs.push(bytes.get(start..index.entries.end)?);
    if let Some(run) = runs.iter_mut().find(|run| !run.is_empty()) {
        let mut reader = Reader::new(run);
        entries.push(read_entry(&mut reader)?);
        *run = reader.rest();
    }
    state.entries = entries.into_iter().collect();
    let runs = runs.into_iter().filter_map(|run| Some((list_entries(run).next()?.0, run)));
    state.omitted = OmittedEntries {
        runs: runs.collect(),
        count: index.count as usize - state.entries.len(),
        size: index.size - state.measure_entries(),
        can_have_shares: last_counter.is_some(),
    };
    Some(state)
}

fn list_entries(run: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    let mut reader = Reader::new(run);
    std::iter::from_fn(move || read_entry(&mut reader))
}
