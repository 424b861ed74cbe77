//! What every control core runs: coordinators, peer links, and the requests of other nodes.
//!
//! [`Coordination`] owns the running coordinators, all pending RPCs, the measured latencies, the
//! refused hints and the lanes of its core. Placement and cycle are copies that its owner updates.
//!
//! A data core that cannot serve a client request alone sends it here, with its own part already
//! done. [`client_requests`] starts a coordinator, whose effects [`effects`] carries out: requests
//! to replicas, on this node's data cores or over a peer link ([`rpc`]), read repairs, hints, and
//! the outcome, which the core of the connection encodes. [`requests`] holds the running
//! coordinators, their timers and pending RPCs, and bounds them: beyond 100,000 requests, 512 MiB
//! in total or 64 MiB without a reply, a request is refused as "busy", and so is a read whose
//! copies exceed the 512 MiB. [`admission`] checks the requests of other nodes. Healthy requests
//! need no coordinator: they take the [`fast`] path, or are [`direct`] rounds. The proposers of conditional operations
//! wait for their [`turns`] and for the [`round_window`], or ride with one that has both. Their
//! [`steps`] share the batches of the fast path. The [`forwarders`] of such operations learn whether
//! these still wait.
//!
//! Guarantees: a client request gets one outcome. Only the node that got a request can respond to
//! it. An RPC of a background job ends with its response, its timeout or its link. Coordination
//! calls no component above it: what concerns them leaves as a [`CoordinationEvent`].

mod admission;
mod client_requests;
mod departure;
mod direct;
mod effects;
mod explain;
mod fast;
mod forwarders;
mod latency;
mod pending_rpc;
mod refused_hints;
mod requests;
mod rpc;
mod secondaries;
mod steps;
mod turns;

use std::collections::VecDeque;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_peer::{PeerHandshake, PeerMessage};
use coronet_ring::rpc::Reply;
use coronet_ring::{Cycle, Micros, NodeId, PartitionMap};

use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::peers::{InboundRequest, LaneId, Lanes, LinkEvent, PeerLinks};
use crate::node::counters::CoordinationCounters;
use crate::node::message::outbox::Outbox;
use crate::node::message::{ControlBatch, LinkPlan};
use crate::node::overload::round_window::RoundWindow;
use crate::node::replica_sets::{PlacementView, ReplicaSets};
use crate::node::{ControlId, NodeEnv};
pub(super) use admission::Admission;
use departure::Departures;
use direct::DirectRounds;
use fast::{InboundRecords, OwnRequests};
use forwarders::Forwarders;
use latency::Latencies;
pub(super) use pending_rpc::{BACKGROUND_RPC_TIMEOUT, InventoryRpc, RpcPurpose, SessionRpc};
use refused_hints::RefusedHints;
use requests::{Coordinators, Input};
pub(super) use rpc::{OutgoingRequest, build_merge_request};
pub(super) use secondaries::Secondaries;
use turns::Turns;

/// How often RPCs expire, latencies decay and refused hints are stored again.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// An event that concerns the whole node, which the owner of the coordination handles.
pub(super) enum CoordinationEvent {
    /// A link of any lane has come up or gone down.
    LinksChanged,
    /// The pending RPCs to a node were dropped together with a link.
    RpcsFailed(NodeId),
    /// Bytes have arrived on the primary lane.
    Contact(NodeId),
    /// The primary lane can now send to the node.
    Connected(NodeId),
    /// The node has dialed the primary lane.
    DialedBy(NodeId),
    /// A message that is neither request nor response.
    Message {
        from: NodeId,
        message: PeerMessage,
    },
    /// The response to an RPC of a background job.
    Response {
        from: NodeId,
        purpose: RpcPurpose,
        response: Reply,
    },
    ResponseLost(RpcPurpose),
}

pub(super) struct Coordination<E: NodeEnv> {
    env: E,
    me: NodeId,
    partition_map: PartitionMap,
    admission: Admission,
    /// Placement and reachability as the primary control core has published them.
    replica_sets: ReplicaSets,
    lanes: Lanes,
    requests: Coordinators,
    turns: Turns,
    forwarders: Forwarders,
    round_window: RoundWindow,
    fast_requests: OwnRequests<E>,
    direct: DirectRounds,
    inbound_records: InboundRecords<E>,
    outbox: Outbox<ControlBatch>,
    /// Reused for the responses to steps that arrive together, each with its RPC id.
    step_replies: Vec<(u64, Reply)>,
    latencies: Latencies,
    refused_hints: RefusedHints,
    departures: Departures,
    events: VecDeque<CoordinationEvent>,
    has_timer_task: bool,
    next_maintenance: Nanos,
}

impl<E: NodeEnv> Coordination<E> {
    pub(super) fn new(
        env: E,
        control: ControlId,
        config: &ClusterConfig,
        partition_map: PartitionMap,
        handshake: PeerHandshake,
    ) -> Self {
        Coordination {
            fast_requests: OwnRequests::new(env.clone(), partition_map.cores()),
            direct: DirectRounds::new(control),
            inbound_records: InboundRecords::new(env.clone(), control, partition_map),
            outbox: Outbox::new(partition_map.cores().into()),
            step_replies: Vec::new(),
            env,
            me: config.node_id(),
            partition_map,
            admission: Admission::new(partition_map, config.max_key_bytes),
            replica_sets: ReplicaSets::new(config.node_id()),
            lanes: Lanes::new(control, config.to_control_layout(partition_map), handshake),
            requests: Coordinators::new(control),
            turns: Turns::default(),
            forwarders: Forwarders::default(),
            round_window: RoundWindow::new(),
            latencies: Latencies::default(),
            refused_hints: RefusedHints::default(),
            departures: Departures::default(),
            events: VecDeque::new(),
            has_timer_task: false,
            next_maintenance: Nanos(0),
        }
    }

    pub(super) fn env(&self) -> &E {
        &self.env
    }

    pub(super) fn me(&self) -> NodeId {
        self.me
    }

    pub(super) fn replica_sets(&self) -> &ReplicaSets {
        &self.replica_sets
    }

    pub(super) fn set_placement(&mut self, view: PlacementView) {
        self.replica_sets.update(view);
    }

    pub(super) fn admission(&self) -> &Admission {
        &self.admission
    }

    pub(super) fn set_cycle(&mut self, cycle: Cycle) {
        self.admission.set_cycle(cycle);
    }

    pub(super) fn set_link_plan(&mut self, plan: LinkPlan) {
        self.lanes.set_plan(plan, self.env.now());
    }

    pub(super) fn lanes(&self) -> &Lanes {
        &self.lanes
    }

    pub(super) fn lanes_mut(&mut self) -> &mut Lanes {
        &mut self.lanes
    }

    /// The links of the first lane. On the primary control core they carry gossip and the RPCs of
    /// background jobs.
    pub(super) fn links(&self) -> &PeerLinks {
        self.lanes[LaneId::FIRST].links()
    }

    pub(super) fn links_mut(&mut self) -> &mut PeerLinks {
        self.lanes[LaneId::FIRST].links_mut()
    }

    pub(super) fn is_overloaded(&self) -> bool {
        !self.requests.has_room_for(0)
    }

    pub(super) fn latency_class(&self, node: NodeId) -> u8 {
        self.latencies.class(node)
    }

    pub(super) fn has_refused_hints(&self) -> bool {
        !self.refused_hints.is_empty()
    }

    pub(super) fn is_delivering_hints_to(&self, node: NodeId) -> bool {
        self.requests.is_delivering_hints_to(node)
    }

    pub(super) fn counters(&self) -> CoordinationCounters {
        let mut counters = self.requests.counters();
        counters.requests_running +=
            (self.fast_requests.count_requests() + self.direct.len()) as u64;
        counters.rpcs_in_flight +=
            (self.fast_requests.count_rpcs() + self.inbound_records.count_rpcs()) as u64;
        counters
    }

    pub(super) fn count_in_flight(&self) -> usize {
        self.requests.len()
            + self.fast_requests.count_requests()
            + self.direct.len()
            + self.requests.list_unstored_hints().count()
            + self.refused_hints.count_hints()
            + self.departures.count_awaited(self.env.now())
    }

    pub(super) fn announce_departure(&mut self) {
        self.departures.announce(&mut self.lanes, self.env.now());
    }

    fn confirm_departures(&mut self) {
        self.departures.confirm(&mut self.lanes, |node| {
            self.requests.is_awaiting(node)
                || self.direct.is_awaiting(node)
                || !self.fast_requests.list_awaiting(node).is_empty()
        });
    }

    /// Called about every 50 ms.
    pub(super) fn tick(&mut self, now: Nanos) {
        // A dial may have succeeded after its node has left the plan.
        self.lanes.follow_plan(now);
        for lane in self.lanes.ids() {
            for dial in self.lanes[lane].links_mut().tick(now, self.env.random()) {
                self.env.dial(dial.id, &dial.address);
            }
        }
        self.outbox.tick();
        self.confirm_departures();
        self.tick_forwarders();
        self.tick_round_window();
        if now >= self.next_maintenance {
            self.next_maintenance = now.after(MAINTENANCE_INTERVAL);
            self.latencies.decay_averages();
            self.expire_rpcs(now);
            self.store_refused_hints();
        }
    }

    /// Handles what the links have reported, up to the next event for the caller.
    pub(super) fn next_event(&mut self) -> Option<CoordinationEvent> {
        while self.events.is_empty() {
            let lane = self.lanes.ids().find(|lane| self.lanes[*lane].links().has_events())?;
            let event = self.lanes[lane].links_mut().pop_event()?;
            self.on_link_event(lane, event);
        }
        self.events.pop_front()
    }

    fn on_link_event(&mut self, lane: LaneId, event: LinkEvent) {
        let is_primary = self.lanes.is_primary(lane);
        match event {
            LinkEvent::Up(node) => {
                if is_primary {
                    self.events.push_back(CoordinationEvent::Connected(node));
                }
                self.events.push_back(CoordinationEvent::LinksChanged);
            }
            LinkEvent::Down(node) => {
                if is_primary {
                    self.env.log(&format!(
                        "lost the connection to node {node}; reconnecting, its pending requests \
                         fail over; if this repeats, check that node and the network"
                    ));
                }
                // The other node also notices the loss and stops waiting for responses.
                let bytes = self.drop_inbound_requests(lane, node);
                self.lanes[lane].links_mut().record_consumed(node, bytes);
                self.on_link_lost(node);
            }
            LinkEvent::InboundUp(node) => {
                self.events.push_back(CoordinationEvent::LinksChanged);
                match is_primary {
                    true => self.events.push_back(CoordinationEvent::DialedBy(node)),
                    false => self.lanes.dial_back(lane, node, self.env.now()),
                }
            }
            LinkEvent::InboundDown(node) => {
                self.departures.on_inbound_down((lane, node), &mut self.lanes);
                self.drop_inbound_requests(lane, node);
                self.on_link_lost(node);
            }
            LinkEvent::Message { from, message, bytes } => {
                self.on_peer_message(lane, from, message, bytes);
            }
            LinkEvent::OtherLane { conn, ends } => self.lanes.route_link(conn, ends),
            LinkEvent::Impersonation(attempt) => attempt.log_refusal(&self.env),
            LinkEvent::OperatorNotice(text) => self.env.log(&text),
        }
    }

    /// `bytes`: size of the message, which is owed as credit if it is a request.
    fn on_peer_message(&mut self, lane: LaneId, from: NodeId, message: PeerMessage, bytes: u64) {
        match message {
            PeerMessage::Request { .. } => {
                let arrived = self.env.now();
                self.lanes[lane]
                    .inbound_mut()
                    .push(from, InboundRequest { message, bytes, arrived });
            }
            PeerMessage::Response { rpc_id: departure::RPC_ID, response } => {
                self.departures.on_message((lane, from), &response, &mut self.lanes);
                self.confirm_departures();
            }
            PeerMessage::Response { rpc_id, response } => self.on_response(from, rpc_id, response),
            message => self.events.push_back(CoordinationEvent::Message { from, message }),
        }
    }

    /// Fails the pending RPCs to a node on all lanes: it is unreachable without any one link.
    fn on_link_lost(&mut self, node: NodeId) {
        self.events.push_back(CoordinationEvent::LinksChanged);
        self.events.push_back(CoordinationEvent::RpcsFailed(node));
        let abandoned = self.forwarders.drop_node(node);
        self.promote_all(self.fast_requests.list_awaiting(node));
        self.run_direct_rounds(|rounds| rounds.on_link_lost(node));
        let mut failed = self.requests.fail_rpcs(node);
        failed.extend(self.turns.list_holders());
        failed.sort_unstable();
        failed.dedup();
        for id in failed {
            self.handle_input(id, Input::NodeFailed(node));
        }
        self.refuse_queued(abandoned);
    }

    /// Sends the steps for this node's data cores, which wait so that they share batches.
    pub(super) fn flush_batches(&mut self) {
        self.outbox.flush(&self.env);
    }

    /// Notifies the shell of output. Returns whether the caller must start the timer task.
    pub(super) fn finish_update(&mut self) -> bool {
        if self.lanes.has_dirty() {
            self.env.output_ready();
        }
        let needs_task = !self.has_timer_task && self.next_tick().is_some();
        self.has_timer_task |= needs_task;
        needs_task
    }

    /// When the timer task must call [`Self::tick_requests`]; `None` if it can end.
    pub(super) fn next_tick(&self) -> Option<Micros> {
        let ticks = [
            self.requests.next_tick(),
            self.fast_requests.next_tick(),
            self.turns.next_tick(),
            self.direct.next_tick(),
        ];
        ticks.into_iter().flatten().min()
    }

    pub(super) fn on_timer_task_ended(&mut self) {
        self.has_timer_task = false;
    }
}
