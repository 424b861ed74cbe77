//! Starts the generator processes, runs phases on all of them and adds up their results.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use super::driver::{BenchError, Op};
use super::hosts::{HostArgs, HostWork};
use super::link::Link;
use super::phase::{PhaseResult, Plan};
use super::record::{Interval, Recorder};
use super::remote::{Greeting, Terms};
use super::worker::{Input, Job, Update};
use crate::common::interrupt;
use crate::common::login::Login;

/// A shorter `--timeout` applies only to requests.
const MIN_SILENCE: Duration = Duration::from_secs(3);
/// With 10 successes per process in an interval, a process that has none has stood still.
const MIN_SUCCESSES_OF_BUSY_INTERVAL: u64 = 10;

/// Fails unless each host can run a generator. Without hosts, describes this machine.
pub(crate) fn greet_hosts(args: &HostArgs) -> Result<Vec<(String, Greeting)>, BenchError> {
    if args.hosts.is_empty() {
        return Ok(vec![("this machine".to_owned(), Greeting::of_this_machine())]);
    }
    let greetings = Link::spawn_on_hosts(args)?.into_iter().map(|(_, greeting)| greeting);
    Ok(args.hosts.iter().cloned().zip(greetings).collect())
}

pub(super) struct Workers {
    /// The hosts take turns.
    links: Vec<Link>,
    /// Names and machines; empty if the processes are local.
    hosts: Vec<HostWork>,
    /// Addresses of the nodes under load.
    pub nodes: Vec<String>,
}

/// What one process has done in a phase.
#[derive(Default)]
struct Contribution {
    result: PhaseResult,
    start_delay: Duration,
    silent_seconds: f64,
}

impl Workers {
    /// Returns once all connections are open. The processes of a machine take turns among `cpus`,
    /// if any.
    pub fn start(job: &Job, cpus: &[u16], hosts: &HostArgs) -> Result<Workers, BenchError> {
        let mut all = Workers { links: Vec::new(), hosts: Vec::new(), nodes: Vec::new() };
        let mut cpus = cpus.iter().cycle();
        while (all.links.len() as u64) < job.setup.process_count() {
            let mut job = job.clone();
            job.cpu = cpus.next().map(|&cpu| cpu.into());
            for link in all.spawn_on_each_machine(hosts, job.setup.timeout)? {
                job.setup.set_process_index(all.links.len() as u64);
                link.send(Input::Open(Box::new(job.clone())));
                all.links.push(link);
            }
        }
        for index in 0..all.links.len() {
            if let Update::Opened { nodes } = all.receive_update(index)? {
                all.nodes = nodes;
            }
        }
        Ok(all)
    }

    /// One login per host at a time: sshd drops connections while 10 are logging in.
    fn spawn_on_each_machine(
        &mut self,
        args: &HostArgs,
        timeout: Duration,
    ) -> Result<Vec<Link>, BenchError> {
        if args.hosts.is_empty() {
            return Ok(vec![Link::spawn_local()?]);
        }
        let login = Login::current().to_portable().map_err(|e| BenchError::Refused(e.message))?;
        let terms = Terms { login, max_silence: timeout.max(MIN_SILENCE) };
        let (mut links, greetings): (Vec<_>, Vec<_>) =
            Link::spawn_on_hosts(args)?.into_iter().unzip();
        links.iter_mut().for_each(|link| link.send_terms(&terms));
        let hosts = args.hosts.iter().cloned().zip(greetings);
        self.hosts = hosts
            .map(|(host, it)| HostWork { host, machine: it.machine, ..HostWork::default() })
            .collect();
        Ok(links)
    }

    /// `on_interval` can complete the phase before the limits of its plan. Fails if a process is lost.
    pub fn run(
        &mut self,
        plan: Plan,
        mut on_interval: impl FnMut(&Interval) -> ControlFlow<()>,
    ) -> Result<(PhaseResult, Vec<HostWork>), BenchError> {
        let ordered = Instant::now();
        self.send_to_all(|| Input::Run(plan));
        let mut parts: Vec<_> = self.links.iter().map(|_| Contribution::default()).collect();
        let mut running: Vec<usize> = (0..self.links.len()).collect();
        loop {
            let mut sum = Interval::default();
            let mut idle = Vec::new();
            for index in std::mem::take(&mut running) {
                match self.receive_update(index)? {
                    Update::Interval(interval) => {
                        sum.add(&interval);
                        running.push(index);
                        if count_successes(&interval) == 0 {
                            idle.push((index, interval.seconds));
                        }
                    }
                    Update::Done(result) => {
                        parts[index].result = *result;
                        parts[index].start_delay =
                            self.links[index].started.duration_since(ordered);
                    }
                    Update::Opened { .. } | Update::Failed { .. } => {
                        return Err(BenchError::WorkerLost);
                    }
                }
            }
            if running.is_empty() {
                return Ok(self.add_up(parts));
            }
            if count_successes(&sum) >= MIN_SUCCESSES_OF_BUSY_INTERVAL * running.len() as u64 {
                idle.iter().for_each(|&(index, seconds)| parts[index].silent_seconds += seconds);
            }
            if on_interval(&sum).is_break() {
                self.send_to_all(|| Input::CompletePhase);
            }
        }
    }

    fn add_up(&self, parts: Vec<Contribution>) -> (PhaseResult, Vec<HostWork>) {
        let mut hosts = self.hosts.clone();
        for (first, work) in hosts.iter_mut().enumerate() {
            let mut recorder = Recorder::default();
            for part in parts.iter().skip(first).step_by(self.hosts.len()) {
                let PhaseResult { window, cpu_micros, .. } = part.result;
                let percent = cpu_micros as f64 / 1e4 / window.length.as_secs_f64().max(1e-9);
                recorder.add(&part.result.recorder);
                work.cpu_percent = work.cpu_percent.max(percent);
                work.start_delay_us = work.start_delay_us.max(part.start_delay.as_micros() as f64);
                work.silent_seconds = work.silent_seconds.max(part.silent_seconds);
            }
            work.successes = recorder.successes();
            work.failed = recorder.error_count();
            let figures = Op::ALL.into_iter().filter_map(|op| recorder.summarize_op(op));
            work.p99_us = figures.map(|it| it.latency().p99).reduce(f64::max);
        }
        let mut total = PhaseResult::default();
        parts.into_iter().for_each(|part| total.add(part.result));
        (total, hosts)
    }

    fn send_to_all(&self, build_input: impl Fn() -> Input) {
        self.links.iter().for_each(|link| link.send(build_input()));
    }

    fn receive_update(&mut self, index: usize) -> Result<Update, BenchError> {
        loop {
            if interrupt::is_requested() {
                self.send_to_all(|| Input::Stop);
            }
            if let Some(update) = self.links[index].poll_update()? {
                return Ok(update);
            }
        }
    }
}

fn count_successes(interval: &Interval) -> u64 {
    interval.latencies.iter().flatten().map(|latencies| latencies.count()).sum()
}
