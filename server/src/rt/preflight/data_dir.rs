//! Checks of the data directory: access, lock, direct I/O and free space.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::StartError;

pub(super) const LOCK_FILE: &str = "LOCK";

/// Locks the data directory until it is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    _file: File,
}

/// Creates the directory and locks it.
pub(super) fn check_data_dir(path: &Path) -> Result<DirLock, StartError> {
    let broken = |cause| StartError::DataDir { path: path.to_owned(), cause };
    fs::create_dir_all(path).map_err(broken)?;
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
    match opened {
        Ok(_) => Ok("supported".to_owned()),
        // A full disk says nothing about direct I/O, and `check_space` reports it.
        Err(cause) if is_disk_full(&cause) => Ok("not checked, the disk is full".to_owned()),
        Err(cause) if cause.raw_os_error() == Some(libc::EINVAL) => {
            Err(StartError::DirectIo { path: path.to_owned(), cause })
        }
        Err(cause) => Err(StartError::DataDir { path: path.to_owned(), cause }),
    }
}

fn is_disk_full(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

pub(super) fn check_space(path: &Path, required: u64) -> Result<String, StartError> {
    let have = read_free_bytes(path)
        .map_err(|cause| StartError::DataDir { path: path.to_owned(), cause })?;
    if have >= required {
        Ok(format!("{have} bytes free, {required} needed"))
    } else {
        Err(StartError::Space { path: path.to_owned(), have, need: required })
    }
}

#[allow(unsafe_code)]
fn read_free_bytes(path: &Path) -> io::Result<u64> {
    use std::os::unix::ffi::OsStrExt;
    let path = std::ffi::CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: plain data, for which all zeros is valid.
    let mut stat: libc::statvfs = unsafe { std::mem::zeroed() };
    // SAFETY: a terminated path and one writable statvfs.
    if unsafe { libc::statvfs(path.as_ptr(), &raw mut stat) } != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}
