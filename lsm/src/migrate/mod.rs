//! Converts an engine of release 57a38a05: manifest 7, WAL 3, SSTable 4.
//!
//! [`OldEngine::convert`] writes a new engine directory and only reads the old one. Each old
//! SSTable becomes one new SSTable with the same level, run and write times, and the unflushed
//! records of the WAL become the newest runs of level 0. Entries retain their sequence numbers. So
//! a FIFO policy drops data at the same age, and a quarantine hides the same versions.
//! [`Engine::open`](crate::Engine::open) does the same inside the old directory.
//!
//! Memory: one WAL segment, its records and one memtable of earlier ones, or the index and filter
//! of one SSTable.
//!
//! Invariants: damage that the old manifest does not list fails the conversion. The new manifest is
//! written last, and all files are durable before it.

mod in_place;
mod manifest;
mod table;
mod wal;
mod writer;

use crate::engine::create_dir;
use crate::env::{AlignedBuf, Env, File, OpenMode, PAGE_BYTES};
use crate::version::build_table_path;
use crate::version::edit::TableMeta;
use crate::version::quarantine::file_name;
use crate::{Codec, EntryRef, Error, KeyspaceId, Millis, Options, Result, Seq, TableUid};
pub(crate) use in_place::{find_old_segments, load_or_convert};
use manifest::OldManifest;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use table::OldTable;
use wal::{OldWal, UnflushedRecords};
use writer::NewEngine;

/// The caller's part in a conversion.
pub trait Converter {
    /// Appends the new form of a value. The error says why the value is invalid.
    fn convert_value(
        &mut self,
        entry: OldEntry<'_>,
        into: &mut Vec<u8>,
    ) -> std::result::Result<(), String>;

    /// Called after each old file, with its share of [`ConversionSize::read_bytes`].
    fn record_progress(&mut self, bytes: u64);
}

/// A put of an old engine. It may be expired or superseded.
#[derive(Debug, Clone, Copy)]
pub struct OldEntry<'a> {
    /// Has the same id in the new engine.
    pub keyspace: KeyspaceId,
    /// Stays as it is.
    pub key: &'a [u8],
    /// Without the expiry.
    pub value: &'a [u8],
    /// Stays as it is.
    pub expiry: Option<Millis>,
}

/// The work of converting some engines.
#[derive(Debug, Clone, Default)]
pub struct ConversionSize {
    /// Size of the live SSTables and WAL segments, once for each engine that uses them.
    pub read_bytes: u64,
    /// About the size of the new SSTables, if values retain their size.
    pub written_bytes: u64,
    /// Engines that share a file convert disjoint parts of it.
    counted: BTreeSet<TableUid>,
}

/// An engine directory of 57a38a05 that no process uses.
pub struct OldEngine<E: Env> {
    env: E,
    dir: PathBuf,
    manifest: OldManifest,
    wal: OldWal,
}

impl<E: Env> OldEngine<E> {
    /// Reads the manifest and the headers of the WAL.
    pub async fn open(env: &E, dir: &Path) -> Result<Self> {
        let files = env.list(dir).await.map_err(|e| Error::io("list", dir, &e))?;
        Self::open_files(env, dir, &files).await
    }

    async fn open_files(env: &E, dir: &Path, files: &[PathBuf]) -> Result<Self> {
        let manifest = OldManifest::load(env, dir, files).await?;
        let wal = OldWal::find(env, files, manifest.state.counters.wal_floor).await?;
        Ok(OldEngine { env: env.clone(), dir: dir.to_owned(), manifest, wal })
    }

    /// Adds this engine to `size`. Reads the footers of its SSTables.
    pub async fn measure(&self, options: &Options, size: &mut ConversionSize) -> Result<()> {
        size.read_bytes += self.wal.bytes();
        size.written_bytes += self.wal.bytes();
        for meta in self.manifest.state.tables.iter() {
            let table = self.open_table(meta).await?;
            size.read_bytes += table.file_bytes();
            if size.counted.insert(meta.uid) {
                // The keyspace may have been compressed when the table was written.
                let codecs = self.manifest.state.keyspaces[&meta.keyspace].options.compression;
                let codec = codecs.unwrap_or(options.compression)[usize::from(meta.level)];
                size.written_bytes += match codec {
                    Codec::None => table.uncompressed_bytes(),
                    Codec::Lz4 | Codec::Zstd => table.file_bytes(),
                };
            }
        }
        Ok(())
    }

    /// Writes the engine to `dest`, which must be empty or absent. `dest` is durable when this
    /// returns; after an error or a crash the caller removes it.
    pub async fn convert(
        &self,
        dest: &Path,
        options: &Options,
        converter: &mut dyn Converter,
    ) -> Result<()> {
        create_dir(&self.env, dest).await?;
        let (new, last_seq) = self.write_tables(dest, options, converter).await?;
        new.finish(last_seq, 1).await
    }

    /// Writes all but the manifest. Also returns the newest sequence number of the WAL.
    async fn write_tables<'a>(
        &'a self,
        dest: &'a Path,
        options: &'a Options,
        converter: &mut dyn Converter,
    ) -> Result<(NewEngine<'a, E>, Seq)> {
        let mut new = NewEngine::new(&self.env, dest, options, &self.manifest);
        let mut damaged_files = self.manifest.list_damaged_files();
        for meta in self.manifest.state.tables.iter() {
            if self.convert_table(meta, &mut new, converter).await? {
                damaged_files.insert(file_name(&build_table_path(&self.dir, meta.id)));
            }
        }
        let last_seq = self.convert_wal(&mut new, options, converter).await?;
        self.link_damaged_files(dest, |name| damaged_files.contains(name)).await?;
        Ok((new, last_seq))
    }

    async fn open_table(&self, meta: &TableMeta) -> Result<OldTable<E>> {
        OldTable::open(&self.env, build_table_path(&self.dir, meta.id), meta.uid).await
    }

    /// Returns whether the table has damaged blocks.
    async fn convert_table(
        &self,
        meta: &TableMeta,
        new: &mut NewEngine<'_, E>,
        converter: &mut dyn Converter,
    ) -> Result<bool> {
        let mut table = self.open_table(meta).await?;
        let mut output = new.start_copy(meta);
        let mut has_damage = false;
        for block in table.list_blocks(&meta.first, &meta.last).await? {
            if self.manifest.is_damaged(meta.uid, block.offset) {
                new.add_quarantine(self.manifest.find_unmarked_keys(meta.uid, &block));
                has_damage = true;
                continue;
            }
            let mut cursor = table.read_block(&block).await?;
            let damage = |what: &str| Error::corruption(table.path(), block.offset, what);
            while let Some(entry) = cursor.entry() {
                if (&*meta.first..=&*meta.last).contains(&entry.key) {
                    output.add(entry, converter, damage).await?;
                }
                cursor.advance().map_err(damage)?;
            }
        }
        new.finish_table(output).await?;
        converter.record_progress(table.file_bytes());
        Ok(has_damage)
    }

    /// Returns the newest sequence number of the WAL.
    async fn convert_wal(
        &self,
        new: &mut NewEngine<'_, E>,
        options: &Options,
        converter: &mut dyn Converter,
    ) -> Result<Seq> {
        let mut reader = self.wal.start_reading(&self.manifest.state);
        let mut records = UnflushedRecords::default();
        while let Some(bytes) = reader.read_segment(&self.env, &mut records).await? {
            if records.bytes() >= options.memtable_bytes {
                self.write_records(std::mem::take(&mut records), new, converter).await?;
            }
            converter.record_progress(bytes);
        }
        self.write_records(records, new, converter).await?;
        Ok(reader.last_seq())
    }

    async fn write_records(
        &self,
        records: UnflushedRecords,
        new: &mut NewEngine<'_, E>,
        converter: &mut dyn Converter,
    ) -> Result<()> {
        let damage = |what: &str| Error::corruption(&self.dir, 0, format!("in the WAL: {what}"));
        for (keyspace, unflushed) in records.into_keyspaces() {
            let mut output = new.start_flush(keyspace, unflushed.written);
            for (key, (seq, kind, value)) in &unflushed.entries {
                let entry = EntryRef { key, seq: *seq, kind: *kind, value };
                output.add(entry, converter, damage).await?;
            }
            new.finish_table(output).await?;
        }
        Ok(())
    }

    /// Preserves damaged SSTables for the operator, as `NNNNNN.sst.damaged`.
    async fn link_damaged_files(
        &self,
        dest: &Path,
        is_damaged: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let dir = &self.dir;
        let files = self.env.list(dir).await.map_err(|e| Error::io("list", dir, &e))?;
        // In a conversion in place, some of the links exist.
        let mut linked: BTreeSet<_> = files.iter().cloned().collect();
        for path in files {
            let name = file_name(&path);
            let table = name.strip_suffix(".damaged").or(is_damaged(&name).then_some(&name));
            let Some(link) = table.map(|table| dest.join(format!("{table}.damaged"))) else {
                continue;
            };
            if linked.insert(link.clone()) {
                self.env.link(&path, &link).await.map_err(|e| Error::io("link", &link, &e))?;
            }
        }
        Ok(())
    }
}

/// Fails unless the file has the format version of 57a38a05.
fn check_version(path: &Path, found: u32, expected: u32) -> Result<()> {
    if found == expected {
        return Ok(());
    }
    let what = format!("format version {found}, but release 57a38a05 writes version {expected}");
    Err(Error::corruption(path, 8, what))
}

/// Reads a manifest or a WAL segment.
async fn read_file<E: Env>(env: &E, path: &Path) -> Result<AlignedBuf> {
    let file = env.open(path, OpenMode::Read).await.map_err(|e| Error::io("open", path, &e))?;
    let len = file.len().await.map_err(|e| Error::io("length", path, &e))?;
    let len = usize::try_from(len).unwrap_or(0).next_multiple_of(PAGE_BYTES);
    file.read_at(0, len).await.map_err(|e| Error::io("read", path, &e))
}
