//! Checks of the data directory: access, lock, durability, direct I/O and free space.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use coronet_lsm::env::{AlignedBuf, PAGE_BYTES};
use coronet_text::format_bytes;
use rustix::fs::{Access, AtFlags, CWD};
use rustix::io::Errno;
use tempfile::TempDir;

use super::{MIN_FREE_BYTES, StartError, is_disk_full};
use crate::machine::Machine;

pub(super) const LOCK_FILE: &str = "LOCK";
/// The files that a start opens, besides those of the engines.
const NODE_FILES: [&str; 8] = [
    LOCK_FILE,
    "node",
    "clean_shutdown",
    "converted",
    "cluster",
    "topology",
    "horizon",
    "mask_secret",
];

/// Locks the data directory until it is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

/// Creates the directory and locks it.
pub(super) fn check_data_dir(path: &Path) -> Result<DirLock, StartError> {
    let broken = |cause| StartError::DataDir { path: path.to_owned(), cause };
    fs::create_dir_all(path).map_err(broken)?;
    check_node_files(path).map_err(broken)?;
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(LOCK_FILE))
        .map_err(broken)?;
    match file.try_lock() {
        Ok(()) if is_same_file(&file, &path.join(LOCK_FILE)).map_err(broken)? => {
            Ok(DirLock { _file: file })
        }
        // `check_all` in another process removed the lock file after it was opened.
        Ok(()) => Err(StartError::InUse { path: path.to_owned() }),
        Err(TryLockError::WouldBlock) => Err(StartError::InUse { path: path.to_owned() }),
        Err(TryLockError::Error(cause)) => Err(broken(cause)),
    }
}

/// Finds what a run as another user has left. Skips foreign entries, such as `lost+found`.
fn check_node_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        if name.to_str().is_some_and(|name| NODE_FILES.contains(&name) || name.starts_with("gen-"))
        {
            check_access(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Fails only for a lack of permission: a running node may delete files meanwhile.
fn check_access(path: &Path) -> io::Result<()> {
    let is_wal = path.extension().is_some_and(|extension| extension == "wal");
    let mut access = Access::READ_OK;
    access.set(Access::WRITE_OK, path.is_dir() || is_wal || path.ends_with(LOCK_FILE));
    if rustix::fs::accessat(CWD, path, access, AtFlags::EACCESS) == Err(Errno::ACCESS) {
        let text = format!("this user lacks permission for {}", path.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
    }
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .flatten()
        .try_for_each(|entry| check_access(&entry.path()))
}

fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    Ok(file.metadata()?.ino() == fs::metadata(path)?.ino())
}

fn is_missing(path: &Path) -> bool {
    !path.as_os_str().is_empty() && !path.exists()
}

/// Paths that the check of the data directory creates.
pub(super) struct CreatedPaths {
    /// Directories that did not exist before, innermost first.
    dirs: Vec<PathBuf>,
    lock: Option<PathBuf>,
}

impl CreatedPaths {
    pub(super) fn before(dir: &Path) -> CreatedPaths {
        let dirs =
            dir.ancestors().take_while(|path| is_missing(path)).map(Path::to_owned).collect();
        let lock = dir.join(LOCK_FILE);
        CreatedPaths { dirs, lock: (!lock.exists()).then_some(lock) }
    }

    /// Leaves directories that are not empty, because another process uses them.
    pub(super) fn remove(self) {
        if let Some(lock) = self.lock {
            let _ = fs::remove_file(lock);
        }
        for dir in self.dirs {
            let _ = fs::remove_dir(dir);
        }
    }
}

pub(super) fn check_durability(path: &Path) -> Result<String, StartError> {
    match Machine::read(Path::new("/"), Some(path)).find_volatility() {
        Some(cause) => Err(StartError::Volatile { path: path.to_owned(), cause }),
        None => Ok("no sign that the disk loses what is synced".to_owned()),
    }
}

pub(super) fn check_direct_io(path: &Path) -> Result<String, StartError> {
    let probe = path.join(".direct-io-probe");
    let opened = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT)
        .open(&probe);
    // Fails if the probe could not be created.
    let _ = fs::remove_file(&probe);
    match opened.and_then(|file| write_page(&file)) {
        Ok(()) => Ok("supported".to_owned()),
        // A full disk says nothing about direct I/O, and `check_space` reports it.
        Err(cause) if is_disk_full(&cause) => Ok("not checked, the disk is full".to_owned()),
        Err(cause) if cause.raw_os_error() == Some(libc::EINVAL) => {
            Err(StartError::DirectIo { path: path.to_owned(), cause })
        }
        Err(cause) => Err(StartError::DataDir { path: path.to_owned(), cause }),
    }
}

/// A disk with larger sectors opens the file, and then refuses the pages of the engine.
fn write_page(file: &File) -> io::Result<()> {
    file.write_all_at(&AlignedBuf::zeroed(PAGE_BYTES), 0)
}

/// Creates a data directory in `TMPDIR`, or in `/var/tmp` if only that can hold a node: `/tmp` is
/// often a tmpfs, which is small and on Linux 6.1 has no direct I/O.
pub fn create_temporary_dir() -> io::Result<TempDir> {
    let create_in = |parent: &Path| TempDir::with_prefix_in("coronet-dev-", parent);
    let is_usable = |dir: &TempDir| {
        check_direct_io(dir.path()).is_ok() && check_space(dir.path(), MIN_FREE_BYTES).is_ok()
    };
    let usual = create_in(&std::env::temp_dir())?;
    if is_usable(&usual) {
        return Ok(usual);
    }
    Ok(create_in(Path::new("/var/tmp")).ok().filter(is_usable).unwrap_or(usual))
}

pub(super) fn check_space(path: &Path, required: u64) -> Result<String, StartError> {
    let have = read_free_bytes(path)
        .map_err(|cause| StartError::DataDir { path: path.to_owned(), cause })?;
    if have >= required {
        Ok(format!("{} free, {} needed", format_bytes(have), format_bytes(required)))
    } else {
        Err(StartError::Space { path: path.to_owned(), have, need: required })
    }
}

pub(in crate::rt) fn read_free_bytes(path: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(path)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
