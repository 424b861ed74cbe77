//! Counts the stored hints in the background. A counter beside the writes would be wrong: hints for
//! one key replace each other, expire, and survive restarts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Result, ScanRange};
use coronet_ring::NodeId;

use super::ShardInner;
use super::hints::{HINTS, HintLocation};
use crate::node::NodeEnv;
use crate::node::monitor::HintBacklog;

/// A count is followed by a pause 50 times as long, so counting takes at most 2 % of a core.
const PAUSE_FACTOR: u32 = 50;

#[derive(Default)]
pub(super) struct HintCounts {
    backlogs: RefCell<BTreeMap<NodeId, HintBacklog>>,
    next_count: Cell<Nanos>,
}

impl HintCounts {
    pub(super) fn backlogs(&self) -> BTreeMap<NodeId, HintBacklog> {
        self.backlogs.borrow().clone()
    }

    fn update(&self, counts: BTreeMap<NodeId, u64>, now: Nanos) {
        let mut backlogs = self.backlogs.borrow_mut();
        backlogs.retain(|target, _| counts.contains_key(target));
        for (target, hints) in counts {
            backlogs.entry(target).or_insert(HintBacklog { hints, since: now }).hints = hints;
        }
    }
}

impl<E: NodeEnv> ShardInner<E> {
    /// Starts a count if one is due. Called once per second.
    pub(super) fn refresh_hint_counts(self: &Rc<Self>) {
        let started = self.env.now();
        if !self.config.monitor.counts_hints || started < self.hint_counts.next_count.get() {
            return;
        }
        if self.hints.is_empty() {
            return self.hint_counts.update(BTreeMap::new(), started);
        }
        self.hint_counts.next_count.set(Nanos(u64::MAX));
        let shard = Rc::clone(self);
        self.env.spawn(TaskClass::Background, async move {
            // The replay of the hints reports errors.
            if let Ok(counts) = shard.count_hints().await {
                shard.hint_counts.update(counts, started);
            }
            let now = shard.env.now();
            shard.hint_counts.next_count.set(now.after(now.since(started) * PAUSE_FACTOR));
        });
    }

    async fn count_hints(&self) -> Result<BTreeMap<NodeId, u64>> {
        let mut counts = BTreeMap::new();
        let all = ScanRange { start: Vec::new(), end: None };
        let mut scan = self.engine.keyspace(HINTS)?.scan(all).await?;
        while let Some((key, _)) = scan.next().await? {
            if let Some((location, _)) = HintLocation::parse(&key) {
                *counts.entry(location.target).or_default() += 1;
            }
            self.env.coop().await;
        }
        Ok(counts)
    }
}
