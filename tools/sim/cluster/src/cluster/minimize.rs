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
    what.split_whitespace()
        .filter(|word| !word.contains(|c: char| c.is_ascii_digit()))
        .take(4)
        .fold(String::new(), |mut kind, word| {
            kind.push_str(word);
            kind.push(' ');
            kind
        })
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

#[cfg(test)]
mod tests {
    use super::super::operations::StepId;
    use super::*;
    use coronet_lsm::env::Nanos;

    /// Ten steps of each of three clients, unless deselected; the key is the step's number.
    fn list_operations(options: &Options) -> Vec<Operation> {
        let all = (1..=10).flat_map(|step| (1..=3).map(move |client| (client, step)));
        let begins = |step: StepId| Nanos(step.0 + step.1 * 1_000);
        let operation = |step: StepId| Operation { key: step.1 as usize, step, at: begins(step) };
        all.filter(|step| is_selected(options, step)).map(operation).collect()
    }

    fn is_selected(options: &Options, step: &StepId) -> bool {
        options.operations.as_ref().is_none_or(|selection| selection.0.contains_key(step))
    }

    fn is_failing(options: &Options) -> bool {
        options.fault_ids.as_ref().is_none_or(|ids| ids.contains(&3) && ids.contains(&17))
            && is_selected(options, &(2, 7))
            && is_selected(options, &(3, 1))
            && options.millis.is_none_or(|millis| millis > 6_000)
    }

    fn build_report(options: &Options, fails: bool) -> Report {
        Report {
            fault_ids: options.fault_ids.clone().unwrap_or_default().into_iter().collect(),
            violations: if fails {
                vec!["sim/01: lost: write 7 is gone".to_owned()]
            } else {
                vec![]
            },
            operations: list_operations(options),
            millis: options.millis.unwrap_or(30_000),
            ..Report::default()
        }
    }

    #[test]
    fn only_necessary_faults_and_operations_remain() {
        let whole = Options { fault_ids: Some((0..40).collect()), ..Options::default() };
        let first = build_report(&whole, true);
        let found = minimize_run(&whole, first, 1_000, |options| {
            build_report(options, is_failing(options))
        });
        assert_eq!(found.options.fault_ids, Some(BTreeSet::from([3, 17])));
        let left = [((2, 7), Some(Nanos(7_002))), ((3, 1), Some(Nanos(1_003)))];
        assert_eq!(found.options.operations, Some(StepSelection(left.into())));
        let millis = found.options.millis.unwrap_or(0);
        assert!((6_001..6_200).contains(&millis), "{millis}");
        assert!(found.runs < 150, "{} runs", found.runs);
    }

    #[test]
    fn different_violation_is_ignored_and_runs_are_bounded() {
        let whole = Options::default();
        let first = build_report(&whole, true);
        let mut runs = 0;
        let other = |options: &Options| {
            runs += 1;
            let violations = vec!["sim/01: phantom: value 7 was never written".to_owned()];
            Report { violations, ..build_report(options, false) }
        };
        let found = minimize_run(&whole, first, 5, other);
        assert_eq!(found.options.millis, Some(30_000));
        assert_eq!(found.runs, runs);
        assert!(runs <= 5);
    }

    #[test]
    fn violation_kind_ignores_keys_and_numbers() {
        let one = classify_violation("sim/01: lost: acknowledged write 12 is gone (shown: {3})");
        assert_eq!(
            one,
            classify_violation("sim/07: lost: acknowledged write 99 is gone (shown: {})")
        );
        assert_ne!(one, classify_violation("sim/07: resurrected: 3 was deleted by acknowledged 9"));
    }
}
