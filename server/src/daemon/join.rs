//! `coronetd --join HOST:PORT`: a new node starts from the cluster view of a running node.

use std::path::Path;
use std::time::Duration;

use coronet_net::client::{Client, blocking, tls};
use coronet_ring::gossip::snapshot::{self, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::{NodeId, Topology};

use super::DaemonError;
use crate::config::Config;
use crate::inspect::FileKind;
use crate::node::{ClusterError, StoredCluster};

/// A node under full load may respond late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster view fetched from the node at `cluster.join`.
#[derive(Clone)]
pub(super) struct JoinedView {
    pub contact: String,
    pub encoded: Vec<u8>,
    /// Fixed for the whole cluster.
    pub partitions: u32,
}

/// Fetches the cluster view for the first start. Returns `None` if the data directory has a view,
/// or if `cluster.join` is not set.
pub(super) fn fetch_view(config: &Config, dir: &Path) -> Result<Option<JoinedView>, DaemonError> {
    let Some(address) = &config.cluster.join else { return Ok(None) };
    if dir.join(FileKind::ClusterView.name()).exists() {
        return Ok(None);
    }
    let failed = |cause: String| DaemonError::Join { address: address.clone(), cause };
    let mut settings =
        Client::builder().pinned().connect_timeout(CONNECT_TIMEOUT).name("coronetd --join");
    if let Some(files) = config.security.tls_files() {
        settings = settings.tls(tls::load_mutual_config(&files.ca, &files.cert, &files.key)?);
    }
    let client = blocking::Client::connect_with(settings, address.as_str());
    let client = client.map_err(|error| failed(error.to_string()))?;
    if let Some(node) = config.cluster.replace {
        check_replaceable(&client, node).map_err(failed)?;
    }
    let encoded = client.cluster_view().map_err(|error| failed(error.to_string()))?;
    let decoded = snapshot::decode(&encoded);
    let decoded =
        decoded.map_err(|error| failed(format!("its cluster view {error}; try another node")))?;
    if decoded.cluster.is_standalone() {
        return Err(failed(
            "it is standalone; to bootstrap a cluster, start it with cluster.initial_nodes set to \
             its own peer address (listen.peers)"
                .to_owned(),
        ));
    }
    if decoded.cluster.cluster_id != config.cluster.derive_cluster_id() {
        return Err(failed(format!(
            "its cluster is not called {:?}; set cluster.name to the name of that cluster",
            config.cluster.name
        )));
    }
    let topology = decoded.delta.topology.and_then(|bytes| Topology::decode(&bytes).ok());
    match topology {
        Some(topology) if topology.cluster_version() > ClusterVersion::NEWEST => {
            Err(failed(format!(
                "its cluster has version {}, this release supports {} at most; upgrade coronetd",
                topology.cluster_version(),
                ClusterVersion::NEWEST
            )))
        }
        Some(topology) => {
            let partitions = topology.table().partitions();
            Ok(Some(JoinedView { contact: address.clone(), encoded, partitions }))
        }
        None => {
            Err(failed("it is still bootstrapping; start all initial nodes and retry".to_owned()))
        }
    }
}

/// Two running nodes must never share an id.
fn check_replaceable(client: &blocking::Client, node: NodeId) -> Result<(), String> {
    let topology = client.topology().map_err(|error| error.to_string())?;
    match topology.as_ref().and_then(|topology| topology.node(node)) {
        Some(found) if found.alive => {
            Err(format!("node {node} is alive at {}; stop it before you replace it", found.address))
        }
        Some(_) => Ok(()),
        None => Err(format!("its cluster has no node {node}; coronet status lists the ids")),
    }
}

/// Derives the configuration of the joined cluster from the stored view.
pub(super) fn derive_bootstrap_config(
    stored: &StoredCluster,
) -> Result<BootstrapConfig, DaemonError> {
    let view = stored.view.as_deref().unwrap_or_default();
    let view = snapshot::decode(view)
        .map_err(|error| DaemonError::Cluster(ClusterError::View(error.into())))?;
    if view.cluster.is_standalone() {
        return Err(DaemonError::JoinWithData);
    }
    let topology = view.delta.topology.and_then(|bytes| Topology::decode(&bytes).ok());
    let topology = topology.ok_or(ClusterError::View(SnapshotError::OtherCluster));
    let topology = topology.map_err(DaemonError::Cluster)?;
    Ok(BootstrapConfig::joined(view.cluster, topology.table()))
}

/// Whether the stored view shows that the node has left its cluster.
pub(super) fn is_removed(stored: &StoredCluster, node: NodeId) -> bool {
    let view = stored.view.as_deref().and_then(|view| snapshot::decode(view).ok());
    let topology = view.and_then(|view| Topology::decode(&view.delta.topology?).ok());
    topology.is_some_and(|topology| topology.is_removed(node))
}
