//! The prediction for `coronet prove`: the search of its run, on a simulated slice of its cluster.

use coronet_net::Quorum;
use coronet_tools::bench::histogram::Percentiles;
use coronet_tools::bench::record::OpFigures;
use coronet_tools::bench::report::{Cpu, Report};
use coronet_tools::bench::search::find_highest_rate;
use coronet_tools::common::exit::{CliError, Exit};
use coronet_tools::prove::model::{Prediction, Slice};

use crate::load::{Options, Pace, Storage, Trials, Window, parse_costs};
use crate::print_line;

const COSTS: &str = include_str!("../../../../perf/results/costs.json");
const PARTITIONS: u32 = 256;

pub fn run(slice: &str) -> Result<Exit, CliError> {
    let slice: Slice = serde_json::from_str(slice).map_err(CliError::usage)?;
    let fail = |why| CliError::new(Exit::Failed, why);
    let options = to_options(&slice).map_err(fail)?;
    let trials = Trials::start(&options).map_err(fail)?;
    let best = find_highest_rate(slice.p99_us, |rate| {
        let window = trials.measure(rate.map_or(options.pace, Pace::Rate), options.window);
        Ok(to_report(window, rate, slice.p99_us))
    })?;
    let rate = best.search.and_then(|search| search.best_rate);
    let cpu_micros = rate.and(best.server).map(|cpu| cpu.micros_per_request);
    print_line(&serde_json::json!(Prediction { rate, cpu_micros }).to_string())?;
    Ok(Exit::Ok)
}

fn to_options(slice: &Slice) -> Result<Options, String> {
    let (service_times, times) = parse_costs(COSTS)?;
    Ok(Options {
        seed: 1,
        nodes: slice.nodes as usize,
        racks: slice.replicas as usize,
        data_cores: slice.data_cores as u16,
        control_cores: 1,
        service_times,
        connections: 4,
        pace: Pace::Depth(16),
        keys: slice.keys,
        has_fill: true,
        read_percent: slice.read_percent,
        value_bytes: slice.value_bytes as usize,
        r: Quorum::MAJORITY,
        w: Quorum::MAJORITY,
        window: slice.window,
        has_failures: false,
        is_control_shared: slice.is_control_shared,
        joining: 0,
        is_linearizable: false,
        redis: None,
        partitions: Some(PARTITIONS),
        replicas: u8::try_from(slice.replicas).ok(),
        storage: Storage {
            times,
            bandwidth: None,
            cache_bytes: Some(slice.cache_bytes),
            memtable_bytes: Some(slice.memtable_bytes),
        },
        aging: std::time::Duration::ZERO,
    })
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
        ..Report::default()
    }
}
