//! One step of a compaction: reads the inputs in key order and writes one SSTable.
//!
//! An older version of a key is dropped, a tombstone only if no older run may hold its key. The
//! step ends when the output is full. One manifest edit then adds the output and cuts the keys that
//! were read off the inputs.

use super::fifo::compute_drop_time;
use super::job::{CompactionJob, JobInput, JobPurpose};
use crate::blob::{Blob, BlobReadahead, BlobWriter};
use crate::cache::BlockCache;
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::output::{Output, WrittenTable};
use crate::pacing::{MIN_IO_BYTES, MIN_PACED_BYTES, Work};
use crate::read::{CursorOptions, MergeCursor, Source, open_run_source};
use crate::version::set::Change;
use crate::version::{Expiry, LiveTable, OlderRuns, RunId, WriteTimes};
use crate::{EntryKind, EntryRef, Error, Millis, Result, TableId};
use coronet_probe::{Mark, mark};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// Key and value bytes compacted between two yields.
const YIELD_BYTES: usize = 24 << 10;
/// Size of an output whose policy does not set one.
const DEFAULT_TABLE_BYTES: u64 = 64 << 20;

/// Why [`StepState::compact_entries`] returned.
enum Pause {
    /// [`YIELD_BYTES`] were compacted.
    Yield,
    /// A cursor needs I/O.
    Load,
    /// The writer needs I/O.
    Drain,
    /// The first surviving entry needs an output file.
    OpenOutput,
    /// The value of the current entry has to be written to the new blob file.
    WriteBlob,
    /// The output is full. The current entry belongs to the next one.
    OutputFull,
    /// The inputs are exhausted.
    End,
}

/// Position of a step in its inputs; survives each [`Pause`].
struct StepState<'a, E: Env> {
    tree: &'a KeyspaceTree<E>,
    purpose: JobPurpose,
    now: Millis,
    /// Entries without an expiry have ended: all inputs have outlived the policy's time to live.
    is_outlived: bool,
    has_ended_entry: bool,
    cursor: MergeCursor<E>,
    blob_readahead: BlobReadahead,
    older_runs: OlderRuns<E>,
    table_bytes: u64,
    /// The last key; its older versions are dropped.
    last_key: Vec<u8>,
    has_last_key: bool,
    dropped: u64,
    /// Bytes compacted since the last call of the pacer.
    unpaced_bytes: usize,
}

struct Progress {
    /// The last key that was read; `None` if the inputs are exhausted.
    through: Option<Vec<u8>>,
    /// Number of entries left out of the output.
    dropped: u64,
    /// Bytes of the keys and values that were read.
    bytes: u64,
    paused: Duration,
    /// An entry has ended that readers could see until now.
    has_ended_entry: bool,
}

impl<E: Env> KeyspaceTree<E> {
    /// Writes at most one SSTable. Returns whether the inputs are exhausted.
    pub(super) async fn compact_step(&self, job: &mut CompactionJob<E>) -> Result<bool> {
        let output_run = job.ensure_output_run(|| self.versions.new_table_id().0);
        let id = self.versions.new_table_id();
        let started_at = self.env.now();
        let written = self.write_output(job, output_run, id).await;
        let (output, progress) = written.inspect_err(|_| {
            self.engine.discard_table(id);
        })?;
        let written_bytes = output.as_ref().map_or(0, |written| written.bytes);
        let kept = output.as_ref().map_or(0, |written| written.live.info().entries);
        let mut change = Change::default();
        change.added.extend(output.map(|written| (output_run, written.live)));
        let finished = cut_inputs(job, progress.through.as_deref(), &mut change);
        let exhausted: Vec<_> = change.obsolete_tables().cloned().collect();
        self.install_change(change).await?;
        self.versions.with(|version| job.advance(version, &finished));
        if progress.has_ended_entry {
            self.invalidate_rows();
        }
        job.read_entries += kept + progress.dropped;
        for (_, live) in &exhausted {
            live.file().evict_blocks(&self.env, &self.cache).await;
        }
        self.stats.update(|stats| {
            stats.compaction_steps += 1;
            for (run, live) in &exhausted {
                stats.compaction_read_bytes += live.bytes();
                stats.level_read_bytes[run.level] += live.bytes();
            }
            stats.compaction_write_bytes += written_bytes;
            stats.level_written_bytes[output_run.level] += written_bytes;
            stats.compaction_dropped += progress.dropped;
        });
        let time = self.env.now().since(started_at).saturating_sub(progress.paused);
        self.wal.throttle().record_step(progress.bytes, time);
        let is_complete = progress.through.is_none();
        mark(if is_complete { Mark::CompactionDone } else { Mark::CompactionStep });
        Ok(is_complete)
    }

    /// Writes one SSTable and opens it; `None` if no entry was kept.
    async fn write_output(
        &self,
        job: &CompactionJob<E>,
        output_run: RunId,
        id: TableId,
    ) -> Result<(Option<WrittenTable<E>>, Progress)> {
        let mut output = None;
        let progress = self.fill_output(job, output_run, id, &mut output).await?;
        let Some(output) = output else { return Ok((None, progress)) };
        let through = progress.through.as_deref();
        let inputs = job.inputs.iter().flat_map(|input| select_consumed_tables(input, through));
        let written = inputs.map(|live| live.written).reduce(WriteTimes::cover).unwrap_or_default();
        Ok((Some(output.finish(self, written).await?), progress))
    }

    async fn fill_output(
        &self,
        job: &CompactionJob<E>,
        output_run: RunId,
        id: TableId,
        output: &mut Option<Output<E>>,
    ) -> Result<Progress> {
        let table_bytes = job.policy.tree().map_or(DEFAULT_TABLE_BYTES, |tree| tree.table_bytes);
        // Half of the pacer's limit, because several inputs read at about the same time.
        let find_read_limit = || (self.engine.max_io_bytes() / 2).max(MIN_IO_BYTES);
        // All inputs make their first read at once.
        let first_read = (find_read_limit() / job.inputs.len().max(1)).max(MIN_IO_BYTES / 4);
        let read_limit = Rc::new(Cell::new(first_read));
        let mut cursor = MergeCursor::new(open_sources(job, &self.cache, table_bytes, &read_limit));
        cursor.seek(&[]).await?;
        let input_runs = job.inputs.iter().map(|input| input.id);
        let input_runs: Vec<u64> =
            input_runs.filter(|run| run.level == output_run.level).map(|run| run.run).collect();
        let mut step = StepState {
            tree: self,
            purpose: job.purpose,
            now: self.engine.purge_time(),
            is_outlived: self.is_outlived(job),
            has_ended_entry: false,
            cursor,
            blob_readahead: BlobReadahead::new(read_limit.clone()),
            older_runs: OlderRuns::new(&self.versions.current(), output_run, &input_runs),
            table_bytes,
            last_key: Vec::new(),
            has_last_key: false,
            dropped: 0,
            unpaced_bytes: 0,
        };
        let is_paced = job.count_input_bytes() >= MIN_PACED_BYTES;
        let (mut bytes, mut paused) = (0, Duration::ZERO);
        let through = loop {
            read_limit.set(find_read_limit());
            match step.compact_entries(output.as_mut())? {
                Pause::Yield => {}
                Pause::Load => step.cursor.load().await?,
                Pause::OpenOutput => {
                    *output = Some(Output::create(self, id, output_run.level).await?)
                }
                Pause::Drain => {
                    if let Some(output) = output {
                        output.drain().await?;
                    }
                }
                Pause::WriteBlob => {
                    if let Some(output) = output {
                        step.write_blob(output).await?;
                    }
                }
                Pause::OutputFull => break Some(step.last_key),
                Pause::End => break None,
            }
            let slice_bytes = std::mem::take(&mut step.unpaced_bytes);
            bytes += slice_bytes as u64;
            match is_paced {
                true => paused += self.pace_compaction(slice_bytes).await,
                false => self.env.coop().await,
            }
            self.extend_reserve_release(self.compaction_health());
            if self.closing.get() {
                return Err(Error::Closed);
            }
        };
        bytes += step.unpaced_bytes as u64;
        let has_ended_entry = step.has_ended_entry;
        Ok(Progress { through, dropped: step.dropped, bytes, paused, has_ended_entry })
    }

    fn is_outlived(&self, job: &CompactionJob<E>) -> bool {
        let (mut tables, now) =
            (job.inputs.iter().flat_map(JobInput::tables), self.engine.purge_micros());
        let ttl = job.policy.ttl();
        ttl.is_some_and(|ttl| tables.all(|live| compute_drop_time(live.written.newest, ttl) <= now))
    }

    /// Yields, or sleeps if the pacer requires a pause after `bytes`. Returns the pause.
    async fn pace_compaction(&self, bytes: usize) -> Duration {
        let is_urgent =
            self.compactor.is_awaited() || self.is_disk_full() || self.wal.is_disk_full();
        let urgency = if is_urgent { 1.0 } else { self.wal.pacer().urgency() };
        let pause = self.engine.pause_after(Work::Compaction, urgency, bytes).await;
        self.stats.update(|stats| stats.compaction_paced_micros += pause.as_micros() as u64);
        pause
    }
}

impl<E: Env> StepState<'_, E> {
    /// Moves entries from the inputs to the output without waiting.
    fn compact_entries(&mut self, mut output: Option<&mut Output<E>>) -> Result<Pause> {
        let mut compacted_bytes = 0;
        loop {
            let Some(entry) = self.cursor.entry() else {
                // Either the inputs are exhausted, or the cursor needs I/O.
                return Ok(if self.cursor.try_advance()? { Pause::End } else { Pause::Load });
            };
            let bytes = entry.key.len() + entry.value.len();
            compacted_bytes += bytes;
            self.unpaced_bytes += bytes;
            let mut entry = entry.expired_as_delete(self.now);
            if self.is_outlived && entry.expires().is_none_or(|at| at == Expiry::NEVER) {
                self.has_ended_entry |= entry.kind != EntryKind::Delete;
                entry = EntryRef { kind: EntryKind::Delete, value: &[], ..entry };
            }
            let is_shadowed = self.has_last_key && self.last_key == entry.key;
            let mut needs_drain = false;
            if !is_shadowed && is_needed(&mut self.older_runs, &entry) {
                let Some(output) = output.as_deref_mut() else { return Ok(Pause::OpenOutput) };
                if output.is_full(self.table_bytes) {
                    return Ok(Pause::OutputFull);
                }
                let needs_new_blob = match self.find_blob(&entry)? {
                    Some(blob) => {
                        self.tree.is_due_for_relocation(&blob, self.purpose)
                            || !output.try_keep_blob(&blob)
                    }
                    None => output.is_large(&entry),
                };
                if needs_new_blob {
                    return Ok(Pause::WriteBlob);
                }
                needs_drain = output.push(entry, self.cursor.is_warm())?;
            } else {
                self.dropped += 1;
            }
            if !is_shadowed {
                self.last_key.clear();
                self.last_key.extend_from_slice(entry.key);
                self.has_last_key = true;
            }
            let is_loaded = self.cursor.try_advance()?;
            if needs_drain {
                return Ok(Pause::Drain);
            }
            if !is_loaded {
                return Ok(Pause::Load);
            }
            if compacted_bytes >= YIELD_BYTES {
                return Ok(Pause::Yield);
            }
        }
    }

    /// The blob of `entry`, which is the current one; `None` if it has none.
    fn find_blob<'e>(&'e self, entry: &EntryRef<'e>) -> Result<Option<Blob<'e, E>>> {
        if entry.kind != EntryKind::Blob {
            return Ok(None);
        }
        self.cursor.table().map_or(Ok(None), |table| table.find_blob(entry))
    }

    /// Reads the blob of the current entry. A failure is reported against the entry's SSTable.
    async fn read_blob(&self, blob: &Blob<'_, E>) -> Result<Vec<u8>> {
        let tree = self.tree;
        tree.stats.update(|stats| stats.compaction_read_bytes += blob.handle.disk_bytes());
        let value = blob.read(self.blob_readahead.choose_caching(blob.sizes)).await;
        if let (Err(error), Some(table)) = (&value, self.cursor.table()) {
            tree.scrubber.report_damage_in(table.path(), error);
            if matches!(error, Error::Io { op: "read", .. }) {
                tree.try_exclude_table(table.path(), error);
            }
        }
        value
    }

    /// Adds the current entry with its value in the new blob file, or in the SSTable if the threshold
    /// has risen above it. Advances the cursor.
    async fn write_blob(&mut self, output: &mut Output<E>) -> Result<()> {
        let Some(entry) = self.cursor.entry() else { return Ok(()) };
        let tree = self.tree;
        let relocated;
        let value = match self.find_blob(&entry)? {
            Some(blob) => {
                relocated = self.read_blob(&blob).await?;
                let bytes = blob.handle.disk_bytes();
                tree.stats.update(|stats| stats.blob_relocated_bytes += bytes);
                self.unpaced_bytes += relocated.len();
                &relocated
            }
            None => entry.visible(Millis(0)).unwrap_or_default(),
        };
        let (kind, stored) = match entry.expires().filter(|at| *at != Expiry::NEVER) {
            _ if output.is_large_value(value) => {
                let push = |writer: &mut BlobWriter<E>| writer.push_piece(&entry, value, None);
                (EntryKind::Blob, output.write_blob(tree, 0, push).await?)
            }
            Some(at) => (EntryKind::PutUntil, [&at.0.to_le_bytes(), value].concat()),
            None => (EntryKind::Put, value.to_vec()),
        };
        output.push(EntryRef { kind, value: &stored, ..entry }, self.cursor.is_warm())?;
        output.drain().await?;
        entry.key.clone_into(&mut self.last_key);
        self.has_last_key = true;
        self.cursor.advance().await
    }
}

/// Whether the newest version of a key stays in the tree.
fn is_needed<E: Env>(older_runs: &mut OlderRuns<E>, entry: &EntryRef<'_>) -> bool {
    if entry.kind != EntryKind::Delete || older_runs.may_contain(entry) {
        return true;
    }
    mark(Mark::TombstoneDropped);
    false
}

/// Opens one cursor per input run. Each reads ahead in proportion to its share of an output of
/// `table_bytes`.
fn open_sources<E: Env>(
    job: &CompactionJob<E>,
    cache: &Rc<BlockCache>,
    table_bytes: u64,
    read_limit: &Rc<Cell<usize>>,
) -> Vec<Source<E>> {
    let options = CursorOptions::compaction().with_warm_cache(cache.clone());
    let options = options.with_read_limit(read_limit.clone());
    let total = job.count_input_bytes();
    let sources = job.inputs.iter().map(|input| {
        let share = input.bytes() as f64 / total.max(1) as f64;
        // The next step has to read the unused rest of a readahead again.
        let half_share = (table_bytes as f64 * share / 2.0) as usize;
        let options = options.clone().with_max_readahead(half_share);
        open_run_source(&input.run, input.positions.clone(), options)
    });
    sources.collect()
}

/// The tables of an input of which keys up to `through` (`None`: all keys) were read.
fn select_consumed_tables<'a, E: Env>(
    input: &'a JobInput<E>,
    through: Option<&'a [u8]>,
) -> impl Iterator<Item = &'a Rc<LiveTable<E>>> {
    input.tables().take_while(move |live| through.is_none_or(|through| live.smallest() <= through))
}

/// Cuts all keys up to `through` (`None`: all keys) off the inputs and records that in `change`.
/// Returns for each element of [`CompactionJob::inputs`] how many tables had no other keys.
fn cut_inputs<E: Env>(
    job: &CompactionJob<E>,
    through: Option<&[u8]>,
    change: &mut Change<E>,
) -> Vec<usize> {
    job.inputs.iter().map(|input| cut_input(input, through, change)).collect()
}

fn cut_input<E: Env>(input: &JobInput<E>, through: Option<&[u8]>, change: &mut Change<E>) -> usize {
    let mut finished = 0;
    for live in select_consumed_tables(input, through) {
        change.removed.push((input.id, live.clone()));
        match through {
            Some(through) if live.largest() > through => {
                change.added.push((input.id, live.clip_after(through)));
            }
            _ => finished += 1,
        }
    }
    finished
}
