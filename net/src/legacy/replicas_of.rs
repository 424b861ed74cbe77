//! `Topology::replicas_of` for a partition, as in 57a38a05, and for a key. It needs the feature,
//! because a generic argument breaks the inference in `replicas_of(key.as_ref())`.

use coronet_ring::{NodeId, PartitionId, Subpartition};

use crate::client::Topology;

pub trait KeyOrPartition {
    fn locate(self, topology: &Topology) -> Option<Subpartition>;
}

impl KeyOrPartition for PartitionId {
    fn locate(self, _: &Topology) -> Option<Subpartition> {
        Some(Subpartition::whole(self))
    }
}

impl<K: AsRef<[u8]> + ?Sized> KeyOrPartition for &K {
    fn locate(self, topology: &Topology) -> Option<Subpartition> {
        topology.locate_key(self.as_ref())
    }
}

impl Topology {
    /// The replicas in order of preference. A split partition stands for its first subpartition.
    pub fn replicas_of(&self, place: impl KeyOrPartition) -> Vec<NodeId> {
        place.locate(self).map_or_else(Vec::new, |at| self.preference_list(at))
    }
}
