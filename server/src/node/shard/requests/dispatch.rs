//! Admits requests and routes them to a handler on this core or on the core that owns the key.

use std::rc::Rc;

use coronet_net::codec::{Request, RouteReply};
use coronet_net::{ErrorCode, FrameWriter, Status};

use super::Requests;
use super::plan::{Pass, can_use_backlog};
use super::router::RoutedRequest;
use crate::node::message::{HeldRequest, ReplyAddress};
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::error::RequestError;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::{ControlMessage, NodeEnv, PendingReply};

impl<E: NodeEnv> Requests<E> {
    /// Executes a request or sends it to the core that does. Writes the reply to `out` if the
    /// request finishes at once.
    pub fn execute_request(
        &self,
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
        &self,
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
            &self.store.keyspaces().require_keyspace(request.header.effective_keyspace())?;
        self.tracer.observe_request(request, keyspace, reply);
        match &request.body {
            body if reply.to.route.is_linearizable()
                && !matches!(body, Request::Get { .. } | Request::Put(_)) =>
            {
                let text = "only GET and PUT can have the flag LINEARIZABLE";
                Err(RequestError::new(ErrorCode::InvalidArgument, text))
            }
            Request::Get { .. } => match self.router.route_key(keyspace, request, reply) {
                Some(key) => {
                    self.reads.execute_get(&RoutedRequest { request, keyspace, key }, reply, out)
                }
                None => self.router.forward_request(request, reply),
            },
            Request::Put(_) | Request::Mutate(_) | Request::Restore(_) | Request::Delete(_) => {
                self.writes.execute_write(request, keyspace, reply, Pass::First)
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
        // The backlog admits a large write by its bytes.
        if request.bytes >= MIN_LARGE_BYTES
            && request.header.op.is_write()
            && can_use_backlog(reply.to.route, self.context.replica_sets().member_count() > 1)
        {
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
    pub fn execute_forwarded(&self, reply_to: ReplyAddress, held: &HeldRequest) {
        let mut reply = self.context.new_reply(reply_to, held.packed.header.deadline_us);
        let mut output = Vec::new();
        self.connections.start_forwarded();
        let now = self.context.env().now();
        let state = match DecodedRequest::from_held(held, self.context.wire_limits(), now) {
            Ok(request) => self.execute_request(&request, &mut reply, &mut output),
            Err(error) => return self.connections.send_error(&reply, &error),
        };
        if state == ReplyState::Written {
            self.connections.send_reply(&reply, |out| out.append(&mut output));
        }
    }
}
