//! The content of a typed sibling, and how several of them merge to one value.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use coronet_probe::{Bug, seeded};

use super::codec::{ENTRY_OVERHEAD_BYTES, decode_state, read_visible, write_bytes};
use super::consolidation::Consolidation;
use super::conversion::{Origin, remove_ended_starts};
use super::joined::JoinedIncrement;
use super::lifetime::Lifetime;
use super::mutation::MAX_PATH_FIELDS;
use super::path::read_step;
use super::receipts::{MAX_RECEIPTS, Receipts, collect_seen_twins};
use super::shares::Shares;
use super::splice::OmittedEntries;
use super::value::{DataType, parse_integer};
use crate::{Actor, Dot, Expiry, Hlc, ObjectError, ObjectRef, SiblingRef, VersionVector};

/// A removal waits for entries that only its client has seen, until all replicas are found equal
/// this long after it.
const MAX_REMOVAL_WAIT_MICROS: u64 = 86_400_000_000;

/// Bounds the removals that stay only in case a twin or an extended copy arrives.
const MAX_FINISHED_REMOVAL_BYTES: usize = 16 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey<'a> {
    pub path: &'a [u8],
    pub dot: Dot,
}

/// If two states differ in one entry, the greater content wins: it was derived from the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Content<'a> {
    Member,
    /// The latest `time` wins: the first attempt, in microseconds since the Unix epoch.
    Register {
        time: u64,
        value: &'a [u8],
    },
    Increment(i64),
    /// An increment whose twin counts, or was removed. The entry stays because another state may
    /// have folded a share into it.
    Canceled,
    /// The sum of an actor's increments with counters from `since` up to that of the entry. Of two
    /// sums, the one that leaves out more removed or `canceled` increments wins.
    Share {
        since: u64,
        canceled: u32,
        sum: i128,
    },
}

impl Content<'_> {
    fn amount(&self) -> i128 {
        match self {
            Content::Increment(amount) => i128::from(*amount),
            Content::Share { sum, .. } => *sum,
            Content::Member | Content::Register { .. } | Content::Canceled => 0,
        }
    }

    pub fn is_counter(&self) -> bool {
        !matches!(self, Content::Member | Content::Register { .. })
    }
}

/// A recent removal. It also applies to entries that arrive later: those that its client has read
/// from another replica, and twins of those that it has removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Removal<'a> {
    pub hlc: Hlc,
    pub seen: VersionVector,
    pub prefixes: Vec<&'a [u8]>,
}

impl Removal<'_> {
    fn measure_size(&self) -> usize {
        let prefix_bytes: usize = self.prefixes.iter().map(|prefix| 4 + prefix.len()).sum();
        ENTRY_OVERHEAD_BYTES + size_of_val(self.seen.entries()) + prefix_bytes
    }
}

/// An expiry that a client has set; later mutations retain it, and the latest one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChosenExpiry {
    pub chosen_at: Hlc,
    pub expiry: Expiry,
}

pub(super) type Entry<'a> = (EntryKey<'a>, Content<'a>);

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct TypedState<'a> {
    pub seen: VersionVector,
    pub entries: BTreeMap<EntryKey<'a>, Content<'a>>,
    /// Empty unless the state was [loaded for a write](Self::load_for).
    pub omitted: OmittedEntries<'a>,
    pub removals: BTreeMap<Dot, Removal<'a>>,
    pub receipts: Receipts,
    pub expiry: Option<ChosenExpiry>,
    pub lifetime: Lifetime,
    pub shares: Shares<'a>,
    pub consolidation: Option<Consolidation>,
    pub origin: Option<Origin>,
    /// Part of the origin, and meaningless without one.
    pub joined: BTreeMap<Dot, JoinedIncrement>,
}

impl<'a> TypedState<'a> {
    /// Merges the typed siblings. They expire together, or the removals of one would be undone.
    /// `now`: milliseconds since the Unix epoch.
    pub fn load(object: &ObjectRef<'a>, now: u64) -> Result<Self, ObjectError> {
        let typed = object.siblings().filter(|sibling| sibling.typed);
        let states = typed.map(|sibling| decode_state(sibling.value).map(|state| (sibling, state)));
        Ok(Self::merge_all(object, states.collect::<Result<_, _>>()?, now))
    }

    /// `states`: those of the typed siblings of `object`.
    pub fn merge_all(
        object: &ObjectRef<'a>,
        mut states: Vec<(SiblingRef<'a>, Self)>,
        now: u64,
    ) -> Self {
        for (sibling, state) in states.iter_mut().filter(|(_, state)| state.lifetime.written == 0) {
            state.lifetime.written = sibling.hlc.micros() / 1000;
            state.lifetime.born = state.lifetime.written;
        }
        if object.len() > 1 {
            remove_ended_starts(object, &mut states);
        }
        states.sort_by_key(|(sibling, state)| (state.lifetime.written, sibling.hlc));
        let mut merged = TypedState::default();
        let mut last_expiry = None;
        for (at, (sibling, state)) in states.into_iter().enumerate() {
            if at == 0 {
                merged = state;
            } else {
                if merged.has_ended_before(&state, last_expiry, now) {
                    merged.expire();
                    last_expiry = None;
                }
                merged.merge(state);
            }
            last_expiry = last_expiry.max((!sibling.tombstone).then_some(sibling.expiry));
        }
        if merged.has_expired(last_expiry, now) {
            merged.expire();
        } else if object.len() > 1 {
            merged.cancel_twins();
            merged.apply_deductions();
            merged.repeat_removals();
        }
        merged
    }

    /// Commutative and idempotent; associative among states of one lifetime.
    pub fn merge(&mut self, mut other: TypedState<'a>) {
        self.adopt_consolidation(&other);
        other.adopt_consolidation(self);
        let own_extended = other.find_extended_writes(self);
        let other_extended = self.find_extended_writes(&other);
        self.merge_lifetime(&other);
        let is_union = seeded(Bug::RemovedMemberReturns);
        // Both are sorted, and mostly equal.
        let mut theirs = other.entries.into_iter().peekable();
        let mut lacking = Vec::new();
        self.entries.retain(|key, own| {
            while let Some((next, content)) = theirs.peek() {
                match next.cmp(key) {
                    Ordering::Less => lacking.extend(theirs.next()),
                    Ordering::Equal => {
                        *own = (*content).max(*own);
                        theirs.next();
                        return true;
                    }
                    Ordering::Greater => break,
                }
            }
            !other.seen.contains(key.dot) || own_extended.contains(key.dot) || is_union
        });
        for (key, content) in lacking.into_iter().chain(theirs) {
            if !self.seen.contains(key.dot) || other_extended.contains(key.dot) || is_union {
                self.entries.insert(key, content);
            }
        }
        self.shares.merge(other.shares);
        self.seen.merge(&other.seen);
        self.removals.extend(other.removals);
        self.receipts.merge(other.receipts);
        self.expiry = self.expiry.max(other.expiry);
        if (other.origin, other.joined.len()) > (self.origin, self.joined.len()) {
            (self.origin, self.joined) = (other.origin, other.joined);
        }
    }

    fn cancel_twins(&mut self) {
        let twins = self.receipts.list_twins();
        let surplus: BTreeSet<&Dot> = twins.iter().flat_map(|dots| &dots[1..]).collect();
        if surplus.is_empty() || seeded(Bug::IncrementCountedTwice) {
            return;
        }
        for (key, content) in &mut self.entries {
            if matches!(content, Content::Increment(_)) && surplus.contains(&key.dot) {
                *content = Content::Canceled;
            }
        }
    }

    fn repeat_removals(&mut self) {
        if seeded(Bug::RemovedMemberReturns) {
            return;
        }
        let twins = self.receipts.list_twins();
        let removals = std::mem::take(&mut self.removals);
        removals.values().for_each(|removal| self.apply_removal(removal, &twins));
        self.removals = removals;
    }

    pub fn apply_removal(&mut self, removal: &Removal<'a>, twins: &[Vec<Dot>]) {
        let seen_twins = collect_seen_twins(twins, &removal.seen);
        let entries = removal.prefixes.iter().flat_map(|prefix| self.list_entries(prefix));
        let mut increments = Vec::new();
        for (key, content) in entries.collect::<Vec<_>>() {
            let is_twin = seen_twins.contains(&key.dot);
            if removal.seen.contains(key.dot) || (is_twin && !content.is_counter()) {
                self.entries.remove(&key);
                increments.extend(content.is_counter().then_some((key, content)));
            } else if is_twin && matches!(content, Content::Increment(_)) {
                self.entries.insert(key, Content::Canceled);
            }
        }
        increments.sort_unstable();
        self.shares.record_removal(&increments, removal.hlc);
    }

    pub fn list_entries(&self, prefix: &'a [u8]) -> impl Iterator<Item = Entry<'a>> {
        let first = EntryKey { path: prefix, dot: Dot::new(Actor(0), 0) };
        let entries = self.entries.range(first..).map(|(key, content)| (*key, *content));
        // An empty slice has no valid address, which makes the masked loads of `memcmp` slow.
        entries.take_while(move |(key, _)| prefix.is_empty() || key.path.starts_with(prefix))
    }

    pub fn list_visible(&self, prefix: &'a [u8]) -> impl Iterator<Item = Entry<'a>> {
        self.list_entries(prefix).filter(|(_, content)| *content != Content::Canceled)
    }

    pub fn has_value(&self, prefix: &'a [u8]) -> bool {
        self.list_visible(prefix).next().is_some()
    }

    /// Whether a reader sees a value of another type at some step of the path.
    pub fn has_other_type(&self, path: &'a [u8]) -> bool {
        let mut start = 0;
        while let Some(step) = read_step(path, start) {
            let Some((first, _)) = self.list_visible(&path[..start]).next() else { break };
            if first.path.get(start) != path.get(start) {
                return true;
            }
            start = step.end;
        }
        false
    }

    pub fn sum_counter(&self, path: &'a [u8]) -> i128 {
        let start = find_start(self.list_entries(strip_type(path)), path.len());
        sum_amounts(self.list_entries(path)).saturating_add(start.unwrap_or(0).into())
    }

    /// Whether a reader sees a register with a number in place of the counter at `path`.
    pub fn has_number_register(&self, path: &'a [u8]) -> bool {
        let field = strip_type(path);
        !self.has_other_type(field)
            && self.list_visible(field).all(|(key, _)| key.path.len() == path.len())
            && find_start(self.list_entries(field), path.len()).is_some()
    }

    pub fn measure_entries(&self) -> usize {
        let decoded = self.entries.iter().map(|(key, content)| measure_entry(key, content));
        decoded.sum::<usize>() + self.omitted.size
    }

    pub fn measure_waiting_removals(&self) -> usize {
        let waiting = self.removals.values().filter(|removal| !self.seen.covers(&removal.seen));
        waiting.map(Removal::measure_size).sum()
    }

    pub fn has_receipt(&self, dot: Dot) -> bool {
        self.receipts.by_dot.contains_key(&dot)
    }

    /// Takes the vector of a new object. No removal waits for the actors that it has shed.
    pub fn replace_seen(&mut self, seen: VersionVector) {
        for removal in self.removals.values_mut() {
            removal.seen.retain(|dot| seen.get(dot.actor) > 0 || !self.seen.contains(dot));
        }
        self.seen = seen;
    }

    /// `complete_until`: the state has all writes before this time that any node has, in
    /// microseconds since the Unix epoch.
    pub fn evict_removals(&mut self, complete_until: u64) {
        let mut removals = Vec::from_iter(std::mem::take(&mut self.removals));
        removals.sort_by_key(|(dot, removal)| Reverse((self.has_receipt(*dot), removal.hlc)));
        let mut room = MAX_FINISHED_REMOVAL_BYTES;
        let mut without_receipt = 0;
        for (dot, removal) in removals {
            let can_wait =
                complete_until.saturating_sub(removal.hlc.micros()) < MAX_REMOVAL_WAIT_MICROS;
            if can_wait && !self.seen.covers(&removal.seen) {
                self.removals.insert(dot, removal);
                continue;
            }
            let awaits_extension = can_wait
                && without_receipt < MAX_RECEIPTS
                && !removal.seen.is_empty()
                && self.lifetime.expired.covers(&removal.seen);
            if (self.has_receipt(dot) || awaits_extension) && removal.measure_size() <= room {
                without_receipt += usize::from(!self.has_receipt(dot));
                room -= removal.measure_size();
                self.removals.insert(dot, removal);
            }
        }
    }

    /// The value as [`TypedValue::encode`](super::TypedValue::encode) writes it.
    pub fn encode_value(&self) -> Option<Vec<u8>> {
        encode_value(&self.list_visible(&[]).collect::<Vec<_>>())
    }
}

/// What an entry counts toward the limit of its value.
#[inline]
pub(super) fn measure_entry(key: &EntryKey<'_>, content: &Content<'_>) -> usize {
    let value_bytes = if let Content::Register { value, .. } = content { value.len() } else { 0 };
    ENTRY_OVERHEAD_BYTES + key.path.len() + value_bytes
}

/// The encoded value of an object with one live state, without the maps of [`TypedState::load`]:
/// they were a sixth of a transaction on a hot counter.
pub(super) fn encode_single_state(object: &ObjectRef<'_>, now: u64) -> Option<Vec<u8>> {
    let only = object.find_only_sibling().filter(|only| only.typed && !only.tombstone)?;
    let (entries, chosen) = read_visible(only.value)?;
    let is_live = !chosen.map_or(only.expiry, |chosen| chosen.expiry).has_passed(now);
    is_live.then(|| encode_value(&entries))?
}

/// The path of a counter without its last step, which a register of the same field shares.
fn strip_type(path: &[u8]) -> &[u8] {
    &path[..path.len().saturating_sub(1)]
}

/// The number at which a counter starts: that of the register beside it, whose path has `len` bytes.
fn find_start<'a>(entries: impl Iterator<Item = Entry<'a>>, len: usize) -> Option<i64> {
    let registers = entries.filter_map(|(key, content)| match content {
        Content::Register { time, value } if key.path.len() == len => Some((time, value)),
        _ => None,
    });
    parse_integer(registers.max()?.1)
}

pub(super) fn sum_amounts<'a>(entries: impl Iterator<Item = Entry<'a>>) -> i128 {
    entries.fold(0, |sum, (_, content)| sum.saturating_add(content.amount()))
}

pub(super) fn encode_value(entries: &[Entry<'_>]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(entries.len() * ENTRY_OVERHEAD_BYTES);
    write_value(entries, 0, MAX_PATH_FIELDS + 1, &mut bytes).map(|()| bytes)
}

/// Appends the value of sorted entries whose paths are equal up to the offset `start`.
fn write_value<'a>(
    entries: &[Entry<'a>],
    start: usize,
    maps_left: usize,
    into: &mut Vec<u8>,
) -> Option<()> {
    let to_step = |(key, _): &Entry<'a>| read_step(key.path, start);
    let data_type = to_step(entries.first()?)?.data_type;
    let end = entries.partition_point(|e| to_step(e).is_some_and(|s| s.data_type == data_type));
    let (entries, hidden) = entries.split_at(end);
    into.push(data_type as u8);
    match data_type {
        DataType::Map | DataType::Set => {
            let groups = entries.chunk_by(|a, b| to_step(a) == to_step(b));
            let mut named = Vec::from_iter(groups.filter_map(|it| Some((to_step(&it[0])?, it))));
            // Paths begin with the length of the name, so this merges one run per length.
            named.sort_by_key(|(step, _)| step.name);
            let (count_at, mut count) = (into.len(), 0_u32);
            into.extend_from_slice(&count.to_le_bytes());
            for (step, field) in named {
                let before = into.len();
                write_bytes(step.name, into);
                let mut write_field = |left| write_value(field, step.end, left, into);
                if data_type == DataType::Set
                    || maps_left.checked_sub(1).and_then(&mut write_field).is_some()
                {
                    count += 1;
                } else {
                    into.truncate(before);
                }
            }
            into[count_at..][..size_of_val(&count)].copy_from_slice(&count.to_le_bytes());
        }
        DataType::Counter => {
            let first = find_start(hidden.iter().copied(), start + 1).unwrap_or(0);
            let sum = sum_amounts(entries.iter().copied()).saturating_add(first.into());
            into.extend_from_slice(&clamp_count(sum).to_le_bytes());
        }
        DataType::Register => match entries.iter().map(|(_, content)| content).max()? {
            Content::Register { value, .. } => write_bytes(value, into),
            _ => return None,
        },
    }
    Some(())
}

/// Concurrent increments can together exceed the range that each of them has checked.
pub(super) fn clamp_count(sum: i128) -> i64 {
    i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX })
}
