//! The last [touch](crate::causality::touch) of each write, for its twins.
//!
//! A retry or a second step gives a write another dot, which a touch may not have read. A record
//! passes to whatever supersedes the touch's marker, so copies with the same dots have the same
//! expiries, and digests need not cover those.

use xxhash_rust::xxh3::xxh3_64;

use super::SupersededWrites;
use crate::causality::expiry::Expiry;
use crate::causality::object::SiblingRef;

/// Hash u64, count u64, expiry u64.
const RECORD_BYTES: usize = 24;

/// The greater of two records of a write wins, as between two copies of a dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Touch {
    hash: u64,
    count: u64,
    expiry: Expiry,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Touches {
    /// Ascending by hash.
    records: Vec<Touch>,
}

/// The same for all twins: a second step derives the token that a write lacks from its first dot.
fn hash_write(sibling: &SiblingRef<'_>) -> u64 {
    xxh3_64(sibling.token.unwrap_or(&sibling.dot.to_token()))
}

fn read_records(body: &[u8]) -> impl Iterator<Item = Touch> {
    body.as_chunks().0.as_chunks().0.iter().map(|fields| {
        let [hash, count, expiry] = fields.map(u64::from_le_bytes);
        Touch { hash, count, expiry: Expiry(expiry) }
    })
}

impl Touches {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn find(&self, hash: u64) -> Option<Touch> {
        self.records.binary_search_by_key(&hash, |it| it.hash).ok().map(|at| self.records[at])
    }

    fn insert(&mut self, touch: Touch) {
        match self.records.binary_search_by_key(&touch.hash, |it| it.hash) {
            Ok(at) => self.records[at] = self.records[at].max(touch),
            Err(at) => self.records.insert(at, touch),
        }
    }

    /// Records one touch of the writes of these siblings.
    pub(crate) fn record<'a>(
        &mut self,
        touched: impl Iterator<Item = SiblingRef<'a>>,
        expiry: Expiry,
    ) {
        let before = self.clone();
        for hash in touched.map(|sibling| hash_write(&sibling)) {
            let count = before.find(hash).map_or(1, |last| last.count.saturating_add(1));
            self.insert(Touch { hash, count, expiry });
        }
    }

    #[inline]
    pub(super) fn merge(&mut self, other: &Touches) {
        other.records.iter().for_each(|touch| self.insert(*touch));
    }

    pub(super) fn is_valid(body: &[u8]) -> bool {
        !body.is_empty()
            && body.len().is_multiple_of(RECORD_BYTES)
            && read_records(body).is_sorted_by(|a, b| a.hash < b.hash)
    }

    pub(super) fn read(body: &[u8]) -> Self {
        Touches { records: read_records(body).collect() }
    }

    pub(super) fn write(&self, into: &mut Vec<u8>) {
        let fields = self.records.iter().flat_map(|it| [it.hash, it.count, it.expiry.0]);
        into.extend(fields.flat_map(u64::to_le_bytes));
    }
}

impl SupersededWrites {
    /// Gives each plain value the expiry of the last touch of its write.
    #[inline]
    pub(crate) fn apply_touches(&mut self, siblings: &mut [SiblingRef<'_>]) {
        if self.touches.is_empty() {
            return;
        }
        for value in siblings.iter_mut().filter(|it| !it.tombstone && !it.typed) {
            if let Some(touch) = self.touches.find(hash_write(value)) {
                self.outlast(value.expiry);
                value.expiry = touch.expiry;
            }
        }
    }

    /// A record lasts as long as a sibling or the token of its write.
    #[cold]
    pub(super) fn prune_touches(&mut self, siblings: &[SiblingRef<'_>]) {
        let mut records = std::mem::take(&mut self.touches.records);
        records.retain(|touch| {
            self.find_fate(touch.hash).is_some()
                || siblings.iter().any(|sibling| hash_write(sibling) == touch.hash)
        });
        self.touches = Touches { records };
    }
}
