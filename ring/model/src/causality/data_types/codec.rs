//! The value of a typed sibling. Little endian; lists follow a u32 count, bytes a u32 length.
//!
//! | field | content |
//! |---|---|
//! | version | u8, 1 |
//! | seen | list of dots |
//! | entries | list of path, dot, kind u8, the fields of that kind of [`Content`] |
//! | removals | list of dot, timestamp u64, list of seen dots, list of prefixes; [notes](super::notes) come last |
//! | receipts | list of dot and the fields of a [`Receipt`]; the two times of evicted ones, u64 |
//! | expiry | list of at most one: timestamp u64, expiry u64 |

use std::collections::BTreeMap;
use std::ops::Range;

use super::notes::{list_notes, read_notes};
use super::receipts::{MAX_RECEIPTS, Receipt, Receipts};
use super::state::{ChosenExpiry, Content, Entry, EntryKey, Removal, TypedState};
use crate::bytes::Reader;
use crate::causality::dot::DOT_BYTES;
use crate::{Actor, Dot, Expiry, Hlc, ObjectError, VersionVector};

const VERSION: u8 = 1;

/// Length of the path, dot and kind.
pub(super) const ENTRY_OVERHEAD_BYTES: usize = 4 + DOT_BYTES + 1;
/// With its dot.
const RECEIPT_BYTES: usize = DOT_BYTES + 4 * 8 + 1;

const KIND_MEMBER: u8 = 1;
const KIND_REGISTER: u8 = 2;
const KIND_INCREMENT: u8 = 3;
const KIND_CANCELED: u8 = 4;
const KIND_SHARE: u8 = 5;

pub(super) fn encode_state(state: &TypedState<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_state(state, &mut bytes);
    bytes
}

pub(super) fn write_state(state: &TypedState<'_>, into: &mut Vec<u8>) {
    // Enough for a counter, whose entries are shorter than its receipts.
    let decoded_bytes = (2 * state.receipts.by_dot.len() + 8) * RECEIPT_BYTES;
    let omitted_bytes: usize = state.omitted.runs.iter().map(|(_, run)| run.len()).sum();
    // Growing would copy the omitted entries once more.
    into.reserve(decoded_bytes + omitted_bytes + omitted_bytes / 8);
    into.push(VERSION);
    write_vector(&state.seen, into);
    write_entries(state, into);
    write_removals(state, into);
    write_list(state.receipts.by_dot.iter(), into, |(dot, receipt), into| {
        dot.write(into);
        write_receipt(receipt, into);
    });
    write_u64(state.receipts.evicted_until, into);
    write_u64(state.receipts.retries_evicted_until, into);
    write_list(state.expiry.iter(), into, |chosen, into| {
        write_u64(chosen.chosen_at.0, into);
        write_u64(chosen.expiry.0, into);
    });
}

fn write_entries(state: &TypedState<'_>, into: &mut Vec<u8>) {
    let count = (state.entries.len() + state.omitted.count) as u32; // a frame is below 4 GiB
    into.extend_from_slice(&count.to_le_bytes());
    let mut runs = state.omitted.runs.iter().peekable();
    for (key, content) in &state.entries {
        while let Some((_, run)) = runs.next_if(|(first, _)| first < key) {
            into.extend_from_slice(run);
        }
        write_bytes(key.path, into);
        key.dot.write(into);
        write_content(content, into);
    }
    runs.for_each(|(_, run)| into.extend_from_slice(run));
}

fn write_removals(state: &TypedState<'_>, into: &mut Vec<u8>) {
    let notes = list_notes(state);
    let count = (state.removals.len() + notes.len()) as u32; // a frame is below 4 GiB
    into.extend_from_slice(&count.to_le_bytes());
    let mut write = |dot: Dot, removal: &Removal<'_>| {
        dot.write(into);
        write_u64(removal.hlc.0, into);
        write_vector(&removal.seen, into);
        write_list(removal.prefixes.iter(), into, write_bytes);
    };
    state.removals.iter().for_each(|(dot, removal)| write(*dot, removal));
    for (number, note) in (0..).zip(notes) {
        let removal = Removal { hlc: Hlc(0), seen: note.dots, prefixes: vec![&note.prefix] };
        write(Dot::new(Actor(number), 0), &removal);
    }
}

pub(super) fn decode_state(bytes: &[u8]) -> Result<TypedState<'_>, ObjectError> {
    decode_renamed_state(bytes, |actor| actor)
}

pub(super) fn decode_renamed_state(
    bytes: &[u8],
    rename: impl Fn(Actor) -> Actor,
) -> Result<TypedState<'_>, ObjectError> {
    let mut reader = Reader::new(bytes.strip_prefix(&[VERSION]).ok_or(ObjectError::Malformed)?);
    let read_dot = |reader: &mut Reader<'_>| {
        Dot::read(reader).map(|dot| Dot { actor: rename(dot.actor), ..dot })
    };
    let mut read_state = || {
        let seen = read_list(&mut reader, read_dot)?;
        let entries = read_map(&mut reader, |reader| {
            let key = EntryKey { path: read_bytes(reader)?, dot: read_dot(reader)? };
            Some((key, read_content(reader)?))
        })?;
        Some(TypedState { seen, entries, ..read_end(&mut reader, read_dot)? })
    };
    read_state().ok_or(ObjectError::Malformed)
}

/// Passes each entry to `visit` with its offset, instead of collecting it. Also returns where the
/// entries are.
#[inline]
pub(super) fn visit_state<'a>(
    state: &'a [u8],
    mut visit: impl FnMut(usize, Entry<'a>),
) -> Option<(TypedState<'a>, Range<usize>)> {
    walk_state(state, |count, start| {
        let mut entries = Reader::new(&state[start..]);
        for _ in 0..count {
            visit(state.len() - entries.len(), read_entry(&mut entries)?);
        }
        Some(state.len() - entries.len())
    })
}

/// `walk` gets the number of entries and the offset of the first. It returns where the last ends.
#[inline]
pub(super) fn walk_state(
    state: &[u8],
    walk: impl FnOnce(u32, usize) -> Option<usize>,
) -> Option<(TypedState<'_>, Range<usize>)> {
    let mut reader = Reader::new(state.strip_prefix(&[VERSION])?);
    let seen = read_list(&mut reader, Dot::read)?;
    let (count, start) = (reader.u32()?, state.len() - reader.len());
    let end = walk(count, start)?;
    let rest = read_end(&mut Reader::new(state.get(end..)?), Dot::read)?;
    Some((TypedState { seen, ..rest }, start..end))
}

/// The end of the entry at `offset`, and its [size](super::state::measure_entry). `None` unless that is a
/// member or a register. The end may be beyond the state.
#[inline(always)]
pub(super) fn skip_entry(state: &[u8], offset: usize) -> Option<(usize, usize)> {
    let read_len =
        |at: usize| Some(u32::from_le_bytes(*state.get(at..at + 4)?.first_chunk()?) as usize);
    let head_bytes = ENTRY_OVERHEAD_BYTES + read_len(offset)?;
    let content = offset + head_bytes;
    match *state.get(content - 1)? {
        KIND_MEMBER => Some((content, head_bytes)),
        KIND_REGISTER => {
            let value_bytes = read_len(content + size_of::<u64>())?;
            Some((content + size_of::<u64>() + 4 + value_bytes, head_bytes + value_bytes))
        }
        _ => None,
    }
}

/// Reads all that follows the entries.
fn read_end<'a>(
    reader: &mut Reader<'a>,
    read_dot: impl Fn(&mut Reader<'a>) -> Option<Dot>,
) -> Option<TypedState<'a>> {
    let mut removals: Vec<_> = read_list(reader, |reader| {
        let dot = read_dot(reader)?;
        let hlc = Hlc(reader.u64()?);
        let seen = read_list(reader, &read_dot)?;
        Some((dot, Removal { hlc, seen, prefixes: read_list(reader, read_bytes)? }))
    })?;
    let receipts = Receipts {
        by_dot: read_map(reader, |reader| Some((read_dot(reader)?, read_receipt(reader)?)))?,
        evicted_until: reader.u64()?,
        retries_evicted_until: reader.u64()?,
    };
    let expiry = read_expiry(reader)?;
    let notes =
        removals.extract_if(.., |(dot, _)| dot.counter == 0).map(|(_, note)| note).collect();
    let removals = removals.into_iter().collect();
    let mut state = TypedState { removals, receipts, expiry, ..Default::default() };
    read_notes(notes, &mut state)?;
    reader.is_empty().then_some(state)
}

fn read_expiry(reader: &mut Reader<'_>) -> Option<Option<ChosenExpiry>> {
    match reader.u32()? {
        0 => Some(None),
        1 => Some(Some(ChosenExpiry {
            chosen_at: Hlc(reader.u64()?),
            expiry: Expiry(reader.u64()?),
        })),
        _ => None,
    }
}

/// The entries that count, and the expiry. Only merges and writes need the rest of a state.
pub(super) fn read_visible(state: &[u8]) -> Option<(Vec<Entry<'_>>, Option<ChosenExpiry>)> {
    let (count, mut reader) = skip_to_entries(state)?;
    let reader = &mut reader;
    let mut entries = Vec::with_capacity((count as usize).min(reader.len() / ENTRY_OVERHEAD_BYTES));
    for _ in 0..count {
        entries.push(read_entry(reader)?);
    }
    for _ in 0..reader.u32()? {
        reader.take(DOT_BYTES + size_of::<Hlc>())?;
        skip_list(reader, DOT_BYTES)?;
        read_list::<_, ()>(reader, |reader| read_bytes(reader).map(drop))?;
    }
    skip_list(reader, RECEIPT_BYTES)?;
    reader.take(2 * size_of::<u64>())?;
    let expiry = read_expiry(reader)?;
    let is_valid = reader.is_empty() && entries.is_sorted_by(|(a, _), (b, _)| a < b);
    entries.retain(|(_, content)| *content != Content::Canceled);
    is_valid.then_some((entries, expiry))
}

fn skip_list(reader: &mut Reader<'_>, item_bytes: usize) -> Option<()> {
    let count = reader.u32()? as usize;
    reader.take(count.checked_mul(item_bytes)?).map(drop)
}

/// The number of entries in a state, and a reader at the first one.
pub(super) fn skip_to_entries(state: &[u8]) -> Option<(u32, Reader<'_>)> {
    let mut reader = Reader::new(state.strip_prefix(&[VERSION])?);
    skip_list(&mut reader, DOT_BYTES)?;
    Some((reader.u32()?, reader))
}

#[inline(always)] // most callers use one or two fields
pub(super) fn read_entry<'a>(reader: &mut Reader<'a>) -> Option<Entry<'a>> {
    let key = EntryKey { path: read_bytes(reader)?, dot: Dot::read(reader)? };
    Some((key, read_content(reader)?))
}

fn write_content(content: &Content<'_>, into: &mut Vec<u8>) {
    match content {
        Content::Member => into.push(KIND_MEMBER),
        Content::Register { time, value } => {
            into.push(KIND_REGISTER);
            write_u64(*time, into);
            write_bytes(value, into);
        }
        Content::Increment(amount) => {
            into.push(KIND_INCREMENT);
            write_u64(amount.cast_unsigned(), into);
        }
        Content::Canceled => into.push(KIND_CANCELED),
        Content::Share { since, canceled, sum } => {
            into.push(KIND_SHARE);
            write_u64(*since, into);
            into.extend_from_slice(&canceled.to_le_bytes());
            into.extend_from_slice(&sum.to_le_bytes());
        }
    }
}

#[inline(always)]
fn read_content<'a>(reader: &mut Reader<'a>) -> Option<Content<'a>> {
    Some(match reader.u8()? {
        KIND_MEMBER => Content::Member,
        KIND_REGISTER => Content::Register { time: reader.u64()?, value: read_bytes(reader)? },
        KIND_INCREMENT => Content::Increment(reader.u64()?.cast_signed()),
        KIND_CANCELED => Content::Canceled,
        KIND_SHARE => Content::Share {
            since: reader.u64()?,
            canceled: reader.u32()?,
            sum: reader.u128()?.cast_signed(),
        },
        _ => return None,
    })
}

fn write_receipt(receipt: &Receipt, into: &mut Vec<u8>) {
    write_u64(receipt.token_hash, into);
    write_u64(receipt.hlc.0, into);
    write_u64(receipt.first_attempt, into);
    write_u64(receipt.result.cast_unsigned(), into);
    into.push(u8::from(receipt.is_retry));
}

fn read_receipt(reader: &mut Reader<'_>) -> Option<Receipt> {
    Some(Receipt {
        token_hash: reader.u64()?,
        hlc: Hlc(reader.u64()?),
        first_attempt: reader.u64()?,
        result: reader.u64()?.cast_signed(),
        is_retry: reader.u8()? != 0,
    })
}

fn write_vector(vector: &VersionVector, into: &mut Vec<u8>) {
    write_list(vector.entries().iter().copied(), into, Dot::write);
}

fn write_u64(number: u64, into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
}

pub(super) fn write_bytes(bytes: impl AsRef<[u8]>, into: &mut Vec<u8>) {
    let bytes = bytes.as_ref();
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // a frame is below 4 GiB
    into.extend_from_slice(bytes);
}

#[inline]
pub(super) fn read_bytes<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = reader.u32()?;
    reader.take(len as usize)
}

pub(super) fn write_list<T>(
    items: impl ExactSizeIterator<Item = T>,
    into: &mut Vec<u8>,
    write_item: impl Fn(T, &mut Vec<u8>),
) {
    into.extend_from_slice(&(items.len() as u32).to_le_bytes()); // a frame is below 4 GiB
    items.for_each(|item| write_item(item, into));
}

/// [`read_list`] with room for the items of a busy counter.
fn read_map<'a, K: Ord, V>(
    reader: &mut Reader<'a>,
    read_item: impl Fn(&mut Reader<'a>) -> Option<(K, V)>,
) -> Option<BTreeMap<K, V>> {
    let count = reader.u32()? as usize;
    let mut items = Vec::with_capacity(count.min(4 * MAX_RECEIPTS));
    for _ in 0..count {
        items.push(read_item(reader)?);
    }
    Some(items.into_iter().collect())
}

/// Allocates per item that it has read, so a forged count reserves no memory.
pub(super) fn read_list<'a, T, List: FromIterator<T>>(
    reader: &mut Reader<'a>,
    read_item: impl Fn(&mut Reader<'a>) -> Option<T>,
) -> Option<List> {
    (0..reader.u32()?).map(|_| read_item(reader)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_types::consolidation::{Consolidation, Phase};
    use crate::data_types::conversion::Origin;
    use crate::data_types::joined::JoinedIncrement;
    use crate::data_types::lifetime::Lifetime;
    use crate::data_types::shares::{Deduction, Shares};
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn notes_have_fixed_bytes() {
        let dot = |counter| Dot::new(Actor(1), counter);
        let vector = |counter| VersionVector::from_iter([dot(counter)]);
        let deduction = Deduction { since: 8, sum: -9, hlc: Hlc(10) };
        let state = TypedState {
            seen: [crate::causality::retired::to_settled_mark(dot(13))].into_iter().collect(),
            lifetime: Lifetime { born: 2, written: 3, expired: vector(4), ended_by: Hlc(5) },
            shares: Shares {
                borders: [dot(6)].into(),
                deductions: [(EntryKey { path: b"path", dot: dot(7) }, deduction)].into(),
                ..Shares::default()
            },
            consolidation: Some(Consolidation {
                round: 11,
                phase: Phase::Combined,
                anchor: dot(12),
                step: dot(13),
                sealed: vector(14),
                combined_at: Some(dot(15)),
            }),
            ..TypedState::default()
        };
        let bytes = pin_bytes("typed.notes", &encode_state(&state));
        assert_eq!(decode_state(&bytes), Ok(state));
    }

    #[test]
    fn confirmation_has_fixed_bytes() {
        let mut state = TypedState::default();
        let key = EntryKey { path: b"path", dot: Dot::new(Actor(1), 2) };
        state.shares.confirmations.insert(key, 3);
        let bytes = pin_bytes("typed.notes.confirmation", &encode_state(&state));
        assert_eq!(decode_state(&bytes), Ok(state));
    }

    #[test]
    fn joined_increment_has_fixed_bytes() {
        let origin = Some(Origin { hlc: Hlc(1), hash: 2, sibling: None });
        let increment = JoinedIncrement { hash: 5, hlc: Hlc(6), amount: -7 };
        let joined = [(Dot::new(Actor(3), 4), increment)].into();
        let state = TypedState { origin, joined, ..TypedState::default() };
        let bytes = pin_bytes("typed.notes.joined", &encode_state(&state));
        assert_eq!(decode_state(&bytes), Ok(state));
    }

    #[test]
    fn typed_state_has_fixed_bytes() {
        let dot = |counter| Dot::new(Actor(1), counter);
        let contents = [
            Content::Member,
            Content::Register { time: 2, value: b"value" },
            Content::Increment(-3),
            Content::Canceled,
            Content::Share { since: 4, canceled: 5, sum: -6 },
        ];
        let keys = (1..).map(|counter| EntryKey { path: b"path", dot: dot(counter) });
        let removal = Removal {
            hlc: Hlc(7),
            seen: [dot(8)].into_iter().collect(),
            prefixes: vec![b"prefix"],
        };
        let receipt =
            Receipt { token_hash: 9, hlc: Hlc(10), first_attempt: 11, result: -12, is_retry: true };
        let state = TypedState {
            seen: [dot(20)].into_iter().collect(),
            entries: keys.zip(contents).collect(),
            removals: [(dot(13), removal)].into(),
            receipts: Receipts {
                by_dot: [(dot(14), receipt)].into(),
                evicted_until: 15,
                retries_evicted_until: 16,
            },
            expiry: Some(ChosenExpiry { chosen_at: Hlc(17), expiry: Expiry(18) }),
            ..TypedState::default()
        };
        let bytes = pin_bytes("typed.state", &encode_state(&state));
        assert_eq!(decode_state(&bytes), Ok(state));
    }
}
