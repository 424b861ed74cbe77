//! Sends replies, to a connection of this core or through the core that holds it.

use std::future::poll_fn;
use std::task::Poll;

use coronet_net::report::Step;
use coronet_net::{ErrorCode, Op, ReplyHeader};

use super::explain::add_steps;
use super::{Connections, MIN_LARGE_BYTES};
use crate::node::counters::count;
use crate::node::message::Waiter;
use crate::node::monitor::explain::{describe_object, new_step, prefix_key_index};
use crate::node::overload::load_shedding::QueuePosition;
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::request::ReplyState;
use crate::node::{CoreMessage, NodeEnv, PendingReply, ReplyAddress};

#[cold]
fn replace_reply(output: &mut Vec<u8>, start: usize, to: &ReplyAddress, error: &RequestError) {
    output.truncate(start);
    output.shrink_to(2 * start);
    write_error(output, &ReplyHeader::new(to.op, to.request_id, error.code.into()), error);
}

impl<E: NodeEnv> Connections<E> {
    /// Refuses a read whose value would get a client of this core evicted that has not stalled.
    #[inline]
    pub fn check_room(&self, bytes: usize) -> Result<(), RequestError> {
        if bytes < MIN_LARGE_BYTES || self.table.has_room_for(bytes) {
            return Ok(());
        }
        count(&self.context.counters().requests_shed);
        Err(RequestError::overloaded())
    }

    /// Completes a pending request: writes its reply to the connection, or sends it to the core
    /// that holds the connection.
    pub fn send_reply(&self, reply: &PendingReply, write: impl FnOnce(&mut Vec<u8>)) {
        if reply.is_forwarded {
            let mut frame = Vec::new();
            write(&mut frame);
            self.record_large_reply(frame.len());
            self.finish_forwarded();
            self.context.env().send(reply.to.core, CoreMessage::Reply { to: reply.to, frame });
        } else {
            self.finish_request(&reply.to, write);
        }
    }

    /// Writes a reply to a connection of this core. If earlier replies were larger than expected
    /// and the output has no room for a value, the client gets "busy" instead.
    pub fn finish_request(&self, to: &ReplyAddress, write: impl FnOnce(&mut Vec<u8>)) {
        debug_assert_eq!((to.waiter, to.core), (Waiter::Client, self.context.me()));
        if to.tag.position != QueuePosition::NONE
            && let Some(queue) = self.shedder.borrow_mut().select_queue(to.op)
        {
            queue.record_reply(to.tag.position, to.arrived, self.context.env().now());
        }
        let Some(mut conn) = self.table.get(to.conn) else { return };
        let start = conn.output.len();
        write(&mut conn.output);
        let bytes = conn.output.len() - start;
        self.record_large_reply(bytes);
        let is_read = to.op == Op::Get.to_u8() || to.op == Op::Watch.to_u8();
        if (is_read || to.route.is_linearizable()) && !self.table.has_room_for_reply(&conn, start) {
            let code = if is_read { ErrorCode::Busy } else { ErrorCode::InDoubt };
            let unread = RequestError::too_many_unread_bytes(conn.output_len() - bytes);
            replace_reply(&mut conn.output, start, to, &RequestError { code, ..unread });
        } else if is_read && let Err(error) = self.check_room(bytes) {
            replace_reply(&mut conn.output, start, to, &error);
        }
        self.observe_reply(&mut conn, to, start, ReplyState::Pending);
        self.table.finish_request(&mut conn, to, bytes);
        self.context.env().output_ready();
    }

    /// Hundreds of these keep a core from its sockets for long, although it does not stand still.
    #[inline]
    fn record_large_reply(&self, bytes: usize) {
        if bytes >= MIN_LARGE_BYTES {
            self.pauses.record_activity(self.context.env().now());
        }
    }

    /// Replicas refuse reads of large values, so the next ones of the connection wait for their window.
    pub fn expect_large_reply(&self, to: &ReplyAddress) {
        if let Some(mut conn) = self.table.get(to.conn).filter(|_| to.op == Op::Get.to_u8()) {
            conn.in_flight.record_reply_size(to, 2 * MIN_LARGE_BYTES);
        }
    }

    pub fn send_error(&self, reply: &PendingReply, error: &RequestError) {
        match reply.to.waiter {
            Waiter::Task(id) => self.tasks.complete(id, error.clone().into()),
            _ => self.send_reply(reply, |out| reply.write_error(error, out)),
        }
    }

    /// Appends the reply of another core to a connection of this core.
    pub fn on_reply(&self, to: &ReplyAddress, frame: &[u8]) {
        self.finish_request(to, |out| out.extend_from_slice(frame));
    }

    /// Adds the step of a key of a MULTI_GET that this core has read without a coordinator.
    pub fn explain_own_copy(&self, to: &ReplyAddress, object: Option<&[u8]>) {
        let (Waiter::Key { index, .. }, true) = (to.waiter, to.route.is_explained) else { return };
        let detail = prefix_key_index(index, &describe_object(object));
        let elapsed = self.context.env().now().since(to.arrived);
        let steps = vec![new_step(elapsed, "local", self.context.config().node_id, detail)];
        match to.core == self.context.me() {
            true => self.add_explained_steps(to, steps),
            false => {
                self.context.env().send(to.core, CoreMessage::ExplainedSteps { to: *to, steps })
            }
        }
    }

    pub fn add_explained_steps(&self, to: &ReplyAddress, new_steps: Vec<Step>) {
        let Some(mut conn) = self.table.get(to.conn) else { return };
        add_steps(&mut conn, to, new_steps);
    }

    /// Waits until the connection has room for more output; `false` if it has closed.
    pub async fn wait_for_room(&self, reply: &PendingReply) -> bool {
        poll_fn(|task| {
            let Some(mut conn) = self.table.get(reply.conn()) else {
                return Poll::Ready(false);
            };
            if conn.output.len() < self.table.current_limits().max_output_bytes {
                return Poll::Ready(true);
            }
            conn.wake_when_drained(task.waker());
            Poll::Pending
        })
        .await
    }
}
