//! Writes a blob file as a stream of pieces.

use super::{BlobFile, BlobHandle, HEADER_BYTES, HeadCutter, MAGIC, PIECE_BYTES, VERSION};
use crate::block::{Block, BlockBuilder, BlockKey, Compressor};
use crate::engine::KeyspaceTree;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::stats::LEVELS;
use crate::version::Expiry;
use crate::{BlockCache, EntryKind, EntryRef, Error, Result, TableUid};
use coronet_probe::{Bug, seeded};
use std::rc::Rc;

/// Writes one blob file. The file is obsolete until a version edit with it is committed, so a
/// failed flush or compaction leaves nothing behind.
pub(crate) struct BlobWriter<E: Env> {
    blob_file: Rc<BlobFile<E>>,
    file: E::File,
    block: BlockBuilder,
    compressor: Compressor,
    /// Frames that are not written yet. Their file offset is `written_bytes`.
    buffer: AlignedBuf,
    written_bytes: u64,
    /// File offset of the current value.
    value_offset: u64,
    /// Frame lengths of the current value's pieces so far.
    frames: Vec<[u8; 4]>,
    head_cutter: Option<HeadCutter>,
}

impl<E: Env> BlobWriter<E> {
    pub async fn create(tree: &KeyspaceTree<E>) -> Result<Self> {
        let engine = &tree.engine;
        let uid = TableUid(tree.env.random());
        let blob_file =
            BlobFile::new(&tree.env, &engine.dir, uid, &engine.table_files, &engine.trash);
        let file = tree.env.open(blob_file.path(), OpenMode::CreateNew).await;
        let file = file.map_err(|e| Error::io("create", blob_file.path(), &e))?;
        blob_file.set_obsolete(true);
        let mut buffer = AlignedBuf::default();
        buffer.extend_from_slice(&MAGIC);
        buffer.extend_from_slice(&VERSION.to_le_bytes());
        buffer.extend_from_slice(&uid.0.to_le_bytes());
        Ok(BlobWriter {
            blob_file,
            file,
            block: BlockBuilder::new(),
            // Compactions do not recompress blobs, so they get the codec of the last level.
            compressor: Compressor::new(tree.options().compression[LEVELS - 1]),
            buffer,
            written_bytes: 0,
            value_offset: HEADER_BYTES as u64,
            frames: Vec::new(),
            head_cutter: tree.head_cutter.get(),
        })
    }

    /// Adds the next piece of `value`, which belongs to `entry`. Returns the encoded handle after
    /// the last piece. Call [`BlobWriter::drain`] in between.
    pub fn push_piece(
        &mut self,
        entry: &EntryRef<'_>,
        value: &[u8],
        warm_cache: Option<&BlockCache>,
    ) -> Option<Vec<u8>> {
        let start = self.frames.len() * PIECE_BYTES;
        let end = value.len().min(start + PIECE_BYTES);
        // The key only serves an operator who salvages values.
        let key = if start == 0 { entry.key } else { &[] };
        let kind = EntryKind::Put;
        self.block.clear();
        self.block.add(EntryRef { key, seq: entry.seq, kind, value: &value[start..end] });
        let uid = self.blob_file.uid;
        let block_key = BlockKey { uid, offset: self.offset() };
        let frame = self.block.finish(&mut self.compressor, block_key);
        if let Some(cache) = warm_cache.filter(|cache| cache.try_admit_warm())
            && let Ok(block) = Block::open_sealed(frame)
        {
            cache.insert_warm(block_key, &block);
        }
        self.buffer.extend_from_slice(frame);
        self.frames.push((frame.len() as u32).to_le_bytes());
        if end < value.len() {
            return None;
        }
        let head = self.head_cutter.and_then(|cut_head| cut_head(value));
        let handle = BlobHandle {
            uid,
            offset: self.value_offset,
            value_bytes: value.len(),
            frames: &self.frames,
            patch: None,
            head: head.as_deref(),
        };
        let encoded = handle.encode(entry.expires().unwrap_or(Expiry::NEVER));
        self.frames.clear();
        self.value_offset = self.offset();
        Some(encoded)
    }

    fn offset(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// Bytes of all pieces so far.
    pub fn bytes(&self) -> u64 {
        self.offset() - HEADER_BYTES as u64
    }

    /// Writes the buffer if it has `write_bytes`.
    pub async fn drain(&mut self, write_bytes: usize) -> Result<()> {
        if self.buffer.len() >= write_bytes { self.write_pages().await } else { Ok(()) }
    }

    /// Writes the whole pages of the buffer; the rest stays in it.
    async fn write_pages(&mut self) -> Result<()> {
        let whole = self.buffer.len() / PAGE_BYTES * PAGE_BYTES;
        if whole == 0 {
            return Ok(());
        }
        let mut pages = std::mem::take(&mut self.buffer);
        let rest = pages[whole..].to_vec();
        pages.truncate(whole);
        let (result, pages) = self.file.write_at(self.written_bytes, pages).await;
        result.map_err(|e| Error::io("write", self.blob_file.path(), &e))?;
        self.written_bytes += whole as u64;
        self.buffer = pages;
        self.buffer.clear();
        self.buffer.extend_from_slice(&rest);
        Ok(())
    }

    /// Writes the rest and syncs the file, not its directory. Returns it with its length.
    pub async fn finish(mut self) -> Result<(Rc<BlobFile<E>>, u64)> {
        self.buffer.pad_to_page();
        self.write_pages().await?;
        if !seeded(Bug::BlobNotSynced) {
            self.file.sync().await.map_err(|e| Error::io("sync", self.blob_file.path(), &e))?;
        }
        Ok((self.blob_file, self.written_bytes))
    }
}
