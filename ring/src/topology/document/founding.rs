//! Foundings: each time the topology log begins anew, the versions of the document jump.
//!
//! The upper 32 bits of a version are its founding, so gossip prefers any version of the new log to
//! all versions of the old one.

use super::Topology;
use crate::ids::NodeId;

/// Versions of the document and terms of the log have their founding above this many bits.
pub(crate) const FOUNDING_SHIFT: u32 = 32;
/// A term has 48 bits.
const MAX_FOUNDING: u64 = u16::MAX as u64;

impl Topology {
    /// Identifies the log that has made this version; 0 for the cluster's first log.
    pub fn founding(&self) -> u64 {
        self.version >> FOUNDING_SHIFT
    }

    /// The first version of a new log. Distinct founders get distinct foundings. `None` if `founder`
    /// has no data, or the numbers are used up.
    pub(crate) fn refound(&self, founder: NodeId) -> Option<Topology> {
        let rank = self.nodes().iter().position(|node| *node == founder)? as u64;
        let founding = Some(self.founding() + 1 + rank).filter(|it| *it <= MAX_FOUNDING)?;
        let mut next = Topology { version: founding << FOUNDING_SHIFT, ..self.clone() };
        next.log_ends.push(self.version);
        Some(next)
    }

    /// Whether this version comes from a later log, whose founder did not know that `older` has
    /// moved or collected data. The data of a node with `older` does not fit this version.
    pub fn has_bypassed(&self, older: &Topology) -> bool {
        let step = older.collection_version();
        let is_included =
            |end: &u64| end >> FOUNDING_SHIFT == step >> FOUNDING_SHIFT && step <= *end;
        self.founding() > older.founding()
            && self.log_ends.first().is_some_and(|first| *first < step)
            && !self.log_ends.iter().any(is_included)
    }
}
