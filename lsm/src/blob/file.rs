//! Reads blob files, and deletes them when they are obsolete.

use super::{BlobHandle, BlobReadahead, BlobRef, BlobValue, HEADER_BYTES, build_blob_path};
use crate::block::{Block, BlockKey, BlockMemory};
use crate::env::{Env, PAGE_BYTES};
use crate::table::{OpenFiles, TableFile, read_range};
use crate::trash::Trash;
use crate::{BlockCache, Error, Result, Seq, TableUid};
use std::cell::Cell;
use std::io::ErrorKind;
use std::ops::{Deref, Range};
use std::path::Path;
use std::rc::Rc;

/// Shared by all SSTables that refer to the file, in all versions.
pub(crate) struct BlobFile<E: Env> {
    pub uid: TableUid,
    pub(super) env: E,
    path: Rc<Path>,
    file: Rc<TableFile<E>>,
    is_obsolete: Cell<bool>,
    trash: Rc<Trash>,
}

impl<E: Env> BlobFile<E> {
    pub fn new(
        env: &E,
        dir: &Path,
        uid: TableUid,
        files: &Rc<OpenFiles<E>>,
        trash: &Rc<Trash>,
    ) -> Rc<Self> {
        let path = Rc::<Path>::from(build_blob_path(dir, uid));
        Rc::new(BlobFile {
            uid,
            env: env.clone(),
            file: TableFile::closed(env, path.clone(), files),
            path,
            is_obsolete: Cell::new(false),
            trash: trash.clone(),
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// An obsolete file is deleted when its last user drops it.
    pub fn set_obsolete(&self, is_obsolete: bool) {
        self.is_obsolete.set(is_obsolete);
    }

    pub fn is_obsolete(&self) -> bool {
        self.is_obsolete.get()
    }

    /// Whether the disk fails to return both the first and the last page. False for a file of one
    /// page, where that is a single bad sector. `total_bytes` is the size of all pieces.
    pub async fn is_unreadable(&self, total_bytes: u64) -> bool {
        let Ok(file) = self.file.get().await else { return true };
        let last_byte = HEADER_BYTES as u64 + total_bytes - 1;
        last_byte >= PAGE_BYTES as u64
            && read_range(&file, &self.path, 0..1).await.is_err()
            && read_range(&file, &self.path, last_byte..last_byte + 1).await.is_err()
    }

    pub(super) async fn fetch_piece(
        &self,
        range: Range<u64>,
        caching: Caching<'_>,
    ) -> Result<Block> {
        let key = BlockKey { uid: self.uid, offset: range.start };
        let no_hint = Cell::new(u32::MAX);
        let bytes = range.end - range.start;
        if let Caching::Fill(cache) | Caching::Peek(cache) = caching
            && let Some(block) = cache.get(key, &no_hint)
        {
            return Ok(block);
        }
        match caching {
            Caching::Fill(cache) => {
                let load = async || {
                    cache.record_load(bytes);
                    self.read_piece(key, bytes).await.map(Block::shrink_to_fit)
                };
                cache.get_or_load(key, &no_hint, load).await
            }
            Caching::Peek(cache) => {
                cache.record_read_ahead(bytes as usize);
                self.read_piece(key, bytes).await
            }
            Caching::Ahead(readahead) => {
                if let Ok(file) = self.file.get().await
                    && let Some(piece) = readahead.read_piece(&file, key, bytes as usize).await
                {
                    return Ok(piece);
                }
                self.read_piece(key, bytes).await
            }
            Caching::Bypass => self.read_piece(key, bytes).await,
        }
    }

    async fn read_piece(&self, key: BlockKey, bytes: u64) -> Result<Block> {
        let corruption = |what| Error::corruption(&self.path, key.offset, what);
        let file = self.file.get().await.map_err(|error| match error {
            Error::Io { kind: ErrorKind::NotFound, .. } => corruption("the file is missing"),
            other => other,
        })?;
        let (buf, at) = read_range(&file, &self.path, key.offset..key.offset + bytes).await?;
        Block::open(BlockMemory::share(buf), at, bytes as usize, key).map_err(corruption)
    }
}

impl<E: Env> Drop for BlobFile<E> {
    fn drop(&mut self) {
        if self.is_obsolete.get() {
            self.trash.discard(self.path.to_path_buf());
        }
    }
}

/// How a read of a blob uses the block cache.
#[derive(Clone, Copy)]
pub(crate) enum Caching<'a> {
    /// Inserts the pieces that it reads.
    Fill(&'a BlockCache),
    /// Uses cached pieces and inserts none.
    Peek(&'a BlockCache),
    /// Bypasses the cache, and reads small pieces together with those that follow.
    Ahead(&'a BlobReadahead),
    Bypass,
}

/// The blob files of one SSTable.
pub(crate) struct TableBlobs<E: Env> {
    /// Ascending by uid; shared with the manifest.
    refs: Rc<[BlobRef]>,
    /// One per element of `refs`.
    files: Box<[Rc<BlobFile<E>>]>,
    bytes: u64,
}

impl<E: Env> Default for TableBlobs<E> {
    fn default() -> Self {
        Self::new(Rc::default(), Box::default())
    }
}

impl<E: Env> TableBlobs<E> {
    pub fn new(refs: Rc<[BlobRef]>, files: Box<[Rc<BlobFile<E>>]>) -> Self {
        TableBlobs { bytes: refs.iter().map(|blobs| blobs.bytes).sum(), refs, files }
    }

    pub fn refs(&self) -> &Rc<[BlobRef]> {
        &self.refs
    }

    /// Bytes of the pieces that the SSTable refers to.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn iter(&self) -> impl Iterator<Item = (&BlobRef, &Rc<BlobFile<E>>)> {
        self.refs.iter().zip(&self.files)
    }

    /// The blob of the entry with this sequence number; `None` if the handle points outside the
    /// files.
    pub fn find<'a>(&'a self, handle: BlobHandle<'a>, seq: Seq) -> Option<Blob<'a, E>> {
        let at = self.refs.binary_search_by_key(&handle.uid, |blobs| blobs.uid).ok()?;
        let sizes = &self.refs[at];
        let value = BlobValue { file: self.files.get(at)?, handle, seq };
        (handle.find_end()? <= sizes.total_bytes).then_some(Blob { value, sizes })
    }
}

/// The blob of an entry of an SSTable.
pub(crate) struct Blob<'a, E: Env> {
    pub value: BlobValue<'a, E>,
    /// The SSTable's reference to the file.
    pub sizes: &'a BlobRef,
}

impl<'a, E: Env> Deref for Blob<'a, E> {
    type Target = BlobValue<'a, E>;

    fn deref(&self) -> &Self::Target {
        &self.value
    }
}
