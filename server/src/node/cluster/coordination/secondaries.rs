//! The secondary control cores as the primary one sees them.

use coronet_ring::NodeId;

use crate::node::counters::CoordinationCounters;
use crate::node::message::control_layout::ControlLayout;
use crate::node::message::{SecondaryMessage, SecondaryStatus};
use crate::node::{ControlId, CoreMessage, NodeEnv};

pub struct Secondaries {
    layout: ControlLayout,
    /// The last reports of control cores 1 and above.
    statuses: Vec<SecondaryStatus>,
}

impl Secondaries {
    pub fn new(layout: ControlLayout) -> Self {
        let statuses = layout.secondary_addresses().map(|_| SecondaryStatus::default()).collect();
        Secondaries { layout, statuses }
    }

    pub fn layout(&self) -> ControlLayout {
        self.layout
    }

    pub fn send_to_all(&self, env: &impl NodeEnv, message: &SecondaryMessage) {
        for core in self.layout.secondary_addresses() {
            env.send(core, CoreMessage::Secondary(message.clone()));
        }
    }

    pub fn record_status(&mut self, from: ControlId, status: SecondaryStatus) {
        self.statuses[usize::from(from.0) - 1] = status;
    }

    /// Whether all secondary control cores have their links to a node.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.statuses.iter().all(|status| status.connected.contains_key(&node))
    }

    /// The slowest class that a secondary control core has measured.
    pub fn latency_class(&self, node: NodeId) -> u8 {
        let classes = self.statuses.iter().filter_map(|status| status.connected.get(&node));
        classes.copied().max().unwrap_or(0)
    }

    pub fn has_overloaded_core(&self) -> bool {
        self.statuses.iter().any(|status| status.is_overloaded)
    }

    pub fn has_refused_hints(&self) -> bool {
        self.statuses.iter().any(|status| status.has_refused_hints)
    }

    pub fn counters(&self) -> impl Iterator<Item = CoordinationCounters> {
        self.statuses.iter().map(|status| status.counters)
    }
}
