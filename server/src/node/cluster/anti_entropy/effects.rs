//! Carries out the effects of sessions, and passes the responses back to them.

use std::collections::VecDeque;

use coronet_ring::NodeId;
use coronet_ring::anti_entropy::session::{Pull, Session, SessionEffect, SessionResponse};
use coronet_ring::anti_entropy::throttle::Throttle;
use coronet_ring::coordinate::Micros;
use coronet_ring::coordinate::message::{KeyObject, ReplicaRequest, ReplicaResponse};

use super::{AntiEntropy, RunningSession, SessionPurpose};
use crate::node::cluster::ClusterState;
use crate::node::cluster::pending_rpc::{BACKGROUND_RPC_TIMEOUT, RpcPurpose, SessionRpc};
use crate::node::cluster::rpc::OutgoingRequest;
use crate::node::{CopiedPage, CoreMessage, IngestionResult, NodeEnv, to_micros};

impl<E: NodeEnv> ClusterState<E> {
    /// Passes an input to a session and carries out its effects.
    pub(super) fn drive_session(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Session, Micros, &mut Throttle, &mut Vec<SessionEffect>),
    ) {
        let effects = self.step_session(id, input);
        self.run_session_effects(id, effects);
    }

    fn step_session(
        &mut self,
        id: u64,
        input: impl FnOnce(&mut Session, Micros, &mut Throttle, &mut Vec<SessionEffect>),
    ) -> Vec<SessionEffect> {
        let now = to_micros(self.env.now());
        let mut effects = Vec::new();
        let AntiEntropy { sessions, throttle, transfer_throttle, .. } = &mut self.anti_entropy;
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

    pub(super) fn run_session_effects(&mut self, id: u64, effects: Vec<SessionEffect>) {
        let mut queue = VecDeque::from(effects);
        while let Some(effect) = queue.pop_front() {
            match effect {
                SessionEffect::Send { to, key, request } => {
                    queue.extend(self.send_session_request(id, to, key, request));
                }
                SessionEffect::Ingest { objects, is_last } => {
                    queue.extend(self.ingest_page(id, objects, is_last));
                }
                SessionEffect::Done(report) => self.end_session(id, &report),
            }
        }
    }

    /// Returns the effects of a request that could not be sent.
    fn send_session_request(
        &mut self,
        id: u64,
        to: NodeId,
        key: Vec<u8>,
        request: ReplicaRequest,
    ) -> Vec<SessionEffect> {
        let Some(running) = self.anti_entropy.sessions.get(&id) else { return Vec::new() };
        // A merge carries copies as old as the requests that have read them.
        let has_copy =
            matches!(request, ReplicaRequest::Merge { .. } | ReplicaRequest::TakeOver { .. });
        let cycle = match running.pull() {
            Some(Pull::Return { cycle, .. }) => cycle,
            _ if has_copy => running.read_in,
            _ => self.collection.cycle(),
        };
        let request = OutgoingRequest {
            cycle,
            keyspace: running.keyspace,
            partition: running.partition,
            key: key.clone(),
            deadline: Some(self.env.now().after(BACKGROUND_RPC_TIMEOUT)),
            request,
        };
        let purpose = RpcPurpose::AntiEntropy(SessionRpc { session: id, key: key.clone(), cycle });
        let Err(error) = self.coordination.send_request(to, request, purpose) else {
            return Vec::new();
        };
        let response =
            SessionResponse { from: to, key: &key, body: ReplicaResponse::Refused(error) };
        self.step_session(id, |session, now, throttle, effects| {
            session.on_response(response, now, throttle, effects);
        })
    }

    /// Passes a page to its data core. If the session repairs another node, returns the effects
    /// that merge the objects there.
    fn ingest_page(
        &mut self,
        id: u64,
        objects: Vec<KeyObject>,
        is_last: bool,
    ) -> Vec<SessionEffect> {
        let Some(running) = self.anti_entropy.sessions.get(&id) else { return Vec::new() };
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

    pub(in crate::node::cluster) fn on_ingested(&mut self, result: IngestionResult) {
        let IngestionResult { session: id, cycle, rest } = result;
        if let Some(running) = self.anti_entropy.sessions.get_mut(&id) {
            running.read_in = cycle;
        }
        self.drive_session(id, |session, now, throttle, effects| match rest {
            Ok(rest) => session.on_ingested(rest, now, throttle, effects),
            Err(_) => session.abort(effects),
        });
    }

    pub(in crate::node::cluster) fn on_session_response(
        &mut self,
        rpc: &SessionRpc,
        from: NodeId,
        response: ReplicaResponse,
    ) {
        let id = rpc.session;
        let key = rpc.key.as_slice();
        if let Some(running) = self.anti_entropy.sessions.get_mut(&id) {
            running.read_in = rpc.cycle;
        }
        let pull = self.anti_entropy.sessions.get(&id).and_then(RunningSession::pull);
        if pull.is_some_and(Pull::is_bulk) && from != self.config.node_id() {
            self.transfer.fetched_bytes += match &response {
                ReplicaResponse::Copy(Some(object)) => object.len() as u64,
                ReplicaResponse::LeafKeys(page) => page.object_bytes() as u64,
                _ => 0,
            };
        }
        self.drive_session(id, |session, now, throttle, effects| {
            let response = SessionResponse { from, key, body: response };
            session.on_response(response, now, throttle, effects);
        });
    }

    /// Notifies a session that its request for `key` will get no response.
    pub(in crate::node::cluster) fn on_session_response_lost(&mut self, id: u64, key: &[u8]) {
        self.drive_session(id, |session, now, throttle, effects| {
            session.on_no_response(key, now, throttle, effects);
        });
    }

    pub(in crate::node::cluster) fn abort_sessions_with(&mut self, node: NodeId) {
        let sessions = self.anti_entropy.sessions.iter();
        let with_node = sessions.filter(|(_, running)| running.has_participant(node));
        let ids: Vec<u64> = with_node.map(|(id, _)| *id).collect();
        for id in ids {
            self.drive_session(id, |session, _, _, effects| session.abort(effects));
        }
    }
}
