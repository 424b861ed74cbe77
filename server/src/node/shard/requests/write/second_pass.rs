//! Executes a write that has waited, by a new plan.
//!
//! A write whose stored object is on disk stays on this core while that is read into the cache, so
//! that it can take the fast path. A mutation on which a majority has agreed goes to more nodes.
//! A deletion whose round has failed runs as a plain one.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::select;

use super::Writes;
use crate::node::message::HeldRequest;
use crate::node::request::Order;
use crate::node::shard::context::{READ_FAILOVER_DELAY, compute_deadline};
use crate::node::shard::request::DecodedRequest;
use crate::node::shard::requests::plan::Pass;
use crate::node::shard::requests::router::RoutedRequest;
use crate::node::shard::store::TreeReader;
use crate::node::task_pool::Job;
use crate::node::{NodeEnv, PendingReply, to_nanos};

/// A write that waits for this core's copy.
pub(super) struct ColdWrite<E: NodeEnv> {
    writes: Rc<Writes<E>>,
    tree: TreeReader<E>,
    engine_key: Vec<u8>,
    request: HeldRequest,
    reply: PendingReply,
    timeout: Duration,
}

impl<E: NodeEnv> Job for ColdWrite<E> {
    async fn run(self) {
        let ColdWrite { writes, tree, engine_key, request, reply, timeout } = self;
        select(pin!(tree.load(&engine_key)), pin!(writes.context.env().sleep(timeout))).await;
        tree.repeat_reads(|| writes.resume_write(&request, reply, Pass::Second));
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
            request: request.to_held(),
            reply,
            timeout: READ_FAILOVER_DELAY.min(deadline.since(request.now) / 4),
        };
        self.cold_writes.start(self.context.env(), write);
    }

    /// Runs on the core of the connection, which has got the outcome of the round.
    pub fn repeat_after_round(
        self: &Rc<Self>,
        request: &HeldRequest,
        mut reply: PendingReply,
        order: Order,
    ) {
        reply.is_forwarded = false;
        reply.to.route.order = order;
        self.resume_write(request, reply, Pass::Second);
    }

    /// The age of the write, its keyspace and its replicas may have changed.
    pub(super) fn resume_write(
        self: &Rc<Self>,
        held: &HeldRequest,
        mut reply: PendingReply,
        pass: Pass,
    ) {
        let now = self.context.env().now();
        let started =
            DecodedRequest::from_held(held, self.context.wire_limits(), now).and_then(|request| {
                self.router.check_serving(&request, &reply)?;
                let keyspace = self.store.keyspaces().require_keyspace(request.header.keyspace)?;
                self.execute_write(&request, &keyspace, &mut reply, pass)
            });
        if let Err(error) = started {
            self.connections.send_error(&reply, &error.for_client(&reply, now));
        }
    }
}
