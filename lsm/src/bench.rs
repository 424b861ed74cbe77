//! Trees of many SSTables without their data, to test work at the design size.
//!
//! All SSTables are links to one small file, and each has key bounds of its own, as after a change
//! of the number of cores. Nothing else is special: the tree is opened by [`Engine::open`].

use crate::chunks::Chunk;
use crate::engine::{KeyspaceTree, create_dir};
use crate::env::Env;
use crate::stats::LEVELS;
use crate::table::{Table, TableWriter, VirtualTable};
use crate::version::edit::{ManifestCounters, TableMeta, VersionEdit};
use crate::version::manifest::Manifest;
use crate::version::manifest_state::ManifestState;
use crate::version::set::Change;
use crate::version::{Expiry, LiveTable, RunId, Version, WriteTimes, build_table_path};
use crate::{
    CompactionPolicy, Engine, EntryKind, EntryRef, Error, KeyspaceId, Options, Result, Seq,
    TableId, TableUid,
};
use std::path::Path;
use std::rc::Rc;

const UID: TableUid = TableUid(1);
/// Ratio of the SSTable counts of two adjacent levels.
const FANOUT: u64 = 10;

/// An engine of `tables` SSTables in levels of one run.
pub struct LargeTree<E: Env> {
    engine: Engine<E>,
    tree: Rc<KeyspaceTree<E>>,
    table: Rc<Table<E>>,
    last_run: RunId,
}

impl<E: Env> LargeTree<E> {
    /// Creates the engine in the new directory `dir`. No compaction is due in it.
    pub async fn create(env: &E, dir: &Path, tables: u64) -> Result<Self> {
        create_dir(env, dir).await?;
        let first = encode_key(0);
        let last = encode_key(tables);
        let path = build_table_path(dir, TableId(1));
        let mut writer =
            TableWriter::create(env.clone(), path.clone(), UID, &Options::default()).await?;
        for key in [&first, &last] {
            writer.add(EntryRef { key, seq: Seq(1), kind: EntryKind::Put, value: b"v" }).await?;
        }
        writer.finish().await?;
        let table = Rc::new(Table::open(env, &path, UID).await?);
        let (added, last_run) = place_tables(tables);
        for meta in &added[1..] {
            let link = build_table_path(dir, meta.id);
            env.link(&path, &link).await.map_err(|e| Error::io("link", &link, &e))?;
        }
        let level1_tables = added.iter().filter(|meta| meta.level == 1).count() as u64;
        let counters = ManifestCounters { next_table: tables + 1, ..ManifestCounters::default() };
        let mut state = ManifestState::default();
        let edit = VersionEdit { added, counters, ..VersionEdit::default() };
        state.apply(&edit).map_err(|what| Error::corruption(dir, 0, what))?;
        Manifest::create(env.clone(), dir, 1, &state).await?;
        let bytes = table.info().file_bytes;
        let policy = CompactionPolicy::leveled().sized((level1_tables + 1) * bytes, bytes);
        let options =
            Options { compaction: policy, scrub_bytes_per_second: 0, ..Options::default() };
        let engine = Engine::open(env.clone(), dir, options).await?;
        let tree = engine.default_tree.clone();
        Ok(LargeTree { engine, tree, table, last_run })
    }

    pub fn engine(&self) -> &Engine<E> {
        &self.engine
    }

    /// Creates an SSTable that spans all keys, as that of a flush does.
    pub async fn create_flushed_table(&self) -> Result<FlushedTable<E>> {
        let env = &self.tree.env;
        let dir = self.tree.dir();
        let id = self.tree.versions.new_table_id();
        let path = build_table_path(dir, id);
        env.link(self.table.path(), &path).await.map_err(|e| Error::io("link", &path, &e))?;
        let table = VirtualTable::whole(Rc::new(Table::open(env, &path, UID).await?));
        let trash = self.tree.engine.trash.clone();
        Ok(FlushedTable(LiveTable::new(id, table, WriteTimes::default(), Expiry::default(), trash)))
    }

    /// Installs a flush: commits the edit, changes the version and updates the debt.
    pub async fn install_flush(&self, table: &FlushedTable<E>) -> Result<()> {
        let run = RunId { level: 0, run: table.0.id.0 };
        self.install_change(Change { added: vec![(run, table.0.clone())], ..Change::default() })
            .await
    }

    /// Installs a compaction step that replaces the flushed table and one of the last level.
    pub async fn install_step(&self, table: FlushedTable<E>, n: usize) -> Result<()> {
        let flushed = (RunId { level: 0, run: table.0.id.0 }, table.0);
        let old = self.tree.versions.with(|version| {
            let tables = version.find_run(self.last_run)?.tables();
            tables.get(n % tables.len()).cloned()
        });
        let old = old.map(|old| (self.last_run, old));
        let added = old.iter().cloned().collect();
        let removed = old.into_iter().chain([flushed]).collect();
        self.install_change(Change { added, removed, ..Change::default() }).await
    }

    async fn install_change(&self, change: Change<E>) -> Result<()> {
        let retry = async |error| Err(error);
        self.tree.versions.apply_change(change, self.tree.wal.last_seq(), retry).await?;
        self.tree.on_tree_change();
        Ok(())
    }

    /// The current version, to see what a later one shares with it.
    pub fn snapshot(&self) -> Snapshot<E> {
        Snapshot(self.tree.versions.current())
    }
}

/// An SSTable that is in no version yet.
pub struct FlushedTable<E: Env>(Rc<LiveTable<E>>);

pub struct Snapshot<E: Env>(Rc<Version<E>>);

impl<E: Env> Snapshot<E> {
    /// Tables in chunks that `older` does not have.
    pub fn count_copied_tables(&self, older: &Snapshot<E>) -> usize {
        let chunks = self.0.runs().flat_map(|run| run.tables().chunks());
        chunks.filter(|chunk| !older.has_chunk(chunk)).map(|chunk| chunk.items().len()).sum()
    }

    fn has_chunk<C>(&self, chunk: &Rc<C>) -> bool {
        let mut chunks = self.0.runs().flat_map(|run| run.tables().chunks());
        chunks.any(|own| std::ptr::addr_eq(Rc::as_ptr(own), Rc::as_ptr(chunk)))
    }
}

fn encode_key(n: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[2..].copy_from_slice(&n.to_be_bytes());
    key
}

/// Distributes the tables over the levels, from the last one up. Also returns the last run.
fn place_tables(tables: u64) -> (Vec<TableMeta>, RunId) {
    let last_level = (1..LEVELS as u32 - 1).find(|level| tables < FANOUT.pow(*level));
    let last_level = last_level.unwrap_or(LEVELS as u32 - 1);
    let mut added = Vec::new();
    let mut left = tables;
    for level in (1..=last_level).rev() {
        let count = if level == 1 { left } else { left - left / FANOUT };
        left -= count;
        for n in 0..count {
            added.push(TableMeta {
                blobs: Rc::default(),
                keyspace: KeyspaceId::DEFAULT,
                level: level as u8,
                run: 1,
                id: TableId(added.len() as u64 + 1),
                uid: UID,
                first: encode_key(n * tables / count)[..].into(),
                last: [&encode_key((n + 1) * tables / count - 1)[..], &[0]].concat().into(),
                written: WriteTimes::default(),
                expiry: Expiry::default(),
            });
        }
    }
    (added, RunId { level: last_level as usize, run: 1 })
}
