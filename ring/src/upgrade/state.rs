//! One node's part in a raise of the cluster version.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};
use thiserror::Error;

use super::announcement::{Announcement, Release};
use crate::ids::NodeId;
use crate::topology::{ClusterVersion, Topology, VersionRaise};

/// Why a node keeps a raise from beginning. The text follows the node's name.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum RaiseError {
    #[error("is unreachable: start it, or remove it with `coronet cluster commit --remove`")]
    Unreachable,
    #[error(
        "runs release {}, which supports cluster version {} at most: upgrade it",
        .0.name, .0.supported
    )]
    Unsupported(Release),
}

#[derive(Debug, Clone)]
pub struct Upgrade {
    me: NodeId,
    own: Announcement,
    target: ClusterVersion,
    heard: ClusterVersion,
    /// The last announcement of each other node.
    others: BTreeMap<NodeId, Announcement>,
}

impl Upgrade {
    /// `stored`: the pledge of the node's stored view, if it has one.
    pub fn new(me: NodeId, release: Release, stored: Option<ClusterVersion>) -> Upgrade {
        let pledged = stored.unwrap_or(ClusterVersion::FIRST);
        let current = ClusterVersion::FIRST;
        let target = pledged.max(release.oldest);
        let own = Announcement { release, pledged, current, is_new: stored.is_none() };
        Upgrade { me, own, target, heard: current, others: BTreeMap::new() }
    }

    pub fn own(&self) -> &Announcement {
        &self.own
    }

    /// The version whose formats and messages the node uses.
    pub fn version(&self) -> ClusterVersion {
        self.own.current.max(self.own.release.oldest)
    }

    /// The pledge with which the node stores its view.
    pub fn target(&self) -> ClusterVersion {
        self.target
    }

    /// The highest version of the cluster that another node has announced.
    pub fn heard_version(&self) -> ClusterVersion {
        self.heard
    }

    pub fn announcement(&self, node: NodeId) -> Option<&Announcement> {
        if node == self.me { Some(&self.own) } else { self.others.get(&node) }
    }

    pub fn on_announcement(&mut self, from: NodeId, announcement: Announcement) {
        self.raise_target(announcement.pledged);
        self.heard = self.heard.max(announcement.current);
        self.others.insert(from, announcement);
    }

    /// Forgets the announcements of the nodes that are not kept.
    pub fn retain_nodes(&mut self, is_kept: impl Fn(NodeId) -> bool) {
        self.others.retain(|node, _| is_kept(*node));
    }

    /// A view with this pledge is durable.
    pub fn on_stored(&mut self, pledged: ClusterVersion) {
        self.own.pledged = self.own.pledged.max(pledged);
    }

    /// Call this regularly.
    pub fn follow_topology(&mut self, topology: &Topology) {
        self.own.current = topology.cluster_version();
        self.raise_target(self.own.current);
        if self.own.is_new && self.target < self.own.release.supported {
            let supported = |node: &Announcement| node.is_new.then_some(node.release.supported);
            if let Some(version) = self.find_lowest(topology, supported) {
                self.raise_target(version);
            }
        }
    }

    /// Whether the cluster may be a new one that has yet to raise its version by itself.
    pub fn expects_first_raise(&self, topology: &Topology) -> bool {
        let can_rise = |node: &Announcement| node.is_new && node.release.supported > self.version();
        can_rise(&self.own)
            && topology.nodes().into_iter().all(|node| self.announcement(node).is_none_or(can_rise))
    }

    /// Begins a raise for an operator. Nodes that only wait for data count while they are reachable.
    ///
    /// # Errors
    /// Names a node that stands in the way; nothing has changed then.
    pub fn begin_raise(
        &mut self,
        to: ClusterVersion,
        topology: &Topology,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> Result<(), (NodeId, RaiseError)> {
        let mut nodes = topology.nodes();
        nodes.extend(self.others.keys().filter(|node| is_reachable(**node)));
        nodes.insert(self.me);
        for node in nodes {
            let known = self.announcement(node).filter(|_| is_reachable(node));
            let release = &known.ok_or((node, RaiseError::Unreachable))?.release;
            if release.supported < to && !seeded(Bug::PledgesNotAwaited) {
                return Err((node, RaiseError::Unsupported(release.clone())));
            }
        }
        self.raise_target(to);
        Ok(())
    }

    /// The raise that all nodes with data have pledged, if one is due.
    pub fn find_raise(&self, topology: &Topology) -> Option<VersionRaise> {
        let current = topology.cluster_version();
        let placed_since = topology.placed_since();
        // No node that supports less has a link, so no pledge is awaited.
        if current < self.own.release.oldest {
            return Some(VersionRaise { to: self.own.release.oldest, placed_since });
        }
        if self.own.pledged <= current {
            return None;
        }
        let to = match seeded(Bug::PledgesNotAwaited) {
            true => self.own.pledged,
            false => self.find_lowest(topology, |node| Some(node.pledged))?,
        };
        (to > current).then_some(VersionRaise { to, placed_since })
    }

    /// `None` unless each node with data has such a version.
    fn find_lowest(
        &self,
        topology: &Topology,
        select: impl Fn(&Announcement) -> Option<ClusterVersion>,
    ) -> Option<ClusterVersion> {
        topology.nodes().into_iter().map(|node| select(self.announcement(node)?)).min()?
    }

    fn raise_target(&mut self, version: ClusterVersion) {
        self.target = self.target.max(version.min(self.own.release.supported));
    }
}
