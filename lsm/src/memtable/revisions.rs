//! Revisions: values whose memory is freed once they are replaced and no reader can see them. So a
//! large value that changes often fills the memtable about once.

use super::{Memtable, Pos, Version};
use crate::write::Revision;
use crate::{EntryKind, EntryRef, Millis, ReadValue, Seq, SharedBytes, key_hash};
use coronet_probe::{Bug, seeded};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};

/// A replay builds each revision again. To bound its time, a freed one counts with 1/128 of its
/// length: at most 8 GiB for a memtable of 64 MiB.
const FREED_BYTES_DIVISOR: usize = 128;

/// Pinned revisions that a write checks again: more than it can add.
const RECHECKS_PER_WRITE: usize = 2;

/// While this lives, its memtable retains what a reader sees at the sequence number.
pub(crate) type SnapshotPin = Rc<Seq>;

/// An entry that brings the memory of its value.
pub(crate) struct RevisedEntry<'a> {
    pub key: &'a [u8],
    pub seq: Seq,
    pub kind: EntryKind,
    pub value: SharedBytes,
}

impl<'a> From<EntryRef<'a>> for RevisedEntry<'a> {
    fn from(EntryRef { key, seq, kind, value }: EntryRef<'a>) -> Self {
        RevisedEntry { key, seq, kind, value: value.to_vec().into() }
    }
}

#[derive(Debug)]
struct ReplacedRevision {
    version: u32,
    /// The snapshots that see it.
    visible: Range<Seq>,
}

#[derive(Debug, Default)]
pub(super) struct Revisions {
    /// By the chunk in the span of a version. `None` once it is freed.
    values: Vec<Option<SharedBytes>>,
    /// These wait for the commit of their successor; oldest first.
    replaced: VecDeque<ReplacedRevision>,
    /// These wait for the end of a scan.
    pinned: VecDeque<ReplacedRevision>,
    pins: Vec<Weak<Seq>>,
    pub charged_bytes: usize,
}

impl Revisions {
    #[inline]
    pub(super) fn has_pins(&self) -> bool {
        self.pins.iter().any(|pin| pin.strong_count() > 0)
    }

    /// Whether a scan reads at one of these sequence numbers.
    #[inline]
    pub(super) fn is_pinned(&self, visible: &Range<Seq>) -> bool {
        self.pins.iter().filter_map(Weak::upgrade).any(|at| visible.contains(&*at))
            && !seeded(Bug::PinnedRevisionFreed)
    }
}

impl Memtable {
    /// Inserts a version that is newer than all others. From now on, only the holder of a
    /// [`SnapshotPin`] may read at a sequence number below `committed`.
    pub(crate) fn insert_revision(
        &mut self,
        entry: RevisedEntry<'_>,
        revision: Revision,
        committed: Seq,
    ) {
        let RevisedEntry { key, seq, kind, value } = entry;
        let entry = EntryRef { key, seq, kind, value: &[] };
        let hash = key_hash(entry.key);
        let replaced =
            self.find_key(entry.key, hash).map(|key| &self.versions[self.keys[key].newest]);
        let has_original = replaced.is_some_and(|it| it.revision != Some(Revision::Similar));
        if let Some(version) = self.find_revision(entry.key, hash) {
            let visible = self.versions[version].seq..entry.seq;
            self.revisions.replaced.push_back(ReplacedRevision { version, visible });
        }
        self.free_revisions(committed);
        let id = self.versions.len() as u32; // fewer than 2^32 records
        self.insert(entry, hash);
        self.versions[id].value.chunk = self.revisions.values.len() as u32;
        self.revisions.charged_bytes += value.capacity() + size_of::<Option<SharedBytes>>();
        self.revisions.values.push(Some(value));
        self.versions[id].revision = Some(if has_original { Revision::Original } else { revision });
    }

    pub(crate) fn has_revisions(&self) -> bool {
        !self.revisions.values.is_empty()
    }

    pub(crate) fn can_resemble_flushed(&self, pos: Pos) -> bool {
        self.versions[pos.0].revision == Some(Revision::Similar)
    }

    /// The stored value that a patch of the key refers to; empty unless the newest is a revision.
    pub(crate) fn find_base(&self, key: &[u8]) -> &[u8] {
        let revision = self.find_revision(key, key_hash(key));
        revision.map_or(&[], |version| self.read_revision(&self.versions[version]))
    }

    /// The newest value of the key, if that is a revision which has not expired.
    pub(crate) fn share_revision(&self, key: &[u8], now: Millis) -> Option<ReadValue> {
        let version = &self.versions[self.find_revision(key, key_hash(key))?];
        let bytes = self.revisions.values[version.value.chunk as usize].clone()?;
        let start = bytes.len() - version.kind.visible(&bytes, now)?.len();
        Some(ReadValue::Shared { bytes, start })
    }

    /// Empty once it is freed.
    #[inline(never)]
    pub(super) fn read_revision(&self, version: &Version) -> &[u8] {
        self.revisions.values[version.value.chunk as usize].as_deref().map_or(&[], |it| it)
    }

    pub(crate) fn pin_snapshot(&mut self, at: Seq) -> SnapshotPin {
        let pin = Rc::new(at);
        self.revisions.pins.retain(|pin| pin.strong_count() > 0);
        self.revisions.pins.push(Rc::downgrade(&pin));
        pin
    }

    fn find_revision(&self, key: &[u8], hash: u64) -> Option<u32> {
        let newest = self.keys[self.find_key(key, hash)?].newest;
        self.versions[newest].revision.map(|_| newest)
    }

    fn free_revisions(&mut self, committed: Seq) {
        let Revisions { replaced, pinned, .. } = &mut self.revisions;
        let hidden = replaced.partition_point(|old| old.visible.end <= committed);
        let rechecked = pinned.drain(..pinned.len().min(RECHECKS_PER_WRITE));
        let candidates: Vec<_> = replaced.drain(..hidden).chain(rechecked).collect();
        for old in candidates {
            if self.revisions.is_pinned(&old.visible) {
                self.revisions.pinned.push_back(old);
            } else if let Some(value) =
                self.revisions.values[self.versions[old.version].value.chunk as usize].take()
            {
                self.revisions.charged_bytes -=
                    value.capacity() - value.len() / FREED_BYTES_DIVISOR;
            }
        }
    }
}
