//! Runs the sessions of all planners: carries out their effects, and passes the responses back.

use std::collections::{BTreeMap, VecDeque};

use coronet_ring::anti_entropy::session::{
    Pull, Session, SessionEffect, SessionReport, SessionResponse,
};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::rpc::listing::KeyObject;
use coronet_ring::rpc::{Call, Reply};
use coronet_ring::{Cycle, KeyspaceId, Micros, NodeId, PartitionId, PartitionMap};

use super::session::{PlannedSession, SessionPurpose, SessionResult};
use crate::node::cluster::config::ClusterConfig;
use crate::node::cluster::coordination::{
    BACKGROUND_RPC_TIMEOUT, Coordination, OutgoingRequest, RpcPurpose, SessionRpc,
};
use crate::node::message::control_layout::{ControlId, ControlLayout};
use crate::node::message::{PageCall, SecondaryMessage};
use crate::node::{CopiedPage, CoreMessage, IngestionResult, NodeEnv, to_micros};

/// Bounds the sessions that are not paused. Each holds up to two pages of keys and 32
/// keys in repair.
const MAX_ACTIVE_SESSIONS: usize = 32;
const MAX_SESSIONS: usize = 1024;

struct RunningSession {
    session: Session,
    keyspace: KeyspaceId,
    partition: PartitionId,
    purpose: SessionPurpose,
    /// The cycle of the request whose response arrived last.
    read_in: Cycle,
}

impl RunningSession {
    /// `None` unless the session repairs this node only.
    fn pull(&self) -> Option<Pull> {
        match self.purpose {
            SessionPurpose::Pull(batch) => Some(batch.pull),
            SessionPurpose::Round(_) | SessionPurpose::Directed(..) => None,
        }
    }

    fn has_participant(&self, node: NodeId) -> bool {
        self.session.peer() == node
            || self.session.has_witness(node)
            || matches!(self.purpose, SessionPurpose::Directed(hint, _) if hint.target == node)
    }
}

/// The effects of one input of a session, which [`Runner::run_turn`] carries out.
#[must_use]
pub(super) struct SessionTurn {
    id: u64,
    effects: Vec<SessionEffect>,
}

pub(super) struct Runner<E: NodeEnv> {
    env: E,
    partition_map: PartitionMap,
    layout: ControlLayout,
    /// `None` if anti-entropy is off.
    throttle: Option<Throttle>,
    /// Limits the sessions that fetch the data of new and incomplete partitions.
    transfer_throttle: Throttle,
    sessions: BTreeMap<u64, RunningSession>,
    last_session: u64,
    /// A session has ended, so that another one may start.
    has_ended_sessions: bool,
    counters: Counters,
}

#[derive(Default)]
struct Counters {
    sessions: u64,
    leaves: u64,
    keys_repaired: u64,
    keys_failed: u64,
    sessions_aborted: u64,
    bytes: u64,
    pages_delegated: u64,
}

impl<E: NodeEnv> Runner<E> {
    pub(super) fn new(env: E, config: &ClusterConfig, partition_map: PartitionMap) -> Self {
        Runner {
            env,
            partition_map,
            layout: config.to_control_layout(partition_map),
            throttle: (config.repair_rate > 0).then(|| Throttle::new(config.repair_rate)),
            transfer_throttle: Throttle::new(config.transfer_rate),
            sessions: BTreeMap::new(),
            last_session: 0,
            has_ended_sessions: false,
            counters: Counters::default(),
        }
    }

    /// Anti-entropy that is off stays off.
    pub(super) fn set_rate(&mut self, bytes_per_second: u64) {
        self.throttle = self.throttle.map(|_| Throttle::new(bytes_per_second));
    }

    pub(super) fn counters(&self) -> [(&'static str, u64); 7] {
        let counters = &self.counters;
        [
            ("repair_sessions", counters.sessions),
            ("repair_sessions_running", self.sessions.len() as u64),
            ("repair_leaves_listed", counters.leaves),
            ("repair_keys_repaired", counters.keys_repaired),
            ("repair_keys_failed", counters.keys_failed),
            ("repair_sessions_aborted", counters.sessions_aborted),
            ("repair_pages_delegated", counters.pages_delegated),
        ]
    }

    /// What the ended sessions have listed, read and sent.
    pub(super) fn bytes(&self) -> u64 {
        self.counters.bytes
    }

    fn count_active_sessions(&self) -> usize {
        let sessions = self.sessions.values();
        sessions.filter(|running| running.session.paused_until().is_none()).count()
    }

    pub(super) fn is_off(&self) -> bool {
        self.throttle.is_none()
    }

    pub(super) fn has_room(&self) -> bool {
        self.sessions.len() < MAX_SESSIONS && self.count_active_sessions() < MAX_ACTIVE_SESSIONS
    }

    /// The sessions to tick: the active ones, and those whose pause has ended, as far as there is
    /// room.
    pub(super) fn find_due_sessions(&self, now: Micros) -> Vec<u64> {
        let mut room = MAX_ACTIVE_SESSIONS.saturating_sub(self.count_active_sessions());
        let mut due = Vec::new();
        for (id, running) in &self.sessions {
            if let Some(until) = running.session.paused_until() {
                if until > now || room == 0 {
                    continue;
                }
                room -= 1;
            }
            due.push(*id);
        }
        due
    }

    pub(super) fn find_sessions_with(&self, node: NodeId) -> Vec<u64> {
        let with_node = self.sessions.iter().filter(|(_, running)| running.has_participant(node));
        with_node.map(|(id, _)| *id).collect()
    }

    pub(super) fn is_bulk_pull(&self, id: u64) -> bool {
        self.sessions.get(&id).and_then(RunningSession::pull).is_some_and(Pull::is_bulk)
    }

    /// Whether a session has ended since the last call.
    pub(super) fn take_ended_sessions(&mut self) -> bool {
        std::mem::take(&mut self.has_ended_sessions)
    }

    /// Returns the id of the session and its first turn.
    pub(super) fn add_session(&mut self, planned: PlannedSession) -> (u64, SessionTurn) {
        let PlannedSession { session, effects, keyspace, partition, purpose } = planned;
        self.last_session += 1;
        let id = self.last_session;
        let running = RunningSession { session, keyspace, partition, purpose, read_in: Cycle(0) };
        self.sessions.insert(id, running);
        (id, SessionTurn { id, effects })
    }

    pub(super) fn tick_session(&mut self, id: u64) -> SessionTurn {
        self.drive_session(id, Session::tick)
    }

    pub(super) fn abort_session(&mut self, id: u64) -> SessionTurn {
        self.drive_session(id, |session, _, _, effects| session.abort(effects))
    }

    fn drive_session(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Session, Micros, &mut Throttle, &mut Vec<SessionEffect>),
    ) -> SessionTurn {
        SessionTurn { id, effects: self.step_session(id, input) }
    }

    fn step_session(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Session, Micros, &mut Throttle, &mut Vec<SessionEffect>),
    ) -> Vec<SessionEffect> {
        let now = to_micros(self.env.now());
        let mut effects = Vec::new();
        let Runner { sessions, throttle, transfer_throttle, .. } = self;
        let Some(running) = sessions.get_mut(&id) else { return effects };
        let throttle = match running.purpose {
            SessionPurpose::Round(_) => throttle.as_mut(),
            SessionPurpose::Pull(_) | SessionPurpose::Directed(..) => Some(transfer_throttle),
        };
        if let Some(throttle) = throttle {
            input(&mut running.session, now, throttle, &mut effects);
        }
        effects
    }

    /// Returns the result if the session has ended. `cycle`: this node's cycle of garbage
    /// collection.
    pub(super) fn run_turn(
        &mut self,
        turn: SessionTurn,
        cycle: Cycle,
        coordination: &mut Coordination<E>,
    ) -> Option<SessionResult> {
        let SessionTurn { id, effects } = turn;
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            match effect {
                SessionEffect::Send { to, key, request } => {
                    let request = self.build_request(id, key, request, cycle)?;
                    queue.extend(self.send_session_request(id, to, request, coordination));
                }
                SessionEffect::Ingest { objects, is_last } => {
                    queue.extend(self.ingest_page(id, objects, is_last));
                }
                SessionEffect::Done(report) => return self.end_session(id, &report),
            }
        }
        None
    }

    /// `None` if the session has ended.
    fn build_request(
        &self,
        id: u64,
        key: Vec<u8>,
        request: Call,
        own_cycle: Cycle,
    ) -> Option<OutgoingRequest> {
        let running = self.sessions.get(&id)?;
        // A merge carries copies as old as the requests that have read them.
        let has_copy = matches!(request, Call::Merge { .. } | Call::TakeOver { .. });
        let cycle = match running.pull() {
            Some(Pull::Return { cycle, .. }) => cycle,
            _ if has_copy => running.read_in,
            _ => own_cycle,
        };
        // A merge counts toward no quorum, and the round that ends a doubt may need this transfer.
        let request = if request.must_see_held_records() {
            Call::Passing(Box::new(request))
        } else {
            request
        };
        Some(OutgoingRequest {
            cycle,
            keyspace: running.keyspace,
            partition: running.partition,
            key,
            deadline: Some(self.env.now().after(BACKGROUND_RPC_TIMEOUT)),
            request,
        })
    }

    /// Returns the effects of a request that could not be sent.
    fn send_session_request(
        &mut self,
        id: u64,
        to: NodeId,
        request: OutgoingRequest,
        coordination: &mut Coordination<E>,
    ) -> Vec<SessionEffect> {
        let request = if to == coordination.me() {
            Some(request)
        } else {
            self.delegate_page(id, to, request)
        };
        let Some(request) = request else { return Vec::new() };
        let key = request.key.clone();
        let cycle = request.cycle;
        let purpose = RpcPurpose::AntiEntropy(SessionRpc { session: id, key: key.clone(), cycle });
        let Err(error) = coordination.send_request(to, request, purpose) else {
            return Vec::new();
        };
        let response = SessionResponse { from: to, key: &key, body: Reply::Refused(error) };
        self.step_session(id, |session, now, throttle, effects| {
            session.on_response(response, now, throttle, effects);
        })
    }

    /// Spreads the pages of objects over the control cores. Returns the request if this core must
    /// send it, as it must the first of a listing, which sets the fence.
    fn delegate_page(
        &mut self,
        session: u64,
        source: NodeId,
        mut outgoing: OutgoingRequest,
    ) -> Option<OutgoingRequest> {
        let control = self.layout.choose_control_core(outgoing.partition, self.env.core());
        match &mut outgoing.request {
            Call::ListLeaves { after: Some(_), known: Some(_), is_transfer, .. }
                if control != ControlId::PRIMARY =>
            {
                *is_transfer = false
            }
            _ => return Some(outgoing),
        }
        let OutgoingRequest { keyspace, partition, cycle, request, .. } = outgoing;
        let call = PageCall { session, source, keyspace, partition, cycle };
        let message = SecondaryMessage::FetchPage(Box::new((call, request)));
        self.env.send(self.layout.address_of(control), CoreMessage::Secondary(message));
        self.counters.pages_delegated += 1;
        None
    }

    /// Passes a page to its data core. If the session repairs another node, returns the effects
    /// that merge the objects there.
    fn ingest_page(
        &mut self,
        id: u64,
        objects: Vec<KeyObject>,
        is_last: bool,
    ) -> Vec<SessionEffect> {
        let Some(running) = self.sessions.get(&id) else { return Vec::new() };
        if running.pull().is_none() {
            return self.step_session(id, |session, now, throttle, effects| {
                session.on_ingested(objects, now, throttle, effects);
            });
        }
        let RunningSession { keyspace, partition, read_in: cycle, .. } = *running;
        let page = CopiedPage { session: id, keyspace, partition, cycle, objects, is_last };
        self.env.send(self.partition_map.core_of(partition), CoreMessage::Ingest(Box::new(page)));
        Vec::new()
    }

    pub(super) fn on_ingested(&mut self, result: IngestionResult) -> SessionTurn {
        let IngestionResult { session: id, cycle, rest } = result;
        if let Some(running) = self.sessions.get_mut(&id) {
            running.read_in = cycle;
        }
        self.drive_session(id, |session, now, throttle, effects| match rest {
            Ok(rest) => session.on_ingested(rest, now, throttle, effects),
            Err(_) => session.abort(effects),
        })
    }

    pub(super) fn on_session_response(
        &mut self,
        rpc: &SessionRpc,
        from: NodeId,
        response: Reply,
    ) -> SessionTurn {
        let id = rpc.session;
        let key = rpc.key.as_slice();
        if let Some(running) = self.sessions.get_mut(&id) {
            running.read_in = rpc.cycle;
        }
        self.drive_session(id, |session, now, throttle, effects| {
            let response = SessionResponse { from, key, body: response };
            session.on_response(response, now, throttle, effects);
        })
    }

    /// Notifies a session that its request for `key` will get no response.
    pub(super) fn on_session_response_lost(&mut self, id: u64, key: &[u8]) -> SessionTurn {
        self.drive_session(id, |session, now, throttle, effects| {
            session.on_no_response(key, now, throttle, effects);
        })
    }

    fn end_session(&mut self, id: u64, report: &SessionReport) -> Option<SessionResult> {
        let ended = self.sessions.remove(&id)?;
        self.record_session(&ended, report);
        Some(SessionResult {
            purpose: ended.purpose,
            is_equal: report.is_equal(),
            is_undecided: report.is_undecided,
            has_incomplete_source: report.is_aborted && ended.session.has_incomplete_source(),
        })
    }

    fn record_session(&mut self, session: &RunningSession, report: &SessionReport) {
        let counters = &mut self.counters;
        counters.sessions += 1;
        if !matches!(session.pull(), Some(Pull::Garbage(_))) {
            counters.leaves += u64::from(report.leaves);
            counters.keys_repaired += report.keys_repaired;
        }
        counters.keys_failed += report.keys_failed;
        counters.sessions_aborted += u64::from(report.is_aborted);
        counters.bytes += report.bytes;
        self.has_ended_sessions = true;
    }
}
