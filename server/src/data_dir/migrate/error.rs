//! Errors of a migration; each says what became of the data and what to do.

use std::io;
use std::path::PathBuf;

use super::progress::to_mib;
use crate::data_dir::DataDirError;

#[derive(Debug, thiserror::Error)]
pub enum MigrationError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "converting {} from release 57a38a05 needs {} MiB of free space, there are {} MiB; the \
         data is unchanged: free space, or move the directory to a larger disk",
        dir.display(), to_mib(*needed), free >> 20
    )]
    Space { dir: PathBuf, free: u64, needed: u64 },
    /// A file of an old engine is damaged or missing.
    #[error(
        "cannot convert the data of release 57a38a05: {0}; the data is unchanged: start coronetd \
         of 57a38a05 on it and run `coronet scrub --now --wait`, which quarantines damaged blocks, \
         then upgrade again; if that release does not start, restore the directory from a copy"
    )]
    Damaged(coronet_lsm::Error),
    #[error(
        "cannot convert the data of release 57a38a05: {0}; the data is unchanged: check the disk \
         and its free space, then start again"
    )]
    Engine(coronet_lsm::Error),
    /// The file `cluster` or `keyspaces` cannot be read.
    #[error(
        "cannot convert the data of release 57a38a05: {0}; the data is unchanged: restore the \
         file from a copy; the file `cluster` of any other member also fits"
    )]
    View(String),
    #[error(
        "{} of release 57a38a05 has no placement, like a checkpoint or a standalone node, so in a \
         cluster it could delete keys that no other node has; the data is unchanged: copy the file \
         `cluster` from the data directory of any member into it, or start it as a standalone node, \
         which cannot return to that cluster",
        dir.display()
    )]
    NoPlacement { dir: PathBuf },
    #[error(
        "{} belongs to a cluster member of release 57a38a05, but cluster.initial_nodes is not set; \
         the data is unchanged: start the node with the settings of its cluster, or, to make it \
         standalone for good, rename the file `cluster` to `cluster.abandoned`",
        dir.display()
    )]
    Member { dir: PathBuf },
    #[error(
        "cannot read the record of the conversion: {0}; restore the file `converted` from a \
         checkpoint, or remove it: a standalone node then refuses the contexts that clients hold"
    )]
    Record(io::Error),
}

impl From<coronet_lsm::Error> for MigrationError {
    fn from(error: coronet_lsm::Error) -> Self {
        use coronet_lsm::Error::{Corruption, Io};
        match matches!(error, Corruption { .. } | Io { kind: io::ErrorKind::NotFound, .. }) {
            true => MigrationError::Damaged(error),
            false => MigrationError::Engine(error),
        }
    }
}
