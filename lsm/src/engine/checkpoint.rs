//! Checkpoints: a consistent copy of the running engine in another directory.
//!
//! SSTables and blob files are immutable and hard-linked. WAL segments are recycled, so they
//! are pinned and copied. The manifest is written last, and the directory gets its final name when
//! all of it is durable.

use super::{Engine, EngineInner, create_dir};
use crate::blob::{BlobFile, build_blob_path, link_blob_file, parse_blob_uid};
use crate::env::{Env, File, OpenMode};
use crate::version::manifest::{self, Manifest};
use crate::version::manifest_state::ManifestState;
use crate::version::{Version, build_table_path, parse_table_id};
use crate::wal::{PinnedSegment, build_segment_path, parse_segment_id};
use crate::{Error, Result, Seq};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// WAL bytes copied between two yields.
const COPY_CHUNK_BYTES: u64 = 1 << 20;

/// Contents of a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    /// Number of SSTables.
    pub tables: u64,
    /// Size of the SSTables and blob files, which share their disk space with the engine.
    pub linked_bytes: u64,
    /// Size of the copied WAL.
    pub copied_bytes: u64,
}

impl<E: Env> Engine<E> {
    /// Waits until all earlier writes are committed and synced, buffered ones included.
    pub async fn sync_wal(&self) -> Result<()> {
        let written = self.last_seq();
        self.inner.wal.wait_committed(written).await?;
        self.inner.wal.wait_synced(written).await
    }

    /// Whether all writes up to `seq` are committed and synced.
    pub fn is_durable(&self, seq: Seq) -> bool {
        seq <= self.inner.wal.synced_seq().min(self.visible_seq())
    }

    /// Copies all keyspaces to the new directory `dir`, from where [`Engine::open`] opens them.
    ///
    /// The copy is a prefix of the history: it includes everything committed before this call, and
    /// nothing written after it returned. It is durable on return. `dir` must be on the file system
    /// of the engine. An interrupted call leaves `dir.partial`, which the next call with the same
    /// `dir` replaces.
    pub async fn checkpoint(&self, dir: &Path) -> Result<Checkpoint> {
        let engine = &self.inner;
        let env = &engine.env;
        engine.check_open()?;
        let partial = start_dir(env, dir).await?;
        let snapshot = Snapshot::take(engine).await?;
        let linked_bytes = snapshot.link_tables(&partial).await?;
        let copied_bytes = snapshot.copy_wal(&partial).await?;
        env.sync_dir(&partial).await.map_err(|e| Error::io("sync", &partial, &e))?;
        Manifest::create(env.clone(), &partial, 1, &snapshot.state).await?;
        env.rename(&partial, dir).await.map_err(|e| Error::io("rename", dir, &e))?;
        let parent = dir.parent().unwrap_or(dir);
        env.sync_dir(parent).await.map_err(|e| Error::io("sync", parent, &e))?;
        let tables = snapshot.state.tables.len() as u64;
        Ok(Checkpoint { tables, linked_bytes, copied_bytes })
    }
}

/// Holds the files of one point in time: while this lives they are neither deleted nor changed.
struct Snapshot<E: Env> {
    engine: Rc<EngineInner<E>>,
    state: ManifestState,
    segments: Vec<PinnedSegment<E::File>>,
    /// Prevents the deletion of the SSTables.
    versions: Vec<Rc<Version<E>>>,
    /// The blob files that patches in the WAL need.
    pinned: Vec<Rc<BlobFile<E>>>,
}

impl<E: Env> Snapshot<E> {
    /// Takes SSTables and WAL in one step. The manifest cannot change before it is copied.
    async fn take(engine: &Rc<EngineInner<E>>) -> Result<Self> {
        let take = |state: &ManifestState| Snapshot {
            engine: engine.clone(),
            state: ManifestState::default(),
            segments: engine.wal.pin(state.counters.wal_floor),
            versions: engine.trees.borrow().values().map(|tree| tree.versions.current()).collect(),
            pinned: (engine.trees.borrow().values())
                .flat_map(|tree| Vec::from_iter(tree.versions.pins().files().cloned()))
                .collect(),
        };
        let (state, mut snapshot) = engine.manifest.copy_state(&engine.env, take).await;
        snapshot.state = state;
        // If the engine stopped in the meantime, the list of its SSTables was empty.
        engine.check_open()?;
        Ok(snapshot)
    }

    /// Returns the size of the SSTables and blob files in bytes.
    async fn link_tables(&self, into: &Path) -> Result<u64> {
        let mut bytes = 0;
        let env = &self.engine.env;
        let mut linked_blobs = BTreeSet::new();
        for version in &self.versions {
            for (_, live) in version.tables() {
                // The manifest may already lack the SSTables of a keyspace that is being dropped.
                if self.state.tables.get(live.id).is_none() {
                    continue;
                }
                let from = build_table_path(&self.engine.dir, live.id);
                let to = build_table_path(into, live.id);
                env.link(&from, &to).await.map_err(|e| Error::io("link", &to, &e))?;
                bytes += live.bytes();
                for (blobs, file) in live.blobs().iter() {
                    if linked_blobs.insert(blobs.uid) {
                        let to = build_blob_path(into, blobs.uid);
                        link_blob_file(env, file.path(), &to).await?;
                        bytes += blobs.total_bytes;
                    }
                }
                self.engine.check_open()?;
            }
        }
        for file in self.pinned.iter().filter(|file| !linked_blobs.contains(&file.uid)) {
            link_blob_file(env, file.path(), &build_blob_path(into, file.uid)).await?;
        }
        Ok(bytes)
    }

    /// Copies the pinned segments durably; returns their size in bytes.
    async fn copy_wal(&self, into: &Path) -> Result<u64> {
        let mut bytes = 0;
        for (n, segment) in self.segments.iter().enumerate() {
            self.copy_segment(segment, &build_segment_path(into, n as u64 + 1)).await?;
            bytes += segment.bytes;
        }
        Ok(bytes)
    }

    async fn copy_segment(&self, segment: &PinnedSegment<E::File>, to: &Path) -> Result<()> {
        let env = &self.engine.env;
        let copy =
            env.open(to, OpenMode::CreateNew).await.map_err(|e| Error::io("create", to, &e))?;
        let mut at = 0;
        while at < segment.bytes {
            let len = (segment.bytes - at).min(COPY_CHUNK_BYTES) as usize;
            let chunk = segment.file.read_at(at, len).await;
            let chunk = chunk.map_err(|e| Error::io("read", &segment.path, &e))?;
            if chunk.len() != len {
                let what = format!("WAL segment is truncated: read {} of {len} bytes", chunk.len());
                return Err(Error::corruption(&segment.path, at, what));
            }
            copy.write_at(at, chunk).await.0.map_err(|e| Error::io("write", to, &e))?;
            at += len as u64;
            env.coop().await;
            self.engine.check_open()?;
        }
        copy.sync().await.map_err(|e| Error::io("sync", to, &e))
    }
}

impl<E: Env> Drop for Snapshot<E> {
    fn drop(&mut self) {
        let engine = &self.engine;
        let unused = engine.wal.unpin();
        unused.into_iter().for_each(|path| engine.trash.discard(path));
    }
}

/// Creates `dir.partial`, or empties it after an interrupted call.
async fn start_dir<E: Env>(env: &E, dir: &Path) -> Result<PathBuf> {
    match env.list(dir).await {
        Err(e) if e.kind() == ErrorKind::NotFound => {}
        Err(e) => return Err(Error::io("list", dir, &e)),
        Ok(_) => return Err(Error::io("create", dir, &ErrorKind::AlreadyExists.into())),
    }
    let mut partial = dir.as_os_str().to_owned();
    partial.push(".partial");
    let partial = PathBuf::from(partial);
    create_dir(env, &partial).await?;
    for path in env.list(&partial).await.map_err(|e| Error::io("list", &partial, &e))? {
        let is_ours = parse_table_id(&path).is_some()
            || parse_blob_uid(&path).is_some()
            || parse_segment_id(&path).is_some()
            || manifest::parse_manifest_number(&path).is_some();
        if !is_ours {
            return Err(Error::corruption(
                &path,
                0,
                "unexpected file in the target directory: remove it",
            ));
        }
        env.remove(&path).await.map_err(|e| Error::io("remove", &path, &e))?;
    }
    Ok(partial)
}
