//! Collects the garbage of blob files, in rounds.
//!
//! A round selects *victims*, the files with the most garbage. From then on every compaction
//! relocates their values, and the SSTables that still refer to them are rewritten in place while
//! no compaction is due. The victims disappear with the last of those tables. A round has no
//! durable state: after a restart, half-emptied victims are the first to be selected again.
//!
//! On a full disk, relocations and compactions alternate, because either may be the only job that
//! fits and frees space. Those compactions relocate nothing.
//!
//! Limits are shares of the whole keyspace, because a round may have to rewrite all its SSTables.

use super::job::{CompactionJob, JobPurpose};
use crate::blob::Blob;
use crate::engine::KeyspaceTree;
use crate::env::Env;
use crate::{TableId, TableUid};
use std::collections::BTreeSet;

/// A round starts when garbage exceeds 1/4 of the keyspace.
const START_DIVISOR: u64 = 4;
/// After the disk was full, and in a [reclamation](super::reclamation), a round starts when garbage
/// exceeds 1/16 of the keyspace.
const THOROUGH_START_DIVISOR: u64 = 16;
/// With garbage above 1/2 of the keyspace, a round goes before other compactions, whose debt then
/// slows writers down.
const URGENT_DIVISOR: u64 = 2;
/// A round relocates at most 1/8 of the keyspace, which is the free space that it needs.
const ROUND_DIVISOR: u64 = 8;
/// Every compaction relocates the values of blob files below 1/64 of a memtable. Otherwise each
/// flush with a single large value would leave a file.
const SMALL_FILE_DIVISOR: u64 = 64;

#[derive(Debug, Default)]
pub(crate) struct BlobCollector {
    victims: BTreeSet<TableUid>,
    /// Tables that refer to victims; empty between rounds.
    tables: BTreeSet<TableId>,
    /// Files that become victims whatever their garbage, so that their values get the current options.
    outdated: BTreeSet<TableUid>,
    /// Bytes that a round may relocate after the disk was full: one memtable, doubled each round.
    full_disk_budget: Option<u64>,
    /// Set until the compactor has no more work.
    is_thorough: bool,
}

impl BlobCollector {
    pub fn is_victim(&self, uid: TableUid) -> bool {
        self.victims.contains(&uid)
    }

    pub fn collect_thoroughly(&mut self) {
        self.is_thorough = true;
    }

    pub fn rewrite_files(&mut self, files: BTreeSet<TableUid>) {
        self.outdated = files;
        self.collect_thoroughly();
    }

    pub fn on_idle(&mut self) {
        self.is_thorough = false;
    }
}

impl<E: Env> KeyspaceTree<E> {
    /// Whether a compaction moves this blob to a new file.
    pub(super) fn is_due_for_relocation(&self, blob: &Blob<'_, E>, purpose: JobPurpose) -> bool {
        if purpose != JobPurpose::Relocation && self.compactor.job_without_space().is_some() {
            return false;
        }
        blob.sizes.total_bytes < self.options().memtable_bytes as u64 / SMALL_FILE_DIVISOR
            || self.compactor.is_victim(blob.handle.uid)
    }

    fn has_garbage_above(&self, divisor: u64) -> bool {
        let garbage = self.versions.blobs().garbage_bytes();
        garbage > 0 && garbage > self.versions.disk_bytes() / divisor
    }

    /// Whether the round goes before compactions that are due or `suspended`.
    pub(super) fn is_relocation_first(&self, suspended: &[CompactionJob<E>]) -> bool {
        match self.compactor.job_without_space() {
            Some(purpose) => purpose != JobPurpose::Relocation,
            None => suspended.is_empty() && self.has_garbage_above(URGENT_DIVISOR),
        }
    }

    fn is_round_due(&self) -> bool {
        let collector = self.compactor.blobs();
        let is_thorough = collector.is_thorough || collector.full_disk_budget.is_some();
        let divisor = if is_thorough { THOROUGH_START_DIVISOR } else { START_DIVISOR };
        collector.tables.is_empty()
            && (!collector.outdated.is_empty() || self.has_garbage_above(divisor))
    }

    /// Whether a round is due or can continue.
    pub(super) fn has_blob_work(&self) -> bool {
        self.find_victim_table().is_some() || self.is_round_due()
    }

    /// Rounds relocate about as many bytes as they free.
    pub fn estimate_blob_debt(&self) -> u64 {
        if self.has_blob_work() { self.versions.blobs().garbage_bytes() } else { 0 }
    }

    /// Starts a round if one is due. Runs between steps, so no output in progress refers to a
    /// victim.
    pub(super) async fn plan_blob_round(&self) {
        self.update_round();
        if !self.is_round_due() {
            return;
        }
        let budget = self.compactor.blobs().full_disk_budget.unwrap_or(u64::MAX);
        let budget = budget.min(self.versions.disk_bytes() / ROUND_DIVISOR);
        let mut victims =
            self.versions.blobs().select_wanted(&mut self.compactor.blobs_mut().outdated, budget);
        if victims.is_empty() && self.has_garbage_above(THOROUGH_START_DIVISOR) {
            victims = self.versions.blobs().select_victims(budget);
        }
        let mut tables = BTreeSet::new();
        for (_, live) in self.versions.current().tables() {
            if live.blobs().refs().iter().any(|blobs| victims.contains(&blobs.uid)) {
                tables.insert(live.id);
            }
            self.env.coop().await;
        }
        let mut collector = self.compactor.blobs_mut();
        collector.outdated.retain(|uid| !victims.contains(uid));
        collector.victims = victims;
        collector.tables = tables;
    }

    /// Ends the round if it is complete, or too large for a full disk.
    fn update_round(&self) {
        self.find_victim_table();
        let mut collector = self.compactor.blobs_mut();
        if collector.tables.is_empty() && !collector.victims.is_empty() {
            collector.victims.clear();
            let usual = self.versions.disk_bytes() / ROUND_DIVISOR;
            let doubled = collector.full_disk_budget.map(|bytes| bytes * 2);
            collector.full_disk_budget = doubled.filter(|bytes| *bytes < usual);
        }
        let is_disk_full = self.is_disk_full() || self.wal.is_disk_full();
        let smallest = Some(self.options().memtable_bytes as u64);
        if is_disk_full && collector.full_disk_budget != smallest {
            *collector = BlobCollector { full_disk_budget: smallest, ..BlobCollector::default() };
        }
    }

    /// A readable table that refers to a victim. Removes tables that were compacted away from the
    /// round.
    fn find_victim_table(&self) -> Option<TableId> {
        let unreadable = self.unreadable_ids();
        let tables = &mut self.compactor.blobs_mut().tables;
        loop {
            let id = *tables.iter().find(|id| !unreadable.contains(id))?;
            if self.versions.find(id).is_some() {
                return Some(id);
            }
            tables.remove(&id);
        }
    }

    /// Rewrites the next table of the round in place.
    pub(super) fn pick_blob_job(&self) -> Option<CompactionJob<E>> {
        let id = self.find_victim_table()?;
        let policy = self.compactor.policy();
        let mut job = CompactionJob::in_place(id, JobPurpose::Relocation, &self.versions, policy)?;
        // A relocation leaves the level's compaction position unchanged.
        job.position = self.compactor.positions()[job.level].clone();
        Some(job)
    }
}
