//! The node as the runtime's connection handler.

use std::sync::Arc;
use std::time::Duration;

use super::drain::Drain;
use super::service_manager::ServiceManager;
use crate::node::access::ClientOrigin;
use crate::node::{ConnId, ConnKind, CoreMessage, NodeCore, NodeEnv, OutputState};
use crate::rt::{ConnectionHandler, RtEnv};

pub(super) struct CoreHandler {
    pub core: NodeCore<RtEnv>,
    pub env: RtEnv,
    pub drain: Arc<Drain>,
    pub service: Arc<ServiceManager>,
}

impl ConnectionHandler for CoreHandler {
    fn connect(&self, conn: ConnId, kind: ConnKind) {
        self.core.connect(conn, kind);
    }

    fn identify_client(&self, conn: ConnId, origin: &dyn Fn() -> ClientOrigin) {
        self.core.identify_client(conn, origin);
    }

    fn on_dial_failed(&self, dial_id: u64) {
        self.core.on_dial_failed(dial_id);
    }

    fn receive(&self, conn: ConnId, bytes: &[u8]) {
        self.core.receive(conn, bytes);
    }

    fn on_end_of_input(&self, conn: ConnId) {
        self.core.on_end_of_input(conn);
    }

    fn on_closed_while_paused(&self, conn: ConnId) {
        if let Some(shard) = self.core.shard() {
            shard.on_closed_while_paused(conn);
        }
    }

    fn disconnect(&self, conn: ConnId) {
        self.core.disconnect(conn);
    }

    fn release(&self, conn: ConnId) -> Vec<u8> {
        self.core.release(conn)
    }

    fn on_core_message(&self, message: CoreMessage) {
        self.core.on_core_message(message);
    }

    fn flush_own_messages(&self) {
        self.core.flush_own_messages();
    }

    fn next_dirty(&self) -> Option<ConnId> {
        self.core.next_dirty()
    }

    fn take_output(&self, conn: ConnId, into: &mut Vec<u8>) -> OutputState {
        self.core.take_output(conn, into)
    }

    fn on_output_sent(&self, conn: ConnId) {
        self.core.on_output_sent(conn);
    }

    fn is_evicted(&self, conn: ConnId) -> bool {
        !self.core.is_connected(conn)
    }

    fn admit_read_ahead(&self, conn: ConnId) -> bool {
        self.core.shard().is_some_and(|shard| shard.admit_read_ahead(conn))
    }

    fn refuse_pipeline(&self, conn: ConnId) {
        if let Some(shard) = self.core.shard() {
            shard.refuse_pipeline(conn);
        }
    }

    fn is_short_of_memory(&self) -> bool {
        self.core.shard().is_some_and(|shard| shard.is_short_of_memory())
    }

    fn measure_rest(&self, conn: ConnId) -> Option<Duration> {
        self.core.shard()?.measure_rest(conn)
    }

    fn charge_batch(&self, conn: ConnId, time: Duration, resting: usize) -> Duration {
        self.core.shard().map_or(Duration::ZERO, |shard| shard.charge_batch(conn, time, resting))
    }

    fn is_paused(&self, conn: ConnId) -> bool {
        self.core.shard().is_some_and(|shard| shard.is_paused(conn))
    }

    fn count_ignored_bytes(&self, conn: ConnId) -> usize {
        self.core.shard().map_or(0, |shard| shard.count_ignored_bytes(conn))
    }

    fn on_input_delayed(&self, conn: ConnId) {
        if let Some(shard) = self.core.shard() {
            shard.on_input_delayed(conn);
        }
    }

    fn tick(&self) {
        self.core.tick();
        self.service.record_tick(self.env.core());
        self.drain.tick(&self.core, &self.env);
    }

    fn drain(&self) {
        self.core.drain();
    }

    fn dismiss_clients(&self) {
        if let Some(shard) = self.core.shard() {
            shard.dismiss_clients();
        }
    }

    fn in_flight(&self) -> usize {
        self.drain.report_in_flight(self.env.core(), self.core.in_flight())
    }
}
