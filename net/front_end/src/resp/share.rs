//! The keys that a node lists for a cluster client, which asks all nodes that it knows.
//!
//! The shares add up to the database only if the client knows the nodes as they are, and no node can
//! ask it that. So a node lists all keys if the nodes have changed since the client has connected, or
//! shortly before. A key can then be repeated, but is not missed.

use super::cluster::{compute_slot, find_owner};
use super::view::NodeView;

/// Libraries ask for the slots again after this word.
const STALE_COUNT_ERROR: &[u8] = b"-CLUSTERDOWN the nodes have changed, so their counts may not \
                                   add up: ask for the slots, and send DBSIZE again\r\n";

/// The slots of the node at `index` of `count`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Share {
    pub(super) index: usize,
    pub(super) count: usize,
}

impl Share {
    pub(super) const WHOLE: Share = Share { index: 0, count: 1 };

    /// `None` if other nodes have all slots.
    fn of(view: &NodeView) -> Option<Share> {
        let Some(nodes) = view.serving.as_ref().filter(|nodes| !nodes.is_empty()) else {
            return Some(Share::WHOLE);
        };
        let index = nodes.iter().position(|it| it.node == view.me.node)?;
        Some(Share { index, count: nodes.len() })
    }

    pub(super) fn has_key(self, key: &[u8]) -> bool {
        self.count == 1 || find_owner(compute_slot(key), self.count) == self.index
    }
}

/// A client that has dialed the address that CLUSTER names. The numbers are versions of the shares.
#[derive(Debug)]
pub(super) struct ClusterClient {
    /// `None` if it may have connected with outdated shares.
    known_version: Option<u64>,
    /// At which DBSIZE has told it to ask for the slots.
    warned_version: Option<u64>,
}

impl ClusterClient {
    pub(super) fn new(view: &NodeView) -> Self {
        let known_version = view.are_shares_settled.then_some(view.shares_version);
        ClusterClient { known_version, warned_version: None }
    }

    /// `None` if the client may know other nodes than this node does.
    fn find_known_share(&self, view: &NodeView) -> Option<Share> {
        let is_known = self.known_version == Some(view.shares_version);
        Share::of(view).filter(|share| is_known || *share == Share::WHOLE)
    }

    pub(super) fn choose_listed_share(&self, view: &NodeView) -> Share {
        self.find_known_share(view).unwrap_or(Share::WHOLE)
    }

    /// A count must not repeat keys, so a doubt is an error, once per change. The error is the
    /// encoded reply.
    pub(super) fn choose_counted_share(&mut self, view: &NodeView) -> Result<Share, &'static [u8]> {
        match self.find_known_share(view) {
            Some(share) => Ok(share),
            None if self.warned_version.replace(view.shares_version)
                != Some(view.shares_version) =>
            {
                Err(STALE_COUNT_ERROR)
            }
            None => Share::of(view).ok_or(b":0\r\n"),
        }
    }
}
