//! Applies a client's write to the copy of this core, and stores the new object.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use coronet_lsm::{CachedRead, SharedBytes};
use coronet_ring::causality::replacement::Replacement;
use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::update::{AppliedChange, Change, ChangeError};
use coronet_ring::leaves::Contribution;
use coronet_ring::rpc::{AppliedWrite, Note, PutOptions};
use coronet_ring::{Hlc, ObjectRef};

use super::key_write::KeyWrite;
use super::plan::Issuing;
use crate::node::counters::count;
use crate::node::differences::has_stored_value;
use crate::node::shard::connections::Connections;
use crate::node::shard::engine_key::StoredEntry;
use crate::node::shard::error::RequestError;
use crate::node::shard::store::{
    BatchOptions, ClientAck, KeyIssuer, KeyUpdate, Logging, ObjectWrite, OpenKeyspace, Store,
    UncommittedWrite, is_slow_to_update, weigh_object,
};
use crate::node::{NodeEnv, Operation, PendingReply};

/// About 300 KiB; 5 MiB with the longest contexts.
const MAX_SPARE_ACKS: usize = 1024;

/// A write that waits for the lock of its key.
pub(super) struct QueuedWrite<E: NodeEnv> {
    pub connections: Rc<Connections<E>>,
    pub scratch: Rc<RefCell<Scratch>>,
    pub keyspace: Rc<OpenKeyspace<E>>,
    pub reply: PendingReply,
    pub write: KeyWrite<'static>,
    /// The bytes of the values of all such writes on this core.
    pub queued_bytes: Rc<Cell<usize>>,
}

impl<E: NodeEnv> Drop for QueuedWrite<E> {
    fn drop(&mut self) {
        self.queued_bytes.update(|total| total - self.write.value.len());
    }
}

/// A write that this core applies itself, as the issuing or the only replica.
pub(super) struct LocalWrite<'a, E: NodeEnv> {
    pub store: &'a Store<E>,
    pub keyspace: &'a OpenKeyspace<E>,
    pub write: &'a KeyWrite<'a>,
}

/// What is left of an [`AppliedChange`] once its context is in the [`Scratch`].
#[derive(Debug, Clone, Copy)]
pub(super) struct Applied {
    pub hlc: Hlc,
    pub siblings: u16,
    pub is_retry: bool,
}

/// Buffers that writes reuse, so that the hot path does not allocate.
#[derive(Default)]
pub(super) struct Scratch {
    pub key: Vec<u8>,
    pub object: Vec<u8>,
    /// Takes the place of `object` while a large one is stored.
    pub shared: Option<SharedBytes>,
    pub context: Vec<u8>,
    /// Contribution of the replaced object to the sum of its leaf.
    pub stored_sum: Contribution,
    has_stored_value: bool,
    #[allow(clippy::vec_box)] // the commit queue takes the boxes
    spare_acks: Vec<Box<ClientAck>>,
}

impl Scratch {
    /// For the coordinator of the write whose context is in the buffer.
    pub(super) fn to_operation(
        &self,
        applied: Applied,
        (object, delta): (Vec<u8>, Option<Vec<u8>>),
        options: &PutOptions,
        rpc_id: u64,
    ) -> Operation {
        let applied =
            AppliedWrite::new(object, delta, &self.context, applied.hlc, applied.siblings);
        Operation::PutApplied { options: options.clone(), applied, rpc_id }
    }

    /// Call once the buffer has the object that replaces the entry.
    pub(super) fn record_replaced<E: NodeEnv>(&mut self, store: &Store<E>, entry: StoredEntry<'_>) {
        let write = ObjectWrite::new(store.engine(), entry.key, &self.object, entry.stored);
        (self.stored_sum, self.has_stored_value) = (write.stored_sum, write.has_stored_value);
        entry.key.clone_into(&mut self.key);
    }

    pub(super) fn recycle_ack(&mut self, ack: Box<ClientAck>) {
        if self.spare_acks.len() < MAX_SPARE_ACKS {
            self.spare_acks.push(ack);
        }
    }
}

impl<E: NodeEnv> LocalWrite<'_, E> {
    /// The first of several copies puts a note for its coordinator before the context.
    #[inline]
    pub(super) fn encode_context(
        &self,
        (change, applied): (&Change<'_>, &AppliedChange),
        issuing: Issuing,
        into: &mut Vec<u8>,
    ) -> Result<Applied, ChangeError> {
        into.clear();
        if issuing == Issuing::FirstCopy
            && let Some(step) = FirstStep::describe(change, applied)
        {
            Note::after_first_step(step).write(into);
        }
        let secret = self.store.context().config().context_secret;
        applied
            .write_reply(self.write.hash, secret, into)
            .map_err(|_| ChangeError::TooManySiblings)?;
        let siblings = u16::try_from(applied.siblings).unwrap_or(u16::MAX);
        Ok(Applied { hlc: applied.hlc, siblings, is_retry: applied.is_retry })
    }

    /// Applies a write to the only copy; the reply follows at the commit. Returns false if the key
    /// is locked or its object is not in memory.
    pub(super) fn apply_to_only_copy(
        &self,
        scratch: &mut Scratch,
        reply: &PendingReply,
    ) -> Result<bool, RequestError> {
        let Some(applied) = self.apply_to_cached_copy(scratch, Issuing::OnlyCopy, |_, _, _| ())?
        else {
            return Ok(false);
        };
        self.store_only_copy(scratch, applied?, reply)?;
        Ok(true)
    }

    /// Applies a write to the copy in memory, if there is one that is not slow to update, and
    /// the key is not locked.
    /// `compare` receives the issuer, the old object and the new one.
    pub(super) fn apply_to_cached_copy(
        &self,
        Scratch { key, object, context, stored_sum, has_stored_value: has_value, .. }: &mut Scratch,
        issuing: Issuing,
        compare: impl FnOnce(&KeyIssuer<'_, E>, &ObjectRef<'_>, &[u8]),
    ) -> coronet_lsm::Result<Option<Result<Applied, ChangeError>>> {
        let LocalWrite { keyspace, write, .. } = *self;
        if self.store.is_key_locked(keyspace.id, key) {
            return Ok(None);
        }
        object.clear();
        let read = keyspace.tree.get_latest_cached(key, |stored| {
            if stored.is_some_and(is_slow_to_update) {
                return Ok(None);
            }
            // `apply` validates the object.
            let old = match stored {
                Some(stored) => ObjectRef::skim(stored)?,
                None => ObjectRef::default(),
            };
            *stored_sum = weigh_object(self.store.engine(), write.key_hash, &old);
            let issuer =
                KeyIssuer { dots: self.store.dots(), keyspace, entry: StoredEntry { key, stored } };
            let change = &write.to_change();
            // The result is large, so it is encoded where it is.
            match issuer.apply(change, write.repetition, object) {
                Ok(ref applied) => {
                    *has_value = has_stored_value(object, &old);
                    compare(&issuer, &old, object);
                    self.encode_context((change, applied), issuing, context).map(Some)
                }
                Err(error) => Err(error),
            }
        })?;
        Ok(match read {
            CachedRead::Done(applied) => applied.transpose(),
            CachedRead::NeedsIo(_) if write.repetition.is_some() => None,
            CachedRead::NeedsIo(apply) => {
                let head = keyspace.tree.find_head_cached(key, &write.to_change());
                head.and_then(|head| apply(Some(&head)).transpose())
            }
        })
    }

    pub(super) fn describe_replacement(&self) -> Option<Replacement> {
        let can_use_head = self.write.repetition.is_none() && self.keyspace.tree.can_have_heads();
        can_use_head.then(|| Replacement::of_change(&self.write.to_change()))?
    }

    /// Writes the object in `scratch`, the only copy, and queues the reply with its context for the commit.
    pub(super) fn store_only_copy(
        &self,
        scratch: &mut Scratch,
        applied: Applied,
        reply: &PendingReply,
    ) -> Result<(), RequestError> {
        let hlc = applied.hlc;
        let build =
            || Box::new(ClientAck { reply: reply.clone(), hlc, encoded_context: Vec::new() });
        let mut ack = scratch.spare_acks.pop().unwrap_or_else(build);
        ack.reply = reply.clone();
        ack.hlc = hlc;
        std::mem::swap(&mut ack.encoded_context, &mut scratch.context);
        let written = self.store_object(scratch)?;
        let timeout = || reply.to.arrived.after(self.store.context().live().commit_timeout);
        let deadline = reply.deadline.unwrap_or_else(timeout);
        self.store.queue_client_ack(written, deadline, ack);
        Ok(())
    }

    #[inline]
    pub(super) fn store_object(&self, scratch: &Scratch) -> coronet_lsm::Result<UncommittedWrite> {
        let bytes = scratch.shared.as_deref().unwrap_or(&scratch.object);
        let object = ObjectRef::skim(bytes).ok();
        assert!(object.is_some(), "a write has built an object that cannot be read");
        let write = ObjectWrite {
            decoded: object.as_ref(),
            key: &scratch.key,
            key_hash: self.write.key_hash,
            bytes,
            owner: scratch.shared.as_ref(),
            stored_sum: scratch.stored_sum,
            has_stored_value: scratch.has_stored_value,
        };
        let durability = self.write.options.durability;
        let options =
            BatchOptions { logging: Logging::Logged, hint_for: None, durability, register: None };
        let written = self.store.write_object(self.keyspace, write, options)?;
        self.keyspace.client_data.record_write(&scratch.key, self.write.value.len());
        Ok(written)
    }
}

impl<E: NodeEnv> QueuedWrite<E> {
    pub(super) fn into_key_update(self) -> KeyUpdate<E> {
        Box::new(move |store, key, stored| self.run(store, key, stored))
    }

    pub(super) fn run(
        &self,
        store: &Store<E>,
        key: &[u8],
        stored: Result<Option<&[u8]>, &coronet_lsm::Error>,
    ) -> Option<Vec<u8>> {
        let applied = match stored {
            Ok(stored) => self.apply(store, key, stored),
            Err(error) => Err(error.into()),
        };
        let refuse = |error: RequestError| {
            let error = error.for_client(&self.reply, store.context().env().now());
            self.connections.send_error(&self.reply, &error);
        };
        applied.map_err(refuse).ok()
    }

    /// Applies a queued write to `stored` and returns the new object.
    fn apply(
        &self,
        store: &Store<E>,
        engine_key: &[u8],
        stored: Option<&[u8]>,
    ) -> Result<Vec<u8>, RequestError> {
        let QueuedWrite { keyspace, reply, write, .. } = self;
        if reply.is_expired(store.context().env().now()) {
            count(&store.context().counters().deadline_exceeded);
            return Err(RequestError::deadline_exceeded());
        }
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.object.clear();
        let entry = StoredEntry { key: engine_key, stored };
        let issuer = KeyIssuer { dots: store.dots(), keyspace, entry };
        let change = &write.to_change();
        let applied = issuer.apply(change, write.repetition, &mut scratch.object)?;
        scratch.record_replaced(store, entry);
        let local = LocalWrite { store, keyspace: keyspace.as_ref(), write };
        let applied =
            local.encode_context((change, &applied), Issuing::OnlyCopy, &mut scratch.context)?;
        local.store_only_copy(scratch, applied, reply)?;
        Ok(std::mem::take(&mut scratch.object))
    }
}
