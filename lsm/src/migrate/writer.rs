//! Writes the SSTables and the manifest of the converted engine.

use super::manifest::OldManifest;
use super::{Converter, OldEntry};
use crate::env::Env;
use crate::table::TableWriter;
use crate::version::edit::{ManifestCounters, TableMeta, VersionEdit};
use crate::version::manifest::Manifest;
use crate::version::manifest_state::ManifestState;
use crate::version::quarantine::DamagedRange;
use crate::version::{Expiry, ExpiryBuilder, WriteTimes, build_table_path};
use crate::{
    EXPIRY_BYTES, EntryKind, EntryRef, Error, KeyspaceId, Options, Result, Seq, TableId, TableUid,
};
use std::path::{Path, PathBuf};
use std::rc::Rc;

pub(super) struct NewEngine<'a, E: Env> {
    env: &'a E,
    dir: &'a Path,
    options: &'a Options,
    old: &'a ManifestState,
    /// Becomes the first record of the manifest.
    edit: VersionEdit,
    /// Continues the old numbers: the name of a damaged file stays unique, and a new run of level 0
    /// is the newest.
    next_table: u64,
}

impl<'a, E: Env> NewEngine<'a, E> {
    pub fn new(env: &'a E, dir: &'a Path, options: &'a Options, old: &'a OldManifest) -> Self {
        let damaged = old.quarantined_ranges().cloned().collect();
        let next_table = old.find_unused_table_number();
        let old = &old.state;
        let edit = VersionEdit { damaged, ..old.as_edit_without_tables() };
        NewEngine { env, dir, options, old, edit, next_table }
    }

    pub fn add_quarantine(&mut self, range: Option<DamagedRange>) {
        self.edit.damaged.extend(range);
    }

    /// Starts the table that takes the place of `old`.
    pub fn start_copy(&mut self, old: &TableMeta) -> NewTable<E> {
        let id = TableId(self.next_table);
        self.next_table += 1;
        let mut options = self.old.keyspaces[&old.keyspace].options.resolve(self.options);
        options.compression[0] = options.compression[usize::from(old.level)];
        NewTable {
            env: self.env.clone(),
            path: build_table_path(self.dir, id),
            options,
            meta: TableMeta { id, uid: TableUid(self.env.random()), ..old.clone() },
            writer: None,
            expiry: ExpiryBuilder::new(crate::Millis(old.written.newest / 1000)),
            last_key: Vec::new(),
            value: Vec::new(),
        }
    }

    /// Starts the newest run of level 0.
    pub fn start_flush(&mut self, keyspace: KeyspaceId, written: WriteTimes) -> NewTable<E> {
        self.start_copy(&TableMeta {
            keyspace,
            level: 0,
            run: self.next_table,
            id: TableId(0),
            uid: TableUid(0),
            first: Rc::default(),
            last: Rc::default(),
            written,
            expiry: Expiry::default(),
            blobs: Rc::default(),
        })
    }

    /// Syncs the table and lists it, unless it is empty.
    pub async fn finish_table(&mut self, table: NewTable<E>) -> Result<()> {
        let Some(writer) = table.writer else { return Ok(()) };
        let info = writer.finish().await?;
        self.edit.added.push(TableMeta {
            first: info.smallest.into(),
            last: info.largest.into(),
            expiry: table.expiry.expiry(),
            ..table.meta
        });
        Ok(())
    }

    /// Writes manifest `number`. `wal_last`: the newest sequence number of the old WAL.
    pub async fn finish(self, wal_last: Seq, number: u64) -> Result<()> {
        let NewEngine { env, dir, old, mut edit, next_table, .. } = self;
        let last_seq = wal_last.max(old.counters.last_seq).max(old.max_flushed());
        edit.flushed.iter_mut().for_each(|(_, flushed)| *flushed = last_seq);
        edit.counters = ManifestCounters { next_table, last_seq, wal_floor: 0 };
        let mut state = ManifestState::default();
        state.apply(&edit).map_err(|what| Error::corruption(dir, 0, what))?;
        env.sync_dir(dir).await.map_err(|e| Error::io("sync", dir, &e))?;
        Manifest::create(env.clone(), dir, number, &state).await.map(drop)
    }
}

pub(super) struct NewTable<E: Env> {
    env: E,
    path: PathBuf,
    /// Level 0 has the compression of the table's level.
    options: Options,
    /// Keys and expiry follow when the table is finished.
    meta: TableMeta,
    /// Created for the first entry.
    writer: Option<TableWriter<E>>,
    expiry: ExpiryBuilder,
    last_key: Vec<u8>,
    /// Buffer for the converted value.
    value: Vec<u8>,
}

impl<E: Env> NewTable<E> {
    /// Converts and adds an entry, unless it is an older version of the previous one. `damage`
    /// builds the error for an invalid entry.
    pub async fn add(
        &mut self,
        entry: EntryRef<'_>,
        converter: &mut dyn Converter,
        damage: impl Fn(&str) -> Error,
    ) -> Result<()> {
        if self.writer.is_some() && *entry.key <= *self.last_key {
            let is_older_version = entry.key == self.last_key;
            return if is_older_version { Ok(()) } else { Err(damage("keys are out of order")) };
        }
        self.convert_value(entry, converter).map_err(|what| damage(&what))?;
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                let (env, path) = (self.env.clone(), self.path.clone());
                none.insert(TableWriter::create(env, path, self.meta.uid, &self.options).await?)
            }
        };
        entry.key.clone_into(&mut self.last_key);
        let entry = EntryRef { value: &self.value, ..entry };
        self.expiry.add(&entry);
        writer.add(entry).await
    }

    fn convert_value(
        &mut self,
        entry: EntryRef<'_>,
        converter: &mut dyn Converter,
    ) -> std::result::Result<(), String> {
        self.value.clear();
        let (stored_expiry, value) = match entry.kind {
            EntryKind::Delete => return Ok(()),
            EntryKind::Put => entry.value.split_at(0),
            EntryKind::PutUntil => entry.value.split_at(EXPIRY_BYTES),
            EntryKind::Blob => return Err("entry has an unknown kind".to_owned()),
        };
        self.value.extend_from_slice(stored_expiry);
        let keyspace = self.meta.keyspace;
        let old = OldEntry { keyspace, key: entry.key, value, expiry: entry.expires() };
        converter.convert_value(old, &mut self.value)
    }
}
