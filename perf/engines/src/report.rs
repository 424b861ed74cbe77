//! Writes the results as JSON, Markdown and charts.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::BenchError;
use crate::plot::{Chart, Group};
use crate::record::{Latency, MissingOutcome, Outcome};
use crate::spec::Sizes;
use crate::targets;

/// The content of the JSON file.
#[derive(Serialize, Deserialize)]
pub struct RunReport {
    pub quick: bool,
    pub cpu: usize,
    /// Lines about machine and build.
    pub facts: Vec<String>,
    /// One element for each value size.
    pub sizes: Vec<Sizes>,
    pub outcomes: Vec<Outcome>,
    pub unmeasured: Vec<MissingOutcome>,
    pub remarks: Vec<String>,
}

/// Writes `out.json`, `out.md` and a file for each chart.
pub fn write_files(run: &RunReport, out: &Path) -> Result<(), BenchError> {
    let with_suffix = |suffix: &str| {
        let mut name = out.file_name().unwrap_or_default().to_owned();
        name.push(suffix);
        out.with_file_name(name)
    };
    fs::write(with_suffix(".json"), serde_json::to_string_pretty(run)?)?;
    fs::write(with_suffix(".md"), render_markdown(run))?;
    for sizes in &run.sizes {
        for (name, chart) in build_charts(run, sizes.value_bytes) {
            fs::write(
                with_suffix(&format!("-{name}-{}.svg", sizes.value_bytes)),
                chart.render_svg(),
            )?;
        }
    }
    Ok(())
}

pub fn render_markdown(run: &RunReport) -> String {
    let mut text = String::new();
    let mode = if run.quick { "quick" } else { "full" };
    // Writing to a `String` cannot fail, here and below.
    let _ = writeln!(text, "# Storage engines compared ({mode} run)\n\n{}\n", describe_load(run));
    for fact in &run.facts {
        let _ = writeln!(text, "- {fact}");
    }
    let _ = writeln!(
        text,
        "- one process per row; all of its threads run on CPU {}\n\
         - CPU: seconds per million operations, including the flushes and compactions that the \
         workload left behind; in parentheses without them\n\
         - written and read: device bytes per logical byte, counted for the process; in \
         parentheses counted by the device, other processes included",
        run.cpu
    );
    for sizes in &run.sizes {
        write_section(&mut text, run, sizes);
    }
    let _ = writeln!(
        text,
        "\n## Targets\n\n| ratio | values | target | measured | |\n|---|---|---|---|---|"
    );
    for sizes in &run.sizes {
        for row in targets::format_rows(run, sizes.value_bytes) {
            let _ = writeln!(text, "{row}");
        }
    }
    if !run.remarks.is_empty() {
        let _ = writeln!(text, "\n## Remarks\n");
        for remark in &run.remarks {
            let _ = writeln!(text, "- {remark}");
        }
    }
    text
}

/// Reports whether other processes disturbed the run.
fn describe_load(run: &RunReport) -> String {
    let loads: Vec<f64> = run.outcomes.iter().flat_map(|outcome| outcome.load).collect();
    let (min, max) =
        loads.iter().fold((f64::MAX, 0.0_f64), |(min, max), load| (min.min(*load), max.max(*load)));
    if loads.is_empty() {
        return "Nothing was measured.".to_owned();
    }
    let verdict = if max > 2.5 {
        "**Other processes disturbed the run: compare only CPU times and the bytes counted for the \
         process, not throughput and latencies.**"
    } else {
        "The run itself accounts for a load of 1 to 2."
    };
    format!("Load average between {min:.1} and {max:.1}. {verdict}")
}

fn write_section(text: &mut String, run: &RunReport, sizes: &Sizes) {
    let mib = |bytes: usize| bytes as f64 / f64::from(1 << 20);
    let deep = sizes.clone().with_deep_tree();
    let _ = writeln!(
        text,
        "\n## Keys of 16 B, values of {} B\n\n{} keys, {:.0} MiB; block cache {:.1} MiB, \
         memtables of {:.1} MiB (up to three), first level {:.0} MiB, fan-out 10; in the deep tree \
         memtables of {:.1} MiB, first level {:.0} MiB\n",
        sizes.value_bytes,
        sizes.keys,
        mib(sizes.live_bytes() as usize),
        mib(sizes.cache_bytes),
        mib(sizes.memtable_bytes),
        mib(sizes.level1_bytes() as usize),
        mib(deep.memtable_bytes),
        mib(deep.level1_bytes() as usize),
    );
    let _ = writeln!(
        text,
        "| workload | engine | operations/s | CPU s per million | p50 us | p99 us | p99.9 us \
         | written | read | space | memory MiB | load |\n|---|---|---|---|---|---|---|---|---|---|---|---|"
    );
    for outcome in select_outcomes(run, sizes.value_bytes) {
        let _ = writeln!(text, "{}", format_row(outcome));
    }
    for row in run.unmeasured.iter().filter(|row| row.value_bytes == sizes.value_bytes) {
        let MissingOutcome { subject, workload, why, .. } = row;
        let _ = writeln!(text, "| {workload} | {subject} | **{why}** | | | | | | | | | |");
    }
    let _ = writeln!(text, "\nStatistics of the engines:\n");
    for outcome in
        select_outcomes(run, sizes.value_bytes).filter(|outcome| !outcome.notes.is_empty())
    {
        let missing = match outcome.missing {
            0 => String::new(),
            missing => format!("; **{missing} reads found no value**"),
        };
        let notes = outcome.notes.join("; ");
        let _ = writeln!(text, "- {}, {}: {notes}{missing}", outcome.workload, outcome.subject);
    }
}

fn select_outcomes(run: &RunReport, value_bytes: usize) -> impl Iterator<Item = &Outcome> {
    run.outcomes.iter().filter(move |outcome| outcome.value_bytes == value_bytes)
}

fn format_row(outcome: &Outcome) -> String {
    let Latency { p50, p99, p999, .. } = outcome.main_latency();
    let pair = |own: Option<f64>, device: Option<f64>| match (own, device) {
        (Some(own), Some(device)) => format!("{own:.2} ({device:.2})"),
        _ => String::new(),
    };
    let cut = match outcome.completed_share() {
        Some(share) => format!(" **(time limit reached at {:.0} %)**", share * 100.0),
        None => String::new(),
    };
    format!(
        "| {}{cut} | {} | {:.0} | {:.2} ({:.2}) | {p50:.1} | {p99:.1} | {p999:.1} | {} | {} | {:.2} | {:.0} | {:.1} |",
        outcome.workload,
        outcome.subject,
        outcome.throughput(),
        outcome.cpu_per_million(),
        outcome.run_cpu_per_million(),
        pair(outcome.write_amplification(), outcome.device_write_amplification()),
        pair(outcome.read_amplification(), outcome.device_read_amplification()),
        outcome.space_bytes as f64 / outcome.live_bytes as f64,
        outcome.peak_memory as f64 / f64::from(1 << 20),
        outcome.load[1],
    )
}

/// Returns the charts for one value size with their names.
fn build_charts(run: &RunReport, value_bytes: usize) -> [(&'static str, Chart); 4] {
    let chart = |title: &str, value: &dyn Fn(&Outcome) -> Option<f64>| {
        let mut groups: Vec<Group> = Vec::new();
        for outcome in select_outcomes(run, value_bytes) {
            let Some(value) = value(outcome).filter(|value| *value > 0.0) else { continue };
            if groups.last().is_none_or(|group| group.label != outcome.workload) {
                groups.push(Group { label: outcome.workload.clone(), bars: Vec::new() });
            }
            if let Some(group) = groups.last_mut() {
                group.bars.push((outcome.subject.clone(), value));
            }
        }
        Chart { title: format!("{title}, values of {value_bytes} B (logarithmic)"), groups }
    };
    [
        ("throughput", chart("operations per second", &|row| Some(row.throughput()))),
        ("cpu", chart("CPU seconds per million operations", &|row| Some(row.cpu_per_million()))),
        ("p999", chart("p99.9, microseconds", &|row| Some(row.main_latency().p999))),
        ("written", chart("bytes written per logical byte", &Outcome::write_amplification)),
    ]
}
