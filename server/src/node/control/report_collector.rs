//! Collects the reports of the data cores for the clients that wait for status or metrics.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::report::{MachineStatus, ReportKind, SettingStatus, StatusDocument};
use coronet_ring::CoreId;

use crate::config::Config;
use crate::node::monitor::{
    ClusterReport, CoreReport, Health, History, NodeUsage, Viewer, concerns, metrics, status,
};
use crate::node::{CoreMessage, NodeEnv, ReplyAddress};

const COLLECTION_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_WAITING_CLIENTS: usize = 64;

#[derive(Debug)]
pub(crate) struct ReportRequest {
    pub reply_to: ReplyAddress,
    pub kind: ReportKind,
    pub viewer: Viewer,
}

/// Requests that arrive during a collection share its result.
#[derive(Debug, Default)]
pub(crate) struct Collector {
    waiting: Vec<ReportRequest>,
    deadline: Nanos,
    /// Cores that owe a report get no further request, so that none pile up at a stuck core.
    pending_cores: Vec<CoreId>,
    reports: Vec<CoreReport>,
}

impl Collector {
    pub fn on_request(
        &mut self,
        env: &impl NodeEnv,
        health: &mut Health,
        settings: &Config,
        request: ReportRequest,
    ) {
        let reply_to = request.reply_to;
        match request.kind {
            ReportKind::Liveness => send_text(env, &reply_to, health.describe_liveness()),
            ReportKind::Readiness => {
                health.record_probe(env.now());
                send_text(env, &reply_to, health.describe_readiness());
            }
            ReportKind::Settings => {
                send_text(env, &reply_to, &SettingStatus::encode_list(&settings.list_settings()));
            }
            _ if self.waiting.len() >= MAX_WAITING_CLIENTS => {
                let text =
                    format!("{MAX_WAITING_CLIENTS} clients wait for a report: poll less often");
                reply_to.send_error(env, ErrorCode::Busy, &text);
            }
            ReportKind::Status | ReportKind::Metrics => {
                if self.waiting.is_empty() {
                    self.request_reports(env, health.cores.len());
                }
                self.waiting.push(request);
            }
        }
    }

    fn request_reports(&mut self, env: &impl NodeEnv, cores: usize) {
        self.deadline = env.now().after(COLLECTION_TIMEOUT);
        for core in (0..).map(CoreId).take(cores) {
            if !self.pending_cores.contains(&core) {
                self.pending_cores.push(core);
                env.send(core, CoreMessage::CollectReport);
            }
        }
    }

    pub fn on_core_report(&mut self, report: CoreReport) {
        self.pending_cores.retain(|core| *core != report.core);
        if !self.waiting.is_empty() {
            self.reports.push(report);
        }
    }

    pub fn is_due(&self, now: Nanos) -> bool {
        !self.waiting.is_empty() && (self.pending_cores.is_empty() || now >= self.deadline)
    }

    pub fn send_replies(
        &mut self,
        env: &impl NodeEnv,
        cluster: &ClusterReport,
        health: &Health,
        refusals: &[(&str, u64)],
    ) {
        let mut cores = std::mem::take(&mut self.reports);
        cores.sort_by_key(|report| report.core);
        let usage = NodeUsage::sum(&cores, cluster);
        let concerns = concerns::list_concerns(&cores, cluster, health, env.certificate_expiry());
        let mut texts: Vec<(ReportKind, Viewer, String)> = Vec::new();
        for ReportRequest { reply_to, kind, viewer } in self.waiting.drain(..) {
            if let Some((.., text)) = texts.iter().find(|it| it.0 == kind && it.1.is_same(&viewer))
            {
                send_text(env, &reply_to, text);
                continue;
            }
            let status = status::summarize_reports(&cores, cluster, health, &usage, &viewer);
            let text = if kind == ReportKind::Metrics {
                let expiry = env.certificate_expiry();
                metrics::render_metrics(&cores, cluster, health, &status, expiry)
                    + &usage.render_metrics()
                    + &metrics::render_refusals(refusals)
            } else {
                let rebuilding = cores.iter().flat_map(|core| &core.store.rebuilding);
                let histories = cores.iter().map(|core| &core.history);
                StatusDocument {
                    status: &status,
                    versions: &cluster.versions,
                    clocks: &cluster.clocks,
                    concerns: &concerns,
                    voters: &cluster.voters,
                    storage: &usage.list_storage(),
                    users: status::sum_users(cores.iter().map(|it| &it.users)).as_ref(),
                    rebuilding: &rebuilding.copied().collect::<Vec<_>>(),
                    history: &History::sum_cores(histories, cluster.now),
                    machine: env
                        .machine()
                        .map(|it| MachineStatus { free_bytes: cluster.free_bytes, ..it }),
                }
                .encode()
            };
            send_text(env, &reply_to, &text);
            texts.push((kind, viewer, text));
        }
    }
}

fn send_text(env: &impl NodeEnv, reply_to: &ReplyAddress, text: &str) {
    reply_to.send_ok(env, |body| body.extend_from_slice(text.as_bytes()));
}
