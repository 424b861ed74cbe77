//! One metric against another: the runs, their frontier, and the curves of theory.

use super::grid::{Strategy, Tuning};
use super::metric::{Figures, Metric};
use super::objective::is_on_frontier;
use super::results::Row;
use super::theory;
use crate::common::html::{Axis, Chart, Series};

const OTHER_STRATEGY_COLOR: usize = 4;
const FRONTIER_COLOR: usize = 7;

pub fn build_trade_off_chart(
    title: &str,
    axes: [Metric; 2],
    rows: &[Row],
    data_bytes: u64,
) -> Chart {
    let [x, y] = axes;
    let point = |figures: &Figures| (figures.get(x), figures.get(y));
    let base = Tuning::base(data_bytes);
    let mut chart = Chart::new(title, Axis::linear(x.title()), Axis::log(y.title()));

    let frontier = rows.iter().filter(|row| is_on_frontier(row, rows, &axes));
    let mut frontier: Vec<_> = frontier.map(|row| point(&row.figures)).collect();
    frontier.sort_by(|a, b| a.0.total_cmp(&b.0));
    chart.add(Series::line("frontier", frontier).with_color(FRONTIER_COLOR));

    let memtables = data_bytes as f64 / base.memtable_bytes as f64;
    let max_fanout = rows.iter().map(|row| row.configuration.fanout).fold(10, u32::max);
    let has_theory = axes.iter().all(|metric| Metric::AMPLIFICATIONS.contains(metric));
    for (color, strategy) in Strategy::NAMED.into_iter().enumerate().filter(|_| has_theory) {
        let curve = (2..=max_fanout)
            .map(|fanout| point(&theory::predict_figures(strategy, fanout, memtables)));
        chart.add(Series::dashed(&format!("{}, theory", strategy.name()), curve).with_color(color));
    }

    let mut strategies = Vec::new();
    for row in rows {
        if !strategies.contains(&row.configuration.strategy) {
            strategies.push(row.configuration.strategy);
        }
    }
    for (index, strategy) in strategies.into_iter().enumerate() {
        let own = rows.iter().filter(|row| row.configuration.strategy == strategy);
        let named = Strategy::NAMED.iter().position(|named| *named == strategy);
        let series = Series::scatter(&strategy.name(), own.clone().map(|row| point(&row.figures)))
            .with_labels(own.map(|row| format_label(row, &base)))
            .with_color(named.unwrap_or(OTHER_STRATEGY_COLOR + index % 3));
        chart.add(series);
    }
    chart
}

fn format_label(Row { configuration, .. }: &Row, base: &Tuning) -> String {
    if configuration.strategy == Strategy::Default || configuration.policy.is_some() {
        return configuration.name.clone();
    }
    let mut parts = vec![format!("T={}", configuration.fanout)];
    parts.extend(configuration.tuning.list_differences(base));
    parts.join(" ")
}
