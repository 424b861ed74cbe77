//! Counts the stored hints in the background. A counter that each write increments would be wrong:
//! hints for one key replace each other, expire, and survive restarts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_lsm::env::{Nanos, TaskClass};
use coronet_lsm::{Engine, Result, ScanOptions};
use coronet_ring::NodeId;

use super::HINTS;
use super::format::{HintLocation, HintValue};
use crate::node::NodeEnv;
use crate::node::monitor::HintBacklog;
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::to_leaf;
use crate::node::shard::store::keyspaces::OpenKeyspace;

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

pub(in crate::node::shard) struct HintCounts<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: Engine<E>,
    counted: RefCell<BTreeMap<NodeId, HintCount>>,
    /// Size of the hints that were written since the last finished count began.
    added_bytes: RefCell<BTreeMap<NodeId, u64>>,
    next_count: Cell<Nanos>,
    is_counting: Cell<bool>,
}

impl<E: NodeEnv> HintCounts<E> {
    pub(in crate::node::shard::store) fn new(context: &Rc<Context<E>>, engine: &Engine<E>) -> Self {
        HintCounts {
            context: Rc::clone(context),
            engine: engine.clone(),
            counted: RefCell::default(),
            added_bytes: RefCell::default(),
            next_count: Cell::default(),
            is_counting: Cell::default(),
        }
    }

    pub fn list_backlogs(&self) -> BTreeMap<NodeId, HintBacklog> {
        let wall_micros = self.engine.wall_micros();
        self.counted
            .borrow()
            .iter()
            .map(|(target, count)| (*target, count.to_backlog(wall_micros)))
            .collect()
    }

    /// Includes the hints that were replaced or delivered since the last count.
    fn estimate_bytes(&self, target: NodeId) -> u64 {
        let counted = self.counted.borrow().get(&target).map_or(0, |count| count.bytes);
        counted + self.added_bytes.borrow().get(&target).unwrap_or(&0)
    }

    pub(in crate::node::shard::store) fn record_write(&self, target: NodeId, value: HintValue) {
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

    /// Starts a count if one is due. Called once per second. `is_drained`: no hints are left.
    pub fn refresh_hint_counts(self: &Rc<Self>, is_drained: bool) {
        if self.is_counting.get() {
            return;
        }
        let started = self.context.env().now();
        let included = self.added_bytes.borrow().clone();
        if is_drained {
            self.next_count.set(started);
            return self.replace_counts(BTreeMap::new(), &included);
        }
        if started < self.next_count.get() {
            return;
        }
        self.is_counting.set(true);
        let counter = Rc::clone(self);
        self.context.env().spawn(TaskClass::Background, async move {
            // The replay of the hints reports errors.
            if let Ok(counts) = counter.count_hints().await {
                counter.replace_counts(counts, &included);
            }
            counter.finish_count(started, counter.context.env().now());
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
            self.context.env().coop().await;
        }
        Ok(counts)
    }

    /// Counts a new hint toward the limit of its target; returns its value.
    pub(in crate::node::shard::store) fn charge_hint(
        &self,
        target: NodeId,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        object: &[u8],
    ) -> HintValue {
        let copy_bytes =
            match self.context.is_write_target(to_leaf(engine_key), keyspace.replication()) {
                true => 0,
                false => engine_key.len() + object.len(),
            };
        let value = HintValue::new(engine_key, copy_bytes, self.engine.wall_micros());
        self.record_write(target, value);
        value
    }

    pub fn is_at_hint_limit(&self, target: NodeId) -> bool {
        let limit =
            self.context.config().max_hint_bytes / u64::from(self.context.config().cores.max(1));
        self.estimate_bytes(target) >= limit
    }
}
