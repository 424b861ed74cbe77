//! Finds the keys behind differing sums without a listing.
//!
//! Each replica's [`log`](super::log) gives the earlier sums of a leaf. The first sum that both
//! have had *explains* the difference: only the keys written since can differ, and of them only
//! those whose entries do not cancel out.
//!
//! The sums prove an explanation, so a log may have gaps: it then explains less. No clock takes part.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};

use crate::leaves::{LEAVES, LeafSet, LeafSums, subtract_sums};
use crate::rpc::Reply;
use crate::rpc::repair_log::{LogEntry, LogPosition};
use crate::rpc::sums::{LogPage, MAX_PAGE_CHUNKS, SumsRequest, SumsSnapshot};

/// With 4 MiB of entries in memory, half of the leaves wait for a later pass over the logs.
const MAX_HELD_BYTES: usize = 4 << 20;
/// Memory of an entry beside its key.
const ENTRY_OVERHEAD: usize = 64;

/// The past of one leaf on one replica.
struct History {
    /// Keys and deltas, the newest first.
    entries: Vec<(Box<[u8]>, u64)>,
    /// The sum before all `entries`.
    oldest: u64,
    /// Each sum that the leaf has had, with the number of entries since.
    depths: BTreeMap<u64, usize>,
    bytes: usize,
}

impl History {
    fn new(sum: u64) -> Self {
        History { entries: Vec::new(), oldest: sum, depths: BTreeMap::from([(sum, 0)]), bytes: 0 }
    }

    /// Returns the sum before the entry.
    fn undo(&mut self, entry: &LogEntry<'_>) -> u64 {
        self.entries.push((entry.key.into(), entry.delta));
        self.bytes += entry.key.len() + ENTRY_OVERHEAD;
        self.oldest = self.oldest.wrapping_sub(entry.delta);
        self.depths.entry(self.oldest).or_insert(self.entries.len());
        self.oldest
    }

    fn into_entries_since(self, sum: u64) -> impl Iterator<Item = (Box<[u8]>, u64)> {
        self.entries.into_iter().take(self.depths[&sum])
    }
}

/// One walk back through both logs. Arrays have the local replica first.
#[derive(Default)]
struct Pass {
    leaves: BTreeMap<u8, [History; 2]>,
    positions: [Option<LogPosition>; 2],
    pages: [u32; 2],
    has_explained: bool,
}

pub(super) struct Rewind {
    is_transfer: bool,
    /// Leaves that the local replica would have to fetch whole stay unexplained.
    lists_new_leaves: bool,
    snapshots: Vec<SumsSnapshot>,
    /// Neither equal nor explained so far.
    unexplained: LeafSet,
    /// The unexplained leaves that wait for a pass.
    deferred: LeafSet,
    pass: Pass,
    /// The replica whose response is pending.
    pending: Option<usize>,
    found: Vec<Vec<u8>>,
}

impl Rewind {
    pub(super) fn new(leaves: LeafSet, is_transfer: bool) -> Self {
        Rewind {
            is_transfer,
            lists_new_leaves: false,
            snapshots: Vec::new(),
            unexplained: leaves,
            deferred: leaves,
            pass: Pass::default(),
            pending: None,
            found: Vec::new(),
        }
    }

    /// For a replica that may be empty: a listing brings the objects of a leaf in bulk.
    pub(super) fn for_first_source(leaves: LeafSet) -> Self {
        Rewind { lists_new_leaves: true, ..Rewind::new(leaves, true) }
    }

    pub(super) fn is_done(&self) -> bool {
        self.deferred.is_empty() && self.pass.leaves.is_empty() && self.found.is_empty()
    }

    pub(super) fn unexplained(&self) -> LeafSet {
        self.unexplained
    }

    /// The local minus the remote sums of the explained leaves.
    pub(super) fn explained_differences(&self) -> Box<LeafSums> {
        let [ours, theirs] = &self.snapshots[..] else { return Box::new([0; LEAVES]) };
        let mut differences = subtract_sums(&ours.sums, &theirs.sums);
        LeafSet::ALL.without(self.unexplained).retain(&mut differences);
        differences
    }

    /// A key that may differ.
    pub(super) fn pop_key(&mut self) -> Option<Vec<u8>> {
        self.found.pop()
    }

    /// The request and its replica. None follows until all found keys are taken.
    pub(super) fn next_request(&mut self) -> Option<(usize, SumsRequest)> {
        if self.pending.is_some() || !self.found.is_empty() || self.is_done() {
            return None;
        }
        let (at, request) = if self.snapshots.len() < 2 {
            let leaves = self.unexplained;
            (self.snapshots.len(), SumsRequest::Snapshot { leaves, is_transfer: self.is_transfer })
        } else {
            let Pass { leaves, positions, pages, .. } = &self.pass;
            let at = (0..2).filter(|at| positions[*at].is_some()).min_by_key(|at| pages[*at])?;
            let chunks = 2_u8.saturating_pow(pages[at] / 2).min(MAX_PAGE_CHUNKS);
            let leaves = leaves.keys().copied().collect();
            (at, SumsRequest::ReadLog { leaves, before: positions[at]?, chunks })
        };
        self.pending = Some(at);
        Some((at, request))
    }

    /// After a refusal the remaining leaves stay unexplained.
    pub(super) fn on_reply(&mut self, reply: Reply) {
        let Some(at) = self.pending.take() else { return };
        match reply {
            Reply::Snapshot(snapshot) => self.on_snapshot(snapshot),
            Reply::LogPage(page) => self.on_page(at, &page),
            _ => self.give_up(),
        }
    }

    fn give_up(&mut self) {
        self.deferred = LeafSet::default();
        self.pass = Pass::default();
    }

    fn on_snapshot(&mut self, snapshot: SumsSnapshot) {
        self.snapshots.push(snapshot);
        let [ours, theirs] = &self.snapshots[..] else { return };
        let mut differences = subtract_sums(&ours.sums, &theirs.sums);
        self.unexplained.retain(&mut differences);
        self.unexplained = LeafSet::find_differing(&differences);
        if self.lists_new_leaves {
            LeafSet::find_differing(&ours.sums).retain(&mut differences);
        }
        self.deferred = LeafSet::find_differing(&differences);
        self.start_pass();
    }

    fn start_pass(&mut self) {
        let snapshots = [&self.snapshots[0], &self.snapshots[1]];
        let start = |leaf| (leaf, snapshots.map(|it| History::new(it.sums[usize::from(leaf)])));
        self.pass = Pass {
            leaves: std::mem::take(&mut self.deferred).iter().map(start).collect(),
            positions: snapshots.map(|it| Some(it.head)),
            ..Pass::default()
        };
    }

    fn on_page(&mut self, at: usize, page: &LogPage) {
        self.pass.pages[at] += 1;
        self.pass.positions[at] = page.next.filter(|next| Some(*next) < self.pass.positions[at]);
        for entry in LogEntry::read_all(&page.entries) {
            let Some(histories) = self.pass.leaves.get_mut(&entry.leaf) else { continue };
            let sum = histories[at].undo(&entry);
            let is_new = sum == 0 && self.lists_new_leaves;
            if histories[1 - at].depths.contains_key(&sum) && !is_new {
                self.explain_leaf(entry.leaf, sum);
            }
        }
        self.limit_memory();
        if self.pass.leaves.is_empty() || self.pass.positions == [None; 2] {
            // Each further pass would read the whole logs in vain, too.
            if self.pass.has_explained { self.start_pass() } else { self.give_up() }
        }
    }

    fn explain_leaf(&mut self, leaf: u8, common_sum: u64) {
        let Some([ours, theirs]) = self.pass.leaves.remove(&leaf) else { return };
        let theirs = theirs.into_entries_since(common_sum);
        let theirs = theirs.filter(|_| !seeded(Bug::RewindOneWay));
        let negated = theirs.map(|(key, delta)| (key, delta.wrapping_neg()));
        let mut balances = BTreeMap::<_, u64>::new();
        for (key, delta) in ours.into_entries_since(common_sum).chain(negated) {
            let balance = balances.entry(key).or_default();
            *balance = balance.wrapping_add(delta);
        }
        balances.retain(|key, balance| *balance != 0 && !key.is_empty());
        self.found.extend(balances.into_keys().map(Vec::from));
        self.unexplained = self.unexplained.without(LeafSet::from_iter([leaf]));
        self.pass.has_explained = true;
    }

    fn limit_memory(&mut self) {
        let leaves = &mut self.pass.leaves;
        let count_bytes = |histories: &[History; 2]| histories[0].bytes + histories[1].bytes;
        // The leaf of a hot key is listed, so that it does not crowd out the others.
        leaves.retain(|_, histories| count_bytes(histories) <= MAX_HELD_BYTES / 2);
        if leaves.values().map(count_bytes).sum::<usize>() > MAX_HELD_BYTES
            && let Some(&middle) = leaves.keys().nth(leaves.len() / 2)
        {
            self.deferred = self.deferred | leaves.split_off(&middle).into_keys().collect();
        }
    }
}

#[cfg(test)]
mod tests;
