//! The prediction of the cost model: the search of a run, on a simulated slice of its cluster.
//!
//! As in `perf/model/on_disk.py`, a node of the slice has one control core with its share of the
//! data cores, and small trees with the real ratio of data to memory. `coronet-sim predict` runs it.

use std::io;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::check_interrupt;
use super::plan::{Plan, RECORD_BYTES, VALUE_BYTES};
use crate::common::exit::{CliError, Exit};
use crate::common::{interrupt, simulator};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CACHE_BYTES: usize = 256 << 10;
const MEMTABLE_BYTES: usize = 128 << 10;
/// These four bound the time of a simulation.
const MAX_NODES: u64 = 6;
const MAX_DATA_CORES: u64 = 8;
const MAX_DATA_PER_CACHE: f64 = 50.0;
const MAX_WINDOW_SECONDS: f64 = 0.2;
/// Fewer keys would be hot keys.
const MIN_DATA_PER_CACHE: f64 = 0.25;

/// The question to the simulator. Cores and sizes are those of one node or data core.
#[derive(Serialize, Deserialize)]
pub struct Slice {
    pub nodes: u64,
    pub replicas: u64,
    pub data_cores: u64,
    pub is_control_shared: bool,
    pub cache_bytes: usize,
    pub memtable_bytes: usize,
    pub keys: u64,
    pub value_bytes: u64,
    pub read_percent: u64,
    pub window: Duration,
    pub p99_us: f64,
}

#[derive(Serialize, Deserialize)]
pub struct Prediction {
    /// `None` if no rate meets the p99.
    pub rate: Option<f64>,
    /// CPU time of all nodes per request at that rate.
    pub cpu_micros: Option<f64>,
}

/// The predictions follow measurements of half an hour, which a missing simulator must not waste.
pub(crate) fn check_simulator() -> Result<(), CliError> {
    ask_simulator("--help").map(drop)
}

/// For the whole cluster.
pub(super) fn predict(plan: &Plan<'_>, read_percent: u64) -> Result<Prediction, CliError> {
    let slice = cut_slice(plan, read_percent);
    let answer = ask_simulator(&serde_json::json!(slice).to_string())?;
    let prediction: Prediction = serde_json::from_slice(&answer).map_err(describe_failure)?;
    let scale = plan.cluster.count_data_cores() as f64 / (slice.nodes * slice.data_cores) as f64;
    Ok(Prediction { rate: prediction.rate.map(|rate| rate * scale), ..prediction })
}

fn ask_simulator(argument: &str) -> Result<Vec<u8>, CliError> {
    let output = run_until_interrupted(simulator::build_command().args(["predict", argument]));
    check_interrupt()?;
    let Output { status, stdout, stderr } = output.map_err(simulator::explain_start_error)?;
    if !status.success() {
        let message = String::from_utf8_lossy(&stderr);
        return Err(describe_failure(format!("{status}, {:?}", message.trim())));
    }
    Ok(stdout)
}

/// The output must fit into its pipes, which are read at the end.
fn run_until_interrupted(command: &mut Command) -> io::Result<Output> {
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    while child.try_wait()?.is_none() {
        if interrupt::is_requested() {
            child.kill()?;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    child.wait_with_output()
}

fn describe_failure(why: impl std::fmt::Display) -> CliError {
    let advice = "use the coronet-sim of this release, or else report this bug";
    CliError::new(Exit::Failed, format!("cannot simulate: {why}; {advice}"))
}

fn cut_slice(plan: &Plan<'_>, read_percent: u64) -> Slice {
    let cluster = &plan.cluster;
    let nodes = (cluster.nodes.len() as u64).min(MAX_NODES.max(cluster.replicas));
    let control_cores: u64 = cluster.nodes.iter().map(|node| node.control_cores).sum();
    let data_cores = (cluster.count_data_cores() + control_cores / 2) / control_cores;
    let data_cores = data_cores.clamp(1, MAX_DATA_CORES);
    let ratio = plan.compare_data_with(|node| node.cache_bytes);
    let ratio = ratio.clamp(MIN_DATA_PER_CACHE, MAX_DATA_PER_CACHE);
    let bytes_per_core = (ratio * (CACHE_BYTES + MEMTABLE_BYTES) as f64) as u64;
    Slice {
        nodes,
        replicas: cluster.replicas,
        data_cores,
        is_control_shared: cluster.nodes.iter().any(|node| node.is_control_shared),
        cache_bytes: CACHE_BYTES,
        memtable_bytes: MEMTABLE_BYTES,
        keys: nodes * data_cores * bytes_per_core / RECORD_BYTES / cluster.replicas,
        value_bytes: VALUE_BYTES,
        read_percent,
        window: Duration::from_secs_f64(plan.args.seconds.min(MAX_WINDOW_SECONDS)),
        p99_us: plan.args.p99,
    }
}
