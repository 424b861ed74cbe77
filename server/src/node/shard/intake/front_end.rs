//! Connections of HTTP and Redis clients, whose requests a [`FrontEnd`] decodes.

use coronet_front_end::script::NodeScripts;
use coronet_front_end::view::Topic;
use coronet_front_end::{FrontEnd, FrontEndConfig, FrontEndProtocol, ReadContext};
use coronet_lsm::env::Nanos;

use super::Intake;
use crate::node::message::RespNews;
use crate::node::shard::connections::Connection;
use crate::node::{ConnId, NodeEnv};

impl<E: NodeEnv> Intake<E> {
    pub(super) fn new_front_end(&self, protocol: FrontEndProtocol) -> FrontEnd {
        let partitions = self.context.partition_map().partitions();
        let config = FrontEndConfig { limits: *self.context.wire_limits(), partitions };
        let seed = [self.context.env().random(), self.context.env().random()];
        let mut front_end = FrontEnd::new(protocol, config, seed);
        front_end.limit_transactions(self.context.resp_settings().transactions);
        if self.resp.is_held() {
            front_end.hold_commands();
        }
        front_end
    }

    /// CLUSTER names the port of the binary protocol, so a Redis command there is from a cluster client.
    #[cold]
    pub(super) fn recognize_cluster_client(&self, conn: &mut Connection, bytes: &[u8], now: Nanos) {
        if FrontEndProtocol::is_redis_command(bytes)
            && conn.output.is_empty()
            && let Some(view) = self.resp.view().filter(|view| view.serving.is_some())
        {
            let mut front_end = self.new_front_end(FrontEndProtocol::Resp);
            front_end.serve_cluster_client(&view);
            conn.adopt_front_end(front_end);
            conn.is_closing |= self.stalls.has_backlog(now);
            self.resp.record_cluster_client();
        }
    }

    /// Executes whole requests from the front of `bytes`, and requests triggered by earlier
    /// replies. Returns how many bytes were used.
    pub(super) fn execute_translated(
        &self,
        conn: &mut Connection,
        id: ConnId,
        bytes: &[u8],
        now: Nanos,
    ) -> usize {
        let mut at = 0;
        while conn.can_accept_translated(self.connections.table().current_limits()) {
            let can_accept_input = conn.can_accept_input(self.connections.table().current_limits());
            let Some(front_end) = &mut conn.front_end else { break };
            if !front_end.has_requests() {
                if !can_accept_input {
                    break;
                }
                let context = ReadContext {
                    now: self.engine.wall_micros(),
                    writes_are_ordered: self.requests.are_writes_ordered(),
                };
                let find_order = |keyspace| self.requests.find_key_order(keyspace);
                let find_view = |topic| match topic {
                    Topic::Figures => self
                        .resp
                        .view()
                        .filter(|_| conn.session.as_ref().is_none_or(|it| it.can_read_stats())),
                    Topic::Nodes => self.resp.view().inspect(|_| self.resp.record_cluster_client()),
                    Topic::Shares => self.resp.view(),
                };
                let authorize = |keyspace, key: Option<&[u8]>| {
                    self.connections
                        .authorize_script(conn.session.as_deref(), keyspace, key)
                        .map_err(|error| format!("NOPERM {}: {}", error.code, error.text))
                };
                let used = front_end.read_node_requests(
                    &bytes[at..],
                    context,
                    &find_order,
                    &find_view,
                    NodeScripts {
                        find_cache: &|| self.resp.scripts(),
                        authorize: &authorize,
                        on_load: &|| self.context.send_resp_news(RespNews::ScriptLoaded),
                    },
                );
                at += used;
                if used == 0 && !front_end.has_requests() {
                    break;
                }
            }
            let requests = front_end.take_requests();
            if front_end.is_streaming() {
                conn.input.restart_deadlines(now);
            }
            // One buffer for all connections stays in the processor's cache.
            let shares_buffer = conn.output.is_empty();
            if shares_buffer {
                std::mem::swap(&mut conn.output, &mut self.replies.borrow_mut());
            }
            let taken = self.execute_queue(conn, id, &requests, now);
            let is_stuck = taken == 0 && !requests.is_empty();
            if let Some(front_end) = &mut conn.front_end {
                front_end.return_requests(requests, taken);
            }
            // A request may wait for one of these replies.
            conn.translate_replies(self.engine.wall_micros_at(now));
            if shares_buffer {
                std::mem::swap(&mut conn.output, &mut self.replies.borrow_mut());
            }
            if is_stuck {
                break;
            }
        }
        if let Some(front_end) = &conn.front_end {
            let is_partial = front_end.has_partial_request();
            let is_closed = front_end.is_closed();
            conn.has_ended |= is_closed;
            conn.input.record_partial_frame(is_partial, at > 0, now);
        }
        at
    }
}
