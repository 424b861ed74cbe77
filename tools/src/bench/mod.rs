//! `coronet bench`, the load generator.
//!
//! A run has up to three phases: fill, warm-up and measurement. One thread sends the requests of a
//! phase over all connections (`generator`); a [`Driver`] encodes them for Coronet, Redis or the
//! raw baseline. Before and after the measurement, the run reads the CPU times of generator and
//! server and the server's counters; the report contains the differences.
//!
//! In an open loop latency is measured from the scheduled send time, so a stalled server is charged
//! for all requests that were due while it stood still (no coordinated omission).

pub mod connection;
pub mod coronet;
pub mod driver;
pub mod generator;
pub mod keys;
pub mod phase;
pub mod process;
pub mod random;
pub mod raw;
pub mod record;
pub mod report;
pub mod resp;
pub mod server_side;
pub mod workload;

use std::time::Duration;

use coronet_net::Quorum;
use coronet_ring::KeyspaceId;
use driver::{BenchError, Driver, Op};
use generator::{Generator, Setup};
use keys::{Distribution, KeyFormat, KeyPicker, MAX_KEYS, Values};
use phase::{PhaseResult, Plan, Workload};
use report::{Cpu, Fill, Report};
use server_side::{Counters, Storage};

use crate::cli::options::{DurabilityArg, parse_quorum};

/// Measure throughput and latency of a server.
///
/// By default every connection keeps --depth requests in flight (closed loop). With --rate,
/// requests are due at fixed times and their response time counts from then (open loop, no
/// coordinated omission). The generator runs on one thread: if the report shows it near 100 % of a
/// core, it is the bottleneck.
#[derive(Clone, Debug, clap::Args)]
pub struct BenchArgs {
    /// Measure the RESP server (Redis) at this address instead.
    #[arg(long, value_name = "HOST:PORT")]
    pub resp: Option<String>,
    /// Measure a server of fixed-size frames at this address instead; reads only.
    #[arg(long, value_name = "HOST:PORT", conflicts_with_all = ["resp", "load", "load_only"])]
    pub raw: Option<String>,
    /// Request size for --raw, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 68, requires = "raw")]
    pub raw_request: u32,
    /// Reply size for --raw, in bytes.
    #[arg(long, value_name = "BYTES", default_value_t = 1126, requires = "raw")]
    pub raw_reply: u32,
    /// Number of connections, spread evenly over the data cores of all nodes.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub connections: u32,
    /// Requests in flight on each connection.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub depth: u32,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u64).range(1..=MAX_KEYS))]
    pub keys: u64,
    /// Value size in bytes. Values are incompressible and identify their key.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(0..=16_777_216))]
    pub value_size: u32,
    /// Key size in bytes.
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub key_size: u32,
    /// Prefix of every key.
    #[arg(long, default_value = "bench:")]
    pub prefix: String,
    /// Percentage of reads; the other requests are writes.
    #[arg(long, default_value_t = 90, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub read_percent: u32,
    /// Distribution of the keys.
    #[arg(long, value_enum, default_value_t = Distribution::Uniform)]
    pub distribution: Distribution,
    /// Exponent of the zipfian and latest distributions.
    #[arg(long, default_value_t = 0.99, value_parser = parse_positive)]
    pub zipf: f64,
    /// Duration of the measurement in seconds. Defaults to 10 without --requests.
    #[arg(long, value_parser = parse_positive)]
    pub seconds: Option<f64>,
    /// Stop after this many requests.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub requests: Option<u64>,
    /// Duration of the warm-up before the measurement, in seconds.
    #[arg(long, default_value_t = 0.0, value_parser = parse_not_negative)]
    pub warmup: f64,
    /// Send this many requests per second at fixed times (open loop).
    #[arg(long, value_parser = parse_positive)]
    pub rate: Option<f64>,
    /// Store every key once before the measurement.
    #[arg(long)]
    pub load: bool,
    /// Store every key once, without a measurement.
    #[arg(long, conflicts_with_all = ["load", "seconds", "requests", "rate"])]
    pub load_only: bool,
    /// When replicas acknowledge a write.
    #[arg(long, value_enum, default_value_t = DurabilityArg::Durable)]
    pub durability: DurabilityArg,
    /// Replicas that must respond to a read: a number, quorum or all (0: default of the keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub r: Quorum,
    /// Replicas that must store a write: a number, quorum or all (0: default of the keyspace).
    #[arg(long, value_name = "N|quorum|all", default_value = "0", value_parser = parse_quorum)]
    pub w: Quorum,
    /// Count only replicas of the key toward the quorum.
    #[arg(long)]
    pub strict: bool,
    /// Verify the content of every value, not only its length.
    #[arg(long)]
    pub check: bool,
    /// Pin the generator to this CPU.
    #[arg(long, value_name = "CPU")]
    pub pin: Option<usize>,
    /// Report the CPU time of these server processes.
    #[arg(long, value_name = "PID,..", value_delimiter = ',')]
    pub server_pid: Vec<u32>,
    /// Seed of the random keys.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Suppress the progress line of every second.
    #[arg(long)]
    pub quiet: bool,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
}

fn parse_positive(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number > 0.0 && number.is_finite() => Ok(number),
        _ => Err("use a number above 0".into()),
    }
}

fn parse_not_negative(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(number) if number >= 0.0 && number.is_finite() => Ok(number),
        _ => Err("use a number of at least 0".into()),
    }
}

/// Runs the benchmark. Only Coronet servers use `keyspace`.
pub fn run(addr: &str, keyspace: &str, args: &BenchArgs) -> Result<Report, BenchError> {
    if let Some(cpu) = args.pin
        && !core_affinity::set_for_current(core_affinity::CoreId { id: cpu })
    {
        return Err(BenchError::Refused(format!("cannot run on CPU {cpu}")));
    }
    raise_open_file_limit(u64::from(args.connections) + 64);
    match (&args.resp, &args.raw) {
        (Some(resp), _) => measure(resp::RespDriver::new(resp), "resp", resp, args),
        (None, Some(raw)) => {
            let driver = raw::RawDriver::new(
                raw,
                args.raw_request as usize,
                args.raw_reply as usize,
                args.value_size as usize,
            )?;
            let args = &BenchArgs { read_percent: 100, ..args.clone() };
            measure(driver, "raw", raw, args)
        }
        (None, None) => {
            let settings = coronet::RequestSettings {
                durability: args.durability,
                r: args.r,
                w: args.w,
                is_strict: args.strict,
                keyspace: KeyspaceId::of(keyspace),
            };
            let driver = coronet::CoronetDriver::new(addr, settings, args.depth)?;
            measure(driver, "coronet", addr, args)
        }
    }
}

/// Raises the limit of open files to `needed` if possible. If not, opening a connection fails
/// later.
fn raise_open_file_limit(needed: u64) {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < needed) {
        limit.current = Some(limit.maximum.map_or(needed, |maximum| maximum.min(needed)));
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

/// Counters before or after the measurement.
struct Snapshot {
    generator_cpu_micros: u64,
    server_cpu_micros: Option<u64>,
    counters: Option<Counters>,
}

impl Snapshot {
    fn take<D: Driver>(driver: &mut D, args: &BenchArgs) -> Result<Snapshot, BenchError> {
        let counters = driver.counters()?;
        let generator_cpu_micros = process::read_cpu_micros(std::process::id())?;
        let mut server_cpu_micros = (!args.server_pid.is_empty()).then_some(0);
        for pid in &args.server_pid {
            server_cpu_micros =
                Some(server_cpu_micros.unwrap_or(0) + process::read_cpu_micros(*pid)?);
        }
        Ok(Snapshot { generator_cpu_micros, server_cpu_micros, counters })
    }
}

/// What happened in the measured phase.
struct Measurement {
    before: Snapshot,
    after: Snapshot,
    result: PhaseResult,
    /// From the first request to the last reply, which may come after the window.
    elapsed: Duration,
}

fn measure<D: Driver>(
    driver: D,
    target: &'static str,
    addr: &str,
    args: &BenchArgs,
) -> Result<Report, BenchError> {
    let setup = Setup {
        connections: args.connections as usize,
        depth: args.depth as usize,
        keys: args.keys,
        format: KeyFormat::new(&args.prefix, args.key_size as usize),
        values: Values::new(args.value_size as usize),
        checks_content: args.check,
    };
    let mut generator = Generator::open(driver, setup, |core| {
        let seed = args.seed.wrapping_mul(0x9E37_79B9).wrapping_add(core as u64);
        KeyPicker::new(args.distribution, args.keys, args.zipf, seed)
    })?;
    let shows_progress = !args.quiet;
    let fill_plan =
        Plan { workload: Workload::Fill, rate: None, time: None, requests: None, shows_progress };
    let mut fill = None;
    if args.load {
        let result = generator.run(fill_plan)?;
        fill = Some(Fill { seconds: result.window.as_secs_f64(), keys: args.keys });
    }
    let default_time = (args.requests.is_none() && !args.load_only).then_some(10.0);
    let plan = if args.load_only {
        fill_plan
    } else {
        Plan {
            workload: Workload::Mix(args.read_percent),
            rate: args.rate,
            time: args.seconds.or(default_time).map(Duration::from_secs_f64),
            requests: args.requests,
            shows_progress,
        }
    };
    if args.warmup > 0.0 && !args.load_only {
        let time = Some(Duration::from_secs_f64(args.warmup));
        generator.run(Plan { time, requests: None, ..plan })?;
    }
    let before = Snapshot::take(generator.driver(), args)?;
    let started = std::time::Instant::now();
    let result = generator.run(plan)?;
    let elapsed = started.elapsed();
    let after = Snapshot::take(generator.driver(), args)?;
    let measurement = Measurement { before, after, result, elapsed };
    Ok(build_report(target, addr, args, fill, &measurement))
}

fn build_report(
    target: &'static str,
    addr: &str,
    args: &BenchArgs,
    fill: Option<Fill>,
    Measurement { before, after, result, elapsed }: &Measurement,
) -> Report {
    let replies = result.recorder.replies().max(1) as f64;
    // The CPU times cover the whole phase, so they are divided by all of its replies.
    let cpu = |before: u64, after: u64| {
        let used = after.saturating_sub(before) as f64;
        Cpu {
            percent: used / 1e4 / elapsed.as_secs_f64().max(1e-9),
            micros_per_request: used / replies,
        }
    };
    let server_cpu = before.server_cpu_micros.zip(after.server_cpu_micros);
    let counters = before.counters.as_ref().zip(after.counters.as_ref());
    let storage = counters.and_then(|(before, after)| Storage::between(before, after));
    let seconds = result.window.as_secs_f64();
    Report {
        target,
        addr: addr.to_owned(),
        loop_kind: if args.rate.is_some() { "open" } else { "closed" },
        rate: args.rate,
        connections: args.connections as usize,
        depth: args.depth as usize,
        keys: args.keys,
        value_size: args.value_size as usize,
        read_percent: if args.load_only { 0 } else { args.read_percent },
        seconds,
        requests: result.in_window,
        throughput: result.in_window as f64 / seconds.max(1e-9),
        request_bytes: result.sent_bytes as f64 / replies,
        reply_bytes: result.received_bytes as f64 / replies,
        unsent: result.unsent,
        get: result.recorder.figures(Op::Get),
        put: result.recorder.figures(Op::Put),
        errors: result.recorder.errors.clone(),
        generator: cpu(before.generator_cpu_micros, after.generator_cpu_micros),
        server: server_cpu.map(|(before, after)| cpu(before, after)),
        storage,
        fill,
    }
}
