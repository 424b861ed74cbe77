//! Writes and deletes objects, together with the records that depend on them.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_lsm::{Commit, Millis, Result, Seq, SyncMode, WriteBatch};
use coronet_net::Durability;
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::anti_entropy::tally::SumChange;
use coronet_ring::causality::garbage::has_garbage;
use coronet_ring::feed::is_copy_logged;
use coronet_ring::{Actor, Expiry, Hlc, NodeId, ObjectRef, PartitionId};

use super::Store;
use super::commits::{ClientAck, CommitQueue, CommitWaiter, LoneVerdict, ReplicaWrite};
use super::feed::{Logging, stage_change};
use super::garbage::{
    CANDIDATES, Candidate, DueObject, ForgottenRecords, ObjectStamp, build_candidate_deletion,
    build_record_range,
};
use super::hints::{HintLocation, HintValue, encode_hint_key};
use super::keyspaces::OpenKeyspace;
use super::registers::RegisterUpdate;
use super::revisions::choose_mark;
use super::sums::ObjectWrite;
use crate::node::counters::count;
use crate::node::shard::engine_key::{StoredEntry, to_leaf, to_partition, to_user_key};
use crate::node::{NodeEnv, PartitionHint};

/// What accompanies an object in its batch, and how the batch commits.
#[derive(Clone, Copy)]
pub(in crate::node::shard) struct BatchOptions<'a> {
    pub logging: Logging,
    /// The replica that missed the write.
    pub hint_for: Option<NodeId>,
    pub durability: Durability,
    /// The commit of a round.
    pub register: Option<&'a RegisterUpdate<'a>>,
}

/// A write that the engine has applied. Queue its waiter before the next write.
#[must_use]
pub(in crate::node::shard) struct UncommittedWrite {
    commit: Commit,
    sync_mode: SyncMode,
    hint: Option<Box<HintLocation>>,
}

impl UncommittedWrite {
    pub(super) fn durable(commit: Commit) -> Self {
        UncommittedWrite { commit, sync_mode: SyncMode::Durable, hint: None }
    }
}

impl<E: NodeEnv> Store<E> {
    /// Stores an object and its records in one batch. The caller has read the replaced object
    /// without an await since, or runs as an update of [`Store::update_key`].
    #[inline]
    pub fn write_object(
        &self,
        keyspace: &OpenKeyspace<E>,
        write: ObjectWrite<'_>,
        options: BatchOptions<'_>,
    ) -> Result<UncommittedWrite> {
        let ObjectWrite { key, bytes: object, .. } = write;
        self.registers.release_base(keyspace, key, options.register)?;
        let batch = &mut *self.batch.borrow_mut();
        batch.clear();
        if options.logging == Logging::Logged {
            stage_change(batch, keyspace, key, object)?;
        }
        if let Some(update) = options.register {
            self.registers.stage(batch, update);
        }
        let decoded = write.decode();
        let change = write.to_change(&self.reader, &decoded);
        let sync_mode = to_sync_mode(options.durability);
        if batch.is_empty()
            && options.hint_for.is_none()
            && self.is_plain_entry(keyspace, write, &decoded)
        {
            self.record_object(keyspace, write);
            let commit = keyspace.write_entry(write, &decoded, &change, sync_mode)?;
            self.dots.record_object(write.key_hash, &decoded);
            self.ledger.record_write(keyspace, to_partition(key), &change);
            self.registers.record_change(to_partition(key), change.leaf, &commit);
            return Ok(UncommittedWrite { commit, sync_mode, hint: None });
        }
        let expiry = self.stage_object(batch, keyspace, write, &decoded, &change);
        let hint = options.hint_for.and_then(|target| {
            let value = self.hint_counts.charge_hint(target, keyspace, key, object);
            self.hints.put(batch, &encode_hint_key(target, keyspace.id, key), value, expiry)
        });
        if hint.is_some() {
            self.leftovers.spare_object(keyspace.id, key);
        }
        let commit = keyspace.tree.writable().write(batch, sync_mode)?;
        self.dots.record_object(write.key_hash, &decoded);
        self.ledger.record_write(keyspace, to_partition(key), &change);
        self.registers.record_change(to_partition(key), change.leaf, &commit);
        if let Some(update) = options.register {
            self.registers.record_write(update, &commit);
        }
        Ok(UncommittedWrite { commit, sync_mode, hint: hint.map(Box::new) })
    }

    /// Queues the reply to a client for the commit of its write.
    #[inline]
    pub fn queue_client_ack(&self, write: UncommittedWrite, deadline: Nanos, ack: Box<ClientAck>) {
        self.commit_queue(write.sync_mode).push(write.commit, deadline, CommitWaiter::Client(ack));
    }

    pub fn queue_verdict(&self, write: UncommittedWrite, deadline: Nanos, verdict: LoneVerdict) {
        self.commit_queue(write.sync_mode).push(
            write.commit,
            deadline,
            CommitWaiter::Verdict(verdict),
        );
    }

    /// Queues the response to a coordinator for the commit of its write.
    #[inline(always)]
    pub fn queue_response(&self, write: UncommittedWrite, rpc_id: u64) {
        let deadline = self.compute_commit_deadline();
        let waiter = CommitWaiter::Replica(ReplicaWrite { rpc_id, hint: write.hint });
        self.commit_queue(write.sync_mode).push(write.commit, deadline, waiter);
    }

    /// Reports the commits of one sync mode in order, until the store is closed.
    pub async fn run_commits(
        &self,
        sync_mode: SyncMode,
        on_commit: impl FnMut(CommitWaiter, Result<Seq>),
    ) {
        self.commit_queue(sync_mode).run(on_commit).await;
    }

    fn compute_commit_deadline(&self) -> Nanos {
        self.context.env().now().after(self.context.live().commit_timeout)
    }

    fn commit_queue(&self, sync_mode: SyncMode) -> &CommitQueue<CommitWaiter> {
        match sync_mode {
            SyncMode::Durable => &self.durable_commits,
            SyncMode::Buffered => &self.buffered_commits,
        }
    }

    /// Adds an object to a batch, with its part of the sums and its candidate for collection.
    ///
    /// Returns the expiry. It depends on the object, not on this node's clock or settings, so all
    /// replicas drop the object at the same time, and none restores it on another one.
    fn stage_object(
        &self,
        batch: &mut WriteBatch,
        keyspace: &OpenKeyspace<E>,
        write: ObjectWrite<'_>,
        object: &ObjectRef<'_>,
        change: &SumChange<'_>,
    ) -> Option<Millis> {
        let ObjectWrite { key, bytes, .. } = write;
        if bytes.len() >= WriteBatch::MIN_REVISION_BYTES
            && let Some(mark) = choose_mark(write, object)
        {
            mark(batch);
        }
        let expiry = keyspace.stage_entry(batch, write, object, change);
        if self.needs_expiry_marker(keyspace, object) {
            self.expiring.record_write(batch, keyspace.id, key);
        }
        if !bytes.is_empty() && has_garbage(object) {
            let stamp = ObjectStamp::new(object);
            self.garbage.record_candidate(batch, keyspace.id, key, stamp);
        }
        self.record_object(keyspace, write);
        if object.is_deleted() {
            batch.accept_when_full();
        }
        expiry
    }

    /// Whether [`Self::stage_object`] would add only the entry and its sums, and mark nothing.
    #[inline]
    fn is_plain_entry(
        &self,
        keyspace: &OpenKeyspace<E>,
        write: ObjectWrite<'_>,
        object: &ObjectRef<'_>,
    ) -> bool {
        !object.is_empty()
            && choose_mark(write, object).is_none()
            && !has_garbage(object)
            && !self.needs_expiry_marker(keyspace, object)
    }

    #[inline(always)]
    fn record_object(&self, keyspace: &OpenKeyspace<E>, write: ObjectWrite<'_>) {
        self.journal.record_write(&self.engine, keyspace.id, to_user_key(write.key), write.bytes);
        self.record_fallback_copy(keyspace, write.key);
    }

    /// A value that expires is in no lasting sum, even if its object lasts.
    #[inline]
    pub(super) fn needs_expiry_marker(
        &self,
        keyspace: &OpenKeyspace<E>,
        object: &ObjectRef<'_>,
    ) -> bool {
        object.find_lasting_dot().is_none()
            && object.siblings().any(|sibling| sibling.expiry != Expiry::NEVER)
            && keyspace.settings.ttl.is_none()
            && !self.expiring.contains(keyspace.id)
    }

    /// Decides whether a merge that changes this node's copy appears in the feed. `written` is the
    /// newest write of the incoming copy.
    #[inline]
    pub fn choose_logging(
        &self,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        written: Hlc,
    ) -> Logging {
        if keyspace.settings.feed_bytes.is_none() || seeded(Bug::FeedOmitsMerges) {
            return Logging::Skipped;
        }
        let leaf = to_leaf(engine_key);
        let is_logged = is_copy_logged(written, self.garbage.horizon().stable_point)
            || self.context.is_replica(leaf, keyspace.replication())
                && !self.is_incomplete(leaf.partition, keyspace);
        if is_logged { Logging::Logged } else { Logging::Skipped }
    }

    pub async fn delete_forgotten_records(&self, partition: PartitionId) -> Result<()> {
        self.garbage.reset_forgotten_count(partition);
        let mut range = build_record_range(partition);
        while let Some(page) = self.garbage.read_page(&mut range).await? {
            let mut batch = WriteBatch::new();
            batch.in_keyspace(CANDIDATES);
            batch.accept_when_full();
            page.iter().for_each(|record| batch.delete(&record.encode_index_key()));
            self.engine.write(&batch, SyncMode::Buffered)?.await?;
        }
        Ok(())
    }

    /// Returns the written object, as a key update does. After an error the candidate stays.
    pub fn collect_object(
        &self,
        keyspace: &OpenKeyspace<E>,
        candidate: &Candidate,
        entry: StoredEntry<'_>,
        records: Option<&mut ForgottenRecords>,
    ) -> Option<Vec<u8>> {
        // Another replica may rely on the bound of the collected dots that it has just fetched.
        if self.garbage.is_disturbed() {
            return None;
        }
        let StoredEntry { key, stored } = entry;
        let mut batch = build_candidate_deletion(candidate);
        let due = stored.and_then(|bytes| {
            Some(DueObject {
                candidate,
                engine_key: key,
                bytes,
                object: ObjectRef::decode(bytes).ok()?,
            })
        });
        let stripped = due.as_ref().and_then(|due| {
            due.strip(&self.garbage, &mut batch, records.is_some(), self.dots.read_token_clock())
        });
        let Some((due, stripped)) = due.zip(stripped) else {
            self.engine.write(&batch, SyncMode::Buffered).map(drop).ok()?;
            return None;
        };
        self.registers.release_base(keyspace, key, None).ok()?;
        let dots = due.list_collected_dots(&stripped);
        self.collected.record_dots(&mut batch, candidate.partition, dots, records.is_some());
        let DueObject { bytes: stored, object, .. } = due;
        if let Some(records) = records {
            records.record_object(&mut batch, candidate, &object);
        }
        let write = ObjectWrite::new(&self.reader, key, &stripped, Some(stored));
        let left = write.decode();
        let mut change = write.to_change(&self.reader, &left);
        // Replicas collect at different times, so the garbage stays in the full sums as residue.
        change.delta.full = change.delta.lasting;
        self.stage_object(&mut batch, keyspace, write, &left, &change);
        keyspace.tree.writable().write(&batch, SyncMode::Buffered).map(drop).ok()?;
        self.ledger.record_write(keyspace, candidate.partition, &change);
        self.garbage
            .forget_dots(object.context().highest(self.dots.actors().get(candidate.partition)));
        mark(Mark::GarbageCollected);
        count(&self.context.counters().keys_collected);
        Some(stripped)
    }

    /// Uses up sequence numbers, so that the next write of an object may have so many new dots.
    pub fn reserve_dots(&self, partition: PartitionId, count: usize) -> Result<()> {
        if count < 2 || seeded(Bug::GroupDotsReissued) {
            return Ok(());
        }
        let mut batch = WriteBatch::new();
        batch.in_keyspace(CANDIDATES);
        // No candidate has so short a key.
        (1..count).for_each(|_| batch.delete(&partition.0.to_be_bytes()));
        self.engine.write(&batch, SyncMode::Buffered).map(drop)
    }

    /// Leaves the object of the candidate as it is.
    pub fn delete_candidate(&self, candidate: &Candidate) -> Result<()> {
        self.engine.write(&build_candidate_deletion(candidate), SyncMode::Buffered).map(drop)
    }

    pub fn put_partition_hint(&self, rpc_id: u64, hint: PartitionHint) -> Result<()> {
        let engine_key = hint.partition.0.to_be_bytes();
        let value = HintValue::new(&engine_key, 0, self.engine.wall_micros());
        let mut batch = WriteBatch::new();
        let key = encode_hint_key(hint.target, hint.keyspace, &engine_key);
        let location = self.hints.put(&mut batch, &key, value, None);
        let commit = self.engine.write(&batch, SyncMode::Durable)?;
        self.hints.partition_hints().record_write(hint, self.engine.last_seq());
        let write =
            UncommittedWrite { commit, sync_mode: SyncMode::Durable, hint: location.map(Box::new) };
        self.queue_response(write, rpc_id);
        Ok(())
    }

    /// Called for every object that is written.
    #[inline]
    pub(super) fn record_fallback_copy(&self, keyspace: &OpenKeyspace<E>, engine_key: &[u8]) {
        if self.context.replica_sets().splits() == 0 {
            return;
        }
        let leaf = to_leaf(engine_key);
        if !self.context.is_replica(leaf, keyspace.replication()) {
            self.leftovers.record_copy(keyspace.id, leaf.partition);
        }
    }

    /// Deletes a leftover under its lock, and adds the result to the page.
    pub fn delete_leftover(self: &Rc<Self>, keyspace: &Rc<OpenKeyspace<E>>, key: Vec<u8>) {
        let owner = Rc::clone(keyspace);
        self.update_key(keyspace, &key, move |store, key, stored| {
            let mut page = store.leftovers.borrow_page();
            let page = page.as_mut()?;
            let result = match stored {
                Ok(Some(object)) if !page.spared.contains(key) => {
                    store.delete_object(&owner, page.partition, key, object).map(Some)
                }
                Ok(_) => Ok(None),
                Err(error) => Err(error.clone()),
            };
            let is_deleted = matches!(result, Ok(Some(_)));
            page.results.push(result);
            is_deleted.then(Vec::new)
        });
    }

    fn delete_object(
        &self,
        keyspace: &OpenKeyspace<E>,
        partition: PartitionId,
        key: &[u8],
        object: &[u8],
    ) -> Result<Commit> {
        self.registers.release_base(keyspace, key, None)?;
        // The next dot of an actor covers its earlier ones, so it would replace the forgotten
        // writes.
        if has_dot_of(object, self.dots.actors().get(partition)) {
            self.dots.actors().retire(partition);
        }
        let mut batch = WriteBatch::new();
        batch.accept_when_full();
        let write = ObjectWrite::new(&self.reader, key, &[], Some(object));
        let change = write.to_change(&self.reader, &ObjectRef::default());
        keyspace.stage_entry(&mut batch, write, &ObjectRef::default(), &change);
        let commit = keyspace.tree.writable().write(&batch, SyncMode::Durable)?;
        self.ledger.record_write(keyspace, partition, &change);
        mark(Mark::LeftoverDeleted);
        count(&self.context.counters().leftovers_deleted);
        Ok(commit)
    }
}

fn has_dot_of(object: &[u8], actor: Actor) -> bool {
    ObjectRef::decode(object).is_ok_and(|object| object.context().highest(actor) > 0)
}

fn to_sync_mode(durability: Durability) -> SyncMode {
    match durability {
        Durability::Durable => SyncMode::Durable,
        Durability::Buffered => SyncMode::Buffered,
    }
}
