//! Keeps the data cores supplied with what INFO and CLUSTER report, and with where to redirect.
//!
//! Nodes need not agree on the shares, so redirections must not form a circle. A node without a share
//! redirects to any other, and a node with one only to those that have started later. Thus clients
//! leave a node that stops, and learn of one that has joined.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coronet_front_end::script::ScriptCache;
use coronet_front_end::view::{Endpoint, Figures, NodeView, Refusals};
use coronet_lsm::env::Nanos;
use coronet_net::report::HEALTHY;
use coronet_ring::CoreId;
use coronet_ring::rpc::Advertisement;

use crate::node::monitor::Health;
use crate::node::{Cluster, CoreMessage, NodeEnv};

/// After a change of the shares, the other nodes get this long to hear of it. Until then they could
/// send a client back.
const REDIRECTION_DELAY: Duration = Duration::from_millis(300);
/// By then each busy client has been redirected.
const PARTING_TIME: Duration = Duration::from_secs(2);
/// An idle client learns of no change, and connects to a node only when it needs it. For this long
/// after a change, new connections are taken for those of such clients.
const SETTLING_TIME: Duration = Duration::from_hours(1);

pub(in crate::node) struct ViewPublisher {
    started: Nanos,
    /// What the data cores have.
    view: Arc<NodeView>,
    shares_changed_at: Nanos,
    shares_settle_at: Nanos,
    /// By data core.
    figures: Vec<Figures>,
    /// `None` if scripts are off.
    scripts: Option<Arc<ScriptCache>>,
}

impl ViewPublisher {
    pub fn new(
        first: Arc<NodeView>,
        scripts: Option<Arc<ScriptCache>>,
        data_cores: u16,
        now: Nanos,
    ) -> Self {
        ViewPublisher {
            started: now,
            view: first,
            shares_changed_at: now,
            shares_settle_at: now,
            figures: vec![Figures::default(); data_cores.into()],
            scripts,
        }
    }

    pub fn record_figures(&mut self, core: CoreId, figures: Figures) {
        if let Some(known) = self.figures.get_mut(core.index()) {
            *known = figures;
        }
    }

    pub fn refusals(&self) -> &BTreeMap<&'static str, Refusals> {
        &self.view.figures.refusals
    }

    pub fn adopt_scripts(&self, texts: &[u8]) {
        self.scripts.iter().for_each(|cache| cache.adopt_loaded(texts));
    }

    pub fn share_scripts<E: NodeEnv>(&self, cluster: &Cluster<E>) {
        self.scripts.iter().for_each(|cache| cluster.share_scripts(cache));
    }

    pub fn tick<E: NodeEnv>(&mut self, env: &E, cluster: &Cluster<E>, health: &Health) {
        let mut view = NodeView {
            uptime_seconds: env.now().since(self.started).as_secs(),
            figures: Figures::default(),
            ..NodeView::clone(&self.view)
        };
        if view.serving.is_some() {
            let ready = cluster.advertise(&view.me.address, health.describe_readiness() == HEALTHY);
            self.assign_shares(&mut view, &ready, health, env.now());
            if view.shares_version != self.view.shares_version && cluster.has_cluster_clients() {
                self.shares_settle_at = env.now().after(SETTLING_TIME);
            }
            view.are_shares_settled = env.now() >= self.shares_settle_at;
            self.list_parting(&mut view, cluster, health, env.now());
        }
        self.share_scripts(cluster);
        self.figures.iter().for_each(|core| view.figures.add(core));
        for (name, refusals) in &view.figures.refusals {
            if !self.refusals().contains_key(name) {
                env.log(&format!(
                    "refused a Redis command ({name}): {}; coronet_redis_refusals_total counts further ones",
                    refusals.first_error
                ));
            }
        }
        if view != *self.view {
            self.view = Arc::new(view);
            for core in (0..).map(CoreId).take(self.figures.len()) {
                let message = CoreMessage::RespView(Arc::clone(&self.view));
                env.send(core, message);
            }
        }
    }

    /// A node that has died has no commands left to finish.
    fn list_parting<E: NodeEnv>(
        &self,
        view: &mut NodeView,
        cluster: &Cluster<E>,
        health: &Health,
        now: Nanos,
    ) {
        let serving = view.serving.as_deref().unwrap_or_default();
        let before = self.view.serving.iter().flatten();
        view.parting.extend(
            before.filter(|it| !serving.contains(it) && cluster.is_reachable(it.node)).cloned(),
        );
        let is_recent = now.since(self.shares_changed_at) < PARTING_TIME;
        let is_excluded = |node: &Endpoint| *node == view.me && health.find_exclusion().is_some();
        view.parting.retain(|it| {
            is_recent && !is_excluded(it) && serving.iter().all(|other| other.node != it.node)
        });
    }

    fn assign_shares(
        &mut self,
        view: &mut NodeView,
        ready: &[Advertisement],
        health: &Health,
        now: Nanos,
    ) {
        let to_endpoint =
            |it: &Advertisement| Endpoint { node: it.node, address: it.address.clone() };
        let serving = match ready.is_empty() && health.has_quorum() {
            // With full disks no node is ready, but clients must connect to read and to delete.
            true => vec![view.me.clone()],
            false => ready.iter().map(to_endpoint).collect(),
        };
        if view.serving.as_ref() != Some(&serving) {
            (view.serving, self.shares_changed_at) = (Some(serving), now);
            view.shares_version += 1;
        }
        let can_redirect = now.since(self.shares_changed_at) >= REDIRECTION_DELAY
            || health.find_exclusion().is_some();
        let rank = |it: &Advertisement| (it.generation, it.node);
        let own_rank = ready.iter().find(|it| it.node == view.me.node).map(rank);
        let later = ready.iter().filter(|it| can_redirect && Some(rank(it)) > own_rank);
        view.targets = later.map(|it| it.node).collect();
    }
}
