//! The result of a run, printed as text or JSON.

use std::collections::BTreeMap;
use std::fmt::Write;

use coronet_text::format_count;
use serde::{Deserialize, Serialize};

use super::amplification::Amplification;
use super::driver::Op;
use super::environment::Environment;
use super::histogram::{Percentiles, format_micros};
use super::hosts::{self, HostWork};
use super::phase::Event;
use super::record::OpFigures;
use super::sampler::NodeWork;
use super::search::Search;
use super::series::Sample;
use super::server_side::Storage;
use super::workload::Workload;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The command line of the run.
    pub command: String,
    /// `coronet`, `resp`, `memcached`, `etcd`, `cassandra` or `raw`.
    pub target: String,
    pub addr: String,
    /// `closed` or `open`.
    pub loop_kind: String,
    /// Scheduled requests per second of an open loop.
    pub rate: Option<f64>,
    pub processes: u64,
    pub connections: usize,
    /// Maximum number of requests in flight on each connection.
    pub depth: usize,
    /// R and W as text, such as `R=1 W=all`.
    pub quorums: String,
    pub workload: Workload,
    pub keys: u64,
    pub value_size: usize,
    pub read_percent: u32,
    /// Length of the measured window.
    pub seconds: f64,
    /// Requests that succeeded or failed in the window.
    pub requests: u64,
    /// Successful requests per second in the window.
    pub throughput: f64,
    /// Mean size of a request on the wire.
    pub request_bytes: f64,
    /// Mean size of a reply on the wire.
    pub reply_bytes: f64,
    /// Requests that were due in the window and not sent, because generator or server fell behind.
    pub unsent: u64,
    pub get: Option<OpFigures>,
    pub put: Option<OpFigures>,
    pub scan: Option<OpFigures>,
    pub rmw: Option<OpFigures>,
    pub delete: Option<OpFigures>,
    pub extend: Option<OpFigures>,
    pub increment: Option<OpFigures>,
    pub set_field: Option<OpFigures>,
    pub conditional: Option<OpFigures>,
    /// Number of errors by kind.
    pub errors: BTreeMap<String, u64>,
    pub events: Vec<Event>,
    /// Why the run was not completed.
    pub ended_early: Option<String>,
    /// CPU use of all generator processes together.
    pub generator: Cpu,
    /// Time from the scheduled to the actual send in an open loop.
    pub send_lag_us: Option<Percentiles>,
    /// CPU use of the processes of `--server-pid`, or else of the cores of all nodes.
    pub server: Option<Cpu>,
    pub storage: Option<Storage>,
    pub nodes: Vec<NodeWork>,
    pub fill: Option<Fill>,
    pub search: Option<Search>,
    pub series: Vec<Sample>,
    pub environment: Option<Environment>,
    /// `None` if nothing counts what the servers write.
    pub amplification: Option<Amplification>,
    /// Of the overwrites that `--steady` sends before a measurement with a limit or without updates.
    pub overwrites: Option<Amplification>,
    /// Whether the run has reached the steady state; `None` without `--steady`.
    pub steady: Option<bool>,
    /// Time per request in which the generator was ready to run and had no CPU.
    #[serde(default)]
    pub cpu_wait_us: f64,
    /// Empty without `--hosts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hosts: Vec<HostWork>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Cpu {
    /// 100 is one fully used core.
    pub percent: f64,
    pub micros_per_request: f64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Fill {
    pub seconds: f64,
    pub keys: u64,
}

impl Report {
    pub fn figures(&self, op: Op) -> Option<&OpFigures> {
        let Report {
            get, put, scan, rmw, delete, extend, increment, set_field, conditional, ..
        } = self;
        [get, put, scan, rmw, delete, extend, increment, set_field, conditional][op as usize]
            .as_ref()
    }

    /// The operations that succeeded at least once.
    pub fn ops(&self) -> impl Iterator<Item = (Op, &OpFigures)> {
        Op::ALL.into_iter().filter_map(|op| Some((op, self.figures(op)?)))
    }

    pub fn failed(&self) -> u64 {
        self.errors.values().sum()
    }

    pub fn failed_share(&self) -> f64 {
        let succeeded: u64 = self.ops().map(|(_, figures)| figures.count).sum();
        self.failed() as f64 / (self.failed() + succeeded).max(1) as f64
    }

    /// Runs are comparable if this text is equal; it omits R and W.
    pub fn describe_load(&self) -> String {
        let pacing = match (&self.search, self.rate) {
            (Some(search), _) => format!("search for p99 {}", format_micros(search.objective_us)),
            (None, Some(rate)) => format!("open loop at {rate}/s"),
            (None, None) => "closed loop".to_owned(),
        };
        let Workload { keys, distribution, mix, .. } = &self.workload;
        let distribution = format!("{distribution:?}").to_lowercase();
        format!(
            "{pacing}, {} x {} deep, {} ({distribution}), {}, {mix}",
            format_count(self.connections, "connection"),
            self.depth,
            format_count(keys, "key"),
            self.workload.describe_values(),
        )
    }

    /// Whether requests mostly wait for each other, because a closed loop keeps several in flight.
    pub(super) fn is_queueing(&self) -> bool {
        self.rate.is_none() && self.connections * self.depth > 1
    }

    pub fn has_missed_objective(&self) -> bool {
        self.search.as_ref().is_some_and(|search| search.best_rate.is_none())
    }

    /// Number of reads that returned another value than the one written.
    pub fn count_wrong_reads(&self) -> u64 {
        let count = |kind: &str| self.errors.get(kind).copied().unwrap_or(0);
        count("wrong-length") + count("wrong-content")
    }

    /// The environment, in which the hosts replace the machine of the command.
    pub fn list_facts(&self) -> Vec<(&'static str, String)> {
        let Some(mut environment) = self.environment.clone() else { return Vec::new() };
        if !self.hosts.is_empty() {
            let hosts = self.hosts.iter().map(|work| format!("{} ({})", work.host, work.machine));
            environment.machine = hosts.collect::<Vec<_>>().join(", ");
        }
        environment.list_facts()
    }

    /// The amplification to quote: that of the measurement, or else that of the overwrites before it.
    pub fn find_settled(&self) -> Option<&Amplification> {
        self.amplification.iter().chain(&self.overwrites).find(|it| it.write.is_some())
    }

    pub fn format_text(&self) -> String {
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = self.write_text(&mut out);
        out
    }

    fn write_text(&self, out: &mut String) -> std::fmt::Result {
        self.write_figures(out)?;
        if let Some(before) = &self.overwrites {
            let scope = format!("of overwrites at full speed, {}", before.describe_window());
            before.write_text(out, "before", &scope)?;
        }
        if let Some(measured) = &self.amplification {
            measured.write_text(out, "writes", &measured.describe_window())?;
            let space =
                measured.space.is_none().then_some(&self.overwrites).and_then(Option::as_ref);
            let Amplification { space, peak_space, .. } = *space.unwrap_or(measured);
            Amplification { space, peak_space, ..measured.clone() }.write_reads_and_space(out)?;
        }
        if !self.hosts.is_empty() {
            out.push_str(&hosts::build_table(&self.hosts).format_text());
        }
        for note in self.collect_notes() {
            writeln!(out, "note        {note}")?;
        }
        self.collect_warnings().iter().try_for_each(|text| writeln!(out, "warning     {text}"))
    }

    fn write_figures(&self, out: &mut String) -> std::fmt::Result {
        if let Some(fill) = &self.fill {
            let rate = fill.keys as f64 / fill.seconds.max(1e-9);
            writeln!(
                out,
                "fill        {} in {:.2} s, {rate:.0}/s",
                format_count(fill.keys, "key"),
                fill.seconds
            )?;
        }
        writeln!(out, "load        {}", self.describe_load())?;
        if self.target == "coronet" {
            writeln!(out, "quorums     {}", self.quorums)?;
        }
        if let Some(search) = &self.search {
            writeln!(out, "search      {}", search.format_verdict())?;
        }
        writeln!(
            out,
            "throughput  {:.0}/s  ({} in {:.2} s)",
            self.throughput,
            format_count(self.requests, "request"),
            self.seconds
        )?;
        writeln!(
            out,
            "wire        {:.1} bytes per request, {:.1} per reply",
            self.request_bytes, self.reply_bytes
        )?;
        if self.unsent > 0 {
            writeln!(out, "behind      {} due requests could not be sent in time", self.unsent)?;
        }
        self.ops().try_for_each(|(op, figures)| write_op(out, op, figures))?;
        for (kind, count) in &self.errors {
            writeln!(out, "errors      {count} {kind}")?;
        }
        for Event { at, node, what } in &self.events {
            writeln!(out, "event       {at:.1} s  {node}  {what}")?;
        }
        self.write_work(out)
    }

    fn write_work(&self, out: &mut String) -> std::fmt::Result {
        write_cpu(out, "generator", &self.generator)?;
        if let Some(lag) = &self.send_lag_us {
            write_percentiles(out, "send lag", lag)?;
        }
        if let Some(server) = &self.server {
            write_cpu(out, "server", server)?;
        }
        for node in &self.nodes {
            writeln!(out, "  {}  {}", node.addr, node.describe_cores())?;
        }
        if let Some(storage) = &self.storage {
            storage.write_text(out)?;
        }
        Ok(())
    }
}

fn write_op(out: &mut String, op: Op, figures: &OpFigures) -> std::fmt::Result {
    write!(out, "{op:<11} {}", format_count(figures.count, "request"))?;
    if figures.missing > 0 {
        write!(out, ", {} without a value", figures.missing)?;
    }
    if figures.failed > 0 {
        write!(out, "; {} more failed", figures.failed)?;
    }
    writeln!(out)?;
    write_percentiles(out, "service", &figures.service_us)?;
    if let Some(response) = &figures.response_us {
        write_percentiles(out, "response", response)?;
    }
    if let Some(median) = figures.median_second_p99_us {
        writeln!(out, "  intervals p99 {} in the median one", format_micros(median))?;
    }
    Ok(())
}

fn write_percentiles(out: &mut String, name: &str, p: &Percentiles) -> std::fmt::Result {
    let [mean, p50, p90, p99, p999, p9999, max] =
        [p.mean, p.p50, p.p90, p.p99, p.p999, p.p9999, p.max].map(format_micros);
    writeln!(
        out,
        "  {name:<9} mean {mean}  p50 {p50}  p90 {p90}  p99 {p99}  p99.9 {p999}  p99.99 {p9999}  max {max}"
    )
}

fn write_cpu(out: &mut String, name: &str, cpu: &Cpu) -> std::fmt::Result {
    writeln!(
        out,
        "{name:<11} {:.1} % of a core, {} per request",
        cpu.percent,
        format_micros(cpu.micros_per_request)
    )
}
