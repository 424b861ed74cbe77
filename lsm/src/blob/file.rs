//! Reads blob files, and deletes them when they are obsolete.

use super::{BlobHandle, BlobRef, HEADER_BYTES, PIECE_BYTES, build_blob_path};
use crate::block::{Block, BlockKey};
use crate::env::{Env, PAGE_BYTES};
use crate::table::{OpenFiles, TableFile, read_range};
use crate::trash::Trash;
use crate::{BlockCache, Error, Result, Seq, TableUid};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::cell::Cell;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

/// Pieces of one value that are read at the same time.
const MAX_CONCURRENT_PIECES: usize = 4;
/// Pieces that a read from the cache concatenates without a yield: 1 MiB, about 0.1 to 0.3 ms.
const MAX_PIECES_PER_STEP: usize = 16;

/// Shared by all SSTables that refer to the file, in all versions.
pub(crate) struct BlobFile<E: Env> {
    pub uid: TableUid,
    env: E,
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

    /// Whether the disk fails to return both the first and the last page. False for a file of one
    /// page, where that is a single bad sector. `total_bytes` is the size of all pieces.
    pub async fn is_unreadable(&self, total_bytes: u64) -> bool {
        let Ok(file) = self.file.get().await else { return true };
        let last_byte = HEADER_BYTES as u64 + total_bytes - 1;
        last_byte >= PAGE_BYTES as u64
            && read_range(&file, &self.path, 0..1).await.is_err()
            && read_range(&file, &self.path, last_byte..last_byte + 1).await.is_err()
    }

    async fn fetch_piece(&self, range: Range<u64>, caching: Caching<'_>) -> Result<Block> {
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
        Block::open(Rc::new(buf), at, bytes as usize, key).map_err(corruption)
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
        let end = handle.pieces().last()?.end.checked_sub(HEADER_BYTES as u64)?;
        let is_valid =
            end <= sizes.total_bytes && handle.value_bytes <= handle.frames.len() * PIECE_BYTES;
        is_valid.then_some(Blob { file: self.files.get(at)?, sizes, handle, seq })
    }
}

/// One value in its file.
pub(crate) struct Blob<'a, E: Env> {
    pub file: &'a Rc<BlobFile<E>>,
    /// The SSTable's reference to the file.
    pub sizes: &'a BlobRef,
    pub handle: BlobHandle<'a>,
    seq: Seq,
}

impl<E: Env> Blob<'_, E> {
    /// Whether copying the value takes too long for one step.
    pub fn is_huge(&self) -> bool {
        self.handle.frames.len() > MAX_PIECES_PER_STEP
    }

    fn piece_keys(&self) -> impl Iterator<Item = BlockKey> {
        let uid = self.handle.uid;
        self.handle.pieces().map(move |at| BlockKey { uid, offset: at.start })
    }

    /// All pieces, if the cache holds them and the value is not huge.
    fn get_cached_pieces(&self, cache: &BlockCache) -> Option<Vec<Block>> {
        let hint = Cell::new(u32::MAX);
        // Peeks first, so that a partly cached blob is counted only by the read that follows.
        let is_cached = !self.is_huge() && self.piece_keys().all(|key| cache.contains(key, &hint));
        is_cached.then(|| self.piece_keys().map(|key| cache.get(key, &hint)).collect())?
    }

    /// No piece starts at this offset.
    fn joined_key(&self) -> BlockKey {
        BlockKey { uid: self.handle.uid, offset: self.handle.offset + 1 }
    }

    /// The value in one block, if the cache holds it. Only the first call copies several pieces.
    pub fn get_cached(&self, cache: &BlockCache) -> Result<Option<Block>> {
        if self.handle.frames.len() == 1 {
            return Ok(self.get_cached_pieces(cache).and_then(|mut pieces| pieces.pop()));
        }
        if let Some(joined) = cache.get_joined(self.joined_key()) {
            return Ok(Some(joined));
        }
        let Some(pieces) = self.get_cached_pieces(cache) else { return Ok(None) };
        let parts: Result<Vec<_>> = pieces.iter().map(|piece| self.extract_value(piece)).collect();
        let joined = Block::join(&parts?);
        cache.insert_joined(self.joined_key(), &joined, self.piece_keys());
        Ok(Some(joined))
    }

    /// The value in the result of [`Blob::get_cached`].
    pub fn extract_cached<'b>(&self, block: &'b Block) -> Result<&'b [u8]> {
        if self.handle.frames.len() == 1 { self.extract_value(block) } else { Ok(block.entries()) }
    }

    /// The part of the value that a piece holds.
    fn extract_value<'b>(&self, piece: &'b Block) -> Result<&'b [u8]> {
        match piece.decode_first_value() {
            Ok((seq, value)) if seq == self.seq => Ok(value),
            Ok((seq, _)) => {
                let what = format!("the blob belongs to entry {}, not {}", seq.0, self.seq.0);
                Err(self.describe_damage(&what))
            }
            Err(what) => Err(self.describe_damage(what)),
        }
    }

    /// Reads and verifies the value; yields after each piece.
    pub async fn read(&self, caching: Caching<'_>) -> Result<Vec<u8>> {
        if let Caching::Fill(cache) | Caching::Peek(cache) = caching
            && let Some(joined) = cache.get_joined(self.joined_key())
        {
            return Ok(joined.entries().to_vec());
        }
        let reads = self.handle.pieces().map(|range| self.file.fetch_piece(range, caching));
        let mut pieces = stream::iter(reads).buffered(MAX_CONCURRENT_PIECES);
        let mut value = Vec::with_capacity(self.handle.value_bytes);
        while let Some(piece) = pieces.try_next().await? {
            value.extend_from_slice(self.extract_value(&piece)?);
            self.file.env.coop().await;
        }
        if value.len() != self.handle.value_bytes {
            let expected = self.handle.value_bytes;
            let what = format!("the blob has {} bytes, its handle says {expected}", value.len());
            return Err(self.describe_damage(&what));
        }
        Ok(value)
    }

    fn describe_damage(&self, what: &str) -> Error {
        Error::corruption(&self.file.path, self.handle.offset, what)
    }
}
