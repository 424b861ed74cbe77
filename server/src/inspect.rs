//! Reads the small files of a data directory offline, with the parsers of the node.
//!
//! Pure functions over the bytes of one file, for tools and fuzzing. `coronet_lsm::inspect` reads
//! the files of an engine.

use std::path::Path;

use crate::data_dir::migrate::clean_shutdown;
use coronet_ring::gossip::codec::{self, FormatError};
use coronet_ring::gossip::snapshot::{self, Snapshot};
use coronet_ring::topology::ClusterVersion;
use coronet_ring::topology::log::STATE_VERSION;
use coronet_ring::{Horizon, NodeId, Topology};

use crate::data_dir::{CleanShutdown, FileError, FileErrorKind, Identity, identity};
use crate::node::state_file::{
    CLUSTER_VIEW, HEADER_BYTES, HORIZON, HORIZON_VERSION, MASK_SECRET, MASK_SECRET_VERSION,
    TOPOLOGY_LOG, decode_horizon, decode_log_owner, decode_mask_secret, decode_stored_topology,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    /// `node`: identity of the data directory.
    Identity,
    /// `clean_shutdown`: record of a clean shutdown.
    CleanShutdown,
    /// `cluster`: members, keyspaces and placement as of the last run.
    ClusterView,
    /// `topology`: term, vote and entries of the topology log.
    TopologyLog,
    /// `horizon`: cycle of garbage collection and stable point.
    Horizon,
    /// `mask_secret`: masks keys in logs and reports.
    MaskSecret,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    Identity(Identity),
    CleanShutdown(CleanShutdown),
    /// The gossip snapshot and its decoded topology, if it has one.
    ClusterView(Box<Snapshot>, Option<Box<Topology>>),
    /// Holds the id of the node that owns the log.
    TopologyLog(NodeId),
    Horizon(Horizon),
    /// The secret is left out.
    MaskSecret {
        drawn_at: u64,
    },
}

/// The file `cluster` with another view and the same pledge. [`FileKind::read`] must accept `file`.
pub fn replace_cluster_view(file: &[u8], view: Snapshot) -> Vec<u8> {
    let newest = ClusterVersion::NEWEST;
    let pledge = snapshot::decode_pledge(file.get(HEADER_BYTES..).unwrap_or_default(), newest);
    let mut content = Vec::new();
    view.encode_pledged(pledge.unwrap_or(newest), &mut content);
    CLUSTER_VIEW.encode(&content).to_vec()
}

impl FileKind {
    pub const ALL: [FileKind; 6] = [
        FileKind::Identity,
        FileKind::CleanShutdown,
        FileKind::ClusterView,
        FileKind::TopologyLog,
        FileKind::Horizon,
        FileKind::MaskSecret,
    ];

    /// File name in a data directory.
    pub fn name(self) -> &'static str {
        match self {
            FileKind::Identity => "node",
            FileKind::CleanShutdown => "clean_shutdown",
            FileKind::ClusterView => CLUSTER_VIEW.name,
            FileKind::TopologyLog => TOPOLOGY_LOG.name,
            FileKind::Horizon => HORIZON.name,
            FileKind::MaskSecret => MASK_SECRET.name,
        }
    }

    /// What messages call the file, without an article.
    pub fn description(self) -> &'static str {
        match self {
            FileKind::Identity => "identity of a data directory",
            FileKind::CleanShutdown => "clean shutdown record",
            FileKind::ClusterView => "cluster state",
            FileKind::TopologyLog => "topology log",
            FileKind::Horizon => "horizon of garbage collection",
            FileKind::MaskSecret => "secret that masks keys",
        }
    }

    /// The newest format version that this release writes and reads.
    pub fn version(self) -> u32 {
        match self {
            FileKind::Identity => identity::VERSION,
            FileKind::CleanShutdown => clean_shutdown::VERSION,
            FileKind::ClusterView => codec::STORED_VERSION.into(),
            FileKind::TopologyLog => STATE_VERSION.into(),
            FileKind::Horizon => HORIZON_VERSION.into(),
            FileKind::MaskSecret => MASK_SECRET_VERSION.into(),
        }
    }

    /// The format version of a file that [`Self::read`] accepts.
    pub fn version_of(self, bytes: &[u8]) -> u32 {
        match bytes.get(HEADER_BYTES) {
            Some(&version) if self == FileKind::ClusterView => version.into(),
            _ => self.version(),
        }
    }

    pub fn from_magic(bytes: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| bytes.starts_with(kind.magic()))
    }

    /// `NAME.new` is a temporary file that was about to replace `NAME`.
    pub fn from_path(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let name = name.strip_suffix(".new").unwrap_or(name);
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    fn magic(self) -> &'static [u8; 8] {
        match self {
            FileKind::Identity => identity::MAGIC,
            FileKind::CleanShutdown => clean_shutdown::MAGIC,
            FileKind::ClusterView => CLUSTER_VIEW.magic,
            FileKind::TopologyLog => TOPOLOGY_LOG.magic,
            FileKind::Horizon => HORIZON.magic,
            FileKind::MaskSecret => MASK_SECRET.magic,
        }
    }

    /// Decodes a file of this kind.
    ///
    /// # Errors
    /// If the file is damaged or has another format version; the error gives the offset.
    pub fn read(self, bytes: &[u8]) -> Result<Content, FileError> {
        match self {
            FileKind::Identity => Identity::parse_current(bytes).map(Content::Identity),
            FileKind::CleanShutdown => CleanShutdown::parse(bytes).map(Content::CleanShutdown),
            FileKind::ClusterView => decode_cluster_view(CLUSTER_VIEW.decode_content(bytes)?),
            FileKind::Horizon => {
                decode_horizon(HORIZON.decode_content(bytes)?).map(Content::Horizon)
            }
            FileKind::MaskSecret => {
                decode_mask_secret(bytes).map(|it| Content::MaskSecret { drawn_at: it.drawn_at })
            }
            FileKind::TopologyLog => {
                decode_log_owner(TOPOLOGY_LOG.decode_content(bytes)?).map(Content::TopologyLog)
            }
        }
    }
}

fn decode_cluster_view(content: &[u8]) -> Result<Content, FileError> {
    let stored = snapshot::decode(content);
    let stored = stored.map_err(|error| to_file_error(FileKind::ClusterView, error))?;
    let topology = decode_stored_topology(&stored)?;
    Ok(Content::ClusterView(Box::new(stored), topology.map(Box::new)))
}

/// Converts an error in content whose checksum is correct.
fn to_file_error(kind: FileKind, unreadable: FormatError) -> FileError {
    let what = match unreadable {
        FormatError::Version(found) => {
            FileErrorKind::Version { found: found.into(), supported: kind.version() }
        }
        FormatError::Damaged => FileErrorKind::Invalid("content that cannot be decoded"),
    };
    FileError::new(HEADER_BYTES, what)
}

#[cfg(test)]
mod tests {
    use coronet_lsm::env::PAGE_BYTES;
    use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
    use coronet_ring::gossip::message::{Body, Message};
    use coronet_ring::gossip::state::{BootstrapConfig, Gossip};
    use coronet_ring::keyspace::KeyspaceDefinition;
    use coronet_ring::{Conflicts, Incarnation, NodeId};

    use super::*;

    fn build_keyspace(name: &str) -> KeyspaceDefinition {
        KeyspaceDefinition {
            name: name.to_owned(),
            version: 3,
            author: NodeId(5),
            dropped: false,
            n: 3,
            r: 2,
            w: 2,
            conflicts: Conflicts::Siblings,
            options: vec![("ttl".to_owned(), "90".to_owned())],
        }
    }

    /// A valid file of each kind.
    fn encode_files() -> [(FileKind, Vec<u8>); 3] {
        let identity = Identity {
            node_id: NodeId(7),
            incarnation: Incarnation(9),
            partitions: 64,
            cores: 2,
            generation: 1,
        };
        [
            (FileKind::Identity, identity.encode().to_vec()),
            (FileKind::CleanShutdown, crate::fixed_bytes::read_pinned_bytes("file.clean_shutdown")),
            (FileKind::ClusterView, CLUSTER_VIEW.encode(&encode_view()).to_vec()),
        ]
    }

    fn encode_view() -> Vec<u8> {
        let me = Member {
            id: NodeId(7),
            version: MemberVersion { generation: 100, revision: 1 },
            incarnation: Incarnation(9),
            status: MemberStatus::Up,
            client_address: "127.0.0.1:4720".to_owned(),
            peer_address: "127.0.0.1:4721".to_owned(),
            rack: "a".to_owned(),
            weight: 1,
            cores: 2,
            topology: 0,
            cleaned: 0,
        };
        let addresses = [me.peer_address.clone()].into();
        let bootstrap = BootstrapConfig {
            cluster_id: 3,
            partitions: 64,
            max_replicas: 3,
            addresses,
            joined: None,
        };
        let mut gossip = Gossip::new(me, bootstrap);
        gossip.define_keyspace(build_keyspace("docs")).unwrap();
        let mut view = Vec::new();
        gossip.encode_snapshot(&mut view);
        view
    }

    #[test]
    fn kind_is_recognized_by_magic_and_name() {
        for (kind, bytes) in encode_files() {
            assert_eq!(FileKind::from_magic(&bytes), Some(kind));
            assert_eq!(
                FileKind::from_path(Path::new("/d").join(kind.name()).as_path()),
                Some(kind)
            );
            kind.read(&bytes).unwrap();
        }
        assert_eq!(FileKind::from_path(Path::new("/d/cluster.new")), Some(FileKind::ClusterView));
        assert_eq!(FileKind::from_path(Path::new("/d/LOCK")), None);
        assert_eq!(FileKind::from_magic(b"CORTABLE"), None);
    }

    #[test]
    fn flipped_byte_is_detected_in_every_kind() {
        for (kind, bytes) in encode_files() {
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
            for at in 0..used {
                let mut changed = bytes.clone();
                changed[at] ^= 0x10;
                assert!(kind.read(&changed).is_err(), "{kind:?}, byte {at}");
            }
            for len in 0..PAGE_BYTES {
                assert!(kind.read(&bytes[..len]).is_err(), "{kind:?}, {len} bytes");
            }
            let zeros = kind.read(&[0; PAGE_BYTES]).unwrap_err();
            assert_eq!(zeros, FileError::new(0, FileErrorKind::Zeros));
        }
    }

    #[test]
    fn newer_version_is_reported_for_every_kind() {
        let mut view = encode_view();
        view[0] = 9;
        let end = view.len() - 8;
        let check = xxhash_rust::xxh3::xxh3_64(&view[..end]);
        view[end..].copy_from_slice(&check.to_le_bytes());
        let [(_, mut identity), (_, mut record), ..] = encode_files();
        identity[8] = 9;
        record[8] = 9;
        for (kind, bytes, offset) in [
            (FileKind::Identity, identity, 8),
            (FileKind::CleanShutdown, record, 8),
            (FileKind::ClusterView, CLUSTER_VIEW.encode(&view).to_vec(), 16),
            (FileKind::TopologyLog, TOPOLOGY_LOG.encode(&[9]).to_vec(), 16),
            (FileKind::Horizon, HORIZON.encode(&[9]).to_vec(), 16),
        ] {
            let what = FileErrorKind::Version { found: 9, supported: kind.version() };
            assert_eq!(kind.read(&bytes), Err(FileError::new(offset, what)), "{kind:?}");
            assert!(what.to_string().ends_with("a newer release wrote it: upgrade coronetd"));
        }
    }

    #[test]
    fn invalid_content_with_a_valid_checksum_is_reported() {
        let mut view = encode_view();
        let end = view.len() - 8;
        view.truncate(end - 3);
        let check = xxhash_rust::xxh3::xxh3_64(&view);
        view.extend_from_slice(&check.to_le_bytes());
        let error = FileKind::ClusterView.read(&CLUSTER_VIEW.encode(&view)).unwrap_err();
        assert!(
            matches!(error, FileError { offset: 16, kind: FileErrorKind::Invalid(_) }),
            "{error:?}"
        );
    }

    #[test]
    fn node_refuses_a_newer_topology_or_log_and_names_the_cause() {
        let Snapshot { cluster, from, mut delta } = snapshot::decode(&encode_view()).unwrap();
        let mut topology = b"CRTP\x09".to_vec();
        topology.extend(xxhash_rust::xxh3::xxh3_64(&topology).to_le_bytes());
        delta.topology = Some(topology);
        let mut view = Vec::new();
        Message { cluster, from, body: Body::Delta(delta) }.encode(&mut view);
        view.extend(xxhash_rust::xxh3::xxh3_64(&view).to_le_bytes());
        for (file, content) in [(CLUSTER_VIEW, view), (TOPOLOGY_LOG, vec![9])] {
            let bytes = file.encode(&content);
            let kind = FileKind::from_magic(&bytes).unwrap();
            assert!(kind.read(&bytes).unwrap_err().kind.is_other_release());
            let sim = coronet_sim::Sim::new(1);
            let env = sim.node_env("a");
            sim.block_on(file.write(&env, Path::new("/"), &content)).unwrap();
            let stored = sim.block_on(crate::node::read_stored_cluster(&env, Path::new("/")));
            let error = stored.err().unwrap().to_string();
            assert!(error.contains(file.name) && error.contains("a newer release"), "{error}");
        }
    }
}
