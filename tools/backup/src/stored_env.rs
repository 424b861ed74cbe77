//! Presents the files of one engine in a backup as a read-only disk, without clock or tasks.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{AlignedBuf, Env, File, Nanos, OpenMode, PAGE_BYTES, TaskClass};

use super::catalog::{CHUNK_BYTES, StoredFile};
use super::chunk_cache::ChunkCache;

#[derive(Clone)]
pub struct StoredEnv(Rc<BTreeMap<PathBuf, OpenFile>>);

#[derive(Clone)]
pub struct OpenFile {
    stored: Rc<StoredFile>,
    cache: Rc<ChunkCache>,
}

impl StoredEnv {
    /// The files appear in `dir`, the only directory.
    pub fn new(dir: &Path, files: Vec<StoredFile>, cache: &Rc<ChunkCache>) -> Self {
        let files = files.into_iter().map(|file| {
            (dir.join(&file.name), OpenFile { stored: Rc::new(file), cache: Rc::clone(cache) })
        });
        StoredEnv(Rc::new(files.collect()))
    }
}

fn refuse_change() -> io::Result<()> {
    Err(ErrorKind::ReadOnlyFilesystem.into())
}

impl File for OpenFile {
    fn read_unit(&self) -> usize {
        PAGE_BYTES
    }

    async fn read_at(&self, mut offset: u64, len: usize) -> io::Result<AlignedBuf> {
        let end = self.stored.bytes.min(offset.saturating_add(len as u64));
        let mut buffer = AlignedBuf::with_capacity(end.saturating_sub(offset) as usize);
        while offset < end {
            let index = (offset / CHUNK_BYTES) as usize;
            let chunk = self.cache.read_for_engine(&self.stored.chunks, index).await?;
            let start = offset % CHUNK_BYTES;
            let count = (CHUNK_BYTES - start).min(end - offset);
            let bytes = chunk.get(start as usize..(start + count) as usize);
            buffer.extend_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
            offset += count;
        }
        Ok(buffer)
    }

    /// Accepts only what the file already has: WAL replay rewrites the last batches unchanged.
    async fn write_at(&self, offset: u64, buffer: AlignedBuf) -> (io::Result<()>, AlignedBuf) {
        let result = match self.read_at(offset, buffer.len()).await {
            Ok(stored) if stored[..] != buffer[..] => refuse_change(),
            read => read.map(drop),
        };
        (result, buffer)
    }

    async fn write_synced_at(
        &self,
        offset: u64,
        buffer: AlignedBuf,
    ) -> (io::Result<()>, AlignedBuf) {
        self.write_at(offset, buffer).await
    }

    async fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    async fn len(&self) -> io::Result<u64> {
        Ok(self.stored.bytes)
    }

    async fn set_len(&self, _: u64) -> io::Result<()> {
        refuse_change()
    }
}

impl Env for StoredEnv {
    type File = OpenFile;

    fn now(&self) -> Nanos {
        Nanos(0)
    }

    fn wall_micros(&self) -> u64 {
        0
    }

    fn random(&self) -> u64 {
        0
    }

    /// A [`coronet_lsm::CheckpointReader`] starts no tasks.
    fn spawn(&self, _: TaskClass, _: impl Future<Output = ()> + 'static) {}

    /// The reader sleeps only between attempts, and the store has its own backoff.
    async fn sleep(&self, _: Duration) {}

    async fn coop(&self) {}

    async fn open(&self, path: &Path, _: OpenMode) -> io::Result<OpenFile> {
        Ok(self.0.get(path).ok_or(ErrorKind::NotFound)?.clone())
    }

    async fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(self.0.keys().cloned().collect())
    }

    async fn remove(&self, _: &Path) -> io::Result<()> {
        refuse_change()
    }

    async fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        refuse_change()
    }

    async fn link(&self, _: &Path, _: &Path) -> io::Result<()> {
        refuse_change()
    }

    async fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        refuse_change()
    }

    async fn remove_dir(&self, _: &Path) -> io::Result<()> {
        refuse_change()
    }

    async fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}
