//! Checks one data block, and the blobs that it refers to.

use super::TableScrub;
use crate::Result;
use crate::blob::Caching;
use crate::block::BlockCursor;
use crate::env::Env;
use crate::table::BlockSpan;

impl<E: Env> TableScrub<E> {
    /// Verifies one block of a span and decodes all of its entries. Returns the bytes of its blobs.
    pub(super) async fn check_block(&self, span: &BlockSpan, i: usize) -> Result<u64> {
        let table = self.live.file();
        let corruption = |what| table.corruption(i, what);
        let mut cursor = BlockCursor::default();
        let mut has_entry = cursor.seek_to_first(table.open_block(span, i)?).map_err(corruption)?;
        let mut blob_bytes = 0;
        while has_entry {
            if let Some(entry) = cursor.entry()
                && let Some(blob) = table.find_blob(&entry)?
                && self.live.table.bounds.contains(entry.key)
            {
                blob.read(Caching::Bypass).await?;
                blob_bytes += blob.handle.disk_bytes();
            }
            has_entry = cursor.advance().map_err(corruption)?;
        }
        Ok(blob_bytes)
    }
}
