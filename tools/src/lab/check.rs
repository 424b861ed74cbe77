//! `coronet lab check`: the lab's prediction against a node that the user runs.

use anstream::eprintln;

use super::args::CheckArgs;
use super::measure::{self, Target};
use super::metric::{Figures, Metric};
use super::results::Results;
use super::{LabError, Verdict};
use crate::common::html::Table;

pub fn run(target: Target<'_>, args: &CheckArgs) -> Result<Verdict, LabError> {
    let results = Results::read(&args.out)?.ok_or(LabError::NoRuns)?;
    let predicted = results.build_rows(results.chosen.as_slice()).pop().ok_or(LabError::NoRuns)?;
    let source = results.experiment.open_source()?;
    eprintln!("{}\nprediction: {}", results.experiment, predicted.configuration.name);
    let mut runs = Vec::new();
    for round in 1..=args.rounds {
        let figures = measure::run(target, None, &results.experiment, &source)?;
        eprintln!("[{round}/{}] {}", args.rounds, figures.describe(&Metric::HEADLINE));
        runs.push(figures);
    }
    let measured = Figures::compute_median(runs.iter()).ok_or(LabError::NoRuns)?;
    let mut verdict = compare_figures(&predicted.figures, &measured, args.tolerance);
    if measured.has_fallen_behind(results.experiment.rate) {
        verdict.text += "The node fell behind the rate, or its compactions had a backlog.\n";
    }
    Ok(verdict)
}

fn compare_figures(predicted: &Figures, measured: &Figures, tolerance: u32) -> Verdict {
    let within = format!("within {tolerance} %");
    let mut table = Table::new(&["", "predicted", "measured", "deviation", &within]);
    let mut is_positive = true;
    // The results of earlier releases lack some metrics.
    for metric in Metric::HEADLINE.into_iter().filter(|metric| !predicted.get(*metric).is_nan()) {
        let difference = measured.get(metric) - predicted.get(metric);
        let percent = 100.0 * difference / predicted.get(metric).max(1e-3);
        let is_within = percent.abs() <= f64::from(tolerance);
        // These two depend on cache, device and other programs.
        let is_judged = ![Metric::P99, Metric::Throughput].contains(&metric);
        is_positive &= is_within || !is_judged;
        table.add_row([
            metric.title().to_owned(),
            predicted.format(metric),
            measured.format(metric),
            format!("{percent:+.1} %"),
            match (is_judged, is_within) {
                (false, _) => "not judged",
                (true, true) => "yes",
                (true, false) => "no",
            }
            .to_owned(),
        ]);
    }
    let conclusion = if is_positive {
        "The prediction holds."
    } else {
        "The prediction does not hold: compare the settings in `coronet keyspace ls`."
    };
    Verdict { text: format!("{}{conclusion}\n", table.format_text()), is_positive }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_figures(space: f64) -> Figures {
        let mut figures = Figures(Metric::HEADLINE.map(|metric| (metric, 0.0)).into());
        figures.0.insert(Metric::Space, space);
        figures
    }

    fn is_within_tolerance(space: f64) -> bool {
        compare_figures(&build_figures(2.0), &build_figures(space), 20).is_positive
    }

    #[test]
    fn latency_does_not_fail_the_check() {
        let mut measured = build_figures(2.0);
        measured.0.insert(Metric::P99, 900.0);
        assert!(compare_figures(&build_figures(2.0), &measured, 20).is_positive);
    }

    #[test]
    fn one_metric_beyond_the_tolerance_fails_the_check() {
        assert_eq!([1.5, 1.7, 2.3, 2.5].map(is_within_tolerance), [false, true, true, false]);
    }
}
