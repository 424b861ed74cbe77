//! The hosts of a simulation of load, and what it assumes about their disks and their network.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::{Env, TaskClass};
use coronet_net::codec::{KeyspaceAction, KeyspaceRequest, Request, Settings};
use coronet_net::{RequestHeader, Status};
use coronet_ring::PlacementTable;
use coronet_server::config::ClusterSettings;
use coronet_server::data_dir::DataDirOptions;
use coronet_server::node::{BlindWrites, Limits};
use coronet_sim::{DiskStats, Sim, SimEnv};
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{Options, Storage};
use coronet_sim_cluster::cluster::membership::View;
use coronet_sim_cluster::cluster::requests::{connect, fetch_topology};
use coronet_sim_cluster::node_transport::{CpuModel, Usage};
use coronet_sim_cluster::peer_network::{NetworkConditions, PeerNetwork};
use coronet_sim_cluster::record::Recorder;
use coronet_sim_cluster::{Membership, NodeTransport, SimNode};

/// The default of the setting `partitions`.
const DEFAULT_PARTITIONS: u32 = 1024;
/// Time for the nodes to find each other, and for the gossip about that to end.
const BOOTSTRAP_TIME: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Host {
    env: SimEnv,
    membership: Membership,
    /// `None` while the host has no power.
    node: Option<SimNode>,
}

pub(super) struct Cluster {
    pub sim: Sim,
    hosts: Vec<Host>,
    peer_network: Rc<PeerNetwork>,
    data_dir_options: DataDirOptions,
    storage: Storage,
}

impl Cluster {
    pub fn start(options: &Options) -> Result<Cluster, String> {
        let sim = Sim::new(options.seed);
        sim.make_polls_instant();
        let addresses: Vec<SocketAddr> = (1..=u8::MAX)
            .take(options.nodes + options.joining)
            .map(|n| ([10, 0, 0, n], 4721).into())
            .collect();
        let recorder = Recorder::new(sim.node_env("recorder"), false);
        let (wires, conditions) = (sim.node_env("wires"), NetworkConditions::DATA_CENTER);
        let peer_network = PeerNetwork::new(wires, sim.rng(), &addresses, conditions, &recorder);
        let hosts = (0..addresses.len()).map(|host| Host {
            env: sim.node_env(&format!("node-{}", host + 1)),
            membership: build_membership(options, &peer_network, &addresses, host),
            node: None,
        });
        let hosts = hosts.collect();
        let data_dir_options = DataDirOptions {
            cores: options.data_cores,
            partitions: options.partitions.unwrap_or(DEFAULT_PARTITIONS),
            engine: options.storage.to_engine_options(),
        };
        let mut cluster =
            Cluster { sim, hosts, peer_network, data_dir_options, storage: options.storage };
        cluster.start_processes(&Vec::from_iter(0..options.nodes))?;
        cluster.sim.run_for(BOOTSTRAP_TIME);
        if options.is_linearizable {
            cluster.order_keyspace().ok_or("the keyspace does not become linearizable")?;
        }
        Ok(cluster)
    }

    fn order_keyspace(&self) -> Option<()> {
        let (env, mut buffer) = (self.sim.node_env("operator"), Vec::new());
        let settings = Settings::encode([("linearizable", "yes")], &mut buffer);
        let request = Request::Keyspace(KeyspaceRequest {
            action: KeyspaceAction::Alter,
            name: "default",
            settings,
        });
        let reply = self.sim.block_on(async {
            let client = connect(&env, self.transport(0)?).await?;
            client.call(&request, &RequestHeader::new(request.op(), 0), None).await
        })?;
        (reply.header.status == Status::Ok).then_some(())
    }

    /// Returns when all of these hosts serve.
    pub fn start_processes(&mut self, hosts: &[usize]) -> Result<(), String> {
        let starts: Vec<_> = hosts.iter().map(|host| self.spawn_start(*host)).collect();
        for (host, started) in hosts.iter().zip(self.sim.block_on(join_all(starts))) {
            let node = started.unwrap_or_else(|error| Err(error.to_string()));
            let node =
                node.map_err(|error| format!("node {} does not start: {error}", host + 1))?;
            node.network().set_disk_times(self.storage.times);
            self.hosts[*host].node = Some(node);
        }
        Ok(())
    }

    fn spawn_start(&self, host: usize) -> oneshot::Receiver<Result<SimNode, String>> {
        let (sender, started) = oneshot::channel();
        let host = &self.hosts[host];
        self.storage.set_up(host.env.disk());
        let env = host.env.clone();
        let rng = self.sim.rng();
        let options = self.data_dir_options.clone();
        let membership = host.membership.clone();
        host.env.spawn(TaskClass::Foreground, async move {
            let node = SimNode::start_member(env, rng, Path::new("/node"), options, &membership);
            let _ = sender.send(node.await.map_err(|error| error.to_string()));
        });
        started
    }

    pub fn count_hosts(&self) -> usize {
        self.hosts.len()
    }

    /// Starts hosts with the view of the first node, as `coronetd --join` does.
    pub fn start_joining(&mut self, hosts: &[usize]) -> Result<(), String> {
        let env = self.sim.node_env("operator");
        let view = self.sim.block_on(async {
            View::fetch(&env, &*connect(&env, self.transport(0)?).await?).await
        });
        let view = view.ok_or("the first node has no view of its cluster")?;
        for host in hosts {
            self.hosts[*host].membership.joined_view = Some(view.encoded.clone());
        }
        self.start_processes(hosts)
    }

    /// Lets the waiting nodes join. The flag is set once the change has ended; its cleanup follows.
    pub fn admit_nodes(&self) -> Rc<Cell<bool>> {
        let has_grown = Rc::new(Cell::new(false));
        let flag = Rc::clone(&has_grown);
        let (env, nodes) = (self.sim.node_env("operator"), self.hosts.len());
        let Some(first) = self.transport(0).cloned() else { return has_grown };
        env.clone().spawn(TaskClass::Foreground, async move {
            let Some(client) = connect(&env, &first).await else { return };
            while !flag.get()
                && let Some(view) = View::fetch(&env, &client).await
            {
                flag.set(
                    view.topology.change().is_none()
                        && view.topology.table().nodes().len() == nodes,
                );
                view.admit_nodes(&env, &client, nodes).await;
                env.sleep(POLL_INTERVAL).await;
            }
        });
        has_grown
    }

    /// The other nodes get no reset: to them the host falls silent.
    pub fn cut_power(&mut self, host: usize) {
        self.peer_network.on_host_down(host, false);
        let host = &mut self.hosts[host];
        host.node.iter().for_each(|node| node.network().disconnect_clients());
        host.env = self.sim.crash(&host.env);
        host.node = None;
    }

    /// `None` while the host has no power.
    pub fn transport(&self, host: usize) -> Option<&Rc<NodeTransport>> {
        self.hosts[host].node.as_ref().map(SimNode::network)
    }

    /// Returns the placement table of the first node, and N.
    pub fn fetch_placement(&self) -> Option<(PlacementTable, u8)> {
        let env = self.sim.node_env("clients");
        let topology = self.sim.block_on(async {
            fetch_topology(&env, &*connect(&env, self.transport(0)?).await?).await
        })?;
        Some((PlacementTable::decode(&topology.table).ok()?, topology.replicas))
    }

    pub fn read_disks(&self) -> Vec<DiskStats> {
        self.hosts.iter().map(|host| host.env.disk().stats()).collect()
    }

    /// Returns what each running node has done since the last call.
    pub fn take_usage(&self) -> Vec<Usage> {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes.map(|node| node.network().take_usage()).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Ends the tasks and timers that hold the transports.
        for host in &self.hosts {
            self.sim.kill(&host.env);
        }
    }
}

fn build_membership(
    options: &Options,
    peer_network: &Rc<PeerNetwork>,
    addresses: &[SocketAddr],
    host: usize,
) -> Membership {
    Membership {
        peer_network: Rc::clone(peer_network),
        host,
        settings: ClusterSettings {
            initial_nodes: addresses[..options.nodes].iter().copied().map(Into::into).collect(),
            rack: format!("rack-{}", host % options.racks),
            replicas: options.replicas.unwrap_or(ClusterSettings::default().replicas),
            ..ClusterSettings::default()
        },
        address: addresses[host],
        joined_view: None,
        blind_writes: BlindWrites::default(),
        max_value_bytes: Limits::default().max_value_bytes,
        control_cores: options.control_cores.max(1),
        cpu_model: Some(CpuModel {
            service_times: options.service_times,
            is_control_shared: options.is_control_shared || options.control_cores == 0,
        }),
    }
}
