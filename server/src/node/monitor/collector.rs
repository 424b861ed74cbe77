//! Collects the reports of the data cores for the clients that wait for status or metrics.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::report::ReportKind;
use coronet_ring::CoreId;

use super::{ClusterReport, CoreReport, Health, metrics, status};
use crate::node::{CoreMessage, NodeEnv, ReplyAddress};

const COLLECTION_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_WAITING_CLIENTS: usize = 64;

/// Clients that ask during a collection share it.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    waiting: Vec<(ReplyAddress, ReportKind)>,
    deadline: Nanos,
    /// Cores that owe a report. They are not asked again, or requests would pile up at a stuck one.
    asked: Vec<CoreId>,
    reports: Vec<CoreReport>,
}

impl Collector {
    pub fn on_request(
        &mut self,
        env: &impl NodeEnv,
        health: &mut Health,
        reply_to: ReplyAddress,
        kind: ReportKind,
    ) {
        match kind {
            ReportKind::Liveness => send_text(env, &reply_to, health.liveness()),
            ReportKind::Readiness => {
                health.record_probe(env.now());
                send_text(env, &reply_to, health.readiness());
            }
            _ if self.waiting.len() >= MAX_WAITING_CLIENTS => {
                let text =
                    format!("{MAX_WAITING_CLIENTS} clients wait for a report: ask less often");
                reply_to.send_error(env, ErrorCode::Busy, &text);
            }
            ReportKind::Status | ReportKind::Metrics => {
                if self.waiting.is_empty() {
                    self.ask_cores(env, health.cores.len());
                }
                self.waiting.push((reply_to, kind));
            }
        }
    }

    fn ask_cores(&mut self, env: &impl NodeEnv, cores: usize) {
        self.deadline = env.now().after(COLLECTION_TIMEOUT);
        for core in (0..).map(CoreId).take(cores) {
            if !self.asked.contains(&core) {
                self.asked.push(core);
                env.send(core, CoreMessage::CollectReport);
            }
        }
    }

    pub fn on_core_report(&mut self, report: CoreReport) {
        self.asked.retain(|core| *core != report.core);
        if !self.waiting.is_empty() {
            self.reports.push(report);
        }
    }

    pub fn is_due(&self, now: Nanos) -> bool {
        !self.waiting.is_empty() && (self.asked.is_empty() || now >= self.deadline)
    }

    pub fn reply(&mut self, env: &impl NodeEnv, cluster: &ClusterReport, health: &Health) {
        let mut cores = std::mem::take(&mut self.reports);
        cores.sort_by_key(|report| report.core);
        let status = status::summarize(&cores, cluster, health);
        let mut metrics = None;
        for (reply_to, kind) in self.waiting.drain(..) {
            if kind == ReportKind::Metrics {
                let render = || metrics::render(&cores, cluster, health, &status);
                send_text(env, &reply_to, metrics.get_or_insert_with(render));
            } else {
                send_text(env, &reply_to, &status.to_json());
            }
        }
    }
}

fn send_text(env: &impl NodeEnv, reply_to: &ReplyAddress, text: &str) {
    reply_to.send_ok(env, |body| body.extend_from_slice(text.as_bytes()));
}
