//! Knows which nodes serve Redis clients, and where.
//!
//! A node sends its [`Advertisement`] to each reachable member until that has confirmed it, so
//! there are no messages without news. Nothing is stored.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_ring::gossip::member::Member;
use coronet_ring::placement::table::MAX_NODES;
use coronet_ring::rpc::{Advertisement, Call, Reply, RespAddress};
use coronet_ring::{KeyspaceId, NodeId, PartitionId};

use super::coordination::{Coordination, OutgoingRequest, RpcPurpose};
use super::membership::Members;
use crate::node::NodeEnv;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Delivery {
    /// Of the receiver, which forgets everything when it restarts.
    generation: u64,
    /// `None` once it is confirmed.
    due: Option<Nanos>,
}

#[derive(Default)]
pub(super) struct Discovery {
    /// Includes that of this node.
    known: BTreeMap<NodeId, Advertisement>,
    /// Counts the changes of the own advertisement.
    revision: u64,
    deliveries: BTreeMap<NodeId, Delivery>,
    /// Never ends, because a client may use one answer for months.
    has_cluster_clients: bool,
}

impl Discovery {
    pub(super) fn record_cluster_client(&mut self) {
        self.has_cluster_clients = true;
    }

    pub(super) fn has_cluster_clients(&self) -> bool {
        self.has_cluster_clients
    }

    /// Whether there may be clients that would move to another node.
    pub(super) fn can_hand_over(&self, members: &Members) -> bool {
        self.has_cluster_clients
            && self.list_serving(members).iter().any(|it| it.node != members.me())
    }

    pub(super) fn on_advertisement(&mut self, advertisement: Advertisement, members: &Members) {
        // The member entry of a new node may follow its advertisement.
        if self.known.len() >= MAX_NODES {
            self.known.retain(|node, _| members.is_reachable(*node));
        }
        self.has_cluster_clients |= advertisement.has_cluster_clients;
        self.known.insert(advertisement.node, advertisement);
    }

    /// The ready nodes, without those that leave the cluster, unless all do.
    pub(super) fn list_serving(&self, members: &Members) -> Vec<Advertisement> {
        let topology = members.topology();
        let is_leaving =
            |node| topology.is_some_and(|it| it.is_leaving(node) || it.is_removed(node));
        // The others close their links to this node at any moment, and its clients need them then.
        let is_parting = is_leaving(members.me())
            && topology.is_some_and(|it| it.is_settling() || it.is_removed(members.me()));
        let is_running = |it: &Advertisement| match is_parting {
            true => members.member(it.node).is_some(),
            false => find_generation(members, it.node) == Some(it.generation),
        };
        let mut ready =
            Vec::from_iter(self.known.values().filter(|it| it.is_ready && is_running(it)).cloned());
        if !ready.iter().all(|it| is_leaving(it.node)) {
            ready.retain(|it| !is_leaving(it.node));
        }
        ready
    }

    pub(super) fn advertise(
        &mut self,
        address: &RespAddress,
        is_ready: bool,
        members: &Members,
        coordination: &mut Coordination<impl NodeEnv>,
    ) {
        let Some(me) = members.member(members.me()) else { return };
        let own = Advertisement {
            node: me.id,
            generation: me.version.generation,
            address: address.clone(),
            is_ready,
            has_cluster_clients: self.has_cluster_clients,
        };
        if self.known.get(&me.id) != Some(&own) {
            self.known.insert(me.id, own.clone());
            self.revision += 1;
            self.deliveries.clear();
        }
        if members.topology().is_some() {
            self.deliveries
                .retain(|node, it| find_generation(members, *node) == Some(it.generation));
            for member in members.iter().filter(|it| it.id != me.id && members.is_reachable(it.id))
            {
                self.send_if_due(&own, member, coordination);
            }
        }
    }

    fn send_if_due(
        &mut self,
        own: &Advertisement,
        to: &Member,
        coordination: &mut Coordination<impl NodeEnv>,
    ) {
        let now = coordination.env().now();
        let first = Delivery { generation: to.version.generation, due: Some(now) };
        let delivery = self.deliveries.entry(to.id).or_insert(first);
        if delivery.due.is_none_or(|due| now < due) {
            return;
        }
        delivery.due = Some(now.after(RETRY_INTERVAL));
        let call = Call::Advertise(Box::new(own.clone()));
        send_news(to.id, call, RpcPurpose::Advertisement(self.revision), coordination);
    }

    pub(super) fn on_response(&mut self, revision: u64, from: NodeId, response: Reply) {
        if revision == self.revision
            && response == Reply::Stored
            && let Some(delivery) = self.deliveries.get_mut(&from)
        {
            delivery.due = None;
        }
    }
}

/// Sends a call for the control core of a node. After an error, its delivery stays due.
pub(super) fn send_news(
    to: NodeId,
    call: Call,
    purpose: RpcPurpose,
    coordination: &mut Coordination<impl NodeEnv>,
) {
    let request = OutgoingRequest {
        keyspace: KeyspaceId::DEFAULT,
        partition: PartitionId(0),
        key: Vec::new(),
        deadline: None,
        cycle: coordination.admission().cycle(),
        request: call,
    };
    let _ = coordination.send_request(to, request, purpose);
}

/// `None` unless the node is reachable.
fn find_generation(members: &Members, node: NodeId) -> Option<u64> {
    members.member(node).filter(|_| members.is_reachable(node)).map(|it| it.version.generation)
}
