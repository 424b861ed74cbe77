//! Builds the directory of an engine from those of other engines, when the number of cores changes.
//!
//! No data is copied. An SSTable whose keys belong to several new engines is hard-linked into each
//! of them, and each sees only its own key range ([`VirtualTable`]). The sources stay unchanged.

use crate::blob::{
    BlobHandle, BlobRef, BlobShares, build_blob_path, link_blob_file, parse_blob_uid,
};
use crate::engine::{SEQ_GAP, create_dir};
use crate::env::Env;
use crate::read::{CursorOptions, TableCursor};
use crate::stats::Counters;
use crate::sums::Sums;
use crate::table::{Bounds, Table, VirtualTable};
use crate::version::edit::{ManifestCounters, TableMeta, VersionEdit};
use crate::version::manifest::{self, Manifest};
use crate::version::manifest_state::ManifestState;
use crate::version::quarantine::{AcceptedLoss, DamagedRange, NO_TABLE, file_name};
use crate::version::{build_table_path, parse_table_id};
use crate::wal::{WalContext, replay_wal};
use crate::{
    CompactionPolicy, Error, KeyspaceId, KeyspaceOptions, Options, Result, ScanRange, Seq, TableId,
    TableUid,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// Builds the engine directory `dest` with the keys of `range` from the engines in `sources`.
///
/// The sums of a partition go where its first key belongs, so `range` should not split a partition.
/// `partition_of_group` names the partition of each group of sums.
///
/// The sources must be closed, must have been flushed, and must own disjoint key ranges. New writes
/// in `dest` get higher sequence numbers than all writes of the sources. `dest` is durable when
/// this returns. The manifest is written last, so an interrupted call leaves none, and the next
/// call starts over.
pub async fn link_with_groups<E: Env>(
    env: &E,
    sources: &[PathBuf],
    dest: &Path,
    (range, partition_of_group): (&ScanRange, fn(u16) -> u16),
    options: &Options,
) -> Result<()> {
    clear_dir(env, dest).await?;
    let mut target = Target {
        env,
        dir: dest,
        range,
        partition_of_group,
        edit: VersionEdit::default(),
        keyspaces: BTreeMap::new(),
        last_seq: Seq(0),
        next_table: 1,
        linked_blobs: BTreeSet::new(),
        blob_shares: BlobShares::default(),
        sources: sources.len() as u64,
        windows: BTreeMap::new(),
    };
    for source in sources {
        let state = manifest::load_manifest(env, source).await?.state;
        let last_seq = check_flushed(env, source, options, &state).await?;
        target.last_seq = target.last_seq.max(last_seq).max(state.counters.last_seq);
        target.add_metadata(&state);
        let new_ids = target.link_tables(source, &state).await?;
        target.add_damage(&state, &new_ids);
    }
    target.write_manifest().await
}

/// The engine being built.
struct Target<'a, E: Env> {
    env: &'a E,
    dir: &'a Path,
    range: &'a ScanRange,
    partition_of_group: fn(u16) -> u16,
    /// Becomes the first record of the manifest.
    edit: VersionEdit,
    keyspaces: BTreeMap<KeyspaceId, KeyspaceOptions>,
    last_seq: Seq,
    next_table: u64,
    /// An earlier resharding may have linked one blob file into several sources.
    linked_blobs: BTreeSet<TableUid>,
    blob_shares: BlobShares,
    sources: u64,
    /// The tables of level 0 under FIFO, by their run: its time, its number, and the source.
    windows: BTreeMap<(u64, u64, PathBuf), Vec<TableId>>,
}

impl<E: Env> Target<'_, E> {
    /// Adds keyspaces, policies and sums of a source.
    fn add_metadata(&mut self, source: &ManifestState) {
        for (id, keyspace) in &source.keyspaces {
            if !self.keyspaces.contains_key(id) {
                self.keyspaces.insert(*id, keyspace.options.clone());
                // Nothing is dropped before the owner of the engine has set its new size limit.
                let widened = parse_fifo(source, *id)
                    .map(|policy| policy.map_max_bytes(|max| max.saturating_mul(self.sources)));
                let text = widened.map(|policy| policy.to_string()).or(keyspace.policy.clone());
                self.edit.policies.extend(text.map(|text| (*id, text)));
            }
        }
        for (id, keyspace) in &source.keyspaces {
            self.edit.sums.push((
                *id,
                Rc::new(clip_sums(&keyspace.sums, self.range, self.partition_of_group)),
            ));
        }
    }

    /// Adds the quarantine and the accepted losses of a source.
    fn add_damage(&mut self, source: &ManifestState, new_ids: &BTreeMap<TableId, TableId>) {
        for damaged in source.damaged.iter().filter(|damaged| damaged.overlaps(self.range)) {
            self.edit.damaged.push(match new_ids.get(&damaged.table) {
                Some(&table) => {
                    let file = file_name(&build_table_path(self.dir, table));
                    DamagedRange { table, file, ..damaged.clone() }
                }
                None => DamagedRange { table: NO_TABLE, ..damaged.clone() },
            });
        }
        for loss in &source.accepted_losses {
            if let Some(&table) = new_ids.get(&loss.table) {
                self.edit.accepted_losses.push(AcceptedLoss { table, ..*loss });
            }
        }
    }

    /// Links the tables that have keys in the range. Returns their new ids by their old ones.
    async fn link_tables(
        &mut self,
        source_dir: &Path,
        source: &ManifestState,
    ) -> Result<BTreeMap<TableId, TableId>> {
        let run_numbers = renumber_runs(source);
        let window_times = date_windows(source);
        let mut new_ids = BTreeMap::new();
        let mut linked = Vec::new();
        for meta in source.tables.iter() {
            let path = build_table_path(source_dir, meta.id);
            let Some(part) = clip_table(self.env, &path, meta, self.range, source).await? else {
                continue;
            };
            let id = TableId(self.next_table);
            self.next_table += 1;
            let link = build_table_path(self.dir, id);
            self.env.link(&path, &link).await.map_err(|e| Error::io("link", &link, &e))?;
            for blobs in meta.blobs.iter().filter(|blobs| self.linked_blobs.insert(blobs.uid)) {
                let from = build_blob_path(source_dir, blobs.uid);
                link_blob_file(self.env, &from, &build_blob_path(self.dir, blobs.uid)).await?;
            }
            new_ids.insert(meta.id, id);
            let run = run_numbers.get(&(meta.level, meta.run)).copied().unwrap_or(0);
            if let Some(&time) = window_times.get(&(meta.keyspace, meta.level, meta.run)) {
                self.windows.entry((time, run, source_dir.to_owned())).or_default().push(id);
            }
            linked.push(TableMeta { id, run, ..part });
        }
        self.blob_shares.add_source(source.tables.iter(), &linked);
        self.edit.added.append(&mut linked);
        Ok(new_ids)
    }

    async fn write_manifest(self) -> Result<()> {
        let Target { env, dir, mut edit, keyspaces, .. } = self;
        // FIFO drops the oldest run first, so the runs of all sources take turns by their times.
        let numbered = (1..).zip(self.windows.values());
        let runs: BTreeMap<TableId, u64> =
            numbered.flat_map(|(run, ids)| ids.iter().map(move |id| (*id, run))).collect();
        for meta in &mut edit.added {
            self.blob_shares.assign_to(meta);
            meta.run = runs.get(&meta.id).copied().unwrap_or(meta.run);
        }
        // A flush numbers its run by its table, which must be higher than every linked run. There
        // can be more run numbers than tables, because runs without keys in the range are not
        // linked.
        let next_table = edit.added.iter().map(|meta| meta.run + 1).fold(self.next_table, u64::max);
        let last_seq = Seq(self.last_seq.0 + SEQ_GAP);
        edit.flushed = keyspaces.keys().map(|id| (*id, last_seq)).collect();
        edit.defined = keyspaces.into_iter().collect();
        edit.counters = ManifestCounters { next_table, last_seq, wal_floor: 0 };
        let mut state = ManifestState::default();
        state.apply(&edit).map_err(|what| Error::corruption(dir, 0, what))?;
        Manifest::create(env.clone(), dir, 1, &state).await.map(drop)
    }
}

/// Creates the directory, or removes what an interrupted call left in it.
async fn clear_dir<E: Env>(env: &E, dir: &Path) -> Result<()> {
    create_dir(env, dir).await?;
    for path in env.list(dir).await.map_err(|e| Error::io("list", dir, &e))? {
        let is_ours = parse_table_id(&path).is_some()
            || parse_blob_uid(&path).is_some()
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
    Ok(())
}

/// Fails if the WAL of a source holds entries that are in no SSTable. Returns the newest sequence
/// number.
async fn check_flushed<E: Env>(
    env: &E,
    source: &Path,
    options: &Options,
    state: &ManifestState,
) -> Result<Seq> {
    let wal_floor = state.counters.wal_floor;
    let flushed = state.min_flushed();
    let mut pending = 0u64;
    let options = Rc::new(options.clone());
    let stats = Rc::new(Counters::default());
    let context = WalContext { env, dir: source, options: &options, stats: &stats };
    let replayed = replay_wal(&context, wal_floor, flushed, |seq, record, _| {
        pending += u64::from(state.is_unflushed(record.keyspace, seq));
        Ok(())
    })
    .await?;
    if pending > 0 {
        let what = format!("{pending} entries are only in the WAL: flush before linking");
        return Err(Error::corruption(source, 0, what));
    }
    Ok(replayed.last)
}

/// The part of a table inside `range`; `None` if it has no keys there.
async fn clip_table<E: Env>(
    env: &E,
    path: &Path,
    meta: &TableMeta,
    range: &ScanRange,
    source: &ManifestState,
) -> Result<Option<TableMeta>> {
    if *meta.last < *range.start || !range.is_before_end(&meta.first) {
        return Ok(None);
    }
    if *meta.first >= *range.start && range.is_before_end(&meta.last) {
        return Ok(Some(meta.clone()));
    }
    // Bounds are inclusive, so the last key before the end of the range has to be read: no two
    // engines may claim the same key.
    let table = Rc::new(Table::open_lazily(env, path, meta.uid, None).await?);
    let damaged = source.damaged.iter().filter(|damaged| damaged.table == meta.id);
    table.mark_damaged(damaged.map(|damaged| damaged.offset));
    let accepted = source.accepted_losses.iter().filter(|loss| loss.table == meta.id);
    table.mark_damaged(accepted.map(|loss| loss.offset));
    let bounds = Bounds { first: meta.first.clone(), last: meta.last.clone() };
    // The seek reads one block, and as little as possible beyond it.
    let options = CursorOptions::compaction().with_max_readahead(0);
    let mut cursor = TableCursor::new(VirtualTable { table: table.clone(), bounds }, options);
    cursor.seek(&range.start).await?;
    let first = cursor.entry().filter(|entry| range.is_before_end(entry.key));
    let Some(first) = first.map(|entry| Rc::<[u8]>::from(entry.key)) else { return Ok(None) };
    let last = match &range.end {
        Some(end) if !range.is_before_end(&meta.last) => {
            table.find_key_before(end).await?.map_or_else(|| first.clone(), Rc::from)
        }
        _ => meta.last.clone(),
    };
    let part = VirtualTable { table, bounds: Bounds { first: first.clone(), last: last.clone() } };
    // Damage must not prevent the start; too high counts only cause a needless relocation.
    let blobs = count_blob_bytes(part, &meta.blobs).await.unwrap_or_else(|_| meta.blobs.clone());
    Ok(Some(TableMeta { first, last, blobs, ..meta.clone() }))
}

/// Reads a part of a table to find how many bytes it uses of each of the table's blob files.
async fn count_blob_bytes<E: Env>(
    part: VirtualTable<E>,
    files: &[BlobRef],
) -> Result<Rc<[BlobRef]>> {
    if files.is_empty() {
        return Ok(Rc::default());
    }
    let mut counted: Vec<_> = files.iter().map(|blobs| BlobRef { bytes: 0, ..*blobs }).collect();
    let mut cursor = TableCursor::new(part, CursorOptions::compaction());
    cursor.seek(&[]).await?;
    while let Some(entry) = cursor.entry() {
        if let Some(handle) = BlobHandle::of(&entry)
            && let Ok(at) = files.binary_search_by_key(&handle.uid, |blobs| blobs.uid)
        {
            counted[at].bytes += handle.disk_bytes();
        }
        cursor.advance().await?;
    }
    Ok(counted.into())
}

/// The sums of the partitions that start in `range`.
fn clip_sums(sums: &Sums, range: &ScanRange, partition_of_group: fn(u16) -> u16) -> Sums {
    let mut clipped = Sums::default();
    for (group, sums) in sums.iter() {
        let partition = &partition_of_group(group).to_be_bytes()[..];
        if partition >= &range.start[..] && range.is_before_end(partition) {
            clipped.add_group(group, sums);
        }
    }
    clipped
}

/// The policy of a keyspace, if that is FIFO.
fn parse_fifo(state: &ManifestState, keyspace: KeyspaceId) -> Option<CompactionPolicy> {
    let text = state.keyspaces.get(&keyspace)?.policy.as_ref()?;
    text.parse().ok().filter(CompactionPolicy::is_fifo)
}

/// A time for each run of level 0 under FIFO, by keyspace, level and run. The times of a keyspace
/// rise with its runs, even if the clock has not.
fn date_windows(state: &ManifestState) -> BTreeMap<(KeyspaceId, u8, u64), u64> {
    let mut times = BTreeMap::new();
    for meta in state.tables.iter().filter(|meta| meta.level == 0) {
        let time = times.entry((meta.keyspace, meta.level, meta.run)).or_default();
        *time = meta.written.newest.max(*time);
    }
    times.retain(|(keyspace, ..), _| parse_fifo(state, *keyspace).is_some());
    let mut newer = BTreeMap::new();
    for ((keyspace, ..), time) in times.iter_mut().rev() {
        *time = *newer
            .entry(*keyspace)
            .and_modify(|newer| *newer = (*time).min(*newer))
            .or_insert(*time);
    }
    times
}

/// Numbers the runs of each level by age, from 1. Keys of different sources never overlap, so runs
/// that get the same number become one.
fn renumber_runs(state: &ManifestState) -> BTreeMap<(u8, u64), u64> {
    let runs: BTreeSet<_> = state.tables.iter().map(|meta| (meta.level, meta.run)).collect();
    let mut numbers = BTreeMap::new();
    let mut last_level = 0;
    let mut number = 0;
    for (level, run) in runs {
        number = if level == last_level { number + 1 } else { 1 };
        last_level = level;
        numbers.insert((level, run), number);
    }
    numbers
}
