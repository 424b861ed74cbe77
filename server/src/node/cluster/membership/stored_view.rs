//! What this node has saved of its cluster: members, placement and keyspaces.

use std::io;
use std::path::Path;

use coronet_lsm::env::Env;
use coronet_probe::{Bug, seeded};
use coronet_ring::gossip::identity::UNKNOWN_ADDRESS;
use coronet_ring::gossip::runs::Runs;
use coronet_ring::gossip::snapshot::{self, Snapshot, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::key_hash;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::topology::log::LogError;
use thiserror::Error;

use super::identity::{Relocation, check_identity, find_relocation, is_whole_cluster};
use crate::node::cluster::config::{ClusterConfig, StoredCluster};
use crate::node::cluster::peers::StoredIdentity;
use crate::node::keyspaces::with_replicas;
use crate::node::state_file::{
    CLUSTER_VIEW, HORIZON, TOPOLOGY_LOG, decode_horizon, decode_log_owner, decode_stored_topology,
};

const ONLY_MEMBER: &str = "cluster.initial_nodes is not set; this node stays the only member of \
    its cluster, but no other can join it; restore the setting, or run `coronet cluster standalone`";
const ALL_MOVED: &str = "this node has a new address, and cluster.initial_nodes names no known \
    member; looking for the members only at those addresses; if some have not moved, add the \
    address of one; if this is a copy of a cluster, stop it and run `coronet cluster detach`";

/// Reads the cluster view and the topology log from the data directory.
///
/// # Errors
/// When a file cannot be read or is damaged: the node must not start as if there were none.
pub async fn read_stored_cluster<E: Env>(env: &E, dir: &Path) -> io::Result<StoredCluster> {
    let horizon = HORIZON.read(env, dir).await?.as_deref().map(decode_horizon).transpose();
    let horizon = horizon.map_err(|error| HORIZON.locate_error(dir, error))?;
    let view = CLUSTER_VIEW.read(env, dir).await?;
    // Gossip skips a topology that it cannot decode, and would then compute the first one again.
    if let Some(Ok(view)) = view.as_deref().map(snapshot::decode) {
        decode_stored_topology(&view).map_err(|error| CLUSTER_VIEW.locate_error(dir, error))?;
    }
    let topology_log = TOPOLOGY_LOG.read(env, dir).await?;
    if let Some(log) = &topology_log {
        decode_log_owner(log).map_err(|error| TOPOLOGY_LOG.locate_error(dir, error))?;
    }
    Ok(StoredCluster { horizon: horizon.unwrap_or_default(), view, topology_log })
}

/// Stores the view that a joining node has fetched from a member.
pub async fn store_cluster_view<E: Env>(env: &E, dir: &Path, view: &[u8]) -> io::Result<()> {
    CLUSTER_VIEW.write(env, dir, view).await
}

/// Why a node cannot take part in its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ClusterError {
    #[error(transparent)]
    View(#[from] SnapshotError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(
        "this node was standalone, and in this cluster it would not be a replica of some of its \
         keys and would delete them: start it as the only initial node and let the others join, or \
         give it an empty data directory"
    )]
    StrandedData,
}

#[derive(Debug, Default)]
pub struct StoredView {
    /// `None` on the first start.
    pub snapshot: Option<Vec<u8>>,
    /// Keyspaces from before a switch between standalone and cluster mode; the cluster may not know
    /// them.
    pub keyspaces: Vec<KeyspaceDefinition>,
    /// `None` on a node that accepts no peer links.
    pub identity: Option<StoredIdentity>,
}

impl StoredView {
    /// Corrects `config` where the data directory overrules the settings.
    ///
    /// # Errors
    /// When the view is damaged or contradicts the settings.
    pub fn new(config: &mut ClusterConfig, log: impl Fn(&str)) -> Result<Self, ClusterError> {
        check_identity(config).map_err(|_| SnapshotError::OtherCluster)?;
        let has_links = !config.is_standalone();
        let cluster_id = config.bootstrap.cluster_id;
        let mut identity = StoredIdentity { cluster_id, ..StoredIdentity::default() };
        let mut stored = config.stored.view.clone();
        let view =
            stored.as_deref().map(snapshot::decode).transpose().map_err(SnapshotError::from)?;
        if let Some(view) = view.as_ref().filter(|_| !seeded(Bug::ReplacementsNotCounted)) {
            identity.replacements = view.count_replacements(config.node_id());
        }
        let run = view.as_ref().map_or(0, |view| view.find_run(config.node_id()));
        config.me.version =
            config.me.version.with_replacements(identity.replacements).with_run(run);
        identity.runs = Runs::new(config.me.version);
        match view {
            // Release 4d45d51d left the log behind when it made a member standalone.
            Some(view) if view.cluster.is_standalone() => config.stored.topology_log = None,
            Some(view) if !has_links && is_whole_cluster(&view, config) => {
                log(ONLY_MEMBER);
                config.bootstrap.joined = Some(view.cluster);
                config.bootstrap.addresses.clear();
                UNKNOWN_ADDRESS.clone_into(&mut config.me.peer_address);
            }
            Some(mut view) if view.delta.topology.is_some() => {
                let relocation = find_relocation(&view, config);
                identity.has_moved = relocation != Relocation::None;
                let members = view.delta.members.iter();
                identity.addresses =
                    members.map(|it| key_hash(it.peer_address.as_bytes())).collect();
                identity.has_peers = !is_whole_cluster(&view, config);
                if relocation == Relocation::Cluster {
                    log(ALL_MOVED);
                    view.forget_addresses();
                    view.encode_pledged(ClusterVersion::FIRST, stored.insert(Vec::new()));
                }
            }
            _ => {}
        }
        let adopted = Self::adopt(stored, &mut config.bootstrap, config.replicas)?;
        if has_links && config.stored.view.is_some() && adopted.snapshot.is_none() {
            config.me.cleaned = 1;
        }
        Ok(StoredView { identity: has_links.then_some(identity), ..adopted })
    }

    /// A node that was standalone and is now in a cluster retains its keyspaces, but not its view of
    /// members and placement. `n`: replicas of a keyspace that was created on a standalone node.
    fn adopt(
        stored: Option<Vec<u8>>,
        bootstrap: &mut BootstrapConfig,
        n: u8,
    ) -> Result<Self, ClusterError> {
        let Some(bytes) = stored else { return Ok(Self::default()) };
        let Snapshot { cluster, delta, .. } =
            snapshot::decode(&bytes).map_err(SnapshotError::from)?;
        // Addresses identify a cluster only during its bootstrap, and may change afterwards.
        if cluster != bootstrap.fingerprint() && cluster.cluster_id == bootstrap.cluster_id {
            if delta.topology.is_none() {
                return Ok(StoredView { keyspaces: delta.keyspaces, ..Self::default() });
            }
            bootstrap.joined = Some(cluster);
        }
        if cluster == bootstrap.fingerprint() {
            return Ok(StoredView { snapshot: Some(bytes), ..Self::default() });
        }
        if !cluster.is_standalone() && !bootstrap.is_standalone() {
            return Err(SnapshotError::OtherCluster.into());
        }
        let was_standalone = cluster.is_standalone();
        let keyspaces = snapshot::decode_keyspaces(&bytes)
            .map_err(SnapshotError::from)?
            .into_iter()
            .map(|keyspace| {
                // A standalone node limits N to 1. The older version lets the cluster's own
                // definition win.
                let is_limited = was_standalone && keyspace.n == 1;
                let version = keyspace.version.saturating_sub(1);
                match is_limited {
                    true => with_replicas(KeyspaceDefinition { version, ..keyspace }, n),
                    false => keyspace,
                }
            });
        let keyspaces: Vec<_> = keyspaces.collect();
        let in_use = keyspaces.iter().filter(|keyspace| !keyspace.dropped);
        let fewest_replicas = in_use.map(|keyspace| keyspace.n).fold(n, u8::min);
        let serves_all =
            bootstrap.joined.is_none() && bootstrap.addresses.len() <= fewest_replicas.into();
        if !serves_all && !bootstrap.is_standalone() {
            return Err(ClusterError::StrandedData);
        }
        Ok(StoredView { keyspaces, ..Self::default() })
    }
}
