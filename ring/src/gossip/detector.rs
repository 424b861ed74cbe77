//! Phi-accrual failure detector for the nodes from which a heartbeat is due.
//!
//! Phi is the negative decimal logarithm of the probability that a reachable node is silent for as
//! long as this one has been, by the mean and deviation of earlier intervals. Every message counts,
//! not only heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use super::ROUND_MICROS;
use crate::Micros;
use crate::ids::NodeId;

/// Default phi at which a node is suspected: one silence in 10^8 is that long by chance.
pub const PHI_SUSPECT: f64 = 8.0;

/// A longer gap between two ticks is a pause of this node, and is subtracted from every silence.
const MAX_TICK_GAP: Micros = 1_000_000;

/// Mean and deviation follow about the last 200 intervals.
const SAMPLE_WINDOW: u16 = 200;

/// Messages arrive in bursts; only the silence between bursts is a sample.
const MIN_SAMPLE: Micros = ROUND_MICROS / 2;

/// A longer silence was an outage, which must not slow down later detection.
const MAX_SAMPLE: Micros = 5_000_000;

/// Lowest mean assumed: when requests end, only heartbeats remain, which may be half a round late.
const MIN_MEAN_MICROS: f64 = 1.5 * ROUND_MICROS as f64;

/// Lowest deviation assumed: a short hiccup after very regular heartbeats is no failure.
const MIN_DEVIATION_MICROS: f64 = 200_000.0;

/// Intervals between contacts, in microseconds; older intervals weigh less.
#[derive(Debug, Clone, Copy, Default)]
struct History {
    /// Number of samples, up to [`SAMPLE_WINDOW`].
    count: u16,
    mean: f64,
    variance: f64,
}

#[derive(Debug, Clone)]
struct Watch {
    silent_since: Micros,
    history: History,
    /// The watch of any other node ends with its next message.
    is_neighbor: bool,
}

/// All times are microseconds of the caller's monotonic clock.
#[derive(Debug, Clone)]
pub(super) struct FailureDetector {
    threshold: f64,
    last_tick: Option<Micros>,
    watches: BTreeMap<NodeId, Watch>,
    /// The intervals of all neighbors; a new watch begins with a copy.
    pooled: History,
}

impl FailureDetector {
    pub fn new(threshold: f64) -> Self {
        Self { threshold, last_tick: None, watches: BTreeMap::new(), pooled: History::default() }
    }

    pub fn tick(&mut self, now: Micros) {
        let gap = now.saturating_sub(self.last_tick.unwrap_or(now));
        self.last_tick = Some(now);
        if gap > MAX_TICK_GAP {
            for watch in self.watches.values_mut() {
                watch.silent_since = watch.silent_since.saturating_add(gap).min(now);
            }
        }
    }

    /// Watches `neighbors` until a later call omits them.
    pub fn expect_heartbeats(&mut self, neighbors: &BTreeSet<NodeId>, now: Micros) {
        neighbors.iter().for_each(|node| self.start_watch(*node, now));
        for (node, watch) in &mut self.watches {
            // The silence of a falsely suspected neighbor must become a sample.
            let owes_sample = watch.is_neighbor && watch.is_overdue(now);
            watch.is_neighbor = neighbors.contains(node) || owes_sample;
        }
    }

    /// Watches a node until its next message, which is due now.
    pub fn expect_response(&mut self, node: NodeId, now: Micros) {
        self.start_watch(node, now.saturating_sub(ROUND_MICROS));
    }

    fn start_watch(&mut self, node: NodeId, silent_since: Micros) {
        let watch = Watch { silent_since, history: self.pooled, is_neighbor: false };
        self.watches.entry(node).or_insert(watch);
    }

    pub fn retain_nodes(&mut self, is_member: impl Fn(NodeId) -> bool) {
        self.watches.retain(|node, _| is_member(*node));
    }

    pub fn record_contact(&mut self, node: NodeId, now: Micros) {
        let Some(watch) = self.watches.get_mut(&node) else { return };
        let interval = now.saturating_sub(watch.silent_since);
        if !watch.is_neighbor {
            self.watches.remove(&node);
        } else if interval >= MIN_SAMPLE {
            watch.silent_since = now;
            watch.history.add_sample(interval);
            self.pooled.add_sample(interval);
        }
    }

    pub fn is_watched(&self, node: NodeId) -> bool {
        self.watches.contains_key(&node)
    }

    pub fn is_suspect(&self, node: NodeId, now: Micros) -> bool {
        self.watches.get(&node).is_some_and(|watch| {
            let silence = now.saturating_sub(watch.silent_since);
            // Up to the mean, phi is below 0.31: a healthy node needs no logarithm.
            silence as f64 > MIN_MEAN_MICROS && watch.history.compute_phi(silence) >= self.threshold
        })
    }

    pub fn find_suspects(&self, now: Micros) -> impl Iterator<Item = NodeId> {
        self.watches.keys().copied().filter(move |node| self.is_suspect(*node, now))
    }

    /// The nodes whose heartbeat is at least one round late.
    pub fn find_overdue_nodes(&self, now: Micros) -> impl Iterator<Item = NodeId> {
        self.watches.iter().filter(move |(_, watch)| watch.is_overdue(now)).map(|(node, _)| *node)
    }
}

impl Watch {
    fn is_overdue(&self, now: Micros) -> bool {
        now.saturating_sub(self.silent_since) >= 2 * ROUND_MICROS
    }
}

impl History {
    fn add_sample(&mut self, interval: Micros) {
        if interval > MAX_SAMPLE {
            return;
        }
        self.count = (self.count + 1).min(SAMPLE_WINDOW);
        let weight = 1.0 / f64::from(self.count);
        let difference = interval as f64 - self.mean;
        self.mean += weight * difference;
        self.variance = (1.0 - weight) * (self.variance + weight * difference * difference);
    }

    fn compute_phi(&self, silence: Micros) -> f64 {
        let deviation = self.variance.sqrt().max(MIN_DEVIATION_MICROS).max(self.mean / 4.0);
        let y = (silence as f64 - self.mean.max(MIN_MEAN_MICROS)) / deviation;
        // Logistic approximation of the normal distribution's tail, computed as a logarithm so that
        // a long silence does not underflow: -log10(e^-x / (1 + e^-x)).
        let x = y * (1.5976 + 0.070_566 * y * y);
        let tail = if x > 30.0 { x } else { x + (-x).exp().ln_1p() };
        tail / std::f64::consts::LN_10
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SECOND: Micros = 1_000_000;
    const NEIGHBOR: NodeId = NodeId(2);
    const LAST_CONTACT: Micros = 60 * SECOND;

    fn build_detector(threshold: f64, interval: Micros) -> FailureDetector {
        let mut detector = FailureDetector::new(threshold);
        detector.expect_heartbeats(&[NEIGHBOR].into(), 0);
        (1..=LAST_CONTACT / interval).for_each(|n| detector.record_contact(NEIGHBOR, n * interval));
        detector.tick(LAST_CONTACT);
        detector
    }

    #[test]
    fn idle_or_busy_neighbor_is_suspected_after_1500_ms_until_next_contact() {
        for interval in [ROUND_MICROS, 1_000] {
            let mut detector = build_detector(PHI_SUSPECT, interval);
            assert!(!detector.is_suspect(NEIGHBOR, LAST_CONTACT + 1_400_000));
            let now = LAST_CONTACT + 1_500_000;
            assert!(detector.is_suspect(NEIGHBOR, now));
            detector.record_contact(NEIGHBOR, now);
            assert!(!detector.is_suspect(NEIGHBOR, now));
        }
    }

    #[test]
    fn higher_threshold_tolerates_a_longer_silence() {
        let detector = build_detector(50.0, ROUND_MICROS);
        assert!(!detector.is_suspect(NEIGHBOR, LAST_CONTACT + 2 * SECOND));
    }

    #[test]
    fn own_pause_causes_no_suspicion() {
        let mut detector = build_detector(PHI_SUSPECT, ROUND_MICROS);
        let resumed_at = LAST_CONTACT + 60 * SECOND;
        detector.tick(resumed_at);
        assert!(!detector.is_suspect(NEIGHBOR, resumed_at));
        assert!(detector.is_suspect(NEIGHBOR, resumed_at + 2 * SECOND));
    }

    #[test]
    fn slow_neighbors_give_a_probed_node_more_time() {
        let probed = NodeId(3);
        for (interval, is_suspect) in [(ROUND_MICROS, true), (SECOND, false)] {
            let mut detector = build_detector(PHI_SUSPECT, interval);
            detector.expect_response(probed, LAST_CONTACT);
            let now = LAST_CONTACT + 1_500_000;
            assert_eq!(detector.is_suspect(probed, now), is_suspect);
            detector.record_contact(probed, now);
            assert!(!detector.is_watched(probed));
        }
    }

    proptest! {
        #[test]
        fn mean_and_variance_are_exact_within_the_window(
            intervals in prop::collection::vec(1..MAX_SAMPLE, 1..=usize::from(SAMPLE_WINDOW)),
        ) {
            let mut history = History::default();
            intervals.iter().for_each(|interval| history.add_sample(*interval));
            let count = intervals.len() as f64;
            let mean = intervals.iter().sum::<u64>() as f64 / count;
            let squares = intervals.iter().map(|interval| (*interval as f64 - mean).powi(2));
            let variance = squares.sum::<f64>() / count;
            prop_assert!((history.mean - mean).abs() <= 1e-6 * mean);
            prop_assert!((history.variance - variance).abs() <= 1e-6 * mean * mean);
        }

        #[test]
        fn phi_is_finite_and_rises_with_silence(
            intervals in prop::collection::vec(1..20 * SECOND, 0..50),
            silences in prop::collection::btree_set(0..100 * SECOND, 2..20),
        ) {
            let mut history = History::default();
            intervals.iter().for_each(|interval| history.add_sample(*interval));
            let phis: Vec<f64> = silences.iter().map(|at| history.compute_phi(*at)).collect();
            prop_assert!(phis.is_sorted());
            prop_assert!(phis.iter().all(|phi| phi.is_finite()));
        }
    }
}
