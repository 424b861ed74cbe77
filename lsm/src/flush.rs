//! Flush: writes an immutable memtable to an SSTable of level 0.
//!
//! A flush waits until the last entry of its memtable is committed, so that SSTables never hold
//! what readers may not see. The SSTable enters the manifest only when the WAL is synced up to that
//! entry: otherwise a power failure could preserve newer writes of one keyspace and lose older ones
//! of another. Only the newest version of each key is written; readers of older versions hold the
//! memtable itself.
//!
//! The version edit also records what the memtable adds to the sums ([`crate::sums`]). If only sums
//! changed, there is no SSTable.

use crate::blob::BlobWriter;
use crate::compaction::TombstoneShare;
use crate::engine::{FloorChange, Health, ImmutableMemtable, KeyspaceTree, try_share_blob};
use crate::env::Env;
use crate::output::{Output, WrittenTable};
use crate::pacing::{MIN_PACED_BYTES, Work};
use crate::signal::Signal;
use crate::version::set::{Change, FlushedMemtable};
use crate::version::{PlacedTable, RunId};
use crate::{EntryKind, EntryRef, Error, Memtable, Millis, Pos, Result, Seq, TableId};
use coronet_probe::{Bug, Mark, mark, seeded};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Bytes processed between two yields.
const YIELD_BYTES: usize = 32 << 10;

/// The age of the active memtable is checked at least once a minute, because the wall clock may be
/// set forward.
const MAX_AGE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// A memtable is flushed for its tombstones at most twice a minute.
const TOMBSTONE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A flush that waits for room in level 0 starts at most 5 ms late.
const LEVEL0_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// State of a keyspace's flush task, as the rest of the engine sees it.
#[derive(Debug, Default)]
pub(crate) struct Flusher {
    /// Notified when a memtable becomes immutable or the policy changes.
    pub wake: Signal,
    pub health: Health,
    /// The SSTable that is being written, and so the number of its run.
    pub pending_table: Cell<Option<TableId>>,
    /// A caller waits for the memtables up to this entry.
    awaited_through: Cell<Seq>,
    /// The task waits without a timer.
    is_idle: Cell<bool>,
}

impl Flusher {
    /// Call when the memtables or the SSTables have changed.
    #[inline]
    pub fn end_idleness(&self) {
        if self.is_idle.get() {
            self.is_idle.set(false);
            self.wake_task();
        }
    }

    async fn wait_idle(&self, epoch: u64) {
        self.is_idle.set(true);
        self.wake.wait_changed(epoch).await;
        self.is_idle.set(false);
    }

    pub fn wake_task(&self) {
        self.wake.notify();
    }
}

/// Flushes immutable memtables until the engine closes.
pub(crate) async fn run_flushes<E: Env>(tree: Rc<KeyspaceTree<E>>) {
    let flusher = &tree.flusher;
    while !tree.closing.get() {
        let epoch = flusher.wake.epoch();
        let Some(memtable) = tree.oldest_immutable() else {
            tree.wait_for_immutable(epoch).await;
            continue;
        };
        if tree.can_wait_for_level0() {
            flusher.wake.wait_changed_within(&tree.env, epoch, LEVEL0_CHECK_INTERVAL).await;
            continue;
        }
        let flushed = tree.flush_memtable(&memtable).await;
        flusher.pending_table.set(None);
        match flushed {
            Ok(()) => flusher.health.record_success(),
            Err(error) => {
                tree.record_failure(&flusher.health, error);
                let pause = tree.options().full_probe_interval;
                flusher.wake.wait_changed_within(&tree.env, epoch, pause).await;
            }
        }
        tree.progress.notify();
    }
    tree.on_task_end();
}

impl<E: Env> KeyspaceTree<E> {
    /// Waits for an immutable memtable. Makes the active one immutable when its oldest entry
    /// reaches the age that the policy allows in memory, when it has many tombstones, or when it
    /// pins an obsolete blob file.
    async fn wait_for_immutable(&self, epoch: u64) {
        let wake = &self.flusher.wake;
        let Some(max_age) = self.compactor.policy().max_memtable_age() else {
            wake.wait_changed_within(&self.env, epoch, TOMBSTONE_CHECK_INTERVAL).await;
            if wake.epoch() == epoch
                && (self.has_tombstones_to_flush()
                    || self.versions.pins().files().any(|it| it.is_obsolete()))
            {
                self.rotate_memtable_if_room();
            } else {
                self.flusher.wait_idle(epoch).await;
            }
            return;
        };
        let age = self.memtables.borrow().active_age(self.engine.now_micros());
        let Some(age) = age else { return self.flusher.wait_idle(epoch).await };
        match max_age.saturating_sub(age) {
            Duration::ZERO => self.rotate_memtable_if_room(),
            wait => {
                wake.wait_changed_within(&self.env, epoch, wait.min(MAX_AGE_CHECK_INTERVAL)).await;
            }
        }
    }

    /// Whether a flush would fill level 0, while a compaction makes room.
    fn can_wait_for_level0(&self) -> bool {
        self.is_last_level0_run()
            && self.compactor.is_running()
            && self.compaction_health().error_since(0).is_none()
    }

    fn has_tombstones_to_flush(&self) -> bool {
        if self.compactor.policy().is_fifo() {
            return false;
        }
        let mut share = self.versions.with(TombstoneShare::of);
        for memtable in self.memtables.borrow().newest_first() {
            share.add_memtable(&memtable.borrow());
        }
        share.is_worth_compacting()
    }

    fn oldest_immutable(&self) -> Option<ImmutableMemtable> {
        self.memtables.borrow().oldest_immutable()
    }

    /// Flushes everything written before this call.
    pub async fn flush(&self) -> Result<()> {
        self.check_readable()?;
        self.rotate_memtable();
        let Some(target) = self.memtables.borrow().immutable_through() else { return Ok(()) };
        self.flusher.awaited_through.set(target);
        let failures = self.flush_health().failures();
        loop {
            let epoch = self.progress.epoch();
            if self.oldest_immutable().is_none_or(|oldest| oldest.last > target) {
                return Ok(());
            }
            if let Some(error) = self.flush_health().error_since(failures) {
                return Err(error);
            }
            self.check_readable()?;
            self.progress.wait_changed(epoch).await;
        }
    }

    /// Writes the entries to an SSTable, if there are any, and then adds it to the version together
    /// with the sums.
    async fn flush_memtable(&self, memtable: &ImmutableMemtable) -> Result<()> {
        self.wal.wait_committed(memtable.last).await?;
        if seeded(Bug::WalTruncatedEarly) {
            self.engine
                .release_wal(self.engine.compute_wal_floor(FloorChange::Flushed(self.keyspace))?);
            // Widens the window in which a crash shows the bug.
            self.env.sleep(Duration::from_millis(250)).await;
        }
        self.wal.request_sync(memtable.last);
        let has_entries = !memtable.table.borrow().is_empty();
        let table = if has_entries {
            Some(self.write_run(memtable).await?)
        } else {
            self.wal.wait_synced(memtable.last).await?;
            None
        };
        let bytes = table.as_ref().map_or(0, |(_, written)| written.bytes);
        let table = table.map(|(run, written)| (run, written.live));
        self.install_flush(memtable, table).await?;
        self.stats.update(|stats| {
            stats.flushes += 1;
            stats.flush_bytes += bytes;
            stats.level_written_bytes[0] += bytes;
        });
        Ok(())
    }

    /// Writes the entries to a sorted run of one SSTable, and waits until they are synced in the
    /// WAL.
    async fn write_run(&self, memtable: &ImmutableMemtable) -> Result<(RunId, WrittenTable<E>)> {
        let id = self.versions.new_table_id();
        self.flusher.pending_table.set(Some(id));
        let written = match self.write_table(id, memtable).await {
            Ok(table) => self.wal.wait_synced(memtable.last).await.map(|()| table),
            failed => failed,
        };
        let table = written.inspect_err(|_| self.engine.discard_table(id))?;
        // Each flush is a run of its own. Table ids grow with time, which orders the runs.
        let run = if seeded(Bug::OldestTableFirst) { u64::MAX - id.0 } else { id.0 };
        Ok((RunId { level: 0, run }, table))
    }

    async fn install_flush(
        &self,
        memtable: &ImmutableMemtable,
        table: Option<PlacedTable<E>>,
    ) -> Result<()> {
        let floor = self.engine.compute_wal_floor(FloorChange::Flushed(self.keyspace))?;
        let change = Change {
            added: table.into_iter().collect(),
            flushed: Some(FlushedMemtable { through: memtable.last, wal_floor: floor }),
            deltas: (!seeded(Bug::FlushLosesSums)).then(|| memtable.deltas.clone()),
            ..Change::default()
        };
        let retry = async |error| self.wait_manifest_retry(self.flush_health(), error).await;
        self.versions.apply_change(change, self.wal.last_seq(), retry).await?;
        self.memtables.borrow_mut().remove_flushed();
        self.engine.recount_backlog();
        self.engine.release_wal(floor);
        mark(Mark::Flush);
        self.compactor.extend_burst(self.env.now(), self.options().memtable_bytes);
        self.on_memtable_change();
        self.on_tree_change();
        self.compactor.wake_task();
        Ok(())
    }

    async fn write_table(
        &self,
        id: TableId,
        immutable: &ImmutableMemtable,
    ) -> Result<WrittenTable<E>> {
        let memtable = &immutable.table;
        let output = Output::create(self, id, 0).await?;
        let next = memtable.borrow().first();
        let mut flush = TableFlush {
            output,
            now: self.engine.purge_time(),
            next,
            previous: None,
            unpaced_bytes: 0,
        };
        let is_paced = memtable.borrow().bytes() as u64 >= MIN_PACED_BYTES;
        while flush.next.is_some() {
            let pause = flush.push_slice(&memtable.borrow())?;
            match pause {
                Pause::Yield => {}
                Pause::Drain => flush.output.drain().await?,
                Pause::LargeValue(pos) => flush.add_blob(self, memtable, pos).await?,
            }
            if is_paced {
                let bytes = std::mem::take(&mut flush.unpaced_bytes);
                let urgency = self.compute_flush_urgency(immutable);
                self.engine.pause_after(Work::Flush, urgency, bytes).await;
            } else {
                self.env.coop().await;
            }
            self.extend_reserve_release(self.flush_health());
            if self.closing.get() {
                return Err(Error::Closed);
            }
        }
        flush.output.finish(self, immutable.written).await
    }

    /// From 0 to 1: a flush has to end before the next memtable is full.
    fn compute_flush_urgency(&self, memtable: &ImmutableMemtable) -> f64 {
        let is_awaited = memtable.last <= self.flusher.awaited_through.get()
            || self.memtables.borrow().immutable_count() > 1;
        if is_awaited { 1.0 } else { self.engine.memory_fill().min(1.0).powi(2) }
    }
}

/// Why [`TableFlush::push_slice`] returned.
enum Pause {
    Yield,
    /// The output needs I/O.
    Drain,
    /// The caller has to add this entry as a blob.
    LargeValue(Pos),
}

/// Progress of writing one memtable to an SSTable.
struct TableFlush<E: Env> {
    output: Output<E>,
    now: Millis,
    next: Option<Pos>,
    previous: Option<Pos>,
    /// Bytes written since the last call of the pacer.
    unpaced_bytes: usize,
}

impl<E: Env> TableFlush<E> {
    /// Writes the newest version of each key, up to [`YIELD_BYTES`].
    fn push_slice(&mut self, memtable: &Memtable) -> Result<Pause> {
        let mut bytes = 0;
        while let Some(pos) = self.next {
            let entry = memtable.entry(pos);
            // The versions of a key are sorted from new to old.
            let newer =
                if seeded(Bug::FlushKeepsOldest) { memtable.next(pos) } else { self.previous };
            let is_shadowed = newer.is_some_and(|newer| memtable.is_same_key(newer, pos));
            bytes += entry.key.len() + entry.value.len();
            self.previous = Some(pos);
            self.next = memtable.next(pos);
            if !is_shadowed {
                memtable.prefetch_after(pos);
                let entry = entry.expired_as_delete(self.now);
                self.unpaced_bytes += entry.key.len() + entry.value.len();
                if self.output.is_large(&entry) {
                    return Ok(Pause::LargeValue(pos));
                }
                if self.output.push(entry, true)? {
                    return Ok(Pause::Drain);
                }
            }
            if bytes >= YIELD_BYTES {
                break;
            }
        }
        Ok(Pause::Yield)
    }

    async fn add_blob(
        &mut self,
        tree: &KeyspaceTree<E>,
        memtable: &RefCell<Memtable>,
        pos: Pos,
    ) -> Result<()> {
        let push_piece = |writer: &mut BlobWriter<E>| {
            let memtable = memtable.borrow();
            let entry = memtable.entry(pos);
            writer.push_piece(
                &entry,
                entry.visible(Millis(0)).unwrap_or_default(),
                Some(&tree.cache),
            )
        };
        // On a saturated core each operation takes a turn. The WAL needs only one for the value, so
        // a flush with more would fall behind and stall the writers.
        let value_bytes = memtable.borrow().entry(pos).value.len();
        let handle = match try_share_blob(tree, &mut self.output, memtable, pos).await {
            Some(patched) => patched,
            None => self.output.write_blob(tree, value_bytes, push_piece).await?,
        };
        let kind = EntryKind::Blob;
        self.output
            .push(EntryRef { kind, value: &handle, ..memtable.borrow().entry(pos) }, true)?;
        self.output.drain().await
    }
}
