//! What a relay exchanges with the nodes of a region.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use super::RegionId;
use crate::{Cycle, KeyspaceId, NodeId, Replication};

/// The requests to a replica that only a relay sends. A listing covers all keyspaces and partitions
/// of the data core that receives it; the response is a [`KeyPage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RelayRequest {
    /// Merge an object of another region durably.
    Import {
        object: Vec<u8>,
        /// The [version](super::partners::Regions::version) of the receiving region's partners
        /// before the object was read.
        regions_version: u64,
        /// A replica that has missed the import.
        hint_for: Option<NodeId>,
    },
    /// List the keys written since an earlier page. An empty cursor starts at the present.
    ListJournal { cursor: Vec<u8> },
    /// List the candidates for collection of some cycles. The cursor is empty at first; later ones
    /// begin with the partition to send the request to, big endian.
    ListCandidates { cycles: Range<u64>, cursor: Vec<u8> },
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WrittenKey {
    pub keyspace: KeyspaceId,
    pub key: Vec<u8>,
    /// See [`compute_digest`](crate::leaves::compute_digest); 0 for a candidate.
    pub digest: u64,
    /// Size of the encoded object; 0 for a candidate.
    pub bytes: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyPage {
    pub entries: Vec<WrittenKey>,
    pub cursor: Vec<u8>,
    pub has_more: bool,
    /// The journal does not reach back to the request's cursor.
    pub has_gap: bool,
    /// In a page of the journal, the keyspaces with values that expire, which no sum covers.
    pub expiring: Vec<KeyspaceId>,
}

impl KeyPage {
    /// Approximate encoded size: each key plus 20 bytes.
    pub fn bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.key.len() + 20).sum()
    }
}

/// What the active relay of a region reports to its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RelayReport {
    /// Random id of the relay's process; 0 if no relay is active.
    pub relay: u64,
    /// All partners have the garbage of earlier cycles.
    pub exported_before: Cycle,
    /// How long ago this region last had all writes of a partner, if that is known.
    pub lags: BTreeMap<RegionId, Duration>,
}

impl RelayReport {
    pub fn has_active_relay(&self) -> bool {
        self.relay != 0
    }

    /// Of two active relays the one with the lower id continues.
    pub fn has_precedence_over(&self, relay: u64) -> bool {
        self.has_active_relay() && self.relay < relay
    }
}

/// A region as one of its nodes knows it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegionState {
    /// Encoded; empty if the requester knows this version.
    pub topology: Vec<u8>,
    pub cycle: Cycle,
    /// The garbage of earlier cycles has no ghost within this region.
    pub collectable_before: Cycle,
    /// The setting `cluster.repair_interval`.
    pub repair_interval: Duration,
    /// The number of data cores of each reachable node that is not stale.
    pub nodes: BTreeMap<NodeId, u16>,
    /// The keyspaces that can be replicated.
    pub keyspaces: BTreeMap<KeyspaceId, Replication>,
    pub report: RelayReport,
}
