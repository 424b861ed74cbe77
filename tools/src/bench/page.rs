//! The HTML pages of runs and of comparisons.

mod amplification;

use std::collections::BTreeSet;

use coronet_text::format_count;

use super::compare::{Comparison, list_distinct_quorums};
use super::driver::Op;
use super::histogram::format_micros;
use super::hosts;
use super::report::Report;
use super::sampler::NodeSample;
use super::series::Sample;
use crate::common::html::{Axis, Chart, Page, Series, Table, format_number};

/// A point that interrupts the line of a chart.
const GAP: (f64, f64) = (f64::NAN, f64::NAN);
/// The legend of more cores would be larger than their chart.
const MAX_DRAWN_CORES: usize = 24;

/// Runs whose histograms are added up, under one name.
type Group<'a> = (String, Vec<&'a Report>);

pub fn render_runs(runs: &[Report]) -> String {
    let mut page = Page::new("Coronet benchmark");
    let loads = runs.iter().map(|run| format!("{}: {}", run.workload.name, run.describe_load()));
    for load in BTreeSet::from_iter(loads) {
        page.add_paragraph(&load);
    }
    for command in BTreeSet::from_iter(runs.iter().map(|run| &run.command)) {
        page.add_code(command);
    }
    if let [run] = runs {
        add_headline(&mut page, run);
    }
    for warning in BTreeSet::from_iter(runs.iter().flat_map(Report::collect_warnings)) {
        page.add_callout(&format!("Warning: {warning}."));
    }
    for note in BTreeSet::from_iter(runs.iter().flat_map(Report::collect_notes)) {
        page.add_paragraph(&format!("Note: {note}."));
    }
    add_measurements(&mut page, runs);
    page.render()
}

pub(crate) fn add_measurements(page: &mut Page, runs: &[Report]) {
    add_searches(page, runs);
    page.add_heading("Latency").add_table(&build_latency_table(runs));
    add_distributions(page, &group_by_quorums("", runs));
    add_client_series(page, runs);
    add_failures(page, runs);
    amplification::add_section(page, name_runs(runs));
    add_servers(page, runs);
    add_overhead(page, runs);
    for (name, run) in name_runs(runs).filter(|(_, run)| !run.hosts.is_empty()) {
        page.add_heading(&format!("Hosts of {name}")).add_table(&hosts::build_table(&run.hosts));
    }
    add_environments(page, "Environment", runs);
}

pub fn render_comparison(comparison: &Comparison, a: &[Report], b: &[Report]) -> String {
    let mut page = Page::new("Coronet benchmark: B against A");
    page.add_result(&format!("Verdict: {}", comparison.describe_verdict()))
        .add_table(&comparison.build_table());
    for note in &comparison.notes {
        page.add_paragraph(&format!("Note: {note}."));
    }
    let mut throughput = build_time_chart("Throughput", Axis::linear("requests/s"), &[]);
    let mut groups = Vec::new();
    for (name, runs) in [("A", a), ("B", b)] {
        let command = runs.first().map_or("", |run| &run.command);
        page.add_code(&format!("{name} ({} x): {command}", runs.len()));
        throughput
            .add(Series::line(name, collect_client_points(runs, |sample| Some(sample.throughput))));
        groups.extend(group_by_quorums(name, runs));
    }
    page.add_chart(&throughput);
    add_distributions(&mut page, &groups);
    let name = |side| (1..).map(move |number| format!("{side} {number}"));
    amplification::add_section(&mut page, name("A").zip(a).chain(name("B").zip(b)));
    add_environments(&mut page, "Environment of A", a);
    add_environments(&mut page, "Environment of B", b);
    page.render()
}

/// Each fact is listed with all values that the runs have.
fn add_environments(page: &mut Page, title: &str, runs: &[Report]) {
    let mut facts: Vec<(&str, Vec<String>)> = Vec::new();
    for (name, value) in runs.iter().flat_map(Report::list_facts) {
        match facts.iter_mut().find(|(known, _)| *known == name) {
            Some((_, values)) if values.contains(&value) => {}
            Some((_, values)) => values.push(value),
            None => facts.push((name, vec![value])),
        }
    }
    if !facts.is_empty() {
        page.add_heading(title);
    }
    for (name, values) in facts {
        page.add_paragraph(&format!("{name}: {}", values.join("; ")));
    }
}

fn select_runs<'a>(runs: &'a [Report], pair: &str) -> Vec<&'a Report> {
    runs.iter().filter(|run| run.quorums == pair).collect()
}

fn group_by_quorums<'a>(side: &str, runs: &'a [Report]) -> Vec<Group<'a>> {
    list_distinct_quorums(runs)
        .into_iter()
        .map(|pair| (format!("{side} {pair}"), select_runs(runs, pair)))
        .collect()
}

fn name_runs(runs: &[Report]) -> impl Iterator<Item = (String, &Report)> {
    (1..).zip(runs).map(|(number, run)| (format!("{number}: {}", run.quorums), run))
}

fn add_headline(page: &mut Page, run: &Report) {
    let queued = if run.is_queueing() { ", with queueing" } else { "" };
    let p99: Vec<_> =
        run.ops().map(|(op, of)| (format!("{op} p99{queued}"), of.latency().p99)).collect();
    let mut figures = vec![("requests/s", format_number(run.throughput))];
    figures.extend(p99.iter().map(|(name, micros)| (name.as_str(), format_micros(*micros))));
    figures.push(("failed requests", run.failed().to_string()));
    figures.extend(amplification::list_tiles(run));
    page.add_figures(&figures);
}

fn add_searches(page: &mut Page, runs: &[Report]) {
    for (name, run) in name_runs(runs) {
        let Some(search) = &run.search else { continue };
        let mut chart = Chart::new("Trials", Axis::linear("requests/s"), Axis::log("p99, ms"));
        for (name, passed) in [("met", true), ("missed", false)] {
            let trials = search.trials.iter().filter(|trial| trial.passed == passed);
            let points = trials.filter_map(|trial| Some((trial.rate, trial.p99_us? / 1e3)));
            chart.add(Series::scatter(name, points));
        }
        let highest = search.trials.iter().map(|trial| trial.rate).fold(0.0, f64::max);
        let objective = [0.0, highest].map(|rate| (rate, search.objective_us / 1e3));
        chart.add(Series::dashed("objective", objective));
        page.add_heading(&format!("Search {name}"))
            .add_result(&search.format_verdict())
            .add_chart(&chart);
    }
}

fn build_latency_table(runs: &[Report]) -> Table {
    let header =
        ["run", "operation", "requests/s", "failed", "p50", "p90", "p99", "p99.9", "p99.99", "max"];
    let mut table = Table::new(&header);
    for (name, run) in name_runs(runs) {
        for (op, figures) in run.ops() {
            let rate = format_number(figures.count as f64 / run.seconds);
            let counts = [name.clone(), op.to_string(), rate, figures.failed.to_string()];
            let p = figures.latency();
            let times = [p.p50, p.p90, p.p99, p.p999, p.p9999, p.max].map(format_micros);
            table.add_row(counts.into_iter().chain(times));
        }
    }
    table
}

fn has_figures(groups: &[Group<'_>], op: Op) -> bool {
    groups.iter().flat_map(|(_, runs)| runs).any(|run| run.figures(op).is_some())
}

/// Adds one chart per operation, with a line per group.
fn add_distributions(page: &mut Page, groups: &[Group<'_>]) {
    for op in Op::ALL.into_iter().filter(|&op| has_figures(groups, op)) {
        let ticks = [
            (2.0, "50"),
            (10.0, "90"),
            (100.0, "99"),
            (1e3, "99.9"),
            (1e4, "99.99"),
            (1e5, "99.999"),
        ];
        let x = Axis::log("percentile").with_ticks(ticks.map(|(at, name)| (at, name.to_owned())));
        let mut chart = Chart::new(&format!("Distribution of {op}"), x, Axis::log("ms"));
        for (name, runs) in groups {
            let figures = runs.iter().filter_map(|run| run.figures(op));
            let buckets = figures.flat_map(|figures| figures.histogram_us.iter().copied());
            chart.add(Series::line(name, build_tail_curve(buckets.collect())));
        }
        page.add_chart(&chart);
    }
}

/// Points (n, milliseconds): one request in n took this long or longer.
fn build_tail_curve(mut buckets: Vec<(f64, u64)>) -> Vec<(f64, f64)> {
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    let total: f64 = buckets.iter().map(|bucket| bucket.1 as f64).sum();
    let mut slower = total;
    let mut points = Vec::new();
    for (micros, count) in buckets {
        points.push((total / slower, micros / 1e3));
        slower -= count as f64;
    }
    points.extend(points.last().map(|last| (total, last.1)));
    points
}

/// The runs follow each other on one time axis; returns each with its start.
fn pair_with_start_times(runs: &[Report]) -> impl Iterator<Item = (f64, &Report)> {
    runs.iter().scan(0.0, |end, run| {
        let start = *end;
        *end += run.series.last().map_or(0.0, |sample| sample.at);
        Some((start, run))
    })
}

fn build_time_chart(title: &str, y: Axis, runs: &[Report]) -> Chart {
    let mut chart = Chart::new(title, Axis::linear("seconds"), y);
    for (start, run) in pair_with_start_times(runs) {
        for event in &run.events {
            chart.add_mark(start + event.at, &event.what);
        }
        if list_distinct_quorums(runs).len() > 1 {
            chart.add_mark(start, &run.quorums);
        }
    }
    chart
}

fn collect_client_points(
    runs: &[Report],
    value: impl Fn(&Sample) -> Option<f64>,
) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    for (start, run) in pair_with_start_times(runs) {
        points.extend(run.series.iter().map(|s| value(s).map_or(GAP, |y| (start + s.at, y))));
        points.push(GAP);
    }
    points
}

fn collect_node_points(
    runs: &[Report],
    addr: &str,
    value: impl Fn(&NodeSample) -> Option<f64>,
) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    for (start, run) in pair_with_start_times(runs) {
        // The last reading follows the last reply, a little after the end of the run.
        let end = run.series.last().map_or(0.0, |sample| sample.at);
        let series = run.nodes.iter().filter(|node| node.addr == addr).flat_map(|n| &n.series);
        let point = |sample: &NodeSample| Some((start + sample.at.min(end), value(sample)?));
        points.extend(series.map(|sample| sample.as_ref().and_then(point).unwrap_or(GAP)));
        points.push(GAP);
    }
    points
}

fn add_client_series(page: &mut Page, runs: &[Report]) {
    let mut throughput = build_time_chart("Throughput", Axis::linear("requests/s"), runs);
    throughput.add(Series::line("succeeded", collect_client_points(runs, |s| Some(s.throughput))));
    let failed = collect_client_points(runs, |s| Some(s.errors as f64 / s.seconds));
    throughput.add(Series::line("failed", failed).with_color(3));
    let mut latency = build_time_chart("Latency", Axis::log("ms"), runs);
    for op in BTreeSet::from_iter(runs.iter().flat_map(Report::ops).map(|(op, _)| op)) {
        let p99 = collect_client_points(runs, |s| Some(s.ops.get(&op)?.p99_us / 1e3));
        let p50 = collect_client_points(runs, |s| Some(s.ops.get(&op)?.p50_us / 1e3));
        latency.add(Series::line(&format!("{op} p99"), p99).with_color(op as usize));
        latency.add(Series::dashed(&format!("{op} p50"), p50).with_color(op as usize));
    }
    page.add_heading("Over time").add_chart(&throughput).add_chart(&latency);
}

fn add_failures(page: &mut Page, runs: &[Report]) {
    if runs.iter().all(|run| run.errors.is_empty() && run.events.is_empty()) {
        return;
    }
    let mut table = Table::new(&["run", "what", "detail"]);
    for (name, run) in name_runs(runs) {
        for event in &run.events {
            let detail = format!("{} at {:.1} s", event.node, event.at);
            table.add_row([name.clone(), event.what.clone(), detail]);
        }
        for (kind, count) in &run.errors {
            table.add_row([
                name.clone(),
                kind.clone(),
                format!("{} failed", format_count(count, "request")),
            ]);
        }
    }
    page.add_heading("Failures").add_table(&table);
}

fn build_server_table(runs: &[Report]) -> Table {
    let mut table = Table::new(&[
        "run",
        "CPU us per request",
        "block cache hits, %",
        "write delay, ms",
        "write stall, ms",
    ]);
    for (name, run) in name_runs(runs) {
        let storage = run.storage.as_ref();
        let figures = [
            run.server.as_ref().map(|cpu| cpu.micros_per_request),
            storage.and_then(|storage| Some(storage.cache_hit_rate? * 100.0)),
            storage.map(|storage| storage.write_delay_ms),
            storage.map(|storage| storage.write_stall_ms),
        ];
        table.add_row(
            [name].into_iter().chain(figures.map(|n| format_number(n.unwrap_or(f64::NAN)))),
        );
    }
    table
}

fn add_servers(page: &mut Page, runs: &[Report]) {
    if runs.iter().any(|run| run.server.is_some() || run.storage.is_some()) {
        page.add_heading("Work of the servers").add_table(&build_server_table(runs));
    }
    let nodes = || runs.iter().flat_map(|run| &run.nodes);
    if nodes().next().is_none() {
        return;
    }
    let mut disk = build_time_chart("Disk writes, and reads (dashed)", Axis::linear("MiB/s"), runs);
    let mut debt = build_time_chart("Compaction debt", Axis::linear("MiB"), runs);
    for (color, addr) in BTreeSet::from_iter(nodes().map(|node| &node.addr)).iter().enumerate() {
        let written = collect_node_points(runs, addr, |sample| Some(sample.written_mib_per_second));
        let read = collect_node_points(runs, addr, |sample| Some(sample.read_mib_per_second));
        disk.add(Series::line(addr, written).with_color(color));
        disk.add(Series::dashed("", read).with_color(color));
        debt.add(Series::line(
            addr,
            collect_node_points(runs, addr, |s| Some(s.compaction_debt_mib)),
        ));
    }
    page.add_chart(&build_cpu_chart(runs)).add_chart(&disk).add_chart(&debt);
}

fn build_cpu_chart(runs: &[Report]) -> Chart {
    let nodes = runs.iter().flat_map(|run| &run.nodes);
    let cores = nodes.flat_map(|node| node.cpu_percent.keys().map(|core| (&node.addr, core)));
    let cores = BTreeSet::from_iter(cores);
    if cores.len() > MAX_DRAWN_CORES {
        let mut chart = build_time_chart("CPU of the busiest core", Axis::linear("%"), runs);
        let busiest = |sample: &NodeSample| sample.cpu_percent.values().copied().reduce(f64::max);
        for addr in BTreeSet::from_iter(cores.into_iter().map(|(addr, _)| addr)) {
            chart.add(Series::line(addr, collect_node_points(runs, addr, busiest)));
        }
        return chart;
    }
    let mut chart = build_time_chart("CPU per core", Axis::linear("%"), runs);
    for (addr, core) in cores {
        let points =
            collect_node_points(runs, addr, |sample| sample.cpu_percent.get(core).copied());
        chart.add(Series::line(&format!("{addr} core {core}"), points));
    }
    chart
}

fn add_overhead(page: &mut Page, runs: &[Report]) {
    let header =
        ["run", "processes", "CPU, % of a core", "CPU per request", "send lag p99", "unsent"];
    let mut table = Table::new(&header);
    for (name, run) in name_runs(runs) {
        table.add_row([
            name,
            run.processes.to_string(),
            format!("{:.0}", run.generator.percent),
            format_micros(run.generator.micros_per_request),
            run.send_lag_us.as_ref().map_or("-".to_owned(), |lag| format_micros(lag.p99)),
            run.unsent.to_string(),
        ]);
    }
    page.add_heading("Overhead of the generator").add_table(&table).add_paragraph(
        "An open loop sleeps until a request is due. Its send lag, the time from due to sent, is \
         part of the latencies above.",
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_curve_places_each_bucket_at_its_percentile() {
        let curve = build_tail_curve(vec![(5000.0, 10), (1000.0, 900), (2000.0, 90)]);
        assert_eq!(curve, [(1.0, 1.0), (10.0, 2.0), (100.0, 5.0), (1000.0, 5.0)]);
    }
}
