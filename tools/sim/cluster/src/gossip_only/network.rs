//! Delivers single messages, each of which may be lost, duplicated, late or reordered.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_ring::gossip::message::Message;
use coronet_sim::Rng;

use super::node::GossipNode;

/// Factor on the delay of a late message.
const LATE_FACTOR: u64 = 50;

#[derive(Debug, Clone, Copy)]
pub struct Conditions {
    /// Typical delay, microseconds.
    pub delay: u64,
    /// Lost messages per million.
    pub loss: u32,
    /// Duplicated messages per million.
    pub duplicated: u32,
    /// Late messages per million.
    pub late: u32,
}

pub struct GossipNetwork {
    rng: RefCell<Rng>,
    conditions: Cell<Conditions>,
    /// The side of a partition that each node is on.
    sides: RefCell<Vec<u8>>,
    nodes: RefCell<Vec<Option<Rc<GossipNode>>>>,
    hosts: BTreeMap<String, usize>,
    messages: Cell<u64>,
    bytes: Cell<u64>,
    pub is_counting_suspicions: Cell<bool>,
    /// Suspicions of live nodes while they are counted.
    pub false_suspicions: Cell<u64>,
    /// Gossip events that must never occur in this simulation, and failed starts.
    pub violations: RefCell<Vec<String>>,
}

impl GossipNetwork {
    pub fn new(rng: Rng, conditions: Conditions, addresses: &[String]) -> Rc<GossipNetwork> {
        let hosts = addresses.iter().cloned().zip(0..).collect();
        Rc::new(GossipNetwork {
            rng: RefCell::new(rng),
            conditions: Cell::new(conditions),
            sides: RefCell::new(vec![0; addresses.len()]),
            nodes: RefCell::new(vec![None; addresses.len()]),
            hosts,
            messages: Cell::new(0),
            bytes: Cell::new(0),
            is_counting_suspicions: Cell::new(false),
            false_suspicions: Cell::new(0),
            violations: RefCell::default(),
        })
    }

    pub fn report_violation(&self, violation: String) {
        self.violations.borrow_mut().push(violation);
    }

    pub fn record_false_suspicion(&self) {
        self.false_suspicions.update(|count| count + 1);
    }

    pub fn find_host(&self, address: &str) -> Option<usize> {
        self.hosts.get(address).copied()
    }

    /// Sets the process of a host; `None`: it has none.
    pub fn set_node(&self, host: usize, node: Option<Rc<GossipNode>>) {
        self.nodes.borrow_mut()[host] = node;
    }

    pub fn node(&self, host: usize) -> Option<Rc<GossipNode>> {
        self.nodes.borrow()[host].clone()
    }

    /// All processes, ordered by host.
    pub fn nodes(&self) -> Vec<Rc<GossipNode>> {
        self.nodes.borrow().iter().flatten().cloned().collect()
    }

    pub fn set_conditions(&self, conditions: Conditions) {
        self.conditions.set(conditions);
    }

    /// Partitions the network: hosts reach only hosts on the same side.
    pub fn cut(&self, side_of: impl FnMut(usize) -> u8) {
        let mut sides = self.sides.borrow_mut();
        let count = sides.len();
        *sides = (0..count).map(side_of).collect();
    }

    /// Numbers of messages and bytes sent.
    pub fn sent_totals(&self) -> (u64, u64) {
        (self.messages.get(), self.bytes.get())
    }

    /// Encodes the message as a real node does and delivers it under the current conditions.
    pub fn send(self: &Rc<Self>, from: usize, to: usize, message: &Message) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.messages.set(self.messages.get() + 1);
        self.bytes.set(self.bytes.get() + bytes.len() as u64);
        let copies = {
            let mut rng = self.rng.borrow_mut();
            let is_lost = rng.chance(self.conditions.get().loss);
            let is_duplicated = rng.chance(self.conditions.get().duplicated);
            if is_lost { 0 } else { 1 + usize::from(is_duplicated) }
        };
        let is_cut = {
            let sides = self.sides.borrow();
            sides[from] != sides[to]
        };
        let Some(node) = self.node(to).filter(|_| !is_cut) else { return };
        let bytes: Rc<[u8]> = bytes.into();
        for _ in 0..copies {
            let this = Rc::clone(self);
            let there = Rc::clone(&node);
            let bytes = Rc::clone(&bytes);
            // Scheduled in the receiver's environment: delivery waits while the receiver is paused
            // and is dropped when it ends.
            node.env.after(self.draw_delay(), move || there.receive(&this, from, &bytes));
        }
    }

    fn draw_delay(&self) -> Duration {
        let conditions = self.conditions.get();
        let mut rng = self.rng.borrow_mut();
        let late = if rng.chance(conditions.late) { LATE_FACTOR } else { 1 };
        Duration::from_micros((conditions.delay / 2 + rng.below(conditions.delay + 1)) * late)
    }
}
