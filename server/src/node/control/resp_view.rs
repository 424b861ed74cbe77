//! Keeps the data cores supplied with what INFO and CLUSTER report.

use std::sync::Arc;

use coronet_lsm::env::Nanos;
use coronet_net::front_end::view::{Endpoint, Figures, NodeView};
use coronet_net::report::HEALTHY;
use coronet_ring::CoreId;

use crate::node::monitor::Health;
use crate::node::{Cluster, CoreMessage, NodeEnv};

pub(in crate::node) struct ViewPublisher {
    started: Nanos,
    /// What the data cores have.
    view: Arc<NodeView>,
    /// By data core.
    figures: Vec<Figures>,
}

impl ViewPublisher {
    pub fn new(first: Arc<NodeView>, data_cores: u16, now: Nanos) -> Self {
        ViewPublisher {
            started: now,
            view: first,
            figures: vec![Figures::default(); data_cores.into()],
        }
    }

    pub fn record_figures(&mut self, core: CoreId, figures: Figures) {
        if let Some(known) = self.figures.get_mut(core.index()) {
            *known = figures;
        }
    }

    pub fn tick<E: NodeEnv>(&mut self, env: &E, cluster: &Cluster<E>, health: &Health) {
        let mut view = NodeView {
            me: self.view.me.clone(),
            serving: self.view.serving.is_some().then(|| self.list_serving(cluster, health)),
            uptime_seconds: env.now().since(self.started).as_secs(),
            max_clients: self.view.max_clients,
            figures: Figures::default(),
        };
        self.figures.iter().for_each(|core| view.figures.add(core));
        if view != *self.view {
            self.view = Arc::new(view);
            for core in (0..).map(CoreId).take(self.figures.len()) {
                let message = CoreMessage::RespView(Arc::clone(&self.view));
                env.send(core, message);
            }
        }
    }

    fn list_serving<E: NodeEnv>(&self, cluster: &Cluster<E>, health: &Health) -> Vec<Endpoint> {
        let me = &self.view.me;
        let ready = cluster.advertise(&me.address, health.describe_readiness() == HEALTHY);
        // With full disks no node is ready, but clients must connect to read and to delete.
        if ready.is_empty() && health.has_quorum() { vec![me.clone()] } else { ready }
    }
}
