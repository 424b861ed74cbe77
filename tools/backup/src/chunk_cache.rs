//! The recently used chunks of a backup that is being read.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::rc::Rc;

use futures_util::future::try_join_all;

use super::catalog::{CHUNK_BYTES, ChunkId};
use super::{BackupError, Repository, Result};

/// Chunks that a sequential reader fetches at once, to hide the latency of S3.
const READAHEAD_CHUNKS: usize = 4;

struct CachedChunk {
    id: ChunkId,
    content: Rc<Vec<u8>>,
}

pub struct ChunkCache {
    repository: Repository,
    max_chunks: usize,
    /// Most recently used first.
    chunks: RefCell<VecDeque<CachedChunk>>,
    /// All chunks that were fetched intact, including evicted ones.
    verified: RefCell<BTreeSet<ChunkId>>,
    /// Why an engine could not reach the store.
    access_failure: RefCell<Option<BackupError>>,
}

impl ChunkCache {
    pub fn new(repository: Repository, bytes: u64) -> Self {
        let max_chunks = READAHEAD_CHUNKS.max((bytes / CHUNK_BYTES) as usize);
        ChunkCache {
            repository,
            max_chunks,
            chunks: RefCell::default(),
            verified: RefCell::default(),
            access_failure: RefCell::default(),
        }
    }

    pub fn is_verified(&self, id: ChunkId) -> bool {
        self.verified.borrow().contains(&id)
    }

    /// The content of `file[index]`; empty beyond the end of the file.
    pub async fn read_chunk(&self, file: &[ChunkId], index: usize) -> Result<Rc<Vec<u8>>> {
        let Some(id) = file.get(index) else { return Ok(Rc::default()) };
        if let Some(content) = self.find_chunk(*id) {
            return Ok(content);
        }
        let is_sequential = index > 0 && self.find_chunk(file[index - 1]).is_some();
        let ids = file[index..].iter().take(if is_sequential { READAHEAD_CHUNKS } else { 1 });
        Ok(try_join_all(ids.map(|id| self.load_chunk(*id))).await?.swap_remove(0))
    }

    /// An engine repeats a failed read, then reports damage. So a failure to reach the store is
    /// retained for [`Self::take_access_failure`], and fails all reads until then.
    pub async fn read_for_engine(&self, file: &[ChunkId], index: usize) -> io::Result<Rc<Vec<u8>>> {
        if self.access_failure.borrow().is_none() {
            match self.read_chunk(file, index).await {
                Err(error) if error.is_access_failure() => {
                    self.access_failure.replace(Some(error));
                }
                read => return read.map_err(io::Error::other),
            }
        }
        Err(io::Error::other("the repository is out of reach"))
    }

    pub fn take_access_failure(&self) -> Result<()> {
        self.access_failure.take().map_or(Ok(()), Err)
    }

    fn find_chunk(&self, id: ChunkId) -> Option<Rc<Vec<u8>>> {
        let mut chunks = self.chunks.borrow_mut();
        let position = chunks.iter().position(|chunk| chunk.id == id)?;
        let chunk = chunks.remove(position)?;
        let content = Rc::clone(&chunk.content);
        chunks.push_front(chunk);
        Some(content)
    }

    async fn load_chunk(&self, id: ChunkId) -> Result<Rc<Vec<u8>>> {
        if let Some(content) = self.find_chunk(id) {
            return Ok(content);
        }
        let content = Rc::new(self.repository.read_chunk(id).await?);
        self.verified.borrow_mut().insert(id);
        let mut chunks = self.chunks.borrow_mut();
        chunks.push_front(CachedChunk { id, content: Rc::clone(&content) });
        chunks.truncate(self.max_chunks);
        Ok(content)
    }
}
