//! Quorum sizes and replica sets.

pub use coronet_model::options::QuorumMode;
use coronet_probe::{Bug, seeded};
use smallvec::SmallVec;

use crate::ids::NodeId;

/// R or W of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QuorumSize {
    /// A majority of the replicas.
    Quorum,
    All,
    Count(u8),
    /// A keyspace's setting, capped at the replica count: the cluster may have fewer than N nodes.
    AtMost(u8),
}

impl QuorumSize {
    /// A majority if that many nodes can be reached, otherwise all that can, at least one.
    pub const AVAILABLE: QuorumSize = QuorumSize::AtMost(0);

    /// The meaning of R or W in a definition with `n` replicas: a majority of them stays a majority
    /// when the cluster has fewer or more.
    pub fn from_setting(count: u8, n: u8) -> QuorumSize {
        match count {
            _ if count == n / 2 + 1 => QuorumSize::Quorum,
            _ if count == n => QuorumSize::All,
            _ => QuorumSize::AtMost(count),
        }
    }

    /// The number of nodes for `n` replicas; `None` if it is 0 or above `n`.
    #[inline(always)]
    pub fn count_required(self, n: usize) -> Option<usize> {
        let count = match self {
            QuorumSize::Quorum => n / 2 + 1,
            QuorumSize::All => n,
            QuorumSize::Count(count) => usize::from(count),
            QuorumSize::AtMost(count) => usize::from(count).clamp(1, n.max(1)),
        };
        (1..=n).contains(&count).then_some(count)
    }

    /// The number of nodes that a request waits for while `usable` ones have not failed. Exceeds
    /// [`Self::count_required`] only for [`Self::AVAILABLE`].
    #[inline]
    pub fn count_awaited(self, n: usize, usable: usize) -> Option<usize> {
        match self {
            QuorumSize::AVAILABLE if !seeded(Bug::AvailableAwaitsOne) => {
                (n > 0).then(|| usable.clamp(1, n / 2 + 1))
            }
            _ => self.count_required(n),
        }
    }
}

/// A node as a coordinator sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    pub node: NodeId,
    /// Rack number; equal only for nodes on the same rack.
    pub rack: u16,
    /// The failure detector considers the node reachable.
    pub alive: bool,
}

/// The nodes of one partition, by the coordinator's placement table and failure detector.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReplicaSet {
    /// The N replicas in the order in which requests are sent; the coordinator itself first if it
    /// is one.
    pub replicas: Vec<Peer>,
    /// Fallback replicas, best first.
    pub fallbacks: Vec<Peer>,
    /// While the partition moves, its second set of replicas, which may share nodes with the first:
    /// W of each must acknowledge a write. Reads use only the first.
    pub moving: Vec<MovingReplica>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MovingReplica {
    pub peer: Peer,
    /// False while the replica has yet to fetch the partition's data. Until then, sloppy writes
    /// need not wait for it if it is unreachable.
    pub is_filled: bool,
}

impl ReplicaSet {
    /// Whether a majority of the serving replicas is reachable.
    pub fn has_majority(&self) -> bool {
        self.replicas.iter().filter(|peer| peer.alive).count() > self.replicas.len() / 2
    }

    pub(crate) fn is_serving(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node == node)
    }

    pub(crate) fn is_moving(&self, node: NodeId) -> bool {
        self.moving.iter().any(|moving| moving.peer.node == node)
    }

    /// Reachable fallbacks that are not replicas themselves, so that no node counts twice.
    pub(crate) fn list_usable_fallbacks(&self) -> impl Iterator<Item = Peer> {
        self.fallbacks.iter().filter(move |peer| peer.alive && !self.is_serving(peer.node)).copied()
    }

    /// The replicas of the second set that are not in the first.
    pub(crate) fn list_moving_only(&self) -> impl Iterator<Item = &MovingReplica> {
        self.moving.iter().filter(move |moving| !self.is_serving(moving.peer.node))
    }
}

/// The acknowledgments behind a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AckSummary {
    /// Distinct nodes that responded in time; 0 for a "no value" that no replica has confirmed.
    pub acknowledgments: u8,
    /// Distinct racks of the responding nodes.
    pub racks: u8,
    /// A fallback replica was counted.
    pub sloppy: bool,
    /// Replicas returned different copies; stale ones are repaired.
    pub repaired: bool,
    /// A hedge was sent because a replica was slow.
    pub hedged: bool,
}

impl AckSummary {
    /// Counts distinct nodes and racks. The flag of a node says whether it is a fallback replica.
    pub fn count(nodes: impl Iterator<Item = (Peer, bool)>) -> AckSummary {
        let mut acks = AckSummary::default();
        let mut earlier = SmallVec::<Peer, 8>::new();
        // Quadratic in at most 48 nodes.
        for (peer, is_fallback) in nodes {
            acks.acknowledgments += u8::from(earlier.iter().all(|other| other.node != peer.node));
            acks.racks += u8::from(earlier.iter().all(|other| other.rack != peer.rack));
            acks.sloppy |= is_fallback;
            earlier.push(peer);
        }
        acks
    }
}

pub(crate) fn saturate_to_u8(count: usize) -> u8 {
    u8::try_from(count).unwrap_or(u8::MAX)
}
