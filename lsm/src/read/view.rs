//! Reduces all versions of all keys to what one reader sees.

use super::{Direction, MergeCursor, Seek};
use crate::env::Env;
use crate::table::Table;
use crate::{EntryKind, EntryRef, LeafMask, Millis, Result, Seq};
use std::rc::Rc;

/// Entries skipped between two yields.
const YIELD_ENTRIES: usize = 256;

/// The newest version of each key with a sequence number of at most `at`, without tombstones and
/// without values that have expired at `now`.
pub struct VisibleCursor<E: Env> {
    env: E,
    merge: MergeCursor<E>,
    direction: Direction,
    at: Seq,
    now: Millis,
    /// Forward: the last key that was returned or is not visible; its older versions are skipped.
    /// Backward: the newest version so far of the key that `merge` is in, which is returned once
    /// `merge` leaves that key.
    pending: OwnedEntry,
    has_pending: bool,
    /// A forward cursor stops skipping entries at this key.
    end: Option<Vec<u8>>,
    /// The SSTable of a backward cursor's pending entry, if that entry refers to a blob.
    pending_table: Option<Rc<Table<E>>>,
    /// Whether the cursor is on a visible entry or at the end.
    is_settled: bool,
    leaf_filter: LeafFilter,
}

/// Hides the keys of leaves that were not selected.
#[derive(Default)]
struct LeafFilter {
    selected: Option<LeafMask>,
    excluded_bytes: u64,
}

impl LeafFilter {
    /// Counts the entry if it is excluded.
    fn try_admit(&mut self, entry: &EntryRef<'_>) -> bool {
        let is_selected = self.selected.as_ref().is_none_or(|mask| mask.contains_key(entry.key));
        if !is_selected {
            self.excluded_bytes += (entry.key.len() + entry.value.len()) as u64;
        }
        is_selected
    }
}

/// A copy of an entry that the [`MergeCursor`] has left. A forward cursor sets only the key.
#[derive(Debug)]
struct OwnedEntry {
    key: Vec<u8>,
    seq: Seq,
    kind: EntryKind,
    value: Vec<u8>,
}

impl OwnedEntry {
    fn has_key(&self, key: &[u8]) -> bool {
        *self.key == *key
    }

    fn set_key(&mut self, key: &[u8]) {
        self.key.clear();
        self.key.extend_from_slice(key);
    }

    fn as_ref(&self) -> EntryRef<'_> {
        EntryRef { key: &self.key, seq: self.seq, kind: self.kind, value: &self.value }
    }
}

/// Why [`VisibleCursor::skip_invisible`] stopped.
enum Progress {
    Settled,
    NeedsLoad,
    /// [`YIELD_ENTRIES`] entries were skipped.
    NeedsYield,
}

impl<E: Env> VisibleCursor<E> {
    /// Creates a cursor that has no entry until the first seek.
    pub fn new(env: E, merge: MergeCursor<E>, at: Seq, now: Millis) -> Self {
        let pending =
            OwnedEntry { key: Vec::new(), seq: Seq(0), kind: EntryKind::Delete, value: Vec::new() };
        VisibleCursor {
            env,
            merge,
            direction: Direction::Forward,
            at,
            now,
            pending,
            has_pending: false,
            end: None,
            pending_table: None,
            is_settled: true,
            leaf_filter: LeafFilter::default(),
        }
    }

    /// Stops skipping forward at `end`; the caller must ignore an entry from there on. Otherwise
    /// the scan of a short range would walk all deleted keys after it.
    pub fn with_end(self, end: Option<Vec<u8>>) -> Self {
        VisibleCursor { end, ..self }
    }

    pub(super) fn with_leaves(mut self, leaves: Option<LeafMask>) -> Self {
        self.leaf_filter.selected = leaves;
        self
    }

    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    pub(super) fn excluded_bytes(&self) -> u64 {
        self.leaf_filter.excluded_bytes
    }

    /// Moves to the first visible entry at or after a position, in the direction of the seek.
    pub async fn seek<'a>(&mut self, seek: impl Into<Seek<'a>>) -> Result<()> {
        let seek = seek.into();
        self.has_pending = false;
        self.is_settled = false;
        self.direction = seek.direction();
        self.merge.seek(seek).await?;
        self.load().await
    }

    /// The current entry, which always has a value.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        match self.direction {
            _ if !self.is_settled => None,
            Direction::Forward => self.merge.entry(),
            Direction::Backward => self.has_pending.then(|| self.pending.as_ref()),
        }
    }

    /// The SSTable of the current entry, if that refers to a blob.
    pub(super) fn blob_table(&self) -> Option<&Rc<Table<E>>> {
        match self.direction {
            _ if self.entry()?.kind != EntryKind::Blob => None,
            Direction::Forward => self.merge.table(),
            Direction::Backward => self.pending_table.as_ref(),
        }
    }

    /// Moves to the next key; false if that needs I/O or skips 256 entries.
    pub fn try_advance(&mut self) -> Result<bool> {
        if self.is_settled {
            match self.direction {
                Direction::Forward => {
                    let Some(entry) = self.merge.entry() else { return Ok(true) };
                    self.pending.set_key(entry.key);
                    self.has_pending = true;
                }
                Direction::Backward => self.has_pending = false,
            }
            self.is_settled = false;
        }
        Ok(matches!(self.skip_invisible()?, Progress::Settled))
    }

    /// Completes a step for which [`VisibleCursor::try_advance`] returned false.
    pub async fn load(&mut self) -> Result<()> {
        loop {
            match self.skip_invisible()? {
                Progress::Settled => return Ok(()),
                Progress::NeedsLoad => self.merge.load().await?,
                Progress::NeedsYield => self.env.coop().await,
            }
        }
    }

    /// Moves to the next key.
    pub async fn advance(&mut self) -> Result<()> {
        if !self.try_advance()? {
            self.load().await?;
        }
        Ok(())
    }

    /// Skips entries until one is visible.
    fn skip_invisible(&mut self) -> Result<Progress> {
        if self.is_settled {
            return Ok(Progress::Settled);
        }
        if self.merge.is_load_pending() {
            return Ok(Progress::NeedsLoad);
        }
        for _ in 0..YIELD_ENTRIES {
            self.is_settled = match self.direction {
                Direction::Forward => self.try_settle_forward(),
                Direction::Backward => self.try_settle_backward(),
            };
            if self.is_settled {
                return Ok(Progress::Settled);
            }
            if !self.merge.try_advance()? {
                return Ok(Progress::NeedsLoad);
            }
        }
        Ok(Progress::NeedsYield)
    }

    /// Returns true if the entry of `merge` is visible, or `merge` is at its end.
    fn try_settle_forward(&mut self) -> bool {
        let Some(entry) = self.merge.entry() else { return true };
        let is_older = self.has_pending && self.pending.has_key(entry.key);
        if entry.seq > self.at || is_older {
            return false;
        }
        if (self.leaf_filter.try_admit(&entry) && entry.visible(self.now).is_some())
            || self.end.as_deref().is_some_and(|end| entry.key >= end)
        {
            return true;
        }
        self.pending.set_key(entry.key);
        self.has_pending = true;
        false
    }

    /// Returns true if the pending version is visible and the newest of its key, or `merge` is at
    /// its end. If not, makes the entry of `merge` the pending version.
    fn try_settle_backward(&mut self) -> bool {
        let entry = self.merge.entry();
        if self.has_pending && entry.as_ref().is_none_or(|entry| !self.pending.has_key(entry.key)) {
            if self.pending.as_ref().visible(self.now).is_some() {
                return true;
            }
            self.has_pending = false;
        }
        let Some(entry) = entry else { return true };
        if entry.seq <= self.at && self.leaf_filter.try_admit(&entry) {
            if !self.has_pending {
                self.pending.set_key(entry.key);
                self.has_pending = true;
            }
            self.pending.seq = entry.seq;
            self.pending.kind = entry.kind;
            if entry.kind == EntryKind::Blob {
                self.pending_table = self.merge.table().cloned();
            }
            self.pending.value.clear();
            self.pending.value.extend_from_slice(entry.value);
        }
        false
    }
}
