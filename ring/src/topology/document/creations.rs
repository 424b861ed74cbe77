//! The first definition of each keyspace, on which the voters agree. Later ones travel by gossip.

use super::Topology;
use crate::keyspace::{KeyspaceDefinition, MAX_KEYSPACES};
use crate::topology::ClusterVersion;

/// Bounds the size of the document: 2 KiB for each of the most keyspaces.
const MAX_OPTION_BYTES: usize = 2 << 20;

impl Topology {
    /// The keyspaces whose creation the voters have decided, as they were then.
    pub fn creations(&self) -> impl Iterator<Item = &KeyspaceDefinition> {
        self.creations.values()
    }

    /// `None` if another creation was first.
    pub(crate) fn apply_creation(&self, definition: KeyspaceDefinition) -> Option<Topology> {
        let is_first = match self.creations.get(&definition.id()) {
            Some(known) => known.generation() < definition.generation(),
            None => self.creations.len() < MAX_KEYSPACES,
        };
        let options = self.creations().chain([&definition]).flat_map(|it| &it.options);
        let bytes: usize = options.map(|(name, value)| name.len() + value.len()).sum();
        if !is_first || bytes > MAX_OPTION_BYTES || self.cluster_version == ClusterVersion::FIRST {
            return None;
        }
        let mut next = Topology { version: self.version + 1, ..self.clone() };
        next.creations.insert(definition.id(), definition);
        Some(next)
    }
}
