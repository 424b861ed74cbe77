//! Minimizes a failing run: shorter, with fewer faults and fewer client operations, as long as it
//! fails with the same kind of violation.

use std::collections::BTreeSet;

use super::operations::{Operation, StepSelection};
use super::{Options, Report};

#[derive(Debug, Clone)]
pub struct MinimizedRun {
    /// Options that repeat the minimized run.
    pub options: Options,
    pub report: Report,
    /// Number of runs the search took.
    pub runs: u64,
}

impl MinimizedRun {
    pub fn operations(&self) -> &[Operation] {
        &self.report.operations
    }
}

/// The first words of a violation, without keys and numbers.
pub fn classify_violation(violation: &str) -> String {
    let (_, what) = violation.split_once(": ").unwrap_or(("", violation));
    let words = what.split_whitespace().filter(|it| !it.contains(|c: char| c.is_ascii_digit()));
    words.take(4).flat_map(|word| [word, " "]).collect()
}

/// Calls `run` at most `max_runs` times.
pub fn minimize_run(
    options: &Options,
    report: Report,
    max_runs: u64,
    run: impl FnMut(&Options) -> Report,
) -> MinimizedRun {
    let kinds = report.violations.iter().map(|violation| classify_violation(violation)).collect();
    let options = Options {
        fault_ids: Some(report.fault_ids.iter().copied().collect()),
        millis: Some(report.millis),
        ..options.clone()
    };
    let best = MinimizedRun { options, report, runs: 0 };
    let mut search = Minimizer { best, kinds, max_runs, run };
    let mut before = None;
    while before != Some(search.size()) {
        before = Some(search.size());
        search.shorten_chaos_phase();
        search.drop_faults();
        search.drop_operations();
    }
    search.best
}

struct Minimizer<F> {
    best: MinimizedRun,
    kinds: BTreeSet<String>,
    max_runs: u64,
    run: F,
}

impl<F: FnMut(&Options) -> Report> Minimizer<F> {
    fn options(&self) -> &Options {
        &self.best.options
    }

    fn size(&self) -> (Option<u64>, usize, usize) {
        let Options { millis, fault_ids, .. } = self.options();
        (*millis, fault_ids.as_ref().map_or(0, BTreeSet::len), self.best.operations().len())
    }

    /// Runs with `options` and adopts them if the run still fails with the same kind of violation.
    fn try_options(&mut self, options: Options) -> bool {
        if self.best.runs >= self.max_runs {
            return false;
        }
        self.best.runs += 1;
        let report = (self.run)(&options);
        let fails =
            report.violations.iter().any(|what| self.kinds.contains(&classify_violation(what)));
        if fails {
            self.best = MinimizedRun { options, report, runs: self.best.runs };
        }
        fails
    }

    /// Ends the chaos phase earlier. The time before its end does not change, so bisection works.
    fn shorten_chaos_phase(&mut self) {
        let mut passes = 0;
        let mut fails = self.options().millis.unwrap_or(0);
        while fails > passes + 1 + fails / 64 {
            let middle = passes + (fails - passes) / 2;
            let shorter = Options { millis: Some(middle), ..self.options().clone() };
            match self.try_options(shorter) {
                true => fails = middle,
                false => passes = middle,
            }
        }
    }

    /// Leaves out planned faults: all, halves, quarters, down to single ones.
    fn drop_faults(&mut self) {
        let mut part = self.options().fault_ids.as_ref().map_or(0, BTreeSet::len);
        while part > 0 {
            let plan: Vec<u64> = self.options().fault_ids.iter().flatten().copied().collect();
            for drop in plan.chunks(part) {
                let mut fewer = self.options().clone();
                if let Some(fault_ids) = &mut fewer.fault_ids {
                    fault_ids.retain(|number| !drop.contains(number));
                }
                if fewer.fault_ids != self.options().fault_ids {
                    self.try_options(fewer);
                }
            }
            part /= 2;
        }
    }

    /// Leaves out client operations: all, halves, quarters, down to single ones. They are ordered
    /// by key, so operations on unrelated keys go first. Remaining operations retain their start
    /// times.
    fn drop_operations(&mut self) {
        let mut part = self.best.operations().len();
        while part > 0 {
            let plan: Vec<Operation> = self.best.operations().to_vec();
            for drop in plan.chunks(part) {
                let dropped: BTreeSet<_> = drop.iter().map(|operation| operation.step).collect();
                let before = self.best.operations();
                let kept: Vec<Operation> =
                    before.iter().filter(|op| !dropped.contains(&op.step)).copied().collect();
                if kept.len() < before.len() {
                    let operations = Some(StepSelection::from_operations(&kept));
                    self.try_options(Options { operations, ..self.options().clone() });
                }
            }
            part /= 2;
        }
    }
}
