//! The nodes of this cluster whose links are refused because they run an older release.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::NodeId;
use coronet_ring::placement::table::MAX_NODES;

/// A running node dials at least once per second.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time of each node's last handshake.
#[derive(Default)]
pub struct OlderNodes(BTreeMap<NodeId, Nanos>);

impl OlderNodes {
    pub fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// Returns whether the node is news.
    pub(super) fn record(&mut self, node: NodeId, now: Nanos) -> bool {
        (self.0.len() < MAX_NODES || self.contains(node)) && self.0.insert(node, now).is_none()
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(super) fn tick(&mut self, now: Nanos) {
        self.0.retain(|_, dialed_at| now.since(*dialed_at) < SILENCE_TIMEOUT);
    }
}
