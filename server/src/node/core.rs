//! What a shell drives on one core: a shard, the control core, or both.

use super::{Cluster, ConnId, ConnKind, Control, CoreMessage, NodeEnv, OutputState, Shard};

/// One core of a node. A handle; clones share its state.
pub struct NodeCore<E: NodeEnv> {
    shard: Option<Shard<E>>,
    control: Option<Control<E>>,
}

impl<E: NodeEnv> Clone for NodeCore<E> {
    fn clone(&self) -> Self {
        NodeCore { shard: self.shard.clone(), control: self.control.clone() }
    }
}

impl<E: NodeEnv> NodeCore<E> {
    /// Clients connect only to cores with a shard.
    pub fn new(shard: Option<Shard<E>>, control: Option<Control<E>>) -> Self {
        NodeCore { shard, control }
    }

    pub fn shard(&self) -> Option<&Shard<E>> {
        self.shard.as_ref()
    }

    pub fn control(&self) -> Option<&Control<E>> {
        self.control.as_ref()
    }

    /// Client connections belong to the shard, those of other nodes to the cluster.
    pub fn connect(&self, conn: ConnId, kind: ConnKind) {
        match (kind, self.cluster()) {
            (ConnKind::Client, _) => drop(self.with_shard(|shard| shard.connect(conn))),
            (ConnKind::FrontEnd(protocol), _) => {
                self.with_shard(|shard| shard.connect_front_end(conn, protocol));
            }
            (ConnKind::Peer | ConnKind::Dialed(_), Some(cluster)) => cluster.connect(conn, kind),
            (ConnKind::Peer | ConnKind::Dialed(_), None) => {}
        }
    }

    /// See [`Cluster::on_dial_failed`].
    pub fn on_dial_failed(&self, dial_id: u64) {
        if let Some(cluster) = self.cluster() {
            cluster.on_dial_failed(dial_id);
        }
    }

    /// See [`Shard::receive`] and [`Cluster::receive`].
    pub fn receive(&self, conn: ConnId, bytes: &[u8]) {
        match self.find_link_owner(conn) {
            Some(cluster) => cluster.receive(conn, bytes),
            None => drop(self.with_shard(|shard| shard.receive(conn, bytes))),
        }
    }

    /// See [`Shard::on_end_of_input`].
    pub fn on_end_of_input(&self, conn: ConnId) {
        match self.find_link_owner(conn) {
            Some(cluster) => cluster.on_end_of_input(conn),
            None => drop(self.with_shard(|shard| shard.on_end_of_input(conn))),
        }
    }

    /// See [`Shard::disconnect`] and [`Cluster::disconnect`].
    pub fn disconnect(&self, conn: ConnId) {
        match self.find_link_owner(conn) {
            Some(cluster) => cluster.disconnect(conn),
            None => drop(self.with_shard(|shard| shard.disconnect(conn))),
        }
    }

    /// See [`Shard::release`].
    pub fn release(&self, conn: ConnId) -> Vec<u8> {
        self.with_shard(|shard| shard.release(conn)).unwrap_or_default()
    }

    /// A message for the shard, or for the control core that shares this executor.
    pub fn on_core_message(&self, message: CoreMessage) {
        match (message, &self.control) {
            (CoreMessage::Control(message), Some(control)) => control.on_message(message),
            (message, _) => {
                self.with_shard(|shard| shard.on_core_message(message));
            }
        }
    }

    /// See [`Shard::next_dirty`].
    pub fn next_dirty(&self) -> Option<ConnId> {
        let conn = self.cluster().and_then(Cluster::next_dirty);
        conn.or_else(|| self.with_shard(Shard::next_dirty).flatten())
    }

    /// See [`Shard::take_output`]. A core without a shard closes its client connections.
    pub fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        if let Some(cluster) = self.find_link_owner(conn) {
            return cluster.take_output(conn, into);
        }
        let closed = OutputState { close_after: true, ..OutputState::default() };
        self.with_shard(|shard| shard.take_output(conn, into)).unwrap_or(closed)
    }

    /// See [`Shard::tick`] and [`Control::tick`].
    pub fn tick(&self) {
        self.with_shard(Shard::tick);
        if let Some(control) = &self.control {
            control.tick();
        }
    }

    /// The node continues to serve, but directs clients and load balancers to other nodes.
    pub fn announce_stop(&self) {
        self.with_shard(Shard::announce_stop);
        self.control.iter().for_each(Control::announce_stop);
    }

    /// See [`Shard::drain`].
    pub fn drain(&self) {
        self.with_shard(Shard::drain);
    }

    /// See [`Shard::in_flight`].
    pub fn in_flight(&self) -> usize {
        let coordinated = self.cluster().map_or(0, Cluster::in_flight);
        self.with_shard(Shard::in_flight).unwrap_or(0) + coordinated
    }

    /// `None` unless this executor runs the control core.
    pub fn cluster(&self) -> Option<&Cluster<E>> {
        self.control.as_ref().map(Control::cluster)
    }

    /// The cluster, if the connection is one of its peer links.
    fn find_link_owner(&self, conn: ConnId) -> Option<&Cluster<E>> {
        self.cluster().filter(|cluster| cluster.has_link(conn))
    }

    fn with_shard<R>(&self, act: impl FnOnce(&Shard<E>) -> R) -> Option<R> {
        self.shard.as_ref().map(act)
    }
}
