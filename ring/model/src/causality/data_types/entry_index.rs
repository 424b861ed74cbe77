//! Finds the entries of an encoded state by their paths, without decoding the others.

use std::ops::Range;

use super::codec::{read_bytes, read_entry, skip_entry, walk_state};
use super::state::{Entry, TypedState, measure_entry};
use super::value::DataType;
use crate::bytes::Reader;

/// An index has the offset of one entry in 16, and so under 1 % of the size of its state.
const ENTRIES_PER_OFFSET: u32 = 16;

/// All positions are offsets in the state.
#[derive(Debug)]
pub(super) struct EntryIndex {
    /// The number of entries precedes these bytes.
    pub entries: Range<usize>,
    pub count: u32,
    /// Their [`TypedState::measure_entries`].
    pub size: usize,
    offsets: Box<[u32]>,
    /// The types with which the first and the last path begin; `None` without entries.
    types: Option<[u8; 2]>,
}

impl EntryIndex {
    /// Passes each entry of a counter to `visit`. Also returns the state without its entries.
    pub fn build<'a>(
        state: &'a [u8],
        visit: &mut dyn FnMut(Entry<'a>),
    ) -> Option<(Self, TypedState<'a>)> {
        let (mut offsets, mut count, mut last, mut size) = (Vec::new(), 0, 0, 0);
        let (rest, entries) = walk_state(state, |all, mut offset| {
            count = all;
            for first in (0..all).step_by(ENTRIES_PER_OFFSET as usize) {
                offsets.push(offset as u32); // a value is below 4 GiB
                let run = walk_run(state, offset, ENTRIES_PER_OFFSET.min(all - first), visit)?;
                (last, offset, size) = (run.last, run.end, size + run.size);
            }
            Some(offset)
        })?;
        let read_type = |offset| read_path(state, offset)?.first().copied();
        let types = match count {
            0 => None,
            _ => Some([read_type(entries.start)?, read_type(last)?]),
        };
        Some((EntryIndex { entries, count, size, offsets: offsets.into(), types }, rest))
    }

    pub fn measure_offsets(&self) -> usize {
        size_of_val(&*self.offsets)
    }

    /// Also true without entries.
    pub fn has_only(&self, data_type: DataType) -> bool {
        self.types.is_none_or(|types| types == [data_type as u8; 2])
    }

    /// The bytes and the number of the entries with the prefix. Without any, where they would be.
    pub fn find_entries(&self, state: &[u8], prefix: &[u8]) -> Option<(Range<usize>, u32)> {
        let is_smaller = |offset: &u32| read_path(state, *offset as usize) < Some(prefix);
        let smaller = &self.offsets[..self.offsets.partition_point(is_smaller)];
        let first = smaller.last().map_or(self.entries.start, |offset| *offset as usize);
        let mut reader = Reader::new(state.get(first..self.entries.end)?);
        let (mut found, mut count) = (first..first, 0);
        while !reader.is_empty() {
            let path = read_entry(&mut reader)?.0.path;
            let end = self.entries.end - reader.len();
            if path.starts_with(prefix) {
                (found.end, count) = (end, count + 1);
            } else if path < prefix {
                found = end..end;
            } else {
                break;
            }
        }
        Some((found, count))
    }

    /// The path of the entry with this number.
    pub fn find_path<'a>(&self, state: &'a [u8], number: u32) -> Option<&'a [u8]> {
        let first = *self.offsets.get((number / ENTRIES_PER_OFFSET) as usize)?;
        let mut reader = Reader::new(state.get(first as usize..self.entries.end)?);
        let mut entries = std::iter::from_fn(|| read_entry(&mut reader));
        entries.nth((number % ENTRIES_PER_OFFSET) as usize).map(|(key, _)| key.path)
    }
}

/// Entries in a row.
struct Run {
    last: usize,
    end: usize,
    size: usize,
}

/// Decodes only counters, which takes two thirds of the time of decoding each entry.
#[inline(never)]
fn walk_run<'a>(
    state: &'a [u8],
    start: usize,
    count: u32,
    visit: &mut dyn FnMut(Entry<'a>),
) -> Option<Run> {
    let mut run = Run { last: start, end: start, size: 0 };
    for _ in 0..count {
        let (end, size) =
            skip_entry(state, run.end).or_else(|| visit_counter(state, run.end, visit))?;
        run = Run { last: run.end, end, size: run.size + size };
    }
    Some(run)
}

#[inline(never)]
fn visit_counter<'a>(
    state: &'a [u8],
    offset: usize,
    visit: &mut dyn FnMut(Entry<'a>),
) -> Option<(usize, usize)> {
    let mut reader = Reader::new(state.get(offset..)?);
    let (key, content) = read_entry(&mut reader)?;
    visit((key, content));
    Some((state.len() - reader.len(), measure_entry(&key, &content)))
}

fn read_path(state: &[u8], offset: usize) -> Option<&[u8]> {
    read_bytes(&mut Reader::new(state.get(offset..)?))
}
