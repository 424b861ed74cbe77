//! The part of [`NodeTransport`] that connects to other nodes, and probes of single replicas.

use std::net::SocketAddr;
use std::rc::Rc;

use coronet_lsm::env::Env;
use coronet_ring::leaves::LeafSums;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Cycle, KeyspaceId, PartitionId, PartitionMap};
use coronet_server::node::{ConnId, ConnKind, CoreId, CoreMessage, ShardRequest};

use super::node_transport::{Connection, FIRST_PROBE_ID, NodeTransport, RemoteEnd};
use super::peer_network::PipeEnd;

/// An attempt to connect to another node.
#[derive(Clone, Copy)]
pub(super) struct Dial {
    /// The executor that gets the result.
    pub core: CoreId,
    pub id: u64,
}

struct ProbeTarget<'a> {
    keyspace: KeyspaceId,
    partition: PartitionId,
    /// Empty if the request concerns the whole partition.
    key: &'a [u8],
}

impl NodeTransport {
    pub(super) fn dial(self: &Rc<Self>, dial: Dial, address: SocketAddr) {
        match &self.peer_network {
            Some((peer_network, host)) => peer_network.dial(*host, self, dial, address),
            None => unreachable!("a standalone node dials {address}"),
        }
    }

    /// Attaches a connection between nodes to a control core. `None`: this node is not up.
    pub(super) fn connect_node(
        self: &Rc<Self>,
        core: CoreId,
        kind: ConnKind,
        pipe: PipeEnd,
    ) -> Option<ConnId> {
        let node = self.node_core(core)?;
        let conn = self.issue_conn_id();
        let connection = Connection::new(core, RemoteEnd::Peer(pipe), self.env().now());
        self.connections.borrow_mut().insert(conn, connection);
        node.connect(conn, kind);
        self.schedule_pump(core);
        Some(conn)
    }

    pub(super) fn on_dial_failed(self: &Rc<Self>, dial: Dial) {
        let core = dial.core;
        if let Some(node) = self.node_core(core) {
            node.on_dial_failed(dial.id);
            self.schedule_pump(core);
        }
    }

    /// The process ended: disconnects its clients.
    pub fn disconnect_clients(&self) {
        let connections = std::mem::take(&mut *self.connections.borrow_mut());
        for connection in connections.into_values() {
            if let RemoteEnd::Client(client) = connection.remote
                && let Some(client) = client.upgrade()
            {
                client.on_disconnect();
            }
        }
    }

    /// Index of this node's host in the network between nodes.
    pub fn host(&self) -> Option<usize> {
        self.peer_network.as_ref().map(|(_, host)| *host)
    }

    /// Reads this replica's copy of a key without a coordinator. The outer `None` means no
    /// response.
    pub async fn fetch_copy(
        self: &Rc<Self>,
        partitions: u32,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Option<Option<Vec<u8>>> {
        let partition = PartitionMap::new(partitions, 1).ok()?.partition_of(key);
        let request = Call::Fetch;
        let target = ProbeTarget { keyspace, partition, key };
        match self.send_rpc(partitions, target, request)?.await.ok()? {
            Reply::Copy(copy) => Some(copy),
            _ => None,
        }
    }

    /// Returns the sums by which anti-entropy compares a partition. `None`: no response.
    pub async fn fetch_leaf_sums(
        self: &Rc<Self>,
        partitions: u32,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> Option<Box<LeafSums>> {
        let request = Call::SumLeaves { known_total: None };
        let target = ProbeTarget { keyspace, partition, key: b"" };
        match self.send_rpc(partitions, target, request)?.await.ok()? {
            Reply::LeafSums(sums) => sums,
            _ => None,
        }
    }

    /// No `async fn`, whose body each crate that awaits it would compile, with the generic node.
    fn send_rpc(
        self: &Rc<Self>,
        partitions: u32,
        target: ProbeTarget<'_>,
        request: Call,
    ) -> Option<tokio::sync::oneshot::Receiver<Reply>> {
        let core = PartitionMap::new(partitions, self.data_cores()).ok()?.core_of(target.partition);
        let node = self.node_core(core)?;
        let rpc_id = FIRST_PROBE_ID + self.issue_conn_id().0;
        let (sender, response) = tokio::sync::oneshot::channel();
        self.probes.borrow_mut().insert(rpc_id, sender);
        node.on_core_message(CoreMessage::ShardRequest(ShardRequest {
            topology: u64::MAX,
            cycle: Cycle(u64::MAX), // never outdated
            rpc_id,
            keyspace: target.keyspace,
            partition: target.partition,
            key: target.key.to_vec(),
            request,
            deadline: None,
        }));
        self.schedule_pump(core);
        Some(response)
    }
}
