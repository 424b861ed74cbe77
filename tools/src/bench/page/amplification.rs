//! The amplification on the pages of runs and of comparisons.

use crate::bench::amplification::Amplification;
use crate::bench::report::Report;
use crate::common::html::{Axis, Chart, Page, Series, Table, format_number};

pub(super) fn list_tiles(run: &Report) -> Vec<(&'static str, String)> {
    let Some(measured) = &run.amplification else { return Vec::new() };
    let name = match (measured.write, &run.overwrites) {
        (None, Some(_)) => "write amplification of the overwrites before",
        (Some(_), _) | (None, None) => "write amplification",
    };
    let settled = run.find_settled().and_then(|settled| settled.write);
    let too_short = measured.unsettled.as_ref().map(|_| "not settled".to_owned());
    let tiles = [
        (name, settled.map(|write| format_number(write.total)).or(too_short)),
        ("space amplification", measured.space.map(format_number)),
    ];
    tiles.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

pub(super) fn add_section<'a>(page: &mut Page, runs: impl Iterator<Item = (String, &'a Report)>) {
    let mut phases: Vec<(String, &Amplification)> = Vec::new();
    for (name, run) in runs {
        // The measurements of one command share their overwrites.
        let is_new =
            |it: &&Amplification| phases.iter().all(|(_, known)| known.series != it.series);
        let before = run.overwrites.as_ref().filter(is_new);
        phases.extend(before.map(|before| (format!("overwrites before {name}"), before)));
        phases.extend(run.amplification.iter().map(|measured| (name.clone(), measured)));
    }
    if phases.is_empty() {
        return;
    }
    page.add_heading("Amplification").add_table(&build_table(&phases)).add_paragraph(
        "Each figure is that of one replica. Write: bytes written to the device per byte of keys \
         and values, with the compactions that are still due; the cluster writes that times the \
         replication. Read: SSTables probed per point read. Space: bytes of SSTables and blob files \
         per byte of live keys and values. A record also has metadata, which counts as amplification.",
    );
    let mut chart = Chart::new(
        "Write amplification from the start of the phase",
        Axis::linear("seconds"),
        Axis::linear("bytes written per byte"),
    );
    for (name, phase) in phases.iter().filter(|(_, phase)| !phase.series.is_empty()) {
        let points = phase.series.iter().copied();
        chart.add(match &phase.unsettled {
            None => Series::line(name, points),
            Some(why) => {
                page.add_paragraph(&format!(
                    "The write amplification of run {name} is unknown: {why}."
                ));
                Series::dashed(&format!("{name}, not settled"), points)
            }
        });
    }
    if phases.iter().any(|(_, phase)| !phase.series.is_empty()) {
        page.add_chart(&chart);
    }
}

fn build_table(phases: &[(String, &Amplification)]) -> Table {
    let mut table = Table::new(&[
        "run",
        "write",
        "WAL",
        "flushes",
        "compactions",
        "metadata",
        "write, by the kernel",
        "replication",
        "record size",
        "read",
        "space",
        "peak space",
    ]);
    for (name, phase) in phases {
        let parts = phase.find_parts();
        let figures = [
            phase.write.map(|write| write.total),
            parts.map(|write| write.wal),
            parts.map(|write| write.flushes),
            parts.map(|write| write.compactions),
            parts.map(|write| write.metadata),
            phase.kernel_write,
            phase.replication,
            phase.record_size,
            phase.read,
            phase.space,
            phase.peak_space,
        ];
        let cells = figures.map(|figure| format_number(figure.unwrap_or(f64::NAN)));
        table.add_row([name.clone()].into_iter().chain(cells));
    }
    table
}
