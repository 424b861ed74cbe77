//! The manifest as all keyspaces of an engine share it.

use super::edit::{ManifestCounters, VersionEdit};
use super::manifest::Manifest;
use super::manifest_state::ManifestState;
use crate::env::Env;
use crate::stats::Counters;
use crate::{Error, KeyspaceId, Result, Seq, TableId};
use futures_util::lock::Mutex;
use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;

/// The manifest file and the state it describes.
struct DurableManifest<E: Env> {
    manifest: Manifest<E>,
    state: ManifestState,
    is_closed: bool,
}

/// What a version edit records of the WAL.
#[derive(Debug, Clone, Copy)]
pub struct WalBounds {
    /// Newest assigned sequence number, committed or not.
    pub last_seq: Seq,
    /// First generation that a restart needs; `None` if it is unchanged.
    pub floor: Option<u64>,
}

pub struct ManifestStore<E: Env> {
    /// Locked during a commit, so commits run one after the other.
    durable: Mutex<DurableManifest<E>>,
    next_table: Cell<u64>,
    stats: Rc<Counters>,
}

impl<E: Env> ManifestStore<E> {
    /// Writes `state` to a new manifest, numbered `highest + 1`.
    pub async fn open(
        env: &E,
        dir: &Path,
        highest: u64,
        state: ManifestState,
        stats: Rc<Counters>,
    ) -> Result<Rc<Self>> {
        let manifest = Manifest::create(env.clone(), dir, highest + 1, &state).await?;
        let next_table = Cell::new(state.counters.next_table);
        let durable = Mutex::new(DurableManifest { manifest, state, is_closed: false });
        Ok(Rc::new(ManifestStore { durable, next_table, stats }))
    }

    /// Ids are never reused.
    pub fn new_table_id(&self) -> TableId {
        let id = self.next_table.get();
        self.next_table.set(id + 1);
        TableId(id)
    }

    /// Makes an edit durable, then runs `install` before the next commit can start.
    ///
    /// After a failed write the edit may or may not be on disk. `retry` then waits; as long as it
    /// succeeds, the edit is written to a new manifest. Returns an error only if `retry` gives up,
    /// or if nothing was written: the store is closed, or the edit contradicts the state.
    pub async fn commit_edit<R>(
        &self,
        edit: VersionEdit,
        wal: WalBounds,
        retry: impl AsyncFnMut(Error) -> Result<()>,
        install: impl FnOnce(&ManifestState) -> R,
    ) -> Result<R> {
        self.commit_locked(&mut *self.durable.lock().await, edit, wal, retry, install).await
    }

    /// Like [`Self::commit_edit`], if `is_wanted` holds once the earlier commits are installed.
    pub async fn commit_edit_if(
        &self,
        is_wanted: impl FnOnce() -> bool,
        edit: VersionEdit,
        wal: WalBounds,
        retry: impl AsyncFnMut(Error) -> Result<()>,
        install: impl FnOnce(&ManifestState),
    ) -> Result<bool> {
        let mut durable = self.durable.lock().await;
        if !is_wanted() {
            return Ok(false);
        }
        self.commit_locked(&mut durable, edit, wal, retry, install).await.map(|()| true)
    }

    async fn commit_locked<R>(
        &self,
        durable: &mut DurableManifest<E>,
        mut edit: VersionEdit,
        wal: WalBounds,
        mut retry: impl AsyncFnMut(Error) -> Result<()>,
        install: impl FnOnce(&ManifestState) -> R,
    ) -> Result<R> {
        if durable.is_closed {
            return Err(Error::Closed);
        }
        let current = durable.state.counters;
        edit.counters = ManifestCounters {
            next_table: self.next_table.get(),
            last_seq: wal.last_seq.max(current.last_seq),
            // Flushes of several keyspaces may commit in another order than they computed their
            // floors.
            wal_floor: wal.floor.unwrap_or(0).max(current.wal_floor),
        };
        if let Err(what) = durable.state.check_edit(&edit) {
            return Err(Error::corruption(Path::new("MANIFEST"), 0, what));
        }
        let written_before = durable.manifest.written_bytes();
        while let Err(error) = self.append_edit(durable, &edit).await {
            retry(error).await?;
        }
        let written = durable.manifest.written_bytes() - written_before;
        self.stats.update(|stats| {
            stats.manifest_edits += 1;
            stats.manifest_bytes += written;
        });
        let DurableManifest { manifest, state, .. } = &mut *durable;
        for (keyspace, deltas) in std::mem::take(&mut edit.sums) {
            state.add_sums(manifest.env(), keyspace, &deltas).await;
        }
        state.apply_checked(&edit);
        Ok(install(&durable.state))
    }

    /// Frees the memory of a dropped keyspace's tables without blocking other tasks for long.
    pub async fn forget_tables(&self, env: &E, dropped: KeyspaceId) {
        while self.durable.lock().await.state.forget_tables(dropped) {
            env.coop().await;
        }
    }

    /// Runs `f` on the durable state while no commit runs.
    pub async fn with_state<R>(&self, f: impl FnOnce(&ManifestState) -> R) -> R {
        f(&self.durable.lock().await.state)
    }

    /// Copies the durable state. No commit runs between `take` and the end of the copy.
    pub async fn copy_state<R>(
        &self,
        env: &E,
        take: impl FnOnce(&ManifestState) -> R,
    ) -> (ManifestState, R) {
        let durable = self.durable.lock().await;
        let taken = take(&durable.state);
        (durable.state.copy(env).await, taken)
    }

    /// Waits for the running commit and refuses later ones.
    pub async fn close(&self) {
        self.durable.lock().await.is_closed = true;
    }

    /// Appends the edit. If an append failed before, or the manifest is too long, a new one
    /// replaces it first; that starts with the state before the edit.
    async fn append_edit(
        &self,
        durable: &mut DurableManifest<E>,
        edit: &VersionEdit,
    ) -> Result<()> {
        if durable.manifest.is_rewrite_due() {
            self.stats.update(|stats| stats.manifest_rewrites += 1);
            durable.manifest.rewrite(&durable.state).await?;
        }
        durable.manifest.append(edit).await
    }
}
