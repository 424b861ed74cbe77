//! The replica side of coordinated requests.
//!
//! A replica applies client writes, merges objects and returns copies of its data. It never waits
//! for other replicas: the coordinator, on the control core of some node, does.

use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{CachedRead, ScanRange};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::object::ObjectRef;
use coronet_ring::causality::resolve::summarize;
use coronet_ring::coordinate::delta::apply_delta;
use coronet_ring::coordinate::list::MAX_CHUNK_BYTES;
use coronet_ring::coordinate::message::{
    ClientWrite, Durability, KeySummary, ReplicaError, ReplicaRequest, ReplicaResponse, hash_object,
};
use coronet_ring::coordinate::preface::build_report;
use coronet_ring::{Cycle, MergeOutcome, NodeId, PartitionId, merge};

use super::anti_entropy::ObjectWrite;
use super::feed::{Logging, choose_logging, send_chunk, stage_change};
use super::garbage::{FORGOTTEN_CYCLE, remove_ghosts, send_candidates, start_take_over};
use super::hint_format::{HintLocation, encode_hint_key};
use super::issuer::KeyIssuer;
use super::keyspaces::OpenKeyspace;
use super::leaf_listing::LeafListing;
use super::list::{ENTRIES_PER_YIELD, build_scan_options};
use super::reply::to_replica_error;
use super::wear::{WornKey, is_worn};
use super::write::{CommitWaiter, to_sync_mode};
use super::{ShardInner, StoredEntry, relay, to_leaf, to_partition, to_user_key, write_engine_key};
use crate::node::counters::{Counters, count};
use crate::node::{ControlId, ControlMessage, NodeEnv, ShardRequest, transit};

/// A write that waits for its commit.
#[derive(Debug)]
pub(super) struct ReplicaWrite {
    pub(super) rpc_id: u64,
    /// The hint in the same batch, if any.
    pub(super) hint: Option<HintLocation>,
}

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
}

/// Selects one page of the keys with a prefix.
struct PrefixListing {
    partition: PartitionId,
    prefix: Vec<u8>,
    /// Exclusive lower bound of the keys.
    after: Option<Vec<u8>>,
    limit: u32,
}

impl<E: NodeEnv> ShardInner<E> {
    /// Executes a replica request; its responses go to the control core.
    pub(super) fn execute_replica_request(self: &Rc<Self>, request: ShardRequest) {
        let ShardRequest { rpc_id, partition, cycle, .. } = request;
        if request.deadline.is_some_and(|deadline| deadline <= self.env.now()) {
            return self.send_to_control(ControlMessage::ResponseLost { rpc_id });
        }
        // A draining core still stores hints, because no other node has them.
        let is_hint = matches!(request.request, ReplicaRequest::Merge { hint_for: Some(_), .. });
        if self.is_draining.get() && !is_hint {
            return self.refuse_rpc(rpc_id, ReplicaError::ShuttingDown);
        }
        if self.partition_map.core_of(partition) != self.me {
            return self.refuse_rpc(rpc_id, ReplicaError::NotReplica);
        }
        let Some(keyspace) = self.keyspaces.get(request.keyspace) else {
            return self.refuse_rpc(rpc_id, ReplicaError::UnknownKeyspace);
        };
        if request.request.is_refused_if_incomplete()
            && self.is_incomplete(partition, &keyspace)
            && (!matches!(request.request, ReplicaRequest::Read { .. })
                || self.incomplete.is_lost(partition, &request.key))
        {
            return self.refuse_rpc(rpc_id, ReplicaError::Incomplete);
        }
        if let Err(error) = self.check_cycle(cycle) {
            return self.refuse_rpc(rpc_id, error);
        }
        if self.can_reveal_ghost(&request, &keyspace) {
            self.garbage.record_disturbance();
        }
        self.start_replica_request(request, keyspace);
    }

    /// Whether this node is a fallback, and its response may contain a copy whose tombstone it has
    /// missed.
    fn can_reveal_ghost(&self, request: &ShardRequest, keyspace: &OpenKeyspace<E>) -> bool {
        let partition = request.partition;
        let is_fallback = || {
            let leaf = request.subpartition();
            !self.is_replica(leaf, keyspace)
                && !self.replica_sets.borrow().is_unattended(leaf, keyspace.replication())
        };
        match request.request {
            // A merge that waits for the lock of the key may bring a copy first.
            ReplicaRequest::Apply { .. } => is_fallback(),
            ReplicaRequest::Read { .. } if is_fallback() => {
                let mut key = Vec::new();
                write_engine_key(partition, &request.key, &mut key);
                let has_copy = keyspace.tree.get_cached(&key, |stored| stored.is_some());
                !matches!(has_copy, Ok(CachedRead::Done(false)))
            }
            _ => false,
        }
    }

    pub(super) fn check_cycle(&self, cycle: Cycle) -> Result<(), ReplicaError> {
        match self.garbage.is_outdated(cycle) {
            true => Err(ReplicaError::Outdated),
            false => Ok(()),
        }
    }

    fn start_replica_request(
        self: &Rc<Self>,
        request: ShardRequest,
        keyspace: Rc<OpenKeyspace<E>>,
    ) {
        let ShardRequest { rpc_id, partition, cycle, .. } = request;
        let mut engine_key = Vec::with_capacity(request.key.len() + 2);
        write_engine_key(partition, &request.key, &mut engine_key);
        // Hints and read repairs have no deadline.
        let is_reported = request.deadline.is_some();
        let build_options = |keyspace, durability, hint_for| WriteOptions {
            is_reported,
            rpc_id,
            cycle,
            keyspace,
            durability,
            hint_for,
        };
        match request.request {
            ReplicaRequest::Apply { write, durability, hint_for } => {
                let options = build_options(keyspace, durability, hint_for);
                self.update_replica(engine_key, options, move |shard, options, key, stored| {
                    shard.apply_write(options, key, stored, &write)
                });
            }
            ReplicaRequest::Merge { object, durability, hint_for } => {
                let options = build_options(keyspace, durability, hint_for);
                self.update_replica(engine_key, options, move |shard, options, key, stored| {
                    shard.merge_object(options, key, stored, &object)
                });
            }
            ReplicaRequest::MergeDelta { delta, durability, hint_for } => {
                let options = build_options(keyspace, durability, hint_for);
                self.update_replica(engine_key, options, move |shard, options, key, stored| {
                    let object = expand_delta(&shard.counters, stored, &delta)?;
                    shard.merge_object(options, key, stored, &object)
                });
            }
            ReplicaRequest::TakeOver { copy } if self.is_incomplete(partition, &keyspace) => {
                let options = build_options(keyspace, Durability::Durable, None);
                start_take_over(self, options, engine_key, copy);
            }
            ReplicaRequest::TakeOver { .. } => self.refuse_rpc(rpc_id, ReplicaError::Invalid),
            ReplicaRequest::DropGhosts { dots } => {
                let options = build_options(keyspace, Durability::Durable, None);
                self.update_replica(engine_key, options, move |shard, options, key, stored| {
                    let left = remove_ghosts(shard, stored, &dots)?;
                    shard.put_object(
                        options,
                        ObjectWrite::new(key, &left, stored),
                        Logging::Skipped,
                    )?;
                    Ok(left)
                });
            }
            ReplicaRequest::ListGarbage { cycle, ref after } => {
                send_candidates(self, &request, cycle, after.clone())
            }
            ReplicaRequest::ListForgotten { ref after } => {
                send_candidates(self, &request, FORGOTTEN_CYCLE, after.clone())
            }
            ReplicaRequest::Read { max_inline_bytes } => {
                self.read_copy(rpc_id, &keyspace, engine_key, max_inline_bytes);
            }
            ReplicaRequest::Relay(_) => relay::execute_request(self, request, keyspace, engine_key),
            ReplicaRequest::Fetch => self.read_copy(rpc_id, &keyspace, engine_key, u32::MAX),
            ReplicaRequest::SumLeaves { known_total } => {
                self.send_response(rpc_id, Self::sum_leaves(&keyspace, partition, known_total));
            }
            ReplicaRequest::ReadFeed(read) => send_chunk(self, rpc_id, &keyspace, read),
            ReplicaRequest::RecountLeaves => self.recount_leaves(rpc_id, keyspace.id, partition),
            ReplicaRequest::ListLeaves { leaves, after, known, .. } => {
                let listing = LeafListing { partition, leaves, after, known };
                listing.start(self, rpc_id, keyspace);
            }
            ReplicaRequest::List { prefix, after, limit } => {
                let shard = Rc::clone(self);
                self.env.spawn(TaskClass::Foreground, async move {
                    let listing = PrefixListing { partition, prefix, after, limit };
                    let keys = shard.list_partition(&keyspace, &listing).await;
                    shard.send_response(rpc_id, keys.unwrap_or_else(ReplicaResponse::Refused));
                });
            }
        }
    }

    /// Runs `update` on the stored object under the lock of its key; refuses the request if it
    /// fails.
    pub(super) fn update_replica(
        self: &Rc<Self>,
        engine_key: Vec<u8>,
        options: WriteOptions<E>,
        update: impl FnOnce(
            &Self,
            &WriteOptions<E>,
            &[u8],
            Option<&[u8]>,
        ) -> Result<Vec<u8>, ReplicaError>
        + 'static,
    ) {
        self.update_key(&Rc::clone(&options.keyspace), &engine_key, move |shard, key, stored| {
            // Cycles may have passed while the object was read.
            let stored = shard.check_cycle(options.cycle).and(stored.map_err(to_replica_error));
            let written = stored.and_then(|stored| update(shard, &options, key, stored));
            written.map_err(|error| shard.refuse_rpc(options.rpc_id, error)).ok()
        });
    }

    /// Applies a client write. Responds before the commit, so that the other replicas need not wait
    /// for this disk; a second response follows at the commit.
    fn apply_write(
        &self,
        options: &WriteOptions<E>,
        key: &[u8],
        stored: Option<&[u8]>,
        write: &ClientWrite,
    ) -> Result<Vec<u8>, ReplicaError> {
        let mut object = Vec::new();
        let entry = StoredEntry { key, stored };
        let issuer = KeyIssuer { shard: self, keyspace: &options.keyspace, entry };
        let applied = issuer.apply_request(write, &mut object)?;
        self.put_object(options, ObjectWrite::new(key, &object, stored), Logging::Logged)?;
        self.send_response(options.rpc_id, applied);
        Ok(object)
    }

    /// Shows the coordinator the merged copy if it has siblings that `incoming` has not seen.
    fn report_copy(
        &self,
        options: &WriteOptions<E>,
        key: &[u8],
        incoming: &ObjectRef<'_>,
        merged: &[u8],
    ) -> Result<(), ReplicaError> {
        let seen = incoming.context();
        let copy = ObjectRef::decode(merged).map_err(|_| ReplicaError::Corrupt)?;
        // A removal from a typed value would spread the ghosts that it leaves.
        let can_spread_ghosts = incoming.siblings().any(|sibling| sibling.typed)
            && self.is_incomplete(to_partition(key), &options.keyspace);
        if can_spread_ghosts || copy.siblings().all(|sibling| seen.contains(sibling.dot)) {
            return Ok(());
        }
        let control = self.config.control_layout().address_of(ControlId::of_rpc(options.rpc_id));
        if !transit::has_room(&self.env, Some(merged), || control) {
            return Err(ReplicaError::Busy);
        }
        if !self.is_replica(to_leaf(key), &options.keyspace) {
            self.garbage.record_disturbance();
        }
        self.send_response(options.rpc_id, build_report(merged.to_vec()));
        Ok(())
    }

    /// Merges an object into this replica's copy. Writes the copy even if nothing changed, because
    /// the earlier write may not be durable.
    pub(super) fn merge_object(
        &self,
        options: &WriteOptions<E>,
        key: &[u8],
        stored: Option<&[u8]>,
        incoming: &[u8],
    ) -> Result<Vec<u8>, ReplicaError> {
        let incoming_object = ObjectRef::decode(incoming).map_err(|_| ReplicaError::Invalid)?;
        let latest = incoming_object.latest_hlc();
        self.clock.borrow_mut().observe(&self.env, latest, self.engine.wall_micros());
        let mut object = Vec::new();
        let merged = merge(stored, incoming, &mut object).map_err(|_| ReplicaError::Corrupt)?;
        if seeded(Bug::MergeOverwrites) {
            object.clear();
            object.extend_from_slice(incoming);
        } else if merged == MergeOutcome::Unchanged {
            object.extend_from_slice(stored.unwrap_or_default());
        } else {
            let keyspace = &options.keyspace;
            let seen = incoming_object.context();
            let entry = StoredEntry { key, stored };
            self.detect_lost_writes(keyspace, entry, &seen, Some(&incoming_object));
        }
        if is_worn(&object) {
            let worn_key = WornKey { shard: self, keyspace: options.keyspace.id, key };
            worn_key.trim_object(&mut object).map_err(|_| ReplicaError::Corrupt)?;
        }
        let max_value_bytes = self.limits().max_value_bytes;
        if object.len() > max_value_bytes && seeded(Bug::LargeMergeRefused) {
            return Err(ReplicaError::Invalid);
        }
        if merged != MergeOutcome::Replaced && options.is_reported {
            self.report_copy(options, key, &incoming_object, &object)?;
        }
        let is_forgotten = seeded(Bug::SumsIgnoreMerges);
        let replaced = if is_forgotten { Some(&object[..]) } else { stored };
        let logging = match merged == MergeOutcome::Unchanged {
            true => Logging::Skipped,
            // Nothing tells the time of a touch.
            false if is_touched(&incoming_object) => Logging::Logged,
            false => choose_logging(self, &options.keyspace, key, latest),
        };
        self.put_object(options, ObjectWrite::new(key, &object, replaced), logging)?;
        Ok(object)
    }

    pub(super) fn put_object(
        &self,
        options: &WriteOptions<E>,
        write: ObjectWrite<'_>,
        logging: Logging,
    ) -> Result<(), ReplicaError> {
        let keyspace = &options.keyspace;
        let ObjectWrite { key, bytes: object, .. } = write;
        let batch = &mut self.scratch.borrow_mut().batch;
        batch.clear();
        if logging == Logging::Logged {
            stage_change(batch, keyspace, key, object).map_err(|error| to_replica_error(&error))?;
        }
        let expiry = self.stage_object(batch, keyspace, write);
        let hint = options.hint_for.and_then(|target| {
            let value = self.charge_hint(target, keyspace, key, object);
            self.hints.put(batch, &encode_hint_key(target, keyspace.id, key), value, expiry)
        });
        if hint.is_some() {
            self.leftovers.spare_object(keyspace.id, key);
        }
        let sync_mode = to_sync_mode(options.durability);
        let commit =
            keyspace.tree.write(batch, sync_mode).map_err(|error| to_replica_error(&error))?;
        let deadline = self.compute_commit_deadline();
        let waiter = CommitWaiter::Replica(ReplicaWrite { rpc_id: options.rpc_id, hint });
        self.commit_queue(sync_mode).push(commit, deadline, waiter);
        Ok(())
    }

    /// A write was committed, or failed, or timed out. After a failure it may or may not survive,
    /// so the coordinator gets no response and times out.
    pub(super) fn complete_replica_write(&self, write: &ReplicaWrite, committed: bool) {
        let rpc_id = write.rpc_id;
        if let Some(location) = write.hint {
            self.hints.mark_location(location);
        }
        if committed {
            self.send_response(rpc_id, ReplicaResponse::Stored);
        } else {
            self.send_to_control(ControlMessage::ResponseLost { rpc_id });
        }
    }

    fn read_copy(
        self: &Rc<Self>,
        rpc_id: u64,
        keyspace: &OpenKeyspace<E>,
        key: Vec<u8>,
        max_inline_bytes: u32,
    ) {
        let to_response = move |stored: Option<&[u8]>| match stored {
            Some(object) if object.len() > max_inline_bytes as usize => {
                ReplicaResponse::Digest(hash_object(object))
            }
            stored => ReplicaResponse::Copy(stored.map(<[u8]>::to_vec)),
        };
        let find_control = || self.config.control_layout().address_of(ControlId::of_rpc(rpc_id));
        let read = keyspace.tree.get_cached(&key, |stored| {
            transit::has_room(&self.env, stored, find_control).then(|| to_response(stored))
        });
        match read {
            Ok(CachedRead::Done(Some(response))) => self.send_response(rpc_id, response),
            Ok(CachedRead::Done(None) | CachedRead::NeedsIo(_)) => {
                let control = find_control();
                let shard = Rc::clone(self);
                let tree = keyspace.tree.clone();
                self.env.spawn(TaskClass::Foreground, async move {
                    match shard.waiting_reads.read(&tree, &key, control).await {
                        Ok(stored) => shard.send_response(rpc_id, to_response(stored.as_deref())),
                        Err(error) => shard.refuse_rpc(rpc_id, to_replica_error(&error)),
                    }
                });
            }
            Err(error) => self.refuse_rpc(rpc_id, to_replica_error(&error)),
        }
    }

    /// Summaries of up to `listing.limit` keys with a prefix, deleted ones included.
    async fn list_partition(
        &self,
        keyspace: &OpenKeyspace<E>,
        listing: &PrefixListing,
    ) -> Result<ReplicaResponse, ReplicaError> {
        let partition = listing.partition;
        let prefix = listing.prefix.as_slice();
        let after = listing.after.as_deref();
        let mut start = partition.0.to_be_bytes().to_vec();
        start.extend_from_slice(after.unwrap_or(prefix));
        if after.is_some() {
            start.push(0); // the smallest greater key
        }
        // The range ends with the prefix: filters exclude SSTables only if all keys of the range
        // share it.
        let mut engine_prefix = Vec::new();
        write_engine_key(partition, prefix, &mut engine_prefix);
        let range = ScanRange { start, ..ScanRange::prefix(&engine_prefix) };
        let scan = keyspace.tree.scan(build_scan_options(range)).await;
        let mut scan = scan.map_err(|error| to_replica_error(&error))?;
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut entries_read = 0_u32;
        let complete = loop {
            if entries.len() >= listing.limit as usize || bytes >= MAX_CHUNK_BYTES {
                break false;
            }
            entries_read = entries_read.wrapping_add(1);
            if entries_read.is_multiple_of(ENTRIES_PER_YIELD) {
                self.env.coop().await;
            }
            let next = scan.next().await.map_err(|error| to_replica_error(&error))?;
            let Some((engine_key, stored)) = next else { break true };
            let key = to_user_key(&engine_key);
            if !key.starts_with(prefix) {
                break true;
            }
            let object = ObjectRef::decode(&stored).map_err(|_| ReplicaError::Corrupt)?;
            let summary = summarize(&object).map_err(|_| ReplicaError::Corrupt)?;
            bytes += key.len() + summary.len();
            entries.push(KeySummary { key: key.to_vec(), object: summary });
        };
        Ok(ReplicaResponse::Keys { entries, complete })
    }

    pub(super) fn send_response(&self, rpc_id: u64, response: ReplicaResponse) {
        self.send_to_control(ControlMessage::Response { rpc_id, response });
    }

    pub(super) fn refuse_rpc(&self, rpc_id: u64, error: ReplicaError) {
        self.send_response(rpc_id, ReplicaResponse::Refused(error));
    }
}

fn is_touched(object: &ObjectRef<'_>) -> bool {
    object.len() > 1 && object.siblings().any(|sibling| sibling.is_touch_marker())
}

fn expand_delta(
    counters: &Counters,
    stored: Option<&[u8]>,
    delta: &[u8],
) -> Result<Vec<u8>, ReplicaError> {
    let object = stored.and_then(|base| apply_delta(base, delta));
    count(if object.is_some() { &counters.deltas_merged } else { &counters.deltas_refused });
    object.ok_or(ReplicaError::MissingBase)
}
