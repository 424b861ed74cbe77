//! What theory expects under uniform overwrites (`docs/internals/MEASURING.md`), and whether it
//! holds.

use super::experiment::{Experiment, Origin};
use super::grid::Strategy;
use super::metric::{Figures, Metric};
use super::results::Row;
use crate::bench::keys::Distribution;
use coronet_lsm::LastLevel;

/// Each entry has a metric, the strategy that theory ranks lower, and the one it ranks higher.
/// Leveled and lazy-leveled need about the same space.
const EXPECTED_ORDER: [(Metric, Strategy, Strategy); 6] = [
    (Metric::Writes, Strategy::Tiered, Strategy::LazyLeveled),
    (Metric::Writes, Strategy::LazyLeveled, Strategy::Leveled),
    (Metric::Reads, Strategy::Leveled, Strategy::LazyLeveled),
    (Metric::Reads, Strategy::LazyLeveled, Strategy::Tiered),
    (Metric::Space, Strategy::Leveled, Strategy::Tiered),
    (Metric::Space, Strategy::LazyLeveled, Strategy::Tiered),
];
/// With fewer than 2 overwrites of all data, the last level may not complete a cycle of
/// compactions.
pub const MIN_TURNOVER: f64 = 2.0;

/// Averages over time, for data that would fill `memtables` memtables. The number of levels is not
/// rounded, so the last level is always full.
pub fn predict_figures(strategy: Strategy, fanout: u32, memtables: f64) -> Figures {
    let (upper_runs, last) = strategy.max_runs(fanout);
    let t = f64::from(fanout);
    let k = f64::from(upper_runs).min(t - 1.0);
    let z = f64::from(last.runs()).min(t - 1.0);
    // The size of the last level as a multiple of what joins it.
    let last_fanout = if last == LastLevel::Bounded { t.max(4.0) } else { t };
    let level0 = f64::from(strategy.level0_runs());
    let upper_levels = (memtables / level0 / last_fanout).log(t).max(0.0);
    let writes = 1.0 + upper_levels * ((t - 1.0) / k + 1.0) / 2.0 + (last_fanout + z - 1.0) / z;
    let upper_reads = upper_levels * (k + 1.0) / 2.0 * (t - 1.0) / t;
    let reads = (level0 - 1.0) / 2.0 + upper_reads + (z + 1.0) / 2.0;
    let space = 1.0 + z / (2.0 * last_fanout);
    Figures([(Metric::Writes, writes), (Metric::Reads, reads), (Metric::Space, space)].into())
}

/// Two rows that differ only in their strategy.
pub struct Comparison<'a> {
    metric: Metric,
    /// The row for which theory predicts the lower value.
    lower: &'a Row,
    higher: &'a Row,
}

/// Omits a fanout of 2, at which all strategies are the same.
fn select_rows(rows: &[Row], strategy: Strategy) -> impl Iterator<Item = &Row> {
    rows.iter().filter(move |Row { configuration: c, .. }| c.strategy == strategy && c.fanout > 2)
}

pub fn compare_strategies(rows: &[Row]) -> Vec<Comparison<'_>> {
    let mut comparisons = Vec::new();
    for (metric, low, high) in EXPECTED_ORDER {
        for lower in select_rows(rows, low) {
            let own = &lower.configuration;
            let higher = select_rows(rows, high).find(|Row { configuration: c, .. }| {
                c.fanout == own.fanout && c.tuning == own.tuning
            });
            comparisons.extend(higher.map(|higher| Comparison { metric, lower, higher }));
        }
    }
    comparisons
}

impl Comparison<'_> {
    pub fn is_as_expected(&self) -> bool {
        self.value_of(self.lower) < self.value_of(self.higher)
    }

    pub fn explain_deviation(&self, experiment: &Experiment) -> String {
        let side =
            |row: &Row| format!("{} ({})", row.configuration.name, row.figures.format(self.metric));
        format!(
            "In {}, theory puts {} below {}. {}",
            self.metric.title(),
            side(self.lower),
            side(self.higher),
            self.find_cause(experiment)
        )
    }

    fn value_of(&self, row: &Row) -> f64 {
        row.figures.get(self.metric)
    }

    fn has_run(&self, matches: impl Fn(&Figures) -> bool) -> bool {
        matches(&self.lower.figures) || matches(&self.higher.figures)
    }

    /// The first assumption of the model that these runs violate.
    fn find_cause(&self, experiment: &Experiment) -> &'static str {
        let is_uniform = matches!(&experiment.origin, Origin::Workload(workload)
            if workload.distribution == Distribution::Uniform);
        if self
            .has_run(|run| run.has_fallen_behind(experiment.rate) || run.get(Metric::Stalls) > 0.0)
        {
            "The node fell behind, so level 0 collected runs and was compacted in larger batches \
             than the strategy says: lower --rate, or use a quiet machine."
        } else if self.has_run(|run| run.get(Metric::Turnover) < MIN_TURNOVER) {
            "The requests overwrote the data less than twice, too little for a steady state: raise \
             --requests."
        } else if self.has_run(|run| run.get(Metric::Levels) < 2.0) {
            "The data fits into level 1, so there is no upper level to differ in: raise --keys."
        } else if self.lower.configuration.has_blobs() {
            "With blobs, writes and space depend more on their garbage collection than on the tree."
        } else if !is_uniform {
            "Theory assumes uniform keys. Overwrites of hot keys vanish in the upper levels, which \
             then fill more slowly."
        } else if self.value_of(self.lower) < self.value_of(self.higher) * 1.05 {
            "They differ by less than 5 %, as two runs of one configuration can: raise --rounds."
        } else {
            "Theory assumes a full last level. Real trees have a whole number of levels, and the \
             engine stores a last level with much room in one run, whatever the strategy. Change \
             --memtable to see whether this is the cause."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_give_the_expected_order_and_meet_at_fanout_2() {
        for (metric, low, high) in EXPECTED_ORDER {
            assert_eq!(predict_figures(low, 2, 72.0), predict_figures(high, 2, 72.0));
            for fanout in 3..=12 {
                let value = |strategy| predict_figures(strategy, fanout, 72.0).get(metric);
                assert!(value(low) < value(high), "{metric:?} of {low:?} at {fanout}");
            }
        }
        // The flush, two tiered levels, and a last level that is four times what arrives.
        assert_eq!(predict_figures(Strategy::LazyLeveled, 4, 128.0).format(Metric::Writes), "7");
    }

    #[test]
    fn only_the_reversed_pair_deviates() {
        let rows = [
            Row::example(Strategy::Leveled, [9.0, 3.0, 1.1]),
            Row::example(Strategy::LazyLeveled, [6.0, 7.0, 1.2]),
            Row::example(Strategy::Tiered, [4.0, 6.0, 1.9]),
        ];
        let expected: Vec<_> =
            compare_strategies(&rows).iter().map(Comparison::is_as_expected).collect();
        assert_eq!(expected, [true, true, true, false, true, true]);
    }
}
