//! The state that a manifest describes: the sum of its version edits.

use super::edit::{ManifestCounters, TableMeta, VersionEdit};
use super::quarantine::{AcceptedLoss, DamagedRange};
use super::{GROUPS_PER_YIELD, TABLES_PER_YIELD};
use crate::env::Env;
use crate::sums::Sums;
use crate::{KeyspaceId, KeyspaceOptions, ScanRange, Seq, TableId, TableUid};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A keyspace as the manifest records it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeyspaceState {
    pub options: KeyspaceOptions,
    /// Compaction policy as text; `None` until one was set.
    pub policy: Option<String>,
    /// Records up to here are in SSTables and sums, or older than the keyspace; replay skips them.
    pub flushed: Seq,
    /// Includes the additions of all records up to `flushed`, and of all ingested SSTables.
    pub sums: Rc<Sums>,
}

/// The live SSTables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ManifestTables {
    by_id: BTreeMap<TableId, TableMeta>,
    /// Index by run and first key, which finds the tables that a new one would overlap.
    by_key: BTreeMap<TableKey, TableId>,
}

/// Keyspace, level and number of the run, and first key.
type TableKey = (KeyspaceId, u8, u64, Rc<[u8]>);

fn build_table_key(table: &TableMeta) -> TableKey {
    (table.keyspace, table.level, table.run, table.first.clone())
}

fn has_overlap(a: &TableMeta, b: &TableMeta) -> bool {
    (a.keyspace, a.level, a.run) == (b.keyspace, b.level, b.run)
        && a.first <= b.last
        && b.first <= a.last
}

/// The tables that an edit removes, one by one or with their keyspace.
struct Removals<'a> {
    tables: &'a BTreeSet<TableId>,
    keyspaces: &'a BTreeSet<KeyspaceId>,
}

impl Removals<'_> {
    fn contains(&self, table: &TableMeta) -> bool {
        self.tables.contains(&table.id) || self.keyspaces.contains(&table.keyspace)
    }
}

impl ManifestTables {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn get(&self, id: TableId) -> Option<&TableMeta> {
        self.by_id.get(&id)
    }

    /// The tables in ascending order of id.
    pub fn iter(&self) -> impl Iterator<Item = &TableMeta> {
        self.by_id.values()
    }

    pub fn remove(&mut self, id: TableId) -> Option<TableMeta> {
        let table = self.by_id.remove(&id)?;
        self.by_key.remove(&build_table_key(&table));
        Some(table)
    }

    fn insert(&mut self, table: TableMeta) {
        self.by_key.insert(build_table_key(&table), table.id);
        self.by_id.insert(table.id, table);
    }

    /// Removes up to `max` tables of a keyspace; false if there are no more.
    fn remove_keyspace(&mut self, id: KeyspaceId, max: usize) -> bool {
        let first: TableKey = (id, 0, 0, Rc::default());
        let tables = self.by_key.range(first..).take_while(|((keyspace, ..), _)| *keyspace == id);
        let tables: Vec<TableId> = tables.map(|(_, id)| *id).take(max).collect();
        tables.iter().for_each(|table| drop(self.remove(*table)));
        !tables.is_empty()
    }

    /// A table of the same run that overlaps `table` and is not among the `removals`.
    fn find_overlap(&self, table: &TableMeta, removals: &Removals<'_>) -> Option<&TableMeta> {
        let key = build_table_key(table);
        // The tables of a run do not overlap, so only the next one on each side can.
        let kept =
            |(_, id): (&TableKey, &TableId)| self.get(*id).filter(|live| !removals.contains(live));
        let before = self.by_key.range(..&key).rev().find_map(kept);
        let after = self.by_key.range(&key..).find_map(kept);
        before.into_iter().chain(after).find(|other| has_overlap(table, other))
    }
}

/// The sum of all edits of a manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ManifestState {
    /// Tables of a dropped keyspace stay until [`ManifestState::forget_tables`], which runs before
    /// the keyspace's id is used again.
    pub tables: ManifestTables,
    /// Damage whose loss was not accepted.
    pub damaged: Vec<DamagedRange>,
    /// Damaged blocks of live SSTables whose loss was accepted.
    pub accepted_losses: Vec<AcceptedLoss>,
    /// All keyspaces; always contains the default one.
    pub keyspaces: BTreeMap<KeyspaceId, KeyspaceState>,
    pub counters: ManifestCounters,
}

impl Default for ManifestState {
    fn default() -> Self {
        ManifestState {
            tables: ManifestTables::default(),
            damaged: Vec::new(),
            accepted_losses: Vec::new(),
            keyspaces: BTreeMap::from([(KeyspaceId::DEFAULT, KeyspaceState::default())]),
            counters: ManifestCounters::default(),
        }
    }
}

impl ManifestState {
    /// Clones the state without blocking other tasks for long.
    pub async fn copy<E: Env>(&self, env: &E) -> Self {
        let mut tables = ManifestTables::default();
        for (n, table) in self.live_tables().enumerate() {
            if n % TABLES_PER_YIELD == TABLES_PER_YIELD - 1 {
                env.coop().await;
            }
            tables.insert(table.clone());
        }
        ManifestState {
            tables,
            damaged: self.damaged.clone(),
            accepted_losses: self.accepted_losses.clone(),
            keyspaces: self.keyspaces.clone(),
            counters: self.counters,
        }
    }

    /// Applies an edit. Returns a description of the contradiction and changes nothing if
    /// [`ManifestState::check_edit`] fails.
    pub fn apply(&mut self, edit: &VersionEdit) -> Result<(), String> {
        self.check_edit(edit)?;
        for id in &edit.dropped {
            self.tables.remove_keyspace(*id, usize::MAX);
        }
        self.apply_checked(edit);
        Ok(())
    }

    /// The tables of keyspaces that were not dropped, by id.
    pub fn live_tables(&self) -> impl Iterator<Item = &TableMeta> {
        self.tables.iter().filter(|table| self.keyspaces.contains_key(&table.keyspace))
    }

    /// The blob files that live tables refer to, with the bytes of all their pieces.
    pub fn blob_files(&self) -> BTreeMap<TableUid, u64> {
        let mut files = BTreeMap::new();
        for table in self.live_tables() {
            files.extend(table.blobs.iter().map(|blobs| (blobs.uid, blobs.total_bytes)));
        }
        files
    }

    /// Removes up to 64 tables of a dropped keyspace; false if there are no more.
    pub fn forget_tables(&mut self, dropped: KeyspaceId) -> bool {
        self.tables.remove_keyspace(dropped, TABLES_PER_YIELD)
    }

    /// Fails if the edit contradicts the state. Its cost does not grow with the number of tables.
    pub fn check_edit(&self, edit: &VersionEdit) -> Result<(), String> {
        let mut dropped = BTreeSet::new();
        for id in &edit.dropped {
            let exists = *id != KeyspaceId::DEFAULT && self.keyspaces.contains_key(id);
            if !exists || !dropped.insert(*id) {
                return Err(format!("edit drops keyspace {id}, which does not exist"));
            }
        }
        let mut known: BTreeSet<KeyspaceId> = edit.defined.iter().map(|(id, _)| *id).collect();
        known.extend(self.keyspaces.keys().copied().filter(|id| !dropped.contains(id)));
        if let Some((id, _)) = edit.policies.iter().find(|(id, _)| !known.contains(id)) {
            return Err(format!("edit sets the policy of the unknown keyspace {id}"));
        }
        if let Some(table) = edit.added.iter().find(|table| !known.contains(&table.keyspace)) {
            let id = table.id.0;
            let keyspace = table.keyspace;
            return Err(format!("edit adds table {id} to the unknown keyspace {keyspace}"));
        }
        if let Some((id, _)) = edit.flushed.iter().find(|(id, _)| !known.contains(id)) {
            return Err(format!("edit flushes the unknown keyspace {id}"));
        }
        if let Some((id, _)) = edit.sums.iter().find(|(id, _)| !known.contains(id)) {
            return Err(format!("edit changes sums of the unknown keyspace {id}"));
        }
        self.check_tables(edit, &dropped)
    }

    fn check_tables(
        &self,
        edit: &VersionEdit,
        dropped: &BTreeSet<KeyspaceId>,
    ) -> Result<(), String> {
        let mut removed = BTreeSet::new();
        for id in &edit.removed {
            if self.tables.get(*id).is_none() || !removed.insert(*id) {
                return Err(format!("edit removes table {}, which is not live", id.0));
            }
        }
        let removals = Removals { tables: &removed, keyspaces: dropped };
        let mut ids = BTreeSet::new();
        for table in &edit.added {
            let is_live = self.tables.get(table.id).is_some_and(|live| !removals.contains(live));
            if is_live || !ids.insert(table.id) {
                return Err(format!("edit adds table {} twice", table.id.0));
            }
        }
        let mut added: Vec<&TableMeta> = edit.added.iter().collect();
        added.sort_by_key(|table| build_table_key(table));
        let between = added.windows(2).find(|pair| has_overlap(pair[0], pair[1]));
        let with_live = || {
            let mut pairs =
                added.iter().map(|new| (*new, self.tables.find_overlap(new, &removals)));
            pairs.find_map(|(new, live)| Some((new, live?)))
        };
        match between.map(|pair| (pair[0], pair[1])).or_else(with_live) {
            Some((a, b)) => {
                Err(format!("edit makes tables {} and {} of one run overlap", a.id.0, b.id.0))
            }
            None => Ok(()),
        }
    }

    /// Applies an edit that passed [`ManifestState::check_edit`], except that the tables of dropped
    /// keyspaces are still to be forgotten.
    pub fn apply_checked(&mut self, edit: &VersionEdit) {
        for id in &edit.removed {
            self.tables.remove(*id);
        }
        for id in &edit.dropped {
            self.keyspaces.remove(id);
            self.damaged.retain(|range| range.keyspace != *id);
            self.accepted_losses.retain(|loss| loss.keyspace != *id);
        }
        for (id, options) in &edit.defined {
            self.keyspaces.entry(*id).or_default().options = options.clone();
        }
        for (id, policy) in &edit.policies {
            self.keyspaces.entry(*id).or_default().policy = Some(policy.clone());
        }
        edit.added.iter().for_each(|table| self.tables.insert(table.clone()));
        self.apply_damage(edit);
        for (id, seq) in &edit.flushed {
            self.keyspaces.entry(*id).or_default().flushed = *seq;
        }
        for (id, deltas) in &edit.sums {
            Rc::make_mut(&mut self.keyspaces.entry(*id).or_default().sums).add_all(deltas);
        }
        self.counters = edit.counters;
    }

    /// Adds deltas to the sums of a keyspace without blocking other tasks for long: those of 1024
    /// partitions take 2 MiB.
    pub async fn add_sums<E: Env>(&mut self, env: &E, keyspace: KeyspaceId, deltas: &Sums) {
        let sums = Rc::make_mut(&mut self.keyspaces.entry(keyspace).or_default().sums);
        for (n, (group, deltas)) in deltas.iter().enumerate() {
            if n % GROUPS_PER_YIELD == GROUPS_PER_YIELD - 1 {
                env.coop().await;
            }
            sums.add_group(group, deltas);
        }
    }

    fn apply_damage(&mut self, edit: &VersionEdit) {
        edit.accepted.iter().for_each(|(id, range)| self.accept_loss(*id, range));
        self.accepted_losses.extend_from_slice(&edit.accepted_losses);
        // Once compaction has replaced an SSTable, its blocks are not read again.
        self.accepted_losses.retain(|loss| self.tables.get(loss.table).is_some());
        self.damaged.extend_from_slice(&edit.damaged);
    }

    fn accept_loss(&mut self, keyspace: KeyspaceId, range: &ScanRange) {
        let accepted: Vec<_> = self
            .damaged
            .extract_if(.., |damaged| damaged.keyspace == keyspace && damaged.overlaps(range))
            .collect();
        for damaged in accepted {
            self.damaged.extend(damaged.without(range));
            // The block is listed already if the loss of another part of its keys was accepted.
            let loss =
                AcceptedLoss::of(&damaged).filter(|loss| !self.accepted_losses.contains(loss));
            self.accepted_losses.extend(loss);
        }
    }

    /// The edit that turns an empty state into this one, without its tables: the first record of a
    /// manifest.
    pub fn as_edit_without_tables(&self) -> VersionEdit {
        let keyspaces = || self.keyspaces.iter();
        VersionEdit {
            defined: keyspaces().map(|(id, state)| (*id, state.options.clone())).collect(),
            policies: keyspaces()
                .filter_map(|(id, state)| Some((*id, state.policy.clone()?)))
                .collect(),
            damaged: self.damaged.clone(),
            accepted_losses: self.accepted_losses.clone(),
            flushed: keyspaces().map(|(id, state)| (*id, state.flushed)).collect(),
            sums: keyspaces().map(|(id, state)| (*id, state.sums.clone())).collect(),
            counters: self.counters,
            ..VersionEdit::default()
        }
    }

    /// Up to this entry the SSTables of all keyspaces are complete; replay starts after it.
    pub fn min_flushed(&self) -> Seq {
        self.keyspaces.values().map(|keyspace| keyspace.flushed).min().unwrap_or_default()
    }

    /// Newest entry that any keyspace has flushed.
    pub fn max_flushed(&self) -> Seq {
        self.keyspaces.values().map(|keyspace| keyspace.flushed).max().unwrap_or_default()
    }

    /// Whether replay must apply an entry: no SSTable holds it and its keyspace still exists.
    pub fn is_unflushed(&self, keyspace: KeyspaceId, seq: Seq) -> bool {
        self.keyspaces.get(&keyspace).is_some_and(|state| seq > state.flushed)
    }
}
