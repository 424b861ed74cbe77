//! Counts the residue of some leaves while they are listed, page by page and beside writes.
//!
//! The residue is the sums at the start, plus each write that a later page shows, minus all
//! listed objects.

use std::collections::VecDeque;

use coronet_probe::{Bug, seeded};

use crate::leaves::{Contribution, LEAVES, LeafSet, LeafSums};

/// A tally fails if more than 4,096 writes wait for their commit or for the end of a page.
const MAX_RECENT_WRITES: usize = 4096;

/// Both sums of each leaf.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SumPairs {
    pub lasting: Box<LeafSums>,
    pub full: Box<LeafSums>,
}

impl Default for SumPairs {
    fn default() -> Self {
        SumPairs { lasting: Box::new([0; LEAVES]), full: Box::new([0; LEAVES]) }
    }
}

impl SumPairs {
    pub fn add(&mut self, leaf: u8, delta: Contribution) {
        let at = usize::from(leaf);
        self.lasting[at] = self.lasting[at].wrapping_add(delta.lasting);
        self.full[at] = self.full[at].wrapping_add(delta.full);
    }

    pub fn get(&self, leaf: u8) -> Contribution {
        Contribution {
            lasting: self.lasting[usize::from(leaf)],
            full: self.full[usize::from(leaf)],
        }
    }
}

/// What a write adds to the sums.
#[derive(Debug, Clone, Copy)]
pub struct SumChange<'a> {
    pub key: &'a [u8],
    pub leaf: u8,
    pub delta: Contribution,
}

struct RecentWrite {
    sequence: u64,
    key: Vec<u8>,
    leaf: u8,
    delta: Contribution,
}

#[derive(PartialEq, Eq)]
enum Phase {
    Waiting,
    /// A page is being read, and shows the writes up to this sequence number.
    Reading(u64),
    Complete,
}

pub struct Tally {
    leaves: LeafSet,
    residue: SumPairs,
    /// The last key that the pages have covered.
    position: Option<Vec<u8>>,
    phase: Phase,
    /// Writes that are counted, although the next page may not show them.
    recent: VecDeque<RecentWrite>,
}

impl Tally {
    /// The first page must show all writes that `sums` include.
    pub fn new(leaves: LeafSet, mut sums: SumPairs) -> Self {
        leaves.retain(&mut sums.lasting);
        leaves.retain(&mut sums.full);
        Tally { leaves, residue: sums, position: None, phase: Phase::Waiting, recent: [].into() }
    }

    pub fn leaves(&self) -> LeafSet {
        self.leaves
    }

    /// `None` before the last page. The lasting part is 0 unless data was lost.
    pub fn residue(&self) -> Option<&SumPairs> {
        (self.phase == Phase::Complete).then_some(&self.residue)
    }

    /// Whether a later page covers the key.
    pub fn is_ahead(&self, change: &SumChange<'_>) -> bool {
        self.phase != Phase::Complete
            && self.leaves.contains(change.leaf)
            && Some(change.key) > self.position.as_deref()
    }

    /// `visible`: the sequence number up to which a page would show writes. Returns false if the
    /// tally has failed.
    pub fn record_write(&mut self, change: &SumChange<'_>, sequence: u64, visible: u64) -> bool {
        if !self.is_ahead(change) || seeded(Bug::TallyIgnoresWrites) {
            return true;
        }
        let shown = if let Phase::Reading(shown) = self.phase { shown } else { visible };
        while self.recent.pop_front_if(|write| write.sequence <= shown).is_some() {}
        let SumChange { key, leaf, delta } = *change;
        self.residue.add(leaf, delta);
        self.recent.push_back(RecentWrite { sequence, key: key.to_vec(), leaf, delta });
        self.recent.len() <= MAX_RECENT_WRITES
    }

    /// A sum has changed without a write.
    pub fn record_adjustment(&mut self, leaf: u8, delta: Contribution) {
        if self.leaves.contains(leaf) {
            self.residue.add(leaf, delta);
        }
    }

    pub fn is_waiting_at(&self, after: Option<&[u8]>) -> bool {
        self.phase == Phase::Waiting && self.position.as_deref() == after
    }

    pub fn begin_page(&mut self, visible: u64) {
        self.phase = Phase::Reading(visible);
    }

    /// `end`: the last key that the page covers; `None` for the last page.
    pub fn end_page(&mut self, listed: &SumPairs, end: Option<&[u8]>) {
        let Phase::Reading(shown) = self.phase else { return };
        for leaf in self.leaves.iter() {
            self.residue.add(leaf, Contribution::default() - listed.get(leaf));
        }
        self.recent.retain(|write| {
            let is_covered = end.is_none_or(|end| *write.key <= *end);
            if is_covered && write.sequence > shown {
                self.residue.add(write.leaf, Contribution::default() - write.delta);
            }
            !is_covered
        });
        self.position = end.map(<[u8]>::to_vec);
        self.phase = if end.is_some() { Phase::Waiting } else { Phase::Complete };
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Four pages of two keys. Before and during each, some keys are written and committed.
        #[test]
        fn writes_beside_the_pages_leave_the_residue_exact(
            periods in vec(vec((0..8_u8, any::<u64>(), any::<bool>()), 0..6), 8),
        ) {
            let mut residue = SumPairs::default();
            residue.add(0, Contribution { lasting: 0, full: 77 });
            let mut tally = Tally::new(LeafSet::ALL, residue.clone());
            let mut writes = Vec::<(u8, Contribution)>::new();
            let (mut visible, mut shown) = (0, 0);
            for (period, steps) in (0..).zip(periods) {
                for (key, full, commits) in steps {
                    let delta = Contribution { lasting: full / 2, full };
                    writes.push((key, delta));
                    let change = SumChange { key: &[key], leaf: 0, delta };
                    prop_assert!(tally.record_write(&change, writes.len() as u64, visible));
                    visible = if commits { writes.len() as u64 } else { visible };
                }
                if period % 2 == 0 {
                    shown = visible as usize;
                    tally.begin_page(visible);
                    continue;
                }
                let mut listed = SumPairs::default();
                let in_page = writes[..shown].iter().filter(|(key, _)| key / 2 == period / 2);
                in_page.for_each(|(_, delta)| listed.add(0, *delta));
                tally.end_page(&listed, (period < 7).then_some(&[period]));
            }
            prop_assert_eq!(tally.residue(), Some(&residue));
        }
    }
}
