//! Opens an engine: loads the manifest, opens the SSTables, replays the WAL and starts the tasks.

use super::clock::ExpiryClock;
use super::keyspace_tree::KeyspaceSetup;
use super::memtables::ReplayLimits;
use super::{EngineInner, KeyspaceTree, MemtableSet, resolve_anchors};
use crate::blob::{BlobFile, parse_blob_uid};
use crate::cache::BlockCache;
use crate::compaction::{PolicySource, run_compactions};
use crate::env::{Env, File, OpenMode, TaskClass};
use crate::flush::run_flushes;
use crate::memtable::ChunkPool;
use crate::migrate::{find_old_segments, load_or_convert};
use crate::read::RecentLocations;
use crate::scrub::{ScrubSchedule, run_scrubs};
use crate::stats::Counters;
use crate::summary_file::to_summarized_path;
use crate::table::OpenFiles;
use crate::trash::Trash;
use crate::version::edit::ManifestCounters;
use crate::version::manifest::{self, LoadedManifest};
use crate::version::manifest_state::KeyspaceState;
use crate::version::quarantine::{self, Quarantine};
use crate::version::set::{TableResources, open_tables};
use crate::version::{ManifestStore, PlacedTable, VersionSet, parse_table_id};
use crate::wal::{Wal, WalContext, find_spare, replay_wal};
use crate::write::Record;
use crate::{Error, KeyspaceId, Options, Result, Seq, TableId};
use coronet_probe::{Mark, mark};
use futures_util::lock::Mutex;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Sequence numbers skipped at every opening. More than a crash can lose in unsynced writes, so
/// that no number is ever used twice.
pub(crate) const SEQ_GAP: u64 = 1 << 24;

/// Opens or creates an engine and starts its tasks.
pub(crate) async fn open_engine<E: Env>(
    env: E,
    dir: &Path,
    options: Options,
) -> Result<Rc<EngineInner<E>>> {
    options.validate().map_err(Error::BadOptions)?;
    create_dir(&env, dir).await?;
    let trash = Trash::start(env.clone());
    let recovered = recover_engine(&env, dir, Rc::new(options), &trash).await;
    let engine = match recovered {
        Ok(engine) => engine,
        Err(error) => {
            trash.finish().await;
            return Err(error);
        }
    };
    engine.env.spawn(TaskClass::Background, engine.clone().limit_wal_size());
    Ok(engine)
}

/// Frees space by deleting one unused WAL segment of the engine in `dir`, which must not be open.
/// Returns whether it had one.
pub async fn remove_spare_segment<E: Env>(env: &E, dir: &Path) -> Result<bool> {
    let loaded = manifest::load_manifest(env, dir).await?;
    let floor = loaded.state.counters.wal_floor;
    let Some(spare) = find_spare(env, dir, floor).await? else { return Ok(false) };
    // A killed process may not have synced the edit that released the segment.
    let path = manifest::build_manifest_path(dir, loaded.number);
    let sync = async {
        env.open(&path, OpenMode::ReadWrite).await?.sync().await?;
        env.sync_dir(dir).await
    };
    sync.await.map_err(|e| Error::io("sync", &path, &e))?;
    env.remove(&spare).await.map_err(|e| Error::io("remove", &spare, &e))?;
    Ok(true)
}

/// Adds a keyspace to the engine and starts its tasks.
pub(super) fn start_keyspace<E: Env>(engine: &Rc<EngineInner<E>>, tree: Rc<KeyspaceTree<E>>) {
    engine.trees.borrow_mut().insert(tree.keyspace, tree.clone());
    tree.on_policy_change();
    engine.env.spawn(TaskClass::Flush, run_flushes(tree.clone()));
    let passes = engine.scrub.requested_passes();
    engine.env.spawn(TaskClass::Background, run_scrubs(tree.clone(), passes));
    engine.env.spawn(TaskClass::Compaction, run_compactions(tree));
}

async fn recover_engine<E: Env>(
    env: &E,
    dir: &Path,
    options: Rc<Options>,
    trash: &Rc<Trash>,
) -> Result<Rc<EngineInner<E>>> {
    let stats = Rc::new(Counters::default());
    let mut loaded = load_or_convert(env, dir, &options).await?;
    let cache = Rc::new(BlockCache::new(options.cache_bytes));
    let pool = ChunkPool::new(options.memtable_bytes);
    let table_files = OpenFiles::new(options.max_open_tables);
    let resources = TableResources { trash, cache: &cache, files: &table_files };
    let mut opened = open_tables(env, dir, &mut loaded.state, resources).await?;
    let mut keyspaces = load_keyspaces(dir, &loaded, &options, &pool)?;

    let state = &loaded.state;
    let opened_at = env.wall_micros();
    let apply = |seq, record: Record<'_>, written_at: u64| {
        if let Some(keyspace) = keyspaces.get_mut(&record.keyspace)
            && state.is_unflushed(record.keyspace, seq)
        {
            let limits = ReplayLimits::new(&keyspace.options, keyspace.policy.max_memtable_age());
            // The wall clock may have been ahead when the batch was written.
            let written_at = written_at.min(opened_at);
            keyspace.memtables.replay_record(seq, &record.change, written_at, limits)?;
        }
        Ok(())
    };
    let floor = state.counters.wal_floor;
    let flushed = state.min_flushed();
    let context = WalContext { env, dir, options: &options, stats: &stats };
    let mut replayed = replay_wal(&context, floor, flushed, apply).await?;
    let last_seq = choose_last_seq(&loaded, &opened.tables, replayed.last);
    let mut anchors = Vec::new();
    for (id, keyspace) in &mut keyspaces {
        let find_file =
            |uid| opened.share_blob_file(uid, || BlobFile::new(env, dir, uid, &table_files, trash));
        let resolved = resolve_anchors(env, *id, &mut keyspace.memtables, find_file).await?;
        for (range, _) in &resolved.lost {
            if !loaded.state.damaged.contains(range) {
                loaded.state.damaged.push(range.clone());
            }
        }
        anchors.push(resolved);
    }

    let files = env.list(dir).await.map_err(|e| Error::io("list", dir, &e))?;
    let old_segments = find_old_segments(env, &files, &loaded).await?;
    let orphans = find_orphans(&files, &loaded);
    orphans.iter().for_each(|_| mark(Mark::OrphanTable));
    let mut state = loaded.state.clone();
    let next_table = choose_next_table_id(&loaded, &orphans);
    let mut highest = loaded.highest;
    state.counters = ManifestCounters { next_table, last_seq, wal_floor: floor };
    let manifest = loop {
        let opened = ManifestStore::open(env, dir, highest, state.clone(), stats.clone()).await;
        match opened {
            Ok(manifest) => break manifest,
            Err(error) => replayed.make_room(env, error).await?,
        }
        highest += 1;
    };
    // Delete these files only now: the durable manifest no longer lists them.
    let obsolete = orphans.into_iter().map(|(_, path)| path).chain(replayed.removable.clone());
    let obsolete = obsolete.chain(old_segments);
    obsolete.for_each(|path| trash.discard(path));
    for path in &files {
        let Some(id) = to_summarized_path(path).and_then(|it| parse_table_id(&it)) else {
            continue;
        };
        trash.expect_summaries();
        if loaded.state.tables.get(id).is_none() {
            trash.discard(path.clone());
        }
    }
    for path in find_orphan_blobs(files, &loaded) {
        match anchors
            .iter()
            .flat_map(|it| it.pins.files())
            .find(|file| Some(file.uid) == parse_blob_uid(&path))
        {
            Some(pinned) => pinned.set_obsolete(true),
            None => trash.discard(path),
        }
    }

    let wal = Wal::start(&context, replayed, last_seq).await;
    let engine = Rc::new(EngineInner {
        env: env.clone(),
        dir: dir.to_owned(),
        cache,
        table_files,
        pool,
        scrub: ScrubSchedule::new(options.scrub_bytes_per_second),
        options,
        stats,
        wal,
        manifest,
        trash: trash.clone(),
        clock: ExpiryClock::new(env.now(), env.wall_micros()),
        keep_expired_until: Cell::default(),
        purge_delay: Cell::new(crate::Millis(0)),
        trees: RefCell::default(),
        keyspace_changes: Mutex::default(),
        blob_reads: std::array::from_fn(|_| Mutex::new(())),
        huge_reads: Default::default(),
        huge_read_bytes: Cell::new(0),
        locations: RecentLocations::new(),
        active_bytes: Cell::new(0),
        backlog_bytes: Cell::new(0),
        alerts: Rc::default(),
        closing: Cell::new(false),
    });
    for ((id, mut setup), anchors) in keyspaces.into_iter().zip(anchors) {
        // New writes must not share a memtable with entries that are due for a flush.
        setup.memtables.rotate_if_aged(setup.policy.max_memtable_age(), engine.now_micros());
        // The flush keeps later starts from reporting a lost anchor again.
        if setup.memtables.active_bytes() >= setup.options.memtable_bytes
            || !anchors.lost.is_empty()
        {
            setup.memtables.rotate_memtable(engine.now_micros());
        }
        let tables = opened.tables.remove(&id).unwrap_or_default();
        let quarantine = Quarantine::new(&loaded.state.damaged, id);
        let versions = VersionSet::new(id, engine.manifest.clone(), tables, quarantine);
        let tree = KeyspaceTree::new(id, &engine, setup, versions.with_pins(anchors.pins));
        anchors.lost.iter().for_each(|(_, error)| report_lost_anchor(&tree, error));
        start_keyspace(&engine, tree);
    }
    engine.recount_backlog();
    for (keyspace, error) in &opened.damaged {
        let tree = engine.tree(*keyspace)?;
        report_damaged_table(&tree, error);
    }
    Ok(engine)
}

/// Keyspaces with empty memtables. A stored compaction policy overrides that of the options.
fn load_keyspaces(
    dir: &Path,
    loaded: &LoadedManifest,
    options: &Options,
    pool: &Rc<ChunkPool>,
) -> Result<BTreeMap<KeyspaceId, KeyspaceSetup>> {
    let load = |(id, state): (&KeyspaceId, &KeyspaceState)| {
        let options = state.options.resolve(options);
        let policy = match &state.policy {
            Some(text) => text.parse().map_err(|what: String| {
                let path = manifest::build_manifest_path(dir, loaded.number);
                Error::corruption(&path, 0, format!("compaction policy: {what}"))
            })?,
            None => options.compaction.clone(),
        };
        let memtables = MemtableSet::new(pool.clone(), (*state.sums).clone());
        let policy_source =
            if state.policy.is_some() { PolicySource::Manifest } else { PolicySource::Options };
        Ok((*id, KeyspaceSetup { options, policy, policy_source, memtables }))
    };
    loaded.state.keyspaces.iter().map(load).collect()
}

/// Reports an SSTable that is unreadable as a whole and preserves its file for the operator.
fn report_damaged_table<E: Env>(tree: &KeyspaceTree<E>, error: &Error) {
    if let Error::Corruption { path, .. } = error {
        tree.engine.trash.set_aside(path.clone());
    }
    tree.stats.update(|stats| stats.damaged_tables += 1);
    tree.scrubber.add_incident(format!(
        "{error}; reads of the table's keys fail until the damage is resolved; check the disk"
    ));
}

fn report_lost_anchor<E: Env>(tree: &KeyspaceTree<E>, error: &Error) {
    tree.stats.update(|stats| stats.damaged_blocks += 1);
    tree.scrubber.add_incident(format!(
        "{error}; reads of the blob's key fail until the damage is resolved; check the disk"
    ));
}

/// Creates the directory durably, including missing parents.
pub(crate) async fn create_dir<E: Env>(env: &E, dir: &Path) -> Result<()> {
    env.create_dir_all(dir).await.map_err(|e| Error::io("create", dir, &e))?;
    for parent in dir.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
        match env.sync_dir(parent).await {
            // A directory of another user existed before, so its entries are durable.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => return Ok(()),
            synced => synced.map_err(|e| Error::io("sync", parent, &e))?,
        }
    }
    Ok(())
}

/// The sequence number that new writes follow.
fn choose_last_seq<E: Env>(
    loaded: &LoadedManifest,
    tables: &BTreeMap<KeyspaceId, Vec<PlacedTable<E>>>,
    wal_last: Seq,
) -> Seq {
    let in_tables = tables.values().flatten().map(|(_, live)| live.info().max_seq);
    let state = &loaded.state;
    let found = in_tables.chain([state.counters.last_seq, state.max_flushed(), wal_last]).max();
    match found {
        Some(Seq(found)) if loaded.number > 0 || found > 0 => Seq(found + SEQ_GAP),
        _ => Seq(0),
    }
}

/// SSTables that are in no manifest: a crash interrupted their flush, compaction or deletion.
fn find_orphans(files: &[PathBuf], loaded: &LoadedManifest) -> Vec<(TableId, PathBuf)> {
    let tables = files.iter().filter_map(|path| parse_table_id(path).map(|id| (id, path.clone())));
    let unknown = tables.filter(|(id, _)| loaded.state.tables.get(*id).is_none());
    // A damaged SSTable is kept for the operator.
    unknown.filter(|(_, path)| !is_damaged(loaded, path)).collect()
}

fn is_damaged(loaded: &LoadedManifest, path: &Path) -> bool {
    loaded.state.damaged.iter().any(|range| *range.file == *quarantine::file_name(path))
}

/// Blob files that no SSTable refers to. They are kept for the operator while a whole SSTable is in
/// quarantine, because they may hold its values.
fn find_orphan_blobs(mut files: Vec<PathBuf>, loaded: &LoadedManifest) -> Vec<PathBuf> {
    if loaded.state.damaged.iter().any(|range| range.block_offset().is_none()) {
        return Vec::new();
    }
    let live = loaded.state.blob_files();
    files.retain(|path| parse_blob_uid(path).is_some_and(|uid| !live.contains_key(&uid)));
    files
}

fn choose_next_table_id(loaded: &LoadedManifest, orphans: &[(TableId, PathBuf)]) -> u64 {
    let live = loaded.state.tables.iter().map(|table| table.id.0 + 1);
    let orphans = orphans.iter().map(|(id, _)| id.0 + 1);
    live.chain(orphans).chain([loaded.state.counters.next_table, 1]).max().unwrap_or(1)
}
