//! Errors of `coronetd`, one line each, and their exit codes.

use coronet_net::client::tls::TlsFileError;

use crate::config::ConfigError;
use crate::data_dir::DataDirError;
use crate::data_dir::migrate::MigrationError;
use crate::node::{IdentityError, OpenError};
use crate::rt::RtError;
use crate::rt::preflight::{StartError, is_disk_full};
use crate::security::users_file::UsersFileError;

#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tls(#[from] TlsFileError),
    #[error(transparent)]
    Users(#[from] UsersFileError),
    #[error(
        "no data directory is set; set data_dir in the settings file, pass --data-dir DIR, or run \
         `coronetd dev` for a temporary node"
    )]
    NoDataDir,
    #[error(
        "cannot open log.file {}: {cause}; create its directory and make this user the owner",
        path.display()
    )]
    LogFile { path: std::path::PathBuf, cause: std::io::Error },
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Migration(#[from] MigrationError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(
        "cannot read the stored cluster state: {0}; restore the file `cluster` in the data directory \
         from a backup; if this node has peers, remove the file instead, and it learns the state from \
         them"
    )]
    ClusterView(std::io::Error),
    #[error("{0}; check data_dir and cluster.name, which is fixed at the bootstrap")]
    Cluster(crate::node::ClusterError),
    #[error("cannot join the cluster of {address}: {cause}")]
    Join { address: String, cause: String },
    #[error(
        "the data directory belongs to a standalone node, which cannot join a cluster; use an empty \
         one, then copy the keys with `coronet export` and `coronet import`"
    )]
    JoinWithData,
    #[error(
        "the data directory belongs to node {found}, not to the one in cluster.replace: use an empty \
         directory, or remove the setting"
    )]
    ReplaceWithData { found: coronet_ring::NodeId },
    #[error(
        "this node was removed from its cluster and cannot return; to add the machine again, use an \
         empty data directory"
    )]
    Removed,
    #[error(
        "an older release runs at {}, and release {} cannot work beside it; the data directory is \
         unchanged: start the old coronetd on it again, or stop all nodes before you start the \
         first new one (docs/UPGRADING.md)",
        .0.join(", "),
        env!("CARGO_PKG_VERSION")
    )]
    OlderNodes(Vec<String>),
    #[error("cannot open the engine of {core}: {cause}; check the disk with `coronet doctor`")]
    Engine { core: coronet_ring::CoreId, cause: OpenError },
    #[error(
        "cannot close the engine of {core}: {cause}; writes acknowledged as durable are \
         safe; check the disk before the next start"
    )]
    Close { core: coronet_ring::CoreId, cause: coronet_lsm::Error },
    #[error("cannot create a temporary directory: {0}; pass --data-dir DIR")]
    TemporaryDir(String),
    #[error("cannot start node {node}: {cause}; check `ulimit -n` and `ulimit -u`")]
    Node { node: u16, cause: std::io::Error },
    #[error("node {node} failed; its last lines above give the cause")]
    NodeFailed {
        node: usize,
        /// `None` if a signal ended the node.
        code: Option<u8>,
    },
    #[error(transparent)]
    Runtime(#[from] RtError),
    #[error("cannot execute coronetd again: {0}; start the node")]
    Restart(std::io::Error),
    #[error("cannot install signal handlers: {0}; check `ulimit -n` and the seccomp profile")]
    Signals(std::io::Error),
    #[error("cannot start the thread that watches the disk: {0}; check `ulimit -u`")]
    DiskProbe(std::io::Error),
}

impl DaemonError {
    pub fn exit_code(&self) -> u8 {
        match self {
            DaemonError::LogFile { .. }
            | DaemonError::Config(_)
            | DaemonError::Tls(_)
            | DaemonError::Users(_)
            | DaemonError::NoDataDir => 64,
            // systemd retries 76, but not 65.
            DaemonError::DataDir(error) if error.is_disk_full() => 76,
            DaemonError::ClusterView(error) if is_disk_full(error) => 76,
            DaemonError::DataDir(_)
            | DaemonError::Migration(_)
            | DaemonError::Identity(_)
            | DaemonError::ClusterView(_)
            | DaemonError::Cluster(_)
            | DaemonError::JoinWithData
            | DaemonError::ReplaceWithData { .. }
            | DaemonError::OlderNodes(_)
            | DaemonError::Removed => 65,
            DaemonError::Join { .. } => 63,
            DaemonError::Engine { .. } => 66,
            DaemonError::Close { .. } => 67,
            DaemonError::TemporaryDir(_) => 68,
            DaemonError::Runtime(_)
            | DaemonError::Signals(_)
            | DaemonError::DiskProbe(_)
            | DaemonError::Restart(_)
            | DaemonError::Node { .. } => 69,
            DaemonError::NodeFailed { code, .. } => code.unwrap_or(69),
            DaemonError::Start(error) => error.exit_code(),
        }
    }
}
