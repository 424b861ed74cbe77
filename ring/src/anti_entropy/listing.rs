//! The keys of one replica, page by page.

use std::collections::VecDeque;

use crate::rpc::listing::{KeyDigest, KnownKeys};
use crate::{NodeId, key_hash};

pub(super) struct Listing {
    pub node: NodeId,
    pub entries: VecDeque<KeyDigest>,
    /// Last key of the partition that the pages so far have covered.
    pub position: Option<Vec<u8>>,
    pub is_complete: bool,
    pub is_pending: bool,
}

impl Listing {
    pub fn new(node: NodeId) -> Self {
        Listing {
            node,
            entries: VecDeque::new(),
            position: None,
            is_complete: false,
            is_pending: false,
        }
    }

    pub fn is_exhausted(&self) -> bool {
        self.is_complete && self.entries.is_empty()
    }

    pub fn needs_page(&self) -> bool {
        self.entries.is_empty() && !self.is_complete && !self.is_pending
    }

    pub fn is_ahead_of(&self, other: &Listing) -> bool {
        self.is_complete || self.position > other.position
    }

    pub fn to_known_keys(&self) -> KnownKeys {
        let hashes = self.entries.iter().map(|entry| key_hash(&entry.key)).collect();
        KnownKeys { until: self.position.clone(), hashes }
    }

    /// Whether the pages received so far reach `key`, so that a missing entry means a missing key.
    pub fn has_covered(&self, key: &[u8]) -> bool {
        self.is_complete || self.position.as_deref().is_some_and(|position| position >= key)
    }
}
