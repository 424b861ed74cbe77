//! What a shell drives on one core: a shard, a control core, or both.

use super::access::ClientOrigin;
use super::{
    ConnId, ConnKind, Control, ControlMessage, CoordinationHandle, CoreMessage, NodeEnv,
    OutputState, SecondaryControl, Shard,
};

#[derive(Clone)]
pub enum ControlRole<E: NodeEnv> {
    Primary(Control<E>),
    Secondary(SecondaryControl<E>),
}

/// One core of a node. A handle; clones share its state.
#[derive(Clone)]
pub struct NodeCore<E: NodeEnv> {
    shard: Option<Shard<E>>,
    role: Option<ControlRole<E>>,
    coordination: Option<CoordinationHandle<E>>,
}

// Without `#[inline(never)]`, each crate that calls one of these methods would compile the node again.
impl<E: NodeEnv> NodeCore<E> {
    /// Clients connect only to cores with a shard.
    pub fn new(shard: Option<Shard<E>>, role: Option<ControlRole<E>>) -> Self {
        let coordination = role.as_ref().map(|role| match role {
            ControlRole::Primary(control) => CoordinationHandle::Primary(control.cluster().clone()),
            ControlRole::Secondary(secondary) => CoordinationHandle::Secondary(secondary.clone()),
        });
        NodeCore { shard, role, coordination }
    }

    pub fn shard(&self) -> Option<&Shard<E>> {
        self.shard.as_ref()
    }

    /// `None` unless this executor runs the primary control core.
    pub fn control(&self) -> Option<&Control<E>> {
        match &self.role {
            Some(ControlRole::Primary(control)) => Some(control),
            Some(ControlRole::Secondary(_)) | None => None,
        }
    }

    /// Client connections belong to the shard, those of other nodes to the control core.
    #[inline(never)]
    pub fn connect(&self, conn: ConnId, kind: ConnKind) {
        match (kind, self.coordination.as_ref()) {
            (ConnKind::Client, _) => drop(self.with_shard(|shard| shard.connect(conn))),
            (ConnKind::FrontEnd(protocol), _) => {
                self.with_shard(|shard| shard.connect_front_end(conn, protocol));
            }
            (ConnKind::Peer | ConnKind::Dialed(_), Some(coordination)) => {
                coordination.connect(conn, kind)
            }
            (ConnKind::Peer | ConnKind::Dialed(_), None) => {}
        }
    }

    /// Identifies the other end of a connection, before any input and again after a move.
    pub fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        match self.find_link_owner(conn) {
            Some(coordination) => coordination.identify_peer(conn, origin()),
            None => drop(self.with_shard(|shard| shard.identify_client(conn, origin))),
        }
    }

    /// See [`CoordinationHandle::on_dial_failed`].
    pub fn on_dial_failed(&self, dial_id: u64) {
        if let Some(coordination) = self.coordination.as_ref() {
            coordination.on_dial_failed(dial_id);
        }
    }

    /// See [`Shard::receive`] and [`CoordinationHandle::receive`].
    #[inline(never)]
    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        match self.find_link_owner(conn) {
            Some(coordination) => coordination.receive(conn, bytes),
            None => drop(self.with_shard(|shard| shard.receive(conn, bytes))),
        }
    }

    /// See [`Shard::on_end_of_input`].
    #[inline(never)]
    pub fn on_end_of_input(&self, conn: ConnId) {
        match self.find_link_owner(conn) {
            Some(coordination) => coordination.on_end_of_input(conn),
            None => drop(self.with_shard(|shard| shard.on_end_of_input(conn))),
        }
    }

    /// See [`Shard::disconnect`] and [`CoordinationHandle::disconnect`].
    #[inline(never)]
    pub fn disconnect(&self, conn: ConnId) {
        match self.find_link_owner(conn) {
            Some(coordination) => coordination.disconnect(conn),
            None => drop(self.with_shard(|shard| shard.disconnect(conn))),
        }
    }

    /// See [`Shard::release`].
    #[inline(never)]
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        match self.find_link_owner(conn) {
            Some(coordination) => coordination.release(conn),
            None => self.with_shard(|shard| shard.release(conn)).unwrap_or_default(),
        }
    }

    /// A message for the shard, or for the control core that shares this executor.
    #[inline(never)]
    pub fn on_core_message(&self, message: CoreMessage) {
        match (message, &self.role) {
            (CoreMessage::Control(message), _) => self.on_control_message(message),
            (CoreMessage::Secondary(message), Some(ControlRole::Secondary(secondary))) => {
                secondary.on_message(message);
            }
            (message, _) => {
                self.with_shard(|shard| shard.on_core_message(message));
            }
        }
    }

    /// Passes the open batches on if one of them may be for this executor.
    pub fn flush_own_messages(&self) {
        if let (Some(coordination), Some(shard)) = (&self.coordination, &self.shard) {
            coordination.flush_batches();
            shard.flush_messages();
        }
    }

    /// See [`Shard::next_dirty`].
    #[inline(never)]
    pub fn next_dirty(&self) -> Option<ConnId> {
        let conn = self.coordination.as_ref().and_then(CoordinationHandle::next_dirty);
        conn.or_else(|| self.with_shard(Shard::next_dirty).flatten())
    }

    /// See [`Shard::take_output`]. A core without a shard closes its client connections.
    #[inline(never)]
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        if let Some(coordination) = self.find_link_owner(conn) {
            return coordination.take_output(conn, into);
        }
        let closed = OutputState { close_after: true, ..OutputState::default() };
        self.with_shard(|shard| shard.take_output(conn, into)).unwrap_or(closed)
    }

    /// See [`Shard::on_output_sent`].
    #[inline(never)]
    pub fn on_output_sent(&self, conn: ConnId) {
        self.with_shard(|shard| shard.on_output_sent(conn));
    }

    /// See [`Shard::is_connected`].
    pub fn is_connected(&self, conn: ConnId) -> bool {
        self.with_shard(|shard| shard.is_connected(conn)) == Some(true)
    }

    /// See [`Shard::tick`] and [`Control::tick`].
    #[inline(never)]
    pub fn tick(&self) {
        self.with_shard(Shard::tick);
        match &self.role {
            Some(ControlRole::Primary(control)) => control.tick(),
            Some(ControlRole::Secondary(secondary)) => secondary.tick(),
            None => {}
        }
    }

    /// The node continues to serve, but directs clients and load balancers to other nodes.
    pub fn announce_stop(&self) {
        self.with_shard(Shard::announce_stop);
        self.control().into_iter().for_each(Control::announce_stop);
    }

    /// See [`Shard::drain`]. Also asks the other nodes to send no further requests.
    #[inline(never)]
    pub fn drain(&self) {
        self.with_shard(Shard::drain);
        self.coordination.iter().for_each(CoordinationHandle::announce_departure);
    }

    /// See [`Shard::in_flight`].
    pub fn in_flight(&self) -> usize {
        let coordinated = self.coordination.as_ref().map_or(0, CoordinationHandle::in_flight);
        self.with_shard(Shard::in_flight).unwrap_or(0) + coordinated
    }

    fn on_control_message(&self, message: ControlMessage) {
        let Some(coordination) = &self.coordination else { return };
        match message {
            ControlMessage::Coordinate(request) => coordination.coordinate_request(*request),
            ControlMessage::Propose(request) => coordination.start_proposer(*request),
            ControlMessage::Applied { forwarded_as, outcome } => {
                coordination.reply_to_client(forwarded_as, *outcome);
            }
            ControlMessage::Batch(batch) => coordination.on_batch(&batch),
            ControlMessage::Response { rpc_id, response } => {
                coordination.on_response(rpc_id, response)
            }
            ControlMessage::ResponseLost { rpc_id } => coordination.on_response_lost(rpc_id),
            message => {
                if let Some(control) = self.control() {
                    control.on_message(message);
                }
            }
        }
    }

    /// This core's coordination handle, if the connection is one of its peer links.
    fn find_link_owner(&self, conn: ConnId) -> Option<&CoordinationHandle<E>> {
        self.coordination.as_ref().filter(|coordination| coordination.has_link(conn))
    }

    fn with_shard<R>(&self, act: impl FnOnce(&Shard<E>) -> R) -> Option<R> {
        self.shard.as_ref().map(act)
    }
}
