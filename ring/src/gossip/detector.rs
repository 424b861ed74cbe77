//! Phi-accrual failure detector: one node's opinion on which others are reachable.
//!
//! Phi is the negative decimal logarithm of the probability that a reachable node is silent for as
//! long as this one has been, by the mean and deviation of its earlier intervals. Every message
//! counts, not only heartbeats. Two corrections prevent false suspicions:
//!
//! * **A pause of this node.** If two ticks are more than [`MAX_TICK_GAP`] apart, this node was
//!   paused; the gap is subtracted from the silence of every other node.
//! * **Gossip delay.** News of a node also arrives through others. A node that received it directly
//!   is ahead of them and receives nothing newer until the next heartbeat has spread, about
//!   ln(nodes) / 2 rounds later. Such a long silence is too rare to show in the recent intervals,
//!   so it is added to their mean (see `estimate_gossip_delay`).
//!
//! The result decides about hints and fallback replicas on this node only. No member is removed
//! because another suspects it.

use std::collections::BTreeMap;

use crate::ids::NodeId;

/// Default phi at which a node is suspected: one silence in 10^8 is that long by chance.
pub const PHI_SUSPECT: f64 = 8.0;

/// Phi at which the caller should probe the node directly, before it is suspected.
pub const PHI_PROBE: f64 = 2.0;

/// Longest gap between two ticks, in microseconds; a longer one is a pause of this node.
pub const MAX_TICK_GAP: u64 = 1_000_000;

/// Mean and deviation follow about the last 200 intervals.
const SAMPLE_WINDOW: u16 = 200;

/// Caps a sample at 5 s, so that an outage does not slow down later detection.
const MAX_SAMPLE_MICROS: u32 = 5_000_000;

/// Lowest deviation assumed, microseconds: a short hiccup after very regular heartbeats is no
/// failure.
const MIN_DEVIATION_MICROS: f64 = 200_000.0;

/// Largest cluster in which all heartbeats arrive directly, without a gossip delay.
const NODES_WITHOUT_DELAY: f64 = 2.0;

/// Contact statistics of one peer. Small, because every node stores one per peer.
#[derive(Debug, Clone)]
struct History {
    last_contact: u64,
    /// Number of samples, up to [`SAMPLE_WINDOW`].
    count: u16,
    /// Mean interval between contacts in microseconds; older intervals weigh less.
    mean: f64,
    variance: f64,
}

/// All times are microseconds of the caller's monotonic clock.
#[derive(Debug, Clone)]
pub struct FailureDetector {
    expected_interval: u64,
    threshold: f64,
    last_tick: Option<u64>,
    nodes: BTreeMap<NodeId, History>,
}

impl FailureDetector {
    /// `expected_interval`: average time between two contacts, assumed for new nodes.
    pub fn new(expected_interval: u64) -> Self {
        Self {
            expected_interval: expected_interval.max(1),
            threshold: PHI_SUSPECT,
            last_tick: None,
            nodes: BTreeMap::new(),
        }
    }

    /// Overrides [`PHI_SUSPECT`]; a higher threshold tolerates a longer silence.
    pub fn with_threshold(self, threshold: f64) -> Self {
        Self { threshold, ..self }
    }

    pub fn threshold(&self) -> f64 {
        self.threshold
    }

    /// Call this at least twice per [`MAX_TICK_GAP`], and before [`phi`](Self::phi). Returns the
    /// length of a pause of this node, if there was one.
    pub fn tick(&mut self, now: u64) -> Option<u64> {
        let gap = now.saturating_sub(self.last_tick.replace(now).unwrap_or(now));
        if gap <= MAX_TICK_GAP {
            return None;
        }
        for history in self.nodes.values_mut() {
            history.last_contact = history.last_contact.saturating_add(gap).min(now);
        }
        Some(gap)
    }

    /// Records that a message from a node, or news of it, has arrived.
    pub fn record_contact(&mut self, node: NodeId, now: u64) {
        let expected = self.expected_interval;
        let history = self.nodes.entry(node).or_insert_with(|| {
            let mut history = History { last_contact: now, count: 0, mean: 0.0, variance: 0.0 };
            // Two assumed samples, so that there is a mean and a deviation.
            history.add_sample(expected * 3 / 4);
            history.add_sample(expected * 5 / 4);
            history
        });
        let interval = now.saturating_sub(history.last_contact);
        // Messages arrive in bursts; only the silence between bursts is a sample.
        if interval * 4 >= expected {
            history.add_sample(interval);
            history.last_contact = now;
        }
    }

    /// The suspicion level of a node; `None` before the first contact.
    pub fn phi(&self, node: NodeId, now: u64) -> Option<f64> {
        let gossip_delay = self.estimate_gossip_delay();
        self.nodes.get(&node).map(|history| history.compute_phi(now, gossip_delay))
    }

    /// How long news of a node takes to reach all others, in microseconds.
    fn estimate_gossip_delay(&self) -> f64 {
        let nodes = (self.nodes.len() + 1) as f64;
        self.expected_interval as f64 * (nodes / NODES_WITHOUT_DELAY).max(1.0).ln() / 2.0
    }

    /// Whether to treat a node as unreachable. True for a node without any contact.
    pub fn is_suspect(&self, node: NodeId, now: u64) -> bool {
        self.phi(node, now).is_none_or(|phi| phi >= self.threshold)
    }
}

impl History {
    fn add_sample(&mut self, interval: u64) {
        let interval = u32::try_from(interval).unwrap_or(MAX_SAMPLE_MICROS).min(MAX_SAMPLE_MICROS);
        self.count = (self.count + 1).min(SAMPLE_WINDOW);
        let weight = 1.0 / f64::from(self.count);
        let difference = f64::from(interval) - self.mean;
        self.mean += weight * difference;
        self.variance = (1.0 - weight) * (self.variance + weight * difference * difference);
    }

    fn compute_phi(&self, now: u64, gossip_delay: f64) -> f64 {
        let mean = self.mean + gossip_delay;
        let deviation = self.variance.sqrt().max(MIN_DEVIATION_MICROS).max(self.mean / 4.0);
        let silence = now.saturating_sub(self.last_contact) as f64;
        let y = (silence - mean) / deviation;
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

    const SECOND: u64 = 1_000_000;
    const OTHER: NodeId = NodeId(2);

    /// One contact per second for a minute, two ticks per second; and the time of the last contact.
    fn build_steady_detector() -> (FailureDetector, u64) {
        let mut detector = FailureDetector::new(SECOND);
        for half in 0..120 {
            detector.tick(half * SECOND / 2);
            if half % 2 == 0 {
                detector.record_contact(OTHER, half * SECOND / 2);
            }
        }
        (detector, 118 * SECOND / 2)
    }

    fn advance_time(detector: &mut FailureDetector, from: u64, micros: u64) -> u64 {
        let end = from + micros;
        let mut now = from;
        while now < end {
            now = (now + SECOND / 2).min(end);
            assert_eq!(detector.tick(now), None);
        }
        end
    }

    #[test]
    fn silent_node_is_suspected_within_four_seconds_until_next_contact() {
        let (mut detector, last) = build_steady_detector();
        let now = advance_time(&mut detector, last, SECOND * 3 / 2);
        assert!(!detector.is_suspect(OTHER, now), "{:?}", detector.phi(OTHER, now));
        let now = advance_time(&mut detector, now, SECOND * 2);
        assert!(detector.is_suspect(OTHER, now), "{:?}", detector.phi(OTHER, now));
        detector.record_contact(OTHER, now);
        assert!(!detector.is_suspect(OTHER, now));
    }

    #[test]
    fn phi_rises_with_silence() {
        let (detector, last) = build_steady_detector();
        let mut before = f64::MIN;
        for step in 0..400 {
            let phi = detector.phi(OTHER, last + step * SECOND / 4).unwrap();
            assert!(phi >= before);
            assert!(phi.is_finite());
            before = phi;
        }
    }

    #[test]
    fn own_pause_causes_no_suspicion() {
        let (mut detector, last) = build_steady_detector();
        let woke = last + 60 * SECOND;
        assert_eq!(detector.tick(woke), Some(woke - 119 * SECOND / 2));
        assert!(!detector.is_suspect(OTHER, woke));
        let now = advance_time(&mut detector, woke, 4 * SECOND);
        assert!(detector.is_suspect(OTHER, now), "silence after the pause counts");
    }

    #[test]
    fn burst_of_messages_does_not_shorten_the_expected_interval() {
        let mut detector = FailureDetector::new(SECOND);
        assert!(detector.is_suspect(OTHER, 0));
        for n in 0..10_000 {
            detector.record_contact(OTHER, n * 100);
        }
        let now = advance_time(&mut detector, SECOND, SECOND);
        assert!(!detector.is_suspect(OTHER, now));
    }

    #[test]
    fn gossip_delay_in_a_large_cluster_causes_no_suspicion() {
        for (others, suspects) in [(4, true), (1_000, false)] {
            let mut detector = FailureDetector::new(600_000);
            let mut now = 0;
            for _ in 0..300 {
                now += 400_000;
                detector.tick(now);
                (0..others).for_each(|n| detector.record_contact(NodeId(n), now));
            }
            let now = advance_time(&mut detector, now, 2_500_000);
            assert_eq!(detector.is_suspect(OTHER, now), suspects, "{others} others");
            let now = advance_time(&mut detector, now, 2_000_000);
            assert!(detector.is_suspect(OTHER, now), "{others} others");
        }
    }

    proptest! {
        #[test]
        fn mean_and_variance_are_exact_within_the_window(
            intervals in prop::collection::vec(
                1_u32..MAX_SAMPLE_MICROS, 1..=usize::from(SAMPLE_WINDOW),
            ),
        ) {
            let mut history =
                History { last_contact: 0, count: 0, mean: 0.0, variance: 0.0 };
            intervals.iter().for_each(|interval| history.add_sample(u64::from(*interval)));
            let count = intervals.len() as f64;
            let mean = intervals.iter().map(|i| f64::from(*i)).sum::<f64>() / count;
            let squared = |i: &u32| (f64::from(*i) - mean).powi(2);
            let variance = intervals.iter().map(squared).sum::<f64>() / count;
            prop_assert!((history.mean - mean).abs() <= 1e-6 * mean);
            prop_assert!((history.variance - variance).abs() <= 1e-6 * mean * mean);
        }

        #[test]
        fn phi_is_finite_rises_with_silence_and_falls_with_more_nodes(
            intervals in prop::collection::vec(1_u64..20_000_000, 0..50),
            silences in prop::collection::vec(0_u64..100_000_000, 2..20),
            more in 1_u128..500,
        ) {
            let mut detector = FailureDetector::new(600_000);
            let mut now = 0;
            for interval in intervals {
                now += interval;
                detector.record_contact(OTHER, now);
            }
            detector.record_contact(OTHER, now);
            let mut silences = silences;
            silences.sort_unstable();
            let phi = |detector: &FailureDetector| -> Vec<f64> {
                let phi = |silence| detector.phi(OTHER, now + silence).unwrap();
                silences.iter().map(phi).collect()
            };
            let few = phi(&detector);
            prop_assert!(few.is_sorted());
            prop_assert!(few.iter().all(|phi| phi.is_finite()));
            (0..more).for_each(|n| detector.record_contact(NodeId(100 + n), now));
            let many = phi(&detector);
            prop_assert!(many.iter().zip(&few).all(|(many, few)| many <= few));
        }
    }
}
