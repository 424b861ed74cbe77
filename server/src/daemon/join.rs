//! A new node starts from the cluster view of a running node: the one in `cluster.join`, or else any
//! in `cluster.initial_nodes`. A listed node that finds none founds the cluster with the others.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coronet_net::client::{Client, blocking, tls};
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot::{self, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::{NodeId, Topology};

use rustls::ClientConfig;

use super::requirements::read_stored_identity;
use super::{DaemonError, contact};
use crate::config::Config;
use crate::data_dir::Identity;
use crate::inspect::FileKind;
use crate::node::{ClusterError, StoredCluster};
use crate::rt::log_line;

/// A node under full load may respond late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A node that is not listed waits so long for the listed ones. systemd allows a start 90 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);

/// The cluster view fetched from a member.
#[derive(Clone)]
pub(super) struct JoinedView {
    pub contact: String,
    pub encoded: Vec<u8>,
    /// Fixed for the whole cluster.
    pub partitions: u32,
    members: Vec<Member>,
}

/// Fetches the cluster view for the first start; `None` if the node goes on with what it has.
///
/// Call it before the ports are bound: listed nodes that start together would wait for each other.
pub(super) fn fetch_view(config: &Config, dir: &Path) -> Result<Option<JoinedView>, DaemonError> {
    let is_founder = config.cluster.is_founder(config);
    let is_new = match dir.join(FileKind::ClusterView.name()) {
        path if path.exists() => is_unplaced(&path),
        _ => !is_founder || !has_history(dir),
    };
    if !is_new || !config.cluster.is_clustered() {
        return Ok(None);
    }
    super::security::check_files(config)?;
    let files = config.security.tls_files();
    let tls = files.map(|it| tls::load_mutual_config(&it.ca, &it.cert, &it.key)).transpose()?;
    let contact = match &config.cluster.join {
        Some(address) => Some(address.clone()),
        None if is_founder => contact::find_member(config, tls.as_ref()),
        None => Some(wait_for_member(config, tls.as_ref())?),
    };
    let Some(contact) = contact else { return Ok(None) };
    let view = download_view(config, &contact, tls)?;
    let own_id = read_stored_identity(config).map(|identity| identity.node_id);
    // The others have completed the bootstrap in which this node took part.
    if is_founder && view.members.iter().any(|member| Some(member.id) == own_id) {
        return Ok(None);
    }
    let own_address = config.cluster.peer_address(config);
    let mut others =
        view.members.iter().filter(|it| Some(it.id) != own_id.or(config.cluster.replace));
    if let Some(former) = others.find(|member| member.peer_address == own_address) {
        log_line(format!(
            "coronetd: node {} has had this address, but the data directory is empty; joining as a new \
             node; if its volume is not mounted, mount it and restart; otherwise `coronet cluster \
             commit` lets this node replace that one",
            former.id
        ));
    }
    Ok(Some(view))
}

/// Whether a directory without a view is that of a member, or of a release that stored none.
fn has_history(dir: &Path) -> bool {
    let identity = std::fs::read(dir.join(FileKind::Identity.name()));
    identity.is_ok_and(|page| Identity::parse_current(&page).is_err())
        || dir.join(FileKind::TopologyLog.name()).exists()
}

/// Whether the stored view is that of a node without data, which has waited in vain for a bootstrap.
fn is_unplaced(path: &Path) -> bool {
    let view = std::fs::read(path).ok().and_then(|bytes| snapshot::decode(&bytes).ok());
    view.is_some_and(|view| {
        let has_served = |member: &Member| member.id == view.from && member.cleaned > 0;
        !view.cluster.is_standalone()
            && view.delta.topology.is_none()
            && !view.delta.members.iter().any(has_served)
    })
}

fn wait_for_member(
    config: &Config,
    tls: Option<&Arc<ClientConfig>>,
) -> Result<String, DaemonError> {
    let (start, me) = (Instant::now(), config.cluster.advertised_address(config));
    log_line(format!(
        "coronetd: {me} joins the cluster once a node in cluster.initial_nodes is a running member"
    ));
    while start.elapsed() < SEARCH_TIMEOUT {
        if let Some(address) = contact::find_member(config, tls) {
            return Ok(address);
        }
        std::thread::sleep(SEARCH_INTERVAL);
    }
    let cause = format!(
        "none of them is a running member; start them, or name any member with --join; if this node \
         should found the cluster, list its address {me}"
    );
    Err(DaemonError::Join { address: "cluster.initial_nodes".to_owned(), cause })
}

fn download_view(
    config: &Config,
    address: &str,
    tls: Option<Arc<ClientConfig>>,
) -> Result<JoinedView, DaemonError> {
    let failed = |cause: String| DaemonError::Join { address: address.to_owned(), cause };
    let mut settings =
        Client::builder().pinned().connect_timeout(CONNECT_TIMEOUT).name("coronetd --join");
    if let Some(tls) = tls {
        settings = settings.tls(tls);
    }
    let client = blocking::Client::connect_with(settings, address);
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
            Ok(JoinedView {
                contact: address.to_owned(),
                encoded,
                partitions,
                members: decoded.delta.members,
            })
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
