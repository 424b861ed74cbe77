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
use coronet_ring::collection::garbage::has_garbage;
use coronet_ring::coordinate::message::{KeyObject, ReplicaError};
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId};

use super::anti_entropy::ObjectWrite;
use super::feed::{Logging, choose_logging};
use super::key_locks::KeyUpdate;
use super::keyspaces::OpenKeyspace;
use super::reply::to_replica_error;
use super::{ShardInner, StoredEntry, to_partition, write_engine_key};
use crate::node::message::{CopiedPage, IngestionResult};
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

    /// Waits until the objects that were taken for a partition so far are readable or lost. After 5 s
    /// it returns false, and refuses the updates that wait: the caller could miss them.
    pub(super) async fn commit_partition(
        &self,
        shard: &Rc<ShardInner<E>>,
        keyspace: KeyspaceId,
        partition: PartitionId,
    ) -> bool {
        let mut pending = Vec::new();
        for session in self.0.borrow().values() {
            if session.has_partition(keyspace, partition) && !session.locked.borrow().is_empty() {
                session.request_commit(shard);
                pending.push((Rc::clone(session), session.releases.get()));
            }
        }
        let deadline = shard.env.now().after(COMMIT_TIMEOUT);
        while !pending.is_empty() && shard.env.now() < deadline {
            shard.env.sleep(COMMIT_POLL_INTERVAL).await;
            pending.retain(|(session, releases)| session.releases.get() == *releases);
        }
        for (key, update) in pending.iter().flat_map(|(session, _)| session.waiting.take()) {
            update(shard, &key, Err(&BUSY));
        }
        pending.is_empty()
    }
}

/// Responds when the page is written to its SSTable, or held in memory.
pub(super) fn queue_page<E: NodeEnv>(shard: &Rc<ShardInner<E>>, page: CopiedPage) {
    let known = shard.ingestions.0.borrow().get(&page.session).cloned();
    let session = known.or_else(|| {
        let session = SessionIngestion::new(shard.keyspaces.get(page.keyspace)?, page.partition);
        shard.ingestions.0.borrow_mut().insert(page.session, Rc::clone(&session));
        Some(session)
    });
    match session {
        Some(session) => session.queue_step(shard, Step::Append(page)),
        None => send_result(shard, &page, Err(ReplicaError::UnknownKeyspace)),
    }
}

fn send_result<E: NodeEnv>(
    shard: &ShardInner<E>,
    page: &CopiedPage,
    rest: Result<Vec<KeyObject>, ReplicaError>,
) {
    let result = IngestionResult { session: page.session, cycle: page.cycle, rest };
    shard.send_to_control(ControlMessage::Ingested(result));
}

impl<E: NodeEnv> SessionIngestion<E> {
    fn new(keyspace: Rc<OpenKeyspace<E>>, partition: PartitionId) -> Rc<Self> {
        let writer = Writer { ingestion: keyspace.tree.start_ingestion(), failure: None };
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
        shard: &Rc<ShardInner<E>>,
        key: &[u8],
        update: KeyUpdate<E>,
    ) {
        mark(Mark::IngestionInterrupted);
        if self.waiting.borrow().len() >= MAX_WAITING_UPDATES {
            // The caller may hold buffers that the refusal needs.
            let (env, shard, key) = (&shard.env, Rc::clone(shard), key.to_vec());
            let refusal = async move { drop(update(&shard, &key, Err(&BUSY))) };
            return env.spawn(TaskClass::Foreground, refusal);
        }
        self.waiting.borrow_mut().push((key.to_vec(), update));
        self.request_commit(shard);
    }

    fn request_commit(self: &Rc<Self>, shard: &Rc<ShardInner<E>>) {
        if !self.steps.borrow().iter().any(|step| matches!(step, Step::Commit)) {
            self.queue_step(shard, Step::Commit);
        }
    }

    fn queue_step(self: &Rc<Self>, shard: &Rc<ShardInner<E>>, step: Step) {
        self.steps.borrow_mut().push_back(step);
        if let Some(writer) = self.idle_writer.take() {
            let task = Rc::clone(self).run_steps(Rc::clone(shard), writer);
            shard.env.spawn(TaskClass::Background, task);
        }
    }

    async fn run_steps(self: Rc<Self>, shard: Rc<ShardInner<E>>, mut writer: Writer<E>) {
        let next_step = || self.steps.borrow_mut().pop_front();
        while let Some(step) = next_step() {
            let Step::Append(mut page) = step else {
                self.commit(&shard, &mut writer).await;
                continue;
            };
            let rest = self.append_page(&shard, &mut writer, &mut page).await;
            writer.failure = writer.failure.or(rest.as_ref().err().copied());
            if page.is_last || writer.failure.is_some() {
                self.commit(&shard, &mut writer).await;
            }
            if page.is_last {
                shard.ingestions.0.borrow_mut().remove(&page.session);
            }
            send_result(&shard, &page, writer.failure.map_or(rest, Err));
        }
        self.idle_writer.set(Some(writer));
    }

    /// Returns the objects that need a merge.
    async fn append_page(
        &self,
        shard: &Rc<ShardInner<E>>,
        writer: &mut Writer<E>,
        page: &mut CopiedPage,
    ) -> Result<Vec<KeyObject>, ReplicaError> {
        let mut objects = std::mem::take(&mut page.objects).into_iter();
        let mut rest = Vec::new();
        while writer.failure.is_none() && objects.len() > 0 {
            if shard.is_draining.get() {
                return Err(ReplicaError::ShuttingDown);
            }
            shard.check_cycle(page.cycle)?;
            // Its settings may have changed.
            let keyspace =
                shard.keyspaces.get(page.keyspace).ok_or(ReplicaError::UnknownKeyspace)?;
            let batch = self.take_objects(shard, &keyspace, &mut objects, &mut rest);
            if !batch.is_empty() {
                writer.ingestion.append(batch).await.map_err(|error| to_replica_error(&error))?;
            }
            if writer.ingestion.is_full() {
                self.commit(shard, writer).await;
            }
            shard.env.coop().await;
        }
        Ok(rest)
    }

    /// Locks the keys of the next objects and builds their batch. Adds the others to `rest`.
    fn take_objects(
        &self,
        shard: &ShardInner<E>,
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
                && try_stage_copy(shard, keyspace, &mut batch, &key, &copied.object)
            {
                self.locked.borrow_mut().append(&key);
            } else {
                rest.push(copied);
            }
        }
        batch
    }

    /// Commits the objects, or discards them after a failure, and runs the updates that wait.
    async fn commit(&self, shard: &Rc<ShardInner<E>>, writer: &mut Writer<E>) {
        let next = self.keyspace.tree.start_ingestion();
        let ingestion = std::mem::replace(&mut writer.ingestion, next);
        if writer.failure.is_none() {
            writer.failure = ingestion.commit().await.err().as_ref().map(to_replica_error);
        }
        self.locked.take();
        self.releases.update(|releases| releases + 1);
        for (key, update) in self.waiting.take() {
            shard.update_key(&self.keyspace, &key, update);
        }
    }
}

/// Does what a merge into an absent key would do. Returns false if the key may exist, or if the
/// write must be recorded elsewhere, too: for garbage collection, a feed or another region.
fn try_stage_copy<E: NodeEnv>(
    shard: &ShardInner<E>,
    keyspace: &OpenKeyspace<E>,
    batch: &mut WriteBatch,
    key: &[u8],
    bytes: &[u8],
) -> bool {
    let Ok(object) = ObjectRef::decode(bytes) else { return false };
    let latest = object.latest_hlc();
    if bytes.is_empty()
        || has_garbage(&object)
        || shard.needs_expiry_marker(keyspace, &object)
        || choose_logging(shard, keyspace, key, latest) == Logging::Logged
        || shard.journal.is_recording()
        || shard.is_key_locked(keyspace.id, key)
        || keyspace.tree.may_have_entry(key)
    {
        return false;
    }
    shard.clock.borrow_mut().observe(&shard.env, latest, shard.engine.wall_micros());
    let entry = StoredEntry { key, stored: None };
    shard.detect_lost_writes(keyspace, entry, &object.context(), Some(&object));
    shard.record_fallback_copy(keyspace, key);
    keyspace.stage_entry(batch, ObjectWrite::new(key, bytes, None), &object);
    true
}
