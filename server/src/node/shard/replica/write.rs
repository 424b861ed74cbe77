//! Applies client writes and merges objects into this replica's copy.

mod in_place;
mod take_over;

pub(super) use in_place::IncomingCopy;
pub(super) use take_over::start_take_over;

use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::apply_difference;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::garbage::drop_ghosts;
use coronet_ring::causality::merge::merge_decoded;
use coronet_ring::causality::replacement::Replacement;
use coronet_ring::causality::second_step::is_overtaken;
use coronet_ring::rpc::register::EncodedRegister;
use coronet_ring::rpc::step::StoreRole;
use coronet_ring::rpc::{ClientWrite, Durability, Preface, ReplicaError, Reply};
use coronet_ring::{Cycle, Dot, MergeOutcome, NodeId, ObjectRef, key_hash};

use crate::node::counters::{Counters, count};
use crate::node::shard::context::Context;
use crate::node::shard::engine_key::{StoredEntry, to_leaf, to_partition, to_user_key};
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::{
    BatchOptions, KeyIssuer, Logging, NotApplied, ObjectWrite, OpenKeyspace, RegisterId, Store,
    WornKey, is_worn,
};
use crate::node::{ControlId, NodeEnv};

/// How the object of a replica request is stored.
pub(super) struct WriteOptions<E: NodeEnv> {
    pub rpc_id: u64,
    pub cycle: Cycle,
    pub keyspace: Rc<OpenKeyspace<E>>,
    pub durability: Durability,
    /// The replica that missed the write.
    pub hint_for: Option<NodeId>,
    /// The coordinator wants to know if this replica has more than the merged object.
    pub is_reported: bool,
    /// The commit of a round, which shares the batch of the object.
    pub register: Option<Box<RegisterWrite>>,
}

pub(super) struct RegisterWrite {
    pub id: RegisterId,
    pub register: EncodedRegister,
    pub role: StoreRole,
    /// Otherwise the caller responds, once it has synced the WAL.
    pub is_answered: bool,
}

/// Changes the copy of one key for a replica request, under the lock of that key.
pub(super) struct CopyWriter<'a, E: NodeEnv> {
    context: &'a Context<E>,
    store: &'a Store<E>,
    options: &'a WriteOptions<E>,
}

impl<E: NodeEnv> CopyWriter<'_, E> {
    /// Applies a client write. Responds before the commit, so that the other replicas need not wait
    /// for this disk; a second response follows at the commit.
    pub(super) fn apply_write(
        &self,
        key: &[u8],
        stored: Option<&[u8]>,
        write: &ClientWrite,
        preface: &Preface,
    ) -> Result<Vec<u8>, NotApplied> {
        let mut object = Vec::new();
        let entry = StoredEntry { key, stored };
        let issuer = KeyIssuer { dots: self.store.dots(), keyspace: &self.options.keyspace, entry };
        let applied = issuer.apply_request(write, preface, &mut object)?;
        if self.store.incomplete().len() > 0 && self.can_pass_on_ghost(entry, &object) {
            return Err(ReplicaError::Incomplete.into());
        }
        self.store_copy(
            ObjectWrite::new(self.store.engine(), key, &object, stored),
            Logging::Logged,
        )?;
        let value_bytes = write.value.as_ref().map_or(0, Vec::len);
        self.options.keyspace.client_data.record_write(key, value_bytes);
        self.context
            .send_reply(self.options.rpc_id, Reply::Applied { write: applied, is_stored: false });
        Ok(object)
    }

    /// Shows the coordinator the merged copy if it has siblings that `incoming` has not seen, or a
    /// reservation beyond its expiry.
    fn report_copy(
        &self,
        key: &[u8],
        incoming: &ObjectRef<'_>,
        copy: &ObjectRef<'_>,
    ) -> Result<(), ReplicaError> {
        let seen = incoming.context();
        let merged = copy.as_bytes();
        // A removal from a typed value would spread the ghosts that it leaves.
        let can_spread_ghosts = incoming.siblings().any(|sibling| sibling.typed)
            && self.store.is_incomplete(to_partition(key), &self.options.keyspace);
        let is_covered = copy.siblings().all(|sibling| seen.contains(sibling.dot))
            && copy.expiry() <= incoming.expiry();
        if can_spread_ghosts || is_covered || is_overtaken(incoming, copy) {
            return Ok(());
        }
        if incoming.find_only_sibling().is_some_and(|sibling| !sibling.typed) {
            let hash = self.options.keyspace.id.bind_hash(key_hash(to_user_key(key)));
            self.context.contention().record_collision(
                hash,
                merged.len(),
                self.context.env().now(),
            );
        }
        let control = self
            .context
            .config()
            .control_layout()
            .address_of(ControlId::of_rpc(self.options.rpc_id));
        if !transit::has_room(self.context.env(), Some(merged), || control) {
            return Err(ReplicaError::Busy);
        }
        if !self.context.is_replica(to_leaf(key), self.options.keyspace.replication()) {
            self.store.garbage().record_disturbance();
        }
        self.context.send_reply(self.options.rpc_id, Reply::Report(merged.to_vec()));
        Ok(())
    }

    /// Merges an object into this replica's copy. Writes the copy even if nothing changed, because
    /// the earlier write may not be durable.
    pub(super) fn merge_object(
        &self,
        key: &[u8],
        stored: Option<&[u8]>,
        incoming: Vec<u8>,
    ) -> Result<Vec<u8>, ReplicaError> {
        let incoming_object = ObjectRef::decode(&incoming).map_err(|_| ReplicaError::Invalid)?;
        let latest = incoming_object.latest_hlc();
        self.store.dots().observe_timestamp(latest);
        // Stays empty if the incoming object is stored as it is.
        let mut object = Vec::new();
        let own = stored.map(ObjectRef::decode).transpose().map_err(|_| ReplicaError::Corrupt)?;
        let merged = merge_decoded(own.as_ref(), &incoming_object, &mut object)
            .map_err(|_| ReplicaError::Corrupt)?;
        if seeded(Bug::MergeOverwrites) {
            object.clear();
        } else if merged == MergeOutcome::Unchanged {
            object.extend_from_slice(stored.unwrap_or_default());
        } else {
            let keyspace = &self.options.keyspace;
            self.store.dots().compare_own_dots(keyspace, key, own.as_ref(), &incoming_object);
        }
        if object.is_empty() && is_worn(&incoming) {
            object.clone_from(&incoming);
        }
        if is_worn(&object) {
            let worn_key =
                WornKey { dots: self.store.dots(), keyspace: self.options.keyspace.id, key };
            worn_key.trim_object(&mut object).map_err(|_| ReplicaError::Corrupt)?;
        }
        let bytes = if object.is_empty() { &incoming } else { &object };
        let max_value_bytes = self.context.limits().max_value_bytes;
        if bytes.len() > max_value_bytes && seeded(Bug::LargeMergeRefused) {
            return Err(ReplicaError::Invalid);
        }
        let copy = ObjectRef::skim(bytes).map_err(|_| ReplicaError::Corrupt)?;
        if merged != MergeOutcome::Replaced && self.options.is_reported {
            self.report_copy(key, &incoming_object, &copy)?;
        }
        let is_forgotten = seeded(Bug::SumsIgnoreMerges);
        let replaced = if is_forgotten { Some(copy) } else { own };
        let mut write =
            ObjectWrite::replace_decoded(self.store.engine(), key, bytes, replaced.as_ref());
        write.decoded = Some(&copy);
        let logging = match merged == MergeOutcome::Unchanged {
            true => Logging::Skipped,
            // Nothing tells the time of a touch.
            false if is_touched(&incoming_object) => Logging::Logged,
            false => self.store.choose_logging(&self.options.keyspace, key, latest),
        };
        self.store_copy(write, logging)?;
        if merged != MergeOutcome::Unchanged {
            self.options.keyspace.client_data.record_merge(key, own.as_ref(), &incoming_object);
        }
        Ok(if object.is_empty() { incoming } else { object })
    }

    pub(super) fn store_copy(
        &self,
        write: ObjectWrite<'_>,
        logging: Logging,
    ) -> Result<(), ReplicaError> {
        let WriteOptions { rpc_id, ref keyspace, hint_for, durability, .. } = *self.options;
        let commit = self.options.register.as_deref();
        let register = commit
            .map(|it| self.store.registers().plan_update(it.id, it.register.decode(), it.role));
        let options = BatchOptions { logging, hint_for, durability, register: register.as_ref() };
        let written = self.store.write_object(keyspace, write, options);
        let written = written.map_err(|error| to_replica_error(&error))?;
        if commit.is_none_or(|it| it.is_answered) {
            self.store.queue_response(written, rpc_id);
        }
        Ok(())
    }

    pub(super) fn merge_delta(
        &self,
        key: &[u8],
        stored: Option<&[u8]>,
        delta: &[u8],
    ) -> Result<Vec<u8>, ReplicaError> {
        let object = expand_delta(self.context.counters(), stored, delta)?;
        self.merge_object(key, stored, object)
    }

    /// The stored object of a returning node without its ghosts; empty if nothing is left.
    pub(super) fn remove_ghosts(
        &self,
        stored: Option<&[u8]>,
        ghosts: &[Dot],
    ) -> Result<Vec<u8>, ReplicaError> {
        let sets = self.context.replica_sets();
        if sets.topology().is_none_or(|known| !known.is_stale(self.context.config().node_id)) {
            return Err(ReplicaError::Invalid);
        }
        let Some(stored) = stored else { return Ok(Vec::new()) };
        count(&self.context.counters().ghosts_dropped);
        let left = ObjectRef::decode(stored).and_then(|object| drop_ghosts(&object, ghosts));
        left.map(Option::unwrap_or_default).map_err(|_| ReplicaError::Corrupt)
    }
}

pub(super) fn start_merge<E: NodeEnv>(
    store: &Rc<Store<E>>,
    engine_key: Vec<u8>,
    options: WriteOptions<E>,
    object: Vec<u8>,
) {
    let has_heads = options.keyspace.tree.can_have_heads();
    let replacement = has_heads.then(|| Replacement::of_merge(&object)).flatten();
    replace_replica(store, engine_key, options, replacement, move |writer, key, stored| {
        writer.merge_object(key, stored, object)
    });
}

/// Runs `update` on the stored object under the lock of its key; refuses the request if it
/// fails.
pub(super) fn update_replica<E: NodeEnv>(
    store: &Rc<Store<E>>,
    engine_key: Vec<u8>,
    options: WriteOptions<E>,
    update: impl FnOnce(&CopyWriter<'_, E>, &[u8], Option<&[u8]>) -> Result<Vec<u8>, ReplicaError>
    + 'static,
) {
    replace_replica(store, engine_key, options, None, update);
}

/// [`update_replica`] for an update that may not need the old value.
pub(super) fn replace_replica<E: NodeEnv, R: From<ReplicaError> + Into<Reply>>(
    store: &Rc<Store<E>>,
    engine_key: Vec<u8>,
    options: WriteOptions<E>,
    replacement: Option<Replacement>,
    update: impl FnOnce(&CopyWriter<'_, E>, &[u8], Option<&[u8]>) -> Result<Vec<u8>, R> + 'static,
) {
    let keyspace = Rc::clone(&options.keyspace);
    store.replace_key(&keyspace, &engine_key, replacement, move |store, key, stored| {
        // Cycles may have passed while the object was read.
        let stored = store.check_cycle(options.cycle).and(stored.map_err(to_replica_error));
        let writer = CopyWriter { context: store.context(), store, options: &options };
        let written = stored.map_err(R::from).and_then(|stored| update(&writer, key, stored));
        written.map_err(|error| store.context().send_reply(options.rpc_id, error.into())).ok()
    });
}

fn is_touched(object: &ObjectRef<'_>) -> bool {
    object.len() > 1 && object.siblings().any(|sibling| sibling.is_touch_marker())
}

fn expand_delta(
    counters: &Counters,
    stored: Option<&[u8]>,
    delta: &[u8],
) -> Result<Vec<u8>, ReplicaError> {
    let object = stored.and_then(|base| apply_difference(base, delta));
    count(if object.is_some() { &counters.deltas_merged } else { &counters.deltas_refused });
    object.ok_or(ReplicaError::MissingBase)
}
