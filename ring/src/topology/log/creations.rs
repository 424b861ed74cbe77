//! Proposals that create a keyspace.

use super::{Output, TopologyLog};
use crate::keyspace::KeyspaceDefinition;
use crate::topology::Topology;
use crate::topology::codec::{decode_creation, encode_creation};

/// Clients can ask a leader without a majority for any number of keyspaces.
const MAX_UNCOMMITTED_ENTRIES: u64 = 32;

impl TopologyLog {
    /// Like [`Self::propose`]. The first creation of a name enters the topology.
    pub fn propose_creation(
        &mut self,
        definition: &KeyspaceDefinition,
        known: &Topology,
    ) -> Output {
        let entry = encode_creation(definition);
        if !self.is_leader() {
            return self.forward_proposal(entry, known);
        }
        self.append_creation(entry);
        self.take_output()
    }

    pub(super) fn append_creation(&mut self, entry: Vec<u8>) {
        let uncommitted = self.last_index().get().saturating_sub(self.raft.commit_index().get());
        if self.is_leader()
            && uncommitted < MAX_UNCOMMITTED_ENTRIES
            && decode_creation(&entry).and_then(|it| self.topology()?.apply_creation(it)).is_some()
        {
            self.append_entry(entry);
        }
    }
}
