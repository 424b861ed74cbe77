//! Creates, alters and drops keyspaces; the public handle to one.

use super::keyspace_tree::KeyspaceSetup;
use super::{Engine, EngineInner, FloorChange, KeyspaceTree, MemtableSet, open};
use crate::compaction::PolicySource;
use crate::env::Env;
use crate::prefetch::ValuePart;
use crate::read::{CachedRead, PrefetchedGroup, Scan, ScanOptions, ScanRange};
use crate::signal::Commit;
use crate::stats::EngineStats;
use crate::sums::{GroupSums, Sums, add_slots};
use crate::version::edit::VersionEdit;
use crate::version::manifest_state::ManifestState;
use crate::version::quarantine::Quarantine;
use crate::version::{VersionSet, WalBounds};
use crate::{
    CompactionPolicy, Error, KeyspaceId, KeyspaceOptions, Millis, Options, Result, Seq, SyncMode,
    WriteBatch,
};
use std::rc::Rc;

impl<E: Env> Engine<E> {
    /// Handle to an existing keyspace.
    pub fn keyspace(&self, id: KeyspaceId) -> Result<Keyspace<E>> {
        Ok(Keyspace { tree: self.inner.tree(id)?, engine: self.clone() })
    }

    /// Every keyspace, including the default one, with its own options.
    pub async fn keyspaces(&self) -> Vec<(KeyspaceId, KeyspaceOptions)> {
        let list = |state: &ManifestState| {
            state.keyspaces.iter().map(|(id, state)| (*id, state.options.clone())).collect()
        };
        self.inner.manifest.with_state(list).await
    }

    /// Creates an empty keyspace, durably. The id of a dropped keyspace may be reused. After an
    /// interrupted call the keyspace may or may not exist.
    pub async fn create_keyspace(
        &self,
        id: KeyspaceId,
        options: KeyspaceOptions,
    ) -> Result<Keyspace<E>> {
        let inner = &self.inner;
        let _changing = inner.keyspace_changes.lock().await;
        if inner.trees.borrow().contains_key(&id) {
            // An interrupted drop also leaves the keyspace in the map.
            return Err(Error::Keyspace { id, what: "already exists: use another id" });
        }
        let resolved = resolve_options(&options, &inner.options)?;
        let edit = VersionEdit {
            defined: vec![(id, options)],
            // Replay must skip WAL entries of an earlier keyspace with this id.
            flushed: vec![(id, inner.wal.last_seq())],
            ..VersionEdit::default()
        };
        inner.commit_edit(edit, FloorChange::None).await?;
        // A closed engine starts no tasks.
        inner.check_open()?;
        let versions =
            VersionSet::new(id, inner.manifest.clone(), Vec::new(), Quarantine::default());
        let policy = resolved.compaction.clone();
        let memtables = MemtableSet::new(inner.pool.clone(), Sums::default());
        let policy_source = PolicySource::Options;
        let setup = KeyspaceSetup { options: resolved, policy, policy_source, memtables };
        let tree = KeyspaceTree::new(id, inner, setup, versions);
        open::start_keyspace(inner, tree);
        self.keyspace(id)
    }

    /// Replaces the options of a keyspace, durably and with immediate effect.
    pub async fn alter_keyspace(&self, id: KeyspaceId, options: KeyspaceOptions) -> Result<()> {
        let inner = &self.inner;
        let _changing = inner.keyspace_changes.lock().await;
        let tree = inner.tree(id)?;
        let resolved = resolve_options(&options, &inner.options)?;
        let edit = VersionEdit { defined: vec![(id, options)], ..VersionEdit::default() };
        inner.commit_edit(edit, FloorChange::None).await?;
        tree.set_options(resolved);
        Ok(())
    }

    /// Deletes a keyspace with all of its data, durably. The default keyspace cannot be dropped.
    /// Open scans stay readable. After an error or an interrupted call the keyspace refuses writes;
    /// the next opening shows whether it still exists.
    pub async fn drop_keyspace(&self, id: KeyspaceId) -> Result<()> {
        let inner = &self.inner;
        let _changing = inner.keyspace_changes.lock().await;
        if id == KeyspaceId::DEFAULT {
            return Err(Error::Keyspace {
                id,
                what: "is the default keyspace and cannot be dropped: delete its keys",
            });
        }
        let tree = inner.tree(id)?;
        tree.stop();
        tree.wait_stopped().await;
        inner.wal.throttle().remove(id);
        inner.wal.pacer().remove(id);
        inner.recount_backlog();
        let edit = VersionEdit { dropped: vec![id], ..VersionEdit::default() };
        inner.commit_edit(edit, FloorChange::Dropped(id)).await?;
        tree.versions.drop_tables(&inner.env).await;
        inner.trees.borrow_mut().remove(&id);
        // The engine's counters never decrease.
        let counters = EngineStats { scrub_remaining_bytes: 0, ..tree.counters() };
        inner.stats.update(|stats| stats.add(&counters));
        *tree.memtables.borrow_mut() = MemtableSet::new(inner.pool.clone(), Sums::default());
        tree.report_active_bytes();
        Ok(())
    }
}

fn resolve_options(options: &KeyspaceOptions, engine: &Options) -> Result<Options> {
    options.validate(engine).map_err(Error::BadOptions)?;
    Ok(options.resolve(engine))
}

impl<E: Env> EngineInner<E> {
    /// Makes a change of the keyspaces durable; retries until it succeeds or the engine closes.
    async fn commit_edit(&self, edit: VersionEdit, change: FloorChange) -> Result<()> {
        let retry = async |_| {
            self.check_open()?;
            self.stats.update(|stats| stats.background_errors += 1);
            self.env.sleep(self.options.full_probe_interval).await;
            Ok(())
        };
        let floor = self.compute_wal_floor(change)?;
        let wal = WalBounds { last_seq: self.wal.last_seq(), floor: Some(floor) };
        self.manifest.commit_edit(edit, wal, retry, |_| ()).await?;
        self.release_wal(floor);
        Ok(())
    }
}

/// Handle to one keyspace. The engine stays open while it exists. After the keyspace was dropped,
/// every call fails.
pub struct Keyspace<E: Env> {
    pub(super) engine: Engine<E>,
    pub(super) tree: Rc<KeyspaceTree<E>>,
}

impl<E: Env> Clone for Keyspace<E> {
    fn clone(&self) -> Self {
        Keyspace { engine: self.engine.clone(), tree: self.tree.clone() }
    }
}

impl<E: Env> Keyspace<E> {
    /// The id that was passed to [`Engine::create_keyspace`], or [`KeyspaceId::DEFAULT`].
    pub fn id(&self) -> KeyspaceId {
        self.tree.keyspace
    }

    /// Writes a batch, which may also hold entries of other keyspaces; see [`Engine::write`].
    pub fn write(&self, batch: &WriteBatch, sync_mode: SyncMode) -> Result<Commit> {
        self.tree.check_readable()?;
        self.engine.write(batch, sync_mode)
    }

    /// Sets `key` to `value`, with the durability of the keyspace.
    pub fn put(&self, key: &[u8], value: &[u8]) -> Result<Commit> {
        self.write_entry(|batch| batch.put(key, value))
    }

    /// Sets `key` to `value` until `expires_at`, with the durability of the keyspace.
    pub fn put_until(&self, key: &[u8], value: &[u8], expires_at: Millis) -> Result<Commit> {
        self.write_entry(|batch| batch.put_until(key, value, expires_at))
    }

    /// Deletes `key`, with the durability of the keyspace.
    pub fn delete(&self, key: &[u8]) -> Result<Commit> {
        self.write_entry(|batch| batch.delete(key))
    }

    fn write_entry(&self, add: impl FnOnce(&mut WriteBatch)) -> Result<Commit> {
        let mut batch = WriteBatch::new();
        add(batch.in_keyspace(self.tree.keyspace));
        self.write(&batch, self.tree.options().durability)
    }

    /// See [`Engine::get_cached`].
    pub fn get_cached<R, F>(&self, key: &[u8], f: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.tree.get_cached(key, self.engine.visible_seq(), f)
    }

    /// Whether the key has no value, and none that has expired after `since`. False if that takes I/O,
    /// or if such a value may have been [purged](Engine::set_purge_delay).
    pub fn is_absent_since(&self, key: &[u8], since: Millis) -> bool {
        self.tree.is_absent_since(key, since)
    }

    /// Like [`Self::get_cached`], but includes uncommitted writes: the base of a read-modify-write.
    pub fn get_latest_cached<R, F>(&self, key: &[u8], f: F) -> Result<CachedRead<R, F>>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.tree.get_cached(key, Seq(u64::MAX), f)
    }

    /// See [`Engine::prefetch_ends`].
    pub fn prefetch_ends(&self, keys: &[&[u8]]) -> PrefetchedGroup {
        self.tree.prefetch_keys(keys, ValuePart::Ends)
    }

    /// See [`Engine::prefetch_next`].
    pub fn prefetch_next(&self, group: &PrefetchedGroup, n: usize) {
        self.tree.prefetch_next_row(group, n);
    }

    /// Leaves the point reads of `repeat` out of the statistics, because they have counted before.
    pub fn repeat_reads<R>(&self, repeat: impl FnOnce() -> R) -> R {
        self.tree.repeat_reads(repeat)
    }

    /// Estimates the sum of `measure(key, value)` over the newest, visible entries in SSTables, from
    /// a sample of 256 blocks. A blob counts with its whole key and value.
    pub async fn estimate_live_bytes(&self, measure: fn(&[u8], &[u8]) -> usize) -> Result<u64> {
        self.tree.estimate_live_bytes(measure).await
    }

    /// See [`Engine::get`].
    pub async fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.tree.get(key, self.engine.visible_seq()).await
    }

    /// Like [`Self::get`], but fails with [`Error::Busy`](crate::Error::Busy) if the value is a blob
    /// above 1 MiB, and the engine has more than `max_queued_bytes` of those to read.
    pub async fn get_or_refuse(
        &self,
        key: &[u8],
        max_queued_bytes: usize,
    ) -> Result<Option<Vec<u8>>> {
        self.tree.get_or_refuse(key, self.engine.visible_seq(), max_queued_bytes).await
    }

    /// Passes the newest committed value to `f` without copying it.
    pub async fn get_with<R, F>(&self, key: &[u8], f: F) -> Result<R>
    where
        F: FnOnce(Option<&[u8]>) -> R,
    {
        self.tree.get_with(key, self.engine.visible_seq(), f).await
    }

    /// See [`Engine::get_latest`].
    pub async fn get_latest(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.tree.get(key, Seq(u64::MAX)).await
    }

    /// Like [`Self::get_latest`], but does not copy a recent [revision](WriteBatch::mark_revisions).
    pub async fn get_latest_shared(&self, key: &[u8]) -> Result<Option<crate::ReadValue>> {
        self.tree.get_latest_shared(key).await
    }

    /// See [`Engine::multi_get`].
    pub async fn multi_get(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>> {
        self.tree.multi_get(keys, self.engine.visible_seq()).await
    }

    /// Like [`Keyspace::multi_get`], but passes on each value as soon as it is read, with the
    /// position of its key, so that they need not all be in memory at once.
    pub async fn multi_get_each(
        &self,
        keys: &[Vec<u8>],
        deliver: impl FnMut(usize, Option<Vec<u8>>),
    ) -> Result<()> {
        self.tree.multi_get_each(keys, self.engine.visible_seq(), deliver).await
    }

    /// See [`Engine::scan`].
    pub async fn scan(&self, options: impl Into<ScanOptions>) -> Result<Scan<E>> {
        self.tree.scan(options.into(), self.engine.visible_seq()).await
    }

    /// The sums of a group by slot, including uncommitted additions; `None` if all of them are
    /// zero. They change only through [`WriteBatch::add`], also if entries expire or a FIFO policy
    /// drops them.
    pub fn sums(&self, group: u16) -> Option<Box<GroupSums>> {
        let memtables = self.tree.memtables.borrow();
        let mut summands = memtables.list_summands(group);
        let mut sums = Box::new(*summands.next()?);
        summands.for_each(|deltas| add_slots(&mut sums, deltas));
        sums.iter().any(|sum| *sum != 0).then_some(sums)
    }

    /// One slot of [`Keyspace::sums`].
    pub fn sum(&self, group: u16, slot: u8) -> u64 {
        let memtables = self.tree.memtables.borrow();
        memtables
            .list_summands(group)
            .map(|sums| sums[usize::from(slot)])
            .fold(0, u64::wrapping_add)
    }

    /// The sum of all slots of a group, wrapping.
    pub fn total(&self, group: u16) -> u64 {
        let memtables = self.tree.memtables.borrow();
        let sums = memtables.list_summands(group).flatten();
        sums.fold(0, |total, sum| total.wrapping_add(*sum))
    }

    /// The first `max` key ranges in quarantine, ascending and disjoint: reads of their keys fail,
    /// unless the key was written again since the damage was found. To restore a range from another
    /// replica, write its keys, which does not read the old values, and then call
    /// [`Keyspace::accept_loss`]. A scan with [`ScanOptions::include_quarantined`] shows what is
    /// left of the range.
    pub fn quarantined_ranges(&self, max: usize) -> Vec<ScanRange> {
        self.tree.versions.with(|version| version.quarantine.list_key_ranges(max))
    }

    /// A number that grows with every write, committed or not, every ingestion and every change of
    /// the quarantine. Starts again when the engine opens.
    pub fn count_changes(&self) -> u64 {
        self.tree.memtables.borrow().count_changes() + self.quarantine_generation()
    }

    /// A number that grows with every change of the quarantine. Starts again when the engine opens.
    pub fn quarantine_generation(&self) -> u64 {
        self.tree.versions.quarantine_generation()
    }

    /// Releases the keys of `range` from quarantine, durably: lost values stay lost, and reads
    /// return what is left, which may be an older version. Damage that is found later puts keys of
    /// the range into quarantine again.
    pub async fn accept_loss(&self, range: ScanRange) -> Result<()> {
        self.tree.accept_loss(range, None).await.map(drop)
    }

    /// Like [`Keyspace::accept_loss`], but only for the damage of this
    /// [generation](Keyspace::quarantine_generation). Returns false, and releases nothing, if the
    /// quarantine has changed since.
    pub async fn accept_known_loss(&self, range: ScanRange, generation: u64) -> Result<bool> {
        self.tree.accept_loss(range, Some(generation)).await
    }

    /// The compaction policy in force.
    pub fn policy(&self) -> CompactionPolicy {
        (*self.tree.compactor.policy()).clone()
    }

    /// See [`Engine::set_policy`].
    pub async fn set_policy(&self, policy: CompactionPolicy) -> Result<()> {
        self.tree.set_policy(policy).await
    }

    /// Lets an empty keyspace without a stored policy follow this one, which must not be FIFO, until
    /// the engine closes. Earlier releases can open it until [`Keyspace::store_proposed_policy`].
    pub fn propose_policy(&self, policy: CompactionPolicy) {
        self.tree.propose_policy(policy);
    }

    /// Does nothing unless the keyspace follows a proposed policy.
    pub async fn store_proposed_policy(&self) -> Result<()> {
        self.tree.store_proposed_policy().await
    }

    /// Flushes the memtables of this keyspace and waits for it.
    pub async fn flush(&self) -> Result<()> {
        self.tree.flush().await
    }

    /// Compacts until this keyspace satisfies its policy.
    pub async fn compact(&self) -> Result<()> {
        self.tree.compact().await
    }

    /// Rewrites all SSTables and blob files with the current options, and frees the space of expired
    /// values. Unless the policy is FIFO it leaves one run, without deleted and replaced values.
    /// Needs free space for a few SSTables and 1/8 of the blobs. Writes may go on meanwhile.
    pub async fn reclaim_space(&self) -> Result<()> {
        self.tree.reclaim_space().await
    }

    /// Bytes that the compactions in progress have yet to read.
    pub fn compaction_bytes_left(&self) -> u64 {
        self.tree.compactor.progress.get().bytes_left
    }

    /// Statistics of the keyspace. Engine-wide fields are zero: WAL, caches and number of write
    /// batches.
    pub fn stats(&self) -> EngineStats {
        self.tree.stats()
    }
}
