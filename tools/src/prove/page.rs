//! The page and the summary of a run.

use std::collections::BTreeSet;

use coronet_text::{format_bytes, format_count};

use super::{Findings, MIXES, Plan};
use crate::bench::histogram::format_micros;
use crate::bench::page::add_measurements;
use crate::bench::report::Report;
use crate::common::format_command_line;
use crate::common::html::{Page, Table, format_number};

pub fn render(plan: &Plan<'_>, findings: &Findings, failure: Option<&str>) -> String {
    let mut page = Page::new("Coronet: proof of a cluster");
    if let Some(failure) = failure {
        page.add_callout(&format!("Not proven: {failure}."));
    }
    page.add_paragraph(&format!(
        "The highest rates with a p99 of {} over {} s. Values of 1 KiB, uniform keys, {}, quorum \
         reads and durable quorum writes. The data: {}.",
        format_micros(plan.args.p99),
        plan.args.seconds,
        format_count(plan.cluster.replicas, "replica"),
        plan.describe_data(),
    ));
    page.add_code(&format_command_line());
    if !findings.runs.is_empty() {
        let format_rate =
            |run| find_rate(run).map_or("no rate".into(), |rate| format_number(rate) + "/s");
        let tiles = MIXES.iter().zip(&findings.runs).map(|(mix, run)| (mix.0, format_rate(run)));
        page.add_figures(&tiles.collect::<Vec<_>>()).add_table(&build_result_table(findings));
        page.add_paragraph(
            "The model simulates a slice of this cluster with the prices of a virtual AMD EPYC, \
             without TLS. It assumes a network of 50 us, disks that sync in 200 us, and unlimited \
             bandwidth of both. CPU times are per request, of all nodes together.",
        );
    }
    for warning in collect_warnings(plan, findings) {
        page.add_callout(&format!("Warning: {warning}."));
    }
    add_hardware(&mut page, plan);
    if !findings.runs.is_empty() {
        add_measurements(&mut page, &findings.runs);
    }
    page.render()
}

pub fn format_summary(plan: &Plan<'_>, findings: &Findings) -> String {
    if findings.runs.is_empty() {
        return String::new();
    }
    let mut text = format!("\n{}", build_result_table(findings).format_text());
    text.extend(collect_warnings(plan, findings).iter().map(|it| format!("warning     {it}\n")));
    text
}

fn find_rate(run: &Report) -> Option<f64> {
    run.search.as_ref()?.best_rate
}

fn collect_warnings(plan: &Plan<'_>, findings: &Findings) -> BTreeSet<String> {
    findings.runs.iter().flat_map(Report::collect_warnings).chain(plan.collect_warnings()).collect()
}

fn build_result_table(findings: &Findings) -> Table {
    let header =
        ["load", "requests/s", "model", "measured / model", "p99", "CPU", "CPU in the model"];
    let mut table = Table::new(&header);
    for (index, run) in findings.runs.iter().enumerate() {
        let prediction = findings.predictions.get(index);
        let (rate, predicted) = (find_rate(run), prediction.and_then(|it| it.rate));
        let cells = [
            Some(MIXES[index].0.to_owned()),
            rate.map(|rate| format!("{rate:.0}")),
            predicted.map(|rate| format!("{rate:.0}")),
            rate.zip(predicted).map(|(rate, predicted)| format!("{:.2}", rate / predicted)),
            run.ops().map(|(_, it)| it.latency().p99).reduce(f64::max).map(format_micros),
            rate.and(run.server.as_ref()).map(|cpu| format_micros(cpu.micros_per_request)),
            prediction.and_then(|it| it.cpu_micros).map(format_micros),
        ];
        table.add_row(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
    }
    table
}

fn add_hardware(page: &mut Page, plan: &Plan<'_>) {
    let mut machines = Table::new(&["node", "CPUs", "memory", "disk", "network", "Linux"]);
    let mut layouts = Table::new(&[
        "node",
        "rack",
        "data cores",
        "control cores",
        "caches",
        "data",
        "free before",
    ]);
    for node in &plan.cluster.nodes {
        let machine = &node.machine;
        machines.add_row([
            node.address.clone(),
            format!("{} x {}", machine.cpus, machine.processor),
            format_bytes(machine.memory_bytes),
            machine.disk.clone(),
            machine
                .network_mbits
                .map_or("unknown".into(), |it| format!("{} Gbit/s", it as f64 / 1e3)),
            machine.kernel.clone(),
        ]);
        let sharing = if node.is_control_shared { ", shared" } else { "" };
        layouts.add_row([
            node.address.clone(),
            node.rack.clone(),
            node.data_cores.to_string(),
            format!("{}{sharing}", node.control_cores),
            format_bytes(node.cache_bytes),
            format_bytes(plan.stored_bytes(node)),
            format_bytes(machine.free_bytes.unwrap_or(0)),
        ]);
    }
    let mut generators = Table::new(&["generator", "machine", "processes"]);
    for (host, greeting) in &plan.generators {
        generators.add_row([host.clone(), greeting.machine.clone(), plan.processes.to_string()]);
    }
    page.add_heading("Hardware").add_table(&machines).add_table(&layouts).add_table(&generators);
}
