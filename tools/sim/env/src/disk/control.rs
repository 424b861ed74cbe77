//! Interface for tests: faults, counters, raw access to files, disk images.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};

use coronet_lsm::env::Nanos;

use super::directories::Directories;
use super::inode::Inode;
use super::{Disk, DiskStats, Faults, Latency, to_usize};

/// A copy of a disk; can be restored any number of times.
#[derive(Clone)]
pub struct DiskImage {
    directories: Directories,
    inodes: BTreeMap<u64, Inode>,
}

impl Disk {
    pub fn set_faults(&self, faults: Faults) {
        self.state.borrow_mut().faults = faults;
    }

    pub fn faults(&self) -> Faults {
        self.state.borrow().faults.clone()
    }

    pub fn set_latency(&self, latency: Latency) {
        self.state.borrow_mut().latency = latency;
    }

    /// In bytes per second. By default there is no limit.
    pub fn set_bandwidth(&self, bandwidth: Option<NonZeroU64>) {
        self.state.borrow_mut().queue = bandwidth.map(|bandwidth| (bandwidth, Nanos(0)));
    }

    pub fn stats(&self) -> DiskStats {
        self.state.borrow().stats
    }

    pub fn reset_max_concurrent_reads(&self) {
        let state = &mut *self.state.borrow_mut();
        state.stats.max_concurrent_reads = state.reading;
    }

    /// Space used by files with a name or an open handle, bytes.
    pub fn used(&self) -> u64 {
        self.state.borrow().count_used_bytes()
    }

    pub fn open_files(&self) -> u32 {
        self.state.borrow().inodes.values().map(|file| file.open).sum()
    }

    /// All files, sorted by path.
    pub fn files(&self) -> Vec<PathBuf> {
        self.state.borrow().directories.files().into_iter().map(|(path, _)| path).collect()
    }

    /// Reads a file without latency and faults.
    pub fn read_raw(&self, path: &Path) -> io::Result<Vec<u8>> {
        let state = self.state.borrow();
        let ino = state.find_file(path)?;
        Ok(state.inodes.get(&ino).map(|file| file.content().to_vec()).unwrap_or_default())
    }

    /// Replaces the content of an existing file durably.
    pub fn write_raw(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let ino = state.find_file(path)?;
        state.inode(ino).overwrite(bytes);
        Ok(())
    }

    /// Inverts the bits of `mask` in one stored byte; no effect beyond the end of the file.
    pub fn flip(&self, path: &Path, offset: u64, mask: u8) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let ino = state.find_file(path)?;
        state.inode(ino).flip(to_usize(offset), mask);
        Ok(())
    }

    /// Makes the sector at `offset` unreadable until it is written or repaired.
    pub fn break_sector(&self, path: &Path, offset: u64) -> io::Result<()> {
        let mut state = self.state.borrow_mut();
        let ino = state.find_file(path)?;
        state.inode(ino).break_sector(to_usize(offset));
        Ok(())
    }

    /// Makes all unreadable sectors readable.
    pub fn repair_sectors(&self) {
        self.state.borrow_mut().inodes.values_mut().for_each(Inode::repair_sectors);
    }

    /// Durably removes all files except `kept`, as if the disk was replaced and `kept` were
    /// restored. The node must not run.
    pub fn retain_files(&self, kept: &[&Path]) {
        let state = &mut *self.state.borrow_mut();
        for (path, _) in state.directories.files() {
            let directory =
                path.parent().and_then(|parent| state.directories.resolve_directory(parent).ok());
            if !kept.contains(&path.as_path()) && state.directories.remove_file(&path).is_ok() {
                let upto = state.directories.last_op_number();
                directory.into_iter().for_each(|directory| state.directories.sync(directory, upto));
            }
        }
        state.free_unreachable_files();
    }

    pub fn image(&self) -> DiskImage {
        let state = self.state.borrow();
        DiskImage { directories: state.directories.clone(), inodes: state.inodes.clone() }
    }

    /// Restores an image. The node must not run: its open files are gone.
    pub fn restore(&self, image: &DiskImage) {
        let mut state = self.state.borrow_mut();
        state.directories = image.directories.clone();
        state.inodes = image.inodes.clone();
        state.inflight.clear();
        state.late.clear();
        state.inodes.values_mut().for_each(Inode::close_all);
        state.free_unreachable_files();
    }
}
