//! Runs the phases of a benchmark and turns each measurement into a report.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use coronet_net::client::ClientError;
use coronet_text::format_duration;

use super::amplification::{Amplification, Meter};
use super::args::RunArgs;
use super::driver::{BenchError, Op};
use super::environment::Environment;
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
use crate::common::{format_command_line, interrupt, print_progress};

pub struct Session<'a> {
    args: &'a RunArgs,
    job: Job,
    workers: Workers,
    needs_fill: bool,
    /// With `--steady`, how long the write amplification may take to settle.
    settle_limit: Option<Duration>,
    needs_aging: bool,
    agings: usize,
    wrong_reads: u64,
    /// All reports repeat these three.
    environment: Option<Environment>,
    overwrites: Option<Amplification>,
    steady: Option<bool>,
}

/// After the last one, a phase has to outlast the growth of the WAL.
const MAX_AGINGS: usize = 5;
const DEBT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Other clients may keep up a compaction debt.
const MAX_DEBT_POLLS: usize = 300;

/// When a phase ends. The last two also end at the limit of `--steady`.
#[derive(Clone, Copy, PartialEq)]
enum End {
    AsPlanned,
    /// Once it has overwritten the data and the WAL has its final size.
    Aged,
    /// Once its write amplification has settled, or a growing WAL has spoiled it.
    Settled,
}

impl Session<'_> {
    pub fn open(job: Job, args: &RunArgs) -> Result<Session<'_>, BenchError> {
        args.server_pid.iter().try_for_each(|&pid| read_cpu_micros(pid).map(drop))?;
        Ok(Session {
            args,
            workers: Workers::start(&job, &args.pin, &args.hosts)?,
            job,
            needs_fill: args.load,
            settle_limit: None,
            needs_aging: true,
            agings: 0,
            wrong_reads: 0,
            environment: None,
            overwrites: None,
            steady: None,
        })
    }

    /// Fails if the nodes would refuse every request of a measurement.
    pub(crate) fn inspect_environment(&mut self) -> Result<(), ClientError> {
        let plans = self.args.plan_measurements();
        self.environment = Some(Environment::inspect(&self.job, &plans)?);
        Ok(())
    }

    /// Returns false if nothing counts what the servers write.
    pub(crate) fn require_steady_state(&mut self, settle_limit: Duration) -> bool {
        self.needs_fill = true;
        self.settle_limit = Some(settle_limit);
        self.steady = Some(false);
        let (_, window) = Sampler::finish_all(self.start_samplers(settle_limit));
        Meter::start(&self.job.setup.workload, &self.args.server_pid).can_measure(&window)
    }

    /// Runs one measurement or search, after the fill if that is still due. If the fill ends early,
    /// the report is that of the fill.
    pub fn run(&mut self, plan: Plan) -> Result<Report, BenchError> {
        let mut fill = None;
        if std::mem::take(&mut self.needs_fill) {
            let filled = self.measure_phase("fill", self.args.plan_fill(), End::AsPlanned)?;
            if filled.ended_early.is_some() {
                return Ok(filled);
            }
            fill = Some(Fill { seconds: filled.seconds, keys: filled.keys });
            if self.settle_limit.is_some() && !self.measures_until_settled() {
                let report = self.settle(self.plan_overwrites())?;
                if report.ended_early.is_some() {
                    return Ok(report);
                }
                self.steady = report.steady;
                self.overwrites = report.amplification;
                self.wait_for_compactions(plan);
            }
        }
        let report = match self.args.p99 {
            Some(micros) => find_highest_rate(micros, |rate| {
                self.measure_plan(Plan { rate, ..plan }, End::AsPlanned)
            })?,
            None if self.measures_until_settled() => self.settle(plan)?,
            None => self.measure_plan(plan, End::AsPlanned)?,
        };
        Ok(Report { fill, ..report })
    }

    /// Includes warm-ups, and the trials that a search has not reported.
    pub(crate) fn count_wrong_reads(&self) -> u64 {
        self.wrong_reads
    }

    /// Inserts let a tree grow, so its amplification never settles.
    fn measures_until_settled(&self) -> bool {
        let mix = &self.job.setup.workload.mix;
        let can_settle = mix.count_rewrites() > 0 && mix.insert == 0;
        self.settle_limit.is_some() && can_settle && !self.args.has_limit()
    }

    fn plan_overwrites(&self) -> Plan {
        Plan { is_fill: false, only_overwrites: true, ..self.args.plan_fill() }
    }

    /// Runs `plan` until its write amplification has settled. Overwrites at full speed come first:
    /// the tree of a fill has no garbage. They are repeated if a WAL grows later, which starts with
    /// the first record that a node writes for itself.
    fn settle(&mut self, plan: Plan) -> Result<Report, BenchError> {
        loop {
            if self.needs_aging {
                self.agings += 1;
                let aged = self.measure_phase("age", self.plan_overwrites(), End::Aged)?;
                if aged.ended_early.is_some() {
                    return Ok(aged);
                }
                self.wait_for_compactions(plan);
            }
            // Only a plan without a time ends early if the servers stay down.
            let report = self.measure_plan(Plan { time: None, ..plan }, End::Settled)?;
            let has_grown = report.amplification.as_ref().is_some_and(|it| it.has_preallocation);
            self.needs_aging =
                has_grown && self.agings < MAX_AGINGS && report.ended_early.is_none();
            if !self.needs_aging {
                return Ok(report);
            }
        }
    }

    /// The backlog of overwrites at full speed is no part of the steady state at a fixed rate.
    fn wait_for_compactions(&self, next: Plan) {
        if next.rate.is_some() {
            self.wait_until_compacted();
        }
    }

    pub(crate) fn wait_until_compacted(&self) {
        for _ in 0..MAX_DEBT_POLLS {
            let (_, window) = Sampler::finish_all(self.start_samplers(DEBT_POLL_INTERVAL));
            if window.start.get("engine.compaction_debt_bytes") == 0 || interrupt::is_requested() {
                return;
            }
            std::thread::sleep(DEBT_POLL_INTERVAL);
        }
    }

    fn measure_plan(&mut self, plan: Plan, end: End) -> Result<Report, BenchError> {
        if plan.is_fill {
            return self.measure_phase("fill", plan, end);
        }
        if plan.only_overwrites {
            return self.measure_phase("settle", plan, end);
        }
        let mut earlier_events = Vec::new();
        if self.args.warmup > 0.0 {
            let time = Some(Duration::from_secs_f64(self.args.warmup));
            let warmup = Plan { time, requests: None, ..plan };
            earlier_events = self.measure_phase("warm-up", warmup, End::AsPlanned)?.events;
            earlier_events.iter_mut().for_each(|event| event.at = 0.0);
        }
        let mut report = self.measure_phase("measure", plan, end)?;
        report.events.splice(..0, earlier_events);
        Ok(report)
    }

    fn start_samplers(&self, interval: Duration) -> Vec<Sampler> {
        let has_counters = matches!(self.job.protocol, Protocol::Coronet(_));
        Sampler::start_all(if has_counters { &self.workers.nodes } else { &[] }, interval)
    }

    fn measure_phase(&mut self, name: &str, plan: Plan, end: End) -> Result<Report, BenchError> {
        let samplers = self.start_samplers(plan.interval);
        let cpu_before = self.read_server_cpu();
        let started = Instant::now();
        let total = if plan.is_fill { Some(self.job.key_count()) } else { plan.requests };
        let mut progress = Progress { name, time: plan.time, total, at: 0.0, done: 0.0 };
        let mut meter = Meter::start(&self.job.setup.workload, &self.args.server_pid);
        let mut series = Vec::new();
        let mut is_complete = false;
        let can_age = self.agings < MAX_AGINGS;
        let (result, hosts) = self.workers.run(plan, |interval| {
            let sample = Sample::new(progress.at + interval.seconds, interval);
            progress.advance(&sample);
            if !is_complete {
                meter.record_interval(&sample, &Sampler::sum_windows(&samplers));
                let is_late = self.settle_limit.is_some_and(|it| sample.at >= it.as_secs_f64());
                is_complete = match end {
                    End::AsPlanned => false,
                    End::Aged => is_late || meter.is_aged(),
                    End::Settled => {
                        is_late || meter.is_settled() || (can_age && meter.has_preallocation())
                    }
                };
            }
            if !self.args.quiet {
                print_progress(&progress.format_line(&sample, end, &meter));
            }
            if series.len() < MAX_SAMPLES {
                series.push(sample);
            }
            if is_complete { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let seconds = started.elapsed().as_secs_f64();
        let process_micros =
            self.read_server_cpu().zip(cpu_before).map(|(a, b)| a.saturating_sub(b));
        let (nodes, window) = Sampler::finish_all(samplers);
        let core_micros =
            window.growth.cpu_by_core().map(|(_, micros)| micros).reduce(u64::saturating_add);
        // The CPU times cover the whole phase, so they are divided by all of its requests.
        let requests = (result.recorder.successes() + result.recorder.error_count()).max(1) as f64;
        let cpu = |micros: u64| Cpu {
            percent: micros as f64 / 1e4 / seconds,
            micros_per_request: micros as f64 / requests,
        };
        let cpu_wait_us = result.cpu_wait_micros as f64 / requests;
        let mut report = Report {
            request_bytes: result.sent_bytes as f64 / requests,
            reply_bytes: result.received_bytes as f64 / requests,
            generator: cpu(result.cpu_micros),
            server: process_micros.or(core_micros).map(cpu),
            storage: Storage::between(&Counters::default(), &window.growth),
            nodes,
            ..add_results(self.describe_settings(plan), result, series)
        };
        self.wrong_reads += report.count_wrong_reads();
        if name != "measure" && !self.args.load_only {
            let explain = |why| format!("{why}, in the phase \"{name}\" before the measurement");
            report.ended_early = report.ended_early.take().map(explain);
        }
        // The tree of a fill has no garbage.
        let amplification = meter.finish(&window, &report).filter(|_| !plan.is_fill);
        let is_settled = amplification.as_ref().is_some_and(|it| it.write.is_some());
        let steady = if end == End::Settled { Some(is_settled) } else { self.steady };
        Ok(Report { amplification, steady, cpu_wait_us, hosts, ..report })
    }

    /// `None` without `--server-pid`, and if one of the processes has ended.
    fn read_server_cpu(&self) -> Option<u64> {
        self.args.server_pid.first()?;
        self.args.server_pid.iter().map(|&pid| read_cpu_micros(pid).ok()).sum()
    }

    /// Leaves the figures at their defaults; `add_results` sets them.
    fn describe_settings(&self, plan: Plan) -> Report {
        let setup = &self.job.setup;
        let workload = &setup.workload;
        let target = match self.job.protocol {
            Protocol::Coronet(_) => "coronet",
            Protocol::Resp | Protocol::RespWait { .. } => "resp",
            Protocol::Memcached => "memcached",
            Protocol::Etcd => "etcd",
            Protocol::Cassandra => "cassandra",
            Protocol::Raw { .. } => "raw",
        };
        Report {
            command: format_command_line(),
            target: target.to_owned(),
            addr: self.job.addr.clone(),
            loop_kind: if plan.rate.is_some() { "open" } else { "closed" }.to_owned(),
            rate: plan.rate,
            processes: setup.process_count(),
            connections: setup.connections,
            depth: setup.depth,
            quorums: plan.quorums.to_string() + if setup.if_present { ", if present" } else { "" },
            workload: workload.clone(),
            keys: workload.keys,
            value_size: workload.value_size as usize,
            read_percent: workload.mix.read,
            environment: self.environment.clone(),
            overwrites: self.overwrites.clone(),
            ..Report::default()
        }
    }
}

struct Progress<'a> {
    name: &'a str,
    time: Option<Duration>,
    /// Requests of the phase, if it has that limit.
    total: Option<u64>,
    at: f64,
    done: f64,
}

impl Progress<'_> {
    fn advance(&mut self, sample: &Sample) {
        self.at = sample.at;
        self.done += sample.throughput * sample.seconds;
    }

    fn format_line(&self, sample: &Sample, end: End, meter: &Meter<'_>) -> String {
        let (name, rates) = (self.name, sample.format_progress());
        match end {
            End::AsPlanned => {}
            End::Aged => return format!("{name:<13} {rates}  {}", meter.describe_aging()),
            End::Settled => return format!("{name:<13} {rates}  {}", meter.describe_settling()),
        }
        let by_time = self.time.map_or(0.0, |time| self.at / time.as_secs_f64());
        let share = self.total.map_or(0.0, |total| self.done / total as f64).max(by_time).min(1.0);
        let line = format!("{name:<7} {:>3.0} % {rates}", share * 100.0);
        match Duration::try_from_secs_f64(self.at / share - self.at) {
            Ok(left) if self.time.is_none() && left.as_secs() > 0 => {
                format!("{line}  about {} left", format_duration(left))
            }
            Ok(_) | Err(_) => line,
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
        extend: summarize_op(Op::Extend),
        increment: summarize_op(Op::Increment),
        set_field: summarize_op(Op::SetField),
        conditional: summarize_op(Op::Conditional),
        send_lag_us: result.recorder.send_lag.percentiles(),
        errors: result.recorder.errors,
        events: result.events,
        ended_early: result.ended_early,
        series,
        ..settings
    }
}
