//! Counts the stored hints in the background. A counter that each write increments would be wrong:
//! hints for one key replace each other, expire, and survive restarts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Result, ScanOptions};
use coronet_ring::NodeId;

use super::ShardInner;
use super::hint_format::{HintLocation, HintValue};
use super::hints::HINTS;
use crate::node::NodeEnv;
use crate::node::monitor::HintBacklog;

/// A count is followed by a pause 50 times as long, so counting takes at most 2 % of a core.
const PAUSE_FACTOR: u32 = 50;

/// The hints for one target.
#[derive(Clone, Copy)]
struct HintCount {
    hints: u64,
    bytes: u64,
    /// Time of the oldest hint, in seconds since the Unix epoch.
    since: u32,
}

impl HintCount {
    fn to_backlog(self, wall_micros: u64) -> HintBacklog {
        HintBacklog {
            hints: self.hints,
            bytes: self.bytes,
            age_seconds: (wall_micros / 1_000_000).saturating_sub(self.since.into()),
        }
    }
}

#[derive(Default)]
pub(super) struct HintCounts {
    counted: RefCell<BTreeMap<NodeId, HintCount>>,
    /// Size of the hints that were written since the last finished count began.
    added_bytes: RefCell<BTreeMap<NodeId, u64>>,
    next_count: Cell<Nanos>,
    is_counting: Cell<bool>,
}

impl HintCounts {
    pub(super) fn list_backlogs(&self, wall_micros: u64) -> BTreeMap<NodeId, HintBacklog> {
        self.counted
            .borrow()
            .iter()
            .map(|(target, count)| (*target, count.to_backlog(wall_micros)))
            .collect()
    }

    /// Includes the hints that were replaced or delivered since the last count.
    pub(super) fn estimate_bytes(&self, target: NodeId) -> u64 {
        let counted = self.counted.borrow().get(&target).map_or(0, |count| count.bytes);
        counted + self.added_bytes.borrow().get(&target).unwrap_or(&0)
    }

    pub(super) fn record_write(&self, target: NodeId, value: HintValue) {
        *self.added_bytes.borrow_mut().entry(target).or_default() += u64::from(value.bytes);
    }

    fn finish_count(&self, started: Nanos, now: Nanos) {
        self.next_count.set(now.after(now.since(started) * PAUSE_FACTOR));
        self.is_counting.set(false);
    }

    /// `included`: what `added_bytes` was when the count began.
    fn replace_counts(
        &self,
        mut counts: BTreeMap<NodeId, HintCount>,
        included: &BTreeMap<NodeId, u64>,
    ) {
        // A key that is written again must not make the backlog younger.
        for (target, earlier) in self.counted.take() {
            counts.entry(target).and_modify(|count| count.since = count.since.min(earlier.since));
        }
        self.counted.replace(counts);
        self.added_bytes.borrow_mut().retain(|target, bytes| {
            *bytes = bytes.saturating_sub(*included.get(target).unwrap_or(&0));
            *bytes > 0
        });
    }
}

impl<E: NodeEnv> ShardInner<E> {
    /// Starts a count if one is due. Called once per second.
    pub(super) fn refresh_hint_counts(self: &Rc<Self>) {
        let counts = &self.hint_counts;
        if counts.is_counting.get() {
            return;
        }
        let started = self.env.now();
        let included = counts.added_bytes.borrow().clone();
        if self.hints.is_drained() {
            counts.next_count.set(started);
            return counts.replace_counts(BTreeMap::new(), &included);
        }
        if started < counts.next_count.get() {
            return;
        }
        counts.is_counting.set(true);
        let shard = Rc::clone(self);
        self.env.spawn(TaskClass::Background, async move {
            // The replay of the hints reports errors.
            if let Ok(counts) = shard.count_hints().await {
                shard.hint_counts.replace_counts(counts, &included);
            }
            shard.hint_counts.finish_count(started, shard.env.now());
        });
    }

    async fn count_hints(&self) -> Result<BTreeMap<NodeId, HintCount>> {
        let mut counts = BTreeMap::new();
        let mut scan = self.engine.keyspace(HINTS)?.scan(ScanOptions::default()).await?;
        while let Some((key, value)) = scan.next().await? {
            if let Some((location, _)) = HintLocation::parse(&key)
                && let Some(value) = HintValue::decode(&value)
            {
                let none = HintCount { hints: 0, bytes: 0, since: u32::MAX };
                let count = counts.entry(location.target).or_insert(none);
                count.hints += 1;
                count.bytes += u64::from(value.bytes);
                count.since = count.since.min(value.written_at);
            }
            self.env.coop().await;
        }
        Ok(counts)
    }
}
