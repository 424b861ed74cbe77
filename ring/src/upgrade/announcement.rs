//! What a node tells the others about its release.

use crate::bytes::{Reader, read_text, write_text};
use crate::topology::ClusterVersion;

const MAX_NAME_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    /// The version number, as `coronetd --version` prints it.
    pub name: String,
    /// The newest cluster version that the release supports.
    pub supported: ClusterVersion,
    /// The release links to no node that supports less. It is not announced.
    pub oldest: ClusterVersion,
}

impl Release {
    pub fn this() -> Release {
        Release {
            name: env!("CARGO_PKG_VERSION").to_owned(),
            supported: ClusterVersion::NEWEST,
            oldest: ClusterVersion::OLDEST,
        }
    }
}

/// Encoded as supported, pledged and current version 1 each, `is_new` 1, the name of the release
/// (length 2, UTF-8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    pub release: Release,
    /// No release that supports less starts on the node's data directory.
    pub pledged: ClusterVersion,
    /// The version of the cluster, as far as the node knows.
    pub current: ClusterVersion,
    /// The process has started without a stored view of the cluster.
    pub is_new: bool,
}

impl Announcement {
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend([self.release.supported.0, self.pledged.0, self.current.0]);
        into.push(self.is_new.into());
        write_text(&self.release.name, into);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Announcement> {
        let [supported, pledged, current] = reader.array()?.map(ClusterVersion);
        let is_new = reader.u8()? != 0;
        let release = Release {
            name: read_text(reader, MAX_NAME_BYTES)?,
            supported,
            oldest: ClusterVersion::FIRST,
        };
        Some(Announcement { release, pledged, current, is_new })
    }
}
