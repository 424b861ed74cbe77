//! When the entries of an SSTable expire, so that their space is reclaimed even without writes.
//!
//! Computed while the table is written, and stored in the manifest.

use crate::blob::BlobHandle;
use crate::{EntryKind, EntryRef, Millis};
use std::collections::BTreeMap;

/// Distinct expiry times tracked per table. If there are more, all are rounded up to a coarser
/// unit.
const MAX_TRACKED_TIMES: usize = 64;

/// Wall clock in milliseconds since the Unix epoch, or [`Expiry::NEVER`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Expiry {
    /// From this time on no entry of the table is visible: all are expired or tombstones.
    pub all: Millis,
    /// From this time on at least half of the table's bytes are in expired entries.
    pub half: Millis,
}

impl Expiry {
    pub const NEVER: Millis = Millis(u64::MAX);

    /// The earlier of `all` and `half` that is still in the future.
    pub fn next(&self, now: Millis) -> Option<Millis> {
        let times = [self.all, self.half].into_iter();
        times.filter(|time| *time > now && *time < Expiry::NEVER).min()
    }
}

impl Default for Expiry {
    fn default() -> Self {
        Expiry { all: Expiry::NEVER, half: Expiry::NEVER }
    }
}

/// Computes the [`Expiry`] of a table from its entries.
#[derive(Debug, Default)]
pub struct ExpiryBuilder {
    latest: u64,
    /// Key and value bytes of all entries.
    total_bytes: u64,
    /// Key and value bytes by expiry time, in units of `1 << shift` milliseconds, rounded up.
    bytes_by_time: BTreeMap<u64, u64>,
    shift: u32,
}

impl ExpiryBuilder {
    pub fn add(&mut self, entry: &EntryRef<'_>) {
        let value_bytes = BlobHandle::of(entry).map_or(entry.value.len(), |blob| blob.value_bytes);
        let bytes = (entry.key.len() + value_bytes) as u64;
        self.total_bytes += bytes;
        match entry.kind {
            EntryKind::Delete => {}
            EntryKind::Put => self.latest = u64::MAX,
            EntryKind::Blob if entry.expires() == Some(Expiry::NEVER) => self.latest = u64::MAX,
            EntryKind::PutUntil | EntryKind::Blob => {
                let expiry = entry.expires().unwrap_or(Expiry::NEVER).0;
                self.latest = self.latest.max(expiry);
                *self.bytes_by_time.entry(expiry.div_ceil(1 << self.shift)).or_default() += bytes;
                while self.bytes_by_time.len() > MAX_TRACKED_TIMES {
                    self.double_unit();
                }
            }
        }
    }

    fn double_unit(&mut self) {
        self.shift += 1;
        for (time, bytes) in std::mem::take(&mut self.bytes_by_time) {
            *self.bytes_by_time.entry(time.div_ceil(2)).or_default() += bytes;
        }
    }

    pub fn expiry(&self) -> Expiry {
        let mut expired = 0;
        let half = self.bytes_by_time.iter().find(|(_, bytes)| {
            expired += *bytes;
            expired * 2 >= self.total_bytes
        });
        // Rounding up may have moved `half` past the last expiry.
        let half = half.map(|(time, _)| time.saturating_mul(1 << self.shift).min(self.latest));
        Expiry { all: Millis(self.latest), half: half.map_or(Expiry::NEVER, Millis) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Seq;
    use proptest::prelude::*;

    fn add_entry(builder: &mut ExpiryBuilder, kind: EntryKind, expiry: u64, len: usize) {
        let mut value = vec![0; len];
        if kind == EntryKind::PutUntil {
            value = [&expiry.to_le_bytes()[..], &value].concat();
        }
        builder.add(&EntryRef { key: b"k", seq: Seq(1), kind, value: &value });
    }

    #[test]
    fn table_with_a_plain_put_never_expires_as_a_whole() {
        let mut builder = ExpiryBuilder::default();
        add_entry(&mut builder, EntryKind::Delete, 0, 0);
        assert_eq!(builder.expiry(), Expiry { all: Millis(0), half: Expiry::NEVER });
        add_entry(&mut builder, EntryKind::PutUntil, 500, 100);
        assert_eq!(builder.expiry(), Expiry { all: Millis(500), half: Millis(500) });
        add_entry(&mut builder, EntryKind::PutUntil, 700, 300);
        assert_eq!(builder.expiry(), Expiry { all: Millis(700), half: Millis(700) });
        add_entry(&mut builder, EntryKind::Put, 0, 10);
        assert_eq!(builder.expiry(), Expiry { all: Expiry::NEVER, half: Millis(700) });
        add_entry(&mut builder, EntryKind::Put, 0, 1000);
        assert_eq!(builder.expiry(), Expiry::default());
    }

    #[test]
    fn next_returns_the_first_future_time() {
        let expiry = Expiry { all: Millis(900), half: Millis(500) };
        assert_eq!(expiry.next(Millis(499)), Some(Millis(500)));
        assert_eq!(expiry.next(Millis(500)), Some(Millis(900)));
        assert_eq!(expiry.next(Millis(900)), None);
        assert_eq!(Expiry::default().next(Millis(0)), None);
    }

    proptest! {
        #[test]
        fn times_are_never_early_and_at_most_slightly_late(
            entries in proptest::collection::vec((0..3u8, any::<u32>(), 0..200usize), 1..400),
        ) {
            let mut builder = ExpiryBuilder::default();
            let kinds = [EntryKind::Delete, EntryKind::PutUntil, EntryKind::PutUntil];
            let mut total = 0;
            let mut timed: Vec<(u64, u64)> = Vec::new();
            for (kind, expiry, len) in entries {
                let kind = kinds[usize::from(kind)];
                let expiry = u64::from(expiry);
                add_entry(&mut builder, kind, expiry, len);
                let timed_bytes = len as u64 + 9;
                match kind {
                    EntryKind::PutUntil | EntryKind::Blob => timed.push((expiry, timed_bytes)),
                    _ => total += 1 + len as u64,
                }
            }
            total += timed.iter().map(|(_, bytes)| bytes).sum::<u64>();
            timed.sort_unstable();
            let found = builder.expiry();
            prop_assert_eq!(found.all.0, timed.last().map_or(0, |(expiry, _)| *expiry));
            let mut expired = 0;
            let exact = timed.iter().find(|(_, bytes)| {
                expired += bytes;
                expired * 2 >= total
            });
            let spread = timed.last().map_or(0, |last| last.0);
            match exact {
                None => prop_assert_eq!(found.half, Expiry::NEVER),
                Some((exact, _)) => {
                    prop_assert!(found.half.0 >= *exact && found.half.0 <= found.all.0);
                    prop_assert!(found.half.0 - exact <= spread / 16, "{:?} {}", found, exact);
                }
            }
        }
    }
}
