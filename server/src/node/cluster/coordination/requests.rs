//! The requests that a control core coordinates, their timers and their pending RPCs.

mod proposers;

pub(super) use proposers::Cue;

use std::collections::BTreeSet;

use coronet_lsm::env::Nanos;
use coronet_ring::consensus::Proposer;
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::budget::{Budget, Budgets};
use coronet_ring::coordinate::feed::FeedCoordinator;
use coronet_ring::coordinate::get::GetCoordinator;
use coronet_ring::coordinate::list::{ChunkResponse, ListCoordinator, ReplicaLookup};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::rpc::feed_log::LogId;
use coronet_ring::rpc::{Call, CoordinationError, ReplicaError, Reply};
use coronet_ring::{Cycle, KeyspaceId, Micros, NodeId, PartitionId, Subpartition};
use smallvec::SmallVec;

use super::pending_rpc::{PendingRpc, RpcPurpose};
use super::rpc::OutgoingRequest;
use super::steps::SentSteps;
use crate::node::cluster::peers::{LaneId, MAX_QUEUED_BYTES};
use crate::node::counters::CoordinationCounters;
use crate::node::map::{Map, new_map};
use crate::node::message::ClientReply;
use crate::node::{ControlId, to_micros};

const READ_REPAIRS_PER_SECOND: u32 = 2_000;
const READ_REPAIR_BURST: u32 = 200;
const HEDGE_BURST: u32 = 50;
/// Each request earns 0.05 hedges, so at most 5 % of the requests are hedged.
const HEDGE_MILLIS_PER_REQUEST: u32 = 50;

/// With 100,000 requests running, the coordinator refuses new ones as "busy".
const MAX_REQUESTS: usize = 100_000;
/// Each running watch polls all data cores of the cluster; further ones are refused as "busy".
const MAX_WATCHES: usize = 128;
/// Bounds the running requests and their responses. New requests, and reads whose responses do not
/// fit, are refused as "busy".
const MAX_RUNNING_BYTES: usize = 512 << 20;
/// A read gets a large copy only while the other requests hold at most this. A queue of a peer link fits.
const MAX_BYTES_BESIDE_READ: usize = MAX_QUEUED_BYTES + MAX_UNANSWERED_BYTES;
const MIN_LARGE_COPY_BYTES: usize = 1 << 20;
/// Bytes of client requests without a reply; beyond 64 MiB, new requests are refused as "busy". The
/// accepted requests fit into the queue of each peer link, so a write that was accepted reaches its
/// replicas.
const MAX_UNANSWERED_BYTES: usize = MAX_QUEUED_BYTES / 2;
/// A write with a larger value waits for all replicas while [`MAX_ANSWERED_BYTES`] wait for the slow ones.
const MAX_SMALL_BYTES: usize = 4 << 20;
const MAX_ANSWERED_BYTES: usize = 16 << 20;

pub(super) enum Coordinator {
    Put(PutCoordinator),
    Get(GetCoordinator),
    List(ListCoordinator),
    Feed(FeedCoordinator),
    Consensus(Proposer),
}

/// What a request is about, and where its outcome goes.
pub(super) struct RequestInfo {
    /// The cycle in which the request began.
    pub cycle: Cycle,
    /// The version of the topology by which the replicas were chosen. `None` until a proposer has
    /// chosen them.
    pub topology: Option<u64>,
    /// `None` once the outcome was sent.
    pub reply_to: Option<Box<ClientReply>>,
    pub keyspace: KeyspaceId,
    /// N of the keyspace.
    pub n: u8,
    /// [`PartitionId::NONE`] for listings.
    pub partition: PartitionId,
    /// Empty for listings.
    pub key: Vec<u8>,
    pub deadline: Micros,
    /// The leaf of a conditional operation.
    pub leaf: Option<Subpartition>,
    /// No majority of the key's replicas was reachable at the start.
    pub can_pass: bool,
}

struct RunningRequest {
    info: RequestInfo,
    coordinator: Coordinator,
    /// The key of the request's entry in [`Coordinators::timers`].
    next_tick: Option<Micros>,
    pending_rpcs: SmallVec<u64, 4>,
    steps: SentSteps,
    /// Approximate size of the key, the value and the received copies.
    bytes: usize,
    /// Size of the client's request until it has its reply, then 0.
    unanswered_bytes: usize,
}

pub(super) struct Coordinators {
    running: Map<u64, Box<RunningRequest>>,
    /// Total size of the running requests.
    bytes: usize,
    unanswered_bytes: usize,
    watches: usize,
    timers: BTreeSet<(Micros, u64)>,
    /// Code that iterates over the RPCs sorts by id: the order of a hash map depends on the
    /// processor.
    rpcs: Map<u64, PendingRpc>,
    /// Requests and RPCs share the sequence.
    last_id: u64,
    counters: CoordinationCounters,
    budgets: Budgets,
    /// An empty buffer that saves one allocation per input of a coordinator.
    spare_effects: Vec<Effect>,
}

pub(super) enum Input {
    Response { from: NodeId, partition: PartitionId, response: Reply },
    NodeFailed(NodeId),
    Tick,
}

impl Input {
    /// Only the coordinators of listings and feeds look at the partition.
    pub(super) fn of_step(from: NodeId, response: Reply) -> Self {
        Input::Response { from, partition: PartitionId::NONE, response }
    }
}

impl Coordinators {
    pub(super) fn new(control: ControlId) -> Self {
        Coordinators {
            running: new_map(),
            bytes: 0,
            unanswered_bytes: 0,
            watches: 0,
            timers: BTreeSet::new(),
            rpcs: new_map(),
            last_id: control.tag_rpc_id(0),
            counters: CoordinationCounters::default(),
            budgets: Budgets {
                repair: Budget::new(READ_REPAIRS_PER_SECOND, READ_REPAIR_BURST),
                hedge: Budget::new(0, HEDGE_BURST),
            },
            spare_effects: Vec::new(),
        }
    }

    pub(super) fn take_effect_buffer(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.spare_effects)
    }

    pub(super) fn recycle_effect_buffer(&mut self, empty: Vec<Effect>) {
        self.spare_effects = empty;
    }

    pub(super) fn budgets(&mut self) -> &mut Budgets {
        &mut self.budgets
    }

    /// Includes requests that have their reply and finish in the background.
    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    pub(super) fn has_room_for(&self, bytes: usize) -> bool {
        let unanswered = self.unanswered_bytes.saturating_add(bytes);
        self.running.len() < MAX_REQUESTS
            && self.bytes.saturating_add(bytes) <= MAX_RUNNING_BYTES
            // A request above the limit is accepted alone.
            && (unanswered <= MAX_UNANSWERED_BYTES || self.unanswered_bytes == 0)
    }

    /// Whether a write of this size would leave a slow replica too far behind.
    pub(super) fn needs_all_replicas(&self, bytes: usize) -> bool {
        bytes > MAX_SMALL_BYTES && self.bytes - self.unanswered_bytes >= MAX_ANSWERED_BYTES
    }

    pub(super) fn has_room_for_watch(&self) -> bool {
        self.watches < MAX_WATCHES
    }

    pub(super) fn next_request_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Counts new client requests of either path.
    pub(super) fn record_starts(&mut self, count: u32) {
        self.counters.requests_coordinated += u64::from(count);
        self.budgets.hedge.deposit(HEDGE_MILLIS_PER_REQUEST * count);
    }

    pub(super) fn counters_mut(&mut self) -> &mut CoordinationCounters {
        &mut self.counters
    }

    pub(super) fn insert(
        &mut self,
        id: u64,
        info: RequestInfo,
        coordinator: Coordinator,
        bytes: usize,
    ) {
        self.bytes += bytes;
        self.unanswered_bytes += bytes;
        self.watches += usize::from(matches!(coordinator, Coordinator::Feed(_)));
        // A proposer gets its first tick at once.
        let needs_timer = !matches!(coordinator, Coordinator::Consensus(_));
        let request = RunningRequest {
            info,
            coordinator,
            next_tick: None,
            pending_rpcs: SmallVec::new(),
            steps: SentSteps::default(),
            bytes,
            unanswered_bytes: bytes,
        };
        self.running.insert(id, Box::new(request));
        if needs_timer {
            self.update_timer(id);
        }
    }

    pub(super) fn get(&self, id: u64) -> Option<&RequestInfo> {
        self.running.get(&id).map(|request| &request.info)
    }

    /// The partition of an RPC: that of the key or feed log, or the one that a listing has reached.
    pub(super) fn find_partition(&self, id: u64, rpc: &Call) -> Option<PartitionId> {
        let request = self.running.get(&id)?;
        Some(match (&request.coordinator, rpc) {
            (Coordinator::List(list), _) => list.partition(),
            (_, Call::ReadFeed(read)) => read.log,
            _ => request.info.partition,
        })
    }

    /// Returns `None` from the second call on. The request may continue in the background.
    pub(super) fn take_reply_address(&mut self, id: u64) -> Option<Box<ClientReply>> {
        let request = self.running.get_mut(&id)?;
        self.unanswered_bytes -= std::mem::take(&mut request.unanswered_bytes);
        request.info.reply_to.take()
    }

    /// Removes a request. Returns the nodes that have not responded, and when they were asked.
    pub(super) fn finish_request(&mut self, id: u64) -> Vec<(NodeId, Nanos)> {
        self.take_reply_address(id);
        let Some(request) = self.running.remove(&id) else { return Vec::new() };
        self.bytes -= request.bytes;
        self.watches -= usize::from(matches!(request.coordinator, Coordinator::Feed(_)));
        if let Some(at) = request.next_tick {
            self.timers.remove(&(at, id));
        }
        let rpcs = request.pending_rpcs.iter().filter_map(|rpc_id| self.rpcs.remove(rpc_id));
        let steps = request.steps.list().iter().map(|step| (step.node, step.sent_at));
        rpcs.map(|rpc| (rpc.node, rpc.sent_at)).chain(steps).collect()
    }

    /// Registers an RPC and returns its id.
    pub(super) fn add_rpc(&mut self, rpc: PendingRpc) -> u64 {
        self.last_id += 1;
        self.counters.peer_requests += u64::from(rpc.is_inbound());
        self.add_rpc_as(self.last_id, rpc);
        self.last_id
    }

    /// Registers an RPC whose id a data core or the fast path has drawn.
    pub(super) fn add_rpc_as(&mut self, rpc_id: u64, rpc: PendingRpc) {
        if let RpcPurpose::Request { id, .. } = rpc.purpose
            && let Some(request) = self.running.get_mut(&id)
        {
            request.pending_rpcs.push(rpc_id);
            self.rpcs.insert(rpc_id, rpc);
        } else if !matches!(rpc.purpose, RpcPurpose::Request { .. }) {
            self.rpcs.insert(rpc_id, rpc);
        }
    }

    /// Removes an RPC that has ended.
    pub(super) fn remove_rpc(&mut self, rpc_id: u64) -> Option<PendingRpc> {
        let rpc = self.rpcs.remove(&rpc_id)?;
        if let RpcPurpose::Request { id, .. } = rpc.purpose
            && let Some(request) = self.running.get_mut(&id)
        {
            request.pending_rpcs.retain(|pending| *pending != rpc_id);
        }
        Some(rpc)
    }

    /// The RPC of a response. It stays pending if the response is not the last one.
    pub(super) fn on_response(&mut self, rpc_id: u64, is_last: bool) -> Option<PendingRpc> {
        if is_last {
            return self.remove_rpc(rpc_id);
        }
        let rpc = self.rpcs.get(&rpc_id)?;
        let purpose = match rpc.purpose {
            RpcPurpose::Request { id, partition, kind } => {
                RpcPurpose::Request { id, partition, kind }
            }
            // The credit is returned with the last response.
            RpcPurpose::Inbound { lane, rpc_id, deadline, .. } => {
                RpcPurpose::Inbound { lane, rpc_id, bytes: None, deadline }
            }
            _ => return self.remove_rpc(rpc_id),
        };
        Some(PendingRpc { node: rpc.node, purpose, sent_at: rpc.sent_at })
    }

    /// Only the coordinator of a client request, here or on another node, expects a report.
    pub(super) fn takes_reports(&self, rpc_id: u64) -> bool {
        let purpose = self.rpcs.get(&rpc_id).map(|rpc| &rpc.purpose);
        matches!(purpose, Some(RpcPurpose::Request { .. } | RpcPurpose::Inbound { .. }))
    }

    /// Whether `from` may respond to this RPC: only the node that got the request, and this node to
    /// requests of others. Counts all other responses as late: most arrive after their request has
    /// ended.
    pub(super) fn admit_response(&mut self, rpc_id: u64, from: NodeId, me: NodeId) -> bool {
        let is_expected = self
            .rpcs
            .get(&rpc_id)
            .is_some_and(|rpc| from == if rpc.is_inbound() { me } else { rpc.node });
        self.counters.late_responses += u64::from(!is_expected);
        is_expected
    }

    pub(super) fn counters(&self) -> CoordinationCounters {
        let steps: usize = self.running.values().map(|it| it.steps.list().len()).sum();
        CoordinationCounters {
            requests_running: self.running.len() as u64,
            rpcs_in_flight: (self.rpcs.len() + steps) as u64,
            ..self.counters
        }
    }

    /// Removes RPCs that will get no response. The next read repeats a read repair, the next replay
    /// a hint; the requests of other nodes have ended there.
    pub(super) fn take_expired_rpcs(&mut self, now: Nanos) -> Vec<PendingRpc> {
        let mut expired: Vec<_> = self.rpcs.extract_if(|_, rpc| rpc.is_expired(now)).collect();
        expired.sort_unstable_by_key(|(rpc_id, _)| *rpc_id);
        expired.into_iter().map(|(_, rpc)| rpc).collect()
    }

    pub(super) fn is_delivering_hints_to(&self, node: NodeId) -> bool {
        self.rpcs.values().any(|rpc| rpc.is_hint_delivery_to(node))
    }

    /// Whether a coordinator waits for a response of the node.
    pub(super) fn is_awaiting(&self, node: NodeId) -> bool {
        let mut sent = self.rpcs.values().filter(|rpc| rpc.node == node);
        sent.any(|rpc| matches!(rpc.purpose, RpcPurpose::Request { .. }))
            || self.running.values().any(|request| request.steps.is_awaiting(node))
    }

    pub(super) fn list_unstored_hints(&self) -> impl Iterator<Item = &OutgoingRequest> {
        self.rpcs.values().filter_map(|rpc| match &rpc.purpose {
            RpcPurpose::StoreHint(hint) => Some(&**hint),
            _ => None,
        })
    }

    /// Forgets the requests of a node; returns their size.
    pub(super) fn drop_inbound_rpcs(&mut self, lane: LaneId, from: NodeId) -> u64 {
        let dropped = self.rpcs.extract_if(|_, rpc| rpc.is_inbound_from(lane, from));
        dropped.map(|(_, rpc)| rpc.inbound_bytes()).sum()
    }

    /// A node will not respond: removes the RPCs to it and returns the requests that waited for
    /// them.
    pub(super) fn fail_rpcs(&mut self, to: NodeId) -> Vec<u64> {
        let failed: Vec<u64> = self
            .rpcs
            .iter()
            .filter(|(_, rpc)| rpc.node == to && !rpc.is_inbound())
            .map(|(rpc_id, _)| *rpc_id)
            .collect();
        let mut waiting = BTreeSet::new();
        for rpc_id in failed {
            if let Some(rpc) = self.remove_rpc(rpc_id)
                && let RpcPurpose::Request { id, .. } = rpc.purpose
            {
                waiting.insert(id);
            }
        }
        for (id, request) in self.running.iter_mut().filter(|(_, it)| it.steps.is_awaiting(to)) {
            request.steps.retain(|node| node != to);
            waiting.insert(*id);
        }
        waiting.into_iter().collect()
    }

    /// Requests whose timer has expired.
    pub(super) fn find_due_requests(&self, now: Nanos) -> Vec<u64> {
        let now = to_micros(now);
        self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id).collect()
    }

    /// The replicas that have not responded to a read, and when it was sent to them.
    pub(super) fn list_pending_reads(&self, id: u64) -> Vec<(NodeId, Nanos)> {
        let request = self.running.get(&id);
        let read = request.filter(|request| matches!(request.coordinator, Coordinator::Get(_)));
        let rpc_ids = read.into_iter().flat_map(|read| &read.pending_rpcs);
        rpc_ids.filter_map(|id| self.rpcs.get(id)).map(|rpc| (rpc.node, rpc.sent_at)).collect()
    }

    pub(super) fn next_tick(&self) -> Option<Micros> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Passes an input to the coordinator of a request.
    pub(super) fn handle_input(
        &mut self,
        id: u64,
        input: Input,
        placement: &dyn ReplicaLookup,
        now: Nanos,
    ) -> Vec<Effect> {
        let now = to_micros(now);
        let budgets = &mut self.budgets;
        let Some(request) = self.running.get_mut(&id) else { return Vec::new() };
        if let Input::Response { response, .. } = &input {
            let bytes = response.count_object_bytes();
            let is_excess_copy = bytes >= MIN_LARGE_COPY_BYTES
                && matches!(request.coordinator, Coordinator::Get(_))
                && self.bytes - request.bytes > MAX_BYTES_BESIDE_READ;
            if is_excess_copy || (bytes > 0 && self.bytes.saturating_add(bytes) > MAX_RUNNING_BYTES)
            {
                let Coordinator::Put(put) = &mut request.coordinator else {
                    let error = CoordinationError::Refused(ReplicaError::Busy);
                    return vec![Effect::Reply(RequestOutcome::Failed(error)), Effect::Done];
                };
                if response.measure_copy().is_some() {
                    let mut effects = Vec::new();
                    put.abandon_write(&mut effects);
                    return effects;
                }
            }
            request.bytes += bytes;
            self.bytes += bytes;
        }
        let mut output = std::mem::take(&mut self.spare_effects);
        let effects = &mut output;
        match (&mut request.coordinator, input) {
            (Coordinator::Put(put), Input::Response { from, response, .. }) => {
                put.on_response(from, response, now, effects);
            }
            (Coordinator::Put(put), Input::NodeFailed(node)) => put.on_failed(node, now, effects),
            (Coordinator::Put(put), Input::Tick) => put.tick(now, effects),
            (Coordinator::Get(get), Input::Response { from, response, .. }) => {
                get.on_response(from, response, now, budgets, effects);
            }
            (Coordinator::Get(get), Input::NodeFailed(node)) => {
                get.on_failed(node, now, budgets, effects);
            }
            (Coordinator::Get(get), Input::Tick) => get.tick(now, budgets, effects),
            (Coordinator::List(list), Input::Response { from, partition, response, .. }) => {
                let chunk = ChunkResponse { from, partition, body: response };
                list.on_response(chunk, now, placement, effects);
            }
            (Coordinator::List(list), Input::NodeFailed(node)) => list.on_failed(node, effects),
            (Coordinator::List(list), Input::Tick) => list.tick(now, effects),
            (Coordinator::Feed(feed), Input::Response { from, partition, response, .. }) => {
                feed.on_response(LogId { node: from, partition }, response, now, effects);
            }
            (Coordinator::Feed(feed), Input::NodeFailed(id)) => feed.on_failed(id, now, effects),
            (Coordinator::Feed(feed), Input::Tick) => feed.tick(now, effects),
            (Coordinator::Consensus(_), _) => {} // see `step_proposer`
        }
        self.update_timer(id);
        output
    }

    fn update_timer(&mut self, id: u64) {
        let Some(request) = self.running.get_mut(&id) else { return };
        let next_tick = match &request.coordinator {
            Coordinator::Put(put) => put.next_tick(),
            Coordinator::Get(get) => get.next_tick(),
            Coordinator::List(list) => list.next_tick(),
            Coordinator::Feed(feed) => feed.next_tick(),
            Coordinator::Consensus(proposer) => proposer.next_tick(),
        };
        if next_tick == request.next_tick {
            return;
        }
        if let Some(old) = request.next_tick {
            self.timers.remove(&(old, id));
        }
        if let Some(new) = next_tick {
            self.timers.insert((new, id));
        }
        request.next_tick = next_tick;
    }
}

#[cfg(test)]
mod tests;
