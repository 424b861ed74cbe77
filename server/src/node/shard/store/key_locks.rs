//! Serializes updates of one key.
//!
//! An update reads the stored object and writes the new one; no other update of the key may run in
//! between. If the object is in memory, both happen without a pause and no lock is needed. If it
//! is on disk, the key is locked during the read and further updates queue. An
//! [`ingestion`](super::ingestion) locks its keys, too. So does an update of a large typed value,
//! which can take milliseconds: the core serves other requests between two of those.
//!
//! The vote by which this replica chooses an object locks the key until it is synced. Otherwise a plain
//! write could pass on an object that a crash leaves unchosen.
//!
//! An update that comes with a [`Replacement`] may get the head of a large object in its place.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::{CachedRead, Error, ReadValue};
use coronet_probe::{Mark, mark};
use coronet_ring::causality::replacement::Replacement;
use coronet_ring::{KeyspaceId, ObjectRef, PartitionId};

use super::Store;
use super::keyspaces::OpenKeyspace;
use super::reader::TreeReader;
use crate::node::NodeEnv;
use crate::node::map::{Map, new_map};
use crate::node::shard::engine_key::to_user_key;
use crate::node::task_pool::{Job, TaskPool};

const UNLOCK_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Concurrent typed values of this size take about 0.1 ms to decode and encode.
const MIN_SLOW_BYTES: usize = 16 << 10;
/// The buffer of a larger stored copy is not reused.
const MAX_RETAINED_COPY_BYTES: usize = 1 << 20;
/// One turn of the event loop may get only 20 of the waiting events from the kernel. A yield costs
/// nothing once there are none.
const YIELDS_BEFORE_SLOW_UPDATE: usize = 64;

/// Whether updates of the object wait in the queue of its key.
#[inline]
pub(in crate::node::shard) fn is_slow_to_update(object: &[u8]) -> bool {
    object.len() >= MIN_SLOW_BYTES
        && ObjectRef::decode(object).is_ok_and(|it| it.siblings().any(|sibling| sibling.typed))
}

/// The stored object of a key, or why it cannot be read.
type ObjectRead<'a> = Result<Option<&'a [u8]>, &'a Error>;

/// Receives the engine key and the stored object. Returns the object that it wrote, or `None` if it
/// wrote nothing. An empty object means that it deleted the key. After a
/// [slow](is_slow_to_update) update the key is read again, so its object need not be returned.
///
/// The store holds the updates that wait, so one that owned the store would keep it alive.
pub(in crate::node::shard) type KeyUpdate<E> =
    Box<dyn FnOnce(&Store<E>, &[u8], ObjectRead<'_>) -> Option<Vec<u8>>>;

/// Keyspace and engine key.
type LockKey = (KeyspaceId, Vec<u8>);

/// Numbers the queued updates of a core.
pub(in crate::node::shard) type UpdateId = u64;

type Queue<E> = VecDeque<(UpdateId, KeyUpdate<E>)>;

/// The locked keys, with the updates that wait for the object.
pub(super) struct KeyLocks<E: NodeEnv> {
    queues: RefCell<Map<LockKey, Queue<E>>>,
    last_id: Cell<UpdateId>,
    /// Reused for the stored object, which an update cannot borrow from the engine that it writes.
    stored_copy: Cell<Vec<u8>>,
    readers: TaskPool<LockedKey<E>>,
}

/// Reads the object of a locked key, and runs the updates that are queued until none is left.
struct LockedKey<E: NodeEnv> {
    store: Rc<Store<E>>,
    tree: TreeReader<E>,
    lock_key: LockKey,
    replacement: Option<Replacement>,
}

impl<E: NodeEnv> Job for LockedKey<E> {
    async fn run(self) {
        let LockedKey { store, tree, lock_key, replacement } = self;
        let mut known = match replacement.filter(|_| !store.is_choosing(lock_key.0, &lock_key.1)) {
            Some(replacement) => store.replace_by_head(&tree, &lock_key, &replacement).await,
            None => None,
        };
        loop {
            let read = match known.take() {
                Some(read) => read.map(|stored| stored.map(ReadValue::Owned)),
                None => tree.get_latest_shared(&lock_key.1).await,
            };
            if read.as_ref().is_ok_and(|it| it.as_deref().is_some_and(is_slow_to_update)) {
                for _ in 0..YIELDS_BEFORE_SLOW_UPDATE {
                    store.context.env().coop().await;
                }
            }
            let synced = match store.is_choosing(lock_key.0, &lock_key.1) {
                true => store.engine.sync_wal().await,
                false => Ok(()),
            };
            store.run_updates(&lock_key, synced.and(read));
            if store.key_locks.try_unlock(&lock_key) {
                break;
            }
        }
    }
}

impl<E: NodeEnv> KeyLocks<E> {
    pub(super) fn new() -> Self {
        KeyLocks {
            queues: RefCell::new(new_map()),
            last_id: Cell::new(0),
            stored_copy: Cell::default(),
            readers: TaskPool::new(),
        }
    }

    #[inline(always)]
    fn is_locked(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        !self.queues.borrow().is_empty() && self.has_queue(keyspace, key)
    }

    #[inline(never)]
    fn has_queue(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.queues.borrow().contains_key(&(keyspace, key.to_vec()))
    }

    /// Waits for the updates of a partition that are queued now.
    async fn wait_for_updates(&self, env: &E, partition: PartitionId) {
        let prefix = partition.0.to_be_bytes();
        let mut locked: Vec<LockKey> = self
            .queues
            .borrow()
            .keys()
            .filter(|(_, key)| key.starts_with(&prefix))
            .cloned()
            .collect();
        let last_id = self.last_id.get();
        while !locked.is_empty() {
            env.sleep(UNLOCK_POLL_INTERVAL).await;
            let queues = self.queues.borrow();
            locked.retain(|key| {
                queues.get(key).and_then(VecDeque::front).is_some_and(|(id, _)| *id <= last_id)
            });
        }
    }

    /// Queues an update of a locked key; returns it if the key is not locked.
    fn enqueue_update(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
        update: KeyUpdate<E>,
    ) -> Result<(), KeyUpdate<E>> {
        let mut queues = self.queues.borrow_mut();
        if queues.is_empty() {
            return Err(update);
        }
        match queues.get_mut(&(keyspace, key.to_vec())) {
            Some(queue) => {
                mark(Mark::KeyLocked);
                queue.push_back((self.take_id(), update));
                Ok(())
            }
            None => Err(update),
        }
    }

    fn take_id(&self) -> UpdateId {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    fn lock_key(&self, key: LockKey, first: KeyUpdate<E>) {
        self.queues.borrow_mut().insert(key, VecDeque::from([(self.take_id(), first)]));
    }

    fn take_first_update(&self, key: &LockKey) -> Option<KeyUpdate<E>> {
        Some(self.queues.borrow_mut().get_mut(key)?.pop_front()?.1)
    }

    /// Returns false if updates are left.
    fn try_unlock(&self, key: &LockKey) -> bool {
        let mut queues = self.queues.borrow_mut();
        let is_done = queues.get(key).is_none_or(VecDeque::is_empty);
        if is_done {
            queues.remove(key);
        }
        is_done
    }
}

impl<E: NodeEnv> Store<E> {
    #[inline(always)]
    pub fn is_key_locked(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.key_locks.is_locked(keyspace, key)
            || (!self.ingestions.is_empty() && self.ingestions.find_owner(keyspace, key).is_some())
            || self.is_choosing(keyspace, key)
    }

    #[inline(always)]
    fn is_choosing(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.doubts().has_any() && self.has_unsynced_choice(keyspace, key)
    }

    #[inline(never)]
    fn has_unsynced_choice(&self, keyspace: KeyspaceId, key: &[u8]) -> bool {
        self.doubts()
            .find_choice(keyspace, to_user_key(key))
            .is_some_and(|seq| !self.engine.is_durable(seq))
    }

    /// The newest update in the queue of a key.
    pub fn find_last_update(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<UpdateId> {
        Some(self.key_locks.queues.borrow().get(&(keyspace, key.to_vec()))?.back()?.0)
    }

    /// Lets the running update of the queue of a key go on as the next one.
    pub fn continue_update(
        &self,
        keyspace: KeyspaceId,
        key: &[u8],
        rest: (UpdateId, KeyUpdate<E>),
    ) {
        let mut queues = self.key_locks.queues.borrow_mut();
        queues.entry((keyspace, key.to_vec())).or_default().push_front(rest);
    }

    /// Runs a [`KeyUpdate`] at once if the key is not locked and its object is in memory and not
    /// slow to update, else later.
    pub fn update_key(
        self: &Rc<Self>,
        keyspace: &OpenKeyspace<E>,
        key: &[u8],
        update: impl FnOnce(&Self, &[u8], ObjectRead<'_>) -> Option<Vec<u8>> + 'static,
    ) {
        self.replace_key(keyspace, key, None, update);
    }

    /// [`Self::update_key`] for an update that may not need the old value.
    pub fn replace_key(
        self: &Rc<Self>,
        keyspace: &OpenKeyspace<E>,
        key: &[u8],
        replacement: Option<Replacement>,
        update: impl FnOnce(&Self, &[u8], ObjectRead<'_>) -> Option<Vec<u8>> + 'static,
    ) {
        if self.is_key_locked(keyspace.id, key) {
            return self.update_after_read(keyspace, key, None, Box::new(update));
        }
        let mut copy = self.key_locks.stored_copy.take();
        let copy_unless_slow = |stored: Option<&[u8]>| {
            let is_slow = stored.is_some_and(is_slow_to_update);
            (!is_slow).then(|| stored.map(|object| object.clone_into(&mut copy)).is_some())
        };
        let read = keyspace.tree.get_latest_cached(key, copy_unless_slow).map(|read| match read {
            CachedRead::Done(is_stored) => Some(is_stored),
            CachedRead::NeedsIo(_) => None,
        });
        match read {
            Ok(Some(None)) => self.update_after_read(keyspace, key, None, Box::new(update)),
            Ok(Some(Some(is_stored))) => drop(update(self, key, Ok(is_stored.then_some(&copy)))),
            Ok(None) => self.update_after_read(keyspace, key, replacement, Box::new(update)),
            Err(error) => drop(update(self, key, Err(&error))),
        }
        if copy.capacity() <= MAX_RETAINED_COPY_BYTES {
            self.key_locks.stored_copy.set(copy);
        }
    }

    /// Runs an update once its object, which is locked or not in memory, was read.
    pub fn update_after_read(
        self: &Rc<Self>,
        keyspace: &OpenKeyspace<E>,
        key: &[u8],
        replacement: Option<Replacement>,
        update: KeyUpdate<E>,
    ) {
        if let Some(ingestion) = self.ingestions.find_owner(keyspace.id, key) {
            ingestion.update_after_commit(self, key, update);
        } else if let Err(update) = self.key_locks.enqueue_update(keyspace.id, key, update) {
            let lock_key = (keyspace.id, key.to_vec());
            self.key_locks.lock_key(lock_key.clone(), update);
            let (store, tree) = (Rc::clone(self), keyspace.tree.clone());
            let locked = LockedKey { store, tree, lock_key, replacement };
            self.key_locks.readers.start(self.context.env(), locked);
        }
    }

    /// Runs the queue of a key, up to the first update that is slow.
    fn run_updates(&self, lock_key: &LockKey, mut read: Result<Option<ReadValue>, Error>) {
        while let Some(update) = self.key_locks.take_first_update(lock_key) {
            let stored = read.as_ref().map(Option::as_deref);
            let is_slow = stored.is_ok_and(|it| it.is_some_and(is_slow_to_update));
            let written = update(self, &lock_key.1, stored);
            if is_slow || (written.is_some() && self.is_choosing(lock_key.0, &lock_key.1)) {
                return;
            }
            if let (Ok(stored), Some(object)) = (&mut read, written) {
                *stored = Some(ReadValue::Owned(object)).filter(|object| !object.is_empty());
            }
        }
    }

    /// Runs the first update of a locked key if the head of its object is enough for it. Returns
    /// the object for the updates that are left; `None` if that has yet to be read.
    async fn replace_by_head(
        &self,
        tree: &TreeReader<E>,
        lock_key: &LockKey,
        replacement: &Replacement,
    ) -> Option<Result<Option<Vec<u8>>, Error>> {
        let (_, key) = lock_key;
        let is_enough = |head: &[u8]| replacement.can_use(head);
        let head = match tree.writable().get_latest_or_head(key, &is_enough).await {
            Ok((head, true)) => head,
            whole => return Some(whole.map(|(object, _)| object)),
        };
        mark(Mark::HeadReplacesRead);
        let first = self.key_locks.take_first_update(lock_key)?;
        first(self, key, Ok(head.as_deref())).map(|written| Ok(Some(written)))
    }

    /// Waits for the updates of a partition that are queued now.
    pub async fn wait_for_updates(&self, partition: PartitionId) {
        self.key_locks.wait_for_updates(self.context.env(), partition).await;
    }
}
