//! The current version of one keyspace, and the only way to change it.

use super::edit::{TableMeta, VersionEdit};
use super::manifest_state::ManifestState;
use super::quarantine::{DamagedRange, Quarantine};
use super::{
    LiveTable, ManifestStore, PlacedTable, RunId, TABLES_PER_YIELD, Version, WalBounds,
    build_table_path,
};
use crate::blob::{BlobFile, BlobPins, BlobSet, TableBlobs};
use crate::env::{Env, File, OpenMode, PAGE_BYTES};
use crate::sums::Sums;
use crate::table::{Bounds, OpenFiles, Table, VirtualTable};
use crate::trash::Trash;
use crate::{
    BlockCache, CompactionPolicy, Error, KeyspaceId, Result, ScanRange, Seq, TableId, TableUid,
};
use futures_util::future::join_all;
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// SSTables opened concurrently at startup.
const MAX_CONCURRENT_OPENS: usize = 32;
/// Attempts to open an SSTable that the disk fails to read.
pub(crate) const MAX_OPEN_ATTEMPTS: u32 = 4;
pub(crate) const OPEN_RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A memtable that a change replaces.
pub struct FlushedMemtable {
    /// Sequence number of the memtable's newest record.
    pub through: Seq,
    /// First WAL generation that is still needed.
    pub wal_floor: u64,
}

/// An atomic change of the version.
pub struct Change<E: Env> {
    pub added: Vec<PlacedTable<E>>,
    /// A table that moves, or loses a part of its keys, is removed and added.
    pub removed: Vec<PlacedTable<E>>,
    pub flushed: Option<FlushedMemtable>,
    /// What the flushed or ingested records add to the sums.
    pub deltas: Option<Rc<Sums>>,
    pub policy: Option<CompactionPolicy>,
}

impl<E: Env> Default for Change<E> {
    fn default() -> Self {
        Change { added: Vec::new(), removed: Vec::new(), flushed: None, deltas: None, policy: None }
    }
}

impl<E: Env> Change<E> {
    /// The tables that the change adds to the version for the first time.
    fn new_tables(&self) -> impl Iterator<Item = &Rc<LiveTable<E>>> {
        self.added
            .iter()
            .map(|(_, live)| live)
            .filter(move |live| !contains_table(&self.removed, live.id))
    }

    /// The tables that the change removes completely.
    pub fn obsolete_tables(&self) -> impl Iterator<Item = &PlacedTable<E>> {
        self.removed.iter().filter(move |(_, removed)| !contains_table(&self.added, removed.id))
    }
}

fn contains_table<E: Env>(tables: &[PlacedTable<E>], id: TableId) -> bool {
    tables.iter().any(|(_, live)| live.id == id)
}

pub struct VersionSet<E: Env> {
    keyspace: KeyspaceId,
    current: RefCell<Rc<Version<E>>>,
    /// The tables of the current version.
    by_id: RefCell<BTreeMap<TableId, PlacedTable<E>>>,
    blobs: RefCell<BlobSet>,
    pins: RefCell<BlobPins<E>>,
    manifest: Rc<ManifestStore<E>>,
    /// Grows with every change of the quarantine.
    quarantine_generation: Cell<u64>,
}

impl<E: Env> VersionSet<E> {
    pub fn new(
        keyspace: KeyspaceId,
        manifest: Rc<ManifestStore<E>>,
        tables: Vec<PlacedTable<E>>,
        quarantine: Quarantine,
    ) -> Self {
        let current = RefCell::new(Rc::new(Version::new(&tables, quarantine)));
        let mut blobs = BlobSet::default();
        for (_, live) in &tables {
            live.blobs().refs().iter().for_each(|used| blobs.add(used));
        }
        let blobs = RefCell::new(blobs);
        let by_id = tables.into_iter().map(|(run, live)| (live.id, (run, live))).collect();
        let by_id = RefCell::new(by_id);
        VersionSet {
            keyspace,
            current,
            by_id,
            blobs,
            pins: RefCell::default(),
            manifest,
            quarantine_generation: Cell::new(0),
        }
    }

    pub(crate) fn with_pins(self, pins: BlobPins<E>) -> Self {
        VersionSet { pins: RefCell::new(pins), ..self }
    }

    /// Retains the file until the record `seq` is flushed.
    pub(crate) fn pin_blobs(&self, file: &Rc<BlobFile<E>>, seq: Seq) {
        self.pins.borrow_mut().pin(file, seq);
    }

    pub(crate) fn pins(&self) -> Ref<'_, BlobPins<E>> {
        self.pins.borrow()
    }

    pub fn current(&self) -> Rc<Version<E>> {
        self.current.borrow().clone()
    }

    /// Runs `f` on the current version without holding it.
    pub fn with<R>(&self, f: impl FnOnce(&Version<E>) -> R) -> R {
        f(&self.current.borrow())
    }

    pub(crate) fn blobs(&self) -> Ref<'_, BlobSet> {
        self.blobs.borrow()
    }

    /// Bytes of all SSTables and blob files.
    pub fn disk_bytes(&self) -> u64 {
        let tables: u64 = self.with(|version| version.runs().map(|run| run.bytes.files).sum());
        tables + self.blobs().total_bytes()
    }

    pub fn quarantine_generation(&self) -> u64 {
        self.quarantine_generation.get()
    }

    /// A table of the current version.
    pub fn find(&self, id: TableId) -> Option<PlacedTable<E>> {
        self.by_id.borrow().get(&id).cloned()
    }

    pub fn new_table_id(&self) -> TableId {
        self.manifest.new_table_id()
    }

    /// Makes a change durable and then current. See [`ManifestStore::commit_edit`] for errors.
    pub async fn apply_change(
        &self,
        change: Change<E>,
        last_seq: Seq,
        retry: impl AsyncFnMut(Error) -> Result<()>,
    ) -> Result<()> {
        // From here on new blob files must stay: even a commit that fails may be durable.
        for live in change.new_tables() {
            live.blobs().iter().for_each(|(_, file)| file.set_obsolete(false));
        }
        let edit = VersionEdit {
            added: change.added.iter().map(|(run, live)| self.describe_table(*run, live)).collect(),
            removed: change.removed.iter().map(|(_, live)| live.id).collect(),
            policies: change.policy.iter().map(|new| (self.keyspace, new.to_string())).collect(),
            flushed: change
                .flushed
                .iter()
                .map(|flushed| (self.keyspace, flushed.through))
                .collect(),
            sums: change.deltas.iter().map(|deltas| (self.keyspace, deltas.clone())).collect(),
            ..VersionEdit::default()
        };
        let wal_floor = change.flushed.as_ref().map(|flushed| flushed.wal_floor);
        let install = |_: &ManifestState| self.install_change(change);
        self.manifest
            .commit_edit(edit, WalBounds { last_seq, floor: wal_floor }, retry, install)
            .await
    }

    /// Puts key ranges into quarantine, durably.
    pub async fn quarantine_ranges(
        &self,
        damaged: Vec<DamagedRange>,
        last_seq: Seq,
        retry: impl AsyncFnMut(Error) -> Result<()>,
    ) -> Result<()> {
        let edit = VersionEdit { damaged, ..VersionEdit::default() };
        self.commit_quarantine(edit, None, last_seq, retry).await.map(drop)
    }

    /// Lifts the quarantine of a key range, durably. Reads skip its damaged blocks from then on.
    /// Returns false, and lifts nothing, if `generation` is given and no longer the current one.
    pub async fn accept_loss(
        &self,
        range: ScanRange,
        generation: Option<u64>,
        last_seq: Seq,
        retry: impl AsyncFnMut(Error) -> Result<()>,
    ) -> Result<bool> {
        let edit = VersionEdit { accepted: vec![(self.keyspace, range)], ..VersionEdit::default() };
        self.commit_quarantine(edit, generation, last_seq, retry).await
    }

    async fn commit_quarantine(
        &self,
        edit: VersionEdit,
        generation: Option<u64>,
        last_seq: Seq,
        retry: impl AsyncFnMut(Error) -> Result<()>,
    ) -> Result<bool> {
        let accepted: Vec<ScanRange> =
            edit.accepted.iter().map(|(_, range)| range.clone()).collect();
        let install = |state: &ManifestState| {
            let current = self.current();
            current.skip_quarantined_blocks(&accepted);
            self.quarantine_generation.set(self.quarantine_generation.get() + 1);
            let quarantine = Quarantine::new(&state.damaged, self.keyspace);
            *self.current.borrow_mut() = Rc::new(current.with_quarantine(quarantine));
        };
        let is_current = || generation.is_none_or(|known| known == self.quarantine_generation());
        let wal = WalBounds { last_seq, floor: None };
        self.manifest.commit_edit_if(is_current, edit, wal, retry, install).await
    }

    /// Releases the files of a dropped keyspace, which are deleted once no reader holds them. Does
    /// not block other tasks for long.
    pub async fn drop_tables(&self, env: &E) {
        self.pins.borrow_mut().release_through(Seq(u64::MAX));
        loop {
            let next = |version: &Version<E>| -> Vec<PlacedTable<E>> {
                let tables = version.tables().take(TABLES_PER_YIELD);
                tables.map(|(run, live)| (run, live.clone())).collect()
            };
            let removed = self.with(next);
            if removed.is_empty() {
                return self.manifest.forget_tables(env, self.keyspace).await;
            }
            self.install_change(Change { removed, ..Change::default() });
            env.coop().await;
        }
    }

    fn describe_table(&self, run: RunId, live: &LiveTable<E>) -> TableMeta {
        TableMeta {
            keyspace: self.keyspace,
            level: run.level as u8,
            run: run.run,
            id: live.id,
            uid: live.info().uid,
            first: live.bounds().first.clone(),
            last: live.bounds().last.clone(),
            written: live.written,
            expiry: live.expiry,
            blobs: live.blobs().refs().clone(),
        }
    }

    /// Counts new references first, so that a file that passes to a new table never seems unused.
    fn count_blobs(&self, change: &Change<E>) {
        let mut blobs = self.blobs.borrow_mut();
        for (used, file) in change.new_tables().flat_map(|live| live.blobs().iter()) {
            blobs.add(used);
            // A flush can refer to a file that a compaction has given up during its commit.
            file.set_obsolete(false);
        }
        for (used, file) in change.obsolete_tables().flat_map(|(_, live)| live.blobs().iter()) {
            if blobs.remove(used) {
                file.set_obsolete(true);
            }
        }
    }

    fn install_change(&self, change: Change<E>) {
        let next = self.current().with_changes(&change.removed, &change.added);
        change.obsolete_tables().for_each(|(_, live)| live.mark_obsolete());
        self.count_blobs(&change);
        if let Some(flushed) = &change.flushed {
            self.pins.borrow_mut().release_through(flushed.through);
        }
        let mut by_id = self.by_id.borrow_mut();
        for (_, live) in &change.removed {
            by_id.remove(&live.id);
        }
        by_id.extend(change.added.into_iter().map(|(run, live)| (live.id, (run, live))));
        *self.current.borrow_mut() = Rc::new(next);
    }
}

/// What all SSTables of an engine share.
pub(crate) struct TableResources<'a, E: Env> {
    pub trash: &'a Rc<Trash>,
    pub cache: &'a Rc<BlockCache>,
    pub files: &'a Rc<OpenFiles<E>>,
}

/// Result of [`open_tables`].
pub struct OpenedTables<E: Env> {
    pub tables: BTreeMap<KeyspaceId, Vec<PlacedTable<E>>>,
    /// Keyspaces and errors of the SSTables that could not be opened.
    pub damaged: Vec<(KeyspaceId, Error)>,
    blob_files: BTreeMap<TableUid, Rc<BlobFile<E>>>,
}

impl<E: Env> OpenedTables<E> {
    /// All users of a file must share one object, whose end may delete it.
    pub(crate) fn share_blob_file(
        &mut self,
        uid: TableUid,
        create: impl FnOnce() -> Rc<BlobFile<E>>,
    ) -> Rc<BlobFile<E>> {
        self.blob_files.entry(uid).or_insert_with(create).clone()
    }
}

/// Opens an SSTable. If reads of the footer or top-level index fail repeatedly while the first page
/// is readable, the file has a bad sector, which is reported as damage.
async fn open_table<E: Env>(
    env: &E,
    path: &Path,
    uid: TableUid,
    cache: &Rc<BlockCache>,
) -> Result<Table<E>> {
    let mut opened = Table::open_lazily(env, path, uid, Some(cache)).await;
    for _ in 1..MAX_OPEN_ATTEMPTS {
        if !matches!(opened, Err(Error::Io { op: "read", .. })) {
            return opened;
        }
        env.sleep(OPEN_RETRY_PAUSE).await;
        opened = Table::open_lazily(env, path, uid, Some(cache)).await;
    }
    match opened {
        Err(error @ Error::Io { op: "read", .. }) if can_read_start(env, path).await => {
            Err(Error::corruption(path, 0, error.to_string()))
        }
        opened => opened,
    }
}

async fn can_read_start<E: Env>(env: &E, path: &Path) -> bool {
    match env.open(path, OpenMode::Read).await {
        Ok(file) => file.read_at(0, PAGE_BYTES).await.is_ok(),
        Err(_) => false,
    }
}

/// Opens every SSTable of a manifest. Where the file is missing, or footer or top-level index are
/// damaged, removes the table from `state` and puts its key range into quarantine.
pub(crate) async fn open_tables<E: Env>(
    env: &E,
    dir: &Path,
    state: &mut ManifestState,
    resources: TableResources<'_, E>,
) -> Result<OpenedTables<E>> {
    let TableResources { trash, cache, files } = resources;
    let mut metas: Vec<TableMeta> = state.tables.iter().cloned().collect();
    // Upper levels preload first, in case memory does not suffice for all indexes and filters.
    metas.sort_by_key(|meta| meta.level);
    let quarantines: BTreeMap<KeyspaceId, Quarantine> =
        state.keyspaces.keys().map(|id| (*id, Quarantine::new(&state.damaged, *id))).collect();
    let blob_files: BTreeMap<_, _> = (state.blob_files().into_keys())
        .map(|uid| (uid, BlobFile::new(env, dir, uid, files, trash)))
        .collect();
    let mut opened = OpenedTables { tables: BTreeMap::new(), damaged: Vec::new(), blob_files };
    for chunk in metas.chunks(MAX_CONCURRENT_OPENS) {
        let tables = chunk.iter().map(async |meta| {
            let path = build_table_path(dir, meta.id);
            let table = open_table(env, &path, meta.uid, cache).await?;
            table.preload_metadata(env).await;
            let table = table.limit_open_files(files);
            let used = meta.blobs.iter().map(|blobs| opened.blob_files[&blobs.uid].clone());
            let table = table.with_blobs(TableBlobs::new(meta.blobs.clone(), used.collect()));
            let bounds = Bounds { first: meta.first.clone(), last: meta.last.clone() };
            Ok(VirtualTable { table: Rc::new(table), bounds })
        });
        for (meta, table) in chunk.iter().zip(join_all(tables).await) {
            let table = match table {
                Err(error @ Error::Corruption { .. }) => {
                    let path = build_table_path(dir, meta.id);
                    let flushed = state.keyspaces[&meta.keyspace].flushed;
                    state.tables.remove(meta.id);
                    state.damaged.push(DamagedRange::whole_table(meta, &path, flushed));
                    opened.damaged.push((meta.keyspace, error));
                    continue;
                }
                table => table?,
            };
            let accepted = state.accepted_losses.iter().filter(|block| block.table == meta.id);
            table.file().mark_damaged(accepted.map(|block| block.offset));
            table.file().skip_damaged_blocks();
            table.file().mark_damaged(quarantines[&meta.keyspace].block_offsets(meta.id));
            let live = LiveTable::new(meta.id, table, meta.written, meta.expiry, trash.clone());
            let tables = opened.tables.entry(meta.keyspace).or_default();
            tables.push((RunId { level: usize::from(meta.level), run: meta.run }, live));
        }
    }
    Ok(opened)
}
