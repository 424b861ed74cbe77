//! Serves the relays between regions.
//!
//! [`Regions`] owns the calls that relays have in flight ([`gateway`]) and the last report of the
//! active relay ([`relay_status`]). Neither is stored.
//!
//! Guarantees: a call reaches a replica only if this region has a partner and the relay has used
//! this node's placement. Each call gets one reply, "in doubt" if the replica does not respond.

mod gateway;
mod relay_status;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use coronet_net::ErrorCode;
use coronet_peer::PeerMessage;
use coronet_ring::bytes::Reader;
use coronet_ring::collection::cycles::Cycles;
use coronet_ring::region::message::{RegionState, RelayReport};
use coronet_ring::region::partners::MAX_PARTNERS;
use coronet_ring::{Cycle, NodeId, Topology};

use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::membership::{Members, is_comparable};
use crate::node::cluster::peers::PeerLinks;
use crate::node::{NodeEnv, ReplyAddress};
use gateway::Gateway;
use relay_status::RelayStatus;

pub(super) struct Regions<E: NodeEnv> {
    env: E,
    config: Rc<ClusterConfig>,
    gateway: Gateway,
    relay_status: RelayStatus,
}

impl<E: NodeEnv> Regions<E> {
    pub(super) fn new(env: E, config: Rc<ClusterConfig>) -> Self {
        Regions { env, config, gateway: Gateway::default(), relay_status: RelayStatus::default() }
    }

    pub(super) fn gateway_mut(&mut self) -> &mut Gateway {
        &mut self.gateway
    }

    /// The lag behind each partner, by name.
    pub(super) fn list_lags(&self, members: &Members) -> Vec<(String, Option<Duration>)> {
        self.relay_status.list_lags(members, self.env.now())
    }

    /// Records a report that another node has passed on.
    pub(super) fn record_report(&mut self, report: RelayReport, members: &Members) {
        self.relay_status.record_report(members, report, self.env.now());
    }

    /// Records a report of the relay and passes it to all other nodes.
    pub(super) fn spread_report(
        &mut self,
        reply_to: ReplyAddress,
        encoded: &[u8],
        members: &Members,
        links: &mut PeerLinks,
    ) {
        let report = RelayReport::read(&mut Reader::new(encoded));
        let Some(report) = report.filter(|report| report.lags.len() <= MAX_PARTNERS) else {
            let text = "the report is malformed: use a relay of this release";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        };
        self.relay_status.record_report(members, report.clone(), self.env.now());
        let message = PeerMessage::RelayReport(report);
        for node in members.gossip().other_nodes() {
            links.send(node, &message);
        }
        reply_to.send_ok(&self.env, |_| {});
    }

    pub(super) fn send_state(
        &self,
        reply_to: ReplyAddress,
        known_version: u64,
        members: &Members,
        cycles: &Cycles,
    ) {
        let Some(topology) = members.topology().filter(|_| !self.config.is_standalone()) else {
            let text =
                "only a cluster can be a region: set cluster.initial_nodes and start them all";
            return reply_to.send_error(&self.env, ErrorCode::InvalidArgument, text);
        };
        let mut keyspaces = members.list_keyspace_replicas();
        keyspaces
            .retain(|known| members.gossip().keyspace(known.keyspace).is_none_or(is_comparable));
        let mut state = RegionState {
            topology: Vec::new(),
            cycle: cycles.cycle(),
            collectable_before: cycles
                .collectable_cycle()
                .map_or(Cycle(0), |newest| Cycle(newest.0 + 1)),
            repair_interval: self.config.repair_interval,
            nodes: list_usable_nodes(members, topology),
            keyspaces: keyspaces.into_iter().map(|known| (known.keyspace, known)).collect(),
            report: self.relay_status.build_report(self.env.now()),
        };
        if topology.version() != known_version {
            topology.encode(&mut state.topology);
        }
        reply_to.send_ok(&self.env, |body| state.write(body));
    }
}

/// Empty on a node that serves no keys, so that the relay chooses another gateway.
fn list_usable_nodes(members: &Members, topology: &Topology) -> BTreeMap<NodeId, u16> {
    if members.find_exclusion().is_some() {
        return BTreeMap::new();
    }
    let mut nodes = topology.nodes();
    nodes.retain(|node| members.is_reachable(*node) && !topology.is_stale(*node));
    let known = nodes.into_iter().filter_map(|node| members.gossip().member(node));
    known.map(|member| (member.id, member.cores)).collect()
}
