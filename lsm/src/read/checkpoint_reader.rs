//! Reads a checkpoint without opening an engine on it.

use super::scan::Scan;
use super::{CursorOptions, MemtableCursor, ScanRange, Source, open_run_source};
use crate::blob::BlobFile;
use crate::engine::{MemtableSet, ReplayLimits, resolve_anchors};
use crate::env::Env;
use crate::memtable::ChunkPool;
use crate::table::OpenFiles;
use crate::version::manifest_state::ManifestState;
use crate::version::quarantine::Quarantine;
use crate::version::set::{TableResources, open_tables};
use crate::version::{Version, manifest};
use crate::wal::{WalContext, replay_wal};
use crate::{BlockCache, Error, KeyspaceId, Options, Result};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

/// A scan reads each data block once, so the cache serves only indexes.
const CACHE_BYTES: usize = 4 << 20;

/// Scans the keyspaces of a [checkpoint](crate::Engine::checkpoint). Starts no task and changes no
/// byte of any file. Holds the unflushed part of the WAL in memory.
pub struct CheckpointReader<E: Env> {
    pub(super) env: E,
    pub(super) dir: Rc<Path>,
    pub(super) cache: Rc<BlockCache>,
    versions: BTreeMap<KeyspaceId, Rc<Version<E>>>,
    memtables: BTreeMap<KeyspaceId, MemtableSet>,
}

impl<E: Env> CheckpointReader<E> {
    /// Fails if the manifest, the WAL or the footer of an SSTable is damaged or missing.
    pub async fn open(env: E, dir: &Path) -> Result<Self> {
        let loaded = manifest::load_manifest(&env, dir).await?;
        if loaded.number == 0 {
            return Err(Error::corruption(dir, 0, "the checkpoint has no manifest"));
        }
        let mut state = loaded.state;
        let cache = Rc::new(BlockCache::new(CACHE_BYTES));
        let files = OpenFiles::new(Options::default().max_open_tables);
        let resources = TableResources { trash: &Rc::default(), cache: &cache, files: &files };
        let mut opened = open_tables(&env, dir, &mut state, resources).await?;
        if let Some((_, error)) = opened.damaged.pop() {
            return Err(error);
        }
        let mut memtables = load_memtables(&env, dir, &state).await?;
        for (id, memtables) in &mut memtables {
            let find_file = |uid| BlobFile::new(&env, dir, uid, &files, &Rc::default());
            let resolved = resolve_anchors(&env, *id, memtables, find_file).await?;
            state.damaged.extend(resolved.lost.into_iter().map(|(range, _)| range));
        }
        let versions = state.keyspaces.keys().map(|id| {
            let tables = opened.tables.remove(id).unwrap_or_default();
            (*id, Rc::new(Version::new(&tables, Quarantine::new(&state.damaged, *id))))
        });
        let versions = versions.collect();
        Ok(CheckpointReader { env, dir: dir.into(), cache, versions, memtables })
    }

    /// Starts a scan that includes expired values; `None` if the keyspace does not exist.
    pub async fn scan(&self, keyspace: KeyspaceId, range: ScanRange) -> Result<Option<Scan<E>>> {
        let Some(version) = self.versions.get(&keyspace) else { return Ok(None) };
        let memtables = self.memtables.get(&keyspace).into_iter();
        let mut sources: Vec<_> = (memtables.flat_map(MemtableSet::newest_first))
            .map(|memtable| Source::Memtable(MemtableCursor::new(memtable.clone())))
            .collect();
        for run in version.runs() {
            let tables = range.find_tables(run);
            if !tables.is_empty() {
                sources.push(open_run_source(run, tables, CursorOptions::scan(self.cache.clone())));
            }
        }
        Scan::from_checkpoint(self, version.clone(), sources, range).await.map(Some)
    }
}

async fn load_memtables<E: Env>(
    env: &E,
    dir: &Path,
    state: &ManifestState,
) -> Result<BTreeMap<KeyspaceId, MemtableSet>> {
    let options = Rc::new(Options::default());
    let pool = ChunkPool::new(options.memtable_bytes);
    let mut memtables = BTreeMap::new();
    let context = WalContext { env, dir, options: &options, stats: &Rc::default() };
    replay_wal(
        &context,
        state.counters.wal_floor,
        state.min_flushed(),
        |seq, record, written_at| {
            if state.is_unflushed(record.keyspace, seq) {
                (memtables.entry(record.keyspace))
                    .or_insert_with(|| MemtableSet::new(pool.clone(), Default::default()))
                    .replay_record(
                        seq,
                        &record.change,
                        written_at,
                        ReplayLimits::new(&options, None),
                    )?;
            }
            Ok(())
        },
    )
    .await?;
    Ok(memtables)
}
