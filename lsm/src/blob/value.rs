//! Reads one value from its blob file, or from the cache.

use super::{BlobFile, BlobHandle, Caching};
use crate::block::{Block, BlockKey};
use crate::env::Env;
use crate::patch::apply_patch;
use crate::{BlockCache, Error, Result, Seq, TableUid};
use futures_util::stream::{self, StreamExt};
use std::cell::Cell;
use std::rc::Rc;

/// Pieces of one value that are read at the same time, unless a step has more.
const CONCURRENT_PIECES: usize = 4;
/// Pieces that the cache joins to one block: 1 MiB, about 0.1 to 0.3 ms.
const MAX_JOINED_PIECES: usize = 16;
/// Pieces that a point read of a larger value concatenates without a yield: 4 MiB. Few of these run
/// at once, and on a loaded core each yield takes as long as a turn of all other requests.
const PIECES_PER_HUGE_STEP: usize = 64;

pub(crate) struct BlobValue<'a, E: Env> {
    pub file: &'a Rc<BlobFile<E>>,
    pub handle: BlobHandle<'a>,
    /// Of the entry with the handle.
    pub seq: Seq,
}

impl<E: Env> BlobValue<'_, E> {
    /// The value that the pieces hold.
    pub fn without_patch(&self) -> Self {
        let seq = self.handle.patch.map_or(self.seq, |(seq, _)| seq);
        BlobValue { file: self.file, handle: BlobHandle { patch: None, ..self.handle }, seq }
    }

    fn apply_patch(&self, base: &[u8], patch: &[u8]) -> Result<Vec<u8>> {
        let unfit = || self.describe_damage("the patch of an entry does not fit the blob");
        apply_patch(base, patch).map(|(_, value)| value).ok_or_else(unfit)
    }

    /// Whether the value is too large to be joined during a lookup.
    pub fn is_huge(&self) -> bool {
        self.handle.frames.len() > MAX_JOINED_PIECES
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

    /// Uids are random, so no file has this one.
    fn patched_key(&self) -> BlockKey {
        BlockKey { uid: TableUid(self.handle.uid.0 ^ self.seq.0), ..self.joined_key() }
    }

    fn get_cached_patched(&self, patch: &[u8], cache: &BlockCache) -> Result<Option<Block>> {
        if let Some(patched) = cache.get_joined(self.patched_key()) {
            return Ok(Some(patched));
        }
        let base = self.without_patch();
        let Some(block) = base.get_cached(cache)? else { return Ok(None) };
        let patched = Block::join(&[&self.apply_patch(base.extract_cached(&block)?, patch)?]);
        cache.insert_joined(self.patched_key(), &patched, std::iter::empty());
        Ok(Some(patched))
    }

    /// The value in one block, if the cache holds it. Only the first call copies several pieces.
    pub fn get_cached(&self, cache: &BlockCache) -> Result<Option<Block>> {
        if let Some((_, patch)) = self.handle.patch {
            return self.get_cached_patched(patch, cache);
        }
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

    /// The value in the result of [`Self::get_cached`].
    pub fn extract_cached<'b>(&self, block: &'b Block) -> Result<&'b [u8]> {
        let is_piece = self.handle.frames.len() == 1 && self.handle.patch.is_none();
        if is_piece { self.extract_value(block) } else { Ok(block.entries()) }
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

    /// Reads and verifies the value; yields in between.
    pub async fn read(&self, caching: Caching<'_>) -> Result<Vec<u8>> {
        let base = self.without_patch().read_pieces(caching).await?;
        match self.handle.patch {
            Some((_, patch)) => self.apply_patch(&base, patch),
            None => Ok(base),
        }
    }

    async fn read_pieces(&self, caching: Caching<'_>) -> Result<Vec<u8>> {
        if let Caching::Fill(cache) | Caching::Peek(cache) = caching
            && let Some(joined) = cache.get_joined(self.joined_key())
        {
            return Ok(joined.entries().to_vec());
        }
        let is_urgent = self.is_huge() && matches!(caching, Caching::Fill(_));
        let step = if is_urgent { PIECES_PER_HUGE_STEP } else { 1 };
        let reads = self.handle.pieces().map(|range| self.file.fetch_piece(range, caching));
        let mut pieces = stream::iter(reads).buffered(step.max(CONCURRENT_PIECES)).enumerate();
        let mut value = Vec::with_capacity(self.handle.value_bytes);
        while let Some((at, piece)) = pieces.next().await {
            value.extend_from_slice(self.extract_value(&piece?)?);
            if (at + 1) % step == 0 {
                self.file.env.coop().await;
            }
        }
        if value.len() != self.handle.value_bytes {
            let expected = self.handle.value_bytes;
            let what = format!("the blob has {} bytes, its handle says {expected}", value.len());
            return Err(self.describe_damage(&what));
        }
        Ok(value)
    }

    fn describe_damage(&self, what: &str) -> Error {
        Error::corruption(self.file.path(), self.handle.offset, what)
    }
}
