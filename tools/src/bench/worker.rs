//! A generator process: reads commands from standard input and writes results to standard output,
//! one JSON value per line.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};

use serde::{Deserialize, Serialize};

use super::cassandra::CassandraDriver;
use super::coronet::{CoronetDriver, RequestSettings};
use super::driver::{BenchError, Driver};
use super::etcd::EtcdDriver;
use super::generator::{Generator, Setup, Signals};
use super::memcached::MemcachedDriver;
use super::phase::{PhaseResult, Plan};
use super::process::{read_cpu_micros, read_cpu_wait_micros};
use super::raw::RawDriver;
use super::record::Interval;
use super::remote::{Lifeline, Notice, Terms, send_notice};
use super::resp::RespDriver;
use super::resp_wait::RespWaitDriver;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Protocol {
    Coronet(RequestSettings),
    Resp,
    RespWait { replicas: u16 },
    Memcached,
    Etcd,
    Cassandra,
    Raw { request_bytes: usize, reply_bytes: usize },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Job {
    pub addr: String,
    pub protocol: Protocol,
    pub setup: Setup,
    pub cpu: Option<usize>,
}

impl Job {
    pub fn key_count(&self) -> u64 {
        self.setup.key_count()
    }
}

#[derive(Serialize, Deserialize)]
pub enum Update {
    Opened { nodes: Vec<String> },
    Interval(Box<Interval>),
    Done(Box<PhaseResult>),
    Failed { message: String, is_unavailable: bool },
}

/// What the parent sends.
#[derive(Serialize, Deserialize)]
pub(super) enum Input {
    Open(Box<Job>),
    Run(Plan),
    /// Ends the current phase and all later ones early.
    Stop,
    /// Ends the current phase as its time limit would.
    CompletePhase,
    Terms(Box<Terms>),
    Heartbeat,
}

static SIGNALS: Signals =
    Signals { is_interrupted: AtomicBool::new(false), is_phase_complete: AtomicBool::new(false) };

pub fn serve_commands() {
    serve_parent(None);
}

pub(crate) fn serve_remote_parent() {
    serve_parent(Some(Lifeline::greet_parent()));
}

fn serve_parent(lifeline: Option<Lifeline>) {
    let (sender, commands) = channel();
    std::thread::spawn(move || read_commands(&sender, lifeline));
    if let Ok(Input::Open(job)) = commands.recv()
        && let Err(error) = run_job(*job, &commands)
    {
        let is_unavailable = error.is_unavailable();
        send_update(&Update::Failed { message: error.to_string(), is_unavailable });
    }
}

/// Ends the process at the end of the input, so that no load outlives a killed parent.
fn read_commands(sender: &Sender<Input>, mut lifeline: Option<Lifeline>) {
    for line in std::io::stdin().lines().map_while(Result::ok) {
        match serde_json::from_str(&line) {
            Ok(Input::Heartbeat) => {}
            Ok(Input::Terms(terms)) => {
                lifeline.iter_mut().for_each(|lifeline| lifeline.max_silence = terms.max_silence);
                if let Err(error) = terms.login.install() {
                    let message = format!("cannot use the certificates: {error}");
                    send_update(&Update::Failed { message, is_unavailable: false });
                    break;
                }
            }
            Ok(Input::CompletePhase) => SIGNALS.is_phase_complete.store(true, Ordering::Relaxed),
            Ok(Input::Stop) => {
                SIGNALS.is_interrupted.store(true, Ordering::Relaxed);
            }
            Ok(command @ (Input::Open(_) | Input::Run(_))) => {
                SIGNALS.is_phase_complete.store(false, Ordering::Relaxed);
                let is_start = matches!(command, Input::Run(_));
                drop(sender.send(command));
                if is_start && lifeline.is_some() {
                    send_notice(&Notice::Started);
                }
            }
            Err(_) => break,
        }
        lifeline.iter().for_each(Lifeline::extend);
    }
    std::process::exit(0);
}

fn run_job(job: Job, commands: &Receiver<Input>) -> Result<(), BenchError> {
    let Job { addr, protocol, setup, cpu } = job;
    if let Some(id) = cpu
        && !core_affinity::set_for_current(core_affinity::CoreId { id })
    {
        return Err(BenchError::Refused(format!("cannot run on CPU {id}: use another --pin")));
    }
    // A connection and its replacement can be open at the same time.
    raise_open_file_limit(2 * setup.connections as u64 + 64);
    match protocol {
        Protocol::Coronet(settings) => {
            let driver = CoronetDriver::new(&addr, settings, setup.depth, setup.timeout)?;
            run_plans(driver, setup, commands)
        }
        Protocol::Resp => run_plans(RespDriver::new(&addr), setup, commands),
        Protocol::RespWait { replicas } => {
            run_plans(RespWaitDriver::new(&addr, replicas, setup.timeout), setup, commands)
        }
        Protocol::Memcached => run_plans(MemcachedDriver::new(&addr), setup, commands),
        Protocol::Etcd => run_plans(EtcdDriver::new(&addr), setup, commands),
        Protocol::Cassandra => {
            run_plans(CassandraDriver::new(&addr, setup.timeout)?, setup, commands)
        }
        Protocol::Raw { request_bytes, reply_bytes } => {
            let value_bytes = setup.workload.value_size as usize;
            let driver = RawDriver::new(&addr, request_bytes, reply_bytes, value_bytes)?;
            run_plans(driver, setup, commands)
        }
    }
}

fn run_plans<D: Driver>(
    driver: D,
    setup: Setup,
    commands: &Receiver<Input>,
) -> Result<(), BenchError> {
    let nodes = driver.nodes();
    let mut generator = Generator::open(driver, setup)?;
    send_update(&Update::Opened { nodes });
    while let Ok(Input::Run(plan)) = commands.recv() {
        let cpu_before = read_cpu_micros(std::process::id())?;
        let wait_before = read_cpu_wait_micros();
        let on_interval = |interval| send_update(&Update::Interval(Box::new(interval)));
        let mut result = generator.run(plan, &SIGNALS, on_interval)?;
        result.cpu_wait_micros = read_cpu_wait_micros().saturating_sub(wait_before);
        result.cpu_micros = read_cpu_micros(std::process::id())?.saturating_sub(cpu_before);
        send_update(&Update::Done(Box::new(result)));
    }
    Ok(())
}

fn send_update(update: &Update) {
    // Fails only if the parent is gone, which `read_commands` notices.
    let _ = write_line(&mut std::io::stdout(), update);
}

pub fn write_line(out: &mut impl Write, value: &impl Serialize) -> std::io::Result<()> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    out.write_all(&line)
}

/// Raises the limit of open files to `needed` if possible. A limit that stays too low shows up
/// later, as a failed connection.
fn raise_open_file_limit(needed: u64) {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(limit.maximum.map_or(needed, |maximum| maximum.min(needed)));
        let _ = setrlimit(Resource::Nofile, limit);
    }
}
