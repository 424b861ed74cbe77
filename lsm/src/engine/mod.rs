//! The engine: keyspaces, each an LSM tree of its own, over one WAL and one manifest.
//!
//! A write is appended to the WAL, which assigns its sequence numbers, and inserted into the
//! memtables of its keyspaces at once; `latest` readers see it from then on, all others once the
//! WAL has committed it. A full memtable becomes immutable and is flushed to an SSTable of level 0,
//! which compaction moves down. A read searches the row cache, the memtables and the SSTables,
//! newest first.
//!
//! Three background tasks serve each keyspace: flush, compaction and scrub. Two more serve the
//! engine: one flushes the keyspace with the oldest WAL segment when the WAL exceeds its budget,
//! one deletes obsolete files.
//!
//! Limits: the active memtables of all keyspaces share one budget; beyond it the largest becomes
//! immutable. Writes are delayed, then stalled, while flush and compaction fall behind
//! ([`pacing`](crate::pacing)). They are refused as busy once a keyspace has its maximum of
//! immutable memtables and an active one of twice its regular size. On a full disk only deletes are
//! accepted; WAL segments in reserve give them, flushes and compactions space.
//!
//! Invariants: readers see a prefix of the history, over all keyspaces. A WAL segment is released
//! only when a durable manifest lists the SSTables that replace it.

mod alerts;
mod anchors;
mod checkpoint;
mod clock;
mod heads;
mod health;
mod ingestion;
mod inner;
mod keyspace_tree;
mod keyspaces;
mod memtables;
mod open;
mod revisions;
mod summaries;
mod summed_put;

pub(crate) use alerts::Alerts;
pub(crate) use anchors::resolve_anchors;
pub use checkpoint::Checkpoint;
pub(crate) use heads::read_head;
pub(crate) use health::Health;
pub use ingestion::Ingestion;
pub(crate) use inner::{EngineInner, FloorChange};
pub(crate) use keyspace_tree::KeyspaceTree;
pub use keyspaces::Keyspace;
pub(crate) use memtables::{ImmutableMemtable, MemtableSet, ReplayLimits};
pub use open::remove_spare_segment;
pub(crate) use open::{SEQ_GAP, create_dir};
pub(crate) use revisions::try_share_blob;

use crate::env::Env;
use crate::memtable::RevisedEntry;
use crate::prefetch::ValuePart;
use crate::read::{CachedRead, PrefetchedGroup, Scan, ScanOptions, ScanRange};
use crate::signal::{Commit, Completion};
use crate::stats::EngineStats;
use crate::write::RecordChange;
use crate::{
    CompactionPolicy, EntryRef, Error, KeyspaceId, Options, Result, Seq, SharedBytes, SyncMode,
    WriteBatch, key_hash,
};
use std::path::Path;
use std::rc::Rc;

/// Handle to an engine. Methods that take no keyspace use the default one.
///
/// Clones share the engine. Dropping the last one without [`Engine::close`] stops the tasks as a
/// crash would.
pub struct Engine<E: Env> {
    inner: Rc<EngineInner<E>>,
    pub(crate) default_tree: Rc<KeyspaceTree<E>>,
    /// Not part of `inner`, which the tasks keep alive.
    _guard: Rc<StopOnDrop<E>>,
}

impl<E: Env> Clone for Engine<E> {
    fn clone(&self) -> Self {
        Engine {
            inner: self.inner.clone(),
            default_tree: self.default_tree.clone(),
            _guard: self._guard.clone(),
        }
    }
}

struct StopOnDrop<E: Env>(Rc<EngineInner<E>>);

impl<E: Env> Drop for StopOnDrop<E> {
    fn drop(&mut self) {
        self.0.wal.abandon();
        self.0.stop();
        self.0.trash.close();
    }
}

impl<E: Env> Engine<E> {
    /// Opens the engine in `dir`, or creates it; recovers it after a crash.
    ///
    /// Converts an engine of release 57a38a05 first, one way. The conversion needs space for a second
    /// copy of the data, and refuses an engine inside the data directory of a node.
    pub async fn open(env: E, dir: &Path, options: Options) -> Result<Self> {
        let inner = open::open_engine(env, dir, options).await?;
        let default_tree = inner.tree(KeyspaceId::DEFAULT)?;
        Ok(Engine { _guard: Rc::new(StopOnDrop(inner.clone())), inner, default_tree })
    }

    /// Applies a batch atomically. `latest` reads see it at once, all others when it is committed.
    /// The returned future completes with the commit, which `sync_mode` defines; dropping it does
    /// not undo the write.
    pub fn write(&self, batch: &WriteBatch, sync_mode: SyncMode) -> Result<Commit> {
        match batch.keyspaces() {
            [] | [KeyspaceId::DEFAULT] => {
                self.write_to(std::slice::from_ref(&self.default_tree), batch, sync_mode)
            }
            [id] => self.write_to(&[self.inner.tree(*id)?], batch, sync_mode),
            [first, second] => {
                let trees = [self.inner.tree(*first)?, self.inner.tree(*second)?];
                self.write_to(&trees, batch, sync_mode)
            }
            ids => {
                let trees: Result<Vec<_>> = ids.iter().map(|id| self.inner.tree(*id)).collect();
                self.write_to(&trees?, batch, sync_mode)
            }
        }
    }

    /// `trees` are the keyspaces of the batch.
    fn write_to(
        &self,
        trees: &[Rc<KeyspaceTree<E>>],
        batch: &WriteBatch,
        sync_mode: SyncMode,
    ) -> Result<Commit> {
        let inner = &*self.inner;
        let expiring = inner.with_default_expiry(batch, trees);
        let batch = expiring.as_ref().unwrap_or(batch);
        batch.check_limits(&inner.options)?;
        let patched = batch.revisions().map(|_| revisions::encode_patches(trees, batch));
        let logged = patched.as_ref().map_or(batch, |patched| &patched.logged);
        self.admit_batch(trees, logged)?;
        if batch.is_empty() {
            let completion = Rc::new(Completion::default());
            completion.complete(Ok(()));
            return Ok(Commit::new(self.visible_seq(), completion));
        }
        let (first, commit) = inner.wal.append(logged, sync_mode);
        if let Some(patched) = patched {
            patched.pin_anchors(first);
        }
        insert_batch(trees, first, batch);
        inner.stats.update(|stats| stats.writes += 1);
        count_written_entries(trees, batch);
        trees.iter().for_each(|tree| tree.on_memtable_change());
        Ok(commit)
    }

    /// Fails unless the WAL and all keyspaces of the batch accept it now.
    fn admit_batch(&self, trees: &[Rc<KeyspaceTree<E>>], batch: &WriteBatch) -> Result<()> {
        let frees_space = batch.can_free_space();
        let wal = self.inner.wal.admit_batch(batch.bytes(), frees_space);
        let admitted =
            wal.and_then(|()| trees.iter().try_for_each(|tree| tree.admit_write(frees_space)));
        match &admitted {
            Err(Error::Busy { .. }) => self.inner.stats.update(|stats| stats.writes_busy += 1),
            Err(Error::DiskFull) => self.inner.stats.update(|stats| stats.writes_disk_full += 1),
            _ => {}
        }
        admitted
    }

    /// Point read of the newest committed value without I/O: row cache, memtables and cached
    /// blocks.
    pub fn get_cached<R, F>(&self, key: &[u8], f: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.default_tree.get_cached(key, self.visible_seq(), f)
    }

    /// Prefetches into the processor cache what reads or writes of these keys need, so that the
    /// memory latencies of a group overlap. Affects only speed.
    ///
    /// Keys after the sixteenth are ignored; an empty key skips its position. Pass the result to
    /// [`Engine::prefetch_next`] while the group is executed.
    pub fn prefetch(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.default_tree.prefetch_keys(keys, ValuePart::Whole)
    }

    /// Like [`Engine::prefetch`], for a caller that reads only the first and last bytes of each value.
    pub fn prefetch_ends(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.default_tree.prefetch_keys(keys, ValuePart::Ends)
    }

    /// Continues the prefetch of a group. Call it before the `n`th key is read or written.
    pub fn prefetch_next(&self, group: &PrefetchedGroup, n: usize) {
        self.default_tree.prefetch_next_row(group, n);
    }

    /// The newest committed value.
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.default_tree.get(key, self.visible_seq()).await
    }

    /// The newest value, committed or not.
    pub async fn get_latest(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.default_tree.get(key, Seq(u64::MAX)).await
    }

    /// Reads several keys from one snapshot, with overlapping I/O; returns the values in the order
    /// of `keys`.
    pub async fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.default_tree.multi_get(keys, self.visible_seq()).await
    }

    /// Ascending scan of what is committed now. Until dropped it holds the memtables and SSTables
    /// of its snapshot.
    pub async fn scan(&self, options: impl Into<ScanOptions>) -> Result<Scan<E>> {
        self.default_tree.scan(options.into(), self.visible_seq()).await
    }

    /// Flushes the memtables of all keyspaces and waits for it.
    pub async fn flush(&self) -> Result<()> {
        self.default_tree.check_readable()?;
        // All memtables become immutable at the same time; then the flushes run concurrently.
        let flushes = self.inner.all_trees().into_iter().map(|tree| async move {
            let flushed = tree.flush().await;
            tree.ignore_if_dropped(flushed)
        });
        futures_util::future::try_join_all(flushes).await.map(drop)
    }

    /// Compacts until every keyspace satisfies its policy.
    pub async fn compact(&self) -> Result<()> {
        for tree in self.inner.all_trees() {
            let compacted = tree.compact().await;
            tree.ignore_if_dropped(compacted)?;
        }
        self.default_tree.check_readable()
    }

    /// Changes the compaction policy. The change is durable and overrides [`Options::compaction`]
    /// after a restart. Existing SSTables are rewritten gradually, by regular compactions.
    pub async fn set_policy(&self, policy: CompactionPolicy) -> Result<()> {
        self.default_tree.set_policy(policy).await
    }

    /// Refuses further work, commits and syncs pending writes, and stops every task. Memtables are
    /// not flushed; the next opening replays them from the WAL. After this the engine changes no
    /// file.
    pub async fn close(&self) -> Result<()> {
        self.inner.check_open()?;
        let closed = self.inner.wal.close().await;
        for tree in self.inner.stop() {
            tree.wait_stopped().await;
        }
        self.inner.manifest.close().await;
        self.inner.wal.close_files();
        self.inner.trash.finish().await;
        closed
    }

    /// Damage found and quarantined since the last call, and failures of the WAL that need the
    /// operator, one line each, for the caller to log.
    pub fn take_incidents(&self) -> Vec<String> {
        let mut lines = Vec::new();
        self.inner.alerts.incidents.confirm(|| {
            let trees = self.inner.all_trees();
            lines.extend(trees.iter().flat_map(|tree| tree.scrubber.take_incidents()));
            !lines.is_empty()
        });
        lines.extend(self.inner.wal.take_incident());
        lines
    }

    /// Whether any keyspace has [ranges in quarantine](Keyspace::quarantined_ranges).
    pub fn has_quarantine(&self) -> bool {
        self.inner.alerts.quarantine.confirm(|| {
            let mut versions = self.inner.all_trees().into_iter().map(|it| it.versions.current());
            versions.any(|version| !version.quarantine.list_key_ranges(1).is_empty())
        })
    }

    /// Releases every key range of all keyspaces from quarantine, see [`Keyspace::accept_loss`].
    pub async fn accept_loss(&self) -> Result<()> {
        self.default_tree.check_readable()?;
        for tree in self.inner.all_trees() {
            let accepted = tree.accept_loss(ScanRange::default(), None).await.map(drop);
            tree.ignore_if_dropped(accepted)?;
        }
        Ok(())
    }

    /// Sets the read rate of the scrub until the engine closes; zero stops it. See
    /// [`Options::scrub_bytes_per_second`].
    pub fn set_scrub_rate(&self, bytes_per_second: u64) {
        self.inner.set_scrub_rate(bytes_per_second);
    }

    /// Restarts the scrub from the first SSTable. Returns the number of passes, one per keyspace,
    /// by which [`EngineStats::scrub_passes`] will have grown when all are complete; zero if the
    /// scrub is off.
    pub fn scrub_now(&self) -> u64 {
        self.inner.scrub_now()
    }

    /// Scrubs the SSTable in which `error` reports corruption, and waits until its damaged blocks
    /// are in quarantine: an operation that skips such blocks is then worth repeating. Fails with
    /// `error` if that is no corruption, or if the quarantine cannot be stored.
    pub async fn quarantine_damage(&self, error: Error) -> Result<()> {
        self.inner.quarantine_damage(error).await
    }

    /// Statistics, summed over all keyspaces; see [`Keyspace::stats`].
    pub fn stats(&self) -> EngineStats {
        self.inner.stats()
    }

    /// Statistics of each keyspace; see [`Keyspace::stats`].
    pub fn keyspace_stats(&self) -> Vec<(KeyspaceId, EngineStats)> {
        self.inner.all_trees().iter().map(|tree| (tree.keyspace, tree.stats())).collect()
    }

    /// Fails while writes are refused for another reason than backpressure: the disk is full, the
    /// WAL has failed, or the engine is closed.
    pub fn check_writable(&self) -> Result<()> {
        let has_full_tree = || self.inner.all_trees().iter().any(|tree| tree.is_disk_full());
        match self.inner.wal.admit_batch(0, false) {
            Err(failure @ Error::WalFailed(_)) => Err(failure),
            _ if self.inner.alerts.disk_full.confirm(has_full_tree) => Err(Error::DiskFull),
            Err(Error::Busy { .. }) => Ok(()),
            admitted => admitted,
        }
    }

    /// A number for the oldest write or sync of the WAL that the disk has not completed. It stays the
    /// same while the disk hangs.
    pub fn find_running_wal_io(&self) -> Option<u64> {
        self.inner.wal.find_running_io()
    }

    /// The wall clock by which entries expire, in microseconds since the Unix epoch. Ignores a jump
    /// that is corrected within a minute.
    pub fn wall_micros(&self) -> u64 {
        self.inner.now_micros()
    }

    /// [`Engine::wall_micros`] at a monotonic time that the caller has just read, without reading a
    /// clock. Misses adjustments of the wall clock since the last call of that function.
    pub fn wall_micros_at(&self, now: crate::env::Nanos) -> u64 {
        self.inner.clock.extrapolate(now)
    }

    /// Sets [`Engine::wall_micros`] as of `now`. From then on it follows the monotonic clock alone.
    pub fn set_wall_micros(&self, now: crate::env::Nanos, wall_micros: u64) {
        self.inner.clock.set(now, wall_micros);
    }

    /// Keeps each entry on disk for so long after its expiry, for [`Keyspace::is_absent_since`].
    pub fn set_purge_delay(&self, delay: crate::Millis) {
        self.inner.purge_delay.set(delay);
    }

    /// Keeps expired entries on disk while the clock may be wrong; reads still skip them. Replaces
    /// the duration of an earlier call.
    pub fn keep_expired_for(&self, duration: std::time::Duration) {
        let now = self.inner.env.now();
        if self.inner.keep_expired_until.replace(now.after(duration)) > now {
            self.inner.all_trees().iter().for_each(|tree| tree.compactor.wake_task());
        }
    }

    /// The newest assigned sequence number.
    pub fn last_seq(&self) -> Seq {
        self.inner.wal.last_seq()
    }

    /// The newest committed sequence number.
    pub fn visible_seq(&self) -> Seq {
        self.inner.wal.visible_seq()
    }
}

/// Counts the entries of a batch, each in its keyspace.
fn count_written_entries<E: Env>(trees: &[Rc<KeyspaceTree<E>>], batch: &WriteBatch) {
    let count = |tree: &KeyspaceTree<E>, entries: usize, bytes: usize| {
        tree.stats.update(|stats| {
            stats.entries_written += entries as u64;
            stats.user_bytes += bytes as u64;
        });
    };
    if let [tree] = trees {
        return count(tree, batch.entries(), batch.user_bytes());
    }
    for record in batch.records() {
        if let RecordChange::Entry { key, value, .. } = record.change
            && let Some(tree) = trees.iter().find(|tree| tree.keyspace == record.keyspace)
        {
            count(tree, 1, key.len() + value.len());
        }
    }
}

/// Applies the records of a batch, the first of which has the sequence number `first`, to their
/// memtables and evicts the cached rows of their keys.
fn insert_batch<E: Env>(trees: &[Rc<KeyspaceTree<E>>], first: Seq, batch: &WriteBatch) {
    let mut at = 0;
    let mut memtables = trees[0].memtables.borrow_mut();
    for (n, record) in batch.records().enumerate() {
        if trees[at].keyspace != record.keyspace {
            at = trees.iter().position(|tree| tree.keyspace == record.keyspace).unwrap_or(at);
            drop(memtables);
            memtables = trees[at].memtables.borrow_mut();
        }
        let tree = &trees[at];
        let seq = Seq(first.0 + n as u64);
        let wall_micros = || tree.engine.now_micros();
        match record.change {
            RecordChange::Entry { kind, key, value } => {
                let hash = key_hash(key);
                let entry = EntryRef { key, seq, kind, value };
                if let Some(revision) = revisions::find_revision(tree, batch, value) {
                    let share =
                        |value: &SharedBytes| RevisedEntry { key, seq, kind, value: value.clone() };
                    memtables.insert_revision(
                        (batch.find_shared(n).map_or_else(|| entry.into(), share), revision),
                        tree.wal.visible_seq(),
                        wall_micros,
                    );
                } else {
                    memtables.insert(&entry, hash, tree.wal.visible_seq(), wall_micros);
                }
                tree.cache.remove_row(tree.row_namespace.get(), key, hash);
            }
            RecordChange::Patch { .. } => unreachable!("only the WAL has patches"),
            RecordChange::Addition(addition) => memtables.add(seq, addition, wall_micros),
        }
    }
}
