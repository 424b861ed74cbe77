//! PUT, DELETE and MUTATE: apply the change to the stored object, write it, reply on commit.
//!
//! If the partition has other replicas, the control core gets the new object and collects the rest
//! of the quorum.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use coronet_lsm::CachedRead;
use coronet_net::codec::Request;
use coronet_net::{ErrorCode, RequestFlags};
use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::touch;
use coronet_ring::causality::update::{AppliedChange, ChangeError};
use coronet_ring::coordinate::message::{ClientWrite, ReplicaResponse};
use coronet_ring::coordinate::preface::{Note, Preface, encode_noted_reply};
use coronet_ring::coordinate::put::PutRequest;
use coronet_ring::data_types::MutationError;
use coronet_ring::{CausalContext, Conflicts, PartitionId};

use super::parsed_write::{ParsedWrite, classify_write, find_repetition, is_touch};
use super::router::{RoutedRequest, Router};
use crate::node::counters::count;
use crate::node::message::Operation;
use crate::node::object_view::resolve_conflict_policy;
use crate::node::shard::connections::Connections;
use crate::node::shard::context::{Context, WritePath};
use crate::node::shard::engine_key::{StoredEntry, write_engine_key};
use crate::node::shard::error::RequestError;
use crate::node::shard::request::ReplyState;
use crate::node::shard::store::{
    BatchOptions, ClientAck, KeyIssuer, KeyUpdate, Logging, ObjectWrite, OpenKeyspace, Store,
    UncommittedWrite, build_delta, compute_stored_sum,
};
use crate::node::{BlindWrites, NodeEnv, PendingReply};

/// A write to the only copy that waits for the lock of its key.
struct QueuedWrite<E: NodeEnv> {
    connections: Rc<Connections<E>>,
    scratch: Rc<RefCell<Scratch>>,
    keyspace: Rc<OpenKeyspace<E>>,
    reply: PendingReply,
    write: ParsedWrite,
    value: Option<Vec<u8>>,
}

/// A write that this core applies itself, as the issuing or the only replica.
struct LocalWrite<'a, E: NodeEnv> {
    store: &'a Store<E>,
    keyspace: &'a OpenKeyspace<E>,
    write: &'a ParsedWrite,
    /// `None` for a deletion.
    value: Option<&'a [u8]>,
}

/// Buffers that writes reuse, so that the hot path does not allocate.
#[derive(Default)]
struct Scratch {
    key: Vec<u8>,
    object: Vec<u8>,
    /// Contribution of the replaced object to the sum of its leaf.
    stored_sum: u64,
}

pub(super) struct Writes<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    /// Shared with the writes that wait for the lock of their key.
    scratch: Rc<RefCell<Scratch>>,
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
            next_rpc_id: Cell::new(Operation::first_rpc_id(context.me())),
        }
    }

    pub(super) fn execute_write(
        &self,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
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
        let write = self.parse_write(routed, context, reply)?;
        self.count_write(&write, value);
        let replicas = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let path = self.context.choose_write_path(&write.options, &replicas);
        let mut scratch = self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(key.leaf.partition, key.key, &mut scratch.key);
        let local =
            LocalWrite { store: &self.store, keyspace: keyspace.as_ref(), write: &write, value };
        let operation = match path {
            WritePath::Alone => {
                match local.apply_to_only_copy(&mut scratch, reply) {
                    Ok(true) => return Ok(ReplyState::Pending),
                    Ok(false) => {
                        let queued = QueuedWrite {
                            connections: Rc::clone(&self.connections),
                            scratch: Rc::clone(&self.scratch),
                            keyspace: Rc::clone(keyspace),
                            reply: reply.clone(),
                            write,
                            value: value.map(<[u8]>::to_vec),
                        };
                        self.store.update_after_read(
                            keyspace,
                            &scratch.key,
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
            WritePath::First => self.apply_as_issuer(&mut scratch, &local, key.leaf.partition)?,
            WritePath::Remote => None,
        };
        // If this core has not applied the write, the coordinator chooses the issuing replica.
        let operation = operation.unwrap_or_else(|| {
            Operation::Put(PutRequest {
                write: ClientWrite {
                    kind: write.kind,
                    value: value.map(<[u8]>::to_vec),
                    context: Preface::new(write.repetition).encode(context),
                    replace: write.replace,
                    token: write.token,
                    first_attempt: write.first_attempt,
                    expiry: write.expiry,
                    if_unchanged: write.if_unchanged,
                    is_last_resort: false,
                },
                options: write.options,
            })
        });
        let client = request.build_client_reply(keyspace, key.hash, reply);
        self.router.start_coordinator(client.into(), keyspace, key, operation);
        Ok(ReplyState::Pending)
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

    /// Applies a write to the first of several copies. `None` if that takes disk reads or the
    /// copies of other replicas, or if the engine refuses it: another replica may be faster.
    fn apply_as_issuer(
        &self,
        scratch: &mut Scratch,
        local: &LocalWrite<'_, E>,
        partition: PartitionId,
    ) -> Result<Option<Operation>, RequestError> {
        let mut delta = None;
        let mut needs_lookup = false;
        let change = local.write.to_change(local.value);
        let applied = local.apply_to_cached_copy(scratch, |issuer, new| {
            needs_lookup = issuer.needs_lookup(&change);
            delta = build_delta(local.write.kind, issuer.entry.stored, new);
        });
        let applied = match applied {
            _ if needs_lookup => return Ok(None),
            Ok(Some(Err(ChangeError::Changed))) if touch::is_touch(&change) => return Ok(None),
            Ok(Some(Err(ChangeError::Stored(_))) | None) | Err(_) => return Ok(None),
            Ok(Some(applied)) => applied?,
        };
        let note = FirstStep::describe(&change, &applied).map(Note::after_first_step);
        let context = local.encode_context(note, &applied)?;
        let Ok(written) = local.store_object(scratch) else {
            return Ok(None);
        };
        let control = self.context.choose_control_core(partition);
        let rpc_id = control.tag_rpc_id(self.next_rpc_id.get());
        self.next_rpc_id.update(|id| id + 1);
        self.store.queue_response(written, rpc_id);
        let applied = ReplicaResponse::Applied {
            object: scratch.object.clone(),
            delta,
            context,
            hlc: applied.hlc,
            siblings: u16::try_from(applied.siblings).unwrap_or(u16::MAX),
            stored: false,
        };
        Ok(Some(Operation::PutApplied { options: local.write.options.clone(), applied, rpc_id }))
    }
}

impl<E: NodeEnv> LocalWrite<'_, E> {
    fn encode_context(
        &self,
        note: Option<Note<'_>>,
        applied: &AppliedChange,
    ) -> Result<Vec<u8>, RequestError> {
        encode_noted_reply(
            note,
            applied,
            self.write.hash,
            self.store.context().config().context_secret,
        )
        .map_err(|error| RequestError::new(ErrorCode::InvalidArgument, error.to_string()))
    }

    /// Applies a write to the only copy; the reply follows at the commit. Returns false if the key
    /// is locked or its object is not in memory.
    fn apply_to_only_copy(
        &self,
        scratch: &mut Scratch,
        reply: &PendingReply,
    ) -> Result<bool, RequestError> {
        let Some(applied) = self.apply_to_cached_copy(scratch, |_, _| ())? else {
            return Ok(false);
        };
        self.store_only_copy(scratch, &applied?, reply)?;
        Ok(true)
    }

    /// Applies a write to the copy in memory, if there is one and the key is not locked.
    /// `compare` receives the issuer, which has the old object, and the new one.
    fn apply_to_cached_copy(
        &self,
        Scratch { key, object, stored_sum }: &mut Scratch,
        compare: impl FnOnce(&KeyIssuer<'_, E>, &[u8]),
    ) -> coronet_lsm::Result<Option<Result<AppliedChange, ChangeError>>> {
        let LocalWrite { keyspace, write, value, .. } = *self;
        if self.store.is_key_locked(keyspace.id, key) {
            return Ok(None);
        }
        object.clear();
        let read = keyspace.tree.get_latest_cached(key, |stored| {
            *stored_sum = compute_stored_sum(key, stored);
            let issuer =
                KeyIssuer { dots: self.store.dots(), keyspace, entry: StoredEntry { key, stored } };
            let applied = issuer.apply(&write.to_change(value), write.repetition, object);
            applied.inspect(|_| compare(&issuer, object))
        })?;
        Ok(match read {
            CachedRead::Done(applied) => Some(applied),
            CachedRead::NeedsIo(_) => None,
        })
    }

    /// Writes the object in `scratch`, the only copy, and queues the reply for the commit.
    fn store_only_copy(
        &self,
        scratch: &mut Scratch,
        applied: &AppliedChange,
        reply: &PendingReply,
    ) -> Result<(), RequestError> {
        let encoded_context = self.encode_context(None, applied)?;
        let written = self.store_object(scratch)?;
        let ack = ClientAck { reply: reply.clone(), hlc: applied.hlc, encoded_context };
        let timeout = || reply.to.arrived.after(self.store.context().live().commit_timeout);
        let deadline = reply.deadline.unwrap_or_else(timeout);
        self.store.queue_client_ack(written, deadline, ack);
        Ok(())
    }

    #[inline]
    fn store_object(&self, scratch: &Scratch) -> coronet_lsm::Result<UncommittedWrite> {
        let write = ObjectWrite {
            decoded: None,
            key: &scratch.key,
            bytes: &scratch.object,
            stored_sum: scratch.stored_sum,
        };
        let durability = self.write.options.durability;
        let options = BatchOptions { logging: Logging::Logged, hint_for: None, durability };
        self.store.write_object(self.keyspace, write, options)
    }
}

impl<E: NodeEnv> QueuedWrite<E> {
    fn into_key_update(self) -> KeyUpdate<E> {
        Box::new(move |store, key, stored| {
            let applied = match stored {
                Ok(stored) => self.apply(store, key, stored),
                Err(error) => Err(error.into()),
            };
            applied.map_err(|error| self.connections.send_error(&self.reply, &error)).ok()
        })
    }

    /// Applies a queued write to `stored` and returns the new object.
    fn apply(
        &self,
        store: &Store<E>,
        engine_key: &[u8],
        stored: Option<&[u8]>,
    ) -> Result<Vec<u8>, RequestError> {
        let QueuedWrite { keyspace, reply, write, value, .. } = self;
        let value = value.as_deref();
        if reply.is_expired(store.context().env().now()) {
            count(&store.context().counters().deadline_exceeded);
            return Err(RequestError::deadline_exceeded());
        }
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.object.clear();
        scratch.stored_sum = compute_stored_sum(engine_key, stored);
        let entry = StoredEntry { key: engine_key, stored };
        let issuer = KeyIssuer { dots: store.dots(), keyspace, entry };
        let applied =
            issuer.apply(&write.to_change(value), write.repetition, &mut scratch.object)?;
        scratch.key.clear();
        scratch.key.extend_from_slice(engine_key);
        let local = LocalWrite { store, keyspace: keyspace.as_ref(), write, value };
        local.store_only_copy(scratch, &applied, reply)?;
        Ok(scratch.object.clone())
    }
}
