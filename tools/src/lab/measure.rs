//! One run: load, warm-up, the measured phase at a fixed rate, and a burst.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use coronet_lsm::stats::LEVELS;
use coronet_net::client::Client;
use coronet_net::codec::TraceRecord;

use super::LabError;
use super::experiment::Experiment;
use super::grid::Configuration;
use super::metric::{Figures, Metric};
use super::sender::{KEY_PREFIX, Pace, Sender};
use super::source::Source;
use crate::common::interrupt;
use crate::common::login::Login;

/// A prime number, so that samples do not synchronize with flushes.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(97);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
pub struct Target<'a> {
    pub addr: &'a str,
    pub login: &'a Login,
    pub keyspace: &'a str,
}

/// Sets `configuration` first, if there is one. The generator gets a thread on the last CPU: a node
/// takes the first, and would inherit the affinity of the calling thread.
pub fn run(
    target: Target<'_>,
    configuration: Option<&Configuration>,
    experiment: &Experiment,
    source: &Source,
) -> Result<Figures, LabError> {
    let generate = || {
        if let Some(cpu) = core_affinity::get_core_ids().and_then(|mut cpus| cpus.pop()) {
            core_affinity::set_for_current(cpu);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(LabError::Generator)?.block_on(async {
            let client = prepare_keyspace(target, configuration).await?;
            tokio::select! {
                figures = run_phases(&client, experiment, source) => figures,
                () = wait_for_interrupt() => Err(LabError::Interrupted),
            }
        })
    };
    std::thread::scope(|scope| scope.spawn(generate).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn wait_for_interrupt() {
    while !interrupt::is_requested() {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}

async fn prepare_keyspace(
    target: Target<'_>,
    configuration: Option<&Configuration>,
) -> Result<Client, LabError> {
    let client =
        target.login.client_builder().connect(target.addr).await?.keyspace(target.keyspace);
    if client.layout().cores() > 1 || client.cached_topology().is_some() {
        return Err(LabError::SeveralCores);
    }
    let mut listing = client.list(b"");
    while let Some(entry) = listing.next().await? {
        if !entry.key.starts_with(KEY_PREFIX.as_bytes()) {
            return Err(LabError::ForeignKeys);
        }
    }
    if let Some(settings) = configuration.map(Configuration::to_settings) {
        let settings: Vec<_> = settings.iter().map(|(name, value)| (*name, &**value)).collect();
        client.alter_keyspace(target.keyspace, &settings).await?;
    }
    Ok(client)
}

async fn run_phases(
    client: &Client,
    experiment: &Experiment,
    source: &Source,
) -> Result<Figures, LabError> {
    let sender =
        Sender::new(client.clone(), experiment.is_durable, experiment.compressible_percent);
    sender.send_requests(source.generate_initial_data(), Pace::Unlimited).await?;
    wait_for_compaction(client).await?;

    let requests = &mut source.stream_requests(experiment.seed);
    let pace = Pace::Rate(experiment.rate);
    sender.send_requests(requests.take(experiment.warmup_requests() as usize), pace).await?;
    let measured = requests.take(experiment.requests as usize);
    let mut figures = measure_steady_state(client, &sender, measured, pace).await?;

    let before = Snapshot::take(client).await?;
    let burst = requests.take(experiment.burst_requests() as usize);
    let burst = sender.send_requests(burst, Pace::Unlimited).await?;
    let after = Snapshot::take(client).await?;
    figures.0.insert(Metric::Throughput, burst.rate());
    figures.0.insert(Metric::BurstStalls, after.stall_millis - before.stall_millis);
    Ok(figures)
}

async fn wait_for_compaction(client: &Client) -> Result<(), LabError> {
    let started = Instant::now();
    let mut before = Snapshot::take(client).await?;
    while started.elapsed() < SETTLE_TIMEOUT {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let now = Snapshot::take(client).await?;
        if !now.has_backlog && now.written_bytes == before.written_bytes {
            return Ok(());
        }
        before = now;
    }
    Err(LabError::Unsettled(SETTLE_TIMEOUT.as_secs()))
}

async fn measure_steady_state(
    client: &Client,
    sender: &Sender,
    requests: impl Iterator<Item = TraceRecord>,
    pace: Pace,
) -> Result<Figures, LabError> {
    let mut samples = TreeSamples::default();
    let before = Snapshot::take(client).await?;
    let sent = tokio::select! {
        sent = sender.send_requests(requests, pace) => sent?,
        Err(error) = samples.collect(client, sender) => return Err(error),
    };
    let after = Snapshot::take(client).await?;
    samples.add(&after, sender);

    let user_bytes = sent.written_bytes as f64;
    let requests = sent.rate() * sent.elapsed.as_secs_f64();
    let figures = [
        (Metric::Writes, compute_ratio(after.written_bytes - before.written_bytes, user_bytes)),
        (Metric::Reads, samples.runs / samples.count),
        (Metric::Space, samples.space / samples.count),
        (Metric::PeakSpace, samples.peak_space),
        (
            Metric::Probes,
            compute_ratio(after.probes - before.probes, after.lookups - before.lookups),
        ),
        (Metric::DiskReads, compute_ratio(after.read_bytes - before.read_bytes, requests) / 1024.0),
        (Metric::Levels, after.last_level),
        (Metric::Turnover, compute_ratio(user_bytes, sender.live_bytes() as f64)),
        (Metric::Rate, sent.rate()),
        (Metric::Stalls, after.stall_millis - before.stall_millis),
    ];
    let latencies = Metric::PERCENTILES.map(|(metric, at)| (metric, sent.latency_millis(at)));
    Ok(Figures(figures.into_iter().chain(latencies).collect()))
}

fn compute_ratio(part: f64, total: f64) -> f64 {
    if total > 0.0 { part / total } else { 0.0 }
}

/// Sums over time: runs and space rise and fall with each compaction.
#[derive(Default)]
struct TreeSamples {
    count: f64,
    runs: f64,
    space: f64,
    peak_space: f64,
}

impl TreeSamples {
    async fn collect(&mut self, client: &Client, sender: &Sender) -> Result<Infallible, LabError> {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            self.add(&Snapshot::take(client).await?, sender);
        }
    }

    fn add(&mut self, snapshot: &Snapshot, sender: &Sender) {
        let space = compute_ratio(snapshot.stored_bytes, sender.live_bytes() as f64);
        self.count += 1.0;
        self.runs += snapshot.runs;
        self.space += space;
        self.peak_space = self.peak_space.max(space);
    }
}

/// Counters of the keyspace; stalls and reads from the device are those of the node.
struct Snapshot {
    written_bytes: f64,
    stored_bytes: f64,
    has_backlog: bool,
    read_bytes: f64,
    runs: f64,
    last_level: f64,
    lookups: f64,
    probes: f64,
    stall_millis: f64,
}

impl Snapshot {
    async fn take(client: &Client) -> Result<Snapshot, LabError> {
        let stats = client.stats().await?;
        let find = |name: String| match stats.get(&name) {
            Some(value) => Ok(value as f64),
            None => Err(LabError::NoCounter(name)),
        };
        let engine = |name: &str| find(format!("engine.{name}"));
        let own = |name: &str| find(format!("keyspace.{}.{name}", client.keyspace_id().0));
        // Levels that were never used have no counters.
        let runs: [f64; LEVELS] =
            std::array::from_fn(|level| own(&format!("level{level}_runs")).unwrap_or(0.0));
        Ok(Snapshot {
            written_bytes: own("flush_bytes")? + own("compaction_write_bytes")?,
            stored_bytes: own("table_bytes")?,
            has_backlog: own("compaction_debt_bytes")? + engine("immutable_memtables")? > 0.0,
            read_bytes: engine("block_read_bytes")? + engine("scan_read_bytes")?,
            runs: runs.iter().sum(),
            last_level: runs.iter().rposition(|runs| *runs > 0.0).unwrap_or(0) as f64,
            lookups: own("gets")?,
            probes: own("table_probes")?,
            stall_millis: (engine("write_delay_micros")? + engine("write_stall_micros")?) / 1e3,
        })
    }
}
