//! Executes a write a second time, from its frame.
//!
//! A write whose stored object is on disk stays on this core while that is read into the cache, so
//! that it can take the fast path. A mutation on which a majority has agreed goes to more nodes.
//! A deletion whose round has failed runs as a plain one.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use crate::node::message::ClientReply;
use crate::node::request::Order;
use futures_util::future::select;

use super::{Pass, Writes};
use crate::node::shard::context::{READ_FAILOVER_DELAY, compute_deadline};
use crate::node::shard::error::RequestError;
use crate::node::shard::requests::router::RoutedRequest;
use crate::node::shard::store::TreeReader;
use crate::node::task_pool::Job;
use crate::node::{NodeEnv, PendingReply, to_nanos};

/// A write that waits for this core's copy.
pub(super) struct ColdWrite<E: NodeEnv> {
    writes: Rc<Writes<E>>,
    tree: TreeReader<E>,
    engine_key: Vec<u8>,
    frame: Vec<u8>,
    reply: PendingReply,
    timeout: Duration,
}

impl<E: NodeEnv> Job for ColdWrite<E> {
    async fn run(self) {
        let ColdWrite { writes, tree, engine_key, frame, mut reply, timeout } = self;
        select(pin!(tree.load(&engine_key)), pin!(writes.context.env().sleep(timeout))).await;
        if let Err(error) = tree.repeat_reads(|| writes.repeat_write(&frame, &mut reply)) {
            let now = writes.context.env().now();
            writes.connections.send_error(&reply, &error.for_client(&reply, now));
        }
    }
}

impl<E: NodeEnv> Writes<E> {
    /// After a failed or slow read, the second pass leaves the write to a coordinator.
    pub(super) fn repeat_after_read(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        engine_key: Vec<u8>,
        reply: PendingReply,
    ) {
        let RoutedRequest { request, keyspace, .. } = *routed;
        let deadline = to_nanos(compute_deadline(request.header, reply.to.arrived));
        let write = ColdWrite {
            writes: Rc::clone(self),
            tree: keyspace.tree.clone(),
            engine_key,
            frame: request.frame.to_vec(),
            reply,
            timeout: READ_FAILOVER_DELAY.min(deadline.since(request.now) / 4),
        };
        self.cold_writes.start(self.context.env(), write);
    }

    /// Runs on the core of the connection, which has got the outcome of the round.
    pub fn repeat_after_round(self: &Rc<Self>, client: &ClientReply, order: Order) {
        let mut reply = client.reply.clone();
        reply.is_forwarded = false;
        reply.to.route.order = order;
        if let Err(error) = self.repeat_write(&client.prefix, &mut reply) {
            self.connections
                .send_error(&reply, &error.for_client(&reply, self.context.env().now()));
        }
    }

    fn repeat_write(
        self: &Rc<Self>,
        frame: &[u8],
        reply: &mut PendingReply,
    ) -> Result<(), RequestError> {
        let state = self.router.decode_again(frame, reply, |request, keyspace, reply| {
            match self.router.route_key(keyspace, request.body.key().unwrap_or_default(), reply) {
                Some(key) => self.execute_write(
                    &RoutedRequest { request, keyspace, key },
                    reply,
                    Pass::Second,
                ),
                None => self.router.forward_request(request, reply),
            }
        });
        state.map(drop)
    }
}
