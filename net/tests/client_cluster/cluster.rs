//! Scripted nodes that share a placement.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_net::client::{Client, ClientBuilder};
use coronet_net::codec::{TopologyNode, TopologyReply};
use coronet_net::{ErrorCode, Op, Status};
use coronet_ring::placement::create_table;
use coronet_ring::{Epoch, NodeId, PartitionMap, PlacedNode, PlacementTable};

use crate::fake::{FakeConn, FakeNode, NodeConfig, ReceivedRequest, allocate_address};

const PARTITIONS: u32 = 64;
const REPLICAS: u8 = 2;

/// What a node does with a request.
pub enum Action {
    /// Replies to a GET with the value `v` and acknowledges any other request as a write.
    Serve,
    /// Replies with this body.
    Reply(Vec<u8>),
    Refuse(ErrorCode),
    /// "Busy", for so many milliseconds.
    Postpone(u32),
    Ignore,
    Disconnect,
}

/// Requests with the index of the node that received them, in order of arrival.
type RequestLog = Arc<Mutex<Vec<(usize, ReceivedRequest)>>>;

pub struct Cluster {
    pub nodes: Vec<FakeNode>,
    pub log: RequestLog,
}

impl Cluster {
    /// Starts nodes with two replicas per partition. `act` gets the index of the node.
    pub async fn start(
        count: usize,
        act: impl Fn(usize, &ReceivedRequest) -> Action + Send + Sync + 'static,
    ) -> Self {
        let addresses: Vec<_> = (0..count).map(|_| allocate_address()).collect();
        Self::start_at(&addresses, act).await
    }

    pub async fn start_at(
        addresses: &[String],
        act: impl Fn(usize, &ReceivedRequest) -> Action + Send + Sync + 'static,
    ) -> Self {
        let log = RequestLog::default();
        let act = Arc::new(act);
        let mut nodes = Vec::new();
        for (at, address) in addresses.iter().enumerate() {
            let log = Arc::clone(&log);
            let act = Arc::clone(&act);
            let serve = move |mut conn: FakeConn| {
                let log = Arc::clone(&log);
                let act = Arc::clone(&act);
                async move {
                    while let Some(request) = conn.next().await {
                        let action = act(at, &request);
                        log.lock().unwrap().push((at, request.clone()));
                        if matches!(action, Action::Disconnect) {
                            return;
                        }
                        perform_action(action, &mut conn, &request).await;
                    }
                }
            };
            nodes.push(FakeNode::start_at(address, NodeConfig::default(), serve).await);
        }
        let cluster = Self { nodes, log };
        cluster.announce_topology(1, &[]);
        cluster
    }

    /// Makes all nodes announce this epoch and report the nodes in `dead` as unreachable.
    pub fn announce_topology(&self, epoch: u64, dead: &[usize]) {
        let mut encoded = Vec::new();
        build_placement_table(epoch, self.nodes.len()).encode(&mut encoded);
        let nodes = self.nodes.iter().enumerate().map(|(at, node)| TopologyNode {
            id: NodeId(at as u128),
            alive: !dead.contains(&at),
            cores: 1,
            address: node.address.clone(),
            rack: format!("rack {at}"),
        });
        let topology = TopologyReply {
            replicas: REPLICAS,
            is_standalone: false,
            nodes: nodes.collect(),
            table: encoded,
            missing: Vec::new(),
        };
        for (at, node) in self.nodes.iter().enumerate() {
            node.set_config(NodeConfig {
                node_id: NodeId(at as u128),
                epoch: Epoch(epoch),
                topology: Some(topology.clone()),
                ..NodeConfig::default()
            });
        }
    }

    /// A client that knows the address of one node.
    pub async fn connect(&self, at: usize) -> Client {
        Client::connect(&self.nodes[at].address).await.unwrap()
    }

    pub async fn connect_with(&self, at: usize, builder: ClientBuilder) -> Client {
        builder.connect(&self.nodes[at].address).await.unwrap()
    }

    /// Like [`Self::connect`], but no delay of this machine makes a read ask a second node.
    pub async fn connect_patient(&self, at: usize) -> Client {
        self.connect_with(at, Client::builder().attempt_timeout(Duration::from_secs(2000))).await
    }

    /// A client that uses only this node.
    pub async fn connect_pinned(&self, at: usize) -> Client {
        Client::builder().pinned().connect(&self.nodes[at].address).await.unwrap()
    }

    /// Stops all nodes and returns their addresses.
    pub async fn stop(self) -> Vec<String> {
        let mut addresses = Vec::new();
        for node in self.nodes {
            node.stop().await;
            addresses.push(node.address);
        }
        addresses
    }

    /// Indexes of the nodes that received requests, in order of arrival.
    pub fn list_receivers(&self) -> Vec<usize> {
        self.log.lock().unwrap().iter().map(|(at, _)| *at).collect()
    }
}

pub fn hang_at_node_0(at: usize, _: &ReceivedRequest) -> Action {
    if at == 0 { Action::Ignore } else { Action::Serve }
}

async fn perform_action(action: Action, conn: &mut FakeConn, request: &ReceivedRequest) {
    match action {
        Action::Serve if request.header.op == Op::Get => conn.reply_value(request, b"v").await,
        Action::Serve => conn.reply_written(request).await,
        Action::Reply(reply) => conn.reply(request, Status::Ok, |body| body.extend(reply)).await,
        Action::Refuse(code) => conn.reply_error(request, code, 0).await,
        Action::Postpone(millis) => conn.reply_error(request, ErrorCode::Busy, millis).await,
        Action::Ignore | Action::Disconnect => {}
    }
}

fn build_placement_table(epoch: u64, count: usize) -> PlacementTable {
    let placed = (0..count).map(|at| PlacedNode {
        id: NodeId(at as u128),
        rack: format!("rack {at}"),
        weight: 1,
    });
    create_table(Epoch(epoch), PARTITIONS, REPLICAS, placed.collect()).unwrap()
}

/// Indexes of the nodes that hold a key, in order of preference.
pub fn find_replicas(key: &[u8], count: usize) -> Vec<usize> {
    let table = build_placement_table(1, count);
    let map = PartitionMap::new(PARTITIONS, 1).unwrap();
    table.preference_list(map.locate_key(key), 2).iter().map(|id| id.0 as usize).collect()
}

/// Finds a key whose preference list starts with `first_replicas`.
pub fn find_key_on(first_replicas: &[usize], count: usize) -> Vec<u8> {
    let keys = (0..100_000_u32).map(|n| n.to_le_bytes().to_vec());
    keys.into_iter().find(|key| find_replicas(key, count).starts_with(first_replicas)).unwrap()
}
