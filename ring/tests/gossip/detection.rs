//! Failure detection by heartbeats.

use super::*;

/// Time between two rounds of a node, microseconds.
const GOSSIP_INTERVAL: u64 = 300_000;

/// Each node's failure detector, fed by its gossip events.
struct Detectors {
    detectors: Vec<FailureDetector>,
    rounds: u64,
}

impl Detectors {
    fn new(count: usize) -> Self {
        Self { detectors: vec![FailureDetector::new(GOSSIP_INTERVAL * 2); count], rounds: 0 }
    }

    /// One round of all nodes except `down`. Returns how many false suspicions ended: news arrived
    /// of a node that was suspected.
    fn run_round(&mut self, cluster: &mut Cluster, down: Option<usize>) -> usize {
        let mut suspected = 0;
        let count = cluster.nodes.len() as u64;
        for from in (0..cluster.nodes.len()).filter(|from| Some(*from) != down) {
            // Nodes start their rounds evenly distributed over the interval.
            let now = self.rounds * GOSSIP_INTERVAL + from as u64 * GOSSIP_INTERVAL / count;
            self.detectors[from].tick(now);
            cluster.nodes[from].advance_heartbeat();
            let random = cluster.rng.next();
            for (target, message) in cluster.nodes[from].start_round(random) {
                let GossipTarget::Node(id) = target else { continue };
                let to = id.0 as usize - 1;
                if Some(to) != down {
                    suspected += self.run_exchange(cluster, from, to, message, now);
                }
            }
        }
        self.rounds += 1;
        suspected
    }

    fn run_exchange(
        &mut self,
        cluster: &mut Cluster,
        mut from: usize,
        mut to: usize,
        message: Message,
        now: u64,
    ) -> usize {
        let mut next = Some(message);
        let mut suspected = 0;
        while let Some(message) = next {
            let random = cluster.rng.next();
            let mut events = Vec::new();
            next = cluster.nodes[to].on_message(message, random, &mut events);
            for event in events {
                let (GossipEvent::Heartbeat(id) | GossipEvent::MemberChanged(id)) = event else {
                    continue;
                };
                let known = self.detectors[to].phi(id, now).is_some();
                suspected += usize::from(known && self.detectors[to].is_suspect(id, now));
                self.detectors[to].record_contact(id, now);
            }
            std::mem::swap(&mut from, &mut to);
        }
        suspected
    }

    fn count_suspecting(&self, node: usize) -> usize {
        let id = NodeId(node as u128 + 1);
        let now = self.rounds * GOSSIP_INTERVAL;
        let others = self.detectors.iter().enumerate().filter(|(n, _)| *n != node);
        others.filter(|(_, detector)| detector.is_suspect(id, now)).count()
    }
}

/// In a large cluster most news of a node arrives through others.
#[test]
fn only_the_failed_node_of_250_is_suspected() {
    const COUNT: usize = 250;
    let mut cluster = Cluster::new(COUNT, 1, 17, 0);
    cluster.await_convergence(40);
    let mut detectors = Detectors::new(COUNT);
    for _ in 0..10 {
        detectors.run_round(&mut cluster, None);
    }
    let suspected: usize = (0..70).map(|_| detectors.run_round(&mut cluster, None)).sum();
    assert_eq!(suspected, 0, "reachable nodes were suspected");
    assert_eq!(detectors.count_suspecting(7), 0);
    let within = (1..30).find(|_| {
        detectors.run_round(&mut cluster, Some(7));
        detectors.count_suspecting(7) == COUNT - 1
    });
    println!("the failed node is suspected by all after {within:?} rounds");
    assert!(within.is_some(), "a failed node is not suspected");
}

#[test]
fn higher_threshold_tolerates_a_longer_silence() {
    let mut detector = FailureDetector::new(GOSSIP_INTERVAL * 2);
    detector.record_contact(NodeId(1), 0);
    assert!(detector.is_suspect(NodeId(1), 2_000_000));
    assert!(!detector.with_threshold(50.0).is_suspect(NodeId(1), 2_000_000));
}
