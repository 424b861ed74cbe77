//! Decides whether two sets of runs differ by more than their noise (decision 0031).

use serde::Serialize;

use super::driver::Op;
use super::report::Report;
use super::series::Sample;
use super::statistics::Ratio;
use crate::common::html::{Table, format_number};

/// A side with fewer than 3 runs is sampled by slices of its runs.
const MIN_RUNS: usize = 3;
const SLICES_PER_RUN: usize = 5;
const MIN_CHANGE_PERCENT: f64 = 3.0;
/// Exceeds [`MIN_CHANGE_PERCENT`], because slices do not show what varies from run to run.
const MIN_SLICE_CHANGE_PERCENT: f64 = 10.0;
/// An interval that shows no change but reaches beyond this factor is inconclusive.
const MAX_HIDDEN_FACTOR: f64 = 1.25;
/// The percentages of reads without a value may differ by so much.
const MAX_MISS_POINTS: f64 = 10.0;

#[derive(Debug, thiserror::Error)]
pub enum CompareError {
    #[error("the runs had different loads: repeat them with the same options\n  {0}\n  {1}")]
    DifferentLoads(String, String),
    #[error(
        "{0:.0} % of the reads of A and {1:.0} % of B found no value, so they did different work: \
         store the keys of both with --load"
    )]
    DifferentMisses(f64, f64),
    #[error("only one side has runs with {0}: measure the same pairs of R and W on both")]
    Unmatched(String),
    #[error(
        "there is too little data to estimate the noise: use --rounds {MIN_RUNS} or more, or runs \
         of at least {SLICES_PER_RUN} intervals without --p99"
    )]
    TooFewSamples,
}

/// How the candidate B compares with the baseline A.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "&str")]
pub enum Verdict {
    NoDifference,
    Better,
    Worse,
    Mixed,
}

impl From<Verdict> for &str {
    fn from(verdict: Verdict) -> &'static str {
        match verdict {
            Verdict::NoDifference => "no difference",
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::Mixed => "mixed",
        }
    }
}

impl Verdict {
    fn combine_with(self, other: Verdict) -> Verdict {
        match (self, other) {
            (Verdict::NoDifference, verdict) | (verdict, Verdict::NoDifference) => verdict,
            _ if self == other => self,
            _ => Verdict::Mixed,
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Metric {
    Throughput,
    P50(Op),
    P99(Op),
    ServerCpu,
}

impl Metric {
    fn name(self) -> String {
        match self {
            Metric::Throughput => "requests/s".to_owned(),
            Metric::P50(op) => format!("{op} p50, us"),
            Metric::P99(op) => format!("{op} p99, us"),
            Metric::ServerCpu => "server CPU, us/request".to_owned(),
        }
    }

    fn read_from_run(self, run: &Report) -> Option<f64> {
        match self {
            Metric::Throughput => Some(run.throughput),
            // Searches end at different rates, where the other figures are not comparable.
            _ if run.search.is_some() => None,
            Metric::P50(op) => Some(run.figures(op)?.latency().p50),
            Metric::P99(op) => Some(run.figures(op)?.latency().p99),
            Metric::ServerCpu => Some(run.server.as_ref()?.micros_per_request),
        }
    }

    fn average_slice(self, slice: &[Sample]) -> Option<f64> {
        let values = slice.iter().filter_map(|sample| match self {
            Metric::Throughput => Some(sample.throughput),
            Metric::P50(op) => Some(sample.ops.get(&op)?.p50_us),
            Metric::P99(op) => Some(sample.ops.get(&op)?.p99_us),
            Metric::ServerCpu => None,
        });
        Some(values.clone().reduce(|a, b| a + b)? / values.count() as f64)
    }

    fn collect_samples(self, runs: &[&Report], uses_slices: bool) -> Vec<f64> {
        if !uses_slices {
            return runs.iter().filter_map(|run| self.read_from_run(run)).collect();
        }
        let slices = runs.iter().flat_map(|run| {
            let start = |slice| slice * run.series.len() / SLICES_PER_RUN;
            (0..SLICES_PER_RUN).map(move |slice| &run.series[start(slice)..start(slice + 1)])
        });
        slices.filter_map(|slice| self.average_slice(slice)).collect()
    }

    fn judge_ratio(self, ratio: &Ratio, threshold_percent: f64) -> Verdict {
        let factor = 1.0 + threshold_percent / 100.0;
        let is_higher = ratio.low > factor;
        if !is_higher && ratio.high >= 1.0 / factor {
            Verdict::NoDifference
        } else if is_higher == (self == Metric::Throughput) {
            Verdict::Better
        } else {
            Verdict::Worse
        }
    }
}

#[derive(Debug, Serialize)]
pub struct Row {
    pub quorums: String,
    pub metric: String,
    #[serde(flatten)]
    pub ratio: Ratio,
    pub verdict: Verdict,
}

#[derive(Debug, Serialize)]
pub struct Comparison {
    pub verdict: Verdict,
    pub rows: Vec<Row>,
    pub notes: Vec<String>,
}

/// The pairs of R and W that occur, in order.
pub fn list_distinct_quorums<'a>(runs: impl IntoIterator<Item = &'a Report>) -> Vec<&'a str> {
    let mut seen = std::collections::BTreeSet::new();
    runs.into_iter().map(|run| run.quorums.as_str()).filter(|pair| seen.insert(*pair)).collect()
}

/// Compares runs with equal R and W; if each side has only one pair, compares these.
pub fn compare_runs(
    a: &[Report],
    b: &[Report],
    threshold: Option<f64>,
) -> Result<Comparison, CompareError> {
    let mut loads = a.iter().chain(b).map(Report::describe_load);
    let load = loads.next().ok_or(CompareError::TooFewSamples)?;
    if let Some(other) = loads.find(|other| *other != load) {
        return Err(CompareError::DifferentLoads(load, other));
    }
    let has_one_pair = list_distinct_quorums(a).len() == 1 && list_distinct_quorums(b).len() == 1;
    let mut comparison = Comparison { verdict: Verdict::NoDifference, rows: vec![], notes: vec![] };
    for quorums in if has_one_pair { vec![""] } else { list_distinct_quorums(a.iter().chain(b)) } {
        let a: Vec<_> = a.iter().filter(|run| has_one_pair || run.quorums == quorums).collect();
        let b: Vec<_> = b.iter().filter(|run| has_one_pair || run.quorums == quorums).collect();
        if a.is_empty() || b.is_empty() {
            return Err(CompareError::Unmatched(quorums.to_owned()));
        }
        comparison.compare_metrics(quorums, &a, &b, threshold)?;
        comparison.compare_failures(&a, &b);
        check_misses(&a, &b)?;
    }
    a.iter()
        .chain(b)
        .flat_map(Report::collect_warnings)
        .for_each(|warning| comparison.add_note(warning));
    Ok(comparison)
}

/// The share of failed requests or of intervals without a success, whichever is larger.
fn compute_failure_percent(run: &Report) -> f64 {
    let idle = run.series.iter().filter(|sample| sample.throughput == 0.0).count();
    run.failed_share().max(idle as f64 / run.series.len().max(1) as f64) * 100.0
}

/// A read that finds nothing costs less than one that returns a value.
fn check_misses(a: &[&Report], b: &[&Report]) -> Result<(), CompareError> {
    let [a, b] = [a, b].map(|runs| {
        let reads = runs.iter().flat_map(|run| run.get.iter().chain(&run.rmw));
        let (missing, count) = reads.fold((0, 0), |sum, it| (sum.0 + it.missing, sum.1 + it.count));
        100.0 * missing as f64 / count.max(1) as f64
    });
    if (a - b).abs() > MAX_MISS_POINTS { Err(CompareError::DifferentMisses(a, b)) } else { Ok(()) }
}

fn can_slice(run: &Report) -> bool {
    run.series.len() >= SLICES_PER_RUN && run.search.is_none()
}

impl Comparison {
    fn compare_metrics(
        &mut self,
        quorums: &str,
        a: &[&Report],
        b: &[&Report],
        threshold: Option<f64>,
    ) -> Result<(), CompareError> {
        let uses_slices = a.len().min(b.len()) < MIN_RUNS;
        if uses_slices && !a.iter().chain(b).all(|run| can_slice(run)) {
            return Err(CompareError::TooFewSamples);
        }
        let default = if uses_slices { MIN_SLICE_CHANGE_PERCENT } else { MIN_CHANGE_PERCENT };
        let threshold = threshold.unwrap_or(default);
        self.add_note(format!("a change counts if its whole interval lies beyond {threshold} %"));
        if uses_slices {
            self.add_note(format!(
                "with fewer than {MIN_RUNS} runs a side, only the noise within a run is known: \
                 repeat the runs for a firmer verdict"
            ));
        }
        let latencies = Op::ALL.into_iter().flat_map(|op| [Metric::P50(op), Metric::P99(op)]);
        for metric in [Metric::Throughput].into_iter().chain(latencies).chain([Metric::ServerCpu]) {
            let a = metric.collect_samples(a, uses_slices);
            let b = metric.collect_samples(b, uses_slices);
            let Some(mut ratio) = Ratio::estimate(&a, &b) else { continue };
            let verdict = metric.judge_ratio(&ratio, threshold);
            ratio.inconclusive = verdict == Verdict::NoDifference
                && ratio.high.max(1.0 / ratio.low) > MAX_HIDDEN_FACTOR;
            if ratio.inconclusive {
                let note = "an inconclusive figure is so noisy that it could hide a change of 25 %: \
                            add runs, or make them longer";
                self.add_note(note.to_owned());
            }
            self.verdict = self.verdict.combine_with(verdict);
            let quorums = quorums.to_owned();
            self.rows.push(Row { quorums, metric: metric.name(), ratio, verdict });
        }
        Ok(())
    }

    /// A side that fails requests or stalls must not win by the latency of the rest.
    fn compare_failures(&mut self, a: &[&Report], b: &[&Report]) {
        let a = a.iter().copied().map(compute_failure_percent).sum::<f64>() / a.len() as f64;
        let b = b.iter().copied().map(compute_failure_percent).sum::<f64>() / b.len() as f64;
        if a > 0.0 || b > 0.0 {
            self.add_note(format!("failed requests or intervals: {a:.2} % in A, {b:.2} % in B"));
        }
        if a.max(b) > 2.0 * a.min(b) + 0.1 {
            self.verdict =
                self.verdict.combine_with(if b > a { Verdict::Worse } else { Verdict::Better });
        }
    }

    fn add_note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    pub fn describe_verdict(&self) -> &'static str {
        match self.verdict {
            Verdict::NoDifference if self.rows.iter().any(|row| row.ratio.inconclusive) => {
                "inconclusive, the runs are too noisy"
            }
            Verdict::NoDifference => "no difference",
            Verdict::Better => "B is better",
            Verdict::Worse => "B is worse",
            Verdict::Mixed => "B is better in some figures and worse in others",
        }
    }

    pub fn build_table(&self) -> Table {
        let percent = |ratio: f64| format!("{:+.1} %", (ratio - 1.0) * 100.0);
        let mut table = Table::new(&["", "A", "B", "change", "99 % interval", "verdict"]);
        for Row { quorums, metric, ratio, verdict } in &self.rows {
            table.add_row([
                format!("{quorums} {metric}").trim_start().to_owned(),
                format_number(ratio.a),
                format_number(ratio.b),
                percent(ratio.b / ratio.a),
                format!("{} to {}", percent(ratio.low), percent(ratio.high)),
                if ratio.inconclusive { "inconclusive" } else { (*verdict).into() }.to_owned(),
            ]);
            table.highlight_if(*verdict != Verdict::NoDifference);
        }
        table
    }

    pub fn format_text(&self) -> String {
        let notes: String = self.notes.iter().map(|note| format!("note: {note}\n")).collect();
        format!("{}{notes}verdict: {}\n", self.build_table().format_text(), self.describe_verdict())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_runs(rates: &[f64]) -> Vec<Report> {
        rates.iter().map(|&throughput| Report { throughput, ..Report::default() }).collect()
    }

    fn judge_runs(a: &[Report], b: &[Report]) -> Verdict {
        compare_runs(a, b, None).unwrap().verdict
    }

    #[test]
    fn change_counts_only_beyond_noise_and_threshold() {
        let base = build_runs(&[99.0, 100.0, 101.0]);
        assert_eq!(judge_runs(&base, &build_runs(&[119.0, 120.0, 121.0])), Verdict::Better);
        assert_eq!(judge_runs(&base, &build_runs(&[79.0, 80.0, 81.0])), Verdict::Worse);
        assert_eq!(judge_runs(&base, &build_runs(&[60.0, 80.0, 100.0])), Verdict::NoDifference);
        assert_eq!(
            judge_runs(&build_runs(&[100.0; 3]), &build_runs(&[102.0; 3])),
            Verdict::NoDifference
        );
    }

    #[test]
    fn side_whose_reads_find_nothing_gets_no_verdict() {
        let mut sides = [build_runs(&[100.0; 3]), build_runs(&[200.0; 3])];
        for (runs, missing) in sides.iter_mut().zip([0, 900]) {
            let reads =
                || crate::bench::record::OpFigures { count: 1000, missing, ..Default::default() };
            runs.iter_mut().for_each(|run| run.get = Some(reads()));
        }
        let error = compare_runs(&sides[0], &sides[1], None).unwrap_err().to_string();
        assert!(error.contains("90 % of B found no value"), "{error}");
    }

    #[test]
    fn large_change_with_a_wide_interval_is_inconclusive() {
        let describe = |rates: &[f64]| {
            let base = build_runs(&[99.0, 100.0, 101.0]);
            compare_runs(&base, &build_runs(rates), None).unwrap().format_text()
        };
        let noisy = describe(&[110.0, 500.0, 2000.0]);
        assert!(
            noisy.contains("verdict: inconclusive") && !noisy.contains("no difference"),
            "{noisy}"
        );
        assert!(!describe(&[100.0, 101.0, 102.0]).contains("inconclusive"));
    }

    #[test]
    fn single_runs_are_compared_by_slices() {
        let run = |rates: [f64; 5]| {
            let series = rates.map(|throughput| Sample { throughput, ..Sample::default() }).into();
            [Report { series, ..Report::default() }]
        };
        let base = run([100.0; 5]);
        assert_eq!(judge_runs(&base, &run([93.0; 5])), Verdict::NoDifference);
        assert_eq!(judge_runs(&base, &run([80.0; 5])), Verdict::Worse);
        assert_eq!(judge_runs(&base, &run([100.0, 100.0, 0.0, 0.0, 0.0])), Verdict::Worse);
        assert!(matches!(
            compare_runs(&base, &build_runs(&[1.0]), None),
            Err(CompareError::TooFewSamples)
        ));
    }

    #[test]
    fn failures_spoil_a_win_and_other_loads_are_refused() {
        let base = build_runs(&[100.0; 3]);
        let mut fast = build_runs(&[200.0; 3]);
        fast[0].errors.insert("busy".to_owned(), 5);
        assert_eq!(judge_runs(&base, &fast), Verdict::Mixed);
        fast[0].depth = 2;
        assert!(matches!(compare_runs(&base, &fast, None), Err(CompareError::DifferentLoads(..))));
    }
}
