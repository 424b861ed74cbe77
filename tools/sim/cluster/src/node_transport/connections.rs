//! The bytes of connections: delays, chunks, backpressure and closing.

use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use coronet_lsm::env::{Env, Nanos};
use coronet_server::node::{ConnId, ConnKind, CoreId};
use coronet_sim::Rng;

use super::NodeTransport;
use crate::peer_network::PipeEnd;

/// Receives what a node sends to a client.
pub(crate) trait ClientEnd {
    fn on_bytes(&self, bytes: &[u8]);
    fn on_disconnect(&self);
}

/// The remote side of a connection.
pub(crate) enum RemoteEnd {
    Client(Weak<dyn ClientEnd>),
    /// This node's end of a connection to another node.
    Peer(PipeEnd),
}

pub(crate) struct Connection {
    core: CoreId,
    pub(crate) remote: RemoteEnd,
    /// The core applies backpressure: received bytes wait in `unread`.
    is_paused: bool,
    unread: VecDeque<Vec<u8>>,
    /// Arrival time of the last chunk scheduled per direction, so that chunks arrive in order.
    last_inbound: Nanos,
    last_outbound: Nanos,
}

impl Connection {
    pub(crate) fn new(core: CoreId, remote: RemoteEnd, now: Nanos) -> Self {
        let unread = VecDeque::new();
        Connection { core, remote, is_paused: false, unread, last_inbound: now, last_outbound: now }
    }
}

impl NodeTransport {
    pub(crate) fn set_paused(self: &Rc<Self>, conn: ConnId, paused: bool) {
        let is_resumed = {
            let mut connections = self.connections.borrow_mut();
            let Some(connection) = connections.get_mut(&conn) else { return };
            let was_paused = connection.is_paused;
            connection.is_paused = paused;
            was_paused && !paused
        };
        if is_resumed {
            let this = Rc::clone(self);
            self.env.after(self.draw_delay(5), move || this.deliver_unread(conn));
        }
    }

    /// Delivers bytes received while reads were paused, until they are paused again.
    fn deliver_unread(self: &Rc<Self>, conn: ConnId) {
        let next = match self.connections.borrow_mut().get_mut(&conn) {
            Some(connection) if !connection.is_paused => connection.unread.pop_front(),
            _ => None,
        };
        if let Some(bytes) = next {
            self.receive(conn, &bytes);
            let this = Rc::clone(self);
            self.env.after(self.draw_delay(5), move || this.deliver_unread(conn));
        }
    }

    fn receive(self: &Rc<Self>, conn: ConnId, bytes: &[u8]) {
        let Some(core) = self.connections.borrow().get(&conn).map(|connection| connection.core)
        else {
            return;
        };
        if let Some(cores) = &self.timed_cores {
            cores.post_bytes(self, core, conn, bytes);
        } else if let Some(node) = self.node_core(core) {
            node.receive(conn, bytes);
            self.schedule_pump(core);
        }
    }

    pub(super) fn is_peer_link(&self, conn: ConnId) -> bool {
        let connections = self.connections.borrow();
        matches!(connections.get(&conn), Some(Connection { remote: RemoteEnd::Peer(_), .. }))
    }

    pub(crate) fn move_connection(self: &Rc<Self>, conn: ConnId, from: CoreId, to: CoreId) {
        let Some(old) = self.node_core(from) else { return };
        let kind = match self.connections.borrow().get(&conn) {
            Some(Connection { core, remote: RemoteEnd::Peer(_), .. }) if *core == from => {
                ConnKind::Peer
            }
            Some(Connection { remote: RemoteEnd::Client(_), .. }) => ConnKind::Client,
            _ => return, // the connection has closed or moved
        };
        let unread = old.release(conn);
        let new = self.node_core(to);
        assert!(new.is_some(), "{conn} is handed to {to}, which does not exist");
        if let Some(connection) = self.connections.borrow_mut().get_mut(&conn) {
            connection.core = to;
        }
        if let Some(new) = new {
            new.connect(conn, kind);
            if !unread.is_empty() {
                new.receive(conn, &unread);
            }
        }
        self.set_paused(conn, false);
        self.schedule_pump(to);
    }

    /// Accepts a client on a random core. `None`: the node is not up.
    pub(crate) fn connect(
        self: &Rc<Self>,
        client: Weak<dyn ClientEnd>,
        kind: ConnKind,
    ) -> Option<ConnId> {
        let core =
            CoreId(u16::try_from(self.draw_below(u64::from(self.data_cores()))).unwrap_or(0));
        let node = self.node_core(core)?;
        let conn = self.issue_conn_id();
        let now = self.env.now();
        let connection = Connection::new(core, RemoteEnd::Client(client), now);
        self.connections.borrow_mut().insert(conn, connection);
        node.connect(conn, kind);
        self.schedule_pump(core);
        Some(conn)
    }

    pub(crate) fn send_to_node(self: &Rc<Self>, conn: ConnId, bytes: Vec<u8>) {
        for chunk in self.split_randomly(bytes) {
            let delay = self.draw_delay(30);
            let at = match self.connections.borrow_mut().get_mut(&conn) {
                Some(connection) => {
                    connection.last_inbound =
                        self.env.now().after(delay).max(connection.last_inbound);
                    connection.last_inbound
                }
                None => return,
            };
            let this = Rc::clone(self);
            self.env.after(at.since(self.env.now()), move || this.receive_chunk(conn, chunk));
        }
    }

    pub(crate) fn receive_chunk(self: &Rc<Self>, conn: ConnId, chunk: Vec<u8>) {
        let core = self.connections.borrow().get(&conn).map(|connection| connection.core);
        if let Some(left) = core.and_then(|core| self.remaining_stall(core)) {
            let this = Rc::clone(self);
            return self.env.after(left, move || this.receive_chunk(conn, chunk));
        }
        match self.connections.borrow_mut().get_mut(&conn) {
            Some(connection) if connection.is_paused || !connection.unread.is_empty() => {
                connection.unread.push_back(chunk);
                return;
            }
            Some(_) => {}
            None => return,
        }
        self.receive(conn, &chunk);
    }

    pub(crate) fn send_output(self: &Rc<Self>, conn: ConnId, bytes: Vec<u8>) {
        let pipe = match self.connections.borrow().get(&conn) {
            Some(Connection { remote: RemoteEnd::Peer(pipe), .. }) => Some(*pipe),
            _ => None,
        };
        if let Some(pipe) = pipe
            && let Some((peer_network, _)) = &self.peer_network
        {
            return match self.timed_cores {
                Some(_) => peer_network.send_whole(pipe, bytes),
                None => peer_network.send(pipe, bytes),
            };
        }
        for chunk in self.split_randomly(bytes) {
            let delay = self.draw_delay(30);
            let (at, client) = match self.connections.borrow_mut().get_mut(&conn) {
                Some(connection) => {
                    connection.last_outbound =
                        self.env.now().after(delay).max(connection.last_outbound);
                    let RemoteEnd::Client(client) = &connection.remote else { return };
                    (connection.last_outbound, client.clone())
                }
                None => return,
            };
            self.env.after(at.since(self.env.now()), move || {
                if let Some(client) = client.upgrade() {
                    client.on_bytes(&chunk);
                }
            });
        }
    }

    /// Closes a connection from the node's side. Bytes sent before still arrive.
    pub(crate) fn close_connection(self: &Rc<Self>, conn: ConnId) {
        let Some(connection) = self.connections.borrow_mut().remove(&conn) else { return };
        if let Some(node) = self.node_core(connection.core) {
            node.disconnect(conn);
        }
        match (connection.remote, &self.peer_network) {
            (RemoteEnd::Client(client), _) => {
                self.env.after(connection.last_outbound.since(self.env.now()), move || {
                    if let Some(client) = client.upgrade() {
                        client.on_disconnect();
                    }
                });
            }
            (RemoteEnd::Peer(pipe), Some((peer_network, _))) => peer_network.close(pipe),
            (RemoteEnd::Peer(_), None) => {}
        }
    }

    /// A client closes its connection. What it sent before waits in the node's socket, also while
    /// the node is paused.
    pub(crate) fn hang_up(self: &Rc<Self>, conn: ConnId) {
        let connection = self.connections.borrow().get(&conn).map(|c| (c.core, c.last_inbound));
        let Some((core, last_inbound)) = connection else { return };
        let delay =
            last_inbound.since(self.env.now()).max(self.remaining_stall(core).unwrap_or_default());
        let this = Rc::clone(self);
        self.env.after(delay, move || match this.remaining_stall(core) {
            Some(_) => this.hang_up(conn),
            None => this.disconnect(conn),
        });
    }

    /// The remote side resets a connection. Bytes in flight are lost in both directions.
    pub(crate) fn disconnect(self: &Rc<Self>, conn: ConnId) {
        let Some(connection) = self.connections.borrow_mut().remove(&conn) else { return };
        if let Some(node) = self.node_core(connection.core) {
            node.disconnect(conn);
            self.schedule_pump(connection.core);
        }
    }

    fn split_randomly(&self, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        match self.timed_cores {
            Some(_) if !bytes.is_empty() => vec![bytes],
            _ => split_randomly(&mut self.rng.borrow_mut(), bytes),
        }
    }
}

/// Splits sent bytes as a stream may: one chunk in two of three cases, else several.
pub(crate) fn split_randomly(rng: &mut Rng, bytes: Vec<u8>) -> Vec<Vec<u8>> {
    if rng.below(3) > 0 {
        return if bytes.is_empty() { Vec::new() } else { vec![bytes] };
    }
    let mut chunks = Vec::new();
    let mut rest = &bytes[..];
    while !rest.is_empty() {
        let max_len = if rng.below(4) == 0 { 4 } else { 2_000 };
        let at = (1 + rng.index(max_len)).min(rest.len());
        let (chunk, after) = rest.split_at(at);
        chunks.push(chunk.to_vec());
        rest = after;
    }
    chunks
}
