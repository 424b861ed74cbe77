//! Finds the highest rate that meets a latency objective, by bisection below the peak throughput.

use serde::{Deserialize, Serialize};

use super::driver::BenchError;
use super::histogram::format_micros;
use super::report::Report;

/// The search ends when the best rate is within 5 % of one that failed.
const RATE_PRECISION: f64 = 1.05;
/// The search ends below 0.2 % of the peak throughput.
const MIN_SHARE_OF_PEAK: f64 = 0.002;
const MAX_FAILED_SHARE: f64 = 0.001;
const MAX_UNSENT_SHARE: f64 = 0.01;

#[derive(Debug, Serialize, Deserialize)]
pub struct Search {
    pub objective_us: f64,
    /// `None` if no rate met the objective.
    pub best_rate: Option<f64>,
    pub trials: Vec<Trial>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Trial {
    pub rate: f64,
    /// The 99th percentile of the slowest operation.
    pub p99_us: Option<f64>,
    pub passed: bool,
}

impl Search {
    pub fn format_verdict(&self) -> String {
        let objective = format_micros(self.objective_us);
        match self.best_rate {
            Some(rate) => format!("{rate:.0}/s is the highest rate that met a p99 of {objective}"),
            None => format!("no rate that was tried met a p99 of {objective}: raise --p99"),
        }
    }

    fn record_trial(&mut self, rate: f64, report: &Report) -> Trial {
        let p99_us = report.ops().map(|(_, figures)| figures.latency().p99).reduce(f64::max);
        let passed = p99_us.is_some_and(|p99| p99 <= self.objective_us)
            && report.failed_share() <= MAX_FAILED_SHARE
            && report.unsent as f64 <= report.requests as f64 * MAX_UNSENT_SHARE;
        let trial = Trial { rate, p99_us, passed };
        self.trials.push(trial);
        trial
    }
}

/// `measure` runs an open loop at a rate, or a closed loop. Returns the report of the best rate, or
/// else of the last one.
pub fn find_highest_rate(
    objective_us: f64,
    mut measure: impl FnMut(Option<f64>) -> Result<Report, BenchError>,
) -> Result<Report, BenchError> {
    let mut search = Search { objective_us, best_rate: None, trials: Vec::new() };
    let mut shown = measure(None)?;
    let floor = (shown.throughput * MIN_SHARE_OF_PEAK).max(1.0);
    let mut low = 0.0;
    let mut high = shown.throughput * RATE_PRECISION;
    let mut is_second_try = false;
    while high > floor.max(low * RATE_PRECISION) && shown.ended_early.is_none() {
        let rate = (low + high) / 2.0;
        let report = measure(Some(rate))?;
        if report.ended_early.is_some() {
            shown.ended_early = report.ended_early;
        } else if search.record_trial(rate, &report).passed {
            search.best_rate = Some(rate);
            low = rate;
            shown = report;
            is_second_try = false;
        } else if !is_second_try {
            // One disturbance must not halve the result.
            is_second_try = true;
        } else {
            high = rate;
            is_second_try = false;
            if search.best_rate.is_none() {
                shown = report;
            }
        }
    }
    Ok(Report { search: Some(search), ..shown })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::record::OpFigures;

    /// A queue that serves 10,000 requests per second; its p99 is 400 us at 7,500.
    fn simulate_queue(rate: Option<f64>) -> Report {
        let throughput = rate.unwrap_or(1e4);
        let mut get = OpFigures { count: 100, ..OpFigures::default() };
        get.service_us.p99 = 100.0 / (1.0 - throughput / 1e4).max(1e-6);
        Report { rate, throughput, requests: 100, get: Some(get), ..Report::default() }
    }

    #[test]
    fn search_finds_the_limit_despite_one_disturbed_trial() {
        let mut calls = 0;
        let report = find_highest_rate(400.0, |rate| {
            calls += 1;
            Ok(simulate_queue(rate.filter(|_| calls != 2)))
        });
        let report = report.unwrap();
        assert!((7_500.0 / RATE_PRECISION..=7_500.0).contains(&report.rate.unwrap()), "{report:?}");
        assert_eq!(report.search.unwrap().best_rate, report.rate);
    }

    #[test]
    fn slow_failed_or_unsent_requests_fail_a_trial() {
        let best = |objective, errors, unsent| {
            let errors = || [("busy".to_owned(), errors)].into();
            let measure = |rate| Ok(Report { errors: errors(), unsent, ..simulate_queue(rate) });
            find_highest_rate(objective, measure).unwrap().search.unwrap().best_rate
        };
        assert_eq!([best(99.0, 0, 0), best(400.0, 1, 0), best(400.0, 0, 2)], [None; 3]);
    }
}
