//! Which configurations are on the frontier, and which one fits the user's objective.

use std::fmt;

use super::grid::Configuration;
use super::metric::Metric;
use super::results::Row;
use crate::common::args::parse_latency_micros;

#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum Goal {
    #[default]
    Writes,
    Reads,
    Space,
    Probes,
    P99,
}

#[derive(Debug, Default, clap::Args)]
pub struct Objective {
    /// Recommend the configuration that minimizes this metric among those within the limits.
    #[arg(long, value_enum, default_value_t)]
    minimize: Goal,
    /// Limit the 99th percentile of latency, as in 2ms or 500us.
    #[arg(long, value_name = "TIME", value_parser = parse_millis)]
    p99: Option<f64>,
    /// Limit space amplification.
    #[arg(long, value_name = "FACTOR", value_parser = parse_positive)]
    space: Option<f64>,
    /// Limit the part of the write amplification that flushes and compactions cause.
    #[arg(long, value_name = "FACTOR", value_parser = parse_positive)]
    writes: Option<f64>,
    /// Limit the number of sorted runs.
    #[arg(long, value_name = "RUNS", value_parser = parse_positive)]
    reads: Option<f64>,
}

pub fn parse_positive(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| (1e-3..=1e9).contains(number));
    number.ok_or_else(|| "use a number from 0.001 to 1e9".to_owned())
}

fn parse_millis(text: &str) -> Result<f64, String> {
    Ok(parse_latency_micros(text)? / 1e3)
}

pub struct Choice<'a> {
    pub row: &'a Row,
    /// Limits that `row` exceeds. If there are any, no configuration fits and `row` is closest.
    pub missed: Vec<Metric>,
}

impl Choice<'_> {
    pub fn configuration(&self) -> &Configuration {
        &self.row.configuration
    }
}

impl Objective {
    fn goal(&self) -> Metric {
        match self.minimize {
            Goal::Writes => Metric::Writes,
            Goal::Reads => Metric::Reads,
            Goal::Space => Metric::Space,
            Goal::Probes => Metric::Probes,
            Goal::P99 => Metric::P99,
        }
    }

    fn limits(&self) -> impl Iterator<Item = (Metric, f64)> {
        let limits = [
            (Metric::P99, self.p99),
            (Metric::Space, self.space),
            (Metric::Writes, self.writes),
            (Metric::Reads, self.reads),
        ];
        limits.into_iter().filter_map(|(metric, limit)| Some((metric, limit?)))
    }

    /// The limits that a row exceeds, each with the factor.
    fn find_excesses(&self, Row { figures, .. }: &Row) -> Vec<(Metric, f64)> {
        let factors = self.limits().map(|(metric, limit)| (metric, figures.get(metric) / limit));
        factors.filter(|(_, factor)| *factor > 1.0).collect()
    }

    pub fn is_met(&self, row: &Row, rate: u64) -> bool {
        row.figures.is_valid(rate) && self.find_excesses(row).is_empty()
    }

    /// `None` if no row is valid.
    pub fn choose_row<'a>(&self, rows: &'a [Row], rate: u64) -> Option<Choice<'a>> {
        let excess = |row| self.find_excesses(row).iter().map(|(_, by)| by).product::<f64>();
        let goal = |row: &Row| row.figures.get(self.goal());
        let row = rows
            .iter()
            .filter(|row| row.figures.is_valid(rate))
            .min_by(|a, b| excess(a).total_cmp(&excess(b)).then(goal(a).total_cmp(&goal(b))))?;
        let missed = self.find_excesses(row).into_iter().map(|(metric, _)| metric).collect();
        Some(Choice { row, missed })
    }
}

impl fmt::Display for Objective {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "least {}", self.goal().title())?;
        self.limits().try_for_each(|(metric, limit)| write!(f, ", {} ≤ {limit}", metric.title()))
    }
}

/// Whether no other row is as low in all `metrics` and lower in one.
pub fn is_on_frontier(row: &Row, rows: &[Row], metrics: &[Metric]) -> bool {
    !rows.iter().any(|other| {
        let mut pairs = metrics.iter().map(|&m| (other.figures.get(m), row.figures.get(m)));
        pairs.clone().all(|(other, own)| other <= own) && pairs.any(|(other, own)| other < own)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::grid::Strategy;

    fn build_rows() -> [Row; 4] {
        [
            Row::example(Strategy::Leveled, [9.0, 3.0, 1.1]),
            Row::example(Strategy::LazyLeveled, [6.0, 5.0, 1.2]),
            Row::example(Strategy::Tiered, [4.0, 6.0, 1.9]),
            Row::example(Strategy::Runs(2), [7.0, 5.0, 1.2]),
        ]
    }

    fn choose_row(rows: &[Row], space: Option<f64>) -> (Strategy, Vec<Metric>) {
        let choice = Objective { space, ..Objective::default() }.choose_row(rows, 100).unwrap();
        (choice.configuration().strategy, choice.missed)
    }

    #[test]
    fn best_within_the_limits_is_chosen_or_else_the_closest() {
        assert_eq!(choose_row(&build_rows(), None), (Strategy::Tiered, vec![]));
        assert_eq!(choose_row(&build_rows(), Some(1.3)), (Strategy::LazyLeveled, vec![]));
        assert_eq!(choose_row(&build_rows(), Some(1.0)), (Strategy::Leveled, vec![Metric::Space]));
    }

    #[test]
    fn configuration_that_falls_behind_the_rate_is_not_chosen() {
        let mut rows = build_rows();
        rows[2].figures.0.insert(Metric::Rate, 80.0);
        assert_eq!(choose_row(&rows, None), (Strategy::LazyLeveled, vec![]));
    }

    #[test]
    fn configuration_whose_reads_miss_live_values_is_not_chosen() {
        let mut rows = build_rows();
        rows[2].figures.0.insert(Metric::Losses, 30.0);
        assert_eq!(choose_row(&rows, None), (Strategy::LazyLeveled, vec![]));
    }

    #[test]
    fn runs_with_a_backlog_give_no_advice() {
        let mut rows = build_rows();
        rows[2].figures.0.insert(Metric::Backlog, 60.0);
        assert!(!Objective::default().is_met(&rows[2], 100));
        assert_eq!(choose_row(&rows, None), (Strategy::LazyLeveled, vec![]));
        assert!(Objective::default().choose_row(&rows[2..3], 100).is_none());
    }

    #[test]
    fn dominated_row_is_off_the_frontier() {
        let on =
            build_rows().map(|row| is_on_frontier(&row, &build_rows(), &Metric::AMPLIFICATIONS));
        assert_eq!(on, [true, true, true, false]);
    }

    #[test]
    fn time_without_unit_is_refused() {
        let parsed = ["2ms", "500us", "1.5s", "2", "0ms"].map(|text| parse_millis(text).ok());
        assert_eq!(parsed, [Some(2.0), Some(0.5), Some(1500.0), None, None]);
    }
}
