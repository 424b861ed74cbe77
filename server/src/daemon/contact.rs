//! Questions to the peer ports of other nodes, before this one has links.
//!
//! A question is a malformed handshake. The node refuses it, and appends its answer to the reason.

use std::io::{self, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use coronet_net::ParseOutcome;
use coronet_peer::{Frame, FrameKind, VERSION_QUESTION};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use crate::config::{Config, PeerAddress};

const TIMEOUT: Duration = Duration::from_secs(2);
/// A loaded node may respond late, and a missed answer costs the way back.
const VERSION_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_REPLY_BYTES: u32 = 1024;

/// The client address of the first other listed node that is a member.
pub(super) fn find_member(config: &Config, tls: Option<&Arc<ClientConfig>>) -> Option<String> {
    let me = config.cluster.advertised_address(config);
    let mut others = config.cluster.initial_nodes.iter().filter(|node| **node != me);
    others.find_map(|node| {
        let address = String::from_utf8(ask_node(node, tls, &[], TIMEOUT).ok()?);
        address.ok().filter(|address| !address.is_empty())
    })
}

/// Whether a node runs there whose release lacks this protocol version. False without an answer.
pub(super) fn is_older_than(
    node: &PeerAddress,
    tls: Option<&Arc<ClientConfig>>,
    version: u8,
) -> bool {
    ask_node(node, tls, VERSION_QUESTION, VERSION_TIMEOUT)
        .is_ok_and(|versions| versions.get(1).is_none_or(|newest| *newest < version))
}

fn ask_node(
    node: &PeerAddress,
    tls: Option<&Arc<ClientConfig>>,
    question: &[u8],
    timeout: Duration,
) -> io::Result<Vec<u8>> {
    let mut targets = node.to_string().to_socket_addrs()?;
    let socket = targets.find_map(|target| TcpStream::connect_timeout(&target, TIMEOUT).ok());
    let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
    socket.set_read_timeout(Some(timeout))?;
    let Some(tls) = tls else { return exchange_frames(socket, question) };
    let name = ServerName::try_from(node.host()).map_err(io::Error::other)?;
    let session = ClientConnection::new(Arc::clone(tls), name).map_err(io::Error::other)?;
    exchange_frames(StreamOwned::new(session, socket), question)
}

fn exchange_frames(mut stream: impl Read + Write, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Frame::write(FrameKind::Handshake, &mut bytes, |body| body.extend_from_slice(question));
    stream.write_all(&bytes)?;
    bytes.clear();
    loop {
        match Frame::parse(&bytes, MAX_REPLY_BYTES).map_err(io::Error::other)? {
            ParseOutcome::Frame { frame, .. } => {
                return Ok(frame.body.get(1..).unwrap_or_default().to_vec());
            }
            ParseOutcome::Incomplete { need } => {
                let start = bytes.len();
                bytes.resize(need, 0);
                stream.read_exact(&mut bytes[start..])?;
            }
        }
    }
}
