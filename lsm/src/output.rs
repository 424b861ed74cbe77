//! What a flush, a compaction step or an ingestion writes: one SSTable and at most one blob file.

use crate::blob::{Blob, BlobFile, BlobRef, BlobWriter, TableBlobs};
use crate::cache::SummaryBuilder;
use crate::engine::{EngineInner, KeyspaceTree};
use crate::env::Env;
use crate::table::{Table, TableWriter, VirtualTable};
use crate::version::{ExpiryBuilder, LiveTable, WriteTimes, build_table_path};
use crate::{EntryKind, EntryRef, Error, Millis, Result, TableId, TableUid};
use std::collections::BTreeMap;
use std::rc::Rc;

/// Existing blob files that a new SSTable may refer to. Without a limit, each table of a large tree
/// would list every file, in memory and in the manifest.
const MAX_BLOB_FILES: usize = 128;

/// The files being written. After an error the caller removes the SSTable's file.
pub(crate) struct Output<E: Env> {
    engine: Rc<EngineInner<E>>,
    id: TableId,
    table: TableWriter<E>,
    expiry: ExpiryBuilder,
    summaries: Option<SummaryBuilder>,
    blob_threshold: usize,
    /// Created for the first blob.
    new_blobs: Option<BlobWriter<E>>,
    blob_files: BTreeMap<TableUid, (BlobRef, Rc<BlobFile<E>>)>,
    /// Bytes of the blobs that stay in existing files.
    kept_blob_bytes: u64,
}

/// A finished [`Output`].
pub(crate) struct WrittenTable<E: Env> {
    pub live: Rc<LiveTable<E>>,
    /// Size of the new files.
    pub bytes: u64,
}

impl<E: Env> Output<E> {
    pub async fn create(tree: &KeyspaceTree<E>, id: TableId, level: usize) -> Result<Self> {
        let uid = TableUid(tree.env.random());
        let path = build_table_path(tree.dir(), id);
        let options = tree.options();
        let table = TableWriter::create(tree.env.clone(), path, uid, &options)
            .await?
            .with_codec(options.compression[level])
            .with_filter_bits(choose_filter_bits(tree, level))
            .with_warm_cache(tree.cache.clone())
            .with_write_size(tree.engine.max_io_bytes());
        Ok(Output {
            engine: tree.engine.clone(),
            id,
            table,
            expiry: ExpiryBuilder::new(tree.engine.now()),
            summaries: tree.start_summaries(),
            blob_threshold: options.blob_threshold,
            new_blobs: None,
            blob_files: BTreeMap::new(),
            kept_blob_bytes: 0,
        })
    }

    /// Whether the SSTable and the blobs it refers to have reached this size.
    pub fn is_full(&self, max_bytes: u64) -> bool {
        let blobs = self.kept_blob_bytes + self.new_blobs.as_ref().map_or(0, BlobWriter::bytes);
        self.table.bytes() + blobs >= max_bytes && self.table.entries() > 0
    }

    /// Whether the entry holds a value that belongs in a blob file.
    pub fn is_large(&self, entry: &EntryRef<'_>) -> bool {
        entry.kind != EntryKind::Blob
            && entry.visible(Millis(0)).is_some_and(|value| self.is_large_value(value))
    }

    pub fn is_large_value(&self, value: &[u8]) -> bool {
        self.blob_threshold > 0 && value.len() >= self.blob_threshold
    }

    /// Adds an entry to the SSTable. `is_warm`: it came from memory. If this returns true, call
    /// [`Output::drain`].
    pub fn push(&mut self, entry: EntryRef<'_>, is_warm: bool) -> Result<bool> {
        let needs_drain = self.table.push(entry)?;
        self.expiry.add(&entry);
        self.summaries.iter_mut().for_each(|summaries| summaries.add(&entry));
        if is_warm {
            self.table.count_cached_input(entry.key.len() + entry.value.len());
        }
        Ok(needs_drain)
    }

    /// Lets the SSTable refer to a blob where it is; false if it refers to 128 files already.
    pub fn try_keep_blob(&mut self, blob: &Blob<'_, E>) -> bool {
        let uid = blob.handle.uid;
        if self.blob_files.len() >= MAX_BLOB_FILES && !self.blob_files.contains_key(&uid) {
            return false;
        }
        let unused = BlobRef { bytes: 0, ..*blob.sizes };
        let (used, _) = self.blob_files.entry(uid).or_insert_with(|| (unused, blob.file.clone()));
        used.bytes += blob.handle.disk_bytes();
        self.kept_blob_bytes += blob.handle.disk_bytes();
        true
    }

    /// Writes a new blob and returns its handle. `push_piece` calls [`BlobWriter::push_piece`]; it
    /// is a closure because a memtable must not stay borrowed during a wait. The buffer is written
    /// only once it has `min_write_bytes`.
    pub async fn write_blob(
        &mut self,
        tree: &KeyspaceTree<E>,
        min_write_bytes: usize,
        mut push_piece: impl FnMut(&mut BlobWriter<E>) -> Option<Vec<u8>>,
    ) -> Result<Vec<u8>> {
        let writer = match &mut self.new_blobs {
            Some(writer) => writer,
            none => none.insert(BlobWriter::create(tree).await?),
        };
        loop {
            let handle = push_piece(writer);
            writer.drain(self.engine.max_io_bytes().max(min_write_bytes)).await?;
            tree.env.coop().await;
            if let Some(handle) = handle {
                return Ok(handle);
            }
        }
    }

    /// Writes the buffer of the SSTable if it is full, and yields.
    pub async fn drain(&mut self) -> Result<()> {
        self.table.set_write_size(self.engine.max_io_bytes());
        self.table.drain().await
    }

    /// Makes the files durable and opens the SSTable, which must have an entry.
    pub async fn finish(
        mut self,
        tree: &KeyspaceTree<E>,
        written: WriteTimes,
    ) -> Result<WrittenTable<E>> {
        let info = self.table.finish().await?;
        let mut bytes = info.file_bytes;
        if let Some(writer) = self.new_blobs {
            let total_bytes = writer.bytes();
            let (file, file_bytes) = writer.finish().await?;
            let all = BlobRef {
                uid: file.uid,
                total_bytes,
                share_bytes: total_bytes,
                bytes: total_bytes,
            };
            self.blob_files.insert(file.uid, (all, file));
            tree.stats.update(|stats| stats.blob_write_bytes += file_bytes);
            bytes += file_bytes;
        }
        let dir = tree.dir();
        tree.env.sync_dir(dir).await.map_err(|e| Error::io("sync", dir, &e))?;
        let (refs, files): (Vec<_>, Vec<_>) = self.blob_files.into_values().unzip();
        let path = build_table_path(dir, self.id);
        let table = Table::open_lazily(&tree.env, &path, info.uid, Some(&tree.cache)).await?;
        table.verify_metadata(&tree.env).await?;
        if let Some(summaries) = self.summaries {
            bytes += tree.finish_summaries(summaries, &table).await;
        }
        let table = table
            .with_blobs(TableBlobs::new(refs.into(), files.into()))
            .limit_open_files(&tree.engine.table_files);
        let table = VirtualTable::whole(Rc::new(table));
        let trash = tree.engine.trash.clone();
        let live = LiveTable::new(self.id, table, written, self.expiry.expiry(), trash);
        Ok(WrittenTable { live, bytes })
    }
}

/// The upper levels of a bounded tree have most of its runs and a third of its keys at most. With 16
/// bits per key instead of 10, each of those runs adds 0.1 % of disk reads instead of 1 %.
fn choose_filter_bits<E: Env>(tree: &KeyspaceTree<E>, level: usize) -> u32 {
    let bits = tree.options().filter_bits_per_key;
    let is_upper =
        tree.versions.with(|it| it.levels[level + 1..].iter().any(|runs| !runs.is_empty()));
    if is_upper && tree.compactor.policy().is_bounded() { bits.saturating_mul(8) / 5 } else { bits }
}
