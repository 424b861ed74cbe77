//! Measured latency of the other nodes, by which coordinators rank replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;

/// Weight of one measurement: 1/8.
const SMOOTHING_DIVISOR: u64 = 8;

/// A node gets mutations without a probe for this long after a response, so busy links need none.
const RESPONSIVE_TIME: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Latencies(BTreeMap<NodeId, NodeLatency>);

#[derive(Debug, Default)]
struct NodeLatency {
    /// Moving average in microseconds.
    average: u64,
    class: u8,
    responsive_until: Nanos,
}

impl NodeLatency {
    /// The class falls only once the average is below half of its lower bound: near a bound, noise
    /// and [`Latencies::decay_averages`] would change the order of replicas every second.
    fn set_average(&mut self, micros: u64) {
        self.average = micros;
        self.class = classify_latency(micros)
            .max(self.class.min(classify_latency(micros.saturating_mul(2))));
    }
}

/// Each class is 16 times as slow as the one before, so that a pause or a distant node changes the
/// order of replicas, but normal jitter does not.
fn classify_latency(micros: u64) -> u8 {
    (micros / 1000).checked_ilog2().map_or(0, |log| 1 + (log / 4) as u8) // at most 14
}

impl Latencies {
    /// Records the time for which the coordinator has waited in vain.
    pub(super) fn record(&mut self, node: NodeId, micros: u64) {
        self.add_sample(node, micros);
    }

    pub(super) fn record_response(&mut self, node: NodeId, sent_at: Nanos, now: Nanos) {
        let micros = now.0.saturating_sub(sent_at.0) / 1000;
        self.add_sample(node, micros).responsive_until = now.after(RESPONSIVE_TIME);
    }

    pub(super) fn is_responsive(&self, node: NodeId, now: Nanos) -> bool {
        self.0.get(&node).is_some_and(|latency| now < latency.responsive_until)
    }

    fn add_sample(&mut self, node: NodeId, micros: u64) -> &mut NodeLatency {
        let first = || NodeLatency { average: micros, ..NodeLatency::default() };
        let latency = self.0.entry(node).or_insert_with(first);
        latency.set_average(
            latency.average - latency.average / SMOOTHING_DIVISOR + micros / SMOOTHING_DIVISOR,
        );
        latency
    }

    /// Halves the averages, so that a node that was slow is eventually tried again. Call
    /// once per second.
    pub(super) fn decay_averages(&mut self) {
        self.0.values_mut().for_each(|latency| latency.set_average(latency.average / 2));
    }

    /// A lower class means a faster node; unmeasured nodes have class 0.
    pub(super) fn class(&self, node: NodeId) -> u8 {
        self.0.get(&node).map_or(0, |latency| latency.class)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stuck_node_is_ranked_last_at_once_and_tried_again_later() {
        let fast = NodeId(1);
        let slow = NodeId(2);
        let mut latencies = Latencies::default();
        for _ in 0..100 {
            latencies.record(fast, 200);
            latencies.record(slow, 900);
        }
        assert_eq!(latencies.class(fast), latencies.class(slow));
        latencies.record(slow, 100_000);
        assert!(latencies.class(slow) > latencies.class(fast));
        (0..5).for_each(|_| latencies.decay_averages());
        assert_eq!(latencies.class(fast), latencies.class(slow));
    }

    #[test]
    fn class_stays_while_the_average_varies_around_a_bound() {
        let node = NodeId(1);
        let mut latencies = Latencies::default();
        let mut classes = Vec::new();
        for n in 0..1_000 {
            latencies.record(node, if n % 2 == 0 { 1_500 } else { 700 });
            if n % 50 == 49 {
                latencies.decay_averages();
            }
            classes.push(latencies.class(node));
        }
        let changes = classes.windows(2).filter(|pair| pair[0] != pair[1]).count();
        assert!(changes <= 1, "the class changed {changes} times");
    }
}
