//! Finds the owner of a key, and passes requests on to other data cores and to coordinators.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_probe::{Bug, seeded};
use coronet_ring::quorum::ReplicaSet;
use coronet_ring::rpc::operation::{self, Purpose};
use coronet_ring::{Conflicts, Micros, PartitionId, Subpartition};

use super::direct::DirectRounds;
use super::plan::{Replicas, Role};
use crate::node::counters::count;
use crate::node::message::{
    ClientReply, ConsensusRequest, CoordinatedRequest, DataBatch, FastOperation, FastRequest,
    Operation, ReplyDetail,
};
use crate::node::overload::transit;
use crate::node::request::Order;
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

    pub(super) fn to_client_reply(&self, reply: &PendingReply) -> ClientReply {
        let RoutedRequest { request, keyspace, key } = *self;
        ClientReply {
            reply: reply.clone(),
            hash: key.hash,
            conflicts: resolve_conflict_policy(request.header, keyspace.conflicts),
            detail: ReplyDetail::of_selection(request.selection),
        }
    }
}

pub(super) struct Router<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    direct: Rc<DirectRounds<E>>,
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
            direct: Rc::new(DirectRounds::new(context, store)),
        }
    }

    pub(super) fn direct(&self) -> &Rc<DirectRounds<E>> {
        &self.direct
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

    #[inline(always)]
    pub(super) fn find_role(
        &self,
        keyspace: &OpenKeyspace<E>,
        (leaf, key): (Subpartition, &[u8]),
        set: &ReplicaSet,
    ) -> Role {
        if !self.context.replica_sets().contains_me(set) {
            Role::Outsider
        } else if self.store.is_incomplete(leaf.partition, keyspace) {
            Role::IncompleteReplica
        } else if self.store.doubts().find(keyspace.id, key).is_some()
            && !seeded(Bug::RequestPassesDoubt)
        {
            Role::DoubtingReplica
        } else {
            Role::Replica
        }
    }

    /// `set`: the replicas of `key`.
    #[inline(always)]
    pub(super) fn describe_replicas<'a>(
        &self,
        (keyspace, key): (&OpenKeyspace<E>, HashedKey<'_>),
        set: &'a ReplicaSet,
        now: Nanos,
    ) -> Replicas<'a> {
        let role = self.find_role(keyspace, (key.leaf, key.key), set);
        let (sets, contention) = (self.context.replica_sets(), self.context.contention());
        Replicas {
            set,
            role,
            is_overloaded: sets.view().is_overloaded,
            has_other_members: sets.member_count() > 1,
            is_contended: contention.has_contended_keys(now)
                && contention.is_contended(key.hash, now),
        }
    }

    /// Records the key's partition and owner in `reply`. Returns `None` if another core owns it.
    #[inline(always)]
    pub(super) fn route_key<'a>(
        &self,
        keyspace: &OpenKeyspace<E>,
        request: &DecodedRequest<'a>,
        reply: &mut PendingReply,
    ) -> Option<HashedKey<'a>> {
        let (key, key_hash) = (request.body.key().unwrap_or_default(), request.key_hash);
        debug_assert_eq!(key_hash, coronet_ring::key_hash(key));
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
        let request = Box::new(request.to_held());
        if request.bytes >= MIN_LARGE_BYTES
            && !transit::has_room(self.context.env(), Some(&request.content), || reply.owner)
        {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        count(&self.context.counters().forwarded);
        self.context.env().send(reply.owner, CoreMessage::Request { reply_to: reply.to, request });
        Ok(ReplyState::Pending)
    }

    /// Passes a client request, local or forwarded, to the control core.
    pub(super) fn start_coordinator(
        &self,
        client: ClientReply,
        keyspace: &OpenKeyspace<E>,
        key: HashedKey<'_>,
        operation: Operation,
    ) {
        if client.reply.is_forwarded {
            // The outcome goes straight to the core that holds the connection.
            self.connections.finish_forwarded();
        }
        self.context.send_to_control(ControlMessage::Coordinate(Box::new(CoordinatedRequest {
            cycle: self.store.garbage().horizon().cycle,
            reply_to: Box::new(client),
            keyspace: keyspace.id,
            n: keyspace.n,
            leaf: key.leaf,
            key: key.key.to_vec(),
            operation,
        })));
    }

    /// Like [`Self::start_coordinator`], for a round. Without a write, the round is a read.
    pub(super) fn start_proposer(
        &self,
        client: ClientReply,
        (keyspace, key): (&Rc<OpenKeyspace<E>>, HashedKey<'_>),
        write: Option<operation::Write>,
        deadline: Micros,
    ) {
        if client.reply.is_forwarded {
            self.connections.finish_forwarded();
        }
        let is_look = write.is_none() && client.reply.to.route.order != Order::Requested;
        let purpose = if is_look { Purpose::Look } else { Purpose::Decision };
        let (is_write, selection) = (write.is_some(), client.selection().to_vec());
        let request = ConsensusRequest {
            client: Some(Box::new(client)),
            keyspace: keyspace.id,
            leaf: key.leaf,
            key: key.key.to_vec(),
            deadline,
            operation: operation::Operation { n: keyspace.n, purpose, write, selection },
            forwarded_as: None,
            has_lost_attempt: false,
            highest_ballot: 0,
        };
        match is_write {
            true => self.direct.start(request, keyspace),
            false => self.direct.start_proposer(request),
        }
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
            key: batch.arena.push(key.key),
            operation: build(batch),
            rpc_id,
            reply: reply.clone(),
            hash: key.hash,
            conflicts,
            keyspace: keyspace.id,
            n: keyspace.n,
            leaf: key.leaf,
            cycle: self.store.garbage().horizon().cycle,
        })
    }

    pub(super) fn find_coordinator(&self, key: HashedKey<'_>) -> CoreId {
        let layout = self.context.config().control_layout();
        layout.address_of(layout.choose_control_core(key.leaf.partition, self.context.me()))
    }
}
