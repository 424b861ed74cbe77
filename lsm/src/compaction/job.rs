//! A compaction in progress: the SSTables it still has to read, and where its output goes.
//!
//! A job can have thousands of inputs, but a step only reads the next few of each run. So the
//! inputs are positions in the runs of the current version, and a step moves them on.

use super::CompactionPolicy;
use super::picker::{Action, CompactionPick};
use super::shape::{Shape, TableSpan};
use crate::TableId;
use crate::env::Env;
use crate::stats::LEVELS;
use crate::version::{LiveTable, PlacedTable, Run, RunId, Version, VersionSet};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

/// Maximum number of SSTables that one version edit moves or drops.
const MAX_EDIT_TABLES: usize = 128;

/// Consecutive SSTables of one run that a job still has to read.
pub(super) struct JobInput<E: Env> {
    pub id: RunId,
    pub run: Rc<Run<E>>,
    pub positions: Range<usize>,
}

impl<E: Env> JobInput<E> {
    pub fn tables(&self) -> impl Iterator<Item = &Rc<LiveTable<E>>> {
        self.run.tables().range(self.positions.clone())
    }

    fn is_current(&self, version: &Version<E>) -> bool {
        version.find_run(self.id).is_some_and(|run| Rc::ptr_eq(run, &self.run))
    }

    /// `live` must belong to this run.
    fn contains(&self, live: &LiveTable<E>) -> bool {
        self.positions.contains(&self.run.position(live.smallest()))
    }

    fn span(&self) -> TableSpan<'_> {
        self.run.shape.span(self.positions.clone())
    }

    pub fn bytes(&self) -> u64 {
        self.span().bytes()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JobPurpose {
    /// Brings the tree closer to its policy.
    Policy,
    /// Rewrites one SSTable in place because its metadata is damaged on disk.
    Rewrite,
    /// Rewrites one SSTable in place to collect the garbage of its blob files.
    Relocation,
    /// Rewrites all runs, on request or because much of them is obsolete.
    Reclamation,
}

/// What unfinished jobs have done, beyond what the shape of the tree shows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct JobProgress {
    /// How far the job has come that removes runs from each level, 0 to 1.
    pub done: [f64; LEVELS],
    /// For each level, the part of a new run that a job has yet to write.
    pub unwritten: [f64; LEVELS],
    pub bytes_left: u64,
}

impl JobProgress {
    pub(super) fn of<E: Env>(jobs: &[CompactionJob<E>]) -> Self {
        let mut progress = JobProgress::default();
        let rewrites = jobs.iter().filter(|job| job.action == Action::Compact);
        for job in rewrites.filter(|job| job.purpose != JobPurpose::Rewrite) {
            let done = (job.read_entries as f64 / job.input_entries.max(1) as f64).min(1.0);
            progress.done[job.level] = done;
            progress.bytes_left += job.count_input_bytes();
            if job.has_own_run && job.output.is_some() {
                // The runs of level 0 stand for their output until the job ends.
                progress.unwritten[job.output_level] =
                    if job.level == 0 { 1.0 } else { 1.0 - done };
            }
        }
        progress
    }
}

pub(super) struct CompactionJob<E: Env> {
    pub action: Action,
    /// Level of the upper inputs.
    pub level: usize,
    /// What is left to read.
    pub inputs: Vec<JobInput<E>>,
    /// Largest key of the upper inputs: the next job of the level continues after it.
    pub position: Vec<u8>,
    /// The policy under which the job was picked.
    pub policy: Rc<CompactionPolicy>,
    pub purpose: JobPurpose,
    output_level: usize,
    /// `None` until [`CompactionJob::ensure_output_run`] has chosen a new run.
    output_run: Option<u64>,
    /// The output run as the last step left it; `None` if it does not exist yet.
    output: Option<Rc<Run<E>>>,
    /// The output is a new run.
    has_own_run: bool,
    input_entries: u64,
    pub read_entries: u64,
}

impl<E: Env> CompactionJob<E> {
    /// `pick` must be made from the current version; `None` if an input is missing in it.
    pub fn new(
        pick: CompactionPick,
        versions: &VersionSet<E>,
        policy: Rc<CompactionPolicy>,
    ) -> Option<Self> {
        let version = versions.current();
        let mut inputs = Vec::new();
        for (run, ids) in &pick.upper {
            let id = RunId { level: pick.level, run: *run };
            inputs.extend(find_inputs(versions, &version, id, ids)?);
        }
        if let Some((run, ids)) = &pick.middle {
            let id = RunId { level: pick.level + 1, run: *run };
            inputs.extend(find_inputs(versions, &version, id, ids)?);
        }
        let last_keys = inputs.iter().filter_map(|input| Some(input.span().key_range()?.last));
        let position = last_keys.max().unwrap_or_default().to_vec();
        if let Some(run) = pick.output_run.filter(|_| !pick.lower.is_empty()) {
            let id = RunId { level: pick.output_level, run };
            inputs.extend(find_inputs(versions, &version, id, &pick.lower)?);
        }
        let mut job = CompactionJob {
            action: pick.action,
            level: pick.level,
            inputs,
            position,
            policy,
            purpose: JobPurpose::Policy,
            output_level: pick.output_level,
            output_run: pick.output_run,
            output: None,
            has_own_run: pick.output_run.is_none(),
            input_entries: 0,
            read_entries: 0,
        };
        let tables = job.inputs.iter().flat_map(JobInput::tables);
        job.input_entries = tables.map(|live| live.info().entries).sum();
        job.output = job.find_output(&version);
        Some(job)
    }

    /// Rewrites one SSTable in place; `None` if it is not in the current version.
    pub fn in_place(
        id: TableId,
        purpose: JobPurpose,
        versions: &VersionSet<E>,
        policy: Rc<CompactionPolicy>,
    ) -> Option<Self> {
        let (run, _) = versions.find(id)?;
        let pick = CompactionPick {
            action: Action::Compact,
            level: run.level,
            upper: vec![(run.run, vec![id])],
            middle: None,
            lower: Vec::new(),
            output_level: run.level,
            output_run: Some(run.run),
        };
        Self::new(pick, versions, policy).map(|job| job.with_purpose(purpose))
    }

    pub fn with_purpose(self, purpose: JobPurpose) -> Self {
        CompactionJob { purpose, ..self }
    }

    pub fn count_input_bytes(&self) -> u64 {
        self.inputs.iter().map(JobInput::bytes).sum()
    }

    fn find_output(&self, version: &Version<E>) -> Option<Rc<Run<E>>> {
        let id = RunId { level: self.output_level, run: self.output_run? };
        version.find_run(id).cloned()
    }

    /// Whether a suspended job may continue: the policy is the same, and no other job has changed a
    /// run that this one reads or writes.
    pub fn is_current(&self, version: &Version<E>, policy: &Rc<CompactionPolicy>) -> bool {
        let is_output_same = match (&self.output, self.find_output(version)) {
            (Some(old), Some(new)) => Rc::ptr_eq(old, &new),
            (old, new) => old.is_none() && new.is_none(),
        };
        Rc::ptr_eq(&self.policy, policy)
            && is_output_same
            && self.inputs.iter().all(|input| input.is_current(version))
    }

    /// Whether the job compacts level 0, but has more left to read in other levels.
    pub fn is_holding_up_level0(&self) -> bool {
        let own = self.inputs.iter().filter(|input| input.id.level == 0);
        let own: u64 = own.map(JobInput::bytes).sum();
        self.level == 0 && self.count_input_bytes() - own > own
    }

    /// Whether the job reads none of the unreadable tables.
    pub fn can_read(&self, versions: &VersionSet<E>, unreadable: &BTreeSet<TableId>) -> bool {
        self.action != Action::Compact || !unreadable.iter().any(|id| self.has_input(versions, *id))
    }

    fn has_input(&self, versions: &VersionSet<E>, id: TableId) -> bool {
        let Some((run, live)) = versions.find(id) else { return false };
        self.inputs.iter().any(|input| input.id == run && input.contains(&live))
    }

    /// The run that the output joins. `new_number` numbers it if it does not exist yet.
    pub fn ensure_output_run(&mut self, new_number: impl FnOnce() -> u64) -> RunId {
        let run = *self.output_run.get_or_insert_with(new_number);
        RunId { level: self.output_level, run }
    }

    /// The next inputs, as many as one version edit may move or drop, and how many of them belong
    /// to each element of [`CompactionJob::inputs`].
    pub fn select_next_tables(&self) -> (Vec<PlacedTable<E>>, Vec<usize>) {
        let mut tables = Vec::new();
        let counts = self.inputs.iter().map(|input| {
            let before = tables.len();
            let next = input.tables().take(MAX_EDIT_TABLES - before);
            tables.extend(next.map(|live| (input.id, live.clone())));
            tables.len() - before
        });
        let counts = counts.collect();
        (tables, counts)
    }

    /// Moves the inputs to their runs in `version`, the first one after a step. `finished` has the
    /// number of tables that the step read completely, for each element of
    /// [`CompactionJob::inputs`].
    ///
    /// A step reads and replaces a run from the front, so the distance of the remaining tables from
    /// the end of the run does not change.
    pub fn advance(&mut self, version: &Version<E>, finished: &[usize]) {
        for (input, finished) in self.inputs.iter_mut().zip(finished) {
            let left = input.positions.len() - finished;
            let behind = input.run.tables().len() - input.positions.end;
            let run = version.find_run(input.id).filter(|_| left > 0);
            input.positions = run.map_or(0..0, |run| {
                let end = run.tables().len() - behind;
                end - left..end
            });
            input.run = run.unwrap_or(&input.run).clone();
        }
        self.inputs.retain(|input| !input.positions.is_empty());
        self.output = self.find_output(version);
    }
}

/// Finds the tables of a pick in their run. They are consecutive, unless the job drops them; such a
/// job only gets the first [`MAX_EDIT_TABLES`], and the next pick finds the others.
fn find_inputs<E: Env>(
    versions: &VersionSet<E>,
    version: &Version<E>,
    id: RunId,
    tables: &[TableId],
) -> Option<Vec<JobInput<E>>> {
    let run = version.find_run(id)?;
    let position = |table: &TableId| {
        let (found, live) = versions.find(*table)?;
        (found == id).then(|| run.position(live.smallest()))
    };
    let input = |positions| JobInput { id, run: run.clone(), positions };
    let start = position(tables.first()?)?;
    let consecutive = run.shape.tables.range(start..start + tables.len()).map(|table| &table.id);
    if consecutive.eq(tables) {
        return Some(vec![input(start..start + tables.len())]);
    }
    let positions: Option<BTreeSet<usize>> =
        tables.iter().take(MAX_EDIT_TABLES).map(position).collect();
    Some(positions?.into_iter().map(|at| input(at..at + 1)).collect())
}

impl Shape {
    pub fn of<E: Env>(version: &Version<E>) -> Self {
        let runs = |runs: &Vec<Rc<Run<E>>>| runs.iter().map(|run| run.shape.clone()).collect();
        Shape { levels: version.levels.iter().map(runs).collect() }
    }
}
