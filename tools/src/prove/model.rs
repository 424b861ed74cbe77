//! The prediction of the cost model: the search of a run, on a simulated slice of its cluster.
//!
//! As in `perf/model/on_disk.py`, a node of the slice has one control core with its share of the
//! data cores, and small trees with the real ratio of data to memory.

use std::time::Duration;

use coronet_net::Quorum;

use super::check_interrupt;
use super::plan::{Plan, RECORD_BYTES, VALUE_BYTES};
use crate::bench::histogram::Percentiles;
use crate::bench::record::OpFigures;
use crate::bench::report::{Cpu, Report};
use crate::bench::search::find_highest_rate;
use crate::common::exit::{CliError, Exit};
use crate::common::interrupt;
use crate::sim_load::{Layout, Options, Pace, Storage, Trials, Window, parse_costs};

const COSTS: &str = include_str!("../../../perf/results/costs.json");
const CACHE_BYTES: usize = 256 << 10;
const MEMTABLE_BYTES: usize = 128 << 10;
const PARTITIONS: u32 = 256;
/// These four bound the time of a simulation.
const MAX_NODES: u64 = 6;
const MAX_DATA_CORES: u64 = 8;
const MAX_DATA_PER_CACHE: f64 = 50.0;
const MAX_WINDOW_SECONDS: f64 = 0.2;
/// Fewer keys would be hot keys.
const MIN_DATA_PER_CACHE: f64 = 0.25;

pub struct Prediction {
    /// For the whole cluster; `None` if no rate meets the p99.
    pub rate: Option<f64>,
    /// CPU time of all nodes per request at that rate.
    pub cpu_micros: Option<f64>,
}

pub fn predict(plan: &Plan<'_>, read_percent: u64) -> Result<Prediction, CliError> {
    let fail =
        |why| CliError::new(Exit::Failed, format!("cannot simulate: {why}; report this bug"));
    let (options, layout) = cut_slice(plan, read_percent).map_err(fail)?;
    let trials = Trials::start(&options, layout).map_err(fail)?;
    let best = find_highest_rate(plan.args.p99, |rate| {
        let window = trials.measure(rate.map_or(options.pace, Pace::Rate), options.window);
        Ok(to_report(window, rate, plan.args.p99))
    })?;
    check_interrupt()?;
    let simulated_cores = options.nodes as f64 * f64::from(options.data_cores);
    let scale = plan.cluster.count_data_cores() as f64 / simulated_cores;
    let rate = best.search.and_then(|search| search.best_rate).map(|rate| rate * scale);
    Ok(Prediction { rate, cpu_micros: rate.and(best.server).map(|cpu| cpu.micros_per_request) })
}

fn cut_slice(plan: &Plan<'_>, read_percent: u64) -> Result<(Options, Layout), String> {
    let cluster = &plan.cluster;
    let nodes = (cluster.nodes.len() as u64).min(MAX_NODES.max(cluster.replicas));
    let control_cores: u64 = cluster.nodes.iter().map(|node| node.control_cores).sum();
    let data_cores = (cluster.count_data_cores() + control_cores / 2) / control_cores;
    let data_cores = data_cores.clamp(1, MAX_DATA_CORES);
    let ratio = plan.compare_data_with(|node| node.cache_bytes);
    let ratio = ratio.clamp(MIN_DATA_PER_CACHE, MAX_DATA_PER_CACHE);
    let bytes_per_core = (ratio * (CACHE_BYTES + MEMTABLE_BYTES) as f64) as u64;
    let (service_times, times) = parse_costs(COSTS)?;
    let options = Options {
        seed: 1,
        nodes: nodes as usize,
        racks: cluster.replicas as usize,
        data_cores: data_cores as u16,
        control_cores: 1,
        service_times,
        connections: 4,
        pace: Pace::Depth(16),
        keys: nodes * data_cores * bytes_per_core / RECORD_BYTES / cluster.replicas,
        has_fill: true,
        read_percent,
        value_bytes: VALUE_BYTES as usize,
        r: Quorum::MAJORITY,
        w: Quorum::MAJORITY,
        window: Duration::from_secs_f64(plan.args.seconds.min(MAX_WINDOW_SECONDS)),
        has_failures: false,
    };
    let layout = Layout {
        is_control_shared: cluster.nodes.iter().any(|node| node.is_control_shared),
        partitions: Some(PARTITIONS),
        replicas: u8::try_from(cluster.replicas).ok(),
        storage: Storage {
            times,
            bandwidth: None,
            cache_bytes: Some(CACHE_BYTES),
            memtable_bytes: Some(MEMTABLE_BYTES),
        },
        ..Layout::default()
    };
    Ok((options, layout))
}

/// Has the fields that a search reads.
fn to_report(window: Window, rate: Option<f64>, objective_us: f64) -> Report {
    let to_figures = |latency: Option<Percentiles>| {
        Some(OpFigures { service_us: latency?, ..OpFigures::default() })
    };
    // Requests in flight have no latency yet; any beyond this number are already late.
    let timely = (window.rate * objective_us / 1e6).ceil() as u64;
    Report {
        rate,
        requests: window.requests,
        throughput: window.rate,
        unsent: window.failed + window.in_flight.saturating_sub(timely),
        get: to_figures(window.get),
        put: to_figures(window.put),
        server: Some(Cpu { micros_per_request: window.micros_per_request, ..Cpu::default() }),
        ended_early: interrupt::is_requested().then(|| "interrupted".to_owned()),
        ..Report::default()
    }
}
