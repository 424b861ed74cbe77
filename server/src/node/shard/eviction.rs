//! Closes connections when their buffers together exceed the limit of the core (`connections`).

use super::ShardInner;
use crate::node::counters::count;
use crate::node::{ConnId, NodeEnv};

impl<E: NodeEnv> ShardInner<E> {
    pub(super) fn on_output_sent(&self, id: ConnId) {
        if let Some(mut conn) = self.connections.get(id) {
            conn.sending_bytes = 0;
            self.connections.count_buffers(&mut conn);
        }
    }

    /// The client gets no error: it would follow the replies that the client does not read.
    pub(super) fn evict_connections(&self) {
        while let Some(id) = self.connections.choose_eviction() {
            self.remove_connection(id);
            self.connections.record_eviction(id);
            self.env.output_ready();
            count(&self.counters.connections_evicted);
            let evicted = self.counters.connections_evicted.get();
            if evicted.is_power_of_two() {
                self.env.log(&format!(
                    "the buffers of clients have exceeded memory.client_buffers; closed the \
                     connection with the largest ({evicted} so far); raise the limit, or find the \
                     clients that stall or move many large values at once"
                ));
            }
        }
    }
}
