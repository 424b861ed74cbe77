//! Live bytes and garbage of the blob files of one keyspace.

use super::BlobRef;
use crate::TableUid;
use std::collections::{BTreeMap, BTreeSet};

/// Resolution at which files are ranked by their share of garbage.
const RANKS: u64 = 64;

#[derive(Debug)]
struct FileUse {
    share_bytes: u64,
    /// Too high while an SSTable is cut by its bounds, or several share a blob.
    live_bytes: u64,
    tables: usize,
}

impl FileUse {
    fn garbage_bytes(&self) -> u64 {
        self.share_bytes.saturating_sub(self.live_bytes)
    }
}

/// The blob files that the current version refers to.
#[derive(Debug, Default)]
pub(crate) struct BlobSet {
    files: BTreeMap<TableUid, FileUse>,
    total_bytes: u64,
    garbage_bytes: u64,
}

impl BlobSet {
    pub fn len(&self) -> usize {
        self.files.len()
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    pub fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes
    }

    /// Counts a reference of an SSTable that enters the version.
    pub fn add(&mut self, blobs: &BlobRef) {
        let file = self.files.entry(blobs.uid).or_insert_with(|| {
            self.total_bytes += blobs.share_bytes;
            self.garbage_bytes += blobs.share_bytes;
            FileUse { share_bytes: blobs.share_bytes, live_bytes: 0, tables: 0 }
        });
        self.garbage_bytes -= file.garbage_bytes();
        file.live_bytes += blobs.bytes;
        file.tables += 1;
        self.garbage_bytes += file.garbage_bytes();
    }

    /// Undoes [`BlobSet::add`]. Returns whether this was the last reference to the file.
    pub fn remove(&mut self, blobs: &BlobRef) -> bool {
        let Some(file) = self.files.get_mut(&blobs.uid) else { return false };
        self.garbage_bytes -= file.garbage_bytes();
        file.live_bytes -= blobs.bytes;
        file.tables -= 1;
        if file.tables > 0 {
            self.garbage_bytes += file.garbage_bytes();
            return false;
        }
        self.total_bytes -= file.share_bytes;
        self.files.remove(&blobs.uid);
        true
    }

    pub fn list_files(&self) -> BTreeSet<TableUid> {
        self.files.keys().copied().collect()
    }

    /// The first files of `wanted`, with up to `max_live_bytes` of live data; at least one, if any of
    /// them is left. Removes the deleted ones from `wanted`.
    pub fn select_wanted(
        &self,
        wanted: &mut BTreeSet<TableUid>,
        max_live_bytes: u64,
    ) -> BTreeSet<TableUid> {
        wanted.retain(|uid| self.files.contains_key(uid));
        let mut live = 0;
        let has_room = |uid: &TableUid| {
            let is_first = live == 0;
            live += self.files[uid].live_bytes;
            is_first || live <= max_live_bytes
        };
        wanted.iter().copied().take_while(has_room).collect()
    }

    /// The files with the highest shares of garbage: enough to hold half of all garbage, limited to
    /// `max_live_bytes` of live data. Selects at least one file if there is garbage.
    pub fn select_victims(&self, max_live_bytes: u64) -> BTreeSet<TableUid> {
        let mut files: Vec<_> = (self.files.iter())
            .filter(|(_, file)| file.garbage_bytes() > 0)
            .map(|(uid, file)| (file.live_bytes * RANKS / file.share_bytes, *uid, file))
            .collect();
        files.sort_by_key(|(rank, ..)| *rank);
        let mut victims = BTreeSet::new();
        let mut live = 0;
        let mut garbage = 0;
        for (_, uid, file) in files {
            live += file.live_bytes;
            if garbage > 0 && (live > max_live_bytes || garbage >= self.garbage_bytes / 2) {
                break;
            }
            garbage += file.garbage_bytes();
            victims.insert(uid);
        }
        victims
    }
}
