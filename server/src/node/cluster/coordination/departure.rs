//! Lets a node stop without leaving the requests of other nodes in doubt.
//!
//! The node sends a notice on each link. The receiver sends it no further request there, and confirms
//! once it has the responses to the earlier ones. Both messages are responses to no request.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_peer::PeerMessage;
use coronet_ring::NodeId;
use coronet_ring::rpc::{ReplicaError, Reply};

use crate::node::cluster::peers::{LaneId, Lanes};

/// No request has this id.
pub(super) const RPC_ID: u64 = 0;
const NOTICE: Reply = Reply::Refused(ReplicaError::ShuttingDown);
const CONFIRMATION: Reply = Reply::Stored;
/// Nodes that are stuck do not confirm.
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Departures {
    /// The links on which this node waits for a confirmation, until `deadline`.
    awaited: Vec<(LaneId, NodeId)>,
    deadline: Nanos,
    /// The links on which it owes one.
    owed: Vec<(LaneId, NodeId)>,
}

impl Departures {
    pub fn announce(&mut self, lanes: &mut Lanes, now: Nanos) {
        self.deadline = now.after(MAX_WAIT);
        for lane in lanes.ids() {
            self.awaited.extend(lanes[lane].links().connected_nodes().map(|node| (lane, node)));
        }
        self.awaited.iter().for_each(|link| send(lanes, *link, NOTICE));
    }

    pub fn count_awaited(&self, now: Nanos) -> usize {
        if now < self.deadline { self.awaited.len() } else { 0 }
    }

    pub fn on_message(&mut self, link: (LaneId, NodeId), body: &Reply, lanes: &mut Lanes) {
        if *body == CONFIRMATION {
            self.awaited.retain(|awaited| *awaited != link);
        } else if *body == NOTICE && !self.owed.contains(&link) {
            lanes[link.0].links_mut().set_departing(link.1, true);
            self.owed.push(link);
        }
    }

    /// `has_requests`: whether a client's request still waits for the node.
    pub fn confirm(&mut self, lanes: &mut Lanes, has_requests: impl Fn(NodeId) -> bool) {
        let due = self.owed.extract_if(.., |(_, node)| !has_requests(*node));
        due.for_each(|link| send(lanes, link, CONFIRMATION));
    }

    /// The next messages of the node may come from a new process.
    pub fn on_inbound_down(&mut self, link: (LaneId, NodeId), lanes: &mut Lanes) {
        lanes[link.0].links_mut().set_departing(link.1, false);
        self.awaited.retain(|awaited| *awaited != link);
        self.owed.retain(|owed| *owed != link);
    }
}

fn send(lanes: &mut Lanes, (lane, to): (LaneId, NodeId), response: Reply) {
    lanes[lane].links_mut().send(to, &PeerMessage::Response { rpc_id: RPC_ID, response });
}
