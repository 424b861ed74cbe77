//! One process: gossip, failure detector, and the stored view.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_ring::gossip::ROUND_MICROS;
use coronet_ring::gossip::detector::PHI_SUSPECT;
use coronet_ring::gossip::exchange::{GossipEvent, GossipTarget};
use coronet_ring::gossip::liveness::Liveness;
use coronet_ring::gossip::member::{Member, MemberStatus, MemberVersion};
use coronet_ring::gossip::message::Message;
use coronet_ring::gossip::state::{BootstrapConfig, Gossip};
use coronet_ring::{Incarnation, NodeId};
use coronet_sim::SimEnv;

use super::network::GossipNetwork;

/// Rounds between two checks whether the view must be stored.
const STORE_INTERVAL_ROUNDS: u64 = 8;

/// The stored view of a host; survives its processes.
pub type Disk = Rc<RefCell<Option<Vec<u8>>>>;

pub struct Host {
    /// Environment of the current process.
    pub env: SimEnv,
    pub disk: Disk,
    pub rack: String,
}

pub fn to_node_id(host: usize) -> NodeId {
    NodeId(host as u128 + 1)
}

fn to_host(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub fn format_address(host: usize) -> String {
    format!("10.{}.{}.{}:4721", host >> 16, (host >> 8) & 255, host & 255)
}

pub struct GossipNode {
    pub env: SimEnv,
    host: usize,
    pub gossip: RefCell<Gossip>,
    liveness: RefCell<Liveness>,
    disk: Disk,
    has_unstored_changes: Cell<bool>,
}

impl GossipNode {
    /// Starts a process on host number `index`, from its stored view if there is one.
    pub fn start(
        index: usize,
        host: &Host,
        bootstrap_config: BootstrapConfig,
        network: &Rc<GossipNetwork>,
    ) -> Rc<GossipNode> {
        let generation = host.env.wall_micros() / 1_000_000;
        let me = Member {
            id: to_node_id(index),
            version: MemberVersion { generation, revision: 1 },
            incarnation: Incarnation(generation),
            status: MemberStatus::Up,
            client_address: format!("client-{}", format_address(index)),
            peer_address: format_address(index),
            rack: host.rack.clone(),
            weight: 100,
            cores: 1,
            topology: 0,
            cleaned: 0,
        };
        let gossip = match host.disk.borrow().as_deref() {
            Some(stored) => Gossip::restore(me.clone(), bootstrap_config.clone(), stored),
            None => Ok(Gossip::new(me.clone(), bootstrap_config.clone())),
        };
        let gossip = gossip.unwrap_or_else(|error| {
            network.report_violation(format!("node {index} does not start: {error}"));
            Gossip::new(me, bootstrap_config)
        });
        let node = Rc::new(GossipNode {
            env: host.env.clone(),
            host: index,
            gossip: RefCell::new(gossip),
            liveness: RefCell::new(Liveness::new(PHI_SUSPECT)),
            disk: Rc::clone(&host.disk),
            has_unstored_changes: Cell::new(true),
        });
        network.set_node(index, Some(Rc::clone(&node)));
        let this = Rc::clone(&node);
        let network = Rc::clone(network);
        node.env.spawn(TaskClass::Foreground, async move { this.run(&network).await });
        node
    }

    pub fn id(&self) -> NodeId {
        to_node_id(self.host)
    }

    fn now_micros(&self) -> u64 {
        self.env.now().0 / 1_000
    }

    async fn run(&self, network: &Rc<GossipNetwork>) {
        self.env.sleep(Duration::from_micros(self.env.random() % ROUND_MICROS)).await;
        for round in 0..u64::MAX {
            self.run_round(network);
            if round % STORE_INTERVAL_ROUNDS == 0 && self.has_unstored_changes.get() {
                self.store_view();
            }
            self.env.sleep(Duration::from_micros(ROUND_MICROS)).await;
        }
    }

    fn run_round(&self, network: &Rc<GossipNetwork>) {
        let gossip = self.gossip.borrow();
        let mut liveness = self.liveness.borrow_mut();
        liveness.tick(self.now_micros());
        for (node, message) in liveness.start_round(&gossip, self.now_micros(), self.env.random()) {
            network.send(self.host, to_host(node), &message);
        }
        for (target, message) in gossip.start_round(self.env.random()) {
            let host = match target {
                GossipTarget::Node(node) => Some(to_host(node)),
                GossipTarget::Seed(address) => network.find_host(&address),
            };
            if let Some(host) = host {
                network.send(self.host, host, &message);
            }
        }
    }

    pub fn store_view(&self) {
        let mut bytes = Vec::new();
        self.gossip.borrow().encode_snapshot(&mut bytes);
        *self.disk.borrow_mut() = Some(bytes);
        self.has_unstored_changes.set(false);
    }

    pub(super) fn receive(&self, network: &Rc<GossipNetwork>, from: usize, bytes: &[u8]) {
        let report_violation =
            |what: String| network.report_violation(format!("node {}: {what}", self.host));
        let Some(message) = Message::decode(bytes) else {
            return report_violation(format!("a message from node {from} is malformed"));
        };
        self.record_contact(message.from, network);
        let now = self.now_micros();
        let probes =
            self.liveness.borrow_mut().verify_suspects(&self.gossip.borrow(), &message, now);
        for (node, probe) in probes {
            network.send(self.host, to_host(node), &probe);
        }
        let mut events = Vec::new();
        let response = self.gossip.borrow_mut().on_message(message, self.env.random(), &mut events);
        for event in events {
            match event {
                GossipEvent::MemberChanged(_)
                | GossipEvent::KeyspaceChanged(_)
                | GossipEvent::TopologyAdopted(_) => self.has_unstored_changes.set(true),
                GossipEvent::ForeignCluster(_)
                | GossipEvent::TopologyConflict(_)
                | GossipEvent::DuplicateNodeId(_)
                | GossipEvent::InvalidUpdate(_) => report_violation(event.to_string()),
            }
        }
        if let Some(response) = response {
            network.send(self.host, from, &response);
        }
    }

    /// A heartbeat from a suspect shows that the suspicion was false.
    fn record_contact(&self, id: NodeId, network: &GossipNetwork) {
        let mut liveness = self.liveness.borrow_mut();
        let now = self.now_micros();
        if network.is_counting_suspicions.get() && liveness.is_suspect(id, now) {
            network.record_false_suspicion();
        }
        liveness.record_contact(id, now);
    }

    pub fn is_suspect(&self, other: NodeId) -> bool {
        let mut liveness = self.liveness.borrow_mut();
        liveness.tick(self.now_micros());
        liveness.is_suspect(other, self.now_micros())
    }
}
