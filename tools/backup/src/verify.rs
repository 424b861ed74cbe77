//! Verifies a backup: reads it as a restore would, then the chunks that a restore skips.

use std::cell::Cell;

use coronet_ring::ObjectRef;

use super::Result;
use super::reader::BackupReader;

/// Counts the keys that are not deleted in `keys`. Ends at the first damage.
pub async fn verify_backup(mut reader: BackupReader, keys: &Cell<u64>) -> Result<()> {
    reader.include_logs(None).await?;
    let scan = reader.visit_objects(async |found| {
        let has_value = !ObjectRef::decode(&found.object)?.is_deleted();
        keys.update(|count| count + u64::from(has_value));
        Ok(())
    });
    scan.await?;
    for list in reader.catalog.nodes.iter().flat_map(|node| &node.engines) {
        for file in reader.repository.read_engine_files(*list).await? {
            for (index, chunk) in file.chunks.iter().enumerate() {
                if !reader.cache.is_verified(*chunk) {
                    reader.cache.read_chunk(&file.chunks, index).await?;
                }
            }
        }
    }
    Ok(())
}
