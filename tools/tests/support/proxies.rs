//! TCP proxies between the nodes of a test cluster, to simulate network partitions.
//!
//! Nodes dial each other through a proxy per node. During a partition the proxies discard bytes and
//! leave connections open, as a broken network does. Healing closes the connections that lost
//! bytes, so that nodes reconnect.
#![allow(dead_code)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use coronet_net::ParseOutcome;
use coronet_peer::{Frame, PeerHandshake};
use coronet_ring::NodeId;

const MAX_HANDSHAKE_BYTES: u32 = 4096;

struct Connection {
    from: NodeId,
    to: usize,
    /// The sockets of the dialing and of the dialed node.
    sockets: Vec<TcpStream>,
    /// Whether the proxy discards all bytes.
    is_cut: Arc<AtomicBool>,
}

#[derive(Default)]
struct State {
    /// Index of each node in the cluster.
    indexes: BTreeMap<NodeId, usize>,
    /// Nodes that are isolated from all others.
    island: BTreeSet<usize>,
    connections: Vec<Connection>,
}

impl State {
    fn is_cut(&self, from: NodeId, to: usize) -> bool {
        let from = self.indexes.get(&from);
        !self.island.is_empty()
            && from.is_none_or(|from| self.island.contains(from) != self.island.contains(&to))
    }
}

/// One proxy per node; their threads run until the process ends.
pub struct Proxies {
    addresses: Vec<String>,
    state: Arc<Mutex<State>>,
}

impl Proxies {
    /// Starts a proxy for each node address.
    pub fn new(targets: &[String]) -> Proxies {
        let state = Arc::default();
        let start_proxy = |(index, target): (usize, &String)| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("bind");
            let address = listener.local_addr().expect("address").to_string();
            let state = Arc::clone(&state);
            let target = target.parse().expect("an address");
            thread::spawn(move || accept_connections(&listener, index, target, &state));
            address
        };
        let addresses = targets.iter().enumerate().map(start_proxy).collect();
        Proxies { addresses, state }
    }

    /// Addresses at which nodes dial each other, by index.
    pub fn addresses(&self) -> &[String] {
        &self.addresses
    }

    /// Sets the id of each node, by index. A partition cuts all connections of unknown nodes.
    pub fn set_nodes(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let indexes = nodes.into_iter().enumerate().map(|(index, node)| (node, index));
        lock_state(&self.state).indexes = indexes.collect();
    }

    /// Discards all bytes between the nodes in `island` and the others.
    pub fn isolate_nodes(&self, island: &[usize]) {
        let mut state = lock_state(&self.state);
        state.island = island.iter().copied().collect();
        for connection in &state.connections {
            if state.is_cut(connection.from, connection.to) {
                connection.is_cut.store(true, Ordering::SeqCst);
            }
        }
    }

    /// Ends the partition and closes the connections that lost bytes.
    pub fn heal_partition(&self) {
        let mut state = lock_state(&self.state);
        state.island.clear();
        state.connections.retain(|connection| {
            let is_cut = connection.is_cut.load(Ordering::SeqCst);
            if is_cut {
                connection.sockets.iter().for_each(close_socket);
            }
            !is_cut
        });
    }
}

fn lock_state(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn close_socket(stream: &TcpStream) {
    // The shutdown fails if the other side has already closed the connection.
    let _ = stream.shutdown(Shutdown::Both);
}

fn accept_connections(
    listener: &TcpListener,
    index: usize,
    target: SocketAddr,
    state: &Arc<Mutex<State>>,
) {
    for stream in listener.incoming().flatten() {
        let state = Arc::clone(state);
        thread::spawn(move || {
            if forward_connection(stream.try_clone().expect("handle"), index, target, &state)
                .is_none()
            {
                close_socket(&stream);
            }
        });
    }
}

/// Connects `dialer` to the node at `target`. Returns `None` if one of them is gone.
fn forward_connection(
    mut dialer: TcpStream,
    index: usize,
    target: SocketAddr,
    state: &Mutex<State>,
) -> Option<()> {
    let (handshake, from) = read_handshake(&mut dialer)?;
    let is_cut = Arc::new(AtomicBool::new(false));
    let mut sockets = vec![dialer.try_clone().ok()?];
    {
        let mut state = lock_state(state);
        if state.is_cut(from, index) {
            // The connection stays open without a response until the network heals.
            is_cut.store(true, Ordering::SeqCst);
            state.connections.push(Connection { from, to: index, sockets, is_cut });
            return Some(());
        }
    }
    let mut node = TcpStream::connect(target).ok()?;
    node.write_all(&handshake).ok()?;
    sockets.push(node.try_clone().ok()?);
    let directions = [
        (dialer.try_clone().ok()?, node.try_clone().ok()?, Arc::clone(&is_cut)),
        (node, dialer, Arc::clone(&is_cut)),
    ];
    {
        let mut state = lock_state(state);
        is_cut.store(state.is_cut(from, index), Ordering::SeqCst);
        state.connections.push(Connection { from, to: index, sockets, is_cut });
    }
    for (source, destination, is_cut) in directions {
        thread::spawn(move || copy_bytes(source, destination, &is_cut));
    }
    Some(())
}

/// Returns the bytes of the handshake frame and the node that sent it.
fn read_handshake(dialer: &mut TcpStream) -> Option<(Vec<u8>, NodeId)> {
    let mut bytes = Vec::new();
    loop {
        match Frame::parse(&bytes, MAX_HANDSHAKE_BYTES) {
            Ok(ParseOutcome::Frame { frame, consumed }) if consumed == bytes.len() => {
                let node = PeerHandshake::decode(frame.body)?.node;
                return Some((bytes, node));
            }
            Ok(ParseOutcome::Incomplete { .. }) => {
                let mut byte = [0];
                dialer.read_exact(&mut byte).ok()?;
                bytes.push(byte[0]);
            }
            Ok(ParseOutcome::Frame { .. }) | Err(_) => return None,
        }
    }
}

/// Copies bytes until one side closes; discards them while the connection is cut.
fn copy_bytes(mut source: TcpStream, mut destination: TcpStream, is_cut: &AtomicBool) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match source.read(&mut buffer) {
            Ok(length) if length > 0 => {
                if !is_cut.load(Ordering::SeqCst)
                    && destination.write_all(&buffer[..length]).is_err()
                {
                    break;
                }
            }
            Ok(_) | Err(_) => break,
        }
    }
    // During a partition the other side must not notice that the connection ended.
    if !is_cut.load(Ordering::SeqCst) {
        close_socket(&source);
        close_socket(&destination);
    }
}
