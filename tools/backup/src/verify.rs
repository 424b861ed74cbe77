//! Verifies a backup: reads it as a restore would, then the chunks that a restore skips.

use std::cell::Cell;

use coronet_lsm::inspect::{ChecksumScan, EngineFile};
use coronet_ring::ObjectRef;

use super::Result;
use super::catalog::{NodeCopy, StoredFile};
use super::engine_check::{FileDamage, find_kind};
use super::reader::{BackupReader, blame_node};

/// Counts the keys that are not deleted in `keys`. Ends at the first damage.
pub async fn verify_backup(mut reader: BackupReader, keys: &Cell<u64>) -> Result<()> {
    reader.include_logs(None).await?;
    let scan = reader.visit_objects(async |found| {
        let has_value = !ObjectRef::decode(&found.object)?.is_deleted();
        keys.update(|count| count + u64::from(has_value));
        Ok(())
    });
    scan.await?;
    for node in &reader.catalog.nodes {
        for list in &node.engines {
            for file in reader.repository.read_engine_files(*list).await? {
                verify_file(&reader, node, &file).await?;
            }
        }
    }
    Ok(())
}

/// A scan takes damage in the last batches of the WAL for a torn tail, and leaves their writes out.
async fn verify_file(reader: &BackupReader, node: &NodeCopy, file: &StoredFile) -> Result<()> {
    let is_segment = matches!(find_kind(&file.name), Some(EngineFile::WalSegment(_)));
    let mut scan = is_segment.then(|| ChecksumScan::of_segment(file.bytes));
    for (index, chunk) in file.chunks.iter().enumerate() {
        if is_segment || !reader.cache.is_verified(*chunk) {
            let content = reader.cache.read_chunk(&file.chunks, index).await?;
            scan.iter_mut().for_each(|scan| scan.push(&content));
        }
    }
    let Some(finding) = scan.and_then(ChecksumScan::finish) else { return Ok(()) };
    let damage = FileDamage::new(&file.name, &finding);
    Err(blame_node(node, format!("{} is damaged: {}", damage.file, damage.what)))
}
