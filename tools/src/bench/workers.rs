//! Starts the generator processes, runs phases on all of them and adds up their results.

use std::io::{BufRead, BufReader};
use std::ops::ControlFlow;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

use super::driver::BenchError;
use super::phase::{PhaseResult, Plan};
use super::record::Interval;
use super::worker::{Input, Job, Update, WorkerCommand, write_line};
use crate::common::interrupt;
use crate::common::login::Login;

const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_QUEUED_UPDATES: usize = 256;

struct Worker {
    child: Child,
    updates: Receiver<String>,
}

impl Worker {
    fn spawn() -> std::io::Result<Worker> {
        let mut command = Command::new(std::env::current_exe()?);
        let mut child = Login::current()
            .pass_to(&mut command)
            .args(["bench", "worker"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // Ctrl-C reaches only the parent, which still needs the results.
            .process_group(0)
            .spawn()?;
        let output = child.stdout.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
        let (sender, updates) = sync_channel(MAX_QUEUED_UPDATES);
        let mut lines = BufReader::new(output).lines().map_while(Result::ok);
        std::thread::spawn(move || lines.try_for_each(|line| sender.send(line)));
        Ok(Worker { child, updates })
    }

    fn send_command(&mut self, command: WorkerCommand) {
        self.send_input(&Input::Command(command));
    }

    fn send_input(&mut self, input: &Input) {
        if let Some(pipe) = &mut self.child.stdin {
            // `receive_update` reports a dead worker when its output closes.
            let _ = write_line(pipe, input);
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub struct Workers {
    workers: Vec<Worker>,
    /// Addresses of the nodes under load.
    pub nodes: Vec<String>,
}

impl Workers {
    /// Returns once all connections are open. The processes take turns among `cpus`, if any.
    pub fn start(job: &Job, cpus: &[u16]) -> Result<Workers, BenchError> {
        let mut all = Workers { workers: Vec::new(), nodes: Vec::new() };
        let mut cpus = cpus.iter().cycle();
        for index in 0..job.setup.process_count() {
            let mut job = job.clone();
            job.setup.set_process_index(index);
            job.cpu = cpus.next().map(|&cpu| cpu.into());
            let mut worker =
                Worker::spawn().map_err(|e| BenchError::io("starting a generator process", e))?;
            worker.send_command(WorkerCommand::Open(Box::new(job)));
            all.workers.push(worker);
        }
        for index in 0..all.workers.len() {
            if let Update::Opened { nodes } = all.receive_update(index)? {
                all.nodes = nodes;
            }
        }
        Ok(all)
    }

    /// `on_interval` can complete the phase before the limits of its plan.
    pub fn run(
        &mut self,
        plan: Plan,
        mut on_interval: impl FnMut(&Interval) -> ControlFlow<()>,
    ) -> Result<PhaseResult, BenchError> {
        self.workers.iter_mut().for_each(|worker| worker.send_command(WorkerCommand::Run(plan)));
        let mut total = PhaseResult::default();
        let mut running: Vec<usize> = (0..self.workers.len()).collect();
        loop {
            let mut sum = Interval::default();
            for index in std::mem::take(&mut running) {
                match self.receive_update(index)? {
                    Update::Interval(interval) => {
                        sum.add(&interval);
                        running.push(index);
                    }
                    Update::Done(result) => total.add(*result),
                    Update::Opened { .. } | Update::Failed { .. } => {
                        return Err(BenchError::WorkerLost);
                    }
                }
            }
            if running.is_empty() {
                return Ok(total);
            }
            if on_interval(&sum).is_break() {
                self.workers.iter_mut().for_each(|worker| worker.send_input(&Input::CompletePhase));
            }
        }
    }

    fn receive_update(&mut self, index: usize) -> Result<Update, BenchError> {
        let line = loop {
            if interrupt::is_requested() {
                self.workers.iter_mut().for_each(|worker| worker.send_command(WorkerCommand::Stop));
            }
            match self.workers[index].updates.recv_timeout(INTERRUPT_POLL_INTERVAL) {
                Ok(line) => break line,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(BenchError::WorkerLost),
            }
        };
        match serde_json::from_str(&line).map_err(|_| BenchError::WorkerLost)? {
            Update::Failed { message, is_unavailable } => Err(match is_unavailable {
                true => BenchError::Unavailable(message),
                false => BenchError::Refused(message),
            }),
            update => Ok(update),
        }
    }
}
