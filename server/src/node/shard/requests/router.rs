//! Finds the owner of a key, and passes requests on to other data cores and to coordinators.

use std::rc::Rc;

use crate::node::overload::transit;
use coronet_net::codec::{ChangeFormat, Request};
use coronet_net::{ErrorCode, FrameSource, ParseOutcome, RequestFrame};
use coronet_ring::{Conflicts, PartitionId, Subpartition, key_hash};

use crate::node::counters::count;
use crate::node::message::{
    ClientReply, ConsensusRequest, CoordinatedRequest, DataBatch, FastOperation, FastRequest,
    Operation, ReplyTo,
};
use crate::node::shard::connections::{Connections, MIN_LARGE_BYTES};
use crate::node::shard::context::Context;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{ControlMessage, CoreId, CoreMessage, NodeEnv, PendingReply};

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

/// The key of a request, and where its reply goes.
pub(super) struct KeyTarget<'a, E: NodeEnv> {
    pub keyspace: &'a OpenKeyspace<E>,
    pub key: HashedKey<'a>,
    pub reply: &'a PendingReply,
    pub conflicts: Conflicts,
}

impl<'a, E: NodeEnv> RoutedRequest<'a, E> {
    #[inline]
    pub(super) fn to_target(&self, reply: &'a PendingReply) -> KeyTarget<'a, E> {
        let conflicts = resolve_conflict_policy(self.request.header, self.keyspace.conflicts);
        KeyTarget { keyspace: self.keyspace, key: self.key, reply, conflicts }
    }
}

pub(super) struct Router<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
}

impl<E: NodeEnv> Router<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
    ) -> Self {
        Router {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
        }
    }

    /// Refuses a request whose deadline has passed, or that this node must not serve.
    #[inline]
    pub(super) fn check_serving(
        &self,
        request: &DecodedRequest<'_>,
        reply: &PendingReply,
    ) -> Result<(), RequestError> {
        if reply.is_expired(request.now) {
            count(&self.context.counters().deadline_exceeded);
            return Err(RequestError::deadline_exceeded());
        }
        if self.context.is_draining() {
            return Err(RequestError::shutting_down());
        }
        if let Some(reason) = self.context.replica_sets().find_exclusion()
            && request.header.op.has_keyspace()
        {
            return Err(RequestError::new(ErrorCode::NotEnoughReplicas, reason));
        }
        Ok(())
    }

    /// Executes a request that has waited. Its age, its keyspace and its replicas may have changed.
    pub(super) fn decode_again(
        &self,
        bytes: &[u8],
        reply: &mut PendingReply,
        execute: impl FnOnce(
            &DecodedRequest<'_>,
            &Rc<OpenKeyspace<E>>,
            &mut PendingReply,
        ) -> Result<ReplyState, RequestError>,
    ) -> Result<ReplyState, RequestError> {
        let malformed = || {
            RequestError::new(
                ErrorCode::Internal,
                "a waiting write has changed: report this as a bug",
            )
        };
        let limits = self.context.wire_limits();
        let parsed = RequestFrame::parse_from(FrameSource::ThisProcess, bytes, limits.max_frame);
        let Ok(ParseOutcome::Frame { frame, .. }) = parsed else { return Err(malformed()) };
        let request = &DecodedRequest {
            header: &frame.header,
            token: frame.token,
            body: Request::decode(&frame, limits).map_err(|_| malformed())?,
            frame: bytes,
            now: self.context.env().now(),
            viewer: None,
        };
        self.check_serving(request, reply)?;
        let keyspace =
            self.store.keyspaces().require_keyspace(frame.header.effective_keyspace())?;
        execute(request, &keyspace, reply)
    }

    /// Records the key's partition and owner in `reply`. Returns `None` if another core owns it.
    pub(super) fn route_key<'a>(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: &'a [u8],
        reply: &mut PendingReply,
    ) -> Option<HashedKey<'a>> {
        let key_hash = key_hash(key);
        let partition = self.context.partition_map().partition_of_hash(key_hash);
        reply.partition = partition;
        reply.owner = self.context.partition_map().core_of(partition);
        if reply.owner != self.context.me() {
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
        if request.frame.len() >= MIN_LARGE_BYTES
            && !transit::has_room(self.context.env(), Some(request.frame), || reply.owner)
        {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        count(&self.context.counters().forwarded);
        let frame = request.frame.to_vec();
        self.context.env().send(reply.owner, CoreMessage::Request { reply_to: reply.to, frame });
        Ok(ReplyState::Pending)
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
            self.connections.finish_forwarded();
        }
        self.context.send_to_control(ControlMessage::Coordinate(Box::new(CoordinatedRequest {
            cycle: self.store.garbage().horizon().cycle,
            reply_to,
            keyspace: keyspace.id,
            n: keyspace.n,
            leaf: key.leaf,
            key: key.key.to_vec(),
            operation,
        })));
    }

    /// Like [`Self::start_coordinator`], for a conditional operation.
    pub(super) fn start_proposer(&self, request: ConsensusRequest) {
        if matches!(&request.client, Some(ReplyTo::Client(client)) if client.reply.is_forwarded) {
            self.connections.finish_forwarded();
        }
        self.context.send_consensus_request(request);
    }

    /// Like [`Self::start_coordinator`], on the fast path. Returns the RPC id of the own copy.
    #[inline]
    pub(super) fn start_fast_request(
        &self,
        target: &KeyTarget<'_, E>,
        build: impl FnOnce(&mut DataBatch) -> FastOperation,
    ) -> u64 {
        let KeyTarget { keyspace, key, reply, conflicts } = *target;
        if reply.is_forwarded {
            self.connections.finish_forwarded();
        }
        self.context.send_fast_request(key.leaf.partition, |rpc_id, batch| FastRequest {
            rpc_id,
            reply: reply.clone(),
            hash: key.hash,
            conflicts,
            keyspace: keyspace.id,
            n: keyspace.n,
            leaf: key.leaf,
            cycle: self.store.garbage().horizon().cycle,
            key: batch.arena.push(key.key),
            operation: build(batch),
        })
    }

    pub(super) fn find_coordinator(&self, key: HashedKey<'_>) -> CoreId {
        let layout = self.context.config().control_layout();
        layout.address_of(layout.choose_control_core(key.leaf.partition, self.context.me()))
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
                Request::Get { .. } => self.selection().to_vec(),
                _ => Vec::new(),
            },
        }
    }
}
