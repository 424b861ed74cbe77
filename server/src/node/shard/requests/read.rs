//! GET. A value in memory goes from the engine's bytes to the reply without an intermediate copy.
//!
//! Equal copies of a majority answer an ordered read, if they have no doubt. Otherwise it is
//! a round. The only replica of a key instead looks for an extension that waits for its commit.

mod shared;

use std::cell::RefCell;
use std::rc::Rc;

use coronet_lsm::CachedRead;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::Status;
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::object::hash_head;
use coronet_ring::consensus::find_head_to_confirm;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::quorum::ReplicaSet;
use futures_util::future::{Either, select};

use self::shared::SharedReads;
use super::plan::{ReadWay, ask_majority, plan_read, refuse_racks};
use super::replies::{Replies, write_reply};
use super::router::{HashedKey, KeyTarget, RoutedRequest, Router};
use crate::node::counters::count;
use crate::node::message::{ClientReply, FastGet, FastOperation, MAX_RECORD_BYTES, Operation};
use crate::node::overload::transit;
use crate::node::request::Order;
use crate::node::shard::connections::{Connections, MIN_LARGE_BYTES};
use crate::node::shard::context::{Context, READ_FAILOVER_DELAY, postpone_failover};
use crate::node::shard::engine_key::{to_leaf, to_user_key, write_engine_key};
use crate::node::shard::error::RequestError;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::shard::request::ReplyState;
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::task_pool::{Job, TaskPool};
use crate::node::{CoreId, NodeEnv, PendingReply, to_nanos};

/// On the fast path. An excerpt has the receipts of all concurrent siblings.
const MAX_EXCERPT_BYTES: usize = 4 * MAX_RECORD_BYTES;

/// A read that waits for this core's copy.
struct DiskRead<E: NodeEnv> {
    reads: Rc<Reads<E>>,
    keyspace: Rc<OpenKeyspace<E>>,
    engine_key: Vec<u8>,
    client: ClientReply,
    /// Goes to a coordinator if the disk is too slow; `None` if there is no other replica.
    request: Option<GetRequest>,
    /// Other replicas then confirm the copy, on the fast path.
    needs_quorum: bool,
}

impl<E: NodeEnv> Job for DiskRead<E> {
    async fn run(self) {
        Rc::clone(&self.reads).get_from_disk(self).await;
    }
}

/// What has become of a key of a MULTI_GET that needs a quorum.
pub(super) enum Confirmation {
    /// On the fast path.
    Started { copy_bytes: usize },
    /// `own_copy` is `None` if that is not in memory.
    NeedsCoordinator { own_copy: Option<Option<Vec<u8>>> },
}

pub(super) struct Reads<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    replies: Rc<Replies<E>>,
    /// Reused, so that a read from memory does not allocate.
    engine_key: RefCell<Vec<u8>>,
    shared: SharedReads<E>,
    disk_reads: TaskPool<DiskRead<E>>,
}

impl<E: NodeEnv> Reads<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
        replies: &Rc<Replies<E>>,
    ) -> Self {
        Reads {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
            replies: Rc::clone(replies),
            engine_key: RefCell::default(),
            shared: SharedReads::new(),
            disk_reads: TaskPool::new(),
        }
    }

    pub(super) fn shared(&self) -> &SharedReads<E> {
        &self.shared
    }

    pub(super) fn execute_get(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &mut PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        if reply.to.route.order == Order::Unordered
            && keyspace.needs_round(&self.context, request.header, reply.to.route.is_redis())
            && !seeded(Bug::OrderedReadIsPlain)
        {
            reply.to.route.order = Order::Implied;
        }
        let reply = &*reply;
        count(&self.context.counters().gets);
        let replicas = self.context.require_replicas(key.leaf, keyspace.replication())?;
        let mut get = self.context.build_get_request(
            request.header,
            keyspace.quorum_defaults(),
            reply.to.arrived,
            request.now,
        );
        if let Some(wait) = self.connections.estimate_read_wait(request.now) {
            postpone_failover(&mut get, wait, request.now);
        }
        if reply.to.route.is_linearizable() {
            ask_majority(&mut get);
        }
        let role = self.router.find_role(keyspace, (key.leaf, key.key), &replicas);
        match plan_read(&get, reply.to.route.order, &replicas, role) {
            ReadWay::OwnCopy => return self.read_own_copy(routed, reply, (get, &replicas), out),
            ReadWay::Round if request.header.consistency.racks > 1 => return Err(refuse_racks()),
            ReadWay::Round => {
                let client = routed.to_client_reply(reply);
                self.router.start_proposer(client, (keyspace, key), None, get.deadline);
            }
            ReadWay::Confirmation => self.confirm_own_copy(routed, reply, get, &replicas)?,
            ReadWay::Coordinator => self.read_without_copy(routed, reply, get)?,
        }
        Ok(ReplyState::Pending)
    }

    #[inline(always)]
    fn read_own_copy(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        (get, replicas): (GetRequest, &ReplicaSet),
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        let view = self.replies.build_object_view(reply, key.hash, conflicts, request.now);
        let engine_key = &mut *self.engine_key.borrow_mut();
        engine_key.clear();
        write_engine_key(key.leaf.partition, key.key, engine_key);
        let start = out.len();
        let read = keyspace.tree.get_cached(engine_key, |stored| {
            let excerpt = self.context.cut_excerpt(key.hash, stored, request.selection);
            let stored = excerpt.as_deref().or(stored);
            let has_room = !reply.is_forwarded
                || transit::has_room(self.context.env(), stored, || reply.to.core);
            has_room.then(|| {
                self.replies.check_room(reply, stored)?;
                write_reply(reply, &reply.build_header(Status::Ok), view, stored, out)
            })
        });
        let has_others = replicas.replicas.len() > 1;
        match read {
            Ok(CachedRead::Done(Some(Ok(Status::NotFound))))
                if !has_others
                    && self.store.latest().has_uncommitted_write(key.leaf)
                    && let Some(latest) = self.store.latest().find_live(keyspace, engine_key) =>
            {
                out.truncate(start);
                let (reads, client) = (Rc::clone(self), routed.to_client_reply(reply));
                let now = request.now;
                self.context.env().spawn(TaskClass::Foreground, async move {
                    reads.reply_from_disk(&client, reads.store.latest().confirm(latest).await, now);
                });
                Ok(ReplyState::Pending)
            }
            Ok(CachedRead::Done(Some(Ok(_)))) => Ok(ReplyState::Written),
            Ok(CachedRead::Done(Some(Err(error)))) if !has_others || error.is_full_or_busy() => {
                Err(error)
            }
            Err(error) if !has_others => Err(error.into()),
            Ok(_) | Err(_) => {
                self.start_disk_read(DiskRead {
                    reads: Rc::clone(self),
                    keyspace: Rc::clone(keyspace),
                    engine_key: std::mem::take(engine_key),
                    client: routed.to_client_reply(reply),
                    request: has_others.then_some(get),
                    needs_quorum: false,
                });
                Ok(ReplyState::Pending)
            }
        }
    }

    #[inline(always)]
    fn can_use_fast_path(&self, get: &GetRequest, reply: &PendingReply) -> bool {
        (!get.monotonic || reply.to.route.is_linearizable()) && self.context.has_fast_path(reply)
    }

    fn read_without_copy(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        get: GetRequest,
    ) -> Result<(), RequestError> {
        // The cost has the size of the connection's recent replies, of which an excerpt says nothing.
        let can_be_large = reply.to.cost >= MIN_LARGE_BYTES || !routed.request.selection.is_empty();
        if can_be_large && can_share(reply) {
            return self.share_read(routed, reply, get);
        }
        let operation = Operation::Get { request: get, own_copy: None };
        self.router.start_coordinator(
            routed.to_client_reply(reply),
            routed.keyspace,
            routed.key,
            operation,
        );
        Ok(())
    }

    fn confirm_own_copy(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        get: GetRequest,
        replicas: &ReplicaSet,
    ) -> Result<(), RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        let is_fast = self.can_use_fast_path(&get, reply);
        let mut is_shared = false;
        let start_with_copy = |copy: Option<&[u8]>| {
            let target = routed.to_target(reply);
            if can_share(reply) && copy.is_some_and(|copy| copy.len() > MAX_RECORD_BYTES) {
                is_shared = true;
            } else if !is_fast || !self.try_fast_path(&target, &get, request.selection, copy) {
                let own_copy = Some(copy.map(<[u8]>::to_vec));
                let operation = Operation::Get { request: get.clone(), own_copy };
                self.router.start_coordinator(
                    routed.to_client_reply(reply),
                    keyspace,
                    key,
                    operation,
                );
            }
        };
        let to = || self.router.find_coordinator(key);
        if self.use_cached_copy(keyspace, key, to, start_with_copy)?.is_some() {
            if is_shared {
                self.share_read(routed, reply, get)?;
            }
            return Ok(());
        }
        // Unless the others can confirm the copy from memory, all read their disks at once.
        let is_healthy = replicas.moving.is_empty()
            && (reply.to.route.is_linearizable() || replicas.replicas.iter().all(|it| it.alive));
        if is_fast && is_healthy && keyspace.is_likely_confirmed(&self.engine_key.borrow()) {
            self.start_disk_read(DiskRead {
                reads: Rc::clone(self),
                keyspace: Rc::clone(keyspace),
                engine_key: self.engine_key.take(),
                client: routed.to_client_reply(reply),
                request: Some(get),
                needs_quorum: true,
            });
        } else {
            self.read_without_copy(routed, reply, get)?;
        }
        Ok(())
    }

    /// Lets other replicas confirm a copy. False if it is too large for that, or needs a round.
    #[inline(always)]
    fn try_fast_path(
        &self,
        target: &KeyTarget<'_, E>,
        get: &GetRequest,
        selection: &[u8],
        copy: Option<&[u8]>,
    ) -> bool {
        let excerpt = self.context.cut_excerpt(target.key.hash, copy, selection);
        let is_large = match &excerpt {
            Some(excerpt) => excerpt.len() > MAX_EXCERPT_BYTES,
            None => copy.is_some_and(|copy| copy.len() > MAX_RECORD_BYTES),
        };
        let Some((head, tested_at)) = self.find_head(target.reply, copy).filter(|_| !is_large)
        else {
            return false;
        };
        self.router.start_fast_request(target, |batch| {
            let selection = excerpt.is_some().then(|| batch.arena.push(selection));
            let copy = excerpt.as_deref().or(copy);
            batch.transit_bytes += transit::count_value(copy);
            let copy = copy.map(|copy| batch.arena.push(copy));
            FastOperation::Get(FastGet { request: get.clone(), copy, head, selection, tested_at })
        });
        true
    }

    /// [`Self::try_fast_path`] for a copy of any size, which the caller retains for its reply. If the
    /// replicas differ, the outcome has the whole object.
    fn confirm_head(&self, target: &KeyTarget<'_, E>, get: &GetRequest, copy: &[u8]) -> bool {
        let Some((head, tested_at)) = self.find_head(target.reply, Some(copy)) else {
            return false;
        };
        self.router.start_fast_request(target, |batch| {
            let empty = Some(batch.arena.push(&[]));
            let request = get.clone();
            FastOperation::Get(FastGet { request, copy: empty, head, selection: empty, tested_at })
        });
        true
    }

    /// What other replicas confirm, and the time of an ordered read. `None` if that needs a round.
    #[inline(always)]
    fn find_head(&self, reply: &PendingReply, copy: Option<&[u8]>) -> Option<(u64, Option<u64>)> {
        if !reply.to.route.is_linearizable() {
            return Some((hash_head(copy), None));
        }
        let now = self.store.engine().wall_micros() / 1000;
        Some((find_head_to_confirm(copy, now)?, Some(now)))
    }

    pub(super) fn confirm_cached_copy(
        &self,
        target: &KeyTarget<'_, E>,
        get: &GetRequest,
    ) -> Result<Confirmation, RequestError> {
        let is_fast = self.can_use_fast_path(get, target.reply);
        let confirm = |copy: Option<&[u8]>| match is_fast
            && self.try_fast_path(target, get, &[], copy)
        {
            true => Confirmation::Started { copy_bytes: copy.map_or(0, <[u8]>::len) },
            false => Confirmation::NeedsCoordinator { own_copy: Some(copy.map(<[u8]>::to_vec)) },
        };
        let to = || self.router.find_coordinator(target.key);
        let cached = self.use_cached_copy(target.keyspace, target.key, to, confirm)?;
        Ok(cached.unwrap_or(Confirmation::NeedsCoordinator { own_copy: None }))
    }

    /// This node's copy of a key, if it is in memory. "Busy" if the core `to` has no room for it.
    pub(super) fn read_cached_copy(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: HashedKey<'_>,
        to: impl FnOnce() -> CoreId,
    ) -> Result<Option<Option<Vec<u8>>>, RequestError> {
        self.use_cached_copy(keyspace, key, to, |copy| copy.map(<[u8]>::to_vec))
    }

    #[inline]
    fn use_cached_copy<T>(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: HashedKey<'_>,
        to: impl FnOnce() -> CoreId,
        take: impl FnOnce(Option<&[u8]>) -> T,
    ) -> Result<Option<T>, RequestError> {
        let engine_key = &mut *self.engine_key.borrow_mut();
        engine_key.clear();
        write_engine_key(key.leaf.partition, key.key, engine_key);
        let copy = keyspace.tree.get_cached(engine_key, |stored| {
            transit::has_room(self.context.env(), stored, to).then(|| take(stored))
        });
        match copy {
            Ok(CachedRead::Done(copy)) => copy.map(Some).ok_or_else(RequestError::overloaded),
            // The coordinator repeats the read with a deadline, and can fail over.
            Ok(CachedRead::NeedsIo(_)) | Err(_) => Ok(None),
        }
    }

    fn start_disk_read(&self, read: DiskRead<E>) {
        count(&self.context.counters().gets_from_disk);
        self.disk_reads.start(self.context.env(), read);
    }

    /// Other replicas take over if the disk is stuck or the copy is damaged.
    async fn get_from_disk(&self, read: DiskRead<E>) {
        let DiskRead { keyspace, engine_key, client, request, needs_quorum, .. } = read;
        let reply = &client.reply;
        let started = self.context.env().now();
        let Some(request) = request else {
            let mut stored =
                self.store.read_for_core(&keyspace.tree, &engine_key, reply.to.core).await;
            if let Ok(copy) = &stored
                && let Some(latest) =
                    self.store.latest().find_extension(&keyspace, &engine_key, copy.as_deref())
            {
                stored = self.store.latest().confirm(latest).await;
            }
            return self.reply_from_disk(&client, stored, started);
        };
        let leaf = to_leaf(&engine_key);
        let key = HashedKey { key: to_user_key(&engine_key), hash: client.hash, leaf };
        let to = if needs_quorum { self.router.find_coordinator(key) } else { reply.to.core };
        // Replicas refuse a copy that is older than a move or a collection, by these two numbers.
        let read_fences =
            || (self.context.replica_sets().version(), self.store.garbage().horizon().cycle);
        let fences = read_fences();
        let from_disk = std::pin::pin!(self.store.read_for_core(&keyspace.tree, &engine_key, to));
        let time_until = |at| to_nanos(at).since(self.context.env().now());
        let patience =
            if needs_quorum { time_until(request.hedge_at) } else { READ_FAILOVER_DELAY };
        let delay = patience.min(time_until(request.deadline) / 4);
        let timeout = std::pin::pin!(self.context.env().sleep(delay));
        if let Either::Left((Ok(stored), _)) = select(from_disk, timeout).await
            && !self.store.is_incomplete(reply.partition, &keyspace)
        {
            if !needs_quorum {
                return self.reply_from_disk(&client, Ok(stored), started);
            }
            let target = KeyTarget { keyspace: &keyspace, key, reply, conflicts: client.conflicts };
            // An extension may have come and gone during the read.
            let can_confirm = stored.is_some() || !reply.to.route.is_linearizable();
            if can_confirm
                && fences == read_fences()
                && self.try_fast_path(&target, &request, client.selection(), stored.as_deref())
            {
                return;
            }
        }
        let get = Operation::Get { request, own_copy: None };
        self.router.start_coordinator(client, &keyspace, key, get);
    }

    /// Shows the values that were live at the start of the read.
    fn reply_from_disk(
        &self,
        client: &ClientReply,
        stored: coronet_lsm::Result<Option<Vec<u8>>>,
        started: Nanos,
    ) {
        let reply = &client.reply;
        if reply.is_expired(self.context.env().now()) {
            count(&self.context.counters().deadline_exceeded);
            return self.connections.send_error(reply, &RequestError::deadline_exceeded());
        }
        let view = self.replies.build_object_view(reply, client.hash, client.conflicts, started);
        self.connections.send_reply(reply, |out| {
            let to_error = |error| match error {
                coronet_lsm::Error::Busy { .. } => RequestError::overloaded(),
                other => other.into(),
            };
            let written = stored.map_err(to_error).and_then(|stored| {
                let stored = self
                    .context
                    .cut_excerpt(client.hash, stored.as_deref(), client.selection())
                    .or(stored);
                write_reply(reply, &reply.build_header(Status::Ok), view, stored.as_deref(), out)
            });
            if let Err(error) = written {
                reply.write_error(&error, out);
            }
        });
    }
}

/// An explanation shows the steps of its own read.
fn can_share(reply: &PendingReply) -> bool {
    !reply.to.route.is_explained
}
