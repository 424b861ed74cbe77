//! The [cluster version](crate::upgrade) in the document.
//!
//! A raise leaves the version of the document as it is. Of two documents, the higher cluster
//! version holds.

use super::Topology;
use crate::topology::{ClusterVersion, VersionRaise};

impl Topology {
    /// What the log has committed. A format or message above [`ClusterVersion::OLDEST`] waits for it.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version
    }

    #[must_use]
    pub fn apply_raise(&self, raise: VersionRaise) -> Topology {
        let mut next = self.clone();
        if raise.placed_since == self.placed_since {
            next.adopt_cluster_version(raise.to);
        }
        next
    }

    /// Returns whether the version has risen.
    pub fn adopt_cluster_version(&mut self, version: ClusterVersion) -> bool {
        let is_newer = version > self.cluster_version;
        self.cluster_version = self.cluster_version.max(version);
        is_newer
    }

    pub(crate) fn without_cluster_version(&self) -> Topology {
        Topology { cluster_version: ClusterVersion::FIRST, ..self.clone() }
    }
}
