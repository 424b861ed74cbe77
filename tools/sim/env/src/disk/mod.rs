//! A simulated disk that distinguishes synced from unsynced changes.
//!
//! The disk has no clock: the environment draws a latency and then completes the operation.

mod control;
mod crash;
mod directories;
mod faults;
mod inode;
mod packed;

pub use control::DiskImage;
pub(crate) use faults::Op;
pub use faults::{Faults, Latency};
pub use inode::SECTOR_BYTES;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use coronet_lsm::env::{AlignedBuf, Nanos, OpenMode, PAGE_BYTES};
use xxhash_rust::xxh3::xxh3_64;

use crate::rng::Rng;
use crate::trace::Tag;
use directories::{Directories, Entry};
use faults::build_injected_error;
use inode::Inode;

/// Counters since the creation of the disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub reads: u64,
    pub read_bytes: u64,
    /// Highest number of reads in progress at one time since [`Disk::reset_max_concurrent_reads`].
    pub max_concurrent_reads: u64,
    pub writes: u64,
    pub written_bytes: u64,
    /// Completed file syncs.
    pub syncs: u64,
    /// The part of `syncs` that belongs to a write and covers only that write.
    pub synced_writes: u64,
    /// Injected faults, and writes refused because the disk was full.
    pub faults: u64,
}

struct InflightWrite {
    ino: u64,
    offset: u64,
    buf: AlignedBuf,
}

/// The operations that a started directory sync covers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirSyncPoint {
    dir: u64,
    upto: u64,
}

struct State {
    directories: Directories,
    inodes: BTreeMap<u64, Inode>,
    /// Length of `inodes` after unreachable files were last freed.
    reachable_inodes: usize,
    is_copy_on_write: bool,
    packs_tables: bool,
    inflight: BTreeMap<u64, InflightWrite>,
    /// Writes that outlive the process that started them.
    late: BTreeMap<u64, InflightWrite>,
    next: u64,
    rng: Rng,
    faults: Faults,
    latency: Latency,
    /// Bytes per second, and the time at which all transfers so far have ended.
    queue: Option<(NonZeroU64, Nanos)>,
    stats: DiskStats,
    /// Reads in progress.
    reading: u64,
    trace_events: Vec<(Tag, u64, u64)>,
}

/// One node's disk. It survives the node's crashes.
pub struct Disk {
    state: RefCell<State>,
    read_unit: usize,
}

fn to_usize(n: u64) -> usize {
    usize::try_from(n).unwrap_or(usize::MAX)
}

impl State {
    fn inode(&mut self, ino: u64) -> &mut Inode {
        self.inodes.entry(ino).or_default()
    }

    fn issue_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn count_used_bytes(&self) -> u64 {
        let named_files = self.directories.list_named_files();
        let live =
            self.inodes.iter().filter(|(ino, file)| file.open > 0 || named_files.contains(ino));
        live.map(|(_, file)| file.len() as u64).sum()
    }

    fn check_space(&mut self, ino: u64, len: u64) -> io::Result<()> {
        let Some(capacity) = self.faults.capacity else { return Ok(()) };
        let growth = len.saturating_sub(self.inode(ino).len() as u64);
        let growth = growth.max(self.is_copy_on_write.into());
        if growth > 0 && self.count_used_bytes() + growth > capacity {
            self.stats.faults += 1;
            self.trace_events.push((Tag::Fault, 9, ino));
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Frees files without a name, handle or write in progress.
    fn free_unreachable_files(&mut self) {
        let reachable = self.directories.list_reachable_files();
        let State { inodes, inflight, late, .. } = self;
        inodes.retain(|ino, file| {
            file.open > 0
                || reachable.contains(ino)
                || inflight.values().chain(late.values()).any(|write| write.ino == *ino)
        });
        self.reachable_inodes = self.inodes.len();
    }

    /// The search visits all files, so it runs only after their number has grown by half.
    fn limit_unreachable_files(&mut self) {
        if self.inodes.len() > self.reachable_inodes + self.reachable_inodes / 2 {
            self.free_unreachable_files();
        }
    }

    /// Whether a process has the file open for writing, or a write of an earlier one is in flight.
    fn is_locked(&mut self, ino: u64) -> bool {
        !self.faults.ignores_locks
            && (self.inode(ino).is_locked || self.late.values().any(|write| write.ino == ino))
    }

    fn find_file(&self, path: &Path) -> io::Result<u64> {
        match self.directories.resolve(path)? {
            Entry::File(ino) => Ok(ino),
            Entry::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }
}

/// Operations of the environment.
impl Disk {
    pub(crate) fn new(rng: Rng, read_unit: usize) -> Self {
        Disk {
            read_unit,
            state: RefCell::new(State {
                directories: Directories::new(),
                inodes: BTreeMap::new(),
                reachable_inodes: 0,
                is_copy_on_write: false,
                packs_tables: false,
                inflight: BTreeMap::new(),
                late: BTreeMap::new(),
                next: directories::ROOT,
                rng,
                faults: Faults::none(),
                latency: Latency::default(),
                queue: None,
                stats: DiskStats::default(),
                reading: 0,
                trace_events: Vec::new(),
            }),
        }
    }

    /// Unit of the offsets and lengths of reads, bytes.
    pub(crate) fn read_unit(&self) -> usize {
        self.read_unit
    }

    /// Returns the time at which a transfer ends. Reads and writes take turns in the order of their
    /// arrival, and each counts as at least one page.
    pub(crate) fn queue_transfer(&self, now: Nanos, bytes: usize) -> Nanos {
        let queue = &mut self.state.borrow_mut().queue;
        let Some((bandwidth, free_at)) = queue.as_mut().filter(|_| bytes > 0) else { return now };
        let nanos = bytes.max(PAGE_BYTES) as u64 * 1_000_000_000 / *bandwidth;
        *free_at = now.max(*free_at).after(Duration::from_nanos(nanos));
        *free_at
    }

    pub(crate) fn draw_latency(&self, op: Op) -> Duration {
        let state = &mut *self.state.borrow_mut();
        state.latency.draw(op, &mut state.rng)
    }

    pub(crate) fn drain_events(&self) -> Vec<(Tag, u64, u64)> {
        std::mem::take(&mut self.state.borrow_mut().trace_events)
    }

    /// Fails with `WouldBlock` if another handle or a late write locks the file.
    pub(crate) fn open(&self, path: &Path, mode: OpenMode) -> io::Result<u64> {
        let mut state = self.state.borrow_mut();
        let ino = if mode == OpenMode::CreateNew {
            let ino = state.issue_id();
            state.directories.add_file(path, ino)?;
            ino
        } else {
            state.find_file(path)?
        };
        if mode == OpenMode::ReadWrite && state.is_locked(ino) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let file = state.inode(ino);
        file.open += 1;
        file.is_locked |= mode != OpenMode::Read;
        Ok(ino)
    }

    pub(crate) fn close(&self, ino: u64, is_writable: bool) {
        let mut state = self.state.borrow_mut();
        let file = state.inode(ino);
        file.open = file.open.saturating_sub(1);
        file.is_locked &= !is_writable;
        if file.open == 0 {
            state.limit_unreachable_files();
        }
    }

    /// From now on, overwriting also fails on a full disk, as on btrfs.
    pub fn enable_copy_on_write(&self) {
        self.state.borrow_mut().is_copy_on_write = true;
    }

    /// Saves memory if the values of the SSTables repeat, and changes nothing else.
    pub fn pack_tables(&self) {
        self.state.borrow_mut().packs_tables = true;
    }

    pub(crate) fn is_half_empty(&self) -> bool {
        let state = self.state.borrow();
        state.faults.capacity.is_none_or(|capacity| state.count_used_bytes() < capacity / 2)
    }

    pub(crate) fn len(&self, ino: u64) -> u64 {
        self.state.borrow_mut().inode(ino).len() as u64
    }

    pub(crate) fn set_len(&self, ino: u64, len: u64) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.check_space(ino, len)?;
        state.inode(ino).set_len(to_usize(len));
        Ok(())
    }

    pub(crate) fn begin_read(&self) {
        let state = &mut *self.state.borrow_mut();
        state.reading += 1;
        state.stats.max_concurrent_reads = state.stats.max_concurrent_reads.max(state.reading);
    }

    pub(crate) fn read(
        &self,
        ino: u64,
        path: &Path,
        offset: u64,
        len: usize,
    ) -> io::Result<AlignedBuf> {
        let mut state = self.state.borrow_mut();
        state.reading -= 1;
        if state.draw_fault(path, |faults| faults.read_error, 1) {
            return Err(build_injected_error("read", path));
        }
        let mut offset = to_usize(offset);
        let end = offset.saturating_add(len).min(state.inode(ino).len());
        if offset < end && state.draw_fault(path, |faults| faults.bad_sector, 10) {
            let at = offset + state.rng.index(end - offset);
            state.inode(ino).break_sector(at);
        }
        if state.inode(ino).has_bad_sector(offset..end) {
            state.stats.faults += 1;
            state.trace_events.push((Tag::Fault, 11, ino));
            return Err(build_injected_error("read", path));
        }
        if state.draw_fault(path, |faults| faults.misdirected_read, 7) {
            let pages = (state.inode(ino).len() / PAGE_BYTES).max(1);
            offset = state.rng.index(pages) * PAGE_BYTES;
        }
        let file = state.inode(ino);
        let start = offset.min(file.len());
        let end = start.saturating_add(len).min(file.len());
        let mut buf = AlignedBuf::with_capacity(len);
        buf.extend_from_slice(&file.read(start..end));
        if !buf.is_empty() && state.draw_fault(path, |faults| faults.read_flip, 8) {
            let at = state.rng.index(buf.len());
            buf[at] ^= 1 << state.rng.index(8);
        }
        state.stats.reads += 1;
        state.stats.read_bytes += buf.len() as u64;
        state.trace_events.push((Tag::Read, ino, offset as u64));
        Ok(buf)
    }

    pub(crate) fn begin_write(&self, ino: u64, offset: u64, buf: AlignedBuf) -> u64 {
        let mut state = self.state.borrow_mut();
        let id = state.issue_id();
        state.inflight.insert(id, InflightWrite { ino, offset, buf });
        id
    }

    pub(crate) fn finish_write(&self, id: u64, path: &Path) -> (io::Result<()>, AlignedBuf) {
        let mut state = self.state.borrow_mut();
        let Some(InflightWrite { ino, offset, buf }) = state.inflight.remove(&id) else {
            return (
                Err(io::Error::other(format!("write {id} is not in flight"))),
                AlignedBuf::default(),
            );
        };
        let end = offset + buf.len() as u64;
        if let Err(error) = state.check_space(ino, end) {
            return (Err(error), buf);
        }
        if state.draw_fault(path, |faults| faults.write_error, 2) {
            let sectors = state.rng.index(buf.len() / SECTOR_BYTES + 1);
            state.inode(ino).write(to_usize(offset), &buf[..sectors * SECTOR_BYTES]);
            return (Err(build_injected_error("write", path)), buf);
        }
        state.store_write(ino, path, offset, &buf);
        state.stats.writes += 1;
        state.stats.written_bytes += buf.len() as u64;
        state.trace_events.push((Tag::Write, ino ^ offset.rotate_left(32), xxh3_64(&buf)));
        (Ok(()), buf)
    }

    pub(crate) fn last_change_number(&self, ino: u64) -> u64 {
        self.state.borrow_mut().inode(ino).last_change_number()
    }

    pub(crate) fn finish_sync(
        &self,
        ino: u64,
        path: &Path,
        changes: RangeInclusive<u64>,
    ) -> io::Result<()> {
        let state = &mut *self.state.borrow_mut();
        if state.draw_fault(path, |faults| faults.sync_error, 3) {
            let file = state.inodes.entry(ino).or_default();
            file.fail_sync(&changes, &mut state.rng);
            return Err(build_injected_error("sync", path));
        }
        state.inode(ino).sync(&changes);
        if state.packs_tables && path.extension().is_some_and(|it| it == "sst") {
            state.inode(ino).pack();
        }
        state.stats.syncs += 1;
        state.stats.synced_writes += u64::from(*changes.start() > 0);
        state.trace_events.push((Tag::Sync, ino, *changes.end()));
        Ok(())
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.directories.remove_file(path)?;
        state.limit_unreachable_files();
        Ok(())
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        state.directories.rename(from, to)?;
        state.limit_unreachable_files();
        Ok(())
    }

    pub(crate) fn link(&self, existing: &Path, new: &Path) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let ino = state.find_file(existing)?;
        state.directories.add_file(new, ino)
    }

    pub(crate) fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let State { directories, next, .. } = &mut *self.state.borrow_mut();
        directories.create_dir_all(path, || {
            *next += 1;
            *next
        })
    }

    pub(crate) fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.state.borrow_mut().directories.remove_dir(path)
    }

    pub(crate) fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.state.borrow().directories.list(dir)
    }

    pub(crate) fn begin_sync_dir(&self, dir: &Path) -> io::Result<DirSyncPoint> {
        let state = self.state.borrow();
        Ok(DirSyncPoint {
            dir: state.directories.resolve_directory(dir)?,
            upto: state.directories.last_op_number(),
        })
    }

    pub(crate) fn finish_sync_dir(&self, point: DirSyncPoint) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        if state.draw_fault(Path::new("directory"), |faults| faults.sync_error, 4) {
            return Err(build_injected_error("sync", Path::new("directory")));
        }
        state.directories.sync(point.dir, point.upto);
        state.trace_events.push((Tag::Sync, point.dir, point.upto));
        state.limit_unreachable_files();
        Ok(())
    }
}
