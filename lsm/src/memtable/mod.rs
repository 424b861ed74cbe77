//! Memtable: the writes since the last flush, sorted by key and then from new to old.
//!
//! Each key has one record with a chain of versions, newest first. Three structures find it: a hash
//! index for point reads and overwrites; a linked list of all keys in order for scans; and a B+
//! tree for seeks, which also finds the predecessor of a new key. An overwrite does not touch the
//! tree. Records refer to each other by 32-bit index, without pointers or `unsafe`.
//!
//! Invariants: no record is moved, so a [`Pos`] stays valid while more is inserted.
//! The engine decides which sequence numbers a reader may see. A version that none can see may lose
//! its value: a [revision](revisions) is freed, and the memory of another is [reused](reuse). While
//! no scan runs, the engine's inserts also reuse the record of such a version.

mod arena;
mod hash_index;
mod ordered_index;
mod reuse;
mod revisions;

use crate::prefetch::{ValuePart, prefetch, prefetch_bytes};
use crate::prefix::{InfixLearner, KeyAbbreviator};
use crate::write::Revision;
use crate::{EntryKind, EntryRef, Seq};
pub(crate) use arena::ChunkPool;
use arena::{Arena, Segments, Span};
use hash_index::HashIndex;
use ordered_index::OrderedIndex;
use reuse::Successors;
use revisions::Revisions;
pub(crate) use revisions::{RevisedEntry, SnapshotPin};
use std::rc::Rc;

const NO_RECORD: u32 = u32::MAX;

#[derive(Debug)]
pub(crate) struct Key {
    bytes: Span,
    newest: u32,
    next: u32,
}

#[derive(Debug)]
struct Version {
    seq: Seq,
    /// Of a revision, only its place in [`Revisions`].
    value: Span,
    key: u32,
    older: u32,
    kind: EntryKind,
    /// `Similar` if it is a revision of what the key had before this memtable.
    revision: Option<Revision>,
    /// Unused memory behind the value.
    spare_bytes: u16,
}

impl Version {
    fn new(entry: &EntryRef<'_>, key: u32, value: Span) -> Self {
        Version {
            seq: entry.seq,
            value,
            key,
            older: NO_RECORD,
            kind: entry.kind,
            revision: None,
            spare_bytes: 0,
        }
    }
}

/// Position of one version in its [`Memtable`]. Stays valid while more is inserted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pos(u32);

/// Sorted in-memory table of recent writes.
#[derive(Debug)]
pub struct Memtable {
    arena: Arena,
    keys: Segments<Key, 1024>,
    versions: Segments<Version, 1024>,
    hash: HashIndex,
    order: OrderedIndex,
    abbreviator: KeyAbbreviator,
    /// Learns the infix for the next memtable.
    learner: InfixLearner,
    first_key: u32,
    deletes: u64,
    revisions: Revisions,
    successors: Successors,
}

impl Default for Memtable {
    fn default() -> Self {
        Memtable {
            arena: Arena::default(),
            keys: Segments::default(),
            versions: Segments::default(),
            hash: HashIndex::default(),
            order: OrderedIndex::default(),
            abbreviator: KeyAbbreviator::default(),
            learner: InfixLearner::default(),
            first_key: NO_RECORD,
            deletes: 0,
            revisions: Revisions::default(),
            successors: Successors::default(),
        }
    }
}

impl Memtable {
    /// Creates an empty memtable.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty memtable that takes its memory from a pool.
    pub(crate) fn pooled(pool: Rc<ChunkPool>) -> Self {
        Memtable { arena: Arena::new(pool), ..Self::default() }
    }

    /// Creates an empty memtable with the same pool, optimized for similar keys.
    pub(crate) fn successor(&self) -> Self {
        let abbreviator = self.learner.abbreviator();
        Memtable { abbreviator, ..Self::pooled(self.arena.pool()) }
    }

    /// Inserts a version, or replaces the one with the same key and `seq`. `hash` is the
    /// [`crate::key_hash`] of the key.
    ///
    /// Takes constant time for an existing key if `seq` is its newest; otherwise it searches the
    /// versions of the key.
    pub fn insert(&mut self, entry: EntryRef<'_>, hash: u64) {
        self.deletes += u64::from(entry.kind == EntryKind::Delete);
        match self.find_key(entry.key, hash) {
            Some(id) => {
                let (_, value) = self.arena.push(b"", entry.value);
                self.add_version(id, Version::new(&entry, id, value));
            }
            None => self.add_key(entry, hash),
        }
    }

    #[inline(always)]
    fn find_key(&self, key: &[u8], hash: u64) -> Option<u32> {
        self.hash.find(hash, |id| self.arena.get(self.keys[id].bytes) == key)
    }

    #[inline(never)]
    fn add_key(&mut self, entry: EntryRef<'_>, hash: u64) {
        let key = entry.key;
        let id = self.keys.len() as u32; // fewer than 2^32 records
        let abbreviated = self.abbreviator.abbreviate(key);
        let compare = |other: u32| self.arena.get(self.keys[other].bytes).cmp(key);
        let predecessor = self.order.insert(abbreviated, id, compare);
        // Its record arrives while the value is copied.
        predecessor.into_iter().for_each(|other| prefetch(&self.keys[other]));
        self.hash.insert(hash, id);
        self.learner.add(key);
        let (bytes, value) = self.arena.push(key, entry.value);
        let newest = self.versions.push(Version::new(&entry, id, value));
        let link = match predecessor {
            Some(predecessor) => &mut self.keys[predecessor].next,
            None => &mut self.first_key,
        };
        let next = std::mem::replace(link, id);
        self.keys.push(Key { bytes, newest, next });
    }

    fn add_version(&mut self, key: u32, mut version: Version) {
        let mut newer = NO_RECORD;
        let mut at = self.keys[key].newest;
        while at != NO_RECORD && self.versions[at].seq > version.seq {
            newer = at;
            at = self.versions[at].older;
        }
        if at != NO_RECORD && self.versions[at].seq == version.seq {
            version.older = self.versions[at].older;
            self.versions[at] = version;
            return;
        }
        version.older = at;
        let id = self.versions.push(version);
        match newer {
            NO_RECORD => self.keys[key].newest = id,
            newer => self.versions[newer].older = id,
        }
    }

    /// The newest version of `key` up to sequence number `at`. `hash` is the [`crate::key_hash`] of
    /// the key.
    #[inline(always)]
    pub fn get(&self, key: &[u8], hash: u64, at: Seq) -> Option<EntryRef<'_>> {
        let key = &self.keys[self.find_key(key, hash)?];
        let mut id = key.newest;
        while id != NO_RECORD {
            let version @ &Version { seq, kind, older, .. } = &self.versions[id];
            if seq <= at {
                let (key, value) = (self.arena.get(key.bytes), self.read_value(version));
                return Some(EntryRef { key, seq, kind, value });
            }
            id = older;
        }
        None
    }

    #[inline(always)]
    fn read_value(&self, version: &Version) -> &[u8] {
        match version.revision {
            None => self.arena.get(version.value),
            Some(_) => self.read_revision(version),
        }
    }

    /// First step of a prefetch for [`Memtable::get`]: the slot of the hash index.
    #[inline]
    pub(crate) fn prefetch_slot(&self, hash: u64) {
        self.hash.prefetch(hash);
    }

    /// Prefetch step 2: the record of a key with this hash. Returns it for the next steps.
    #[inline]
    pub(crate) fn prefetch_key(&self, hash: u64) -> Option<&Key> {
        let key = &self.keys[self.hash.find(hash, |_| true)?];
        prefetch(key);
        Some(key)
    }

    /// Prefetch step 3: the key and its newest version.
    #[inline]
    pub(crate) fn prefetch_version(&self, key: &Key) {
        prefetch_bytes(self.arena.get(key.bytes));
        prefetch(&self.versions[key.newest]);
    }

    /// Prefetch step 4: the value.
    #[inline]
    pub(crate) fn prefetch_value(&self, key: &Key, part: ValuePart) {
        part.prefetch(self.read_value(&self.versions[key.newest]));
    }

    /// Allocated memory in bytes, plus a small share of the values that were freed.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.arena.memory_bytes()
            + self.keys.memory_bytes()
            + self.versions.memory_bytes()
            + self.hash.memory_bytes()
            + self.order.memory_bytes()
            + self.abbreviator.memory_bytes()
            + self.learner.memory_bytes()
            + self.revisions.charged_bytes
    }

    /// Number of versions.
    pub fn len(&self) -> usize {
        self.versions.len()
    }

    pub(crate) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Number of versions that are tombstones.
    pub(crate) fn deletes(&self) -> u64 {
        self.deletes
    }

    /// Whether the memtable has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The first version in (key, newest first) order.
    pub fn first(&self) -> Option<Pos> {
        self.newest_of(self.first_key)
    }

    /// The newest version of the first key at or after `key`.
    pub fn seek(&self, key: &[u8]) -> Option<Pos> {
        let abbreviated = self.abbreviator.abbreviate(key);
        let compare = |other: u32| self.arena.get(self.keys[other].bytes).cmp(key);
        let predecessor = self.order.find_predecessor(abbreviated, compare);
        self.newest_of(predecessor.map_or(self.first_key, |key| self.keys[key].next))
    }

    /// The version after `pos` in (key, newest first) order.
    pub fn next(&self, pos: Pos) -> Option<Pos> {
        let version = &self.versions[pos.0];
        match version.older {
            NO_RECORD => self.newest_of(self.keys[version.key].next),
            older => Some(Pos(older)),
        }
    }

    /// Whether two versions belong to the same key.
    pub(crate) fn is_same_key(&self, one: Pos, other: Pos) -> bool {
        self.versions[one.0].key == self.versions[other.0].key
    }

    /// Prefetches for a full scan: the value of the next key, the newest version of the second, and
    /// the record of the third. Each depends only on memory that earlier calls prefetched.
    pub(crate) fn prefetch_after(&self, pos: Pos) {
        let record = |key: u32| (key != NO_RECORD).then(|| &self.keys[key]);
        let Some(first) = record(self.keys[self.versions[pos.0].key].next) else { return };
        prefetch_bytes(self.read_value(&self.versions[first.newest]));
        let Some(second) = record(first.next) else { return };
        prefetch(&self.versions[second.newest]);
        prefetch_bytes(self.arena.get(second.bytes));
        if let Some(third) = record(second.next) {
            prefetch(third);
        }
    }

    fn newest_of(&self, key: u32) -> Option<Pos> {
        (key != NO_RECORD).then(|| Pos(self.keys[key].newest))
    }

    /// The version at `pos`.
    #[inline]
    pub fn entry(&self, pos: Pos) -> EntryRef<'_> {
        let version = &self.versions[pos.0];
        EntryRef {
            key: self.arena.get(self.keys[version.key].bytes),
            seq: version.seq,
            kind: version.kind,
            value: self.read_value(version),
        }
    }
}

#[cfg(test)]
mod tests;
