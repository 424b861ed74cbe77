//! What a consumer has read of each feed log.
//!
//! Format: version u8, origin u8, topology 3 x u64, horizon, copies u8, nodes, checksum u64. A node
//! is its id u128, a flag u8 (1: unstarted), the number of its logs u16, and for each log its
//! partition u16 and its offset.

use std::collections::{BTreeMap, BTreeSet};

pub use coronet_model::feed::{FeedOrigin, MAX_POSITION_BYTES};
use coronet_probe::{Bug, seeded};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::is_copy_logged;
use crate::Horizon;
use crate::bytes::{Reader, describe_token_version};
use crate::ids::{NodeId, PartitionId};
use crate::rpc::CoordinationError;
use crate::rpc::feed_log::{LogId, LogOffset, LogStart};
use crate::topology::Topology;

const VERSION: u8 = 1;
/// A tombstone is collected 6 cycles after its write, and two nodes differ by at most 1.
const MAX_CYCLES_WITHOUT_COLLECTION: u64 = 3;
/// Logs that may lack an unread write although they continue at the consumer's offset: a start on
/// a recent copy of the disk looks like any restart.
const MAX_UNNOTICED_RESTORES: u8 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "the position is damaged, or belongs to another prefix, keyspace or cluster: use one that this \
     feed has returned"
)]
pub struct PositionError;

/// Reveals changes of the topology that began and ended between two pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TopologySummary {
    pub version: u64,
    /// Nodes that have left since the bootstrap.
    pub departures: u64,
    /// Differs after each change of N.
    pub sized_since: u64,
}

impl TopologySummary {
    pub fn of(topology: &Topology) -> Self {
        let other = topology.other_table();
        let removed = topology.removed().iter();
        let departed = removed.filter(|node| other.is_none_or(|old| old.node(**node).is_none()));
        TopologySummary {
            version: topology.version(),
            departures: departed.count() as u64,
            sized_since: topology.sized_since(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct NodePosition {
    /// The node existed when the consumer began, and not all of its logs have responded since.
    pub is_unstarted: bool,
    pub offsets: BTreeMap<PartitionId, LogOffset>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeedPosition {
    pub(crate) origin: FeedOrigin,
    /// The newest topology among the consumer's coordinators.
    pub(crate) topology: TopologySummary,
    /// The horizon when the consumer had last read everything.
    pub(crate) caught_up_at: Horizon,
    /// Fewest logs that have received an unread write that is older than the stable point: N, minus
    /// the nodes that are known to have lost their logs since `caught_up_at`.
    pub(crate) copies: u8,
    /// Empty before the first page.
    pub(crate) nodes: BTreeMap<NodeId, NodePosition>,
}

impl FeedPosition {
    pub fn new(origin: FeedOrigin) -> Self {
        FeedPosition { origin, ..FeedPosition::default() }
    }

    /// A log that has appeared since the consumer began is read from its beginning.
    pub(crate) fn find_start(&self, log: LogId) -> LogStart {
        let node = self.nodes.get(&log.node);
        let is_unstarted =
            node.is_some_and(|node| node.is_unstarted) || seeded(Bug::FeedSkipsNewLogs);
        match (node.and_then(|node| node.offsets.get(&log.partition)), self.origin) {
            (Some(offset), _) => LogStart::At(*offset),
            (None, FeedOrigin::Now) if is_unstarted => LogStart::Head,
            (None, FeedOrigin::Oldest) if is_unstarted => LogStart::Oldest,
            (None, _) => LogStart::At(LogOffset::default()),
        }
    }

    pub(crate) fn set_offset(&mut self, log: LogId, offset: LogOffset) {
        self.nodes.entry(log.node).or_default().offsets.insert(log.partition, offset);
    }

    /// Whether each unread write that is older than the stable point is in a log outside of any
    /// `nodes` nodes.
    pub(crate) fn has_copy_without(&self, nodes: usize) -> bool {
        usize::from(self.copies.saturating_sub(MAX_UNNOTICED_RESTORES)) > nodes
    }

    /// Counts nodes that have lost their logs. Fails unless other logs have what was unread.
    pub(crate) fn record_lost_nodes(
        &mut self,
        nodes: u64,
        cluster: &FeedCluster,
    ) -> Result<(), CoordinationError> {
        let now = cluster.horizon;
        self.copies = self.copies.saturating_sub(u8::try_from(nodes).unwrap_or(u8::MAX));
        let cycles = now.cycle.0.saturating_sub(self.caught_up_at.cycle.0);
        // Unread writes are newer than the stable point of that time, whatever the clocks show,
        // unless they were imported.
        let is_logged_again = !cluster.can_have_imports
            && cycles <= MAX_CYCLES_WITHOUT_COLLECTION
            && is_copy_logged(self.caught_up_at.stable_point, now.stable_point);
        match nodes == 0 || self.has_copy_without(0) || is_logged_again {
            true => Ok(()),
            false => Err(CoordinationError::PositionTooOld),
        }
    }

    /// `binding` is a hash of cluster, keyspace and prefix; decoding requires the same.
    pub fn encode(&self, binding: u64) -> Vec<u8> {
        let mut bytes = vec![VERSION, self.origin as u8];
        bytes.extend_from_slice(&self.topology.version.to_le_bytes());
        bytes.extend_from_slice(&self.topology.departures.to_le_bytes());
        bytes.extend_from_slice(&self.topology.sized_since.to_le_bytes());
        self.caught_up_at.write(&mut bytes);
        bytes.push(self.copies);
        for (id, node) in &self.nodes {
            bytes.extend_from_slice(&id.0.to_le_bytes());
            bytes.push(u8::from(node.is_unstarted));
            let logs = node.offsets.len() as u16; // at most one per partition
            bytes.extend_from_slice(&logs.to_le_bytes());
            for (partition, offset) in &node.offsets {
                bytes.extend_from_slice(&partition.0.to_le_bytes());
                offset.write(&mut bytes);
            }
        }
        let checksum = xxh3_64_with_seed(&bytes, binding);
        bytes.extend_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// `partitions` is the number of partitions of the cluster.
    pub fn decode(bytes: &[u8], binding: u64, partitions: u32) -> Result<Self, PositionError> {
        let payload = strip_checksum(bytes, binding).ok_or(PositionError)?;
        read_position(&mut Reader::new(payload), partitions).ok_or(PositionError)
    }

    /// Says why [`Self::decode`] has refused `bytes`: they are damaged, or of another release.
    pub fn describe_refusal(bytes: &[u8], binding: u64) -> String {
        match strip_checksum(bytes, binding) {
            Some(&[found, ..]) if found != VERSION => {
                format!("the position has {}", describe_token_version(found, VERSION))
            }
            _ => PositionError.to_string(),
        }
    }
}

/// Every version ends with the same checksum.
fn strip_checksum(bytes: &[u8], binding: u64) -> Option<&[u8]> {
    let (payload, checksum) = bytes.split_last_chunk()?;
    (xxh3_64_with_seed(payload, binding) == u64::from_le_bytes(*checksum)).then_some(payload)
}

fn read_position(reader: &mut Reader<'_>, partitions: u32) -> Option<FeedPosition> {
    reader.u8().filter(|version| *version == VERSION)?;
    let mut position = FeedPosition::new(FeedOrigin::from_u8(reader.u8()?)?);
    position.topology.version = reader.u64()?;
    position.topology.departures = reader.u64()?;
    position.topology.sized_since = reader.u64()?;
    position.caught_up_at = Horizon::read(reader)?;
    position.copies = reader.u8()?;
    while !reader.is_empty() {
        let node = position.nodes.entry(NodeId(reader.u128()?)).or_default();
        node.is_unstarted = reader.u8()? != 0;
        for _ in 0..reader.u16()? {
            let partition = reader.u16().filter(|id| u32::from(*id) < partitions)?;
            node.offsets.insert(PartitionId(partition), LogOffset::read(reader)?);
        }
    }
    Some(position)
}

/// The cluster as the coordinator's node knows it when the request arrives.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeedCluster {
    pub topology: TopologySummary,
    /// The nodes of the old and the new placement table.
    pub nodes: BTreeSet<NodeId>,
    pub unreachable: BTreeSet<NodeId>,
    /// Number of replicas of each partition.
    pub replicas: u8,
    pub horizon: Horizon,
    /// Whether the cluster has or had a partner region.
    pub can_have_imports: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixed_bytes::pin_bytes;

    #[test]
    fn other_version_is_told_from_damage() {
        for (version, words) in [(0, "an older build"), (2, "a newer release")] {
            let mut bytes = FeedPosition::default().encode(7);
            bytes[0] = version;
            assert!(FeedPosition::describe_refusal(&bytes, 7).contains("damaged"));
            let (payload, checksum) = bytes.split_last_chunk_mut().unwrap();
            *checksum = xxh3_64_with_seed(payload, 7).to_le_bytes();
            assert_eq!(FeedPosition::decode(&bytes, 7, 16), Err(PositionError));
            assert!(FeedPosition::describe_refusal(&bytes, 7).contains(words));
        }
    }

    #[test]
    fn position_has_fixed_bytes() {
        let offsets = [(PartitionId(8), LogOffset { index: 9, stamp: 10 })].into();
        let position = FeedPosition {
            origin: FeedOrigin::Oldest,
            topology: TopologySummary { version: 2, departures: 3, sized_since: 4 },
            caught_up_at: Horizon { cycle: crate::Cycle(5), stable_point: crate::Hlc(6) },
            copies: 7,
            nodes: [(NodeId(11), NodePosition { is_unstarted: true, offsets })].into(),
        };
        let bytes = pin_bytes("feed_position", &position.encode(12));
        assert_eq!(FeedPosition::decode(&bytes, 12, 16), Ok(position));
    }
}
