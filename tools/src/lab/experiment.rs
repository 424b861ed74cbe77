//! Everything that is the same for all configurations: data, requests, rate and cache.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use coronet_net::codec::{TraceRecord, TracedOp};
use coronet_text::{format_bytes, format_millis_setting, format_size_setting};
use serde::{Deserialize, Serialize};

use super::LabError;
use super::args::ExperimentArgs;
use super::live_data::LiveData;
use super::sender::count_key_bytes;
use super::source::Source;
use super::trace::Trace;
use crate::bench::workload::{Mix, ValueKind, Workload};

/// The generator stores 12 bytes per key.
const MAX_KEYS: u64 = 200_000_000;
const DEFAULT_KEYS: u64 = 64_000;
const MAX_QUICK_KEYS: u64 = 10_000;
const MAX_QUICK_DATA_BYTES: u64 = 20 << 20;
const MAX_QUICK_SECONDS: u64 = 10;
const REQUESTS_PER_KEY: u64 = 4;
/// Leaves a slow virtual core the time to compact ten times what is written.
const MAX_DEFAULT_RATE: u64 = 4_000;
/// Above 16 MiB/s the engine detects a burst and postpones compactions, which hides the
/// differences between strategies.
const MAX_DEFAULT_WRITE_BYTES_PER_SECOND: u64 = 6 << 20;
const MAX_DEFAULT_READ_BYTES_PER_SECOND: u64 = 40 << 20;
/// The default rate is derived from the first 100,000 requests.
const SAMPLED_REQUESTS: u64 = 100_000;
const DEFAULT_COMPRESSIBLE_PERCENT: u8 = 50;
/// A run takes three lifetimes. Without `--keys`, the data is so small that one lifetime has at
/// most so many requests.
const MAX_LIFETIME_REQUESTS: u64 = 120_000;
const MAX_QUICK_LIFETIME_REQUESTS: u64 = 40_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Workload(Workload),
    Trace {
        path: PathBuf,
        checksum: u32,
        /// Only so many of its first requests are used.
        #[serde(default)]
        limit: Option<usize>,
    },
}

/// The usual lifetime of the values. The lab shortens time as it shrinks the data.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Lifetime {
    pub real_millis: u64,
    /// In the lab, a value lasts for so many requests.
    pub requests: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Experiment {
    pub origin: Origin,
    pub seed: u64,
    pub keys: u64,
    /// Size of the keys and values that exist at the start.
    pub data_bytes: u64,
    pub compressible_percent: u8,
    pub cache_bytes: u64,
    pub is_durable: bool,
    /// Number of requests in the measured phase.
    pub requests: u64,
    /// Requests per second.
    pub rate: u64,
    #[serde(default)]
    pub lifetime: Option<Lifetime>,
}

impl Experiment {
    pub fn plan(args: &ExperimentArgs, is_quick: bool) -> Result<(Experiment, Source), LabError> {
        let (origin, source) = match &args.trace {
            Some(path) => {
                let mut trace = Trace::read(path)?;
                let is_cut = is_quick && trace.find_usual_lifetime().is_some();
                let limit = is_cut.then_some(MAX_QUICK_LIFETIME_REQUESTS as usize * 2 / 3);
                trace.truncate(limit);
                let path = path.canonicalize().map_err(LabError::file(path))?;
                (Origin::Trace { path, checksum: trace.checksum, limit }, Source::Recorded(trace))
            }
            None => {
                let workload = choose_workload(args, is_quick)?;
                (Origin::Workload(workload.clone()), Source::Generated(workload))
            }
        };
        let (keys, data_bytes) = measure_data(&source);
        let sample = source.stream_requests(args.seed);
        let usual_rate = choose_default_rate(sample, data_bytes / keys.max(1));
        let rate = args.rate.unwrap_or(usual_rate);
        let recorded = match &source {
            Source::Recorded(trace) => trace.records.len() as u64,
            Source::Generated(_) => 0,
        };
        let full_requests = (keys * REQUESTS_PER_KEY).max(recorded).max(rate);
        let requests = if is_quick {
            full_requests.min(usual_rate * MAX_QUICK_SECONDS)
        } else {
            full_requests
        };
        let lifetime = choose_lifetime(&source, rate);
        let requests = requests.max(lifetime.map_or(0, |it| 2 * it.requests));
        let compressible = match &source {
            Source::Generated(workload) => args.compressible.or(workload.compressible),
            Source::Recorded(_) => args.compressible,
        };
        let experiment = Experiment {
            origin,
            seed: args.seed,
            keys,
            data_bytes,
            compressible_percent: compressible.unwrap_or(DEFAULT_COMPRESSIBLE_PERCENT),
            cache_bytes: args.cache.unwrap_or((data_bytes / 8).max(1).next_multiple_of(1 << 20)),
            is_durable: args.durable,
            requests: args.requests.unwrap_or(requests),
            rate,
            lifetime,
        };
        Ok((experiment, source))
    }

    /// Reopens the workload or trace of a stored experiment; fails if the trace has changed.
    pub fn open_source(&self) -> Result<Source, LabError> {
        match &self.origin {
            Origin::Workload(workload) => {
                validate_workload(workload)?;
                Ok(Source::Generated(workload.clone()))
            }
            Origin::Trace { path, checksum, limit } => match Trace::read(path)? {
                mut trace if trace.checksum == *checksum => {
                    trace.truncate(*limit);
                    Ok(Source::Recorded(trace))
                }
                _ => Err(LabError::unusable(path, "it has changed; run the lab again")),
            },
        }
    }

    /// Outlasts the initial data, and under FIFO its last window.
    pub fn warmup_requests(&self) -> u64 {
        (self.requests / 4).max(self.lifetime.map_or(0, |it| it.requests * 11 / 10))
    }

    /// The ratio of a lifetime in the lab to the real one.
    pub fn time_scale(&self) -> f64 {
        self.lifetime.map_or(1.0, |it| {
            (it.requests * 1000 / self.rate).max(1) as f64 / it.real_millis as f64
        })
    }

    pub fn scale_lifetime(&self, request: TraceRecord) -> TraceRecord {
        let lifetime_millis = (request.lifetime_millis as f64 * self.time_scale()).ceil() as u64;
        TraceRecord { lifetime_millis, ..request }
    }

    /// Number of unpaced requests after the measured phase.
    pub fn burst_requests(&self) -> u64 {
        self.requests / 2
    }

    /// Estimates one run, assuming that the node can serve four times the rate.
    pub fn estimate_duration(&self) -> Duration {
        let unpaced = self.keys + self.burst_requests();
        Duration::from_secs(2 + (self.warmup_requests() + self.requests + unpaced / 4) / self.rate)
    }
}

/// The number of keys and their bytes with the values: at the start, or for a trace with lifetimes
/// also those that it creates within one.
fn measure_data(source: &Source) -> (u64, u64) {
    let created = match source {
        Source::Recorded(trace) if trace.find_usual_lifetime().is_some() => {
            trace.records.len() * 3 / 2
        }
        _ => 0,
    };
    let (mut data, mut keys) = (LiveData::default(), 0);
    for write in source.generate_initial_data().chain(source.stream_requests(0).take(created)) {
        let before = data.count_bytes(0);
        let written = data.apply_request(&write, 0);
        keys += u64::from(written > 0 && data.count_bytes(0) == before + written);
    }
    (keys, data.count_bytes(0))
}

/// Requests per key within a lifetime, if the data is to keep its size: inserts replace each key
/// once, and without them each is written twice.
fn count_requests_per_key(mix: &Mix) -> f64 {
    if mix.insert > 0 {
        100.0 / f64::from(mix.insert)
    } else {
        200.0 / f64::from(mix.count_rewrites().max(10))
    }
}

fn choose_lifetime(source: &Source, rate: u64) -> Option<Lifetime> {
    let (real_millis, real_rate, most) = match source {
        Source::Generated(workload) => (
            workload.lifetime?,
            rate as f64,
            workload.keys as f64 * count_requests_per_key(&workload.mix),
        ),
        // A key that the trace extends must outlast the time until the trace repeats that.
        Source::Recorded(trace) => {
            let requests = trace.records.len() as f64;
            (
                trace.find_usual_lifetime()?,
                requests / trace.count_seconds().max(1e-3),
                1.5 * requests,
            )
        }
    };
    let requests = most.min(real_millis as f64 / 1000.0 * real_rate).ceil() as u64;
    Some(Lifetime { real_millis, requests })
}

fn choose_workload(args: &ExperimentArgs, is_quick: bool) -> Result<Workload, LabError> {
    let mut workload = match &args.workload {
        Some(name) => Workload::load(name)?,
        None => Workload {
            name: "overwrite".to_owned(),
            keys: DEFAULT_KEYS,
            value_size: 2048,
            mix: Mix { read: 25, update: 75, ..Mix::default() },
            ..Workload::default()
        },
    };
    workload.lifetime = args.lifetime.or(workload.lifetime);
    if is_quick {
        let fields = if workload.mix.value_kind() == ValueKind::Map { workload.fields } else { 1 };
        let bytes =
            u64::from(workload.key_size) + u64::from(workload.value_size) * u64::from(fields);
        workload.keys = workload.keys.min(MAX_QUICK_DATA_BYTES / bytes).min(MAX_QUICK_KEYS);
    }
    if workload.lifetime.is_some() {
        let most = if is_quick { MAX_QUICK_LIFETIME_REQUESTS } else { MAX_LIFETIME_REQUESTS };
        workload.keys =
            workload.keys.min((most as f64 / count_requests_per_key(&workload.mix)) as u64);
    }
    workload.keys = args.keys.unwrap_or(workload.keys);
    validate_workload(&workload)?;
    Ok(workload)
}

fn validate_workload(workload: &Workload) -> Result<(), LabError> {
    workload.validate()?;
    LabError::check_limit("the number of keys", workload.keys, MAX_KEYS)
}

/// The first rate does not depend on the machine, so that the experiment is repeatable elsewhere.
fn choose_default_rate(requests: impl Iterator<Item = TraceRecord>, mean_entry_bytes: u64) -> u64 {
    let mut written = 1;
    let mut read = 1;
    for request in requests.take(SAMPLED_REQUESTS as usize) {
        match request.op {
            TracedOp::Get => read += mean_entry_bytes,
            TracedOp::List => read += mean_entry_bytes * u64::from(request.size),
            // These write the whole value again.
            TracedOp::Extend | TracedOp::SetField | TracedOp::RemoveField => {
                written += mean_entry_bytes
            }
            _ => written += u64::from(count_key_bytes(&request) + request.size),
        }
    }
    let by_writes = MAX_DEFAULT_WRITE_BYTES_PER_SECOND * SAMPLED_REQUESTS / written;
    let by_reads = MAX_DEFAULT_READ_BYTES_PER_SECOND * SAMPLED_REQUESTS / read;
    by_writes.min(by_reads).clamp(1, MAX_DEFAULT_RATE)
}

impl fmt::Display for Experiment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Workload(Workload { name, mix, distribution, .. }) => {
                let distribution = format!("{distribution:?}").to_lowercase();
                write!(f, "Workload {name} ({mix}; {distribution}; seed {})", self.seed)?;
            }
            Origin::Trace { path, .. } => write!(f, "Trace {}", path.display())?,
        }
        write!(
            f,
            ": {} keys, {}, values {} % compressible; {} requests at {} per second, {} writes; one \
             data core, block cache {}.",
            self.keys,
            format_bytes(self.data_bytes),
            self.compressible_percent,
            self.requests,
            self.rate,
            if self.is_durable { "durable" } else { "buffered" },
            format_size_setting(self.cache_bytes),
        )?;
        let Some(Lifetime { real_millis, requests }) = self.lifetime else { return Ok(()) };
        let (real, own) = (format_millis_setting(real_millis), requests as f64 / self.rate as f64);
        write!(f, " A lifetime of {real} lasts {own:.1} s here.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_rate_falls_for_large_values_and_scans() {
        let rate = |op, size| {
            let request = TraceRecord { key_bytes: 24, size, op, ..TraceRecord::default() };
            choose_default_rate(std::iter::repeat(request), 1000)
        };
        assert_eq!(rate(TracedOp::Put, 100), MAX_DEFAULT_RATE);
        assert_eq!(rate(TracedOp::Put, 100_000), 62);
        assert_eq!(rate(TracedOp::List, 100), 419);
        assert_eq!(rate(TracedOp::Put, 16 << 20), 1);
    }
}
