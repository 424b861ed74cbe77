//! Errors of the engine, and what each says about the fate of a request.

use crate::KeyspaceId;
use std::io;
use std::path::{Path, PathBuf};

/// Result of an engine operation.
pub type Result<T> = std::result::Result<T, Error>;

/// An engine error. Cloneable, because one failed WAL write fails many callers.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The operating system reported an error.
    #[error("{op} {path}: {message}", path = path.display())]
    Io {
        /// The operation, e.g. `read` or `sync`.
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error kind.
        kind: io::ErrorKind,
        /// The operating system's message.
        message: String,
    },
    /// Stored bytes do not match their checksum or their structure.
    #[error(
        "corruption in {path} at offset {offset}: {what} (see docs/operating/DAMAGE.md)",
        path = path.display()
    )]
    Corruption {
        /// The damaged file.
        path: PathBuf,
        /// Byte offset of the damaged structure.
        offset: u64,
        /// Description of the damage.
        what: String,
    },
    /// A file was written by an older or a newer release.
    #[error("{} has {}", path.display(), describe_version(*found, *supported))]
    UnknownVersion {
        /// The file that this release cannot read.
        path: PathBuf,
        /// The format version in the file.
        found: u32,
        /// The newest version this release reads.
        supported: u32,
    },
    /// A key, value or batch exceeds its limit. Not applied.
    #[error("{what} has {size} bytes, the limit is {limit}: use a smaller {what}")]
    TooLarge {
        /// `key`, `value` or `batch`.
        what: &'static str,
        /// The rejected size in bytes.
        size: usize,
        /// The largest accepted size in bytes.
        limit: usize,
    },
    /// Overload. Not applied; retry after a pause.
    #[error("engine is busy, the write was not applied: retry after {retry_after_ms} ms")]
    Busy {
        /// Suggested pause in milliseconds.
        retry_after_ms: u32,
    },
    /// The disk is full: the engine accepts deletes and serves reads. Not applied.
    #[error("disk is full, only deletes are accepted: delete data or free space")]
    DiskFull,
    /// A WAL write or sync failed. Every write fails until the engine is reopened; writes in flight
    /// may have been applied.
    #[error("the write-ahead log failed, writes are refused until the engine is reopened: {0}")]
    WalFailed(String),
    /// A compaction policy is invalid. Not applied.
    #[error("compaction policy: {0}")]
    Policy(String),
    /// The keyspace does not exist, exists already or cannot be changed. Not applied.
    #[error("keyspace {id} {what}")]
    Keyspace {
        /// The keyspace that the request named.
        id: KeyspaceId,
        /// Why the request failed.
        what: &'static str,
    },
    /// An option is out of range. Not applied.
    #[error("{0}")]
    BadOptions(String),
    /// The engine was closed.
    #[error("engine is closed: reopen it")]
    Closed,
}

/// Says which release wrote a file of another format version, and what to do.
pub(crate) fn describe_version(found: u32, supported: u32) -> String {
    let advice = match found < supported {
        true => {
            "an older release wrote it: start coronetd on its data directory to convert it (see \
             docs/UPGRADING.md)"
        }
        false => "a newer release wrote it: upgrade before opening this directory",
    };
    format!("format version {found}, this release reads version {supported}; {advice}")
}

impl Error {
    /// Wraps an operating system error of the operation `op`.
    pub fn io(op: &'static str, path: &Path, error: &io::Error) -> Self {
        Error::Io { op, path: path.to_owned(), kind: error.kind(), message: error.to_string() }
    }

    /// Damage in the file `path` at byte `offset`.
    pub fn corruption(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Error::Corruption { path: path.to_owned(), offset, what: what.into() }
    }

    /// The error that all later writes get once this error has stopped the WAL.
    pub(crate) fn to_wal_failure(&self) -> Self {
        match self {
            Error::WalFailed(_) | Error::Closed => self.clone(),
            other => Error::WalFailed(other.to_string()),
        }
    }

    /// Whether the disk or the user's quota is full.
    pub fn is_disk_full(&self) -> bool {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Error::DiskFull | Error::Io { kind: StorageFull | QuotaExceeded, .. })
    }
}
