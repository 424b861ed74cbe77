//! Everything that is the same for all configurations: data, requests, rate and cache.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use coronet_net::codec::{TraceRecord, TracedOp};
use coronet_net::text::{format_bytes, format_size_setting};
use serde::{Deserialize, Serialize};

use super::LabError;
use super::args::ExperimentArgs;
use super::sender::count_entry_bytes;
use super::source::Source;
use super::trace::Trace;
use crate::bench::workload::{Mix, Workload};

/// The generator stores 4 bytes per key.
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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Workload(Workload),
    Trace { path: PathBuf, checksum: u32 },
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
}

impl Experiment {
    pub fn plan(args: &ExperimentArgs, is_quick: bool) -> Result<(Experiment, Source), LabError> {
        let (origin, source) = match &args.trace {
            Some(path) => {
                let trace = Trace::read(path)?;
                let path = path.canonicalize().map_err(LabError::file(path))?;
                (Origin::Trace { path, checksum: trace.checksum }, Source::Recorded(trace))
            }
            None => {
                let workload = choose_workload(args, is_quick)?;
                (Origin::Workload(workload.clone()), Source::Generated(workload))
            }
        };
        let keys = source.generate_initial_data().count() as u64;
        let data_bytes: u64 =
            source.generate_initial_data().map(|put| u64::from(count_entry_bytes(&put))).sum();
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
        let experiment = Experiment {
            origin,
            seed: args.seed,
            keys,
            data_bytes,
            compressible_percent: args.compressible,
            cache_bytes: args.cache.unwrap_or((data_bytes / 8).max(1).next_multiple_of(1 << 20)),
            is_durable: args.durable,
            requests: args.requests.unwrap_or(requests),
            rate,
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
            Origin::Trace { path, checksum } => match Trace::read(path)? {
                trace if trace.checksum == *checksum => Ok(Source::Recorded(trace)),
                _ => Err(LabError::unusable(path, "it has changed; run the lab again")),
            },
        }
    }

    pub fn warmup_requests(&self) -> u64 {
        self.requests / 4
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
    if is_quick {
        let fitting = MAX_QUICK_DATA_BYTES / u64::from(workload.key_size + workload.value_size);
        workload.keys = workload.keys.min(fitting).min(MAX_QUICK_KEYS);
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
            TracedOp::Put | TracedOp::Delete => written += u64::from(count_entry_bytes(&request)),
            TracedOp::Get => read += mean_entry_bytes,
            TracedOp::List => read += mean_entry_bytes * u64::from(request.size),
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
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_rate_falls_for_large_values_and_scans() {
        let rate = |op, size| {
            let request = TraceRecord { micros: 0, key_id: 0, key_bytes: 24, size, op };
            choose_default_rate(std::iter::repeat(request), 1000)
        };
        assert_eq!(rate(TracedOp::Put, 100), MAX_DEFAULT_RATE);
        assert_eq!(rate(TracedOp::Put, 100_000), 62);
        assert_eq!(rate(TracedOp::List, 100), 419);
        assert_eq!(rate(TracedOp::Put, 16 << 20), 1);
    }
}
