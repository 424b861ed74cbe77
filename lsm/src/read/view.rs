//! Reduces all versions of all keys to what one reader sees.

use super::MergeCursor;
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
    at: Seq,
    now: Millis,
    /// The last key that was returned or is not visible; its older versions are skipped.
    last_key: Vec<u8>,
    has_last_key: bool,
    /// The cursor stops skipping entries at this key.
    end: Option<Vec<u8>>,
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
        VisibleCursor {
            env,
            merge,
            at,
            now,
            last_key: Vec::new(),
            has_last_key: false,
            end: None,
            is_settled: true,
            leaf_filter: LeafFilter::default(),
        }
    }

    /// Stops skipping at `end`; the caller must ignore an entry from there on. Otherwise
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

    /// Moves to the first visible entry at or after `key`.
    pub async fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.has_last_key = false;
        self.is_settled = false;
        self.merge.seek(key).await?;
        self.load().await
    }

    /// The current entry, which always has a value.
    pub fn entry(&self) -> Option<EntryRef<'_>> {
        if self.is_settled { self.merge.entry() } else { None }
    }

    /// The SSTable of the current entry, if that refers to a blob.
    pub(super) fn blob_table(&self) -> Option<&Rc<Table<E>>> {
        if self.entry()?.kind == EntryKind::Blob { self.merge.table() } else { None }
    }

    /// Moves to the next key; false if that needs I/O or skips 256 entries.
    pub fn try_advance(&mut self) -> Result<bool> {
        if self.is_settled {
            let Some(entry) = self.merge.entry() else { return Ok(true) };
            entry.key.clone_into(&mut self.last_key);
            self.has_last_key = true;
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
            self.is_settled = self.try_settle();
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
    fn try_settle(&mut self) -> bool {
        let Some(entry) = self.merge.entry() else { return true };
        let is_older = self.has_last_key && self.last_key == entry.key;
        if entry.seq > self.at || is_older {
            return false;
        }
        if (self.leaf_filter.try_admit(&entry) && entry.visible(self.now).is_some())
            || self.end.as_deref().is_some_and(|end| entry.key >= end)
        {
            return true;
        }
        entry.key.clone_into(&mut self.last_key);
        self.has_last_key = true;
        false
    }
}
