//! What a run reports beyond the fields of [`Report`], which are released.

use std::fmt::{self, Write};

use serde::{Deserialize, Serialize};

use super::amplification::Amplification;
use super::environment::Environment;
use super::histogram::format_micros;
use super::hosts::{self, HostWork};
use super::report::Report;

/// CPU load per process from which an open loop leaves the kernel little time on its CPU.
const MAX_OPEN_LOOP_PERCENT: f64 = 75.0;
/// Wait for a CPU per request, as a share of the median latency.
const MAX_CPU_WAIT_SHARE: f64 = 0.25;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    pub environment: Option<Environment>,
    /// `None` if nothing counts what the servers write.
    pub amplification: Option<Amplification>,
    /// Of the overwrites that `--steady` sends before a measurement with a limit or without updates.
    pub overwrites: Option<Amplification>,
    /// Whether the run has reached the steady state; `None` without `--steady`.
    pub steady: Option<bool>,
    /// Time per request in which the generator was ready to run and had no CPU.
    pub cpu_wait_us: f64,
    /// Empty without `--hosts`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) hosts: Vec<HostWork>,
}

/// One line of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    report: &'a Report,
    #[serde(flatten)]
    details: &'a Details,
    warnings: Vec<String>,
    notes: Vec<String>,
}

impl Details {
    pub fn to_json<'a>(&'a self, report: &'a Report) -> impl Serialize + 'a {
        let warnings = self.collect_warnings(report);
        Document { report, details: self, warnings, notes: self.collect_notes(report) }
    }

    /// Reasons to distrust the figures.
    pub fn collect_warnings(&self, report: &Report) -> Vec<String> {
        let mut warnings = report.collect_warnings();
        warnings.extend(hosts::collect_warnings(&self.hosts, report));
        if self.steady == Some(false) && report.ended_early.is_none() {
            warnings
                .push("the servers have not reached the steady state: raise --settle-limit".into());
        }
        let median = report.ops().map(|(_, figures)| figures.latency().p50).reduce(f64::min);
        let Some(median) = median.filter(|_| report.rate.is_some()) else { return warnings };
        if report.generator.percent > MAX_OPEN_LOOP_PERCENT * report.processes as f64 {
            let text = "the generator hardly slept, which delays the disk and the network on its \
                        CPU: raise --processes, or run it on another machine";
            warnings.push(text.into());
        }
        if self.cpu_wait_us > median * MAX_CPU_WAIT_SHARE {
            warnings.push(format!(
                "the generator waited {} per request for a CPU that it shares: --pin it to an \
                 idle one, or run it on another machine",
                format_micros(self.cpu_wait_us)
            ));
        }
        warnings
    }

    /// How to read figures that are right.
    pub fn collect_notes(&self, report: &Report) -> Vec<String> {
        let mut notes = Vec::new();
        if report.is_queueing() {
            let in_flight = report.connections * report.depth;
            notes.push(format!(
                "a closed loop keeps {in_flight} requests in flight, so its latency is mostly \
                 queueing: for a p99 to quote, use --rate or --p99"
            ));
        }
        let is_too_short = self.amplification.as_ref().is_some_and(|it| it.unsettled.is_some());
        if is_too_short && self.steady.is_none() {
            notes.push("the run is too short for a write amplification: use --steady".into());
        }
        notes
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

    pub fn format_text(&self, report: &Report) -> String {
        let mut out = String::new();
        // Writing to a String cannot fail.
        let _ = self.write_text(report, &mut out);
        out
    }

    fn write_text(&self, report: &Report, out: &mut String) -> fmt::Result {
        report.write_figures(out)?;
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
        for note in self.collect_notes(report) {
            writeln!(out, "note        {note}")?;
        }
        self.collect_warnings(report)
            .iter()
            .try_for_each(|text| writeln!(out, "warning     {text}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::record::OpFigures;
    use crate::bench::report::Cpu;

    fn build_report(rate: Option<f64>, percent: f64) -> Report {
        let mut put = OpFigures { count: 100, ..OpFigures::default() };
        put.service_us.p50 = 200.0;
        let generator = Cpu { percent, ..Cpu::default() };
        let load = Report { connections: 50, depth: 16, processes: 1, ..Report::default() };
        Report { rate, generator, put: Some(put), ..load }
    }

    #[test]
    fn open_loop_warns_if_it_hardly_sleeps_or_shares_its_cpu() {
        let warn = |percent, cpu_wait_us| {
            let details = Details { cpu_wait_us, ..Details::default() };
            details.collect_warnings(&build_report(Some(1000.0), percent)).concat()
        };
        assert_eq!(warn(10.0, 5.0), "");
        assert!(warn(95.0, 5.0).contains("hardly slept"));
        assert!(warn(10.0, 80.0).contains("a CPU that it shares"));
    }

    #[test]
    fn only_a_closed_loop_calls_its_latency_queueing() {
        let describe = |rate| Details::default().format_text(&build_report(rate, 10.0));
        assert!(
            describe(None).contains("800 requests in flight, so its latency is mostly queueing")
        );
        assert!(!describe(Some(1000.0)).contains("queueing"));
    }
}
