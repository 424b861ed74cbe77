//! A new node starts from the cluster view of a running node: the one in `cluster.join`, or else any
//! in `cluster.initial_nodes`. A listed node that finds none waits for the founding of a cluster.

use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use coronet_net::client::{Client, ClientError, blocking};
use coronet_ring::gossip::member::Member;
use coronet_ring::gossip::snapshot::{self, Snapshot, SnapshotError};
use coronet_ring::gossip::state::BootstrapConfig;
use coronet_ring::topology::ClusterVersion;
use coronet_ring::{NodeId, Topology};

use rustls::ClientConfig;

use super::requirements::read_stored_identity;
use super::search::SearchError;
use super::{DaemonError, contact};
use crate::config::{Config, PeerAddress};
use crate::data_dir::Identity;
use crate::inspect::FileKind;
use crate::node::state_file::CLUSTER_VIEW;
use crate::node::{ClusterError, StoredCluster};
use crate::rt::log_line;

/// A node under full load may respond late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster view fetched from a member.
#[derive(Clone)]
pub(super) struct JoinedView {
    pub contact: String,
    pub encoded: Vec<u8>,
    /// Fixed for the whole cluster.
    pub partitions: u32,
    members: Vec<Member>,
}

/// How a node enters its cluster.
pub(super) enum Entry {
    /// It goes on with its data directory, or is standalone.
    Resuming,
    /// It is listed and empty, and has found no cluster that was founded without it.
    Founding,
    Joining(JoinedView),
}

pub(super) fn find_entry(config: &Config, dir: &Path) -> Result<Entry, SearchError> {
    let is_founder = config.cluster.is_founder(config);
    let has_view = dir.join(FileKind::ClusterView.name()).exists();
    let is_new = !has_view && (!is_founder || !has_history(dir));
    if !is_new || !config.cluster.is_clustered() {
        return Ok(Entry::Resuming);
    }
    let tls = super::security::load_client_tls(config)?;
    let contact =
        config.cluster.join.clone().or_else(|| contact::find_member(config, tls.as_ref()));
    let contact = match contact {
        Some(contact) => contact,
        None if is_founder => return Ok(Entry::Founding),
        None => return Err(SearchError::Waiting(describe_search(config))),
    };
    let view = download_view(config, &connect(config, &contact, tls)?, &contact)?;
    let own_id = read_stored_identity(config).map(|identity| identity.node_id);
    // The others have completed the bootstrap in which this node took part.
    if is_founder && view.members.iter().any(|member| Some(member.id) == own_id) {
        return Ok(Entry::Founding);
    }
    Ok(Entry::Joining(view))
}

fn describe_search(config: &Config) -> String {
    let me = config.cluster.advertised_address(config);
    let nodes = Vec::from_iter(config.cluster.initial_nodes.iter().map(PeerAddress::to_string));
    format!(
        "waiting until one of {} is a running member; start them, or name any member with --join; \
         if this node should found the cluster, list its address {me} in cluster.initial_nodes",
        nodes.join(", ")
    )
}

/// Logs it if a member has had the address of this node.
pub(super) fn report_former_self(config: &Config, view: &JoinedView) {
    let own_id = read_stored_identity(config).map(|identity| identity.node_id);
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
}

/// `None` also for a damaged file, which the start reports later.
pub(super) fn read_encoded_view(dir: &Path) -> Option<Vec<u8>> {
    let file = std::fs::read(dir.join(FileKind::ClusterView.name())).ok()?;
    Some(CLUSTER_VIEW.decode_content(&file).ok()?.to_vec())
}

fn read_view(dir: &Path) -> Option<Snapshot> {
    snapshot::decode(&read_encoded_view(dir)?).ok()
}

/// The peer address that the node had in its last run as a member.
pub(super) fn read_stored_address(config: &Config, dir: &Path) -> Option<PeerAddress> {
    let me = read_stored_identity(config)?.node_id;
    let members = read_view(dir)?.delta.members;
    members.iter().find(|member| member.id == me)?.peer_address.parse().ok()
}

/// Whether the last run was that of a standalone node.
pub(super) fn is_standalone(dir: &Path) -> bool {
    read_view(dir).is_some_and(|view| view.cluster.is_standalone())
}

/// Whether a directory without a view is that of a member, or of a release that stored none.
fn has_history(dir: &Path) -> bool {
    let identity = std::fs::read(dir.join(FileKind::Identity.name()));
    identity.is_ok_and(|page| Identity::parse_current(&page).is_err())
        || dir.join(FileKind::TopologyLog.name()).exists()
}

/// A node waits for a name, and for a member that has just answered at its peer port. Any other
/// failure at the address in `cluster.join` ends the start, with a code that systemd retries.
fn connect(
    config: &Config,
    address: &str,
    tls: Option<Arc<ClientConfig>>,
) -> Result<blocking::Client, SearchError> {
    let mut settings =
        Client::builder().pinned().connect_timeout(CONNECT_TIMEOUT).name("coronetd --join");
    if let Some(tls) = tls {
        settings = settings.tls(tls);
    }
    blocking::Client::connect_with(settings, address).map_err(|error| {
        let is_unresolved =
            address.parse::<PeerAddress>().is_ok() && address.to_socket_addrs().is_err();
        let is_refused = matches!(error, ClientError::Server { .. });
        match is_unresolved || (config.cluster.join.is_none() && !is_refused) {
            true => SearchError::Waiting(format!("waiting for the member at {address}: {error}")),
            false => {
                DaemonError::Join { address: address.to_owned(), cause: error.to_string() }.into()
            }
        }
    })
}

fn download_view(
    config: &Config,
    client: &blocking::Client,
    address: &str,
) -> Result<JoinedView, DaemonError> {
    let failed = |cause: String| DaemonError::Join { address: address.to_owned(), cause };
    if let Some(node) = config.cluster.replace {
        check_replaceable(client, node).map_err(failed)?;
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
            Err(failed("it is not founded yet; `coronet status` there says what to do".to_owned()))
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
