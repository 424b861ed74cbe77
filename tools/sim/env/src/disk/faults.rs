//! Faults and latencies of a disk.

use std::io;
use std::path::Path;
use std::time::Duration;

use coronet_lsm::env::PAGE_BYTES;

use super::{State, to_usize};
use crate::rng::Rng;
use crate::trace::Tag;

/// Chances of faults per million operations, and the size of the disk.
#[derive(Debug, Clone, Default)]
pub struct Faults {
    pub read_error: u32,
    /// A read hits a sector that went bad: this and all later reads of the sector fail until it is
    /// written, even after faults are switched off.
    pub bad_sector: u32,
    /// A write fails after a random prefix of its sectors was written.
    pub write_error: u32,
    /// A sync fails; some of the writes it covered may never become durable, even if a later sync
    /// succeeds.
    pub sync_error: u32,
    /// A write reports success and stores one wrong bit.
    pub bit_flip: u32,
    /// A write reports success and lands on another page, of the same file or of another one that
    /// faults may hit.
    pub misdirected: u32,
    /// A read reports success and returns one wrong bit; the stored bytes are right.
    pub read_flip: u32,
    /// A read reports success and returns another page of the same file.
    pub misdirected_read: u32,
    /// Opening a file for writing does not wait for the last write of a killed process.
    pub ignores_locks: bool,
    /// Size of the disk, bytes; writes beyond it fail with `StorageFull`.
    pub capacity: Option<u64>,
    /// Restricts faults to files whose path contains this text, or one of several between `|`.
    pub path_contains: Option<String>,
}

impl Faults {
    pub fn none() -> Self {
        Faults::default()
    }

    /// Random silent corruption of files whose path contains `path_contains`: operations report
    /// success, but use wrong bytes or a wrong offset.
    pub fn silent_corruption(rng: &mut Rng, path_contains: &str) -> Self {
        let mut draw = |max: u64| u32::try_from(rng.below(max)).unwrap_or(0);
        Faults {
            bit_flip: draw(20_000),
            misdirected: draw(20_000),
            read_flip: draw(5_000),
            misdirected_read: draw(5_000),
            path_contains: Some(path_contains.to_owned()),
            ..Faults::default()
        }
    }

    /// Errors that the disk reports, in up to 0.2 % of reads, writes and syncs.
    pub fn io_errors(rng: &mut Rng) -> Self {
        let mut draw = |max: u64| u32::try_from(rng.below(max)).unwrap_or(0);
        Faults {
            read_error: draw(2_000),
            write_error: draw(2_000),
            sync_error: draw(2_000),
            ..Faults::default()
        }
    }

    /// Every write to a file whose path contains `path_contains` fails.
    pub fn failing_writes(path_contains: &str) -> Self {
        let path_contains = Some(path_contains.to_owned());
        Faults { write_error: 1_000_000, path_contains, ..Faults::default() }
    }

    fn can_affect(&self, path: &Path) -> bool {
        let parts = self.path_contains.as_deref();
        parts.is_none_or(|parts| parts.split('|').any(|part| path.to_string_lossy().contains(part)))
    }
}

impl State {
    /// Whether a fault hits an operation on `path`. `pick` selects its chance, `kind` marks it in
    /// the trace.
    pub(super) fn draw_fault(
        &mut self,
        path: &Path,
        pick: impl Fn(&Faults) -> u32,
        kind: u64,
    ) -> bool {
        let hit = self.faults.can_affect(path) && self.rng.chance(pick(&self.faults));
        if hit {
            self.stats.faults += 1;
            self.trace_events.push((Tag::Fault, kind, 0));
        }
        hit
    }

    /// The file a misdirected write lands in: in half of the cases the right one.
    fn draw_misdirected_target(&mut self, ino: u64) -> u64 {
        let files = self.directories.files();
        let affected = files.into_iter().filter(|(path, _)| self.faults.can_affect(path));
        let others: Vec<u64> = affected.map(|(_, ino)| ino).collect();
        if others.is_empty() || self.rng.chance(500_000) {
            return ino;
        }
        others[self.rng.index(others.len())]
    }

    /// Stores a write that reports success, possibly corrupted or misdirected.
    pub(super) fn store_write(&mut self, mut ino: u64, path: &Path, offset: u64, data: &[u8]) {
        let mut offset = to_usize(offset);
        if self.draw_fault(path, |faults| faults.misdirected, 5) {
            ino = self.draw_misdirected_target(ino);
            let pages = (self.inode(ino).len() / PAGE_BYTES).max(2);
            offset = self.rng.index(pages) * PAGE_BYTES;
        }
        if !data.is_empty() && self.draw_fault(path, |faults| faults.bit_flip, 6) {
            let mut wrong = data.to_vec();
            let at = self.rng.index(wrong.len());
            wrong[at] ^= 1 << self.rng.index(8);
            self.inode(ino).write(offset, &wrong);
            return;
        }
        self.inode(ino).write(offset, data);
    }
}

pub(super) fn build_injected_error(what: &str, path: &Path) -> io::Error {
    io::Error::other(format!("injected {what} error in {}", path.display()))
}

/// Latency of operations: half to one and a half times the typical time, and `slow_factor` times
/// that for `slow` operations per million.
#[derive(Debug, Clone)]
pub struct Latency {
    pub read: Duration,
    pub write: Duration,
    /// Typical time to sync a file or a directory.
    pub sync: Duration,
    /// Typical time to open, remove, rename or list.
    pub directory: Duration,
    /// Slow operations per million.
    pub slow: u32,
    pub slow_factor: u32,
}

impl Default for Latency {
    fn default() -> Self {
        Latency {
            read: Duration::from_micros(80),
            write: Duration::from_micros(40),
            sync: Duration::from_micros(200),
            directory: Duration::from_micros(20),
            slow: 5_000,
            slow_factor: 50,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Read,
    Write,
    Sync,
    Directory,
}

impl Latency {
    pub(crate) fn draw(&self, op: Op, rng: &mut Rng) -> Duration {
        let typical = match op {
            Op::Read => self.read,
            Op::Write => self.write,
            Op::Sync => self.sync,
            Op::Directory => self.directory,
        };
        let typical = u64::try_from(typical.as_nanos()).unwrap_or(u64::MAX / 1024);
        let nanos = typical / 2 + rng.below(typical + 1);
        let factor = if rng.chance(self.slow) { u64::from(self.slow_factor) } else { 1 };
        Duration::from_nanos(nanos.saturating_mul(factor))
    }
}
