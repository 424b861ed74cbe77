//! Compares the settings of a start with what the data directory says that it is.

use coronet_probe::{Bug, seeded};
use coronet_ring::gossip::identity::UNKNOWN_ADDRESS;
use coronet_ring::gossip::snapshot::{self, Snapshot};
use coronet_ring::gossip::state::BootstrapConfig;
use thiserror::Error;

use crate::node::cluster::config::ClusterConfig;

/// The settings of a start contradict the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum IdentityError {
    #[error(
        "the data directory belongs to a member of a cluster, but neither --join nor \
         cluster.initial_nodes is set; restore the setting, or leave the cluster for good with \
         `coronet cluster standalone DIR`"
    )]
    MemberWithoutSettings,
    #[error(
        "the data directory is a checkpoint of a member with another address, and would change the \
         keys of that member's cluster; make it a cluster of its own with `coronet cluster detach \
         DIR --name NAME`, or replace the member with --replace and an empty directory"
    )]
    CheckpointElsewhere,
    #[error(
        "the data directory was made standalone and cannot return to its cluster; remove \
         cluster.initial_nodes, or begin a new cluster with another cluster.name"
    )]
    FormerMember,
}

/// The peer address of a member, compared with the stored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Relocation {
    #[default]
    None,
    /// The other members are expected at their stored addresses.
    Node,
    /// The initial nodes are all elsewhere. The stored addresses may be those of the original of
    /// which this cluster is a copy.
    Cluster,
}

/// [`Cluster::new`](crate::node::Cluster::new) refuses the same starts, with a less precise error,
/// and also reports a damaged view.
pub fn check_identity(config: &ClusterConfig) -> Result<(), IdentityError> {
    let has_log = config.stored.topology_log.is_some();
    let view = match config.stored.view.as_deref().map(snapshot::decode) {
        Some(Ok(view)) if !view.cluster.is_standalone() => view,
        None if has_log && config.is_standalone() => {
            return Err(IdentityError::MemberWithoutSettings);
        }
        _ => return Ok(()),
    };
    if is_whole_cluster(&view, config) || seeded(Bug::MembershipFollowsSettings) {
        Ok(())
    } else if config.is_standalone() {
        Err(IdentityError::MemberWithoutSettings)
    } else if !has_log
        && find_relocation(&view, config) == Relocation::Node
        && config.bootstrap.addresses.len() < 2
    {
        Err(IdentityError::CheckpointElsewhere)
    } else {
        Ok(())
    }
}

/// Whether this node is the only member, which needs no peer links to serve.
pub(super) fn is_whole_cluster(view: &Snapshot, config: &ClusterConfig) -> bool {
    let me = config.node_id();
    view.delta.members.iter().all(|member| member.id == me)
        && view.decode_topology().is_some_and(|topology| topology.nodes() == [me].into())
}

pub(super) fn find_relocation(view: &Snapshot, config: &ClusterConfig) -> Relocation {
    let members = &view.delta.members;
    // A replacement starts with the view of another node.
    let is_own_view = view.from == config.node_id() && view.delta.topology.is_some();
    let stored_me = members.iter().find(|member| is_own_view && member.id == view.from);
    let previous = stored_me.map_or(UNKNOWN_ADDRESS, |member| &member.peer_address);
    if previous == UNKNOWN_ADDRESS || previous == config.peer_address() {
        return Relocation::None;
    }
    let mut others = config.bootstrap.addresses.clone();
    others.remove(config.peer_address());
    if others.is_empty() || members.iter().any(|member| others.contains(&member.peer_address)) {
        return Relocation::Node;
    }
    // The other initial nodes may have moved or left since the bootstrap.
    others.insert(previous.to_owned());
    let before = BootstrapConfig { addresses: others, ..config.bootstrap.clone() };
    if before.fingerprint() == view.cluster { Relocation::Node } else { Relocation::Cluster }
}
