//! What this node has saved of its cluster: members, placement and keyspaces.

use std::io;
use std::path::Path;

use coronet_lsm::env::Env;
use coronet_ring::gossip::keyspace::KeyspaceDefinition;
use coronet_ring::gossip::snapshot::{self, Snapshot, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::topology::log::LogError;
use thiserror::Error;

use crate::node::cluster::config::StoredCluster;
use crate::node::keyspaces::with_replicas;
use crate::node::state_file::{
    CLUSTER_VIEW, HORIZON, TOPOLOGY_LOG, decode_horizon, decode_log_owner, decode_stored_topology,
};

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
}

impl StoredView {
    /// A node that was standalone and is now in a cluster, or the other way around, retains its
    /// keyspaces, but not its view of members and placement. `n`: replicas of a keyspace that was
    /// created on a standalone node.
    ///
    /// # Errors
    /// When the view is damaged or belongs to another cluster.
    pub fn new(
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
                return Ok(StoredView { snapshot: None, keyspaces: delta.keyspaces });
            }
            bootstrap.joined = Some(cluster);
        }
        if cluster == bootstrap.fingerprint() {
            return Ok(StoredView { snapshot: Some(bytes), keyspaces: Vec::new() });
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
        Ok(StoredView { snapshot: None, keyspaces })
    }
}
