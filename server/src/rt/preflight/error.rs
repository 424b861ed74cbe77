//! Errors of the start-up checks, with their fixes and exit codes.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use coronet_text::format_bytes;

/// Reason why a node cannot start on this machine.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("Linux {found} is too old; fix: boot a kernel of version 6.1 or later")]
    Kernel {
        /// The running version.
        found: String,
    },
    #[error("io_uring is not available ({cause}); fix: {fix}")]
    IoUring { cause: String, fix: &'static str },
    #[error(
        "only {} of memory may be locked, {} are needed; fix: set \
         LimitMEMLOCK=infinity in the systemd unit, or run `ulimit -l unlimited`",
        format_bytes(*have),
        format_bytes(*need)
    )]
    LockedMemory { have: u64, need: u64, cores: usize },
    #[error(
        "only {have} files may be open, {need} are needed; fix: set LimitNOFILE={need} in the \
         systemd unit, or run `ulimit -n {need}`"
    )]
    OpenFiles {
        /// Hard limit.
        have: u64,
        need: u64,
    },
    #[error(
        "data directory {}: {cause}; fix: {}",
        path.display(), suggest_dir_fix(path, cause)
    )]
    DataDir { path: PathBuf, cause: io::Error },
    #[error(
        "data directory {}: the file system does not support direct I/O ({cause}); fix: move it to \
         ext4 or xfs with sectors of at most 4 KiB, and name it with --data-dir or data_dir",
        path.display()
    )]
    DirectIo { path: PathBuf, cause: io::Error },
    #[error(
        "data directory {}: {cause}, so a power failure would lose acknowledged writes; fix: use a \
         disk whose syncs last (docs/operating/MACHINE.md), or set write.allow_volatile_disk",
        path.display()
    )]
    Volatile { path: PathBuf, cause: String },
    #[error(
        "data directory {}: only {} are free, {} are needed; fix: free space there, \
         or choose another directory",
        path.display(),
        format_bytes(*have),
        format_bytes(*need)
    )]
    Space {
        path: PathBuf,
        /// Bytes available to this user.
        have: u64,
        need: u64,
    },
    #[error(
        "data directory {}: in use by another process; fix: stop that process (`fuser {}/LOCK` \
         shows its pid), or choose another directory", path.display(), path.display()
    )]
    InUse { path: PathBuf },
    #[error("cannot listen on {address} ({cause}); fix: {fix}")]
    Port { address: SocketAddr, cause: io::Error, fix: &'static str },
    #[error(
        "{configured} cores are configured, this process may use {have}; fix: configure at most \
         {have}, or widen the CPU set of the process"
    )]
    Cores {
        configured: usize,
        /// CPUs that the process may use.
        have: usize,
    },
}

impl StartError {
    pub fn exit_code(&self) -> u8 {
        match self {
            StartError::Kernel { .. } => 70,
            StartError::IoUring { .. } => 71,
            StartError::LockedMemory { .. } => 72,
            StartError::OpenFiles { .. } => 73,
            StartError::DataDir { cause, .. } if is_disk_full(cause) => 76,
            StartError::DataDir { .. } => 74,
            StartError::DirectIo { .. } | StartError::Volatile { .. } => 75,
            StartError::Space { .. } => 76,
            StartError::InUse { .. } => 77,
            StartError::Port { .. } => 78,
            StartError::Cores { .. } => 79,
        }
    }
}

pub(crate) fn is_disk_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn suggest_dir_fix(dir: &Path, cause: &io::Error) -> String {
    match cause.kind() {
        io::ErrorKind::PermissionDenied if dir.is_dir() => format!(
            "let this user own, read and write it and all in it: `chown -R {} {}`",
            rustix::process::geteuid().as_raw(),
            dir.display()
        ),
        io::ErrorKind::ReadOnlyFilesystem => {
            "mount it for writing, or add it to ReadWritePaths in the systemd unit".to_owned()
        }
        _ if is_disk_full(cause) => "free space there".to_owned(),
        _ => "create it and make this user its owner".to_owned(),
    }
}
