//! The warnings and notes that accompany the figures of a run.

use serde::Serialize;

use super::driver::KEY_ABSENT;
use super::histogram::format_micros;
use super::hosts;
use super::report::Report;

/// CPU load per generator process above which the generator limits a closed loop.
const SATURATED_PERCENT: f64 = 90.0;
/// CPU load per process from which an open loop leaves the kernel little time on its CPU.
const MAX_OPEN_LOOP_PERCENT: f64 = 75.0;
/// Wait for a CPU per request, as a share of the median latency.
const MAX_CPU_WAIT_SHARE: f64 = 0.25;

/// One line of `--json`.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    report: &'a Report,
    warnings: Vec<String>,
    notes: Vec<String>,
}

impl Report {
    pub fn to_json(&self) -> impl Serialize {
        Document { report: self, warnings: self.collect_warnings(), notes: self.collect_notes() }
    }

    /// Reasons to distrust the figures.
    pub fn collect_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        warnings.extend(self.ended_early.iter().map(|why| format!("the run ended early: {why}")));
        if let Some(node) = self.nodes.iter().find(|node| node.unoptimized) {
            warnings.push(format!(
                "the server at {} is not optimized and runs up to 15 times slower: build it with \
                 --release",
                node.addr
            ));
        }
        if self.rate.is_none() && self.generator.percent > SATURATED_PERCENT * self.processes as f64
        {
            warnings.push("the generator was the limit, not the server: raise --processes".into());
        }
        if let Some(lag) = &self.send_lag_us
            && self.ops().any(|(_, figures)| lag.p99 > figures.latency().p99 / 2.0)
        {
            let text = "most of the p99 is send lag, so the generator lacked CPU or all \
                        connections were full: use --pin, more --processes or a lower --rate";
            warnings.push(text.into());
        }
        if self.get.as_ref().is_some_and(|get| get.missing > get.count / 2) {
            warnings.push("most reads found no value: store the keys first with --load".into());
        }
        if self.errors.contains_key(KEY_ABSENT) {
            warnings.push("--if-present found no value: store the keys first with --load".into());
        }
        warnings.extend(hosts::collect_warnings(&self.hosts, self));
        if self.steady == Some(false) && self.ended_early.is_none() {
            warnings
                .push("the servers have not reached the steady state: raise --settle-limit".into());
        }
        let median = self.ops().map(|(_, figures)| figures.latency().p50).reduce(f64::min);
        let Some(median) = median.filter(|_| self.rate.is_some()) else { return warnings };
        if self.generator.percent > MAX_OPEN_LOOP_PERCENT * self.processes as f64 {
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
    pub fn collect_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.is_queueing() {
            let in_flight = self.connections * self.depth;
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
            Report { cpu_wait_us, ..build_report(Some(1000.0), percent) }
                .collect_warnings()
                .concat()
        };
        assert_eq!(warn(10.0, 5.0), "");
        assert!(warn(95.0, 5.0).contains("hardly slept"));
        assert!(warn(10.0, 80.0).contains("a CPU that it shares"));
    }

    #[test]
    fn only_a_closed_loop_calls_its_latency_queueing() {
        let describe = |rate| build_report(rate, 10.0).format_text();
        assert!(
            describe(None).contains("800 requests in flight, so its latency is mostly queueing")
        );
        assert!(!describe(Some(1000.0)).contains("queueing"));
    }
}
