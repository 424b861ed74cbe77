//! Fetches the topology from known members, then from the seeds and up to 64 learned addresses.
//! Also asks the members that are reported as down.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc;

use super::address::Address;
use super::builder::ClientBuilder;
use super::cluster::{Cluster, ClusterView};
use super::host::{Instant, OwnedTask, sleep, spawn, timeout_at};
use super::node::Node;
use super::topology::Topology;
use super::{ClientError, lock};

/// Time the known members have to respond before all addresses are tried.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(2);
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
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        let queried = timeout_at(deadline, pin!(self.query_members(&view, first))).await;
        match queried {
            Ok(Some(view)) => Ok(view),
            _ => self.query_all_addresses(&view).await,
        }
    }

    /// Asks the suspects for their topology. Returns `true` once the view `is_enough`; `false` once
    /// each probe has ended or run for `max_wait`, or after half of the time until `deadline`.
    pub(super) async fn probe_suspects(
        self: &Arc<Self>,
        max_wait: Duration,
        deadline: Instant,
        is_enough: impl Fn(&ClusterView) -> bool,
    ) -> bool {
        let now = Instant::now();
        let until = now + deadline.saturating_duration_since(now) / 2;
        for node in self.view().suspects().filter(|node| lock(&node.probe).start_if_due()) {
            spawn(Arc::clone(self).run_probe(Arc::clone(node)));
        }
        loop {
            let is_awaited =
                self.view().suspects().any(|node| lock(&node.probe).is_awaited(max_wait));
            let is_done = is_enough(&self.view());
            if is_done || !is_awaited || Instant::now() >= until {
                return is_done;
            }
            sleep(PROBE_POLL_INTERVAL).await;
        }
    }

    async fn run_probe(self: Arc<Self>, node: Arc<Node>) {
        let reply = node.fetch_topology(self.settings()).await;
        let view = self.view();
        let has_responded = match reply {
            Ok(Some(topology)) if view.is_worse_than(&topology) => {
                self.install_topology(&view.contact, topology).is_ok()
            }
            Ok(Some(_)) => true,
            Ok(None) | Err(_) => false,
        };
        lock(&node.probe).finish(has_responded);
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
        let (sender, mut responses) = mpsc::unbounded_channel();
        let mut queries = Vec::new();
        for address in self.addresses.list_addresses() {
            let query = query_address(self.settings().clone(), address);
            let sender = sender.clone();
            queries.push(OwnedTask::spawn(async move { drop(sender.send(query.await)) }));
        }
        drop(sender);
        let mut last_error = ClientError::ConnectionLost { possibly_applied: false };
        while let Some(response) = responses.recv().await {
            match response {
                Ok((node, Some(topology))) if view.has_common_node(&topology) => {
                    return self.install_topology(&node, topology);
                }
                // A node of another cluster may have taken over the address.
                Ok(_) => {}
                Err(error) => last_error = error,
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
