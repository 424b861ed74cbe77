//! Errors of a data directory; each names the path, the cause and the fix.

use std::io;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::path::{Path, PathBuf};

use coronet_ring::PartitionMapError;
use coronet_ring::bytes::describe_version;

use super::file_error::{FileError, FileErrorKind};

#[derive(Debug, Clone, thiserror::Error)]
pub enum DataDirError {
    #[error("cannot {op} {path}: {message}; {fix}", path = path.display(), fix = suggest_fix(*kind))]
    Io { op: &'static str, path: PathBuf, kind: io::ErrorKind, message: String },
    #[error(
        "{path} {kind}; restore it from a backup of this data directory",
        path = path.display()
    )]
    Identity { path: PathBuf, kind: FileErrorKind },
    #[error("{} has {}", path.display(), describe_version(*found, *supported))]
    Version { path: PathBuf, found: u32, supported: u32 },
    /// Engines without an identity file.
    #[error(
        "{path} contains data, but its identity file `node` is missing; restore the file from a \
         backup, or use an empty directory",
        path = path.display()
    )]
    Orphaned { path: PathBuf },
    /// The data directory's partitions cannot be divided among the cores.
    #[error("{0}; change cores.data or partitions")]
    Placement(#[from] PartitionMapError),
    #[error(
        "the disk is too full to change from {from} to {to} data cores; free up to {} MiB, or set cores.data \
         to {from}",
        needed_bytes.div_ceil(1 << 20)
    )]
    NoRoomForCores { from: u16, to: u16, needed_bytes: u64 },
    #[error("{0}")]
    Engine(#[from] coronet_lsm::Error),
}

impl DataDirError {
    pub(crate) fn is_disk_full(&self) -> bool {
        matches!(self, DataDirError::Io { kind: StorageFull | QuotaExceeded, .. })
            || matches!(self, DataDirError::NoRoomForCores { .. })
            || matches!(self, DataDirError::Engine(error) if error.is_disk_full())
    }

    pub(super) fn identity(path: &Path, error: FileError) -> Self {
        let path = path.to_owned();
        match error.kind {
            FileErrorKind::Version { found, supported } => {
                DataDirError::Version { path, found, supported }
            }
            kind => DataDirError::Identity { path, kind },
        }
    }

    pub(super) fn io(op: &'static str, path: &Path, error: &io::Error) -> Self {
        DataDirError::Io {
            op,
            path: path.to_owned(),
            kind: error.kind(),
            message: error.to_string(),
        }
    }
}

fn suggest_fix(kind: io::ErrorKind) -> &'static str {
    match kind {
        StorageFull | QuotaExceeded => "free space on that disk",
        _ => "check the path, its permissions and the disk",
    }
}
