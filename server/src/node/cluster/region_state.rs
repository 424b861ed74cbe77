//! The state of this region for relays and operators, and what its active relay has reported.

use std::collections::BTreeMap;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::peer::PeerMessage;
use coronet_ring::bytes::Reader;
use coronet_ring::region::RegionId;
use coronet_ring::region::message::{RegionState, RelayReport};
use coronet_ring::region::partners::MAX_PARTNERS;
use coronet_ring::{Cycle, NodeId, Topology};

use super::ClusterState;
use super::anti_entropy::is_comparable;
use super::members::Members;
use crate::node::{NodeEnv, ReplyAddress};

/// A standby takes over once the active relay has not reported for 5 s.
const RELAY_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct RelayStatus {
    last: RelayReport,
    received_at: Nanos,
}

impl RelayStatus {
    pub(super) fn record_report(&mut self, members: &Members, mut report: RelayReport, now: Nanos) {
        let known = self.build_report(now);
        if known.has_precedence_over(report.relay) {
            return;
        }
        // A new relay knows no lag until it has caught up.
        for (partner, lag) in known.lags {
            report.lags.entry(partner).or_insert(lag);
        }
        report.lags.retain(|partner, _| is_partner(members, *partner));
        self.last = report;
        self.received_at = now;
    }

    /// The lags continue to grow without a relay.
    pub(super) fn build_report(&self, now: Nanos) -> RelayReport {
        let age = now.since(self.received_at);
        let mut report = self.last.clone();
        report.lags.values_mut().for_each(|lag| *lag = lag.saturating_add(age));
        if age >= RELAY_TIMEOUT {
            report.relay = 0;
        }
        report
    }

    /// The lag behind each partner, by name.
    pub(super) fn list_lags(
        &self,
        members: &Members,
        now: Nanos,
    ) -> Vec<(String, Option<Duration>)> {
        let lags = self.build_report(now).lags;
        let partners = members.topology().into_iter().flat_map(|known| &known.regions().partners);
        partners.map(|(id, partner)| (partner.name.clone(), lags.get(id).copied())).collect()
    }
}

fn is_partner(members: &Members, region: RegionId) -> bool {
    members.topology().is_some_and(|known| known.regions().partners.contains_key(&region))
}

/// Records a report of the relay and passes it to all other nodes.
pub(super) fn spread_report<E: NodeEnv>(
    cluster: &mut ClusterState<E>,
    reply_to: ReplyAddress,
    encoded: &[u8],
) {
    let report = RelayReport::read(&mut Reader::new(encoded));
    let Some(report) = report.filter(|report| report.lags.len() <= MAX_PARTNERS) else {
        let text = "the report is malformed: use a relay of this release";
        return reply_to.send_error(&cluster.env, ErrorCode::InvalidArgument, text);
    };
    cluster.relay_status.record_report(&cluster.members, report.clone(), cluster.env.now());
    let message = PeerMessage::RelayReport(report);
    for node in cluster.members.gossip.other_nodes() {
        cluster.coordination.links_mut().send(node, &message);
    }
    reply_to.send_ok(&cluster.env, |_| {});
}

pub(super) fn send_state<E: NodeEnv>(
    cluster: &ClusterState<E>,
    reply_to: ReplyAddress,
    known_version: u64,
) {
    let members = &cluster.members;
    let Some(topology) = members.topology().filter(|_| !cluster.config.is_standalone()) else {
        let text = "only a cluster can be a region: set cluster.initial_nodes and start them all";
        return reply_to.send_error(&cluster.env, ErrorCode::InvalidArgument, text);
    };
    let cycles = &cluster.collection.cycles;
    let mut keyspaces = cluster.list_keyspace_replicas();
    keyspaces.retain(|known| members.gossip.keyspace(known.keyspace).is_none_or(is_comparable));
    let mut state = RegionState {
        topology: Vec::new(),
        cycle: cycles.cycle(),
        collectable_before: cycles
            .collectable_cycle()
            .map_or(Cycle(0), |newest| Cycle(newest.0 + 1)),
        repair_interval: cluster.config.repair_interval,
        nodes: list_usable_nodes(members, topology),
        keyspaces: keyspaces.into_iter().map(|known| (known.keyspace, known)).collect(),
        report: cluster.relay_status.build_report(cluster.env.now()),
    };
    if topology.version() != known_version {
        topology.encode(&mut state.topology);
    }
    reply_to.send_ok(&cluster.env, |body| state.write(body));
}

/// Empty on a node that serves no keys, so that the relay chooses another gateway.
fn list_usable_nodes(members: &Members, topology: &Topology) -> BTreeMap<NodeId, u16> {
    if members.find_exclusion().is_some() {
        return BTreeMap::new();
    }
    let mut nodes = topology.nodes();
    nodes.retain(|node| members.is_reachable(*node) && !topology.is_stale(*node));
    let known = nodes.into_iter().filter_map(|node| members.gossip.member(node));
    known.map(|member| (member.id, member.cores)).collect()
}
