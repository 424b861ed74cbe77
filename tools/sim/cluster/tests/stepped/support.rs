//! The node, its clients, and their replies.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use coronet_front_end::FrontEndProtocol;
use coronet_lsm::Options;
use coronet_lsm::env::Env;
use coronet_net::codec::{Hello, PutBody, Request, StatsReply};
use coronet_net::{Op, ParseOutcome, ReplyFrame, ReplyHeader, RequestHeader, Status};
use coronet_ring::gossip::state::Gossip;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::placement::create_table;
use coronet_ring::placement::table::PlacedNode;
use coronet_ring::rpc::{Call, ClientWrite, Durability, Preface, ReplicaError, Reply};
use coronet_ring::{
    Conflicts, Cycle, Epoch, Incarnation, KeyspaceId, NodeId, PartitionId, PartitionMap,
    PlacementTable, Topology,
};
use coronet_server::node::{
    CollectionTask, ConnId, ConnKind, ControlMessage, CoordinatedRequest, CopiedPage, CoreId,
    CoreMessage, IngestionResult, MemberView, NodeCore, OutputState, PlacementView, Shard,
    ShardConfig, ShardRequest, StoredCluster, store_cluster_view,
};
use coronet_sim::{Sim, SimEnv};
use coronet_sim_cluster::SimNodeEnv;
use coronet_sim_cluster::stepped::{MessageQueue, build_cluster_config, open_cores};

use crate::support::build_put;

pub const NODE: NodeId = NodeId(9);
pub const OTHER_NODE: NodeId = NodeId(101);

/// Keys up to 1 KiB, values up to 16 KiB and tiny engines, so that tests reach the limits.
pub fn build_config(cores: u16) -> ShardConfig {
    let engine = Options { max_value_bytes: 64 << 10, ..Options::tiny() };
    let mut config = ShardConfig::new(cores, 64, NODE, Incarnation(77));
    config.limits.max_key_bytes = 1024;
    config.limits.max_value_bytes = 16 << 10;
    // Time passes without ticks here.
    config.limits.max_stall = Duration::from_hours(1000);
    ShardConfig { engine, context_secret: 5, ..config }
}

/// A request about partition 0 of the default keyspace; no fence stops it.
pub fn build_partition_request(request: Call) -> ShardRequest {
    ShardRequest {
        rpc_id: 1,
        keyspace: KeyspaceId::DEFAULT,
        partition: PartitionId(0),
        key: Vec::new(),
        deadline: None,
        topology: u64::MAX,
        cycle: Cycle(0),
        request,
    }
}

pub fn build_apply(write: ClientWrite, hint_for: Option<NodeId>) -> Call {
    Call::Apply { write, preface: Preface::default(), durability: Durability::Durable, hint_for }
}

/// The object that a write has left.
pub fn expect_object(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Applied { write, .. } => write.object,
        other => panic!("expected an applied write, got {other:?}"),
    }
}

pub fn build_definition(name: &str, version: u64, options: &[(&str, &str)]) -> CoreMessage {
    CoreMessage::DefineKeyspace(Box::new(KeyspaceDefinition {
        name: name.to_owned(),
        version,
        author: NODE,
        dropped: false,
        n: 1,
        r: 1,
        w: 1,
        conflicts: Conflicts::Siblings,
        options: options.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
    }))
}

/// Places all partitions on [`NODE`] and [`OTHER_NODE`], each in its own rack.
pub fn place_on_both(epoch: Epoch, replicas: u8) -> PlacementTable {
    let nodes = [NODE, OTHER_NODE].map(|id| PlacedNode { id, rack: id.to_string(), weight: 1 });
    create_table(epoch, build_config(1).partitions, replicas, nodes.into()).unwrap()
}

pub struct TestNode {
    pub sim: Sim,
    pub cores: Vec<NodeCore<SimNodeEnv>>,
    pub map: PartitionMap,
    /// Messages for the core with this address are dropped.
    pub stuck_core: std::cell::Cell<Option<usize>>,
    /// Changes take effect at a restart.
    pub config: ShardConfig,
    base: SimEnv,
    messages: Rc<MessageQueue>,
    next_conn: std::cell::Cell<u64>,
}

#[derive(Debug, Clone)]
pub struct Received {
    pub header: ReplyHeader,
    pub body: Vec<u8>,
}

impl Received {
    pub fn status(&self) -> Status {
        self.header.status
    }
}

impl TestNode {
    pub fn new(cores: u16) -> Self {
        Self::with(build_config(cores))
    }

    pub fn configured(cores: u16, configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let mut config = build_config(cores);
        configure(&mut config);
        Self::with(config)
    }

    /// Starts a node whose control cores share the first data cores.
    pub fn with(config: ShardConfig) -> Self {
        let sim = Sim::new(1);
        let base = sim.node_env("node");
        Self::start(sim, base, config)
    }

    /// Closes the engines and starts the node again on the same disk.
    pub fn restart(self) -> Self {
        for core in &self.cores {
            self.sim.block_on(core.shard().expect("a data core").close()).unwrap();
        }
        let TestNode { sim, base, config, cores, .. } = self;
        drop(cores);
        Self::start(sim, base, config)
    }

    /// Restarts the node with a topology that its control core uses, too.
    pub fn restart_with_topology(self, topology: Topology) -> Self {
        let cluster = build_cluster_config(&self.config, StoredCluster::default());
        let mut gossip = Gossip::new(cluster.me, cluster.bootstrap);
        assert!(gossip.adopt_topology(topology));
        let mut view = Vec::new();
        gossip.encode_snapshot(&mut view);
        self.settle();
        self.sim.block_on(store_cluster_view(&self.base, "/data".as_ref(), &view)).unwrap();
        self.restart()
    }

    fn start(sim: Sim, base: SimEnv, config: ShardConfig) -> Self {
        let messages = Rc::default();
        let cores = open_cores(&sim, &base, &config, &messages).unwrap();
        let map = PartitionMap::new(config.partitions, config.cores).unwrap();
        let next_conn = std::cell::Cell::new(1);
        let stuck_core = std::cell::Cell::new(None);
        let node = TestNode { cores, map, stuck_core, base, config, messages, next_conn, sim };
        // The data cores learn the placement.
        while node.deliver_messages() {}
        node
    }

    /// Sends the data cores a placement with two more nodes; the control core still uses only this
    /// node. The default keyspace must have several replicas.
    pub fn pretend_replicas(&self) {
        let nodes = [NODE, OTHER_NODE, NodeId(102)];
        let placed = nodes.map(|id| PlacedNode { id, rack: format!("rack {id}"), weight: 1 });
        let table = create_table(Epoch(1), self.config.partitions, 3, placed.into());
        let member = |node| MemberView { node, is_reachable: true, latency_class: 0 };
        let view = PlacementView {
            topology: Some(Arc::new(Topology::first(table.unwrap()))),
            members: nodes.map(member).into(),
            ..PlacementView::default()
        };
        for core in &self.cores {
            core.on_core_message(CoreMessage::Placement(view.clone()));
        }
    }

    /// Replays the hints of core 0 for a node; drops all queued messages.
    pub fn has_hint_for(&self, target: NodeId) -> bool {
        self.cores[0].on_core_message(CoreMessage::ReplayHints { target });
        self.advance_time(Duration::from_millis(200));
        let mut sent = self.messages.take().into_iter();
        sent.any(|(_, message)| {
            matches!(message, CoreMessage::Control(ControlMessage::DeliverHint(_)))
        })
    }

    /// Refuses the queued hints as a busy data core does; returns their number.
    pub fn refuse_hints(&self) -> usize {
        let mut refused = 0;
        for (_, message) in self.messages.borrow_mut().iter_mut() {
            if let CoreMessage::StoreHint(ShardRequest { rpc_id, .. }) = *message {
                let response = Reply::Refused(ReplicaError::Busy);
                *message = CoreMessage::Control(ControlMessage::Response { rpc_id, response });
                refused += 1;
            }
        }
        refused
    }

    /// Takes the requests that wait for the control core.
    pub fn take_coordinated(&self) -> Vec<CoordinatedRequest> {
        let mut taken = Vec::new();
        let mut others = VecDeque::new();
        for (to, message) in self.messages.take() {
            match message {
                CoreMessage::Control(ControlMessage::Coordinate(request)) => taken.push(*request),
                message => others.push_back((to, message)),
            }
        }
        self.messages.replace(others);
        taken
    }

    /// Whether core 0 has recorded a disturbance of garbage collection since the last call.
    pub fn take_disturbance(&self) -> bool {
        self.cores[0].on_core_message(CoreMessage::CollectGarbage(CollectionTask::Fence(Cycle(0))));
        self.advance_time(Duration::from_millis(20));
        let mut messages = self.messages.borrow_mut();
        let report = messages.drain(..).find_map(|(_, message)| match message {
            CoreMessage::Control(ControlMessage::Collected(report)) => Some(report),
            _ => None,
        });
        report.unwrap().is_disturbed
    }

    pub fn env(&self) -> &SimEnv {
        &self.base
    }

    /// The first data core.
    pub fn shard(&self) -> &Shard<SimNodeEnv> {
        self.cores[0].shard().unwrap()
    }

    /// A request about the key's partition in the default keyspace; no fence stops it.
    pub fn build_request(&self, key: &[u8], request: Call) -> ShardRequest {
        let partition = self.map.partition_of(key);
        ShardRequest { partition, key: key.to_vec(), ..build_partition_request(request) }
    }

    /// Sends a request to a data core as the control core does; returns the responses.
    pub fn send_shard_request(&self, core: u16, request: ShardRequest) -> Vec<Reply> {
        self.collect_responses(core, request.rpc_id, CoreMessage::ShardRequest(request))
    }

    /// The messages between cores that are not delivered yet, oldest first.
    pub fn take_messages(&self) -> Vec<CoreMessage> {
        self.messages.take().into_iter().map(|(_, message)| message).collect()
    }

    pub fn collect_responses(&self, core: u16, rpc_id: u64, request: CoreMessage) -> Vec<Reply> {
        self.cores[usize::from(core)].on_core_message(request);
        let mut responses = Vec::new();
        for _ in 0..20 {
            let queued: Vec<_> = self.messages.borrow_mut().drain(..).collect();
            for (to, message) in queued {
                match message {
                    CoreMessage::Control(ControlMessage::Response { rpc_id: id, response })
                        if id == rpc_id =>
                    {
                        responses.push(response);
                    }
                    other if to.index() < self.cores.len() => {
                        self.cores[to.index()].on_core_message(other);
                    }
                    _ => {}
                }
            }
            self.advance_time(Duration::from_millis(20));
        }
        responses
    }

    /// Sends a page to core 0 as the control core does; drops all queued messages.
    pub fn ingest_page(&self, page: CopiedPage) -> IngestionResult {
        self.cores[0].on_core_message(CoreMessage::Ingest(Box::new(page)));
        self.advance_time(Duration::from_secs(1));
        let result = self.messages.take().into_iter().find_map(|(_, message)| match message {
            CoreMessage::Control(ControlMessage::Ingested(result)) => Some(result),
            _ => None,
        });
        result.expect("a response")
    }

    pub fn find_key(&self, core: u16, salt: u32) -> Vec<u8> {
        (0_u32..)
            .map(|n| format!("key-{salt}-{n}").into_bytes())
            .find(|key| self.map.core_of_key(key) == CoreId(core))
            .unwrap()
    }

    pub fn connect(&self, core: u16) -> Conn<'_> {
        self.connect_as(core, ConnKind::Client)
    }

    pub fn connect_as(&self, core: u16, kind: ConnKind) -> Conn<'_> {
        let id = ConnId(self.next_conn.get());
        self.next_conn.set(id.0 + 1);
        let conn = Conn { node: self, core, id, next: std::cell::Cell::new(1) };
        conn.core().connect(id, kind);
        conn
    }

    pub fn connect_redis(&self, core: u16) -> Conn<'_> {
        self.connect_as(core, ConnKind::FrontEnd(FrontEndProtocol::Resp))
    }

    /// Connects and completes the HELLO exchange.
    pub fn connect_client(&self, core: u16) -> Conn<'_> {
        let conn = self.connect(core);
        let hello = Request::Hello(Hello::new(CoreId::ANY, "test"));
        assert_eq!(conn.call(&hello).status(), Status::Ok);
        conn
    }

    /// Delivers queued messages once; returns whether there were any.
    pub fn deliver_messages(&self) -> bool {
        // The shell does so at the end of each turn.
        self.cores.iter().for_each(NodeCore::flush_own_messages);
        self.cores.iter().filter_map(NodeCore::shard).for_each(|shard| shard.flush_messages());
        let queued: Vec<_> = self.messages.borrow_mut().drain(..).collect();
        let any = !queued.is_empty();
        for (to, message) in queued {
            if self.stuck_core.get() != Some(to.index()) {
                self.cores[to.index() % self.cores.len()].on_core_message(message);
            }
        }
        any
    }

    /// Runs disks, tasks and messages until all are idle.
    pub fn settle(&self) {
        for _ in 0..4 {
            while self.deliver_messages() {}
            self.advance_time(Duration::from_millis(200));
        }
        while self.deliver_messages() {}
    }

    /// Advances time without delivering messages between cores.
    pub fn advance_time(&self, duration: Duration) {
        self.sim.block_on(self.base.sleep(duration));
    }

    /// Like [`Self::settle`], with ticks for requests that wait for a timeout or the disk.
    pub fn settle_and_tick(&self) {
        for _ in 0..4 {
            self.settle();
            self.tick_after(Duration::from_millis(50));
        }
        self.settle();
    }

    /// Advances time, then ticks every core.
    pub fn tick_after(&self, duration: Duration) {
        self.advance_time(duration);
        self.cores.iter().for_each(NodeCore::tick);
    }
}

pub struct Conn<'n> {
    pub node: &'n TestNode,
    core: u16,
    pub id: ConnId,
    next: std::cell::Cell<u64>,
}

impl Conn<'_> {
    pub fn core(&self) -> &NodeCore<SimNodeEnv> {
        &self.node.cores[usize::from(self.core)]
    }

    pub fn shard(&self) -> &Shard<SimNodeEnv> {
        self.core().shard().unwrap()
    }

    /// A header with a new request id.
    pub fn header(&self) -> RequestHeader {
        let id = self.next.get();
        self.next.set(id + 1);
        RequestHeader::new(Op::Ping, id)
    }

    pub fn send_bytes(&self, bytes: &[u8]) {
        self.core().receive(self.id, bytes);
    }

    pub fn send(&self, header: &RequestHeader, request: &Request<'_>) {
        let mut bytes = Vec::new();
        request.encode(header, None, &mut bytes);
        self.send_bytes(&bytes);
    }

    pub fn send_put(&self, key: &[u8], value: &[u8]) {
        self.send(&self.header(), &build_put(key, value));
    }

    /// Encodes the request `count` times, each with a new request id.
    pub fn encode(&self, request: &Request<'_>, count: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for _ in 0..count {
            request.encode(&self.header(), None, &mut bytes);
        }
        bytes
    }

    /// Takes the connection's output and empties the core's list of dirty connections.
    pub fn take(&self) -> (Vec<u8>, OutputState) {
        while self.core().next_dirty().is_some() {}
        let mut out = Vec::new();
        let state = self.core().take_output(self.id, &mut out);
        (out, state)
    }

    /// Returns the connection's state and discards its output.
    pub fn take_state(&self) -> OutputState {
        self.take().1
    }

    /// Sends text, runs the node until it is idle and returns what the client gets.
    pub fn exchange_text(&self, text: impl AsRef<[u8]>) -> String {
        self.send_bytes(text.as_ref());
        let mut received = Vec::new();
        let mut idle_rounds = 0;
        // Output that is taken may make room for further requests.
        while idle_rounds < 3 {
            self.node.settle();
            let output = self.take().0;
            idle_rounds = if output.is_empty() { idle_rounds + 1 } else { 0 };
            received.extend(output);
        }
        String::from_utf8(received).expect("text")
    }

    /// Takes the connection's output, which must be whole replies.
    pub fn take_replies(&self) -> Vec<Received> {
        parse_replies(&self.take().0)
    }

    pub fn take_statuses(&self) -> Vec<Status> {
        self.take_replies().iter().map(Received::status).collect()
    }

    /// Sends a request, runs the node until it is idle and returns the last reply.
    pub fn call_with(&self, header: &RequestHeader, request: &Request<'_>) -> Received {
        self.send(header, request);
        self.node.settle();
        self.take_replies().pop().expect("a reply")
    }

    pub fn call(&self, request: &Request<'_>) -> Received {
        self.call_with(&self.header(), request)
    }

    pub fn put(&self, key: &[u8], value: &[u8]) -> Received {
        self.put_with(key, value, b"")
    }

    pub fn put_with(&self, key: &[u8], value: &[u8], context: &[u8]) -> Received {
        self.call(&Request::Put(PutBody { key, context, value }))
    }

    pub fn fetch_stats(&self) -> StatsReply {
        StatsReply::decode(&self.call(&Request::Stats).body).unwrap()
    }

    pub fn get(&self, key: &[u8]) -> Received {
        self.call(&Request::Get { key })
    }
}

pub fn parse_replies(mut bytes: &[u8]) -> Vec<Received> {
    let mut found = Vec::new();
    while !bytes.is_empty() {
        match ReplyFrame::parse(bytes, u32::MAX).expect("well-formed reply") {
            ParseOutcome::Frame { frame, consumed } => {
                found.push(Received { header: frame.header, body: frame.body.to_vec() });
                bytes = &bytes[consumed..];
            }
            ParseOutcome::Incomplete { .. } => panic!("truncated reply"),
        }
    }
    found
}

pub fn decode_values(reply: &Received) -> Vec<Vec<u8>> {
    let siblings = coronet_net::codec::GetReply::decode(&reply.body).expect("siblings");
    siblings.iter().map(|sibling| sibling.value.to_vec()).collect()
}

pub fn decode_context(reply: &Received) -> Vec<u8> {
    coronet_net::codec::GetReply::decode(&reply.body).expect("siblings").context().to_vec()
}
