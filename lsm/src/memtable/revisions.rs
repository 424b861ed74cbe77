//! Revisions: values whose memory is freed once they are replaced and no reader can see them. So a
//! large value that changes often fills the memtable about once.

use super::{Memtable, Pos};
use crate::write::Revision;
use crate::{EntryRef, Seq, key_hash};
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

#[derive(Debug)]
struct ReplacedRevision {
    version: u32,
    /// The snapshots that see it.
    visible: Range<Seq>,
}

#[derive(Debug, Default)]
pub(super) struct Revisions {
    has_any: bool,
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
        entry: EntryRef<'_>,
        revision: Revision,
        committed: Seq,
    ) {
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
        self.insert(EntryRef { value: &[], ..entry }, hash);
        self.versions[id].value = self.arena.push_separate(entry.value);
        self.versions[id].revision = Some(if has_original { Revision::Original } else { revision });
        self.revisions.has_any = true;
    }

    pub(crate) fn has_revisions(&self) -> bool {
        self.revisions.has_any
    }

    pub(crate) fn can_resemble_flushed(&self, pos: Pos) -> bool {
        self.versions[pos.0].revision == Some(Revision::Similar)
    }

    /// The stored value that a patch of the key refers to; empty unless the newest is a revision.
    pub(crate) fn find_base(&self, key: &[u8]) -> &[u8] {
        let revision = self.find_revision(key, key_hash(key));
        revision.map_or(&[], |version| self.arena.get(self.versions[version].value))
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
            } else {
                let value = &mut self.versions[old.version].value;
                self.revisions.charged_bytes += value.len as usize / FREED_BYTES_DIVISOR;
                self.arena.free_separate(value);
            }
        }
    }
}
