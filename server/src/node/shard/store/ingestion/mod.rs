//! Stores the pages of a transfer or rebuild through an [`Ingestion`] of the engine, which writes
//! those of a large partition straight to SSTables (`docs/internals/REPAIR.md`).
//!
//! It takes the objects of keys that this replica has no entry of, and returns the others for a
//! merge. A key that it has taken is locked until the commit, so that the object counts as merged
//! from then on. An update of such a key requests the commit at once, and runs after it.
//!
//! Limits: a session has one SSTable open, and holds up to 2 MiB of objects in memory.

mod locks;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::TaskClass;
use coronet_lsm::{Ingestion, WriteBatch};
use coronet_probe::{Bug, Mark, mark, seeded};
use coronet_ring::causality::garbage::has_garbage;
use coronet_ring::rpc::ReplicaError;
use coronet_ring::rpc::listing::KeyObject;
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId};

use super::Store;
use super::feed::Logging;
use super::key_locks::KeyUpdate;
use super::keyspaces::OpenKeyspace;
use super::sums::ObjectWrite;
use crate::node::message::{CopiedPage, IngestionResult};
use crate::node::shard::engine_key::{StoredEntry, to_partition, write_engine_key};
use crate::node::shard::error::to_replica_error;
use crate::node::{ControlMessage, NodeEnv};
use locks::LockedKeys;

/// Other tasks run after 16 KiB of objects.
const BATCH_BYTES: usize = 16 << 10;
const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Further updates of locked keys are refused as busy, because the commit may be stuck.
const MAX_WAITING_UPDATES: usize = 256;
const BUSY: coronet_lsm::Error = coronet_lsm::Error::Busy { retry_after_ms: 100 };

/// By session, until its last page is committed.
pub(super) struct Ingestions<E: NodeEnv>(RefCell<BTreeMap<u64, Rc<SessionIngestion<E>>>>);

pub(super) struct SessionIngestion<E: NodeEnv> {
    keyspace: Rc<OpenKeyspace<E>>,
    partition: PartitionId,
    steps: RefCell<VecDeque<Step>>,
    /// `None` while a task runs the steps.
    idle_writer: Cell<Option<Writer<E>>>,
    locked: RefCell<LockedKeys>,
    /// Updates of locked keys, with their engine keys.
    waiting: RefCell<Vec<(Vec<u8>, KeyUpdate<E>)>>,
    /// How often the locks have been released.
    releases: Cell<u64>,
}

enum Step {
    Append(CopiedPage),
    Commit,
}

struct Writer<E: NodeEnv> {
    ingestion: Ingestion<E>,
    /// Objects are lost, so every later page fails.
    failure: Option<ReplicaError>,
}

impl<E: NodeEnv> Ingestions<E> {
    pub(super) fn new() -> Self {
        Ingestions(RefCell::default())
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    /// The ingestion that has locked an engine key.
    pub(super) fn find_owner(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
    ) -> Option<Rc<SessionIngestion<E>>> {
        let is_owner = |session: &&Rc<SessionIngestion<E>>| {
            session.has_partition(keyspace, to_partition(key))
                && session.locked.borrow().contains(key)
                && !seeded(Bug::IngestedKeysNotLocked)
        };
        self.0.borrow().values().find(is_owner).cloned()
    }
}

impl<E: NodeEnv> Store<E> {
    /// Waits until the objects that were taken for a partition so far are readable or lost. After 5 s
    /// it returns false, and refuses the updates that wait: the caller could miss them.
    pub async fn commit_partition(
        self: &Rc<Self>,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> bool {
        let mut pending = Vec::new();
        for session in self.ingestions.0.borrow().values() {
            if session.has_partition(keyspace, partition) && !session.locked.borrow().is_empty() {
                session.request_commit(self);
                pending.push((Rc::clone(session), session.releases.get()));
            }
        }
        let deadline = self.context.env().now().after(COMMIT_TIMEOUT);
        while !pending.is_empty() && self.context.env().now() < deadline {
            self.context.env().sleep(COMMIT_POLL_INTERVAL).await;
            pending.retain(|(session, releases)| session.releases.get() == *releases);
        }
        for (key, update) in pending.iter().flat_map(|(session, _)| session.waiting.take()) {
            update(self, &key, Err(&BUSY));
        }
        pending.is_empty()
    }

    /// Whether objects were taken for a partition that are not readable yet.
    pub fn is_ingesting(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        let sessions = self.ingestions.0.borrow();
        sessions
            .values()
            .any(|it| it.has_partition(keyspace, partition) && !it.locked.borrow().is_empty())
    }

    /// Whether some objects may be taken, but not in the engine yet.
    pub fn has_ingestions(&self) -> bool {
        !self.ingestions.0.borrow().is_empty()
    }

    /// Responds when the page is written to its SSTable, or held in memory.
    pub fn queue_page(self: &Rc<Self>, page: CopiedPage) {
        let known = self.ingestions.0.borrow().get(&page.session).cloned();
        let session = known.or_else(|| {
            let session = SessionIngestion::new(self.keyspaces.get(page.keyspace)?, page.partition);
            self.ingestions.0.borrow_mut().insert(page.session, Rc::clone(&session));
            Some(session)
        });
        match session {
            Some(session) => session.queue_step(self, Step::Append(page)),
            None => self.send_result(&page, Err(ReplicaError::UnknownKeyspace)),
        }
    }

    fn send_result(&self, page: &CopiedPage, rest: Result<Vec<KeyObject>, ReplicaError>) {
        let result = IngestionResult { session: page.session, cycle: page.cycle, rest };
        self.context.send_to_control(ControlMessage::Ingested(result));
    }

    /// Does what a merge into an absent key would do. Returns false if the key may exist, or if the
    /// write must be recorded elsewhere, too: for garbage collection, a feed or another region.
    fn try_stage_copy(
        &self,
        keyspace: &OpenKeyspace<E>,
        batch: &mut WriteBatch,
        key: &[u8],
        bytes: &[u8],
    ) -> bool {
        let Ok(object) = ObjectRef::decode(bytes) else { return false };
        let latest = object.latest_hlc();
        if bytes.is_empty()
            || has_garbage(&object)
            || self.needs_expiry_marker(keyspace, &object)
            || self.choose_logging(keyspace, key, latest) == Logging::Logged
            || self.journal.is_recording()
            || self.is_key_locked(keyspace.id, key)
            || keyspace.tree.may_have_entry(key)
        {
            return false;
        }
        self.dots.observe_timestamp(latest);
        let entry = StoredEntry { key, stored: None };
        self.dots.detect_lost_writes(keyspace, entry, &object.context(), Some(&object));
        self.record_fallback_copy(keyspace, key);
        let write = ObjectWrite::new(&self.reader, key, bytes, None);
        let change = write.to_change(&self.reader, &object);
        keyspace.stage_entry(batch, write, &object, &change);
        self.ledger.record_ingestion(keyspace, to_partition(key), &change);
        true
    }
}

impl<E: NodeEnv> SessionIngestion<E> {
    fn new(keyspace: Rc<OpenKeyspace<E>>, partition: PartitionId) -> Rc<Self> {
        let writer =
            Writer { ingestion: keyspace.tree.writable().start_ingestion(), failure: None };
        Rc::new(SessionIngestion {
            keyspace,
            partition,
            steps: RefCell::default(),
            idle_writer: Cell::new(Some(writer)),
            locked: RefCell::default(),
            waiting: RefCell::default(),
            releases: Cell::new(0),
        })
    }

    fn has_partition(&self, keyspace: KeyspaceId, partition: PartitionId) -> bool {
        self.partition == partition && self.keyspace.id == keyspace
    }

    pub(super) fn update_after_commit(
        self: &Rc<Self>,
        store: &Rc<Store<E>>,
        key: &[u8],
        update: KeyUpdate<E>,
    ) {
        mark(Mark::IngestionInterrupted);
        if self.waiting.borrow().len() >= MAX_WAITING_UPDATES {
            // The caller may hold buffers that the refusal needs.
            let (env, store, key) = (store.context.env(), Rc::clone(store), key.to_vec());
            let refusal = async move { drop(update(&store, &key, Err(&BUSY))) };
            return env.spawn(TaskClass::Foreground, refusal);
        }
        self.waiting.borrow_mut().push((key.to_vec(), update));
        self.request_commit(store);
    }

    fn request_commit(self: &Rc<Self>, store: &Rc<Store<E>>) {
        if !self.steps.borrow().iter().any(|step| matches!(step, Step::Commit)) {
            self.queue_step(store, Step::Commit);
        }
    }

    fn queue_step(self: &Rc<Self>, store: &Rc<Store<E>>, step: Step) {
        self.steps.borrow_mut().push_back(step);
        if let Some(writer) = self.idle_writer.take() {
            let task = Rc::clone(self).run_steps(Rc::clone(store), writer);
            store.context.env().spawn(TaskClass::Background, task);
        }
    }

    async fn run_steps(self: Rc<Self>, store: Rc<Store<E>>, mut writer: Writer<E>) {
        let next_step = || self.steps.borrow_mut().pop_front();
        while let Some(step) = next_step() {
            let Step::Append(mut page) = step else {
                self.commit(&store, &mut writer).await;
                continue;
            };
            let rest = self.append_page(&store, &mut writer, &mut page).await;
            writer.failure = writer.failure.or(rest.as_ref().err().copied());
            if page.is_last || writer.failure.is_some() {
                self.commit(&store, &mut writer).await;
            }
            if page.is_last {
                store.ingestions.0.borrow_mut().remove(&page.session);
            }
            store.send_result(&page, writer.failure.map_or(rest, Err));
        }
        self.idle_writer.set(Some(writer));
    }

    /// Returns the objects that need a merge.
    async fn append_page(
        &self,
        store: &Rc<Store<E>>,
        writer: &mut Writer<E>,
        page: &mut CopiedPage,
    ) -> Result<Vec<KeyObject>, ReplicaError> {
        let mut objects = std::mem::take(&mut page.objects).into_iter();
        let mut rest = Vec::new();
        while writer.failure.is_none() && objects.len() > 0 {
            if store.context.is_draining() {
                return Err(ReplicaError::ShuttingDown);
            }
            store.check_cycle(page.cycle)?;
            // Its settings may have changed.
            let keyspace =
                store.keyspaces.get(page.keyspace).ok_or(ReplicaError::UnknownKeyspace)?;
            let batch = self.take_objects(store, &keyspace, &mut objects, &mut rest);
            if !batch.is_empty() {
                writer.ingestion.append(batch).await.map_err(|error| to_replica_error(&error))?;
            }
            if writer.ingestion.is_full() {
                self.commit(store, writer).await;
            }
            store.context.env().coop().await;
        }
        Ok(rest)
    }

    /// Locks the keys of the next objects and builds their batch. Adds the others to `rest`.
    fn take_objects(
        &self,
        store: &Store<E>,
        keyspace: &OpenKeyspace<E>,
        objects: &mut impl Iterator<Item = KeyObject>,
        rest: &mut Vec<KeyObject>,
    ) -> WriteBatch {
        let mut batch = WriteBatch::with_capacity(BATCH_BYTES + BATCH_BYTES / 4);
        let mut key = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(copied) = objects.next()
        {
            bytes += copied.key.len() + copied.object.len();
            key.clear();
            write_engine_key(self.partition, &copied.key, &mut key);
            if self.locked.borrow().can_append(&key)
                && store.try_stage_copy(keyspace, &mut batch, &key, &copied.object)
            {
                self.locked.borrow_mut().append(&key);
            } else {
                rest.push(copied);
            }
        }
        batch
    }

    /// Commits the objects, or discards them after a failure, and runs the updates that wait.
    async fn commit(&self, store: &Rc<Store<E>>, writer: &mut Writer<E>) {
        let next = self.keyspace.tree.writable().start_ingestion();
        let ingestion = std::mem::replace(&mut writer.ingestion, next);
        if writer.failure.is_none() {
            writer.failure = ingestion.commit().await.err().as_ref().map(to_replica_error);
        }
        self.locked.take();
        self.releases.update(|releases| releases + 1);
        for (key, update) in self.waiting.take() {
            store.update_key(&self.keyspace, &key, update);
        }
    }
}
