//! The environment of the engine: clock, disk, randomness and tasks.
//!
//! The engine is generic over [`Env`]. In production it is the `io_uring` runtime of one core, in
//! tests a deterministic simulator. No other code of this crate accesses time, files or randomness.
//!
//! The engine is single-threaded: futures are not `Send`, and values are shared with `Rc`.

mod buffer;

pub use buffer::{AlignedBuf, PAGE_BYTES, clear_buffer_pool};

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A monotonic point in time, in nanoseconds since an arbitrary origin of the environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Nanos(pub u64);

impl Nanos {
    /// Time elapsed since `earlier`; zero when `earlier` is later.
    pub fn since(self, earlier: Nanos) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The point in time `by` later; saturates.
    pub fn after(self, by: Duration) -> Nanos {
        Nanos(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Scheduling class of a task. Each class has its own queue and share of the core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TaskClass {
    /// Client requests, and what they wait for: writing and syncing the WAL.
    Foreground,
    /// Flushes of memtables.
    Flush,
    /// Compactions of SSTables.
    Compaction,
    /// Work without urgency: scrubbing, preparing WAL segments, deleting files.
    Background,
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Opens an existing file for reading.
    Read,
    /// Opens an existing file for reading and writing, after the last write of any other process
    /// has completed: see [`File`].
    ReadWrite,
    /// Creates a file for reading and writing; fails with `AlreadyExists` if it exists.
    CreateNew,
}

/// One open file. Clones share the same open file; it is closed when the last clone drops.
///
/// A file that was opened for writing is locked until it is closed and its last operation has
/// completed. Writes can outlive a killed process, and so does the lock: the next process that
/// opens the file for writing waits until the last write has completed.
///
/// Direct I/O: offsets and lengths of reads are multiples of [`File::read_unit`], those of writes
/// are multiples of [`PAGE_BYTES`].
#[allow(clippy::len_without_is_empty)] // `len` is a system call
pub trait File: Clone + 'static {
    /// Granularity of reads, bytes: a power of two, at most [`PAGE_BYTES`]. Constant while the file
    /// is open.
    fn read_unit(&self) -> usize;

    /// Reads `len` bytes at `offset`. The result is shorter than `len` only when the file ends
    /// before `offset + len`.
    fn read_at(&self, offset: u64, len: usize) -> impl Future<Output = io::Result<AlignedBuf>>;

    /// Writes the whole buffer at `offset`, extending the file if necessary, and returns the buffer
    /// for reuse. After an error any part of the range may have been written.
    fn write_at(
        &self,
        offset: u64,
        buf: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)>;

    /// Like [`File::write_at`], and makes this write durable (`RWF_DSYNC`). Earlier writes may stay
    /// unsynced.
    fn write_synced_at(
        &self,
        offset: u64,
        buf: AlignedBuf,
    ) -> impl Future<Output = (io::Result<()>, AlignedBuf)>;

    /// Makes every completed write and the file's length durable (`fdatasync`). After an error the
    /// state of earlier unsynced writes is unknown.
    fn sync(&self) -> impl Future<Output = io::Result<()>>;

    /// The file's length in bytes.
    fn len(&self) -> impl Future<Output = io::Result<u64>>;

    /// Truncates the file or extends it with zeros for which the disk has room. Slow.
    fn set_len(&self, len: u64) -> impl Future<Output = io::Result<()>>;
}

/// The environment of one core. Clones are handles to the same environment.
pub trait Env: Clone + 'static {
    /// An open file of this environment.
    type File: File;

    /// Monotonic time.
    fn now(&self) -> Nanos;

    /// Wall-clock time in microseconds since the Unix epoch. It may jump, so it must not order
    /// events on its own.
    fn wall_micros(&self) -> u64;

    /// A random number for ids and jitter. The simulator derives it from its seed.
    fn random(&self) -> u64;

    /// Starts a detached task on this core.
    fn spawn(&self, class: TaskClass, task: impl Future<Output = ()> + 'static);

    /// Raises the share of [`TaskClass::Compaction`]: from its usual one at `urgency` 0 to that of
    /// [`TaskClass::Foreground`] at 1. Environments without shares ignore it.
    fn set_compaction_urgency(&self, _urgency: f64) {}

    /// Whether the disk of `dir` is known to be less than half full. Does not wait for the disk.
    fn is_disk_half_empty(&self, _dir: &Path) -> bool {
        false
    }

    /// Completes after at least `duration`.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Cooperative yield: lets waiting foreground work run, and returns at once if there is none.
    /// Long loops call it every 20 to 50 microseconds of CPU time.
    fn coop(&self) -> impl Future<Output = ()>;

    /// Opens a file for direct I/O; see [`File`] for alignment and locking.
    fn open(&self, path: &Path, mode: OpenMode) -> impl Future<Output = io::Result<Self::File>>;

    /// Deletes a file. Durable after [`Env::sync_dir`] of its directory.
    fn remove(&self, path: &Path) -> impl Future<Output = io::Result<()>>;

    /// Renames a file or directory, replacing an existing file. Durable after [`Env::sync_dir`].
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = io::Result<()>>;

    /// Creates a hard link. Durable after [`Env::sync_dir`].
    fn link(&self, existing: &Path, new: &Path) -> impl Future<Output = io::Result<()>>;

    /// Creates a directory and its parents; succeeds if it exists.
    fn create_dir_all(&self, path: &Path) -> impl Future<Output = io::Result<()>>;

    /// Deletes an empty directory.
    fn remove_dir(&self, path: &Path) -> impl Future<Output = io::Result<()>>;

    /// The files and directories in a directory, sorted by name. Fails with `NotFound` if it does
    /// not exist.
    fn list(&self, dir: &Path) -> impl Future<Output = io::Result<Vec<PathBuf>>>;

    /// Makes creations, deletions and renames in a directory durable.
    fn sync_dir(&self, dir: &Path) -> impl Future<Output = io::Result<()>>;
}
