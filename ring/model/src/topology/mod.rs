//! What an operator asks of a cluster.

mod version;

pub use version::{ClusterVersion, VersionRaise};

/// A change of the topology, which `coronet-ring` plans and a client only passes on.
pub trait TopologyChange {
    fn encode_change(&self) -> Vec<u8>;
}
