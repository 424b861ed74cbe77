//! Admits requests and routes them to a handler on this core or on the core that owns the key.

use std::rc::Rc;

use crate::node::request::Order;
use coronet_net::codec::{DeleteBody, PutBody, Request, RouteReply};
use coronet_net::{
    ErrorCode, FrameSource, FrameWriter, Op, ParseOutcome, RequestFlags, RequestFrame, Status,
};
use coronet_probe::{Bug, seeded};

use super::Requests;
use super::agreed::{can_order_deletion, choose_agreement};
use super::router::RoutedRequest;
use super::write::Pass;
use crate::node::message::ReplyAddress;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::OpenKeyspace;
use crate::node::{ControlMessage, NodeEnv, PendingReply};

/// A write that runs a second time has had its round.
fn can_order(request: &DecodedRequest<'_>, reply: &PendingReply) -> bool {
    let is_write = request.header.op.is_write();
    reply.to.route.order == Order::Unordered
        && !seeded(if is_write { Bug::OrderedWriteIsPlain } else { Bug::OrderedReadIsPlain })
}

impl<E: NodeEnv> Requests<E> {
    /// Executes a request or sends it to the core that does. Writes the reply to `out` if the
    /// request finishes at once.
    pub fn execute_request(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> ReplyState {
        let state = self.dispatch_request(request, reply, out).unwrap_or_else(|error| {
            reply.write_error(&error.for_client(reply, request.now), out);
            ReplyState::Written
        });
        if state == ReplyState::Pending {
            self.connections.record_pending(reply, request.now);
        }
        state
    }

    fn dispatch_request(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        if let Request::Ping(bytes) = request.body {
            let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
            frame.body().extend_from_slice(bytes);
            frame.finish();
            return Ok(ReplyState::Written);
        }
        self.admit_request(request, reply)?;
        let keyspace =
            self.store.keyspaces().require_keyspace(request.header.effective_keyspace())?;
        self.tracer.observe_request(request, &keyspace, reply);
        if self.hold_write(request, &keyspace, reply)? {
            return Ok(ReplyState::Pending);
        }
        self.route_request(request, &keyspace, reply, out)
    }

    #[inline(always)]
    pub(super) fn route_request(
        &self,
        request: &DecodedRequest<'_>,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        match &request.body {
            _ if reply.to.route.is_linearizable() => {
                self.conditionals.execute(request, keyspace, reply, out)
            }
            Request::Get { .. }
            | Request::Put(_)
            | Request::Mutate(_)
            | Request::Restore(_)
            | Request::Delete(_)
                if keyspace.needs_round(
                    &self.context,
                    request.header,
                    reply.to.route.is_redis(),
                ) && can_order(request, reply) =>
            {
                self.conditionals.execute(request, keyspace, reply, out)
            }
            Request::Get { key } => match self.router.route_key(keyspace, key, reply) {
                Some(key) => {
                    let routed = RoutedRequest { request, keyspace, key };
                    self.reads.execute_get(&routed, reply, out)
                }
                None => self.router.forward_request(request, reply),
            },
            Request::Put(PutBody { key, .. })
            | Request::Mutate(PutBody { key, .. })
            | Request::Restore(PutBody { key, .. })
            | Request::Delete(DeleteBody { key, .. }) => {
                match self.router.route_key(keyspace, key, reply) {
                    Some(key) => {
                        let routed = RoutedRequest { request, keyspace, key };
                        if request.header.flags.contains(RequestFlags::GIVEN_TOKEN)
                            && reply.to.route.order == Order::Unordered
                            && let Some(agreement) = choose_agreement(&self.context, &routed)
                        {
                            return self.conditionals.execute_mutation(&routed, reply, agreement);
                        }
                        if request.header.op == Op::Delete
                            && reply.to.route.order == Order::Unordered
                            && can_order_deletion(&self.context, &routed)
                        {
                            return self.conditionals.execute_deletion(&routed, reply);
                        }
                        self.writes.execute_write(&routed, reply, Pass::First)
                    }
                    None => self.router.forward_request(request, reply),
                }
            }
            Request::MultiGet(keys) => {
                self.multi_gets.execute_multi_get(request, Rc::clone(keyspace), keys, reply)
            }
            Request::List(list) => self.lists.execute_list(request, keyspace, list, reply),
            Request::Watch(watch) => self.watches.execute_watch(request, keyspace, watch, reply),
            Request::Route { key } => {
                self.write_route_reply(key, reply, out);
                Ok(ReplyState::Written)
            }
            Request::Checkpoint(query) => self.checkpoint_files.start_query(query, reply.clone()),
            Request::Trace(trace) => self.tracer.handle_request(request, *trace, reply, out),
            Request::Stats => {
                self.context.send_to_control(ControlMessage::Stats(reply.to));
                Ok(ReplyState::Pending)
            }
            Request::Report(kind) => {
                let viewer = request.viewer.cloned().unwrap_or_default();
                let report = ControlMessage::Report { reply_to: reply.to, kind: *kind, viewer };
                self.context.send_to_control(report);
                Ok(ReplyState::Pending)
            }
            Request::Admin(admin) => {
                let command = admin.into();
                self.context.send_to_control(ControlMessage::Admin { reply_to: reply.to, command });
                Ok(ReplyState::Pending)
            }
            Request::Topology => {
                self.context.send_to_control(ControlMessage::Topology(reply.to));
                Ok(ReplyState::Pending)
            }
            Request::Cluster(cluster) => {
                let reply_to = reply.to;
                let command = cluster.into();
                self.context.send_to_control(ControlMessage::Cluster { reply_to, command });
                Ok(ReplyState::Pending)
            }
            Request::Keyspace(keyspace) => {
                let reply_to = reply.to;
                let command = keyspace.into();
                self.context.send_to_control(ControlMessage::Keyspace { reply_to, command });
                Ok(ReplyState::Pending)
            }
            // The intake handles HELLO; a forwarded HELLO is an error.
            Request::Hello(_) | Request::Ping(_) => Err(RequestError::new(
                ErrorCode::InvalidArgument,
                "the request cannot be forwarded: report this as a bug",
            )),
        }
    }

    /// Refuses a request whose deadline has passed, or if this core is draining or overloaded.
    pub fn admit_request(
        &self,
        request: &DecodedRequest<'_>,
        reply: &mut PendingReply,
    ) -> Result<(), RequestError> {
        self.router.check_serving(request, reply)?;
        if self.is_large_write(request, reply) {
            return Ok(());
        }
        self.connections.shed_load(reply, request.now)
    }

    fn write_route_reply(&self, key: &[u8], reply: &mut PendingReply, out: &mut Vec<u8>) {
        let partition = self.context.partition_map().partition_of(key);
        let core = self.context.partition_map().core_of(partition);
        reply.partition = partition;
        reply.owner = core;
        let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
        let node_id = self.context.config().node_id;
        RouteReply { partition, core, epoch: reply.epoch, node_id }.write(frame.body());
        frame.finish();
    }

    /// Executes a request that another core has forwarded.
    pub fn execute_forwarded(self: &Rc<Self>, reply_to: ReplyAddress, bytes: &[u8]) {
        let Ok(ParseOutcome::Frame { frame, .. }) = RequestFrame::parse_from(
            FrameSource::ThisProcess,
            bytes,
            self.context.wire_limits().max_frame,
        ) else {
            // The other core has parsed the same bytes.
            return self.context.env().log(
                "a request forwarded from another core is malformed and was dropped; its client \
                 gets no reply; report this as a bug",
            );
        };
        let mut reply = self.context.new_reply(reply_to, frame.header.deadline_us);
        let mut output = Vec::new();
        self.connections.start_forwarded();
        let state = match Request::decode(&frame, self.context.wire_limits()) {
            Ok(body) => {
                let header = &frame.header;
                let token = frame.token;
                let now = self.context.env().now();
                let request =
                    DecodedRequest { header, token, body, frame: bytes, now, viewer: None };
                self.execute_request(&request, &mut reply, &mut output)
            }
            Err(error) => {
                let error = RequestError::new(error.code(), error.to_string());
                reply.write_error(&error, &mut output);
                ReplyState::Written
            }
        };
        if state == ReplyState::Written {
            self.connections.send_reply(&reply, |out| out.append(&mut output));
        }
    }
}
