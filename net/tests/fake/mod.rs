//! Scripted node for client tests, on a real loopback socket.

mod replies;

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use coronet_net::client::Client;
use coronet_net::codec::{
    ErrorReply, GetReplyWriter, Hello, HelloReply, PutReply, Request, TopologyNode, TopologyReply,
};
use coronet_net::{
    ErrorCode, Limits, Op, ParseOutcome, ReplyFlags, ReplyHeader, RequestFlags, RequestFrame,
    RequestHeader, Status,
};
use coronet_ring::placement::create_table;
use coronet_ring::{CoreId, Epoch, Hlc, Incarnation, NodeId, PlacedNode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;

pub use replies::{build_sibling, encode_frame};

#[derive(Debug, Clone)]
pub struct ReceivedRequest {
    pub header: RequestHeader,
    pub token: Option<[u8; 16]>,
    pub body: Vec<u8>,
}

impl ReceivedRequest {
    pub fn decode(&self) -> Request<'_> {
        let frame =
            RequestFrame { header: self.header, token: self.token.as_ref(), body: &self.body };
        Request::decode(&frame, &Limits::default()).unwrap()
    }

    pub fn is_retry(&self) -> bool {
        self.header.flags.contains(RequestFlags::RETRY)
    }

    pub fn key(&self) -> &[u8] {
        match self.decode() {
            Request::Get { key } | Request::Route { key } => key,
            Request::Put(put) => put.key,
            Request::Delete(delete) => delete.key,
            other => panic!("{other:?} has no key"),
        }
    }
}

/// What the node announces in its HELLO and TOPOLOGY replies.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    pub cores: u16,
    pub partitions: u32,
    pub in_flight: u32,
    pub limits: Limits,
    pub node_id: NodeId,
    pub epoch: Epoch,
    /// What the node's clock shows in each reply to HELLO.
    pub wall_micros: u64,
    pub features: u64,
    /// `None` for a standalone node.
    pub topology: Option<TopologyReply>,
}

impl NodeConfig {
    fn build_topology(&self) -> TopologyReply {
        self.topology.clone().unwrap_or_else(|| {
            let id = self.node_id;
            let cores = self.cores;
            let rack = "r".to_owned();
            let placed = vec![PlacedNode { id, rack: rack.clone(), weight: 1 }];
            let placed = create_table(self.epoch, self.partitions, 1, placed).unwrap();
            let mut table = Vec::new();
            placed.encode(&mut table);
            let address = "127.0.0.1:1".to_owned(); // clients ignore this address
            let node = TopologyNode { id, alive: true, cores, address, rack };
            let nodes = vec![node];
            TopologyReply { replicas: 1, is_standalone: true, nodes, table, missing: Vec::new() }
        })
    }
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            cores: 1,
            partitions: 64,
            in_flight: 1024,
            limits: Limits::default(),
            node_id: NodeId(42),
            epoch: Epoch(1),
            wall_micros: 1_000_000,
            features: HelloReply::FEATURES,
            topology: None,
        }
    }
}

/// One accepted connection.
pub struct FakeConn {
    stream: TcpStream,
    input: Vec<u8>,
    /// Shared with the node, so it reflects later calls of `set_config`.
    node_config: Arc<Mutex<NodeConfig>>,
    /// Configuration when the connection was accepted.
    config: NodeConfig,
    /// Number of connections accepted before this one.
    pub number: usize,
    /// Core requested in HELLO; 0 if the client left the choice to the node.
    pub core: CoreId,
    /// Number of socket reads since the last TOPOLOGY request.
    pub reads: usize,
}

impl FakeConn {
    /// Returns the next request, or `None` once the client closed the connection. Handles TOPOLOGY
    /// and HELLO itself.
    pub async fn next(&mut self) -> Option<ReceivedRequest> {
        loop {
            let request = self.read_frame().await?;
            if request.header.op == Op::Hello {
                self.reply_to_hello(&request).await;
                continue;
            }
            if request.header.op != Op::Topology {
                return Some(request);
            }
            let topology = self.node_config.lock().unwrap().build_topology();
            self.reply(&request, Status::Ok, |body| topology.write(body)).await;
            self.reads = 0;
        }
    }

    async fn read_frame(&mut self) -> Option<ReceivedRequest> {
        loop {
            let parsed = RequestFrame::parse(&self.input, self.config.limits.max_frame).unwrap();
            if let ParseOutcome::Frame { frame, consumed } = parsed {
                let request = ReceivedRequest {
                    header: frame.header,
                    token: frame.token.copied(),
                    body: frame.body.to_vec(),
                };
                self.input.drain(..consumed);
                return Some(request);
            }
            self.reads += 1;
            self.input.reserve(64 << 10);
            if self.stream.read_buf(&mut self.input).await.unwrap_or(0) == 0 {
                return None;
            }
        }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        // A failed write is expected in tests whose client disconnects early.
        let _ = self.stream.write_all(bytes).await;
    }

    pub async fn reply(
        &mut self,
        request: &ReceivedRequest,
        status: Status,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        self.reply_with(request, status, ReplyFlags::NONE, body).await;
    }

    pub async fn reply_with(
        &mut self,
        request: &ReceivedRequest,
        status: Status,
        flags: ReplyFlags,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut header =
            ReplyHeader::new(request.header.op.to_u8(), request.header.request_id, status);
        header.flags = flags;
        header.epoch = self.node_config.lock().unwrap().epoch;
        let bytes = encode_frame(&header, body);
        self.send(&bytes).await;
    }

    pub async fn reply_value(&mut self, request: &ReceivedRequest, value: &[u8]) {
        self.reply(request, Status::Ok, |body| {
            let mut reply = GetReplyWriter::new(body);
            reply.push(build_sibling(Hlc(1), value));
            reply.finish(|context| context.extend_from_slice(b"context"));
        })
        .await;
    }

    pub async fn reply_written(&mut self, request: &ReceivedRequest) {
        self.reply(request, Status::Ok, |body| PutReply::write(body, Hlc(7), |_| {})).await;
    }

    pub async fn reply_error(
        &mut self,
        request: &ReceivedRequest,
        code: ErrorCode,
        retry_after_ms: u32,
    ) {
        self.reply(request, code.into(), |body| {
            ErrorReply { retry_after_ms, text: "as scripted" }.write(body);
        })
        .await;
    }

    async fn accept_handshake(&mut self) -> bool {
        let Some(request) = self.read_frame().await else { return false };
        assert_eq!(request.header.op, Op::Hello);
        let hello = Hello::decode(&request.body).unwrap();
        assert_ne!(hello.features & Hello::ASCENDING_IDS, 0, "refused uploads would be copied");
        self.core = match hello.wanted_core {
            CoreId::ANY => CoreId(0),
            wanted => wanted,
        };
        self.reply_to_hello(&request).await;
        true
    }

    async fn reply_to_hello(&mut self, request: &ReceivedRequest) {
        let reply = HelloReply {
            version: 1,
            core: self.core,
            partitions: self.config.partitions,
            epoch: self.config.epoch,
            node_id: self.config.node_id,
            incarnation: Incarnation(1),
            features: self.config.features,
            limits: self.config.limits,
            in_flight: self.config.in_flight,
            ports: vec![4720; usize::from(self.config.cores)],
            wall_micros: self.node_config.lock().unwrap().wall_micros,
        };
        self.reply(request, Status::Ok, |body| reply.write(body)).await;
    }
}

/// A plain value that never expires.
/// Refuses every request with `code`.
pub async fn refuse_requests(mut conn: FakeConn, code: ErrorCode, retry_after_ms: u32) {
    while let Some(request) = conn.next().await {
        conn.reply_error(&request, code, retry_after_ms).await;
    }
}

/// Any port of a loopback address that no other test uses. On a shared address, the node of another
/// test could get a port that was closed, and answer in place of the node that had it.
pub fn allocate_address() -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let number = NEXT.fetch_add(1, Ordering::SeqCst);
    format!("127.1.{}.{}:0", number / 250, number % 250 + 1)
}

pub struct FakeNode {
    pub address: String,
    accepted: Arc<AtomicUsize>,
    config: Arc<Mutex<NodeConfig>>,
    tasks: Arc<Mutex<Vec<AbortHandle>>>,
}

impl FakeNode {
    /// Starts a node on any port. Runs `serve` for every connection after the handshake.
    pub async fn start<F, S>(config: NodeConfig, serve: S) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(FakeConn) -> F + Send + Sync + 'static,
    {
        Self::start_at(&allocate_address(), config, serve).await
    }

    /// Starts a node with the default configuration, and connects a client with the default settings.
    pub async fn start_with_client<F, S>(serve: S) -> (Self, Client)
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(FakeConn) -> F + Send + Sync + 'static,
    {
        let node = Self::start(NodeConfig::default(), serve).await;
        let client = Client::connect(&node.address).await.unwrap();
        (node, client)
    }

    pub async fn start_at<F, S>(address: &str, config: NodeConfig, serve: S) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(FakeConn) -> F + Send + Sync + 'static,
    {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let accepted = Arc::new(AtomicUsize::new(0));
        let config = Arc::new(Mutex::new(config));
        let accepted_count = Arc::clone(&accepted);
        let node_config = Arc::clone(&config);
        let serve = Arc::new(serve);
        let tasks: Arc<Mutex<Vec<AbortHandle>>> = Arc::default();
        let conn_tasks = Arc::clone(&tasks);
        let accept_task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut conn = FakeConn {
                    stream,
                    input: Vec::new(),
                    node_config: Arc::clone(&node_config),
                    config: node_config.lock().unwrap().clone(),
                    number: accepted_count.fetch_add(1, Ordering::SeqCst),
                    core: CoreId::ANY,
                    reads: 0,
                };
                let serve = Arc::clone(&serve);
                let conn_task = tokio::spawn(async move {
                    if conn.accept_handshake().await {
                        conn.reads = 0;
                        serve(conn).await;
                    }
                });
                conn_tasks.lock().unwrap().push(conn_task.abort_handle());
            }
        });
        tasks.lock().unwrap().push(accept_task.abort_handle());
        Self { address, accepted, config, tasks }
    }

    /// Closes the port and all connections.
    pub async fn stop(&self) {
        self.tasks.lock().unwrap().iter().for_each(AbortHandle::abort);
        while TcpStream::connect(&self.address).await.is_ok() {
            tokio::task::yield_now().await;
        }
    }

    /// Number of connections accepted so far.
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::SeqCst)
    }

    pub fn config(&self) -> NodeConfig {
        self.config.lock().unwrap().clone()
    }

    /// Affects future connections, and the clock, epoch and topology in replies on open ones.
    pub fn set_config(&self, config: NodeConfig) {
        *self.config.lock().unwrap() = config;
    }
}
