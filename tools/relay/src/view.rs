//! A region at one moment, as its gateway has described it.

use std::rc::Rc;

use coronet_ring::bytes::Reader;
use coronet_ring::region::RegionId;
use coronet_ring::region::message::RegionState;
use coronet_ring::region::partners::{Partner, RegionCommand, Regions};
use coronet_ring::topology::ClusterVersion;
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId, PartitionMap, Subpartition, Topology};

use super::RelayError;

/// One subpartition of one keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyspacePartition {
    pub keyspace: KeyspaceId,
    pub subpartition: Subpartition,
}

impl KeyspacePartition {
    pub(super) fn whole(keyspace: KeyspaceId, partition: PartitionId) -> Self {
        KeyspacePartition { keyspace, subpartition: Subpartition::whole(partition) }
    }

    pub(super) fn split_to(self, splits: u8) -> impl Iterator<Item = Self> {
        self.subpartition.split_to(splits).map(move |subpartition| Self { subpartition, ..self })
    }
}

pub struct RegionView {
    pub state: RegionState,
    pub(super) topology: Rc<Topology>,
    partition_map: PartitionMap,
}

impl RegionView {
    /// `previous` supplies the topology if the reply omits it.
    pub fn decode(reply: &[u8], previous: Option<&RegionView>) -> Result<Self, RelayError> {
        let state = RegionState::read(&mut Reader::new(reply)).ok_or(RelayError::Malformed)?;
        let topology = match previous.filter(|_| state.topology.is_empty()) {
            Some(previous) => Rc::clone(&previous.topology),
            None => Rc::new(Topology::decode(&state.topology).map_err(|_| RelayError::Malformed)?),
        };
        let partition_map = PartitionMap::new(topology.table().partitions(), 1)
            .map_err(|_| RelayError::Malformed)?;
        Ok(RegionView { state, topology, partition_map })
    }

    pub fn id(&self) -> RegionId {
        RegionId(self.topology.origin())
    }

    pub fn regions(&self) -> &Regions {
        self.topology.regions()
    }

    /// May be outdated if the reply has omitted the topology, whose version a raise leaves as it is.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.topology.cluster_version()
    }

    pub fn has_ever_paired_with(&self, id: &RegionId) -> bool {
        self.regions().partners.contains_key(id) || self.regions().removed.contains(id)
    }

    pub(super) fn is_self_or_partner(&self, id: &RegionId) -> bool {
        *id == self.id() || self.regions().partners.contains_key(id)
    }

    pub(super) fn partitions(&self) -> u32 {
        self.partition_map.partitions()
    }

    /// The lowest cycle of any node that takes part in the cycles.
    pub(super) fn floor(&self) -> Cycle {
        Cycle(self.state.cycle.0.saturating_sub(1))
    }

    /// The command that makes this region a partner of another one.
    pub fn build_addition(&self, name: &str, addresses: &str) -> RegionCommand {
        let partner =
            Partner { name: name.to_owned(), addresses: addresses.to_owned(), floor: self.floor() };
        RegionCommand::Add(self.id(), partner)
    }

    /// Sums can be compared only between equal partitions.
    pub fn check_partitions(&self, other: &RegionView) -> Result<(), RelayError> {
        match self.partitions() == other.partitions() {
            true => Ok(()),
            false => Err(RelayError::Partitions(self.partitions(), other.partitions())),
        }
    }

    /// Fails unless this region may take objects from `other`.
    pub(super) fn check_partner(&self, other: &RegionView) -> Result<(), RelayError> {
        let partner = self.regions().partners.get(&other.id()).ok_or(RelayError::NotPaired)?;
        if other.state.cycle < partner.floor {
            return Err(RelayError::BelowFloor);
        }
        self.check_partitions(other)
    }

    pub(super) fn is_cut_off(&self) -> bool {
        self.state.nodes.len() * 2 < self.topology.present_nodes().len()
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.state.nodes.contains_key(&node)
    }

    pub(super) fn locate_key(&self, keyspace: KeyspaceId, key: &[u8]) -> KeyspacePartition {
        KeyspacePartition { keyspace, subpartition: self.partition_map.locate_key(key) }
    }

    /// The replicas that serve reads, reachable or not.
    pub(super) fn list_serving(&self, at: KeyspacePartition) -> Vec<NodeId> {
        let Some(replication) = self.state.keyspaces.get(&at.keyspace) else { return Vec::new() };
        self.topology.serving_replicas(at.subpartition, *replication)
    }

    pub(super) fn list_readable(&self, at: KeyspacePartition) -> Vec<NodeId> {
        self.list_serving(at).into_iter().filter(|node| self.is_reachable(*node)).collect()
    }

    /// Whether each write that a majority of its replicas has acknowledged is on a reachable one.
    pub(super) fn can_read_majorities(&self, keyspace: KeyspaceId) -> bool {
        self.topology.nodes().into_iter().all(|node| self.is_reachable(node))
            || self.topology.table().subpartitions().all(|subpartition| {
                let at = KeyspacePartition { keyspace, subpartition };
                self.list_readable(at).len() * 2 >= self.list_serving(at).len()
            })
    }

    /// The old and new replicas, except absent ones: those compare all keys when they return.
    pub(super) fn list_present(&self, at: KeyspacePartition) -> Vec<NodeId> {
        let Some(replication) = self.state.keyspaces.get(&at.keyspace) else { return Vec::new() };
        let replicas = self.topology.surviving_replicas(at.subpartition, *replication);
        replicas.into_iter().filter(|node| !self.topology.is_absent(*node)).collect()
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::placement::create_table;
    use coronet_ring::topology::Command;
    use coronet_ring::{Epoch, PlacedNode};

    use super::*;

    fn build_view(node: u128, cycle: u64, command: Option<RegionCommand>) -> RegionView {
        let nodes = vec![PlacedNode { id: NodeId(node), rack: "a".into(), weight: 1 }];
        let mut topology = Topology::bootstrap(create_table(Epoch(1), 4, 1, nodes).unwrap());
        if let Some(command) = command {
            topology = topology.apply(&Command::Region(command)).unwrap();
        }
        let mut state = RegionState { cycle: Cycle(cycle), ..RegionState::default() };
        topology.encode(&mut state.topology);
        let mut reply = Vec::new();
        state.write(&mut reply);
        RegionView::decode(&reply, None).unwrap()
    }

    #[test]
    fn only_a_partner_at_or_above_its_floor_is_accepted() {
        let home = build_view(1, 0, Some(build_view(2, 10, None).build_addition("west", "a:1")));
        let check = |node, cycle| home.check_partner(&build_view(node, cycle, None));
        assert!(check(2, 9).is_ok());
        assert!(matches!(check(2, 8), Err(RelayError::BelowFloor)));
        assert!(matches!(check(3, 10), Err(RelayError::NotPaired)));
    }
}
