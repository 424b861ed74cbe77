//! Writes an SSTable as a stream: data blocks as they fill, then index, filter and footer.

use super::TableInfo;
use super::filter::{Filter, FilterHashes};
use super::footer::Footer;
use super::index::{BlockHandle, IndexBlocks, IndexBuilder, choose_separator};
use crate::blob::BlobHandle;
use crate::block::{
    Block, BlockBuilder, BlockKey, Codec, Compressor, FRAME_HEADER_BYTES, FrameCounts, FrameKind,
    seal_frame,
};
use crate::cache::BlockCache;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::{EntryKind, EntryRef, Error, LeafMask, Options, Result, Seq, TableUid, leaf_of_key};
use coronet_probe::{Bug, seeded};
use std::path::PathBuf;
use std::rc::Rc;

/// Default for [`TableWriter::with_write_size`].
const DEFAULT_WRITE_BYTES: usize = 512 << 10;
/// Capacity of the write buffer beyond the write size, for the block that fills it.
const BUFFER_SLACK_BYTES: usize = 64 << 10;
/// A file is allocated 8 times as far ahead as it has been written, up to 16 MiB.
const ALLOCATION_FACTOR: u64 = 8;
const MAX_ALLOCATED_AHEAD: u64 = 16 << 20;
/// Key and value bytes processed between two yields.
const YIELD_BYTES: usize = 16 << 10;
/// Hashes added to the filter between two yields.
const YIELD_HASHES: usize = 4 << 10;
/// A block holds at most about 8 times the block size before compression.
const MAX_EXPANSION: usize = 8;
/// A block refers to one blob, or to blobs of at most 16 times the block size: damage of one
/// of them puts the keys of the whole block into quarantine.
const MAX_BLOB_EXPANSION: u64 = 16;
/// Largest key plus value, and largest index: every length in the file fits 32 bits.
const MAX_ENTRY_BYTES: usize = 1 << 30;

/// Writes one SSTable. Entries come in ascending key order, newest version of a key first.
///
/// A writer that was dropped or returned an error leaves a file without a footer; the caller
/// removes it.
pub struct TableWriter<E: Env> {
    env: E,
    file: E::File,
    path: PathBuf,
    uid: TableUid,
    block_bytes: usize,
    bits_per_key: u32,
    block: BlockBuilder,
    /// Bytes of the blobs that the current block refers to.
    block_blob_bytes: u64,
    block_leaves: LeafMask,
    /// One mask per finished block.
    leaf_masks: Vec<LeafMask>,
    compressor: Compressor,
    /// Uncompressed size at which a block is expected to take `block_bytes` on disk.
    block_target: usize,
    raw_bytes: u64,
    index: IndexBlocks,
    index_block_entries: u32,
    hashes: FilterHashes,
    /// Finished frames that are not written yet. Their file offset is `written_bytes`.
    buffer: AlignedBuf,
    /// Size of one write.
    write_bytes: usize,
    warm_cache: Option<Rc<BlockCache>>,
    /// Bytes of the current block that came from memory.
    warm_bytes: usize,
    written_bytes: u64,
    /// Where the next allocation is due; 0 before the first.
    allocated_bytes: u64,
    bytes_since_yield: usize,
    smallest: Option<Box<[u8]>>,
    last_key: Vec<u8>,
    last_seq: Seq,
    entries: u64,
    deletes: u64,
    min_seq: Seq,
    max_seq: Seq,
}

impl<E: Env> TableWriter<E> {
    /// Creates the file; fails if it exists. Compresses as configured for level 0.
    pub async fn create(env: E, path: PathBuf, uid: TableUid, options: &Options) -> Result<Self> {
        let file = env.open(&path, OpenMode::CreateNew).await;
        let file = file.map_err(|e| Error::io("create", &path, &e))?;
        Ok(TableWriter {
            env,
            file,
            path,
            uid,
            block_bytes: options.block_bytes,
            bits_per_key: options.filter_bits_per_key,
            block: BlockBuilder::new(),
            block_blob_bytes: 0,
            block_leaves: LeafMask::default(),
            leaf_masks: Vec::new(),
            compressor: Compressor::new(options.compression[0]),
            block_target: estimate_first_target(options.compression[0], options.block_bytes),
            raw_bytes: 0,
            index: IndexBlocks::default(),
            index_block_entries: options.index_block_entries,
            hashes: FilterHashes::new(options.filter_prefix_bytes),
            buffer: AlignedBuf::default(),
            write_bytes: DEFAULT_WRITE_BYTES,
            warm_cache: None,
            warm_bytes: 0,
            written_bytes: 0,
            allocated_bytes: 0,
            bytes_since_yield: 0,
            smallest: None,
            last_key: Vec::new(),
            last_seq: Seq(0),
            entries: 0,
            deletes: 0,
            min_seq: Seq(u64::MAX),
            max_seq: Seq(0),
        })
    }

    /// Compresses blocks with `codec`.
    pub fn with_codec(mut self, codec: Codec) -> Self {
        self.block_target = estimate_first_target(codec, self.block_bytes);
        self.compressor = Compressor::new(codec);
        self
    }

    pub(crate) fn with_filter_bits(self, bits_per_key: u32) -> Self {
        TableWriter { bits_per_key, ..self }
    }

    /// Inserts a block into `cache` if most of its bytes came from memory
    /// ([`TableWriter::count_cached_input`]), so that hot data stays cached when it moves to a new
    /// file.
    pub fn with_warm_cache(mut self, cache: Rc<BlockCache>) -> Self {
        self.warm_cache = Some(cache);
        self
    }

    /// Writes to the file in pieces of about `bytes`.
    pub fn with_write_size(mut self, bytes: usize) -> Self {
        self.write_bytes = bytes;
        self
    }

    pub(crate) fn set_write_size(&mut self, bytes: usize) {
        self.write_bytes = bytes;
    }

    /// Records that `bytes` of the entry just pushed came from a memtable or the block cache.
    pub fn count_cached_input(&mut self, bytes: usize) {
        self.warm_bytes += bytes;
    }

    /// Adds an entry; writes and yields when due.
    ///
    /// # Panics
    /// If the entry does not sort after the previous one.
    pub async fn add(&mut self, entry: EntryRef<'_>) -> Result<()> {
        if self.push(entry)? {
            self.drain().await?;
        }
        Ok(())
    }

    /// The part of [`TableWriter::add`] that does not wait, for an entry of a memtable, which must
    /// not stay borrowed during a wait. If it returns true, call [`TableWriter::drain`] before the
    /// next entry.
    ///
    /// # Panics
    /// If the entry does not sort after the previous one.
    pub fn push(&mut self, entry: EntryRef<'_>) -> Result<bool> {
        let size = entry.key.len().saturating_add(entry.value.len());
        if size > MAX_ENTRY_BYTES {
            return Err(Error::TooLarge { what: "entry", size, limit: MAX_ENTRY_BYTES });
        }
        let is_new_key = self.smallest.is_none() || self.last_key != entry.key;
        if is_new_key {
            assert!(self.smallest.is_none() || *self.last_key < *entry.key, "keys out of order");
        } else {
            assert!(entry.seq < self.last_seq, "versions of a key out of order");
        }
        let blob_bytes = BlobHandle::of(&entry).map_or(0, |handle| handle.disk_bytes());
        let is_full = self.block.bytes_with(entry) > self.block_target
            || self.block_blob_bytes + blob_bytes > self.block_bytes as u64 * MAX_BLOB_EXPANSION;
        if is_full && !self.block.is_empty() {
            self.finish_block(Some(entry.key))?;
        }
        self.block.add(entry);
        self.block_leaves.insert(leaf_of_key(entry.key));
        self.block_blob_bytes += blob_bytes;
        if is_new_key {
            self.hashes.add(&self.last_key, entry.key);
            self.last_key.clear();
            self.last_key.extend_from_slice(entry.key);
            self.smallest.get_or_insert_with(|| entry.key.into());
        }
        self.last_seq = entry.seq;
        self.entries += 1;
        self.deletes += u64::from(entry.kind == EntryKind::Delete);
        self.min_seq = self.min_seq.min(entry.seq);
        self.max_seq = self.max_seq.max(entry.seq);
        self.bytes_since_yield += size + size_of::<EntryRef<'_>>();
        Ok(self.bytes_since_yield >= YIELD_BYTES || self.buffer.len() >= self.write_bytes)
    }

    /// Writes the buffer if it is full, and yields.
    pub async fn drain(&mut self) -> Result<()> {
        self.bytes_since_yield = 0;
        if self.buffer.len() >= self.write_bytes {
            self.allocate_ahead().await?;
            self.write_buffer().await?;
        }
        self.env.coop().await;
        Ok(())
    }

    /// Size of the file if it were finished now, accurate to a few pages.
    pub fn bytes(&self) -> u64 {
        let filter = self.hashes.as_slice().len() as u64 * u64::from(self.bits_per_key) / 8;
        let leaf_maps = self.leaf_masks.len() * LeafMask::BYTES;
        let rest = self.block.bytes() + 2 * self.index.bytes + leaf_maps + PAGE_BYTES;
        self.offset() + rest as u64 + filter
    }

    /// Number of entries so far.
    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// File offset of the next frame.
    fn offset(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    /// Ends the current block. `next_key` is the first key of the next one.
    fn finish_block(&mut self, next_key: Option<&[u8]>) -> Result<()> {
        let key = BlockKey { uid: self.uid, offset: self.offset() };
        let raw_bytes = self.block.bytes();
        let codec = self.compressor.codec();
        let frame = self.block.finish(&mut self.compressor, key);
        self.raw_bytes += raw_bytes as u64;
        if codec != Codec::None {
            self.block_target =
                adjust_target(self.block_target, self.block_bytes, raw_bytes, frame.len());
        }
        let separator =
            next_key.map_or(&*self.last_key, |next| choose_separator(&self.last_key, next));
        let index_bytes = self.index.bytes + separator.len();
        if index_bytes > MAX_ENTRY_BYTES {
            let what = "index";
            return Err(Error::TooLarge { what, size: index_bytes, limit: MAX_ENTRY_BYTES });
        }
        let handle = BlockHandle { offset: key.offset, len: frame.len() };
        self.index.add(separator, handle, self.index_block_entries);
        self.leaf_masks.push(std::mem::take(&mut self.block_leaves));
        let warm_bytes = std::mem::take(&mut self.warm_bytes);
        let warm_cache = self.warm_cache.as_ref().filter(|_| warm_bytes * 2 > raw_bytes);
        if let Some(cache) = warm_cache.filter(|cache| cache.try_admit_warm()) {
            let block = Block::open_sealed(frame);
            let block = block.map_err(|what| Error::corruption(&self.path, key.offset, what))?;
            cache.insert_warm(key, &block);
        }
        append_to_buffer(&mut self.buffer, self.write_bytes, frame);
        self.block.clear();
        self.block_blob_bytes = 0;
        Ok(())
    }

    /// A write that extends its file needs a worker thread of the kernel, and a change of the journal.
    async fn allocate_ahead(&mut self) -> Result<()> {
        let end = self.offset();
        if end <= self.allocated_bytes {
            return Ok(());
        }
        let ahead = (ALLOCATION_FACTOR * end).min(MAX_ALLOCATED_AHEAD);
        self.allocated_bytes = (end + ahead).next_multiple_of(PAGE_BYTES as u64);
        let allocated = self.file.set_len(self.allocated_bytes).await;
        match allocated.map_err(|e| Error::io("allocate", &self.path, &e)) {
            // The table may still fit, and may be the one that frees space.
            Err(error) if error.is_disk_full() && !seeded(Bug::AllocationFailsTable) => Ok(()),
            allocated => allocated,
        }
    }

    /// Frees what was allocated and not written, also by an allocation that has failed halfway. The
    /// footer must end the file.
    async fn cut_file(&self) -> Result<()> {
        if self.allocated_bytes <= self.written_bytes {
            return Ok(());
        }
        self.file.set_len(self.written_bytes).await.map_err(|e| Error::io("cut", &self.path, &e))
    }

    /// Writes the whole pages of the buffer; the rest stays in it.
    async fn write_buffer(&mut self) -> Result<()> {
        let mut pages = std::mem::take(&mut self.buffer);
        let whole = pages.len() / PAGE_BYTES * PAGE_BYTES;
        let rest = pages[whole..].to_vec();
        pages.truncate(whole);
        let (result, mut pages) = self.file.write_at(self.written_bytes, pages).await;
        result.map_err(|e| Error::io("write", &self.path, &e))?;
        self.written_bytes += whole as u64;
        // Frees a buffer that a large entry has grown.
        if pages.capacity() <= 4 * self.write_bytes {
            pages.clear();
            self.buffer = pages;
        }
        append_to_buffer(&mut self.buffer, self.write_bytes, &rest);
        Ok(())
    }

    /// Writes the rest and syncs the file, not its directory.
    ///
    /// # Panics
    /// If there is no entry.
    pub async fn finish(mut self) -> Result<TableInfo> {
        assert!(self.entries > 0, "a table has at least one entry");
        self.finish_block(None)?;
        let smallest = self.smallest.take().unwrap_or_default();

        let index_offset = self.offset();
        let index = std::mem::take(&mut self.index);
        let top = self.write_index(&index, &smallest).await?;
        let filter_offset = self.offset();
        let filter = self.build_filter().await;
        for block in filter.blocks() {
            self.append_frame(FrameKind::Filter, block.lines(), |out| block.encode(out));
            self.drain().await?;
        }
        let filter_end = self.offset();
        self.write_index(&index, &smallest).await?;
        self.write_leaf_maps().await?;
        let top_len =
            self.append_frame(FrameKind::TopIndex, top.blocks(), |out| top.encode(&smallest, out));
        self.buffer.pad_to_page();

        let footer = Footer {
            uid: self.uid,
            file_bytes: self.offset() + PAGE_BYTES as u64,
            index_offset,
            index_len: (filter_offset - index_offset) as u32,
            filter_offset,
            filter_len: (filter_end - filter_offset) as u32,
            filter_lines: filter.lines(),
            top_len: top_len as u32,
            blocks: index.blocks.iter().map(|(index, _)| index.blocks()).sum(),
            index_block_entries: self.index_block_entries,
            entries: self.entries,
            deletes: self.deletes,
            min_seq: self.min_seq,
            max_seq: self.max_seq,
            raw_bytes: self.raw_bytes,
            prefix_bytes: self.hashes.prefix_bytes(),
            prefixes: self.hashes.prefix_count(),
        };
        self.buffer.extend_from_slice(&footer.encode());
        self.write_buffer().await?;
        let is_cut_late = seeded(Bug::TableCutAfterSync);
        if !is_cut_late {
            self.cut_file().await?;
        }
        if !seeded(Bug::TableNotSynced) {
            self.file.sync().await.map_err(|e| Error::io("sync", &self.path, &e))?;
        }
        if is_cut_late {
            self.cut_file().await?;
        }
        Ok(footer.info(&smallest, &self.last_key))
    }

    /// Writes one copy of the index blocks; returns their top-level index.
    async fn write_index(&mut self, index: &IndexBlocks, smallest: &[u8]) -> Result<IndexBuilder> {
        let mut top = IndexBuilder::default();
        let mut lower_bound = smallest;
        for (block, data) in &index.blocks {
            let len = self.append_frame(FrameKind::Index, block.blocks(), |out| {
                out.extend_from_slice([data.start, data.end].map(u64::to_le_bytes).as_flattened());
                block.encode(lower_bound, out);
            });
            lower_bound = block.last_separator();
            top.add(lower_bound, len);
            self.drain().await?;
        }
        Ok(top)
    }

    async fn write_leaf_maps(&mut self) -> Result<()> {
        for masks in std::mem::take(&mut self.leaf_masks).chunks(self.index_block_entries as usize)
        {
            self.append_frame(FrameKind::LeafMap, masks.len() as u32, |out| {
                masks.iter().for_each(|mask| out.extend_from_slice(&mask.0));
            });
            self.drain().await?;
        }
        Ok(())
    }

    /// Appends a frame of metadata to the buffer; returns its length.
    fn append_frame(
        &mut self,
        kind: FrameKind,
        count: u32,
        encode: impl FnOnce(&mut Vec<u8>),
    ) -> usize {
        let mut frame = vec![0; FRAME_HEADER_BYTES];
        encode(&mut frame);
        let key = BlockKey { uid: self.uid, offset: self.offset() };
        seal_frame(&mut frame, kind, Codec::None, FrameCounts { items: count, restarts: 0 }, key);
        append_to_buffer(&mut self.buffer, self.write_bytes, &frame);
        frame.len()
    }

    async fn build_filter(&self) -> Filter {
        let hashes = self.hashes.as_slice();
        let mut filter = Filter::with_capacity(hashes.len(), self.bits_per_key);
        for hashes in hashes.chunks(YIELD_HASHES) {
            hashes.iter().for_each(|hash| filter.insert(*hash));
            self.env.coop().await;
        }
        filter
    }
}

/// Uncompressed size of the first block, which is expected to compress to half.
fn estimate_first_target(codec: Codec, disk_bytes: usize) -> usize {
    if codec == Codec::None { disk_bytes } else { disk_bytes * 2 }
}

/// Uncompressed size at which the next block should take `disk_bytes`, after a block of `raw` bytes
/// compressed to `compressed`.
fn adjust_target(target: usize, disk_bytes: usize, raw: usize, compressed: usize) -> usize {
    let ideal = disk_bytes * raw / compressed.max(1);
    let smoothed = (target * 3 + ideal) / 4;
    smoothed.clamp(disk_bytes, disk_bytes * MAX_EXPANSION)
}

/// Appends to the write buffer; a new one gets room for a whole write.
fn append_to_buffer(buffer: &mut AlignedBuf, write_bytes: usize, frame: &[u8]) {
    if buffer.capacity() == 0 {
        buffer.reserve(write_bytes + BUFFER_SLACK_BYTES);
    }
    buffer.extend_from_slice(frame);
}
