//! Decides which members a node watches, and sends the heartbeats and probes.

use std::collections::BTreeSet;

use super::detector::FailureDetector;
use super::message::{Body, MAX_REPORTED_SUSPECTS, Message};
use super::state::Gossip;
use crate::Micros;
use crate::ids::NodeId;

/// A node exchanges heartbeats with the 2 nearest reachable members on each side of its id.
const NEIGHBORS_PER_SIDE: usize = 2;
/// A 4th new suspect suggests a failed rack or network, which may include all neighbors of a
/// member.
const SUSPECTS_PER_SWEEP: usize = 4;
/// Suspects are probed every 3 s.
const ROUNDS_PER_SUSPECT_PROBE: u64 = 10;

/// One node's opinion on which members are reachable.
#[derive(Debug, Clone)]
pub struct Liveness {
    detector: FailureDetector,
    /// The other members as of the last round, ascending.
    members: Vec<NodeId>,
    neighbors: BTreeSet<NodeId>,
    /// The suspects as of the last round.
    suspects: BTreeSet<NodeId>,
    suspects_since_sweep: usize,
    round: u64,
}

impl Liveness {
    /// `phi_threshold`: the phi from which a member is a suspect.
    pub fn new(phi_threshold: f64) -> Self {
        Liveness {
            detector: FailureDetector::new(phi_threshold),
            members: Vec::new(),
            neighbors: BTreeSet::new(),
            suspects: BTreeSet::new(),
            suspects_since_sweep: 0,
            round: 0,
        }
    }

    /// Call this at least twice per second: a longer gap counts as a pause of this node.
    pub fn tick(&mut self, now: Micros) {
        self.detector.tick(now);
    }

    /// Call this whenever bytes arrive from a node.
    pub fn record_contact(&mut self, node: NodeId, now: Micros) {
        self.detector.record_contact(node, now);
    }

    pub fn is_suspect(&self, node: NodeId, now: Micros) -> bool {
        self.detector.is_suspect(node, now)
    }

    /// The heartbeats and probes of one round.
    pub fn start_round(
        &mut self,
        gossip: &Gossip,
        now: Micros,
        random: u64,
    ) -> Vec<(NodeId, Message)> {
        self.round += 1;
        let mut probed = self.update_members(gossip);
        let mut reported = self.update_suspects(now);
        self.suspects_since_sweep += reported.len();
        if self.suspects_since_sweep >= SUSPECTS_PER_SWEEP
            || reported.iter().any(|node| self.neighbors.contains(node))
        {
            self.suspects_since_sweep = 0;
            probed.extend(&self.members);
        } else if !self.suspects.is_empty() {
            // Reaches members that have missed a sweep.
            probed.insert(self.members[random as usize % self.members.len()]);
            reported.extend(self.suspects.iter().nth(self.round as usize % self.suspects.len()));
        }
        reported.truncate(MAX_REPORTED_SUSPECTS);
        probed.extend(self.detector.find_overdue_nodes(now));
        if !self.round.is_multiple_of(ROUNDS_PER_SUSPECT_PROBE) {
            probed.retain(|node| !self.suspects.contains(node));
        }
        self.update_neighbors(gossip.me, now);
        let heartbeat = gossip.new_message(Body::Heartbeat);
        let mut messages: Vec<_> =
            self.neighbors.difference(&probed).map(|node| (*node, heartbeat.clone())).collect();
        for node in probed {
            self.detector.expect_response(node, now);
            messages.push((node, gossip.new_message(Body::Probe { suspects: reported.clone() })));
        }
        messages
    }

    /// Returns probes for the members that the sender of a message suspects.
    pub fn verify_suspects(
        &mut self,
        gossip: &Gossip,
        message: &Message,
        now: Micros,
    ) -> Vec<(NodeId, Message)> {
        match &message.body {
            Body::Probe { suspects } => self.probe_members(gossip, suspects, now),
            Body::Heartbeat | Body::Summary(_) | Body::Digest(_) | Body::Delta(_) => Vec::new(),
        }
    }

    /// Returns probes for the `nodes` that are not watched yet; a member that does not respond
    /// becomes a suspect.
    pub fn probe_members(
        &mut self,
        gossip: &Gossip,
        nodes: &[NodeId],
        now: Micros,
    ) -> Vec<(NodeId, Message)> {
        let mut probes = Vec::new();
        for &node in nodes {
            if self.members.binary_search(&node).is_ok() && !self.detector.is_watched(node) {
                self.detector.expect_response(node, now);
                probes.push((node, gossip.new_message(Body::Probe { suspects: Vec::new() })));
            }
        }
        probes
    }

    /// Returns the new members.
    fn update_members(&mut self, gossip: &Gossip) -> BTreeSet<NodeId> {
        if gossip.other_nodes().eq(self.members.iter().copied()) {
            return BTreeSet::new();
        }
        let previous = std::mem::replace(&mut self.members, gossip.other_nodes().collect());
        self.detector.retain_nodes(|node| self.members.binary_search(&node).is_ok());
        gossip.other_nodes().filter(|node| previous.binary_search(node).is_err()).collect()
    }

    /// Returns the new suspects.
    fn update_suspects(&mut self, now: Micros) -> Vec<NodeId> {
        let suspects = self.detector.find_suspects(now).collect();
        let previous = std::mem::replace(&mut self.suspects, suspects);
        self.suspects.difference(&previous).copied().collect()
    }

    fn update_neighbors(&mut self, me: NodeId, now: Micros) {
        let (below, above) = self.members.split_at(self.members.partition_point(|id| *id < me));
        let ring = above.iter().chain(below).filter(|node| !self.suspects.contains(node));
        let successors = ring.clone().take(NEIGHBORS_PER_SIDE);
        self.neighbors = successors.chain(ring.rev().take(NEIGHBORS_PER_SIDE)).copied().collect();
        self.detector.expect_heartbeats(&self.neighbors, now);
    }
}
