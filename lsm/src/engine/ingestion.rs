//! Ingestion: writes sorted entries of new keys straight to an SSTable, without WAL and memtable.
//!
//! No other entry of these keys exists, so the SSTable has no order to observe among the runs that
//! exist. It becomes the newest run of level 0, and its entries have the sequence number of the
//! latest commit: every later write is newer by both measures. Its key range is narrow, so
//! compaction can often move it down without a rewrite.
//!
//! Limits: an SSTable ends at the size of a memtable. The batches wait in memory until they reach
//! [`crate::Options::min_ingested_bytes`]. If they stay below that, or if level 0 has no room, they
//! go through the WAL instead.

use super::{Health, Keyspace, KeyspaceTree};
use crate::env::Env;
use crate::output::{Output, WrittenTable};
use crate::read::find_candidates;
use crate::sums::Sums;
use crate::version::set::Change;
use crate::version::{RunId, WriteTimes};
use crate::write::{RecordChange, Records};
use crate::{
    EntryKind, EntryRef, Error, Millis, Result, Seq, SyncMode, TableId, WriteBatch, key_hash,
};
use coronet_probe::{Bug, Mark, mark, seeded};
use std::rc::Rc;
use std::time::Duration;

/// Entries on their way into one keyspace. Readers see none of them before [`Ingestion::commit`].
/// After an error, drop it; that discards them.
pub struct Ingestion<E: Env> {
    keyspace: Keyspace<E>,
    /// The batches that are in no SSTable yet.
    batches: Vec<WriteBatch>,
    batch_bytes: usize,
    table: Option<IngestedTable<E>>,
}

impl<E: Env> Keyspace<E> {
    /// False only if the keyspace has no entry of `key`, not even a tombstone or an expired one.
    /// Does no I/O; true also for a few other keys, and where a filter is not in memory.
    pub fn may_have_entry(&self, key: &[u8]) -> bool {
        let tree = &self.tree;
        let hash = key_hash(key);
        let is_in_memory = (tree.memtables.borrow().newest_first())
            .any(|memtable| memtable.borrow().get(key, hash, Seq(u64::MAX)).is_some());
        is_in_memory
            || tree.versions.with(|version| {
                version.quarantine.check_key(tree.dir(), key, None).is_err()
                    || find_candidates(version, key)
                        .any(|(_, live)| live.file().may_contain_cached(hash) != Some(false))
            })
    }

    /// Starts an empty ingestion.
    pub fn start_ingestion(&self) -> Ingestion<E> {
        Ingestion { keyspace: self.clone(), batches: Vec::new(), batch_bytes: 0, table: None }
    }
}

impl<E: Env> Ingestion<E> {
    /// Adds a batch of this keyspace with at least one put. For each key,
    /// [`Keyspace::may_have_entry`] must be false, and the caller must not write the key until the
    /// ingestion is committed or dropped.
    ///
    /// # Errors
    /// Those of [`Keyspace::write`], and of the disk.
    ///
    /// # Panics
    /// Possibly, if the keys do not ascend.
    pub async fn append(&mut self, batch: WriteBatch) -> Result<()> {
        let Keyspace { engine, tree } = &self.keyspace;
        let _call = RunningCall::start(tree)?;
        engine.check_writable()?;
        let expiring = tree.engine.with_default_expiry(&batch, std::slice::from_ref(tree));
        let batch = expiring.unwrap_or(batch);
        batch.check_limits(&tree.engine.options)?;
        self.batch_bytes += batch.bytes();
        self.batches.push(batch);
        if self.table.is_none()
            && self.is_worth_a_table()
            && tree.has_room_for_runs(tree.open_ingestions.get() + 1)
        {
            self.table = Some(IngestedTable::create(tree).await?);
        }
        if let Some(table) = &mut self.table {
            self.batch_bytes = 0;
            for batch in self.batches.drain(..) {
                table.append(&batch).await?;
            }
        }
        Ok(())
    }

    fn is_worth_a_table(&self) -> bool {
        self.batch_bytes >= self.keyspace.tree.options().min_ingested_bytes
    }

    /// Whether the caller should commit now, and continue with a new ingestion.
    pub fn is_full(&self) -> bool {
        let max_bytes = self.keyspace.tree.options().memtable_bytes as u64;
        match &self.table {
            Some(table) => table.output.is_full(max_bytes),
            None => self.is_worth_a_table(),
        }
    }

    /// Makes the entries durable and visible. After an error or a crash some batches may be there,
    /// each one whole.
    pub async fn commit(self) -> Result<()> {
        let Ingestion { keyspace, batches, table, .. } = self;
        let Some(table) = table else { return write_batches(&keyspace, &batches).await };
        // Like a flush, the SSTable must not outlive earlier writes in a power failure.
        keyspace.engine.sync_wal().await?;
        let _call = RunningCall::start(&keyspace.tree)?;
        table.commit().await
    }
}

async fn write_batches<E: Env>(keyspace: &Keyspace<E>, batches: &[WriteBatch]) -> Result<()> {
    let env = &keyspace.tree.env;
    let mut commits = Vec::new();
    while let Some(batch) = batches.get(commits.len()) {
        match keyspace.write(batch, SyncMode::Durable) {
            Err(Error::Busy { retry_after_ms }) => {
                env.sleep(Duration::from_millis(retry_after_ms.into())).await;
            }
            commit => commits.push(commit?),
        }
        env.coop().await;
    }
    for commit in commits {
        commit.await?;
    }
    Ok(())
}

/// Makes closing the engine, and dropping the keyspace, wait for a call that writes files.
struct RunningCall<'a, E: Env>(&'a KeyspaceTree<E>);

impl<'a, E: Env> RunningCall<'a, E> {
    fn start(tree: &'a KeyspaceTree<E>) -> Result<Self> {
        tree.check_readable()?;
        tree.on_task_start();
        Ok(RunningCall(tree))
    }
}

impl<E: Env> Drop for RunningCall<'_, E> {
    fn drop(&mut self) {
        self.0.on_task_end();
    }
}

/// Counts an SSTable among the open ingestions, and deletes it unless it is kept.
struct PendingFile<E: Env> {
    tree: Rc<KeyspaceTree<E>>,
    id: TableId,
    is_kept: bool,
}

impl<E: Env> PendingFile<E> {
    fn new(tree: &Rc<KeyspaceTree<E>>) -> Self {
        tree.open_ingestions.update(|open| open + 1);
        PendingFile { tree: tree.clone(), id: tree.versions.new_table_id(), is_kept: false }
    }
}

impl<E: Env> Drop for PendingFile<E> {
    fn drop(&mut self) {
        self.tree.open_ingestions.update(|open| open - 1);
        if !self.is_kept {
            self.tree.engine.discard_table(self.id);
        }
    }
}

struct IngestedTable<E: Env> {
    output: Output<E>,
    file: PendingFile<E>,
    deltas: Sums,
    entries: u64,
    user_bytes: u64,
}

impl<E: Env> IngestedTable<E> {
    async fn create(tree: &Rc<KeyspaceTree<E>>) -> Result<Self> {
        let file = PendingFile::new(tree);
        let output = Output::create(tree, file.id, 0).await?;
        Ok(IngestedTable { output, file, deltas: Sums::default(), entries: 0, user_bytes: 0 })
    }

    async fn append(&mut self, batch: &WriteBatch) -> Result<()> {
        // Damage in an SSTable that precedes the latest commit leaves these entries readable.
        let seq = self.file.tree.wal.visible_seq();
        // The batch encoded these records itself, so decoding cannot fail.
        for record in Records::new(batch.encoded()).flatten() {
            debug_assert_eq!(record.keyspace, self.file.tree.keyspace);
            match record.change {
                RecordChange::Patch { .. } => unreachable!("only the WAL has patches"),
                RecordChange::Addition(addition) => self.deltas.add(addition),
                RecordChange::Entry { kind, key, value } => {
                    self.add_entry(EntryRef { key, seq, kind, value }).await?;
                }
            }
        }
        self.entries += batch.entries() as u64;
        self.user_bytes += batch.user_bytes() as u64;
        Ok(())
    }

    async fn add_entry(&mut self, entry: EntryRef<'_>) -> Result<()> {
        let tree = &self.file.tree;
        // A cached row outlives an expired entry that a compaction has dropped.
        tree.cache.remove_row(tree.row_namespace.get(), entry.key, key_hash(entry.key));
        let handle;
        let entry = if self.output.is_large(&entry) {
            let value = entry.visible(Millis(0)).unwrap_or_default();
            let written =
                self.output.write_blob(tree, 0, |writer| writer.push_piece(&entry, value, None));
            handle = written.await?;
            EntryRef { kind: EntryKind::Blob, value: &handle, ..entry }
        } else {
            entry
        };
        if self.output.push(entry, false)? {
            self.output.drain().await?;
        }
        Ok(())
    }

    async fn commit(self) -> Result<()> {
        let IngestedTable { output, mut file, deltas, entries, user_bytes } = self;
        let tree = file.tree.clone();
        let now = tree.engine.now_micros();
        let written = output.finish(&tree, WriteTimes { oldest: now, newest: now }).await?;
        let bytes = written.bytes;
        // Even a version edit that fails may be durable; otherwise the next start deletes the file.
        file.is_kept = true;
        install_table(&tree, written, Rc::new(deltas)).await?;
        tree.stats.update(|stats| {
            stats.ingested_tables += 1;
            stats.entries_written += entries;
            stats.user_bytes += user_bytes;
            stats.flush_bytes += bytes;
            stats.level_written_bytes[0] += bytes;
        });
        Ok(())
    }
}

async fn install_table<E: Env>(
    tree: &KeyspaceTree<E>,
    written: WrittenTable<E>,
    deltas: Rc<Sums>,
) -> Result<()> {
    let run = RunId { level: 0, run: tree.versions.new_table_id().0 };
    let change = Change {
        added: vec![(run, written.live)],
        deltas: (!seeded(Bug::IngestionLosesSums)).then(|| deltas.clone()),
        ..Change::default()
    };
    let health = Health::default();
    let retry = async |error| tree.wait_manifest_retry(&health, error).await;
    tree.versions.apply_change(change, tree.wal.last_seq(), &retry).await?;
    tree.memtables.borrow_mut().add_durable(&deltas);
    mark(Mark::TableIngested);
    tree.on_tree_change();
    tree.compactor.wake_task();
    // A damaged last edit counts as torn, and no WAL would restore this one.
    tree.versions.apply_change(Change::default(), tree.wal.last_seq(), &retry).await
}
