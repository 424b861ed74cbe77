//! One run: load, warm-up, the measured phase at a fixed rate, and a burst.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use coronet_lsm::CompactionPolicy;
use coronet_lsm::stats::LEVELS;
use coronet_net::client::{Client, Sibling};
use coronet_net::codec::TraceRecord;
use coronet_ring::KeyspaceId;
use coronet_server::node::amplification::Usage;

use super::LabError;
use super::experiment::Experiment;
use super::grid::Configuration;
use super::metric::{Figures, Metric};
use super::sender::{LAB_KEYS, Pace, Sender, is_synthetic};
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
    let settings = configuration.map(|it| it.to_settings(experiment.time_scale()));
    let generate = || {
        if let Some(cpu) = core_affinity::get_core_ids().and_then(|mut cpus| cpus.pop()) {
            core_affinity::set_for_current(cpu);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(LabError::Generator)?.block_on(async {
            let client = prepare_keyspace(target, settings).await?;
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
    settings: Option<Vec<(&str, String)>>,
) -> Result<Client, LabError> {
    let client =
        target.login.client_builder().connect(target.addr).await?.keyspace(target.keyspace);
    if client.layout().cores() > 1 || client.cached_topology().is_some() {
        return Err(LabError::SeveralCores);
    }
    let mut listing = client.list(b"");
    while let Some(entry) = listing.next().await? {
        if LAB_KEYS.parse_number(&entry.key).is_none() {
            return Err(LabError::ForeignKeys);
        }
    }
    // An earlier round may have left counters and maps.
    let is_own = |key_id, stored: &Sibling| stored.typed.is_some() || is_synthetic(key_id, stored);
    if LAB_KEYS.find_foreign_key(&client, is_own).await?.is_some() {
        return Err(LabError::ForeignKeys);
    }
    if let Some(settings) = settings {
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
    let scale = |request| experiment.scale_lifetime(request);
    sender.send_requests(source.generate_initial_data().map(scale), Pace::Unlimited).await?;
    wait_for_compaction(client).await?;

    let requests = &mut source.stream_requests(experiment.seed).map(scale);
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
        let is_idle = now.keyspace.since(&before.keyspace).device_bytes() == 0;
        if is_idle && now.keyspace.compaction_debt_bytes == 0 && !now.has_immutable_memtables {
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
    let level0_trigger = fetch_level0_trigger(client).await?;
    let mut samples = TreeSamples { level0_trigger, ..TreeSamples::default() };
    let before = Snapshot::take(client).await?;
    let sent = tokio::select! {
        sent = sender.send_requests(requests, pace) => sent?,
        Err(error) = samples.collect(client, sender) => return Err(error),
    };
    let after = Snapshot::take(client).await?;
    samples.add(&after, sender);

    let user_bytes = sent.written_bytes as f64;
    let requests = sent.rate() * sent.elapsed.as_secs_f64();
    let usage = after.usage_since(&before);
    let write = usage.write_amplification().unwrap_or_default();
    let figures = [
        (Metric::Writes, write.flushes + write.compactions),
        (Metric::WriteAmplification, write.total),
        (Metric::Wal, write.wal),
        (Metric::Flushes, write.flushes),
        (Metric::Compactions, write.compactions),
        (Metric::Metadata, write.metadata),
        (Metric::Backlog, 100.0 * samples.backlogs / samples.count),
        (Metric::Reads, samples.runs / samples.count),
        (Metric::Space, samples.space / samples.count),
        (Metric::PeakSpace, samples.peak_space),
        (Metric::Probes, usage.read_amplification().unwrap_or(0.0)),
        (Metric::DiskReads, compute_ratio(after.read_bytes - before.read_bytes, requests) / 1024.0),
        (Metric::Levels, after.runs.iter().rposition(|runs| *runs > 0.0).unwrap_or(0) as f64),
        (Metric::Turnover, compute_ratio(user_bytes, sender.live_bytes() as f64)),
        (Metric::Rate, sent.rate()),
        (Metric::Misses, 100.0 * compute_ratio(sent.misses as f64, sent.reads as f64)),
        (Metric::Losses, 100.0 * compute_ratio(sent.losses as f64, sent.reads as f64)),
        (Metric::Stalls, after.stall_millis - before.stall_millis),
    ];
    let latencies = Metric::PERCENTILES.map(|(metric, at)| (metric, sent.latency_millis(at)));
    Ok(Figures(figures.into_iter().chain(latencies).collect()))
}

/// Infinite for a policy without levels.
async fn fetch_level0_trigger(client: &Client) -> Result<f64, LabError> {
    let keyspaces = client.keyspace_storage().await?;
    let own = keyspaces.iter().find(|it| KeyspaceId::of(&it.name) == client.keyspace_id());
    let policy = own.and_then(|own| own.compaction.parse::<CompactionPolicy>().ok());
    Ok(policy.and_then(|policy| Some(policy.tree()?.level0_runs)).map_or(f64::INFINITY, f64::from))
}

fn compute_ratio(part: f64, total: f64) -> f64 {
    if total > 0.0 { part / total } else { 0.0 }
}

/// Sums over time: runs and space rise and fall with each compaction.
#[derive(Default)]
struct TreeSamples {
    /// More runs in level 0 are a backlog.
    level0_trigger: f64,
    count: f64,
    backlogs: f64,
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
        // The sender knows exactly what the node estimates.
        let usage = Usage { live_bytes: sender.live_bytes(), ..snapshot.keyspace };
        let space = usage.space_amplification().unwrap_or(0.0);
        self.count += 1.0;
        self.backlogs += f64::from(snapshot.runs[0] > self.level0_trigger);
        self.runs += snapshot.runs.iter().sum::<f64>();
        self.space += space;
        self.peak_space = self.peak_space.max(space);
    }
}

/// Stalls and reads from the device are those of the node.
struct Snapshot {
    node: Usage,
    keyspace: Usage,
    has_immutable_memtables: bool,
    read_bytes: f64,
    runs: [f64; LEVELS],
    stall_millis: f64,
}

impl Snapshot {
    async fn take(client: &Client) -> Result<Snapshot, LabError> {
        let stats = client.stats().await?;
        let find = |name: String| match stats.get(&name) {
            Some(value) => Ok(value as f64),
            None => Err(LabError::NoCounter(name)),
        };
        let usage = |group: &str| {
            Usage::from_counters(group, |name| stats.get(name))
                .ok_or_else(|| LabError::NoCounter(format!("{group}.client_bytes")))
        };
        let engine = |name: &str| find(format!("engine.{name}"));
        let own = format!("keyspace.{}", client.keyspace_id().0);
        let mut node = usage(Usage::GROUP)?;
        // A node creates the segments of its WAL only once, and a run is too short to outlast that.
        node.wal_bytes -= engine("wal_preallocated_bytes")? as u64;
        Ok(Snapshot {
            node,
            keyspace: usage(&own)?,
            has_immutable_memtables: engine("immutable_memtables")? > 0.0,
            read_bytes: engine("block_read_bytes")? + engine("scan_read_bytes")?,
            // Levels that were never used have no counters.
            runs: std::array::from_fn(|level| {
                find(format!("{own}.level{level}_runs")).unwrap_or(0.0)
            }),
            stall_millis: (engine("write_delay_micros")? + engine("write_stall_micros")?) / 1e3,
        })
    }

    fn usage_since(&self, before: &Snapshot) -> Usage {
        let window = self.keyspace.since(&before.keyspace).with_debt_since(&before.keyspace);
        window.with_share_of(&self.node.since(&before.node))
    }
}
