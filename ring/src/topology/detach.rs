//! The topology of a copy that becomes a cluster of its own.

use super::Topology;

impl Topology {
    /// Has no other regions: garbage collection would wait for the partners of the original.
    pub(crate) fn detach(mut self, origin: u64) -> Topology {
        let partners = std::mem::take(&mut self.regions.partners);
        self.regions.removed.extend(partners.into_keys());
        Topology { origin, ..self }
    }
}
