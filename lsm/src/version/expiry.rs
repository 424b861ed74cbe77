//! When the entries of an SSTable expire, so that their space is reclaimed even without writes.
//!
//! Computed while the table is written, and stored in the manifest.

use crate::blob::BlobHandle;
use crate::{EntryKind, EntryRef, Millis};
use std::collections::BTreeMap;

const EXACT_LIFETIMES: usize = 64;
/// Further ones are rounded up to so many significant bits: by at most 1/32, to at most 2,000 values.
const LIFETIME_BITS: u32 = 6;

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
#[derive(Debug)]
pub struct ExpiryBuilder {
    now: Millis,
    latest: u64,
    /// Key and value bytes of all entries.
    total_bytes: u64,
    /// Key and value bytes by their lifetime from `now`, in milliseconds.
    bytes_by_lifetime: BTreeMap<u64, u64>,
}

impl ExpiryBuilder {
    pub fn new(now: Millis) -> Self {
        ExpiryBuilder { now, latest: 0, total_bytes: 0, bytes_by_lifetime: BTreeMap::new() }
    }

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
                let lifetime = expiry.saturating_sub(self.now.0);
                let is_exact = self.bytes_by_lifetime.len() < EXACT_LIFETIMES;
                let shift = lifetime.bit_width().saturating_sub(LIFETIME_BITS);
                let unit = if is_exact { 1 } else { 1 << shift };
                let rounded = lifetime.div_ceil(unit).saturating_mul(unit);
                *self.bytes_by_lifetime.entry(rounded).or_default() += bytes;
            }
        }
    }

    pub fn expiry(&self) -> Expiry {
        let mut expired = 0;
        let half = self.bytes_by_lifetime.iter().find(|(_, bytes)| {
            expired += *bytes;
            expired * 2 >= self.total_bytes
        });
        // Rounding up may have moved `half` past the last expiry.
        let half = half.map(|(time, _)| time.saturating_add(self.now.0).min(self.latest));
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
        let mut builder = ExpiryBuilder::new(Millis(404));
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
    fn one_long_lifetime_does_not_delay_the_short_ones() {
        let mut builder = ExpiryBuilder::new(Millis(1 << 40));
        add_entry(&mut builder, EntryKind::PutUntil, 1 << 50, 10);
        (1..=1000).for_each(|n| add_entry(&mut builder, EntryKind::PutUntil, (1 << 40) + n, 10));
        assert_eq!(builder.expiry().half, Millis((1 << 40) + 504));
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
            let mut builder = ExpiryBuilder::new(Millis(0));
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
