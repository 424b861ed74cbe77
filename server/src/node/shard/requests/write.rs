//! PUT, DELETE and MUTATE: apply the change to the stored object, write it, reply on commit.
//!
//! If the partition has other replicas, the control core gets the new object and collects the rest
//! of the quorum.

mod groups;
mod second_pass;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::node::request::Order;
use coronet_net::codec::Request;
use coronet_net::{ErrorCode, RequestFlags};
use coronet_ring::causality::object::count_actors;
use coronet_ring::causality::repetition::{Repetition, toggle_binding};
use coronet_ring::causality::retired::MAX_UNWORN_ACTORS;
use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::touch;
use coronet_ring::causality::update::{ChangeError, WriteKind};
use coronet_ring::data_types::MutationError;
use coronet_ring::rpc::Note;
use coronet_ring::{CausalContext, Conflicts, PartitionId};

use self::groups::Groups;
use self::second_pass::ColdWrite;
use super::backlog::limit_waiting_bytes;
use super::local_write::{LocalWrite, QueuedWrite, Scratch};
use super::parsed_write::{
    ParsedWrite, classify_write, find_repetition, is_touch, must_bind_token,
};
use super::router::{KeyTarget, RoutedRequest, Router};
use crate::node::counters::count;
use crate::node::message::{FastOperation, FastPut, MAX_RECORD_BYTES, Operation};
use crate::node::shard::connections::Connections;
use crate::node::shard::context::{Context, WritePath};
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::ReplyState;
use crate::node::shard::store::{ClientAck, OpenKeyspace, Store, UncommittedWrite, build_delta};
use crate::node::task_pool::TaskPool;
use crate::node::{BlindWrites, NodeEnv, PendingReply};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    First,
    /// See [`second_pass`].
    Second,
}

/// How far this core has come as the issuing replica.
#[expect(clippy::large_enum_variant, reason = "only returned, never stored")]
enum Issued {
    /// The coordinator chooses the issuing replica.
    No,
    /// The write could take the fast path if its key were in memory and unlocked.
    NeedsRead,
    ForCoordinator(Operation),
    OnFastPath,
}

pub(super) struct Writes<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    /// Shared with the writes that wait for the lock of their key.
    scratch: Rc<RefCell<Scratch>>,
    queued_bytes: Rc<Cell<usize>>,
    groups: Groups<E>,
    cold_writes: TaskPool<ColdWrite<E>>,
    /// Identifies the commit of the next write that the control core coordinates.
    next_rpc_id: Cell<u64>,
}

impl<E: NodeEnv> Writes<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
    ) -> Self {
        Writes {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
            scratch: Rc::default(),
            queued_bytes: Rc::default(),
            groups: Groups::new(),
            cold_writes: TaskPool::new(),
            next_rpc_id: Cell::new(Operation::first_rpc_id(context.me())),
        }
    }

    pub(super) fn execute_write(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        pass: Pass,
    ) -> Result<ReplyState, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let (context, value) = match &request.body {
            // Replicas know a touch as a mutation without bytes.
            Request::Put(put) if is_touch(request.header) => (put.context, Some(&[][..])),
            Request::Mutate(put) if put.value.is_empty() => {
                return Err(ChangeError::Mutation(MutationError::Malformed).into());
            }
            Request::Put(put) | Request::Mutate(put) | Request::Restore(put) => {
                (put.context, Some(put.value))
            }
            Request::Delete(delete) => (delete.context, None),
            _ => {
                return Err(RequestError::new(
                    ErrorCode::Internal,
                    "the request is not a write: report this as a bug",
                ));
            }
        };
        let mut write = self.parse_write(routed, context, reply)?;
        if must_bind_token(request.header) {
            write.token = write.token.map(|it| toggle_binding(&it, &write.to_change(value)));
        }
        match reply.to.route.order {
            Order::Unordered if pass == Pass::First => self.count_write(&write, value),
            Order::Agreed => write.kind = WriteKind::RetriedMutation,
            // Without a token, a leader that is late could apply the deletion a second time.
            Order::AbandonedInDoubt if write.token.is_none() => {
                return Err(RequestError::overloaded());
            }
            Order::AbandonedInDoubt => _ = write.repetition.get_or_insert(Repetition::Failover),
            _ => {}
        }
        let replicas = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let path = self.context.choose_write_path(&write.options, &replicas);
        let mut scratch = self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(key.leaf.partition, key.key, &mut scratch.key);
        if write.kind == WriteKind::Mutation
            && path != WritePath::Remote
            && self.can_join_group(routed, &write.to_change(value), &scratch.key)
            && write.repetition.is_none()
            && !reply.to.route.is_explained
        {
            let member = self.queue_write(keyspace, reply, write, (context, value))?;
            self.join_group(member, &scratch.key, path);
            return Ok(ReplyState::Pending);
        }
        let local =
            LocalWrite { store: &self.store, keyspace: keyspace.as_ref(), write: &write, value };
        let operation = match path {
            WritePath::Alone => {
                match local.apply_to_only_copy(&mut scratch, reply) {
                    Ok(true) => return Ok(ReplyState::Pending),
                    Ok(false) => {
                        let replacement = local.describe_replacement();
                        let queued = self.queue_write(keyspace, reply, write, (context, value))?;
                        self.store.update_after_read(
                            keyspace,
                            &scratch.key,
                            replacement,
                            queued.into_key_update(),
                        );
                        return Ok(ReplyState::Pending);
                    }
                    // A fallback may take the write.
                    Err(error) if replicas.fallbacks.is_empty() || !error.is_full_or_busy() => {
                        return Err(error);
                    }
                    Err(_) => None,
                }
            }
            WritePath::First if self.store.is_incomplete(key.leaf.partition, keyspace) => None,
            // The coordinator looks for an earlier attempt first.
            WritePath::First if write.repetition.is_some() => None,
            WritePath::First if reply.to.route.is_for_first_replica => None,
            WritePath::First => {
                match self.apply_as_issuer(&mut scratch, &local, &routed.to_target(reply))? {
                    Issued::NeedsRead
                        if pass == Pass::First && request.frame.len() <= MAX_RECORD_BYTES =>
                    {
                        self.repeat_after_read(routed, scratch.key.clone(), reply.clone());
                        return Ok(ReplyState::Pending);
                    }
                    Issued::No | Issued::NeedsRead => None,
                    Issued::ForCoordinator(operation) => Some(operation),
                    Issued::OnFastPath => return Ok(ReplyState::Pending),
                }
            }
            WritePath::Remote => None,
        };
        // If this core has not applied the write, the coordinator chooses the issuing replica.
        let operation = operation.unwrap_or_else(|| write.to_operation(context, value));
        let client = request.build_client_reply(keyspace, key.hash, reply);
        self.router.start_coordinator(client.into(), keyspace, key, operation);
        Ok(ReplyState::Pending)
    }

    fn queue_write(
        &self,
        keyspace: &Rc<OpenKeyspace<E>>,
        reply: &PendingReply,
        write: ParsedWrite,
        (context, value): (&[u8], Option<&[u8]>),
    ) -> Result<QueuedWrite<E>, RequestError> {
        if self.queued_bytes.get() >= limit_waiting_bytes(self.context.limits()) {
            count(&self.context.counters().requests_shed);
            return Err(RequestError::overloaded());
        }
        self.queued_bytes.update(|total| total + value.map_or(0, <[u8]>::len));
        Ok(QueuedWrite {
            queued_bytes: Rc::clone(&self.queued_bytes),
            connections: Rc::clone(&self.connections),
            scratch: Rc::clone(&self.scratch),
            keyspace: Rc::clone(keyspace),
            reply: reply.clone(),
            write,
            value: value.map(<[u8]>::to_vec),
            context: context.to_vec(),
        })
    }

    /// An invalid context is an error: if it were ignored, the write could destroy siblings that
    /// the client never saw, or leave some that it meant to replace.
    fn parse_write(
        &self,
        routed: &RoutedRequest<'_, E>,
        context: &[u8],
        reply: &PendingReply,
    ) -> Result<ParsedWrite, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let hash = key.hash;
        let context = match context {
            [] => None,
            bytes => Some(
                CausalContext::decode(bytes, hash, self.context.config().context_secret)
                    .map_err(|error| RequestError::new(ErrorCode::BadContext, error.to_string()))?,
            ),
        };
        let kind = classify_write(request.header);
        let blind_replace = !kind.is_mutation()
            && context.is_none()
            && self.context.live().blind_writes == BlindWrites::Replace;
        let conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        Ok(ParsedWrite {
            kind,
            context,
            token: request.token.copied(),
            repetition: request.token.and(find_repetition(request.header)),
            first_attempt: request.header.first_attempt,
            attempt: self.store.dots().build_attempt(request.header.first_attempt),
            ttl: keyspace.settings.ttl,
            expiry: request.header.resolve_expiry(|| self.store.engine().wall_micros()),
            if_unchanged: request.header.flags.contains(RequestFlags::IF_UNCHANGED),
            replace: conflicts == Conflicts::LastWriteWins || blind_replace,
            options: self.context.build_put_options(
                request.header,
                keyspace.quorum_defaults(),
                reply.to.arrived,
            ),
            hash,
        })
    }

    fn count_write(&self, write: &ParsedWrite, value: Option<&[u8]>) {
        if write.kind.is_mutation() {
            return count(&self.context.counters().mutations);
        }
        count(match value {
            Some(_) => &self.context.counters().puts,
            None => &self.context.counters().deletes,
        });
        if write.context.is_none() {
            count(&self.context.counters().blind_writes);
        }
    }

    pub(super) fn recycle_ack(&self, ack: Box<ClientAck>) {
        self.scratch.borrow_mut().recycle_ack(ack);
    }

    /// Applies a write to the first of several copies, unless that takes disk reads or the copies
    /// of other replicas, or the engine refuses it: another replica may be faster.
    fn apply_as_issuer(
        &self,
        scratch: &mut Scratch,
        local: &LocalWrite<'_, E>,
        target: &KeyTarget<'_, E>,
    ) -> Result<Issued, RequestError> {
        let ParsedWrite { kind, options, .. } = local.write;
        let is_fast = *kind == WriteKind::Plain
            && options.min_racks <= 1
            && self.context.has_fast_path(target.reply);
        let mut delta = None;
        let (mut base, mut is_base_lasting) = (None, false);
        let mut needs_lookup = false;
        let change = local.write.to_change(local.value);
        let applied = local.apply_to_cached_copy(scratch, |issuer, old, new| {
            needs_lookup = issuer.needs_lookup(&change);
            delta = build_delta(*kind, issuer.entry.stored, new);
            // A worn key sheds actors, and a deletion may be that of a typed value.
            let seen_actors = change.context.map_or(0, |seen| seen.vector().len());
            let is_plain = change.value.is_some()
                && count_actors(old.as_bytes()) + seen_actors < MAX_UNWORN_ACTORS;
            base = (is_fast && is_plain).then(|| old.hash_head());
            is_base_lasting = is_plain && old.find_lasting_dot().is_some();
        });
        let applied = match applied {
            _ if needs_lookup => return Ok(Issued::No),
            Ok(Some(Err(ChangeError::Changed))) if touch::is_touch(&change) => {
                return Ok(Issued::No);
            }
            Ok(Some(Err(error))) if self.store.dots().can_be_stale(&error) => {
                return Ok(Issued::No);
            }
            Ok(None) if is_fast => return Ok(Issued::NeedsRead),
            Ok(Some(Err(ChangeError::Stored(_))) | None) | Err(_) => return Ok(Issued::No),
            Ok(Some(applied)) => applied?,
        };
        let note = FirstStep::describe(&change, &applied).map(Note::after_first_step);
        local.encode_context(note, &applied, &mut scratch.context)?;
        let Ok(written) = local.store_object(scratch) else {
            return Ok(Issued::No);
        };
        let hlc = applied.hlc;
        let siblings = u16::try_from(applied.siblings).unwrap_or(u16::MAX);
        // An earlier attempt may have ended before its second step.
        if is_fast && !applied.is_retry && scratch.object.len() <= MAX_RECORD_BYTES {
            let base_sum = is_base_lasting.then_some(scratch.stored_sum.lasting);
            let rpc_id = self.router.start_fast_request(target, |batch| {
                let object = batch.arena.push(&scratch.object);
                let context = batch.arena.push(&scratch.context);
                let options = options.clone();
                FastOperation::Put(FastPut {
                    options,
                    object,
                    base,
                    base_sum,
                    context,
                    hlc,
                    siblings,
                })
            });
            self.store.queue_response(written, rpc_id);
            return Ok(Issued::OnFastPath);
        }
        let rpc_id = self.queue_commit(written, target.key.leaf.partition);
        let object = std::mem::take(&mut scratch.object);
        Ok(Issued::ForCoordinator(scratch.to_operation(&applied, (object, delta), options, rpc_id)))
    }

    /// Returns the id under which the control core learns of the commit.
    fn queue_commit(&self, written: UncommittedWrite, partition: PartitionId) -> u64 {
        let rpc_id = self.context.choose_control_core(partition).tag_rpc_id(self.next_rpc_id.get());
        self.next_rpc_id.update(|id| id + 1);
        self.store.queue_response(written, rpc_id);
        rpc_id
    }
}
