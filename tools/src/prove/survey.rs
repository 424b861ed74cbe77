//! What the nodes say about themselves and their machines.

use std::time::Instant;

use coronet_net::client::Client;
use coronet_net::codec::KeyspaceInfo;
use coronet_net::report::{MachineStatus, MemberStatus};

use crate::bench::server_side::Counters;
use crate::common::args::parse_size;
use crate::common::exit::{CliError, Exit};
use crate::common::login::Login;

/// Uptimes are whole seconds of another clock.
const UPTIME_TOLERANCE_SECONDS: u64 = 2;

pub struct Cluster {
    /// Not empty.
    pub nodes: Vec<Node>,
    pub replicas: u64,
    pub keyspaces: Vec<KeyspaceInfo>,
    surveyed: Instant,
}

pub struct Node {
    pub address: String,
    pub rack: String,
    /// The share of all keys of which it is a replica; above 0.
    pub share: f64,
    pub machine: MachineStatus,
    pub data_cores: u64,
    pub control_cores: u64,
    /// The control cores run on the CPUs of data cores.
    pub is_control_shared: bool,
    /// Block cache and memtables: all memory that holds data, because nodes bypass the page cache.
    pub cache_bytes: u64,
}

impl Cluster {
    /// Fails unless all nodes serve, and the placement is at rest.
    pub async fn survey(addr: &str) -> Result<Cluster, CliError> {
        let client = connect(addr).await?;
        let mut status = client.node_status().await?;
        let refuse = |why: &str| {
            let text = format!("{why}: repeat this when `coronet status` shows a cluster at rest");
            Err(CliError::new(Exit::Unavailable, text))
        };
        if let Some(down) = status.members.iter().find(|member| !member.reachable) {
            return refuse(&format!("{} is down", down.address));
        }
        if let [standalone] = &mut status.members[..] {
            // It may not know under which address clients reach it.
            standalone.address = addr.to_owned();
        }
        let is_waiting = |member: &MemberStatus| member.partitions == 0;
        if status.ring.moving_partitions > 0
            || status.members.is_empty()
            || status.members.iter().any(is_waiting)
        {
            return refuse("nodes are joining or leaving");
        }
        let mut nodes = Vec::new();
        for member in status.members {
            nodes.push(Node::survey(member, status.ring.partitions).await?);
        }
        let replicas = status.ring.replicas.clamp(1, nodes.len() as u64);
        Ok(Cluster {
            nodes,
            replicas,
            keyspaces: client.keyspaces().await?,
            surveyed: Instant::now(),
        })
    }

    /// A benchmark goes on without a lost node, but its rate is then not that of this cluster.
    pub async fn check_unchanged(&self) -> Result<(), CliError> {
        let elapsed = self.surveyed.elapsed().as_secs();
        for Node { address, .. } in &self.nodes {
            let status = async { Ok::<_, CliError>(connect(address).await?.node_status().await?) };
            let fault = match status.await {
                Err(_) => "was lost",
                Ok(it) if it.uptime_seconds + UPTIME_TOLERANCE_SECONDS < elapsed => "has restarted",
                Ok(it) if it.members.len() != self.nodes.len() => "has seen a node join or leave",
                Ok(_) => continue,
            };
            let text = format!("{address} {fault} during the run: see its log, and repeat the run");
            return Err(CliError::new(Exit::Unavailable, text));
        }
        Ok(())
    }

    /// As for `--addr`.
    pub fn list_addresses(&self) -> String {
        self.nodes.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
    }

    pub fn count_data_cores(&self) -> u64 {
        self.nodes.iter().map(|node| node.data_cores).sum()
    }

    /// The nodes on the machine of `node`, including it.
    pub fn find_neighbors(&self, node: &Node) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|other| other.machine.boot_id == node.machine.boot_id)
    }
}

impl Node {
    async fn survey(member: MemberStatus, partitions: u64) -> Result<Node, CliError> {
        let client = connect(&member.address).await?;
        let machine = client.machine().await?.filter(|machine| machine.free_bytes.is_some());
        let machine = machine.ok_or_else(|| {
            let text = format!("{} does not report its free space: upgrade it", member.address);
            CliError::new(Exit::Failed, text)
        })?;
        let counters = Counters::new(client.stats().await?.counters);
        let settings = client.settings().await?;
        let memtable = settings.into_iter().find(|setting| setting.name == "memory.memtable");
        let memtable: u64 = memtable.and_then(|it| parse_size(&it.value?).ok()).unwrap_or(0);
        let data_cores = counters.get("node.data_cores").max(1);
        Ok(Node {
            address: member.address,
            rack: member.rack,
            share: member.partitions as f64 / partitions.max(1) as f64,
            machine,
            data_cores,
            control_cores: counters.get("node.control_cores").max(1),
            is_control_shared: !counters.cpu_by_core().any(|(core, _)| core.starts_with("control")),
            cache_bytes: counters.get("engine.cache_budget_bytes") + memtable * data_cores,
        })
    }
}

async fn connect(addr: &str) -> Result<Client, CliError> {
    Ok(Login::current().client_builder().pinned().connect(addr).await?)
}
