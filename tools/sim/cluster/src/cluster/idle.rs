//! A cluster of whole nodes without clients, for measuring what they send and which nodes they use.

use std::rc::Rc;
use std::time::Duration;

use coronet_ring::CoreId;
use coronet_server::node::Cluster;

use super::Options;
use super::world::World;
use crate::{NodeTransport, SimNodeEnv};

/// Selects the default `cluster.repair_interval`.
const SEED: u64 = 1;
/// The gossip about the bootstrap ends within this time.
const SETTLE_TIME: Duration = Duration::from_secs(7);

pub struct IdleCluster {
    world: World,
}

impl IdleCluster {
    pub fn start(nodes: usize) -> Self {
        let options = Options::new(nodes, &[]);
        let mut world = World::new(SEED, &options);
        world.hosts.iter_mut().for_each(|host| host.set_replicas(3));
        world.bootstrap();
        world.run_for(SETTLE_TIME);
        IdleCluster { world }
    }

    /// Returns the bytes that a node has sent on its peer links per second, on average.
    pub fn run_for(&mut self, time: Duration) -> f64 {
        let before = self.world.peer_network.sent_bytes();
        self.world.run_for(time);
        let sent = self.world.peer_network.sent_bytes() - before;
        sent as f64 / self.world.hosts.len() as f64 / time.as_secs_f64()
    }

    /// Drops everything from and to a host, without closing its connections.
    pub fn isolate_host(&self, host: usize) {
        for other in 0..self.world.hosts.len() {
            self.world.peer_network.cut(host, other);
            self.world.peer_network.cut(other, host);
        }
    }

    /// Stalls a data core of a node whose control core continues to run, and returns its host.
    pub fn stall_data_core(&self, time: Duration) -> Option<usize> {
        let nodes = self.list_nodes();
        let host = nodes.iter().position(|node| !node.control_executors().contains(&CoreId(0)))?;
        nodes[host].stall_core(CoreId(0), time);
        Some(host)
    }

    /// The number of nodes that would send requests to a host, its own node included.
    pub fn count_nodes_using(&self, host: usize) -> usize {
        let Some(node) = self.world.hosts[host].node else { return 0 };
        self.list_clusters().filter(|cluster| cluster.is_reachable(node)).count()
    }

    /// The lowest value that a counter of STATS has on any node.
    pub fn find_min_counter(&self, name: &str) -> Option<u64> {
        let counters = self.list_clusters().flat_map(|cluster| cluster.counters());
        counters.filter(|(counter, _)| counter == name).map(|(_, value)| value).min()
    }

    fn list_nodes(&self) -> Vec<Rc<NodeTransport>> {
        self.world.directory.borrow().iter().flatten().cloned().collect()
    }

    fn list_clusters(&self) -> impl Iterator<Item = Cluster<SimNodeEnv>> {
        let cores = self.list_nodes().into_iter().flat_map(|node| node.node_cores());
        cores.filter_map(|core| Some(core.control()?.cluster().clone()))
    }
}
