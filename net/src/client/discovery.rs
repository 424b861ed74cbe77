//! Fetches the topology from known members, then from the seeds and up to 64 learned addresses.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use super::address::Address;
use super::builder::ClientBuilder;
use super::cluster::{Cluster, ClusterView};
use super::node::Node;
use super::topology::Topology;
use super::{ClientError, lock};

/// Time the known members have to respond before all addresses are tried.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// Most learned addresses; the oldest are dropped first.
const MAX_LEARNED_ADDRESSES: usize = 64;

/// Addresses of the cluster: the seeds given by the application, and those learned from topologies.
#[derive(Debug)]
pub(super) struct AddressBook {
    seeds: Vec<Address>,
    learned: Mutex<Vec<Address>>,
}

impl AddressBook {
    pub(super) fn new(seeds: Vec<Address>) -> Self {
        Self { seeds, learned: Mutex::default() }
    }

    /// Adds the addresses of all nodes. Skips malformed ones.
    pub(super) fn learn_addresses(&self, topology: &Topology) {
        let mut learned = lock(&self.learned);
        for node in &topology.nodes {
            let Ok(address) = Address::parse(&node.address) else { continue };
            if !self.seeds.contains(&address) && !learned.contains(&address) {
                learned.push(address);
            }
        }
        let excess = learned.len().saturating_sub(MAX_LEARNED_ADDRESSES);
        learned.drain(..excess);
    }

    fn list_addresses(&self) -> Vec<Address> {
        self.seeds.iter().cloned().chain(lock(&self.learned).iter().cloned()).collect()
    }
}

impl Cluster {
    /// Fetches and installs the topology. Queries the node `first` before others.
    pub(super) async fn fetch_topology(
        &self,
        first: Option<Arc<Node>>,
    ) -> Result<Arc<ClusterView>, ClientError> {
        let view = self.view();
        match timeout(MEMBERS_TIMEOUT, self.query_members(&view, first)).await {
            Ok(Some(view)) => Ok(view),
            _ => self.query_all_addresses(&view).await,
        }
    }

    /// Queries one member at a time and stops at the first that returns a topology.
    async fn query_members(
        &self,
        view: &ClusterView,
        first: Option<Arc<Node>>,
    ) -> Option<Arc<ClusterView>> {
        for node in view.rank_topology_sources(first) {
            // `None` means that the node has left the cluster and is standalone.
            if let Ok(Some(topology)) = node.fetch_topology(self.settings()).await {
                return self.install_topology(&view.contact, topology).ok();
            }
        }
        None
    }

    /// Queries all known addresses in parallel.
    async fn query_all_addresses(
        &self,
        view: &ClusterView,
    ) -> Result<Arc<ClusterView>, ClientError> {
        let mut queries = JoinSet::new();
        for address in self.addresses.list_addresses() {
            queries.spawn(query_address(self.settings().clone(), address));
        }
        let mut last_error = ClientError::ConnectionLost { possibly_applied: false };
        while let Some(response) = queries.join_next().await {
            match response {
                Ok(Ok((node, Some(topology)))) if view.has_common_node(&topology) => {
                    return self.install_topology(&node, topology);
                }
                // A node of another cluster may have taken over the address.
                Ok(Ok(_)) | Err(_) => {}
                Ok(Err(error)) => last_error = error,
            }
        }
        Err(last_error)
    }
}

async fn query_address(
    settings: ClientBuilder,
    address: Address,
) -> Result<(Arc<Node>, Option<Topology>), ClientError> {
    let (node, _) = Node::connect(&settings, address).await?;
    let topology = node.fetch_topology(&settings).await?;
    Ok((Arc::new(node), topology))
}
