//! One node: its address, its layout, and one connection per data core.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use coronet_model::{CoreId, NodeId, PartitionId, PartitionMap, key_hash};
use tokio::net::TcpStream;

use super::address::Address;
use super::builder::ClientBuilder;
use super::call::Target;
use super::host::{Instant, timeout_at, with_simulated};
use super::layout::Layout;
use super::link::Link;
use super::probe::Probe;
use super::topology::Topology;
use super::{ClientError, lock};
use crate::codec::{CredentialsBuf, ErrorReply, Hello, Request, TopologyReply};
use crate::error::{ErrorCode, Status};
use crate::frame::RequestHeader;

/// How long other nodes are preferred after a failure of this one.
const NODE_FAILURE_BACKOFF: Duration = Duration::from_secs(1);

/// The connection to one core, if there is one.
#[derive(Debug, Default)]
struct LinkSlot {
    link: Mutex<Option<Arc<Link>>>,
    /// Held while a connection is being opened, so that concurrent requests open only one.
    opening: tokio::sync::Mutex<()>,
}

impl LinkSlot {
    fn current_link(&self) -> Option<Arc<Link>> {
        lock(&self.link).as_ref().filter(|link| link.is_open()).cloned()
    }
}

#[derive(Debug)]
pub(super) struct Node {
    pub id: NodeId,
    pub address: Address,
    /// Number of data cores according to the topology; replaced by the layout once connected.
    announced_cores: u16,
    /// Whether the node belongs to a cluster. Its address must then lead to the same node id,
    /// because a different node may belong to another cluster. A standalone node may come back with
    /// a new id.
    pub is_member: AtomicBool,
    layout: Mutex<Option<Arc<Layout>>>,
    links: Mutex<BTreeMap<CoreId, Arc<LinkSlot>>>,
    backoff_until: Mutex<Option<Instant>>,
    /// When another node last answered a read for which this one had sent nothing.
    silent_at: Mutex<Option<Instant>>,
    has_lost_connection: AtomicBool,
    pub probe: Mutex<Probe>,
}

impl Node {
    /// Creates a member of a cluster without connecting to it.
    pub fn member(id: NodeId, address: Address, announced_cores: u16) -> Self {
        Self {
            id,
            address,
            announced_cores,
            is_member: AtomicBool::new(true),
            layout: Mutex::default(),
            links: Mutex::default(),
            backoff_until: Mutex::default(),
            silent_at: Mutex::default(),
            has_lost_connection: AtomicBool::default(),
            probe: Mutex::default(),
        }
    }

    /// Connects to any core of the node at `address`.
    pub async fn connect(
        settings: &ClientBuilder,
        address: Address,
    ) -> Result<(Self, Arc<Layout>), ClientError> {
        let deadline = Instant::now() + settings.connect_timeout;
        let (link, layout, core) =
            open_link(settings, &address, address.port, CoreId::ANY, deadline).await?;
        let slot = LinkSlot { link: Mutex::new(Some(Arc::new(link))), ..LinkSlot::default() };
        let layout = Arc::new(layout);
        let node = Self {
            id: layout.node_id(),
            address,
            announced_cores: layout.cores(),
            is_member: AtomicBool::new(false),
            layout: Mutex::new(Some(Arc::clone(&layout))),
            links: Mutex::new(BTreeMap::from([(core, Arc::new(slot))])),
            backoff_until: Mutex::default(),
            silent_at: Mutex::default(),
            has_lost_connection: AtomicBool::default(),
            probe: Mutex::default(),
        };
        Ok((node, layout))
    }

    /// The layout from the most recent connection.
    pub fn layout(&self) -> Option<Arc<Layout>> {
        lock(&self.layout).clone()
    }

    /// Makes requests prefer other nodes for [`NODE_FAILURE_BACKOFF`].
    pub fn back_off(&self, cause: &ClientError) {
        let is_lost = matches!(cause, ClientError::ConnectionLost { .. });
        self.has_lost_connection.store(is_lost, Ordering::Relaxed);
        *lock(&self.backoff_until) = Some(Instant::now() + NODE_FAILURE_BACKOFF);
    }

    /// Whether the node failed within the last [`NODE_FAILURE_BACKOFF`].
    pub fn is_backed_off(&self) -> bool {
        lock(&self.backoff_until).is_some_and(|until| Instant::now() < until)
    }

    pub fn mark_silent(&self) {
        *lock(&self.silent_at) = Some(Instant::now());
    }

    /// Whether it was marked within the last [`NODE_FAILURE_BACKOFF`], and has sent nothing since.
    pub fn is_silent(&self) -> bool {
        let age = lock(&self.silent_at).map(Instant::elapsed);
        age.is_some_and(|age| age < NODE_FAILURE_BACKOFF && !self.has_received_within(age))
    }

    pub fn has_received_within(&self, time: Duration) -> bool {
        let links = lock(&self.links);
        links.values().filter_map(|slot| slot.current_link()).any(|it| it.has_received_within(time))
    }

    /// Whether the last failure was a broken connection, so that a new one may work.
    pub fn can_reconnect(&self) -> bool {
        self.has_lost_connection.load(Ordering::Relaxed)
    }

    pub fn is_connected(&self) -> bool {
        lock(&self.links).values().any(|slot| slot.current_link().is_some())
    }

    /// Returns the partition of a target and the core of this node that owns it. Uses `partitions`,
    /// the number of partitions in the placement table, until the node's layout is known.
    pub fn locate_target(
        &self,
        target: Target<'_>,
        partitions: Option<u32>,
    ) -> (PartitionId, CoreId) {
        let announced = || PartitionMap::new(partitions?, self.announced_cores.max(1)).ok();
        let map = self.layout().map(|layout| layout.map()).or_else(announced);
        match (target, map) {
            (Target::Core(core), _) => (PartitionId::NONE, core),
            (Target::AnyNode, _) => (PartitionId::NONE, CoreId(0)),
            (Target::Key(key), Some(map)) => {
                let partition = map.partition_of_hash(key_hash(key));
                (partition, map.core_of(partition))
            }
            (Target::Partition(partition), Some(map)) => (partition, map.core_of(partition)),
            (Target::Key(_), None) => (PartitionId::NONE, CoreId::ANY),
            (Target::Partition(partition), None) => (partition, CoreId::ANY),
        }
    }

    /// Returns the connection to a core, opening one if necessary.
    pub async fn acquire_link(
        &self,
        settings: &ClientBuilder,
        core: CoreId,
        deadline: Instant,
    ) -> Result<Arc<Link>, ClientError> {
        let slot = Arc::clone(lock(&self.links).entry(core).or_default());
        if let Some(link) = slot.current_link() {
            return Ok(link);
        }
        let timed_out = |_| ClientError::Timeout { possibly_applied: false };
        let _opening = timeout_at(deadline, pin!(slot.opening.lock())).await.map_err(timed_out)?;
        if let Some(link) = slot.current_link() {
            return Ok(link);
        }
        let deadline = deadline.min(Instant::now() + settings.connect_timeout);
        let dialed = self.address.port;
        let port = self.layout().map_or(dialed, |layout| layout.choose_port(core, dialed));
        let (link, layout, _) = open_link(settings, &self.address, port, core, deadline).await?;
        if self.is_member.load(Ordering::Relaxed) && layout.node_id() != self.id {
            let cause = std::io::Error::other(format!(
                "node {} responds at this address, expected node {}: check its advertised address",
                layout.node_id(),
                self.id
            ));
            return Err(to_connect_error(&self.address, port, cause));
        }
        *lock(&self.layout) = Some(Arc::new(layout));
        *lock(&self.backoff_until) = None;
        let link = Arc::new(link);
        *lock(&slot.link) = Some(Arc::clone(&link));
        Ok(link)
    }

    /// Fetches the cluster's topology; `None` if the node is standalone.
    pub async fn fetch_topology(
        &self,
        settings: &ClientBuilder,
    ) -> Result<Option<Topology>, ClientError> {
        let deadline = Instant::now() + settings.connect_timeout;
        let open = lock(&self.links).values().find_map(|slot| slot.current_link());
        let link = match open {
            Some(link) => link,
            None => self.acquire_link(settings, CoreId(0), deadline).await?,
        };
        let timeout_us = u32::try_from(settings.connect_timeout.as_micros()).unwrap_or(u32::MAX);
        let call = link.call(|id, out| {
            let request = Request::Topology;
            let mut header = RequestHeader::new(request.op(), id);
            header.deadline_us = timeout_us.max(1);
            request.encode(&header, None, out);
        });
        let reply = match timeout_at(deadline, pin!(call)).await {
            Ok(Ok(replies)) => replies.last,
            Ok(Err(_)) => return Err(ClientError::ConnectionLost { possibly_applied: false }),
            Err(_) => {
                link.close_if_stalled(settings.stall_timeout);
                return Err(ClientError::Timeout { possibly_applied: false });
            }
        };
        match reply.header.status {
            Status::Error(code) => {
                let text = ErrorReply::decode(&reply.body).unwrap_or_default().text.to_owned();
                Err(ClientError::Server { code, text, possibly_applied: false })
            }
            Status::Ok | Status::NotFound => {
                let topology = TopologyReply::decode(&reply.body)?;
                match topology.is_standalone {
                    true => Ok(None),
                    false => Topology::new(topology).map(Some),
                }
            }
        }
    }
}

pub(super) fn build_hello(settings: &ClientBuilder, core: CoreId) -> Hello<'_> {
    let credentials = settings.credentials.as_ref().map(CredentialsBuf::as_credentials);
    let features = Hello::CURRENT_REPLIES | Hello::DISMISSAL | Hello::ASCENDING_IDS;
    Hello { credentials, features, ..Hello::new(core, &settings.name) }
}

fn to_connect_error(address: &Address, port: u16, source: std::io::Error) -> ClientError {
    ClientError::Connect {
        address: format!("{}:{port}", address.host),
        source: Arc::new(source),
        possibly_applied: false,
    }
}

fn check_plain_login(hello: &Hello<'_>, node: IpAddr) -> std::io::Result<()> {
    if hello.credentials.is_none() || node.is_loopback() {
        return Ok(());
    }
    let text = "a password is sent to other machines only over TLS: enable TLS";
    Err(std::io::Error::new(std::io::ErrorKind::InvalidData, text))
}

/// Opens a connection and requests `core`. Returns the node's layout and the core that serves the
/// connection.
async fn open_link(
    settings: &ClientBuilder,
    address: &Address,
    port: u16,
    core: CoreId,
    deadline: Instant,
) -> Result<(Link, Layout, CoreId), ClientError> {
    let failed = |source: std::io::Error| to_connect_error(address, port, source);
    let opening = async {
        let hello = build_hello(settings, core);
        if let Some(stream) = with_simulated(|host| host.connect(&address.host)) {
            let stream = stream.map_err(failed)?;
            let (link, reply) = Link::open(stream, &hello, settings.max_in_flight).await?;
            return Ok((link, Layout::new(&reply)?, reply.core));
        }
        let stream = TcpStream::connect((address.host.as_str(), port)).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        #[cfg(feature = "tls")]
        if let Some(config) = &settings.tls {
            let stream =
                super::tls::encrypt_stream(config, &address.host, stream).await.map_err(failed)?;
            let (link, reply) = Link::open(stream, &hello, settings.max_in_flight).await?;
            return Ok((link, Layout::new(&reply)?, reply.core));
        }
        check_plain_login(&hello, stream.peer_addr().map_err(failed)?.ip()).map_err(failed)?;
        let (link, reply) = Link::open(stream, &hello, settings.max_in_flight).await?;
        Ok((link, Layout::new(&reply)?, reply.core))
    };
    match timeout_at(deadline, pin!(opening)).await {
        Ok(Err(ClientError::Server { code: code @ ErrorCode::Unauthenticated, text, .. })) => {
            let text = format!("{text} (at {}:{port})", address.host);
            Err(ClientError::Server { code, text, possibly_applied: false })
        }
        Ok(opened) => opened,
        Err(_) => Err(failed(std::io::ErrorKind::TimedOut.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_not_sent_to_another_machine_without_tls() {
        let settings = ClientBuilder::new().password("shop", "secret");
        let check =
            |ip: [u8; 4]| check_plain_login(&build_hello(&settings, CoreId::ANY), ip.into());
        assert!(check([127, 0, 0, 1]).is_ok() && check([192, 0, 2, 1]).is_err());
    }
}
