//! Admits requests and routes them to a handler on this core or on the core that owns the key.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_net::codec::{ChangeFormat, DeleteBody, PutBody, Request, RouteReply};
use coronet_net::{ErrorCode, FrameWriter, RequestHeader, Status};
use coronet_ring::{PartitionId, Subpartition, Token, key_hash};

use super::ShardInner;
use super::checkpoint_files::start_query;
use super::feed::execute_watch;
use super::keyspaces::OpenKeyspace;
use super::reply::RequestError;
use crate::node::PendingReply;
use crate::node::counters::count;
use crate::node::message::{ClientReply, CoordinatedRequest, Operation, ReplyTo};
use crate::node::object_view::resolve_conflict_policy;
use crate::node::{ControlMessage, CoreMessage, NodeEnv};

#[derive(Debug)]
pub(super) struct DecodedRequest<'a> {
    pub header: &'a RequestHeader,
    pub token: Option<&'a Token>,
    pub body: Request<'a>,
    /// The whole frame, to be forwarded or queued.
    pub frame: &'a [u8],
    /// When execution started.
    pub now: Nanos,
}

/// A user key with its hash and leaf.
#[derive(Debug, Clone, Copy)]
pub(super) struct HashedKey<'a> {
    pub key: &'a [u8],
    /// Hash of key and keyspace: binds causal contexts to both.
    pub hash: u64,
    pub leaf: Subpartition,
}

impl HashedKey<'_> {
    /// For listings and watches.
    pub(super) fn none(hash: u64) -> Self {
        HashedKey { key: &[], hash, leaf: Subpartition::whole(PartitionId::NONE) }
    }
}

/// A request for one key, on the core that owns the key.
pub(super) struct RoutedRequest<'a, E: NodeEnv> {
    pub request: &'a DecodedRequest<'a>,
    pub keyspace: &'a Rc<OpenKeyspace<E>>,
    pub key: HashedKey<'a>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplyState {
    /// The reply is in the output.
    Written,
    /// The reply follows through [`ShardInner::send_reply`].
    Pending,
}

impl<E: NodeEnv> ShardInner<E> {
    /// Executes a request or sends it to the core that does. Writes the reply to `out` if the
    /// request finishes at once.
    pub(super) fn execute_request(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> ReplyState {
        let state = self.dispatch_request(request, reply, out).unwrap_or_else(|error| {
            reply.write_error(&error, out);
            ReplyState::Written
        });
        if state == ReplyState::Pending
            && !reply.is_forwarded
            && let Some(queue) = self.shedder.borrow_mut().select_queue(reply.to.op)
        {
            queue.record_start(request.now);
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
        let keyspace = self.keyspaces.require_keyspace(request.header.effective_keyspace())?;
        self.tracer.observe_request(request, reply);
        match &request.body {
            Request::Get { key } => match self.route_key(&keyspace, key, reply) {
                Some(key) => {
                    let routed = RoutedRequest { request, keyspace: &keyspace, key };
                    self.execute_get(&routed, reply, out)
                }
                None => self.forward_request(request, reply),
            },
            Request::Put(PutBody { key, .. })
            | Request::Mutate(PutBody { key, .. })
            | Request::Restore(PutBody { key, .. })
            | Request::Delete(DeleteBody { key, .. }) => {
                match self.route_key(&keyspace, key, reply) {
                    Some(key) => {
                        let routed = RoutedRequest { request, keyspace: &keyspace, key };
                        self.execute_write(&routed, reply)
                    }
                    None => self.forward_request(request, reply),
                }
            }
            Request::MultiGet(keys) => Ok(self.execute_multi_get(request, keyspace, keys, reply)),
            Request::List(list) => self.execute_list(request, &keyspace, list, reply),
            Request::Watch(watch) => execute_watch(self, request, &keyspace, watch, reply),
            Request::Route { key } => {
                self.write_route_reply(key, reply, out);
                Ok(ReplyState::Written)
            }
            Request::Checkpoint(query) => start_query(self, query, reply.clone()),
            Request::Trace(trace) => self.tracer.handle_request(request, *trace, reply, out),
            Request::Stats => {
                self.send_to_control(ControlMessage::Stats(reply.to));
                Ok(ReplyState::Pending)
            }
            Request::Report(kind) => {
                self.send_to_control(ControlMessage::Report { reply_to: reply.to, kind: *kind });
                Ok(ReplyState::Pending)
            }
            Request::Admin(admin) => {
                let command = admin.into();
                self.send_to_control(ControlMessage::Admin { reply_to: reply.to, command });
                Ok(ReplyState::Pending)
            }
            Request::Topology => {
                self.send_to_control(ControlMessage::Topology(reply.to));
                Ok(ReplyState::Pending)
            }
            Request::Cluster(cluster) => {
                let reply_to = reply.to;
                let command = cluster.into();
                self.send_to_control(ControlMessage::Cluster { reply_to, command });
                Ok(ReplyState::Pending)
            }
            Request::Keyspace(keyspace) => {
                let reply_to = reply.to;
                let command = keyspace.into();
                self.send_to_control(ControlMessage::Keyspace { reply_to, command });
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
    fn admit_request(
        &self,
        request: &DecodedRequest<'_>,
        reply: &mut PendingReply,
    ) -> Result<(), RequestError> {
        if reply.is_expired(request.now) {
            count(&self.counters.deadline_exceeded);
            return Err(RequestError::deadline_exceeded());
        }
        if self.is_draining.get() {
            return Err(RequestError::shutting_down());
        }
        if let Some(reason) = self.replica_sets.borrow().find_exclusion()
            && request.header.op.has_keyspace()
        {
            return Err(RequestError::new(ErrorCode::NotEnoughReplicas, reason));
        }
        if !reply.is_forwarded
            && let Some(queue) = self.shedder.borrow_mut().select_queue(reply.to.op)
        {
            let Some(position) = queue.admit_request(reply.deadline, request.now) else {
                count(&self.counters.requests_shed);
                return Err(RequestError::overloaded());
            };
            reply.set_queue_position(position);
        }
        Ok(())
    }

    /// Records the key's partition and owner in `reply`. Returns `None` if another core owns it.
    fn route_key<'a>(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: &'a [u8],
        reply: &mut PendingReply,
    ) -> Option<HashedKey<'a>> {
        let key_hash = key_hash(key);
        let partition = self.partition_map.partition_of_hash(key_hash);
        reply.partition = partition;
        reply.owner = self.partition_map.core_of(partition);
        if reply.owner != self.me {
            return None;
        }
        let hash = keyspace.id.bind_hash(key_hash);
        Some(HashedKey { key, hash, leaf: Subpartition::of_hash(partition, key_hash) })
    }

    /// Sends a request to the core `reply.owner`.
    pub(super) fn forward_request(
        &self,
        request: &DecodedRequest<'_>,
        reply: &PendingReply,
    ) -> Result<ReplyState, RequestError> {
        if reply.is_forwarded {
            // A second hop is impossible while all cores have the same partition map.
            let text = "the request was forwarded to a core that does not own its key: report \
                        this as a bug";
            return Err(RequestError::new(ErrorCode::Internal, text));
        }
        count(&self.counters.forwarded);
        let frame = request.frame.to_vec();
        self.env.send(reply.owner, CoreMessage::Request { reply_to: reply.to, frame });
        Ok(ReplyState::Pending)
    }

    fn write_route_reply(&self, key: &[u8], reply: &mut PendingReply, out: &mut Vec<u8>) {
        let partition = self.partition_map.partition_of(key);
        let core = self.partition_map.core_of(partition);
        reply.partition = partition;
        reply.owner = core;
        let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
        let node_id = self.config.node_id;
        RouteReply { partition, core, epoch: reply.epoch, node_id }.write(frame.body());
        frame.finish();
    }

    /// Passes a client request, local or forwarded, to the control core.
    pub(super) fn start_coordinator(
        &self,
        reply_to: ReplyTo,
        keyspace: &OpenKeyspace<E>,
        key: HashedKey<'_>,
        operation: Operation,
    ) {
        if let ReplyTo::Client(client) = &reply_to
            && client.reply.is_forwarded
        {
            // The outcome goes straight to the core that holds the connection.
            self.forwarded_in_flight.set(self.forwarded_in_flight.get() - 1);
        }
        self.send_to_control(ControlMessage::Coordinate(Box::new(CoordinatedRequest {
            cycle: self.garbage.horizon().cycle,
            reply_to,
            keyspace: keyspace.id,
            n: keyspace.n,
            leaf: key.leaf,
            key: key.key.to_vec(),
            operation,
        })));
    }
}

impl DecodedRequest<'_> {
    /// `hash` covers key and keyspace.
    pub(super) fn build_client_reply<E: NodeEnv>(
        &self,
        keyspace: &OpenKeyspace<E>,
        hash: u64,
        reply: &PendingReply,
    ) -> ClientReply {
        ClientReply {
            reply: reply.clone(),
            keyspace: keyspace.id,
            hash,
            conflicts: resolve_conflict_policy(self.header, keyspace.conflicts),
            change_format: ChangeFormat::default(),
            prefix: match &self.body {
                Request::List(list) => list.prefix.to_vec(),
                _ => Vec::new(),
            },
        }
    }
}
