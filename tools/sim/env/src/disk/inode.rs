//! The content of one file: what reads return, what is durable, and the changes between them.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::{Range, RangeInclusive};

use super::packed::PackedFile;
use crate::rng::Rng;

/// Unit of torn writes, bytes.
pub const SECTOR_BYTES: usize = 512;

#[derive(Debug, Clone)]
enum Change {
    Write { offset: usize, data: Vec<u8> },
    SetLen(usize),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Inode {
    content: Vec<u8>,
    durable: Vec<u8>,
    /// Takes the place of both until the next change.
    packed: Option<PackedFile>,
    /// Numbered changes since the last sync.
    pending: Vec<(u64, Change)>,
    changes: u64,
    /// Sectors that fail reads until they are written.
    bad_sectors: BTreeSet<usize>,
    /// Number of open handles.
    pub(crate) open: u32,
    /// One of the open handles is writable.
    pub(crate) is_locked: bool,
}

/// Which unsynced changes of a file survive a power failure.
enum Survival {
    /// Each sector survives independently, with this chance per million.
    Sectors(u32),
    /// The number of changes that survive; the next change is torn.
    Prefix(usize),
}

impl Survival {
    fn draw(rng: &mut Rng, changes: usize) -> Self {
        match rng.below(8) {
            0 | 1 => Survival::Sectors(0),
            2 => Survival::Sectors(1_000_000),
            3 | 4 => Survival::Prefix(rng.index(changes + 1)),
            5 => Survival::Sectors(100_000),
            6 => Survival::Sectors(500_000),
            _ => Survival::Sectors(900_000),
        }
    }

    fn sector_chance(&self, position: usize) -> u32 {
        match self {
            Survival::Sectors(chance) => *chance,
            Survival::Prefix(kept) => match position.cmp(kept) {
                std::cmp::Ordering::Less => 1_000_000,
                std::cmp::Ordering::Equal => 500_000,
                std::cmp::Ordering::Greater => 0,
            },
        }
    }
}

fn write_bytes(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(data);
}

impl Inode {
    pub(crate) fn len(&self) -> usize {
        self.packed.as_ref().map_or(self.content.len(), PackedFile::len)
    }

    pub(crate) fn content(&self) -> Cow<'_, [u8]> {
        self.read(0..self.len())
    }

    pub(crate) fn read(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        match &self.packed {
            Some(packed) => packed.read(range).into(),
            None => self.content[range].into(),
        }
    }

    /// Has an effect only if all of the file is durable.
    pub(crate) fn pack(&mut self) {
        if self.packed.is_none() && self.pending.is_empty() && self.durable == self.content {
            self.packed = Some(PackedFile::new(&self.content));
            (self.content, self.durable) = Default::default();
        }
    }

    fn unpack(&mut self) {
        if let Some(packed) = self.packed.take() {
            self.overwrite(packed.read(0..packed.len()));
        }
    }

    /// Number of the newest change: a sync that starts now covers it.
    pub(crate) fn last_change_number(&self) -> u64 {
        self.changes
    }

    fn record_change(&mut self, change: Change) {
        self.changes += 1;
        self.pending.push((self.changes, change));
    }

    pub(crate) fn write(&mut self, offset: usize, data: &[u8]) {
        if data.is_empty() {
            return; // a torn write without data must not grow the file
        }
        self.unpack();
        write_bytes(&mut self.content, offset, data);
        // The device remaps a bad sector when it is written.
        self.bad_sectors.retain(|at| !(offset..offset + data.len()).contains(&(at * SECTOR_BYTES)));
        self.record_change(Change::Write { offset, data: data.to_vec() });
    }

    pub(crate) fn set_len(&mut self, len: usize) {
        self.unpack();
        self.content.resize(len, 0);
        self.record_change(Change::SetLen(len));
    }

    /// Closes the handles of a process that ended.
    pub(crate) fn close_all(&mut self) {
        self.open = 0;
        self.is_locked = false;
    }

    /// Replaces the durable content.
    pub(crate) fn overwrite(&mut self, bytes: Vec<u8>) {
        self.pending.clear();
        self.packed = None;
        self.durable.clone_from(&bytes);
        self.content = bytes;
    }

    /// Makes a sector unreadable until it is written.
    pub(crate) fn break_sector(&mut self, offset: usize) {
        self.bad_sectors.insert(offset / SECTOR_BYTES);
    }

    pub(crate) fn repair_sectors(&mut self) {
        self.bad_sectors.clear();
    }

    pub(crate) fn has_bad_sector(&self, bytes: Range<usize>) -> bool {
        self.bad_sectors
            .range(bytes.start / SECTOR_BYTES..bytes.end.div_ceil(SECTOR_BYTES))
            .next()
            .is_some()
    }

    /// Inverts bits of one stored byte, durable or not.
    pub(crate) fn flip(&mut self, offset: usize, mask: u8) {
        self.unpack();
        for bytes in [&mut self.content, &mut self.durable] {
            if let Some(byte) = bytes.get_mut(offset) {
                *byte ^= mask;
            }
        }
        for (_, change) in &mut self.pending {
            if let Change::Write { offset: start, data } = change
                && let Some(byte) = offset.checked_sub(*start).and_then(|at| data.get_mut(at))
            {
                *byte ^= mask;
            }
        }
    }

    /// Makes the changes with these numbers durable.
    pub(crate) fn sync(&mut self, changes: &RangeInclusive<u64>) {
        for (_, change) in self.pending.extract_if(.., |(number, _)| changes.contains(number)) {
            match change {
                Change::Write { offset, data } => write_bytes(&mut self.durable, offset, &data),
                Change::SetLen(len) => self.durable.resize(len, 0),
            }
        }
    }

    /// Drops a random half of these changes, although reads still return them:
    /// after a failed sync the kernel marks the pages clean and never writes them.
    pub(crate) fn fail_sync(&mut self, changes: &RangeInclusive<u64>, rng: &mut Rng) {
        self.pending.retain(|(number, _)| !changes.contains(number) || rng.chance(500_000));
    }

    /// Preserves a random part of the unsynced changes, torn at sectors.
    pub(crate) fn lose_power(&mut self, rng: &mut Rng) {
        let keep = Survival::draw(rng, self.pending.len());
        for (position, (_, change)) in std::mem::take(&mut self.pending).into_iter().enumerate() {
            let chance = keep.sector_chance(position);
            match change {
                Change::Write { offset, data } => {
                    for (at, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                        if rng.chance(chance) {
                            write_bytes(&mut self.durable, offset + at * SECTOR_BYTES, sector);
                        }
                    }
                }
                Change::SetLen(len) => {
                    if rng.chance(chance) {
                        self.durable.resize(len, 0);
                    }
                }
            }
        }
        // The length may have become durable without the data.
        if self.content.len() > self.durable.len() && rng.chance(250_000) {
            self.durable.resize(self.content.len(), 0);
        }
        self.content.clone_from(&self.durable);
        self.close_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_covers_writes_before_its_start() {
        let mut inode = Inode::default();
        inode.write(0, &[1; 512]);
        let point = inode.last_change_number();
        inode.write(512, &[2; 512]);
        inode.sync(&(0..=point));
        assert_eq!(inode.durable, vec![1; 512]);
        assert_eq!(inode.len(), 1024);
    }

    #[test]
    fn sync_of_one_write_leaves_earlier_ones_unsynced() {
        let mut inode = Inode::default();
        inode.write(0, &[1; 512]);
        inode.write(512, &[2; 512]);
        inode.sync(&(2..=2));
        assert_eq!(inode.durable, [[0; 512], [2; 512]].concat());
    }

    #[test]
    fn packed_file_retains_what_was_durable() {
        let mut inode = Inode::default();
        inode.write(0, &[1; 512]);
        inode.sync(&(0..=1));
        inode.pack();
        inode.lose_power(&mut Rng::new(1));
        assert!(inode.content.is_empty() && *inode.content() == [1; 512]);
        inode.write(0, &[2; 512]);
        inode.pack();
        assert_eq!((inode.durable, inode.content), (vec![1; 512], vec![2; 512]));
    }

    #[test]
    fn bad_sector_remains_until_written_or_repaired() {
        let mut inode = Inode::default();
        inode.write(0, &[1; 2048]);
        for offset in [600, 1500] {
            inode.break_sector(offset);
        }
        assert!(inode.has_bad_sector(0..513));
        assert!(!inode.has_bad_sector(0..512));
        assert!(!inode.has_bad_sector(1536..2048));
        inode.write(512, &[2; 512]);
        assert!(!inode.has_bad_sector(0..1024));
        assert!(inode.has_bad_sector(1024..1536));
        inode.repair_sectors();
        assert!(!inode.has_bad_sector(0..2048));
    }

    #[test]
    fn power_failure_tears_at_sectors_and_preserves_synced_bytes() {
        let mut torn = false;
        let mut lost = false;
        let mut kept = false;
        for seed in 0..200 {
            let mut inode = Inode::default();
            inode.write(0, &[1; 4096]);
            inode.sync(&(0..=inode.last_change_number()));
            inode.write(0, &[2; 4096]);
            inode.lose_power(&mut Rng::new(seed));
            let sectors: Vec<u8> = inode.content().chunks(SECTOR_BYTES).map(|s| s[0]).collect();
            assert!(inode.content().chunks(SECTOR_BYTES).all(|s| s.iter().all(|b| *b == s[0])));
            assert!(sectors.iter().all(|b| *b == 1 || *b == 2));
            torn |= sectors.contains(&1) && sectors.contains(&2);
            lost |= !sectors.contains(&2);
            kept |= !sectors.contains(&1);
        }
        assert!(torn);
        assert!(lost);
        assert!(kept);
    }

    #[test]
    fn failed_sync_may_lose_writes_despite_later_sync() {
        let mut forgotten = false;
        for seed in 0..50 {
            let mut rng = Rng::new(seed);
            let mut inode = Inode::default();
            inode.write(0, &[1; 512]);
            inode.fail_sync(&(0..=inode.last_change_number()), &mut rng);
            inode.sync(&(0..=inode.last_change_number()));
            assert_eq!(*inode.content(), [1; 512]);
            forgotten |= inode.durable.is_empty();
        }
        assert!(forgotten);
    }
}
