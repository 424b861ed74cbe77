//! Stores the chunks of a new backup, or shares those that the repository has intact.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::PutMode;

use super::catalog::{CHUNK_BYTES, ChunkId, StoredFile};
use super::repository::{HEADER_PATH, format_chunk_path};
use super::{BackupError, ObjectLock, Repository, Result};

const MAX_CONCURRENT_READS: usize = 4;

/// Running totals of a backup. The first three end up in the fields of its catalog.
#[derive(Default)]
pub struct BackupProgress {
    pub total_bytes: Cell<u64>,
    pub read_bytes: Cell<u64>,
    pub added_bytes: Cell<u64>,
    /// Chunks that the repository had, but damaged.
    pub replaced_chunks: Cell<u64>,
}

pub(super) struct ChunkWriter<'a> {
    repository: &'a Repository,
    progress: &'a BackupProgress,
    is_full: bool,
    /// The chunks that may be shared, with the sizes of their files.
    listed: BTreeMap<ChunkId, u64>,
    /// The chunks that this backup has written or is writing.
    written: RefCell<BTreeSet<ChunkId>>,
    /// The other chunks that it uses; each was read back intact.
    shared: RefCell<BTreeSet<ChunkId>>,
}

impl<'a> ChunkWriter<'a> {
    /// A full backup shares no chunk.
    pub async fn open(
        repository: &'a Repository,
        progress: &'a BackupProgress,
        is_full: bool,
    ) -> Result<Self> {
        Ok(ChunkWriter {
            repository,
            progress,
            is_full,
            listed: if is_full { BTreeMap::new() } else { repository.list_chunks().await? },
            written: RefCell::default(),
            shared: RefCell::default(),
        })
    }

    pub async fn store_chunk(&self, content: Vec<u8>) -> Result<ChunkId> {
        let id = self.repository.name_chunk(&content);
        let bytes = content.len() as u64;
        if !self.share_chunk(id, bytes).await? && self.written.borrow_mut().insert(id) {
            let is_replaced = self.listed.contains_key(&id);
            self.progress.replaced_chunks.update(|count| count + u64::from(is_replaced));
            self.progress.added_bytes.update(|sum| sum + bytes);
            self.repository.write_file(&format_chunk_path(id), content, PutMode::Overwrite).await?;
        }
        Ok(id)
    }

    /// The files of an engine in an earlier backup; none if their list is lost.
    pub async fn list_earlier_files(&self, list: ChunkId) -> Result<Vec<StoredFile>> {
        if !self.listed.contains_key(&list) {
            return Ok(Vec::new());
        }
        match self.repository.read_engine_files(list).await {
            Err(BackupError::Damaged(_) | BackupError::Missing(_)) => Ok(Vec::new()),
            files => files,
        }
    }

    /// False if a chunk is missing or damaged; the file must then be copied from its node.
    pub async fn share_file(&self, file: &StoredFile) -> Result<bool> {
        let starts = (0..file.bytes).step_by(CHUNK_BYTES as usize);
        let sizes = starts.map(|start| CHUNK_BYTES.min(file.bytes - start));
        let chunks = stream::iter(file.chunks.iter().zip(sizes));
        let checks = chunks.map(|(id, bytes)| self.share_chunk(*id, bytes));
        checks.buffered(MAX_CONCURRENT_READS).try_all(async |is_intact| is_intact).await
    }

    async fn share_chunk(&self, id: ChunkId, bytes: u64) -> Result<bool> {
        if self.shared.borrow().contains(&id) || self.written.borrow().contains(&id) {
            return Ok(true);
        }
        if self.listed.get(&id) != Some(&(bytes + self.repository.seal_bytes() as u64)) {
            return Ok(false);
        }
        match self.repository.read_chunk(id).await {
            Err(BackupError::Damaged(_) | BackupError::Missing(_)) => return Ok(false),
            read => read?,
        };
        self.shared.borrow_mut().insert(id);
        Ok(true)
    }

    /// Retains the shared chunks and the header for as long as the new chunks.
    pub async fn protect_shared_files(self, object_lock: &ObjectLock) -> Result<()> {
        // Each backup writes a chunk, because the manifest of a checkpoint has a random id.
        let Some(new) = self.written.take().pop_first() else { return Ok(()) };
        let store = self.repository.store();
        let shared = self.shared.take().into_iter().map(format_chunk_path);
        let shared = shared.chain([HEADER_PATH.to_owned()]);
        match object_lock.extend_retention(store, &format_chunk_path(new), shared).await {
            // A full backup shares only the header. A new upload has the default retention.
            Err(BackupError::NotRetained(_)) if self.is_full => {
                let header = store.read_file(HEADER_PATH).await?;
                let header = header.ok_or_else(|| BackupError::Missing(HEADER_PATH.to_owned()))?;
                Ok(store.renew_file(HEADER_PATH, header).await?)
            }
            extended => extended,
        }
    }
}
