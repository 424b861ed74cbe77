//! A connection handler that returns its input, or a reply of fixed size per request.

use std::cell::RefCell;
use std::collections::VecDeque;

use ahash::AHashMap;
use coronet_server::node::{ConnId, ConnKind, OutputState};
use coronet_server::rt::ConnectionHandler;

#[derive(Default)]
struct Connection {
    output: Vec<u8>,
    partial: usize,
    /// Whether the connection is in [`State::dirty`].
    is_dirty: bool,
    has_ended: bool,
}

#[derive(Default)]
struct State {
    connections: AHashMap<ConnId, Connection>,
    dirty: VecDeque<ConnId>,
}

#[derive(Default)]
pub struct EchoHandler {
    /// The bytes of a request and of its reply; `None` returns the input.
    sizes: Option<(usize, usize)>,
    state: RefCell<State>,
}

impl EchoHandler {
    pub fn with_replies(request_bytes: usize, reply_bytes: usize) -> Self {
        Self { sizes: Some((request_bytes, reply_bytes)), state: RefCell::default() }
    }

    fn update_connection(&self, conn: ConnId, change: impl FnOnce(&mut Connection)) {
        let state = &mut *self.state.borrow_mut();
        let Some(connection) = state.connections.get_mut(&conn) else { return };
        change(connection);
        let has_changes = !connection.output.is_empty() || connection.has_ended;
        if has_changes && !connection.is_dirty {
            connection.is_dirty = true;
            state.dirty.push_back(conn);
        }
    }
}

impl ConnectionHandler for EchoHandler {
    fn connect(&self, conn: ConnId, _: ConnKind) {
        self.state.borrow_mut().connections.insert(conn, Connection::default());
    }

    fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.update_connection(conn, |connection| {
            let Some((request_bytes, reply_bytes)) = self.sizes else {
                return connection.output.extend_from_slice(bytes);
            };
            let received = connection.partial + bytes.len();
            connection.partial = received % request_bytes;
            let length = connection.output.len() + received / request_bytes * reply_bytes;
            connection.output.resize(length, 7);
        });
    }

    fn on_end_of_input(&self, conn: ConnId) {
        self.update_connection(conn, |connection| connection.has_ended = true);
    }

    fn disconnect(&self, conn: ConnId) {
        self.state.borrow_mut().connections.remove(&conn);
    }

    fn release(&self, conn: ConnId) -> Vec<u8> {
        self.disconnect(conn);
        Vec::new()
    }

    fn next_dirty(&self) -> Option<ConnId> {
        self.state.borrow_mut().dirty.pop_front()
    }

    fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        let mut state = self.state.borrow_mut();
        let Some(connection) = state.connections.get_mut(&conn) else {
            return OutputState::default();
        };
        connection.is_dirty = false;
        if into.is_empty() {
            std::mem::swap(into, &mut connection.output);
        } else {
            into.append(&mut connection.output);
        }
        OutputState { close_after: connection.has_ended, ..OutputState::default() }
    }

    fn tick(&self) {}

    fn drain(&self) {}

    fn in_flight(&self) -> usize {
        0
    }
}
