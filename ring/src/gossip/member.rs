//! A member's entry: what a node publishes about itself.

use crate::ids::{Incarnation, NodeId};
use crate::placement::table::PlacedNode;
use crate::topology::Topology;

pub const MAX_ADDRESS_BYTES: usize = 255;

/// An entry with a higher generation is corrupt: it counts over 255 replacements. Below this bound
/// a node can always publish a higher generation than a wrong entry about it has.
pub const MAX_GENERATION_SECS: u64 = 1 << 40;
/// A generation has the number of replacements above this many bits.
const START_TIME_BITS: u32 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MemberStatus {
    /// The node has no data yet.
    Joining = 1,
    Up = 2,
    /// The node transfers its data to other nodes.
    Leaving = 3,
    /// The node was removed. Its entry stays, so that an old one cannot bring the node back.
    Left = 4,
    /// A core makes no progress or cannot store; the other nodes treat the node as unreachable.
    Stuck = 5,
}

impl MemberStatus {
    pub fn from_u8(number: u8) -> Option<Self> {
        [Self::Joining, Self::Up, Self::Leaving, Self::Left, Self::Stuck]
            .into_iter()
            .find(|status| *status as u8 == number)
    }
}

/// Version of a member's entry, compared field by field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct MemberVersion {
    /// Start time of the node in seconds since the Unix epoch, plus 2^32 for each of its
    /// [replacements](Self::replacements); rises with every start.
    pub generation: u64,
    /// Rises when the node changes its entry. Includes the number of its [run](Self::run).
    pub revision: u64,
}

impl MemberVersion {
    /// How often another data directory has taken over the node's id. Every entry of a replacement
    /// is newer than all entries of its predecessors, whenever those start.
    pub fn replacements(self) -> u8 {
        u8::try_from(self.generation >> START_TIME_BITS).unwrap_or(u8::MAX)
    }

    #[must_use]
    pub fn with_replacements(self, count: u8) -> Self {
        let start_time = self.generation % (1 << START_TIME_BITS);
        MemberVersion { generation: u64::from(count) << START_TIME_BITS | start_time, ..self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: NodeId,
    pub version: MemberVersion,
    pub incarnation: Incarnation,
    pub status: MemberStatus,
    /// Where clients connect, `host:port`.
    pub client_address: String,
    /// Where other nodes connect, `host:port`.
    pub peer_address: String,
    /// Failure domain: the replicas of a partition are on distinct racks where possible.
    pub rack: String,
    /// Relative share of the data.
    pub weight: u32,
    /// Excludes control cores.
    pub cores: u16,
    /// Version of the topology by which the node coordinates requests; 0 before it knows one.
    pub topology: u64,
    /// The latest stage of the topology, by the version that began it, for which the node has
    /// deleted its leftovers or, while settling, stored the stage and, if it leaves, delivered its
    /// hints. An initial node that has served before, as a standalone one, starts with 1.
    pub cleaned: u64,
}

impl Member {
    pub(super) fn to_placed_node(&self) -> PlacedNode {
        PlacedNode { id: self.id, rack: self.rack.clone(), weight: self.weight }
    }

    /// Whether the node has yet to finish its cleanup for the present stage.
    pub fn is_in_cleanup(&self, topology: &Topology) -> bool {
        self.cleaned < topology.placed_since() && topology.is_cleanup_required(self.id)
    }
}
