//! PUT, DELETE and MUTATE: apply the change to the stored object, write it, reply on commit.
//!
//! Every write of this node gets its dot in [`ShardInner::apply_change`], whether a client of this
//! core or the coordinator of another node has sent it. If the partition has other replicas, the
//! control core gets the new object and collects the rest of the quorum.

use std::rc::Rc;

use coronet_lsm::{CachedRead, Commit, Seq, SyncMode};
use coronet_net::codec::{PutReply, Request};
use coronet_net::{Durability, ErrorCode, FrameWriter, RequestFlags, Status};
use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::update::{
    self, AppliedChange, Attempt, Change, ChangeError, WriteKind, WriteTime,
};
use coronet_ring::causality::{restore, touch};
use coronet_ring::coordinate::delta::encode_delta;
use coronet_ring::coordinate::message::{ClientWrite, ReplicaResponse};
use coronet_ring::coordinate::preface::{Note, Preface, encode_noted_reply};
use coronet_ring::coordinate::put::PutRequest;
use coronet_ring::data_types::{self, Issuer, MutationError};
use coronet_ring::{CausalContext, Conflicts, Hlc, PartitionId};

use super::anti_entropy::ObjectWrite;
use super::dispatch::{ReplyState, RoutedRequest};
use super::feed::stage_change;
use super::hint_format::HintLocation;
use super::issuer::KeyIssuer;
use super::key_locks::KeyUpdate;
use super::keyspaces::OpenKeyspace;
use super::parsed_write::{ParsedWrite, classify_write, find_repetition, is_touch};
use super::quorums::WritePath;
use super::replica::ReplicaWrite;
use super::reply::RequestError;
use super::wear::{WornKey, describe_surroundings, is_worn};
use super::{Scratch, ShardInner, StoredEntry, anti_entropy, to_partition, write_engine_key};
use crate::node::PendingReply;
use crate::node::counters::count;
use crate::node::message::Operation;
use crate::node::object_view::resolve_conflict_policy;
use crate::node::{BlindWrites, NodeEnv};

/// Notified once, when the commit of its write completes or times out.
#[derive(Debug)]
pub(super) enum CommitWaiter {
    Client(ClientAck),
    /// The control core, for a write with several replicas.
    Replica(ReplicaWrite),
    /// A replica request that has timed out: its hint becomes visible at the commit.
    Hint(HintLocation),
}

/// A reply to a write, to be sent at its commit.
#[derive(Debug)]
pub(super) struct ClientAck {
    reply: PendingReply,
    hlc: Hlc,
    encoded_context: Vec<u8>,
}

pub(super) fn to_sync_mode(durability: Durability) -> SyncMode {
    match durability {
        Durability::Durable => SyncMode::Durable,
        Durability::Buffered => SyncMode::Buffered,
    }
}

/// Only a mutation is known to leave most of the stored object unchanged.
pub(super) fn build_delta(
    kind: WriteKind,
    stored: Option<&[u8]>,
    object: &[u8],
) -> Option<Vec<u8>> {
    encode_delta(stored.filter(|_| kind.is_mutation())?, object)
}

/// A write to the only copy that waits for the lock of its key.
struct QueuedWrite<E: NodeEnv> {
    keyspace: Rc<OpenKeyspace<E>>,
    reply: PendingReply,
    write: ParsedWrite,
    value: Option<Vec<u8>>,
}

/// A write that this core applies itself, as the issuing or the only replica.
struct LocalWrite<'a, E: NodeEnv> {
    keyspace: &'a OpenKeyspace<E>,
    write: &'a ParsedWrite,
    /// `None` for a deletion.
    value: Option<&'a [u8]>,
}

impl<E: NodeEnv> ShardInner<E> {
    pub(super) fn execute_write(
        self: &Rc<Self>,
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
        let replicas = self.require_replicas(key.leaf, keyspace)?;
        let path = self.choose_write_path(&write.options, &replicas);
        let mut scratch = self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(key.leaf.partition, key.key, &mut scratch.key);
        let local = LocalWrite { keyspace: keyspace.as_ref(), write: &write, value };
        let operation = match path {
            WritePath::Alone => {
                match self.apply_to_only_copy(&mut scratch, &local, reply) {
                    Ok(true) => return Ok(ReplyState::Pending),
                    Ok(false) => {
                        let update = Self::build_key_update(QueuedWrite {
                            keyspace: Rc::clone(keyspace),
                            reply: reply.clone(),
                            write,
                            value: value.map(<[u8]>::to_vec),
                        });
                        self.update_after_read(keyspace, &scratch.key, update);
                        return Ok(ReplyState::Pending);
                    }
                    // A fallback may take the write.
                    Err(error) if replicas.fallbacks.is_empty() || !error.is_full_or_busy() => {
                        return Err(error);
                    }
                    Err(_) => None,
                }
            }
            WritePath::First if self.is_incomplete(key.leaf.partition, keyspace) => None,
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
        self.start_coordinator(client.into(), keyspace, key, operation);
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
                CausalContext::decode(bytes, hash, self.config.context_secret)
                    .map_err(|error| RequestError::new(ErrorCode::BadContext, error.to_string()))?,
            ),
        };
        let kind = classify_write(request.header);
        let blind_replace = !kind.is_mutation()
            && context.is_none()
            && self.live.get().blind_writes == BlindWrites::Replace;
        let conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        Ok(ParsedWrite {
            kind,
            context,
            token: request.token.copied(),
            repetition: request.token.and(find_repetition(request.header)),
            first_attempt: request.header.first_attempt,
            attempt: self.build_attempt(request.header.first_attempt),
            ttl: keyspace.settings.ttl,
            expiry: request.header.resolve_expiry(|| self.engine.wall_micros()),
            if_unchanged: request.header.flags.contains(RequestFlags::IF_UNCHANGED),
            replace: conflicts == Conflicts::LastWriteWins || blind_replace,
            options: self.build_put_options(request.header, keyspace, reply.to.arrived),
            hash,
        })
    }

    /// The age of a write, if its client has sent the time of its first attempt.
    pub(super) fn build_attempt(&self, first: Option<u64>) -> Option<Attempt> {
        let stable_point = self.stable_point().micros();
        first.map(|first| Attempt { first, now: self.engine.wall_micros(), stable_point })
    }

    fn count_write(&self, write: &ParsedWrite, value: Option<&[u8]>) {
        if write.kind.is_mutation() {
            return count(&self.counters.mutations);
        }
        count(match value {
            Some(_) => &self.counters.puts,
            None => &self.counters.deletes,
        });
        if write.context.is_none() {
            count(&self.counters.blind_writes);
        }
    }

    /// Applies a client write to this node's copy, which gives it its dot. Appends the new object
    /// to `into`; the caller stores it.
    pub(super) fn apply_change(
        &self,
        keyspace: &OpenKeyspace<E>,
        entry: StoredEntry<'_>,
        change: &Change<'_>,
        into: &mut Vec<u8>,
    ) -> Result<AppliedChange, ChangeError> {
        let StoredEntry { key, stored } = entry;
        if let Some(context) = change.context {
            self.detect_lost_writes(keyspace, entry, context, None);
        }
        let worn_key = || WornKey { shard: self, keyspace: keyspace.id, key };
        if change.kind == WriteKind::Restore {
            let applied = restore::apply(stored, change, into)?;
            worn_key().trim_object(into)?;
            return Ok(applied);
        }
        let wall_micros = self.engine.wall_micros();
        let now = self.clock.borrow_mut().tick(wall_micros);
        // Under a slow clock, a rebuild would otherwise mistake the write for a ghost.
        let now = now.max(Hlc(self.stable_point().0.saturating_add(1)));
        let last_dot = self.last_dot(to_partition(key));
        let max_value_bytes = self.limits().max_value_bytes;
        let mut applied = match data_types::is_typed_write(stored, change) {
            true if touch::is_touch(change) => {
                touch::apply(stored, change, last_dot, wall_micros, into)?
            }
            true => {
                let can_have_imports = self.can_have_imports();
                let issuer = Issuer { last_dot, now, max_value_bytes, can_have_imports };
                let surroundings = describe_surroundings(self, keyspace.id, wall_micros);
                let trimmed = change.context.and_then(|seen| worn_key().trim_context(stored, seen));
                let change = Change { context: trimmed.as_ref().or(change.context), ..*change };
                data_types::apply_in(stored, &change, issuer, surroundings, into)?
            }
            false => {
                update::apply_at(stored, change, last_dot, WriteTime::new(now, wall_micros), into)?
            }
        };
        if is_worn(into) {
            worn_key().trim_write(into, &mut applied)?;
        }
        applied.check_size(change, into.len(), max_value_bytes)?;
        if applied.is_retry {
            count(&self.counters.retries_deduplicated);
        }
        if applied.siblings > 1 {
            count(&self.counters.siblings_left);
        }
        Ok(applied)
    }

    fn encode_context(
        &self,
        hash: u64,
        note: Option<Note<'_>>,
        applied: &AppliedChange,
    ) -> Result<Vec<u8>, RequestError> {
        encode_noted_reply(note, applied, hash, self.config.context_secret)
            .map_err(|error| RequestError::new(ErrorCode::InvalidArgument, error.to_string()))
    }

    /// Applies a write to the only copy; the reply follows at the commit. Returns false if the key
    /// is locked or its object is not in memory.
    fn apply_to_only_copy(
        &self,
        scratch: &mut Scratch,
        local: &LocalWrite<'_, E>,
        reply: &PendingReply,
    ) -> Result<bool, RequestError> {
        let Some(applied) = self.apply_to_cached_copy(scratch, local, |_, _| ())? else {
            return Ok(false);
        };
        self.store_only_copy(scratch, local, &applied?, reply)?;
        Ok(true)
    }

    /// Applies a write to the copy in memory, if there is one and the key is not locked.
    /// `compare` receives the issuer, which has the old object, and the new one.
    fn apply_to_cached_copy(
        &self,
        Scratch { key, object, stored_sum, .. }: &mut Scratch,
        local: &LocalWrite<'_, E>,
        compare: impl FnOnce(&KeyIssuer<'_, E>, &[u8]),
    ) -> coronet_lsm::Result<Option<Result<AppliedChange, ChangeError>>> {
        let LocalWrite { keyspace, write, value } = *local;
        if self.is_key_locked(keyspace.id, key) {
            return Ok(None);
        }
        object.clear();
        let read = keyspace.tree.get_latest_cached(key, |stored| {
            *stored_sum = anti_entropy::compute_stored_sum(key, stored);
            let issuer = KeyIssuer { shard: self, keyspace, entry: StoredEntry { key, stored } };
            let applied = issuer.apply(&write.to_change(value), write.repetition, object);
            applied.inspect(|_| compare(&issuer, object))
        })?;
        Ok(match read {
            CachedRead::Done(applied) => Some(applied),
            CachedRead::NeedsIo(_) => None,
        })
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
        let applied = self.apply_to_cached_copy(scratch, local, |issuer, new| {
            needs_lookup = issuer.needs_lookup(&change);
            delta = build_delta(local.write.kind, issuer.entry.stored, new);
        });
        let applied = match applied {
            _ if needs_lookup => return Ok(None),
            Ok(Some(Err(ChangeError::Changed))) if touch::is_touch(&change) => return Ok(None),
            Ok(Some(Err(ChangeError::Stored(_))) | None) | Err(_) => return Ok(None),
            Ok(Some(applied)) => applied?,
        };
        let LocalWrite { keyspace, write, .. } = *local;
        let note = FirstStep::describe(&change, &applied).map(Note::after_first_step);
        let context = self.encode_context(write.hash, note, &applied)?;
        let sync_mode = to_sync_mode(write.options.durability);
        let Ok(commit) = self.write_object(scratch, keyspace, sync_mode) else {
            return Ok(None);
        };
        let control = self.config.control_layout().choose_control_core(partition, self.me);
        let rpc_id = control.tag_rpc_id(self.next_rpc_id.get());
        self.next_rpc_id.update(|id| id + 1);
        let deadline = self.compute_commit_deadline();
        let waiter = CommitWaiter::Replica(ReplicaWrite { rpc_id, hint: None });
        self.commit_queue(sync_mode).push(commit, deadline, waiter);
        let applied = ReplicaResponse::Applied {
            object: scratch.object.clone(),
            delta,
            context,
            hlc: applied.hlc,
            siblings: u16::try_from(applied.siblings).unwrap_or(u16::MAX),
            stored: false,
        };
        Ok(Some(Operation::PutApplied { options: write.options.clone(), applied, rpc_id }))
    }

    /// Writes the object in `scratch`, the only copy, and queues the reply for the commit.
    fn store_only_copy(
        &self,
        scratch: &mut Scratch,
        local: &LocalWrite<'_, E>,
        applied: &AppliedChange,
        reply: &PendingReply,
    ) -> Result<(), RequestError> {
        let LocalWrite { keyspace, write, .. } = *local;
        let encoded_context = self.encode_context(write.hash, None, applied)?;
        let sync_mode = to_sync_mode(write.options.durability);
        let commit = self.write_object(scratch, keyspace, sync_mode)?;
        let ack = ClientAck { reply: reply.clone(), hlc: applied.hlc, encoded_context };
        let timeout = || reply.to.arrived.after(self.live.get().commit_timeout);
        let deadline = reply.deadline.unwrap_or_else(timeout);
        self.commit_queue(sync_mode).push(commit, deadline, CommitWaiter::Client(ack));
        Ok(())
    }

    fn write_object(
        &self,
        Scratch { key, object, stored_sum, batch, .. }: &mut Scratch,
        keyspace: &OpenKeyspace<E>,
        sync_mode: SyncMode,
    ) -> coronet_lsm::Result<Commit> {
        batch.clear();
        stage_change(batch, keyspace, key, object)?;
        self.stage_object(
            batch,
            keyspace,
            ObjectWrite { key, bytes: object, stored_sum: *stored_sum },
        );
        keyspace.tree.write(batch, sync_mode)
    }

    fn build_key_update(queued: QueuedWrite<E>) -> KeyUpdate<E> {
        Box::new(move |shard, key, stored| {
            let applied = match stored {
                Ok(stored) => shard.apply_queued_write(&queued, key, stored),
                Err(error) => Err(error.into()),
            };
            applied.map_err(|error| shard.send_error(&queued.reply, &error)).ok()
        })
    }

    /// Applies a queued write to `stored` and returns the new object.
    fn apply_queued_write(
        &self,
        queued: &QueuedWrite<E>,
        engine_key: &[u8],
        stored: Option<&[u8]>,
    ) -> Result<Vec<u8>, RequestError> {
        let QueuedWrite { keyspace, reply, write, value } = queued;
        let value = value.as_deref();
        if reply.is_expired(self.env.now()) {
            count(&self.counters.deadline_exceeded);
            return Err(RequestError::deadline_exceeded());
        }
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.object.clear();
        scratch.stored_sum = anti_entropy::compute_stored_sum(engine_key, stored);
        let entry = StoredEntry { key: engine_key, stored };
        let issuer = KeyIssuer { shard: self, keyspace, entry };
        let applied =
            issuer.apply(&write.to_change(value), write.repetition, &mut scratch.object)?;
        scratch.key.clear();
        scratch.key.extend_from_slice(engine_key);
        let local = LocalWrite { keyspace: keyspace.as_ref(), write, value };
        self.store_only_copy(scratch, &local, &applied, reply)?;
        Ok(scratch.object.clone())
    }

    pub(super) fn complete_write(&self, waiter: CommitWaiter, result: coronet_lsm::Result<Seq>) {
        let ack = match waiter {
            CommitWaiter::Client(ack) => ack,
            CommitWaiter::Replica(write) => {
                return self.complete_replica_write(&write, result.is_ok());
            }
            CommitWaiter::Hint(location) => return self.hints.mark_location(location),
        };
        match result {
            Ok(_) => self.send_reply(&ack.reply, |out| {
                let mut frame = FrameWriter::reply(out, &ack.reply.build_header(Status::Ok));
                let write_context = |into: &mut Vec<u8>| {
                    into.extend_from_slice(&ack.encoded_context);
                };
                PutReply::write(frame.body(), ack.hlc, write_context);
                frame.finish();
            }),
            Err(error) => {
                count(&self.counters.in_doubt);
                self.send_error(&ack.reply, &RequestError::failed_commit(&error));
            }
        }
    }

    /// The deadline of a write has passed before its commit. Returns what still waits for it.
    pub(super) fn expire_write(&self, waiter: CommitWaiter) -> Option<CommitWaiter> {
        match waiter {
            CommitWaiter::Client(ack) => {
                count(&self.counters.in_doubt);
                let text =
                    "the deadline passed before the write was durable: retry with the same token";
                self.send_error(&ack.reply, &RequestError::new(ErrorCode::InDoubt, text));
                None
            }
            CommitWaiter::Replica(write) => {
                self.complete_replica_write(&write, false);
                write.hint.map(CommitWaiter::Hint)
            }
            hint @ CommitWaiter::Hint(_) => Some(hint),
        }
    }
}
