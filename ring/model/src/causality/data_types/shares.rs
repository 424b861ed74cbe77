//! Folds the increments of an actor into a share, and deducts from it what others have removed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::mutation::MAX_TYPED_BYTES;
use super::state::{Content, Entry, EntryKey, TypedState, sum_amounts};
use crate::causality::superseded::TOKEN_AGE_MICROS;
use crate::{Dot, Hlc};

/// A share gets confirmations, and sheds obsolete deductions, only beyond this number.
const MIN_DEDUCTIONS_PER_SHARE: usize = 8;
/// Beyond this size only the deductions stay that a merge may need.
const SPARE_DEDUCTION_BYTES: usize = 64 << 10;
/// Beyond this size increments are refused. The removal of a full map of counters takes half of it.
pub(super) const MAX_DEDUCTION_BYTES: usize = 4 * MAX_TYPED_BYTES;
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
    /// For some deductions, the counter of a write by which their actor had them. Every state with
    /// that write lacks the deducted increments.
    pub confirmations: BTreeMap<EntryKey<'a>, u64>,
}

impl<'a> Shares<'a> {
    pub fn merge(&mut self, other: Shares<'a>) {
        self.borders.extend(other.borders);
        other.deductions.into_iter().for_each(|(key, new)| self.insert_deduction(key, new));
        other.confirmations.into_iter().for_each(|(key, new)| self.confirm_deduction(key, new));
    }

    fn confirm_deduction(&mut self, key: EntryKey<'a>, counter: u64) {
        self.confirmations.entry(key).and_modify(|old| *old = counter.min(*old)).or_insert(counter);
    }

    pub fn insert_deduction(&mut self, key: EntryKey<'a>, new: Deduction) {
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

    pub fn measure_deductions(&self) -> usize {
        self.deductions.keys().map(measure_deduction).sum()
    }

    /// How many of the first deductions of one share no merge needs: all increments that their
    /// actor has issued without them are removed, and no later deduction overlaps them.
    fn count_obsolete(&self, run: &[(EntryKey<'a>, Deduction)], retained: usize) -> usize {
        let removed_until = run[run.len() - 1].0.dot.counter;
        let mut is_confirmed = false;
        let mut later_since = u64::MAX;
        for (at, (key, deduction)) in run.iter().enumerate().rev() {
            is_confirmed |= self.confirmations.get(key).is_some_and(|by| *by <= removed_until);
            let is_surplus = run.len() - at > retained;
            if is_surplus && is_confirmed && key.dot.counter < later_since {
                return at + 1;
            }
            later_since = later_since.min(deduction.since);
        }
        0
    }
}

impl TypedState<'_> {
    /// `write`: the dot of the new state. `stable_point`: microseconds since the Unix epoch.
    pub fn evict_deductions(&mut self, write: Dot, stable_point: u64, has_peers: bool) {
        if self.shares.deductions.is_empty() {
            return;
        }
        if has_peers {
            self.decode_omitted_shares();
        }
        let is_crowded = self.shares.measure_deductions() > SPARE_DEDUCTION_BYTES;
        let retained = if is_crowded { 1 } else { MIN_DEDUCTIONS_PER_SHARE };
        let mut all = Vec::from_iter(std::mem::take(&mut self.shares.deductions));
        all.retain(|(_, it)| it.hlc.micros().saturating_add(TOKEN_AGE_MICROS) >= stable_point);
        let mut ranked = Vec::with_capacity(all.len());
        for run in all.chunk_by(|(a, _), (b, _)| a.path == b.path && a.dot.actor == b.dot.actor) {
            let last = run[run.len() - 1].0;
            let is_own = last.dot.actor == write.actor;
            if is_own && run.len() > retained {
                self.shares.confirm_deduction(last, write.counter);
            }
            // No copy can have a share of these increments: their actor is collected, or is the
            // issuing one and has no increment left.
            let is_spare = !has_peers
                || self.seen.get(last.dot.actor) == 0
                || (is_own
                    && self.list_entries(last.path).all(|(key, _)| key.dot.actor != write.actor));
            let needed = &run[self.shares.count_obsolete(run, retained)..];
            ranked.extend(needed.iter().map(|(key, deduction)| (is_spare, *key, *deduction)));
        }
        ranked.sort_by_key(|(is_spare, _, deduction)| (*is_spare, Reverse(deduction.hlc)));
        let mut bytes = 0;
        for (is_spare, key, deduction) in ranked {
            bytes += measure_deduction(&key);
            if !is_spare || bytes <= SPARE_DEDUCTION_BYTES {
                self.shares.deductions.insert(key, deduction);
            }
        }
        self.shares.confirmations.retain(|key, _| self.shares.deductions.contains_key(key));
    }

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
        if !self.shares.borders.is_empty() {
            self.decode_omitted_shares();
        }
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

fn measure_deduction(key: &EntryKey<'_>) -> usize {
    DEDUCTION_OVERHEAD_BYTES + key.path.len()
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
