//! Asks the nodes in `cluster.initial_nodes` whether they are members of a cluster.
//!
//! The question is a handshake without a body. A member appends its client address to the refusal.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use coronet_net::ParseOutcome;
use coronet_peer::{Frame, FrameKind};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::config::{Config, PeerAddress};

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_REPLY_BYTES: u32 = 1024;

/// The client address of the first other listed node that is a member.
pub(super) fn find_member(config: &Config, tls: Option<&Arc<ClientConfig>>) -> Option<String> {
    let me = config.cluster.advertised_address(config);
    let mut others = config.cluster.initial_nodes.iter().filter(|node| **node != me);
    others.find_map(|node| ask_node(node, tls).ok().filter(|address| !address.is_empty()))
}

fn ask_node(node: &PeerAddress, tls: Option<&Arc<ClientConfig>>) -> io::Result<String> {
    let mut targets = node.to_string().to_socket_addrs()?;
    let socket = targets.find_map(|target| TcpStream::connect_timeout(&target, TIMEOUT).ok());
    let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let Some(tls) = tls else { return exchange_frames(socket) };
    let name = ServerName::try_from(node.host()).map_err(io::Error::other)?;
    let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
    exchange_frames(StreamOwned::new(session, socket))
}

fn exchange_frames(mut stream: impl Read + Write) -> io::Result<String> {
    let mut bytes = Vec::new();
    Frame::write(FrameKind::Handshake, &mut bytes, |_| {});
    stream.write_all(&bytes)?;
    bytes.clear();
    loop {
        match Frame::parse(&bytes, MAX_REPLY_BYTES).map_err(io::Error::other)? {
            ParseOutcome::Frame { frame, .. } => {
                let address = frame.body.get(1..).unwrap_or_default();
                return String::from_utf8(address.to_vec()).map_err(io::Error::other);
            }
            ParseOutcome::Incomplete { need } => {
                let start = bytes.len();
                bytes.resize(need, 0);
                stream.read_exact(&mut bytes[start..])?;
            }
        }
    }
}
