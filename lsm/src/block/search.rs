//! Point search in a data block. Compares keys in place: no key is reconstructed, nothing is
//! allocated.

use super::entry::{RawEntry, decode_entry};
use super::{Block, Damage, ValueRange};
use crate::prefix::measure_common_prefix;
use crate::{EntryKind, Seq};
use std::cmp::Ordering;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchResult {
    /// The newest visible version.
    Found { seq: Seq, kind: EntryKind, value: ValueRange },
    /// Neither this block nor a later one has a visible version.
    Absent,
    /// Every entry sorts before the key or is too new; the next block may have a visible version.
    PastEnd,
}

impl Block {
    /// Finds the newest version of `key` with a sequence number of at most `at`.
    pub fn search(&self, key: &[u8], at: Seq) -> Result<SearchResult, Damage> {
        self.search_from(self.find_restart_before(key, at)?, key, at)
    }

    /// [`Block::search`] from the restart point at offset `restart`, which must not lie after the
    /// first version of `key`.
    pub(super) fn search_from(
        &self,
        restart: usize,
        key: &[u8],
        at: Seq,
    ) -> Result<SearchResult, Damage> {
        let entries = self.entries();
        let mut next = restart;
        // Bytes that `key` has in common with the previous entry, which sorts before (key, at).
        let mut matched = 0;
        while next < entries.len() {
            let entry = decode_entry(entries, next)?;
            next = entry.next;
            match compare_key(&entry, key, &mut matched)? {
                Ordering::Less => {}
                Ordering::Equal if entry.seq > at => {}
                Ordering::Equal => {
                    let RawEntry { seq, kind, value, .. } = entry;
                    return Ok(SearchResult::Found { seq, kind, value });
                }
                Ordering::Greater => return Ok(SearchResult::Absent),
            }
        }
        Ok(SearchResult::PastEnd)
    }

    /// Offset of the last restart point whose entry sorts before (key, at), or of the first one.
    pub(super) fn find_restart_before(&self, key: &[u8], at: Seq) -> Result<usize, Damage> {
        let before = self.count_restarts_while(|entry| match entry.suffix.cmp(key) {
            Ordering::Less => true,
            Ordering::Equal => entry.seq > at,
            Ordering::Greater => false,
        })?;
        Ok(self.restart_offset(before.saturating_sub(1)))
    }

    /// Number of leading restart points whose entries satisfy `is_before`, by binary search.
    #[inline]
    pub(super) fn count_restarts_while(
        &self,
        is_before: impl Fn(&RawEntry<'_>) -> bool,
    ) -> Result<usize, Damage> {
        let entries = self.entries();
        let mut low = 0;
        let mut high = self.restart_count as usize;
        while low < high {
            let middle = (low + high) / 2;
            let entry = decode_entry(entries, self.restart_offset(middle))?;
            if entry.shared != 0 {
                return Err("block has a restart point without its full key");
            }
            if is_before(&entry) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

/// Compares an entry's key with `key`. The previous entry's key is not greater than `key` and has
/// its first `matched` bytes in common with it; updates `matched` for this entry.
fn compare_key(entry: &RawEntry<'_>, key: &[u8], matched: &mut usize) -> Result<Ordering, Damage> {
    if entry.shared == 0 {
        // A restart point stores its whole key, even the bytes it shares with the previous one.
        *matched = 0;
    }
    match entry.shared.cmp(matched) {
        // Differs from `key` at the same byte as the previous key did, in the same direction.
        Ordering::Greater => return Ok(Ordering::Less),
        // Grew past the previous key within the matched bytes, and so past `key`.
        Ordering::Less => return Ok(Ordering::Greater),
        Ordering::Equal => {}
    }
    let rest = key.get(*matched..).ok_or("block has a malformed entry")?;
    let common = measure_common_prefix(entry.suffix, rest);
    *matched += common;
    Ok(entry.suffix[common..].cmp(&rest[common..]))
}
