//! The inputs that all control cores take: requests, responses, connections and timers.

use std::cell::RefMut;
use std::sync::Arc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::rpc::Reply;

use super::Cluster;
use super::coordination::Coordination;
use super::peers::{LaneId, PeerLinks};
use super::secondary::SecondaryControl;
use crate::node::access::ClientOrigin;
use crate::node::message::{ConsensusRequest, DataBatch};
use crate::node::{ConnId, ConnKind, CoordinatedRequest, NodeEnv, OutputState, to_nanos};

/// Timer resolution: a request times out at most 5 ms late, because the timer task does not notice
/// new requests while it sleeps.
const MIN_TIMER_SLEEP: Duration = Duration::from_micros(500);
const MAX_TIMER_SLEEP: Duration = Duration::from_millis(5);

/// The coordination of one control core; clones share its state.
#[derive(Clone)]
pub enum CoordinationHandle<E: NodeEnv> {
    Primary(Cluster<E>),
    Secondary(SecondaryControl<E>),
}

impl<E: NodeEnv> CoordinationHandle<E> {
    pub fn coordinate_request(&self, request: CoordinatedRequest) {
        self.borrow().coordinate_request(request);
        self.finish_update();
    }

    pub(in crate::node) fn start_proposer(&self, request: ConsensusRequest) {
        self.borrow().start_proposer(request);
        self.finish_update();
    }

    pub(in crate::node) fn reply_to_client(&self, id: u64, outcome: RequestOutcome) {
        self.borrow().reply_to_client(id, outcome);
        self.finish_update();
    }

    pub(in crate::node) fn on_batch(&self, batch: &Arc<DataBatch>) {
        self.borrow().on_batch(batch);
        self.finish_update();
    }

    /// A response from a data core of this node.
    pub fn on_response(&self, rpc_id: u64, response: Reply) {
        let me = self.borrow().me();
        self.borrow().on_response(me, rpc_id, response);
        self.finish_update();
    }

    /// A data core will not respond: the request may or may not have been applied.
    pub fn on_response_lost(&self, rpc_id: u64) {
        self.borrow().on_response_lost(rpc_id);
        self.finish_update();
    }

    /// Whether the connection is a peer link.
    pub fn has_link(&self, conn: ConnId) -> bool {
        self.borrow().lanes_mut().find_links(conn).is_some()
    }

    /// A connection from or to another node.
    pub fn connect(&self, conn: ConnId, kind: ConnKind) {
        let lane = match kind {
            ConnKind::Dialed(dial_id) => LaneId::of_dial(dial_id),
            ConnKind::Peer | ConnKind::Client | ConnKind::FrontEnd(_) => LaneId::FIRST,
        };
        let now = self.borrow().env().now();
        self.borrow().lanes_mut()[lane].links_mut().connect(conn, kind, now);
        self.finish_update();
    }

    pub fn identify_peer(&self, conn: ConnId, origin: ClientOrigin) {
        self.with_links(conn, |links| links.identify_peer(conn, origin));
    }

    pub fn on_dial_failed(&self, dial_id: u64) {
        self.borrow().lanes_mut()[LaneId::of_dial(dial_id)]
            .links_mut()
            .dialer_mut()
            .on_dial_failed(dial_id);
    }

    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.borrow().receive(conn, bytes);
        self.finish_update();
    }

    /// The other node has closed its sending side, which makes the link useless.
    pub fn on_end_of_input(&self, conn: ConnId) {
        self.with_links(conn, |links| links.close(conn));
        self.finish_update();
    }

    pub fn disconnect(&self, conn: ConnId) {
        self.with_links(conn, |links| links.disconnect(conn));
        self.finish_update();
    }

    /// Removes a connection that moves to another control core and returns its input.
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        self.with_links(conn, |links| links.release_link(conn)).unwrap_or_default()
    }

    pub(in crate::node) fn flush_batches(&self) {
        self.borrow().flush_batches();
    }

    /// The next link with output.
    pub fn next_dirty(&self) -> Option<ConnId> {
        let mut coordination = self.borrow();
        coordination.flush_batches();
        coordination.lanes_mut().next_dirty()
    }

    /// Appends the output of a link to `into`.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        let closed = OutputState { close_after: true, ..OutputState::default() };
        self.with_links(conn, |links| links.take_output(conn, into)).unwrap_or(closed)
    }

    pub(in crate::node) fn announce_departure(&self) {
        self.borrow().announce_departure();
        self.finish_update();
    }

    /// Running requests, including those that have their reply and finish in the background, their
    /// hints that are not stored yet, and the links on which a departure is not confirmed.
    pub fn in_flight(&self) -> usize {
        self.borrow().count_in_flight()
    }

    /// Starts a task that ticks each request when its timer expires, and ends when no timer is
    /// left.
    pub(super) fn start_timer_task(self) {
        let env = self.borrow().env().clone();
        env.clone().spawn(TaskClass::Foreground, async move {
            loop {
                let next_tick = self.borrow().next_tick();
                let Some(next_tick) = next_tick else { break };
                let sleep = to_nanos(next_tick).since(env.now());
                env.sleep(sleep.clamp(MIN_TIMER_SLEEP, MAX_TIMER_SLEEP)).await;
                self.borrow().tick_requests();
                self.finish_update();
            }
            self.borrow().on_timer_task_ended();
        });
    }

    fn with_links<R>(&self, conn: ConnId, action: impl FnOnce(&mut PeerLinks) -> R) -> Option<R> {
        self.borrow().lanes_mut().find_links(conn).map(action)
    }

    fn borrow(&self) -> RefMut<'_, Coordination<E>> {
        match self {
            Self::Primary(cluster) => cluster.borrow_coordination(),
            Self::Secondary(secondary) => secondary.borrow_coordination(),
        }
    }

    fn finish_update(&self) {
        match self {
            Self::Primary(cluster) => cluster.finish_update(),
            Self::Secondary(secondary) => secondary.finish_update(),
        }
    }
}
