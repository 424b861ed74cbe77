//! Starts clusters of `coronetd` processes on loopback.
#![allow(dead_code)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use coronet_net::client::RequestOptions;
use coronet_net::client::blocking::Client;
use coronet_net::{Quorum, QuorumMode};
use coronet_ring::NodeId;
use tempfile::TempDir;

use super::proxies::Proxies;
use super::support::{Server, find_free_addresses};

/// Longest wait for a condition; 90 s allow for a host that runs other tests.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

type Settings = &'static [(&'static str, &'static str)];

pub struct Cluster {
    dir: TempDir,
    peer_addresses: Vec<String>,
    /// A restarted node listens on the same address.
    client_addresses: Vec<String>,
    replicas: u8,
    /// Further environment variables, for the nodes that start from now on.
    pub settings: Vec<(&'static str, &'static str)>,
    /// The address to join and the node id of each node whose disk was replaced.
    replaced: BTreeMap<usize, (String, String)>,
    /// Present if the network can be partitioned.
    pub proxies: Option<Proxies>,
    /// `None` for a node that is down.
    pub nodes: Vec<Option<Server>>,
}

impl Cluster {
    /// Starts `N` nodes and waits until all replicas are reachable.
    pub fn start<const N: usize>(replicas: u8) -> Cluster {
        Cluster::start_with::<N>(replicas, &[])
    }

    pub fn start_with<const N: usize>(replicas: u8, settings: Settings) -> Cluster {
        Cluster::launch_nodes(replicas, find_free_addresses::<N>().to_vec(), None, settings)
    }

    /// Like [`Cluster::start`], on a network that can be partitioned.
    pub fn start_partitionable<const N: usize>(replicas: u8) -> Cluster {
        let peers = find_free_addresses::<N>().to_vec();
        let proxies = Proxies::new(&peers);
        let cluster = Cluster::launch_nodes(replicas, peers, Some(proxies), &[]);
        if let Some(proxies) = &cluster.proxies {
            proxies.set_nodes((0..N).map(|index| cluster.node_id(index)));
        }
        cluster
    }

    fn launch_nodes(
        replicas: u8,
        peers: Vec<String>,
        proxies: Option<Proxies>,
        settings: Settings,
    ) -> Cluster {
        let dir = tempfile::tempdir().expect("temporary directory");
        let count = peers.len();
        let mut cluster = Cluster {
            dir,
            peer_addresses: peers,
            client_addresses: Vec::new(),
            replicas,
            settings: settings.to_vec(),
            replaced: BTreeMap::new(),
            proxies,
            nodes: Vec::new(),
        };
        for index in 0..count {
            // Choose the port just before use: outgoing peer connections take ports from the same
            // range.
            cluster.client_addresses.push(find_free_addresses::<1>().concat());
            let node = cluster.launch_node(index);
            cluster.nodes.push(Some(node));
        }
        cluster.wait_until_all_connected();
        cluster
    }

    fn launch_node(&self, index: usize) -> Server {
        let dialed = self.proxies.as_ref().map_or(&self.peer_addresses[..], Proxies::addresses);
        let nodes = dialed.join(",");
        let replicas = self.replicas.to_string();
        let rack = format!("rack-{index}");
        let mut settings = vec![
            // With memtables of 1 MiB, 2 MiB of test data create SSTables.
            ("CORONET_MEMORY_MEMTABLE", "1 MiB"),
            ("CORONET_LISTEN_PEERS", &self.peer_addresses[index]),
            ("CORONET_CLUSTER_ADVERTISE_ADDRESS", &dialed[index]),
            ("CORONET_CLUSTER_REPLICAS", &replicas),
            ("CORONET_CLUSTER_RACK", &rack),
        ];
        settings.extend(self.settings.iter().copied());
        match self.replaced.get(&index) {
            Some((contact, id)) => {
                settings.push(("CORONET_CLUSTER_JOIN", contact));
                settings.push(("CORONET_CLUSTER_REPLACE", id));
            }
            None => settings.push(("CORONET_CLUSTER_INITIAL_NODES", &nodes)),
        }
        Server::start_at(&self.client_addresses[index], &self.data_dir(index), &settings)
    }

    pub fn data_dir(&self, index: usize) -> std::path::PathBuf {
        Path::new(self.dir.path()).join(format!("node-{index}"))
    }

    pub fn read_log(&self, index: usize) -> String {
        self.nodes[index].as_ref().expect("the node runs").read_log()
    }

    /// Connects a client that sends all requests to one node.
    pub fn connect_client(&self, index: usize) -> Client {
        let node = self.nodes[index].as_ref().expect("the node runs");
        let pinned = coronet_net::client::Client::builder().pinned();
        Client::connect_with(pinned, node.addr.as_str()).expect("connect")
    }

    pub fn node_id(&self, index: usize) -> NodeId {
        self.connect_client(index).layout().node_id()
    }

    /// Client addresses of the running nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().flatten().map(|node| node.addr.clone()).collect()
    }

    /// Waits until a node can read from all running replicas, which requires peer links and a
    /// placement table.
    pub fn wait_until_connected(&self, index: usize) {
        let alive = self.nodes.iter().flatten().count() as u8;
        let client = self.connect_client(index);
        let all = with_strict_quorum().r(Quorum(alive.min(self.replicas)));
        wait_until("the nodes connect", || {
            // 64 keys cover many partitions; the replicas of one may not include all nodes.
            (0..64_u32).all(|n| client.get_with(&n.to_le_bytes(), &all).is_ok())
        });
    }

    pub fn wait_until_all_connected(&self) {
        (0..self.nodes.len()).for_each(|index| self.wait_until_connected(index));
    }

    pub fn read_counter(&self, index: usize, name: &str) -> u64 {
        self.connect_client(index).stats().unwrap().get(name).unwrap()
    }

    /// Ends the node with SIGKILL.
    pub fn kill_node(&mut self, index: usize) {
        self.nodes[index].take().expect("the node runs").kill9();
    }

    /// Sends SIGTERM; the node must exit with success.
    pub fn stop_node(&mut self, index: usize) {
        assert!(self.nodes[index].take().expect("the node runs").stop().success());
    }

    /// Kills a node, removes its data directory and lets it join again through the node `contact`.
    pub fn replace_node(&mut self, index: usize, contact: usize) {
        let client = self.connect_client(contact);
        let address = self.client_addresses[index].clone();
        let member = || {
            let nodes = client.topology().expect("a reply").expect("a cluster").nodes;
            nodes.into_iter().find(|node| node.address == address).expect("a member")
        };
        self.kill_node(index);
        std::fs::remove_dir_all(self.data_dir(index)).expect("remove the data directory");
        wait_until("the node counts as down", || !member().alive);
        self.replaced
            .insert(index, (self.client_addresses[contact].clone(), member().id.to_string()));
        self.restart_node(index);
    }

    pub fn restart_node(&mut self, index: usize) {
        self.nodes[index] = Some(self.launch_node(index));
    }

    pub fn restart_and_connect(&mut self, index: usize) {
        self.restart_node(index);
        self.wait_until_connected(index);
    }

    /// Kills all nodes before it starts any.
    pub fn crash_and_restart(&mut self) {
        (0..self.nodes.len()).for_each(|index| self.kill_node(index));
        (0..self.nodes.len()).for_each(|index| self.restart_node(index));
    }
}

/// Options with a strict quorum: fallback replicas do not count.
pub fn with_strict_quorum() -> RequestOptions {
    RequestOptions::new().quorum_mode(QuorumMode::Strict)
}

/// Waits for all replicas, even if one is suspected for a while on a busy host.
pub fn with_all_replicas() -> RequestOptions {
    let options = with_strict_quorum().r(Quorum::ALL).w(Quorum::ALL);
    options.timeout(WAIT_TIMEOUT).max_retries(1000)
}

/// Polls `done`; fails after [`WAIT_TIMEOUT`].
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let started = Instant::now();
    while !done() {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out after {WAIT_TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
