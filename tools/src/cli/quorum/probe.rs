//! Sends reads and writes with every quorum and records their latencies.

use std::collections::BTreeMap;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError, RequestOptions, Sibling};
use coronet_net::report::Explanation;
use coronet_net::{Quorum, QuorumMode};

use super::WhatIfArgs;
use super::staleness::WriteTimeline;
use crate::cli::confirm::confirm_replacement;
use crate::common::exit::CliError;
use crate::common::numbered_keys::NumberedKeys;

/// Spreads the probes over nodes and cores.
const PROBE_KEYS: u32 = 64;
const PROBE_BYTE: u8 = b'?';
const PROBE_TTL: Duration = Duration::from_secs(60);

/// Has at least one sample per quorum.
#[derive(Debug, Default)]
pub(super) struct Samples {
    pub default_r: u8,
    pub default_w: u8,
    /// Latencies by R, from 1 to N.
    pub reads: BTreeMap<u8, Vec<Duration>>,
    /// Latencies by W, from 1 to N.
    pub writes: BTreeMap<u8, Vec<Duration>>,
    pub timelines: Vec<WriteTimeline>,
}

struct Prober<'a> {
    client: &'a Client,
    options: RequestOptions,
    value: Vec<u8>,
}

pub(super) async fn collect_samples(
    client: &Client,
    args: &WhatIfArgs,
) -> Result<Samples, CliError> {
    let options = RequestOptions::new()
        .quorum_mode(QuorumMode::Strict)
        .last_write_wins(true)
        .durability(args.durability.into())
        .ttl(PROBE_TTL);
    let prober = Prober { client, options, value: vec![PROBE_BYTE; args.value_size as usize] };
    let prefix = &format!("{}coronet-what-if/", args.prefix);
    if !args.yes {
        let is_probe = |_, stored: &Sibling| stored.value.iter().all(|byte| *byte == PROBE_BYTE);
        let keys = NumberedKeys { prefix, digits: None };
        confirm_replacement(keys.find_foreign_key(client, is_probe).await)?;
    }
    let build_key = |number| format!("{prefix}{number}").into_bytes();
    let mut samples = prober.find_defaults(&build_key(0)).await?;
    // The first request to a core opens a connection, which must not count as latency.
    for number in 0..PROBE_KEYS {
        client.get_with(&build_key(number), &prober.options).await?;
    }
    let end = Instant::now() + Duration::from_secs(args.seconds);
    for number in (0..PROBE_KEYS).cycle() {
        prober.probe_key(&build_key(number), &mut samples).await?;
        if Instant::now() >= end {
            break;
        }
    }
    Ok(samples)
}

impl Prober<'_> {
    /// A reply leaves with the last response of its quorum, so its acknowledgments are R or W.
    async fn find_defaults(&self, key: &[u8]) -> Result<Samples, ClientError> {
        let default_r = self.client.get_with(key, &self.options).await?.info.acks;
        let default_w = self.client.put_with(key, &self.value, &self.options).await?.info.acks;
        Ok(Samples { default_r, default_w, ..Samples::default() })
    }

    async fn probe_key(&self, key: &[u8], samples: &mut Samples) -> Result<(), ClientError> {
        let timeline = self.trace_write(key).await?;
        for r in 1..=timeline.replicas() {
            let started_at = Instant::now();
            self.client.get_with(key, &self.options.clone().r(Quorum(r))).await?;
            samples.reads.entry(r).or_default().push(started_at.elapsed());
        }
        for w in 1..=timeline.replicas() {
            let started_at = Instant::now();
            self.client.put_with(key, &self.value, &self.options.clone().w(Quorum(w))).await?;
            samples.writes.entry(w).or_default().push(started_at.elapsed());
            // Otherwise the next write would wait for the commit of this one on the other replicas.
            tokio::time::sleep(timeline.last_commit()).await;
        }
        samples.timelines.push(timeline);
        Ok(())
    }

    async fn trace_write(&self, key: &[u8]) -> Result<WriteTimeline, ClientError> {
        let (sender, explanations) = mpsc::channel();
        let options = self.options.clone().w(Quorum::ALL);
        let options = options.explain(move |explanation| drop(sender.send(explanation)));
        self.client.put_with(key, &self.value, &options).await?;
        let explanation = explanations.try_iter().last().ok_or_else(|| {
            ClientError::Protocol("the reply has no explanation: upgrade coronetd".to_owned())
        })?;
        Ok(WriteTimeline::new(find_commit_times(&explanation)))
    }
}

/// With W = N, the last step of each replica is its commit. Replicas of a running transfer serve
/// no reads and are left out.
fn find_commit_times(explanation: &Explanation) -> Vec<Duration> {
    let serving = explanation.replicas.iter().filter(|replica| replica.is_serving);
    let last_steps =
        serving.map(|replica| explanation.steps.iter().rfind(|step| step.node == replica.node));
    last_steps
        .map(|step| Duration::from_micros(step.map_or(explanation.micros, |step| step.micros)))
        .collect()
}
