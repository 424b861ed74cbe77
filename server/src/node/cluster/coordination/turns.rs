//! What the proposers of a control core share: ballots, and one turn per leaf.

use std::collections::{BTreeMap, VecDeque};

use coronet_ring::consensus::Ballots;
use coronet_ring::{Actor, KeyspaceId, NodeId, Subpartition};

use crate::node::NodeEnv;
use crate::node::cluster::peers::LaneId;

/// The turn goes to a random one of so many oldest requests. In a fixed order, the client that has
/// won a compare-and-swap would also be first with the new value, and win forever.
const LOTTERY_SIZE: usize = 32;

pub(super) type Leaf = (KeyspaceId, Subpartition);

/// The node that has forwarded an operation.
pub struct Forwarder {
    pub lane: LaneId,
    pub node: NodeId,
    pub rpc_id: u64,
}

struct Queue {
    holder: u64,
    waiting: VecDeque<u64>,
}

#[derive(Default)]
pub(super) struct Turns {
    ballots: Option<Ballots>,
    queues: BTreeMap<Leaf, Queue>,
    /// Requests that have got their turn and have not been told yet.
    granted: VecDeque<u64>,
    forwarders: BTreeMap<u64, Forwarder>,
}

impl Turns {
    pub(super) fn ballots(&mut self, env: &impl NodeEnv) -> &mut Ballots {
        self.ballots.get_or_insert_with(|| Ballots::new(Actor(env.random())))
    }

    pub(super) fn join(&mut self, leaf: Leaf, id: u64) {
        let queue =
            self.queues.entry(leaf).or_insert(Queue { holder: id, waiting: VecDeque::new() });
        if queue.holder == id { &mut self.granted } else { &mut queue.waiting }.push_back(id);
    }

    /// Passes the turn on if the request has it.
    pub(super) fn leave(&mut self, leaf: Leaf, id: u64, random: u64) {
        let Some(queue) = self.queues.get_mut(&leaf) else { return };
        if queue.holder != id {
            // Requests time out about in the order of their arrival.
            if let Some(at) = queue.waiting.iter().position(|waiting| *waiting == id) {
                queue.waiting.remove(at);
            }
            return;
        }
        let lot = random as usize % queue.waiting.len().clamp(1, LOTTERY_SIZE);
        if let Some(next) = queue.waiting.remove(lot) {
            queue.holder = next;
            self.granted.push_back(next);
        } else {
            self.queues.remove(&leaf);
        }
    }

    pub(super) fn list_holders(&self) -> Vec<u64> {
        self.queues.values().map(|queue| queue.holder).collect()
    }

    pub(super) fn pop_granted(&mut self) -> Option<u64> {
        self.granted.pop_front()
    }

    pub(super) fn add_forwarder(&mut self, id: u64, forwarder: Forwarder) {
        self.forwarders.insert(id, forwarder);
    }

    pub(super) fn take_forwarder(&mut self, id: u64) -> Option<Forwarder> {
        self.forwarders.remove(&id)
    }

    /// After a restart the node would take a response for that to another request.
    pub(super) fn drop_forwarders(&mut self, node: NodeId) {
        self.forwarders.retain(|_, forwarder| forwarder.node != node);
    }
}
