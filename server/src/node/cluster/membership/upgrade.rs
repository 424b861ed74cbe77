//! Connects the [raise of the cluster version](coronet_ring::upgrade) to links, disk and operators.

use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_net::report::{NodeRelease, VersionStatus};
use coronet_peer::PeerMessage;
use coronet_ring::topology::{ClusterVersion, VersionRaise};
use coronet_ring::upgrade::{Announcement, Upgrade};
use coronet_ring::{NodeId, Topology};

use super::members::Members;
use crate::node::cluster::peers::PeerLinks;
use crate::node::keyspaces::SaveTracker;
use crate::node::{NodeEnv, ReplyAddress};

/// After 8 s the operator gets "in doubt".
const RAISE_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_WAITING_OPERATORS: usize = 16;

struct WaitingOperator {
    reply_to: ReplyAddress,
    version: ClusterVersion,
    deadline: Nanos,
}

pub struct UpgradeDriver {
    upgrade: Upgrade,
    /// What the other nodes were told last.
    announced: Announcement,
    /// A pledge, and the save of the view that makes it durable.
    saving: Option<(ClusterVersion, u64)>,
    operators: Vec<WaitingOperator>,
}

impl UpgradeDriver {
    pub(super) fn new(mut upgrade: Upgrade, topology: Option<&Topology>) -> Self {
        topology.into_iter().for_each(|topology| upgrade.follow_topology(topology));
        let announced = upgrade.own().clone();
        UpgradeDriver { upgrade, announced, saving: None, operators: Vec::new() }
    }

    /// The pledge with which the view is stored.
    pub fn pledge(&self) -> ClusterVersion {
        self.upgrade.target()
    }

    pub fn expects_first_raise(&self, topology: &Topology) -> bool {
        self.upgrade.expects_first_raise(topology)
    }

    pub(super) fn heard_version(&self) -> ClusterVersion {
        self.upgrade.heard_version()
    }

    pub(super) fn find_raise(&self, topology: &Topology) -> Option<VersionRaise> {
        self.upgrade.find_raise(topology)
    }

    pub(super) fn announce_to(&self, node: NodeId, links: &mut PeerLinks) {
        links.send(node, &PeerMessage::Announcement(self.announced.clone()));
    }

    /// The node may have restarted with another release. Also forgets nodes that are gone.
    pub fn on_dialed_by(&mut self, node: NodeId, links: &PeerLinks, members: &Members) {
        let is_known = |id| members.member(id).is_some() || links.inbound_version(id).is_some();
        self.upgrade.retain_nodes(|other| other != node && is_known(other));
    }

    pub fn on_announcement(&mut self, from: NodeId, announcement: Announcement) {
        self.upgrade.on_announcement(from, announcement);
    }

    pub(super) fn on_request(
        &mut self,
        env: &impl NodeEnv,
        members: &Members,
        reply_to: ReplyAddress,
        version: ClusterVersion,
    ) {
        let Some(topology) = members.topology() else {
            let text = "the cluster is not bootstrapped yet: `coronet status` says what to do";
            return reply_to.send_error(env, ErrorCode::NotEnoughReplicas, text);
        };
        if self.operators.len() >= MAX_WAITING_OPERATORS {
            let text = format!("{MAX_WAITING_OPERATORS} upgrades are already pending: retry later");
            return reply_to.send_error(env, ErrorCode::Busy, &text);
        }
        // A refusal says that nothing happens, so a raise that has begun gets none.
        if version > self.upgrade.target()
            && let Err((node, error)) =
                self.upgrade.begin_raise(version, topology, |node| members.is_reachable(node))
        {
            let name = members.member(node).map_or(node.to_string(), |m| m.client_address.clone());
            let current = topology.cluster_version();
            let text = format!("the cluster stays at version {current}: node {name} {error}");
            return reply_to.send_error(env, ErrorCode::NotEnoughReplicas, &text);
        }
        let deadline = env.now().after(RAISE_TIMEOUT);
        self.operators.push(WaitingOperator { reply_to, version, deadline });
    }

    pub(super) fn tick(
        &mut self,
        env: &impl NodeEnv,
        topology: &Topology,
        saves: &mut SaveTracker,
        links: &mut PeerLinks,
    ) {
        self.upgrade.follow_topology(topology);
        self.store_pledge(saves);
        let own = self.upgrade.own();
        if own.current != self.announced.current && !own.is_new {
            env.log(&format!("using cluster version {}", own.current));
        }
        if *own != self.announced {
            self.announced = own.clone();
            let nodes: Vec<_> = links.connected_nodes().collect();
            nodes.into_iter().for_each(|node| self.announce_to(node, links));
        }
        self.reply_to_operators(env);
    }

    fn store_pledge(&mut self, saves: &mut SaveTracker) {
        if let Some((pledge, _)) = self.saving.take_if(|(_, save)| *save <= saves.last_durable()) {
            self.upgrade.on_stored(pledge);
        }
        if self.saving.is_none() && self.pledge() > self.upgrade.own().pledged {
            self.saving = Some((self.pledge(), saves.request_save()));
        }
    }

    fn reply_to_operators(&mut self, env: &impl NodeEnv) {
        let current = self.announced.current;
        for operator in self.operators.extract_if(.., |operator| operator.version <= current) {
            operator.reply_to.send_ok(env, |_| {});
        }
        for operator in self.operators.extract_if(.., |operator| operator.deadline <= env.now()) {
            let text = "the raise has begun, and ends by itself once all nodes run a release that \
                        supports it; see `coronet status`";
            operator.reply_to.send_error(env, ErrorCode::InDoubt, text);
        }
    }

    pub fn counters(&self) -> [(&'static str, u64); 2] {
        let own = self.upgrade.own();
        [
            ("version", self.upgrade.version().0.into()),
            ("supported_version", own.release.supported.0.into()),
        ]
    }

    pub fn build_status(&self, members: &Members) -> VersionStatus {
        let describe = |node: NodeId| {
            let announced = self.upgrade.announcement(node)?;
            Some(NodeRelease {
                node: node.to_string(),
                release: announced.release.name.clone(),
                supported_version: announced.release.supported.0,
                pledged_version: announced.pledged.0,
            })
        };
        let nodes = members.iter().filter_map(|member| describe(member.id));
        VersionStatus::new(self.upgrade.version(), nodes.collect())
    }
}
