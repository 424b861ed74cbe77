//! Accepts, dials and handshakes on the TLS thread.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_net::client::tls::{describe_failure, parse_server_name};
use rustls::Connection;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::TlsSession;
use crate::node::access::{Principal, RefusalLog, format_audit_line};
use crate::node::{ConnKind, CoreId, DIAL_TIMEOUT};
use crate::rt::core::{Envelope, ProcessState};
use crate::rt::listener::{configure_accepted, raise_backlog};
use crate::rt::refusals::{MAX_REFUSALS, REFUSAL_TIMEOUT, describe_limit, encode_refusal};
use crate::rt::{give_way, log_line};
use crate::security::certificate::CertificateInfo;
use crate::security::{FairQueue, NodeTls, ReloadCell, unix_seconds};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_PEER_HANDSHAKES: usize = 256;
/// Pause after an accept has failed, usually for lack of descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Where the connections of a listener go.
pub(super) struct Port {
    pub kind: ConnKind,
    /// The cores that receive the connections, round-robin.
    pub cores: Vec<CoreId>,
    pub connection_limit: usize,
    pub process: Arc<ProcessState>,
}

impl Port {
    fn has_room(&self) -> bool {
        !self.kind.is_client()
            || self.process.connections.load(Ordering::Relaxed) < self.connection_limit
    }
}

/// Counts a handshake as a connection until it ends or is aborted.
struct CountedHandshake(Arc<ProcessState>);

impl CountedHandshake {
    fn new(process: &Arc<ProcessState>) -> Self {
        process.connections.fetch_add(1, Ordering::Relaxed);
        CountedHandshake(Arc::clone(process))
    }

    fn post_connection(self, core: CoreId, envelope: Envelope) {
        self.0.connections.fetch_add(1, Ordering::Relaxed);
        self.0.post(core, envelope);
    }
}

impl Drop for CountedHandshake {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

struct PendingPeer {
    address: SocketAddr,
    task: AbortHandle,
}

pub(super) struct Handshaker {
    pub settings: Arc<ReloadCell<NodeTls>>,
    refusals: Mutex<RefusalLog>,
}

impl Handshaker {
    pub(super) fn new(settings: Arc<ReloadCell<NodeTls>>) -> Self {
        Handshaker { settings, refusals: Mutex::default() }
    }

    pub(super) async fn serve_port(self: Arc<Self>, socket: std::net::TcpListener, port: Port) {
        raise_backlog(&socket);
        let listener = match socket.set_nonblocking(true).and_then(|()| socket.try_into()) {
            Ok(listener) => listener,
            Err(error) => {
                log_line(format!(
                    "coronetd: cannot accept connections: {error}; the node stops; \
                     run `coronet doctor` and restart it"
                ));
                return port.process.stop_all();
            }
        };
        let mut handshakes = JoinSet::new();
        let mut refusals = JoinSet::new();
        let mut peers = FairQueue::new(MAX_PEER_HANDSHAKES);
        for &core in port.cores.iter().cycle() {
            let Ok((stream, address)) = TcpListener::accept(&listener).await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            while handshakes.try_join_next().is_some() {}
            if !port.has_room() {
                let limit = port.connection_limit;
                self.log_failure(address, &io::Error::other(describe_limit(limit)));
                while refusals.try_join_next().is_some() {}
                if refusals.len() < MAX_REFUSALS {
                    let acceptor = Arc::clone(&self.settings.current().for_clients).into();
                    let refusal = refuse_client(acceptor, stream, encode_refusal(port.kind, limit));
                    refusals.spawn(timeout(REFUSAL_TIMEOUT, refusal));
                }
                continue;
            }
            let counted = CountedHandshake::new(&port.process);
            let handshaker = Arc::clone(&self);
            let task = handshakes.spawn(async move {
                match handshaker.accept_session(stream, port.kind).await {
                    Ok(envelope) => counted.post_connection(core, envelope),
                    Err(error) => handshaker.log_failure(address, &error),
                }
            });
            if !port.kind.is_client() {
                self.admit_peer(&mut peers, PendingPeer { address, task });
            }
            // Yields, so that a connection storm on this port does not starve running handshakes
            // and other ports.
            tokio::task::yield_now().await;
            give_way();
        }
    }

    /// Evicts instead of refusing, so that idle connections cannot keep other nodes out.
    fn admit_peer(&self, pending: &mut FairQueue<IpAddr, PendingPeer>, peer: PendingPeer) {
        pending.retain(|peer| !peer.task.is_finished());
        if let Some(evicted) = pending.push(peer.address.ip(), peer) {
            evicted.task.abort();
            let text =
                format!("{MAX_PEER_HANDSHAKES} handshakes are pending; firewall listen.peers");
            self.log_failure(evicted.address, &io::Error::other(text));
        }
    }

    async fn accept_session(&self, stream: TcpStream, kind: ConnKind) -> io::Result<Envelope> {
        configure_accepted(&stream, kind);
        let settings = self.settings.current();
        let config = if kind.is_client() { &settings.for_clients } else { &settings.for_peers };
        let accepting = TlsAcceptor::from(Arc::clone(config)).accept(stream);
        let (stream, connection) = timeout(HANDSHAKE_TIMEOUT, accepting).await??.into_inner();
        admit_connection(stream, connection.into(), kind, &settings.cluster)
    }

    pub(super) async fn dial(
        self: Arc<Self>,
        process: Arc<ProcessState>,
        core: CoreId,
        dial_id: u64,
        address: String,
    ) {
        // The node itself reports addresses that stay unreachable.
        if let Ok(Ok(stream)) = timeout(DIAL_TIMEOUT, TcpStream::connect(&address)).await
            && let Ok(resolved) = stream.peer_addr()
        {
            match self.open_session(stream, &address, ConnKind::Dialed(dial_id)).await {
                Ok(envelope) => {
                    process.connections.fetch_add(1, Ordering::Relaxed);
                    return process.post(core, envelope);
                }
                Err(error) => self.log_failure(resolved, &error),
            }
        }
        process.post(core, Envelope::DialFailed { dial_id });
    }

    async fn open_session(
        &self,
        stream: TcpStream,
        address: &str,
        kind: ConnKind,
    ) -> io::Result<Envelope> {
        stream.set_nodelay(true)?;
        let settings = self.settings.current();
        let connector = TlsConnector::from(Arc::clone(&settings.for_dialing));
        let connecting = connector.connect(parse_server_name(address)?, stream);
        let (stream, connection) = timeout(HANDSHAKE_TIMEOUT, connecting).await??.into_inner();
        admit_connection(stream, connection.into(), kind, &settings.cluster)
    }

    fn log_failure(&self, address: SocketAddr, error: &io::Error) {
        // Load balancers connect and close to see whether a port is open.
        let is_probe =
            matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset);
        if !is_probe && self.refusals.lock().is_ok_and(|mut log| log.admit_line()) {
            let cause = describe_failure(error);
            log_line(format_audit_line(unix_seconds(), "tls-failed", Some(address), "", &cause));
        }
    }

    /// Logs once per second how many failures were omitted; never returns.
    pub(super) async fn log_omitted_failures(&self) {
        loop {
            sleep(Duration::from_secs(1)).await;
            if let Ok(mut log) = self.refusals.lock() {
                log.advance_time(unix_seconds()).into_iter().for_each(log_line);
            }
        }
    }
}

/// Does over TLS what [`crate::rt::refusals`] describes.
async fn refuse_client(acceptor: TlsAcceptor, stream: TcpStream, reply: Vec<u8>) -> io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    stream.read_u8().await?;
    stream.write_all(&reply).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.into_inner().0, &mut tokio::io::sink()).await.map(drop)
}

/// Checks whom the verified certificate names, and prepares the connection for a core.
fn admit_connection(
    stream: TcpStream,
    connection: Connection,
    kind: ConnKind,
    cluster: &str,
) -> io::Result<Envelope> {
    let certificate = connection.peer_certificates().and_then(<[_]>::first);
    let principal =
        certificate.and_then(|der| CertificateInfo::parse(der)?.find_principal(cluster));
    if !kind.is_client() && !matches!(principal, Some(Principal::Node(_))) {
        let text = format!(
            "the certificate is not that of a node of the cluster {cluster}; issue \
             one with `coronet certs create`"
        );
        return Err(io::Error::other(text));
    }
    let stream = stream.into_std()?;
    // On a non-blocking socket the ring's operations would fail instead of wait.
    stream.set_nonblocking(false)?;
    let tls = Some(Box::new(TlsSession::new(connection, principal)));
    Ok(Envelope::Socket { socket: OwnedFd::from(stream), kind, unread: Vec::new(), tls })
}
