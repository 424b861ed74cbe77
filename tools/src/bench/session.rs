//! Runs the phases of a benchmark and turns each measurement into a report.

use std::time::{Duration, Instant};

use anstream::eprintln;

use super::args::RunArgs;
use super::driver::{BenchError, Op};
use super::phase::{PhaseResult, Plan};
use super::process::read_cpu_micros;
use super::record::OpFigures;
use super::report::{Cpu, Fill, Report};
use super::sampler::Sampler;
use super::search::find_highest_rate;
use super::series::{MAX_SAMPLES, Sample, compute_median_p99};
use super::server_side::{Counters, Storage};
use super::worker::{Job, Protocol};
use super::workers::Workers;

pub struct Session<'a> {
    args: &'a RunArgs,
    job: Job,
    workers: Workers,
    needs_fill: bool,
}

impl Session<'_> {
    pub fn open(job: Job, args: &RunArgs) -> Result<Session<'_>, BenchError> {
        args.server_pid.iter().try_for_each(|&pid| read_cpu_micros(pid).map(drop))?;
        Ok(Session { args, workers: Workers::start(&job, &args.pin)?, job, needs_fill: args.load })
    }

    /// Runs one measurement or search, after the fill if that is still due. If the fill ends early,
    /// the report is that of the fill.
    pub fn run(&mut self, plan: Plan) -> Result<Report, BenchError> {
        let mut fill = None;
        if self.needs_fill {
            self.needs_fill = false;
            let report = self.measure_phase(self.args.plan_fill())?;
            if report.ended_early.is_some() {
                return Ok(report);
            }
            fill = Some(Fill { seconds: report.seconds, keys: report.keys });
        }
        let report = match self.args.p99 {
            Some(micros) => {
                find_highest_rate(micros, |rate| self.measure_phase(Plan { rate, ..plan }))?
            }
            None => self.measure_phase(plan)?,
        };
        Ok(Report { fill, ..report })
    }

    fn measure_phase(&mut self, plan: Plan) -> Result<Report, BenchError> {
        let mut earlier_events = Vec::new();
        if self.args.warmup > 0.0 && !plan.is_fill {
            let time = Some(Duration::from_secs_f64(self.args.warmup));
            let (warmup, _) = self.run_phase("warm-up", Plan { time, requests: None, ..plan })?;
            earlier_events = warmup.events;
            earlier_events.iter_mut().for_each(|event| event.at = 0.0);
        }
        let has_counters =
            matches!(self.job.protocol, Protocol::Coronet(_)) && !self.job.setup.is_cassandra;
        let nodes = if has_counters { &self.workers.nodes[..] } else { &[] };
        let samplers = Sampler::start_all(nodes, plan.interval);
        let cpu_before = self.read_server_cpu();
        let started = Instant::now();
        let name = if plan.is_fill { "fill" } else { "measure" };
        let (mut result, series) = self.run_phase(name, plan)?;
        let seconds = started.elapsed().as_secs_f64();
        let process_micros =
            self.read_server_cpu().zip(cpu_before).map(|(a, b)| a.saturating_sub(b));
        let (nodes, growth) = Sampler::finish_all(samplers);
        let core_micros =
            growth.cpu_by_core().map(|(_, micros)| micros).reduce(u64::saturating_add);
        result.events.splice(..0, earlier_events);
        // The CPU times cover the whole phase, so they are divided by all of its requests.
        let requests = (result.recorder.successes() + result.recorder.error_count()).max(1) as f64;
        let cpu = |micros: u64| Cpu {
            percent: micros as f64 / 1e4 / seconds,
            micros_per_request: micros as f64 / requests,
        };
        Ok(Report {
            request_bytes: result.sent_bytes as f64 / requests,
            reply_bytes: result.received_bytes as f64 / requests,
            generator: cpu(result.cpu_micros),
            server: process_micros.or(core_micros).map(cpu),
            storage: Storage::between(&Counters::default(), &growth),
            nodes,
            ..add_results(self.describe_settings(plan), result, series)
        })
    }

    /// `None` without `--server-pid`, and if one of the processes has ended.
    fn read_server_cpu(&self) -> Option<u64> {
        self.args.server_pid.first()?;
        self.args.server_pid.iter().map(|&pid| read_cpu_micros(pid).ok()).sum()
    }

    fn run_phase(
        &mut self,
        name: &str,
        plan: Plan,
    ) -> Result<(PhaseResult, Vec<Sample>), BenchError> {
        let total = if plan.is_fill { Some(self.job.key_count()) } else { plan.requests };
        let mut series = Vec::new();
        let mut at = 0.0;
        let mut done = 0.0;
        let result = self.workers.run(plan, |interval| {
            at += interval.seconds;
            let sample = Sample::new(at, interval);
            done += sample.throughput * sample.seconds;
            if !self.args.quiet {
                let by_time = plan.time.map_or(0.0, |time| at / time.as_secs_f64());
                let share = total.map_or(0.0, |total| done / total as f64).max(by_time).min(1.0);
                eprintln!("{name:<7} {:>3.0} % {}", share * 100.0, sample.format_progress());
            }
            if series.len() < MAX_SAMPLES {
                series.push(sample);
            }
        })?;
        Ok((result, series))
    }

    /// Leaves the figures at their defaults; `add_results` sets them.
    fn describe_settings(&self, plan: Plan) -> Report {
        let setup = &self.job.setup;
        let workload = &setup.workload;
        let target = match self.job.protocol {
            _ if setup.is_cassandra => "cassandra",
            Protocol::Coronet(_) => "coronet",
            Protocol::Resp | Protocol::RespWait { .. } => "resp",
            Protocol::Memcached => "memcached",
            Protocol::Etcd => "etcd",
            Protocol::Raw { .. } => "raw",
        };
        let arguments = std::env::args_os().skip(1).map(|word| format!(" {}", word.display()));
        Report {
            command: format!("coronet{}", arguments.collect::<String>()),
            target: target.to_owned(),
            addr: self.job.addr.clone(),
            loop_kind: if plan.rate.is_some() { "open" } else { "closed" }.to_owned(),
            rate: plan.rate,
            processes: setup.process_count(),
            connections: setup.connections,
            depth: setup.depth,
            quorums: plan.quorums.to_string(),
            workload: workload.clone(),
            keys: workload.keys,
            value_size: workload.value_size as usize,
            read_percent: workload.mix.read,
            ..Report::default()
        }
    }
}

fn add_results(settings: Report, result: PhaseResult, series: Vec<Sample>) -> Report {
    let summarize_op = |op| {
        let median_second_p99_us = compute_median_p99(&series, op);
        Some(OpFigures { median_second_p99_us, ..result.recorder.summarize_op(op)? })
    };
    let seconds = result.window.length.as_secs_f64();
    Report {
        seconds,
        requests: result.window.successes + result.window.errors,
        throughput: result.window.successes as f64 / seconds.max(1e-9),
        unsent: result.window.unsent,
        get: summarize_op(Op::Get),
        put: summarize_op(Op::Put),
        scan: summarize_op(Op::Scan),
        rmw: summarize_op(Op::Rmw),
        delete: summarize_op(Op::Delete),
        send_lag_us: result.recorder.send_lag.percentiles(),
        errors: result.recorder.errors,
        events: result.events,
        ended_early: result.ended_early,
        series,
        ..settings
    }
}
