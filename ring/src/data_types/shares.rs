//! Folds the increments of an actor into a share, and deducts from it what others have removed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::state::{Content, Entry, EntryKey, TypedState, sum_amounts};
use crate::causality::superseded::TOKEN_AGE_MICROS;
use crate::{Dot, Hlc};

/// A replica that is cut off needs one deduction, because no more of its increments arrive.
const MAX_DEDUCTIONS_PER_SHARE: usize = 8;
const MAX_DEDUCTION_BYTES: usize = 64 << 10;
/// Encoded size of a deduction without its path.
const DEDUCTION_OVERHEAD_BYTES: usize = 86;

/// What a removal has taken of one actor's increments, from `since` up to the dot of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deduction {
    pub since: u64,
    pub sum: i128,
    pub hlc: Hlc,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Shares<'a> {
    /// No share has increments both up to one of these dots and after it. Every state with
    /// increments on both sides has the border.
    pub borders: BTreeSet<Dot>,
    pub deductions: BTreeMap<EntryKey<'a>, Deduction>,
}

impl<'a> Shares<'a> {
    pub fn merge(&mut self, other: Shares<'a>) {
        self.borders.extend(other.borders);
        other.deductions.into_iter().for_each(|(key, new)| self.insert_deduction(key, new));
    }

    fn insert_deduction(&mut self, key: EntryKey<'a>, new: Deduction) {
        self.deductions.entry(key).and_modify(|old| *old = new.min(*old)).or_insert(new);
    }

    /// `a` precedes `b`.
    fn can_fold(&self, a: &EntryKey<'_>, b: &EntryKey<'_>) -> bool {
        a.path == b.path
            && a.dot.actor == b.dot.actor
            && self.borders.range(a.dot..b.dot).next().is_none()
    }

    /// `removed`: entries of counters, sorted.
    pub fn record_removal(&mut self, removed: &[Entry<'a>], hlc: Hlc) {
        let runs: Vec<_> = removed.chunk_by(|(a, _), (b, _)| self.can_fold(a, b)).collect();
        for run in runs {
            if let Content::Share { since, sum, .. } = fold_increments(run) {
                self.insert_deduction(run[run.len() - 1].0, Deduction { since, sum, hlc });
            }
        }
    }

    /// The first counter of a share that no removal has seen, and the sum of its increments before.
    fn find_removed_part(&self, share: EntryKey<'a>, since: u64) -> Option<(u64, i128)> {
        let first = EntryKey { dot: Dot { counter: 0, ..share.dot }, ..share };
        // Removals overlap or follow each other. For the counter after each: where their chain
        // begins, and the sum from there.
        let mut ends = BTreeMap::<u64, (u64, i128)>::new();
        let locate = |ends: &BTreeMap<u64, (u64, i128)>, since: u64| {
            ends.range(..=since).next_back().map_or((since, 0), |(_, position)| *position)
        };
        for (key, deduction) in self.deductions.range(first..share) {
            let (origin, before) = locate(&ends, deduction.since);
            ends.insert(key.dot.counter + 1, (origin, before.saturating_add(deduction.sum)));
        }
        let (origin, before) = locate(&ends, since);
        let (end, (_, sum)) = ends.iter().rfind(|(end, at)| **end > since && at.0 == origin)?;
        Some((*end, sum.saturating_sub(before)))
    }

    /// `stable_point`: microseconds since the Unix epoch.
    pub fn evict_deductions(&mut self, stable_point: u64) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.deductions));
        all.sort_by_key(|(_, deduction)| Reverse(deduction.hlc));
        let mut ranks = BTreeMap::new();
        let mut room = MAX_DEDUCTION_BYTES;
        for (key, deduction) in all {
            let rank = ranks.entry((key.path, key.dot.actor)).or_insert(0);
            *rank += 1;
            let bytes = DEDUCTION_OVERHEAD_BYTES + key.path.len();
            let is_stable = deduction.hlc.micros().saturating_add(TOKEN_AGE_MICROS) < stable_point;
            if *rank <= MAX_DEDUCTIONS_PER_SHARE && bytes <= room && !is_stable {
                room -= bytes;
                self.deductions.insert(key, deduction);
            }
        }
    }
}

impl TypedState<'_> {
    /// Corrects the shares that a replica has folded before it received a removal.
    pub fn apply_deductions(&mut self) {
        for (key, content) in &mut self.entries {
            if let Content::Share { since, sum, .. } = content
                && let Some((end, removed)) = self.shares.find_removed_part(*key, *since)
            {
                *since = end;
                *sum = sum.saturating_sub(removed);
            }
        }
    }

    /// Folds the increments that have no receipt.
    pub fn fold_shares(&mut self) {
        let counters: Vec<_> =
            self.list_entries(&[]).filter(|(_, content)| content.is_counter()).collect();
        self.shares.borders.retain(|border| {
            counters.iter().any(|(key, _)| key.dot.actor == border.actor && key.dot <= *border)
        });
        for run in counters.chunk_by(|(a, _), (b, _)| self.shares.can_fold(a, b)) {
            let last = run.iter().rposition(|(key, _)| !self.has_receipt(key.dot));
            let Some(last) = last else { continue };
            for (key, _) in &run[..last] {
                self.entries.remove(key);
            }
            self.entries.insert(run[last].0, fold_increments(&run[..=last]));
        }
    }
}

/// The content that replaces the oldest entries of one actor in one counter.
fn fold_increments<'a>(run: &[Entry<'a>]) -> Content<'a> {
    let mut earliest = None;
    let mut left_out = 0_u32;
    for (key, content) in run {
        match *content {
            Content::Share { since, canceled, .. } => {
                earliest.get_or_insert(since);
                left_out = left_out.saturating_add(canceled);
            }
            Content::Canceled => left_out = left_out.saturating_add(1),
            _ => earliest = earliest.or(Some(key.dot.counter)),
        }
    }
    let Some(since) = earliest else { return Content::Canceled };
    Content::Share { since, canceled: left_out, sum: sum_amounts(run.iter().copied()) }
}
