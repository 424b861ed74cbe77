//! Failure detection by heartbeats and probes, and what it costs.

use std::collections::VecDeque;

use coronet_ring::gossip::ROUND_MICROS;
use coronet_ring::gossip::detector::PHI_SUSPECT;
use coronet_ring::gossip::liveness::Liveness;

use super::*;

/// Whether messages from the first node to the second are lost.
type Cut = fn(usize, usize) -> bool;

const NO_CUT: Cut = |_, _| false;

struct WatchedCluster {
    cluster: Cluster,
    liveness: Vec<Liveness>,
    now: u64,
    sent_bytes: usize,
}

impl WatchedCluster {
    fn new(count: usize) -> Self {
        let mut cluster = Cluster::new(count, 1, 17, 0);
        cluster.await_convergence(40);
        let liveness = vec![Liveness::new(PHI_SUSPECT); count];
        let mut watched = Self { cluster, liveness, now: 0, sent_bytes: 0 };
        watched.run_rounds(10, NO_CUT);
        watched
    }

    /// Returns the bytes sent per node and round.
    fn run_rounds(&mut self, rounds: usize, is_cut: Cut) -> usize {
        let count = self.liveness.len();
        self.sent_bytes = 0;
        for from in (0..count).cycle().take(rounds * count) {
            self.now += ROUND_MICROS / count as u64;
            let random = self.cluster.rng.next_u64();
            let gossip = &self.cluster.nodes[from];
            let mut messages = self.liveness[from].start_round(gossip, self.now, random);
            for (target, message) in gossip.start_round(random) {
                let GossipTarget::Node(node) = target else { panic!("all seeds are known") };
                messages.push((node, message));
            }
            self.deliver_messages(messages.into(), is_cut);
        }
        self.sent_bytes / rounds / count
    }

    fn deliver_messages(&mut self, mut messages: VecDeque<(NodeId, Message)>, is_cut: Cut) {
        while let Some((to, message)) = messages.pop_front() {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            self.sent_bytes += bytes.len();
            let from = message.from;
            let to = to.0 as usize - 1;
            if is_cut(from.0 as usize - 1, to) {
                continue;
            }
            let gossip = &mut self.cluster.nodes[to];
            self.liveness[to].record_contact(from, self.now);
            messages.extend(self.liveness[to].verify_suspects(gossip, &message, self.now));
            let reply = gossip.on_message(message, 0, &mut Vec::new());
            messages.extend(reply.map(|reply| (from, reply)));
        }
    }

    /// Every node suspects exactly the nodes whose messages it does not receive.
    #[track_caller]
    fn assert_suspects(&self, is_cut: Cut) {
        for (node, liveness) in self.liveness.iter().enumerate() {
            for other in 0..self.liveness.len() {
                let is_suspect = liveness.is_suspect(NodeId(other as u128 + 1), self.now);
                assert_eq!(is_suspect, is_cut(other, node), "{node} about {other}");
            }
        }
    }
}

#[test]
fn idle_node_sends_the_same_bytes_in_clusters_of_any_size() {
    for count in [5, 10, 100, 250] {
        let mut cluster = WatchedCluster::new(count);
        assert_eq!(cluster.run_rounds(20, NO_CUT), 218, "{count} nodes");
        cluster.assert_suspects(NO_CUT);
    }
}

#[test]
fn failed_node_is_suspected_by_all_within_3_seconds() {
    let is_cut: Cut = |from, to| (from == 7) != (to == 7);
    let mut cluster = WatchedCluster::new(250);
    cluster.run_rounds(10, is_cut);
    cluster.assert_suspects(is_cut);
}

/// Most nodes have all their neighbors on their own side.
#[test]
fn split_between_ranges_of_ids_is_detected_within_6_seconds_and_heals() {
    let is_cut: Cut = |from, to| (from < 40) != (to < 40);
    let mut cluster = WatchedCluster::new(100);
    cluster.run_rounds(20, is_cut);
    cluster.assert_suspects(is_cut);
    cluster.run_rounds(15, NO_CUT);
    cluster.assert_suspects(NO_CUT);
    assert_eq!(cluster.run_rounds(10, NO_CUT), 218);
}

#[test]
fn cut_between_two_neighbors_makes_no_other_node_suspect_them() {
    let is_cut: Cut = |from, to| matches!((from, to), (3, 4) | (4, 3));
    let mut cluster = WatchedCluster::new(30);
    cluster.run_rounds(7, is_cut);
    for _ in 0..30 {
        cluster.run_rounds(1, is_cut);
        cluster.assert_suspects(is_cut);
    }
}

#[test]
fn node_that_missed_the_sweeps_suspects_the_failed_node_later() {
    let is_cut: Cut = |from, to| (from == 7) != (to == 7);
    let mut cluster = WatchedCluster::new(30);
    cluster.run_rounds(8, |from, to| from == 7 || to == 7 || (to == 20 && from < 10));
    cluster.run_rounds(20, is_cut);
    cluster.assert_suspects(is_cut);
}
