//! Divides blob files among engines when the number of cores changes.

use super::BlobRef;
use crate::TableUid;
use crate::version::edit::TableMeta;
use std::collections::BTreeMap;

/// [`BlobRef::share_bytes`] of each blob file of a new engine.
#[derive(Debug, Default)]
pub(crate) struct BlobShares(BTreeMap<TableUid, u64>);

impl BlobShares {
    /// Adds a source engine of whose tables the new engine gets `linked`. The garbage of each file
    /// is divided like its live bytes.
    pub fn add_source<'a>(
        &mut self,
        source: impl Iterator<Item = &'a TableMeta>,
        linked: &[TableMeta],
    ) {
        let source = sum_refs(source);
        for (uid, linked) in sum_refs(linked.iter()) {
            let source_bytes = source.get(&uid).map_or(0, |all| all.bytes);
            let share = u128::from(linked.share_bytes) * u128::from(linked.bytes)
                / u128::from(source_bytes.max(1));
            *self.0.entry(uid).or_default() += share as u64;
        }
    }

    pub fn assign_to(&self, table: &mut TableMeta) {
        let with_share = |blobs: &BlobRef| {
            let share = self.0.get(&blobs.uid).copied().unwrap_or(0);
            BlobRef { share_bytes: share.min(blobs.total_bytes), ..*blobs }
        };
        table.blobs = table.blobs.iter().map(with_share).collect();
    }
}

/// What the tables use of each file together.
fn sum_refs<'a>(tables: impl Iterator<Item = &'a TableMeta>) -> BTreeMap<TableUid, BlobRef> {
    let mut sums = BTreeMap::new();
    for blobs in tables.flat_map(|table| table.blobs.iter()) {
        sums.entry(blobs.uid).or_insert(BlobRef { bytes: 0, ..*blobs }).bytes += blobs.bytes;
    }
    sums
}
