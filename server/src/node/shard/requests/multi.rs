//! MULTI_GET: many keys, read as single keys are, with one reply of several frames.
//!
//! The core of the connection reads [`MAX_BATCH_KEYS`] keys at a time. It sends each key to the
//! core that owns it, which plans its read like that of a GET. Once a batch has
//! [`MAX_BATCH_BYTES`], the remaining keys move to the next batch. The next batch is sized for the
//! largest object of the previous one, and waits until the client has read most of the reply.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use crate::node::overload::transit;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::codec::{KeyList, MultiGetWriter};
use coronet_net::{ErrorCode, FrameWriter, ReplyFlags, Status};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::{CoordinationError, ReplicaError};
use coronet_ring::{Conflicts, CoreId, Subpartition, key_hash};

use super::plan::{ReadWay, ask_majority, plan_read};
use super::read::{Confirmation, Reads};
use super::replies::Replies;
use super::router::{HashedKey, KeyTarget, Router};
use crate::node::counters::count;
use crate::node::message::{ClientReply, KeyReads, Operation, Waiter};
use crate::node::request::Order;
use crate::node::shard::completion::{Completion, FoundObject, Success};
use crate::node::shard::connections::{
    Connections, KeyBatch, KeyResult, MAX_BATCH_BYTES, MAX_EXPLAINED_KEYS, combine_acks,
};
use crate::node::shard::context::{
    Context, DEFAULT_REQUEST_TIMEOUT, HEDGE_DELAY, READ_FAILOVER_DELAY,
};
use crate::node::shard::engine_key::write_engine_key;
use crate::node::shard::error::{RequestError, to_replica_error};
use crate::node::shard::object_view::{ObjectView, resolve_conflict_policy};
use crate::node::shard::request::{DecodedRequest, ReplyState};
use crate::node::shard::store::{OpenKeyspace, Store};
use crate::node::{CoreMessage, NodeEnv, PendingReply, to_micros, to_nanos};

/// A frame ends once its body reaches 256 KiB.
const MAX_FRAME_BODY_BYTES: usize = 256 << 10;
const MAX_BATCH_KEYS: usize = 256;
/// Keys that are read from disk at the same time.
const MAX_DISK_READ_KEYS: usize = 32;

/// A MULTI_GET in progress.
struct MultiGet<E: NodeEnv> {
    reply: PendingReply,
    keyspace: Rc<OpenKeyspace<E>>,
    request: GetRequest,
    conflicts: Conflicts,
    /// Of the reads of the keys.
    order: Order,
    keys: Vec<Vec<u8>>,
    /// Positions of the keys that have no result yet, ascending.
    remaining: VecDeque<u16>,
    /// Number of keys in the next batch.
    batch_keys: usize,
    acks: Option<AckSummary>,
    /// The start of the batch. The client sees the values that were live then.
    read_at: Nanos,
}

pub(super) struct MultiGets<E: NodeEnv> {
    context: Rc<Context<E>>,
    store: Rc<Store<E>>,
    connections: Rc<Connections<E>>,
    router: Rc<Router<E>>,
    reads: Rc<Reads<E>>,
    replies: Rc<Replies<E>>,
}

impl<E: NodeEnv> MultiGets<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        store: &Rc<Store<E>>,
        connections: &Rc<Connections<E>>,
        router: &Rc<Router<E>>,
        (reads, replies): (&Rc<Reads<E>>, &Rc<Replies<E>>),
    ) -> Self {
        MultiGets {
            context: Rc::clone(context),
            store: Rc::clone(store),
            connections: Rc::clone(connections),
            router: Rc::clone(router),
            reads: Rc::clone(reads),
            replies: Rc::clone(replies),
        }
    }

    pub(super) fn execute_multi_get(
        self: &Rc<Self>,
        request: &DecodedRequest<'_>,
        keyspace: Rc<OpenKeyspace<E>>,
        keys: &KeyList<'_>,
        reply: &PendingReply,
    ) -> Result<ReplyState, RequestError> {
        count(&self.context.counters().multi_gets);
        let header = request.header;
        let arrived = reply.to.arrived;
        let mut multi_get = MultiGet {
            reply: reply.clone(),
            request: self.context.build_get_request(
                header,
                keyspace.quorum_defaults(),
                arrived,
                request.now,
            ),
            conflicts: resolve_conflict_policy(header, keyspace.conflicts),
            order: Order::Unordered,
            keyspace,
            remaining: (0..keys.len() as u16).collect(), // the codec's limit fits a u16
            batch_keys: MAX_BATCH_KEYS,
            keys: keys.iter().map(<[u8]>::to_vec).collect(),
            acks: None,
            read_at: request.now,
        };
        if multi_get.keyspace.is_linearizable(&self.context) && !seeded(Bug::OrderedReadIsPlain) {
            multi_get.order = Order::Implied;
            ask_majority(&mut multi_get.request);
        }
        // The result of a key has no room for the text of this error.
        let quorum = multi_get.request.quorum;
        let replicas = self.context.count_replicas(multi_get.keyspace.replication());
        if replicas > 0 && quorum.count_required(replicas).is_none() {
            return Err((&quorum.to_out_of_range_error(replicas)).into());
        }
        let multi_gets = Rc::clone(self);
        self.context
            .env()
            .spawn(TaskClass::Foreground, async move { multi_gets.run_multi_get(multi_get).await });
        Ok(ReplyState::Pending)
    }

    async fn run_multi_get(self: &Rc<Self>, mut multi_get: MultiGet<E>) {
        while !multi_get.remaining.is_empty() {
            let Some(mut batch) = self.read_batch(&mut multi_get).await else { return };
            multi_get.batch_keys =
                (MAX_BATCH_BYTES / batch.largest.max(1)).clamp(1, MAX_BATCH_KEYS);
            multi_get.postpone_busy_keys(&mut batch);
            let is_open = self.send_results(&multi_get, &batch);
            // No limit counts the objects of a finished batch.
            drop(batch);
            self.connections.evict_connections();
            if !is_open || !self.connections.wait_for_room(&multi_get.reply).await {
                return; // the connection has closed
            }
        }
        let reply = &multi_get.reply;
        let acks = multi_get.acks.unwrap_or_default();
        let header = reply.build_quorum_header(Status::Ok, &acks, self.context.env().now());
        self.connections.send_reply(reply, |out| {
            let mut frame = FrameWriter::reply(out, &header);
            MultiGetWriter::new(frame.body()).finish();
            frame.finish();
        });
    }

    /// Reads the next keys; a key that misses the deadline has no result. Returns `None` if the
    /// connection has closed.
    async fn read_batch(self: &Rc<Self>, multi_get: &mut MultiGet<E>) -> Option<KeyBatch> {
        let count = multi_get.remaining.len().min(multi_get.batch_keys);
        let indexes: Vec<u16> = multi_get.remaining.drain(..count).collect();
        let now = self.context.env().now();
        multi_get.read_at = now;
        let request = GetRequest {
            hedge_at: to_micros(now.after(HEDGE_DELAY)),
            failover_at: to_micros(now.after(READ_FAILOVER_DELAY)),
            deadline: match multi_get.reply.deadline {
                Some(_) => multi_get.request.deadline,
                // Each batch gets the full timeout: the client may read earlier ones slowly.
                None => to_micros(now.after(DEFAULT_REQUEST_TIMEOUT)),
            },
            ..multi_get.request.clone()
        };
        let mut by_core: BTreeMap<CoreId, Vec<(u16, Vec<u8>)>> = BTreeMap::new();
        for index in &indexes {
            let key = &multi_get.keys[usize::from(*index)];
            let core = self.context.partition_map().core_of_key(key);
            by_core.entry(core).or_default().push((*index, key.clone()));
        }
        let deadline = to_nanos(request.deadline);
        let id = self.connections.batches().start_batch(multi_get.reply.conn(), indexes, deadline);
        for (core, keys) in by_core {
            let keyspace = multi_get.keyspace.id;
            let request = request.clone();
            let mut reply = Box::new(multi_get.reply.clone());
            reply.to.route.order = multi_get.order;
            let reads = KeyReads { reply, batch: id, keyspace, request, keys };
            match core == self.context.me() {
                true => self.read_own_keys(reads),
                false => self.context.env().send(core, CoreMessage::ReadKeys(reads)),
            }
        }
        self.connections.batches().wait_for_batch(self.context.env(), id).await
    }

    /// Reads keys that this core owns, for the core of the connection.
    pub(super) fn read_own_keys(self: &Rc<Self>, mut reads: KeyReads) {
        let keys = std::mem::take(&mut reads.keys);
        let (keyspace, request, core) = (reads.keyspace, &reads.request, reads.reply.to.core);
        let address_key = |index| address_key(&reads, index);
        let Some(keyspace) = self.store.keyspaces().get(keyspace) else {
            for (index, _) in keys {
                self.refuse_key(address_key(index), ReplicaError::UnknownKeyspace);
            }
            return;
        };
        let mut bytes = 0;
        let mut disk_reads = Vec::new();
        for (index, key) in keys {
            let reply_to = address_key(index);
            if bytes >= MAX_BATCH_BYTES {
                self.refuse_key(reply_to, ReplicaError::Busy);
                continue;
            }
            let hash = key_hash(&key);
            let partition = self.context.partition_map().partition_of_hash(hash);
            let leaf = Subpartition::of_hash(partition, hash);
            let replicas = self.context.replicas(leaf, keyspace.replication());
            let role = self.router.find_role(&keyspace, (leaf, &key), &replicas);
            let way = plan_read(request, reply_to.address().route.order, &replicas, role);
            let hashed = HashedKey { key: &key, hash, leaf };
            let own_copy = match way {
                ReadWay::Coordinator | ReadWay::Round => Ok(None),
                ReadWay::OwnCopy => self.reads.read_cached_copy(&keyspace, hashed, || core),
                ReadWay::Confirmation => {
                    let (reply, conflicts) = (&reply_to.reply, reply_to.conflicts);
                    let target = KeyTarget { keyspace: &keyspace, key: hashed, reply, conflicts };
                    match self.reads.confirm_cached_copy(&target, request) {
                        Ok(Confirmation::Started { copy_bytes }) => {
                            bytes += copy_bytes;
                            continue;
                        }
                        Ok(Confirmation::NeedsCoordinator { own_copy }) => Ok(own_copy),
                        Err(error) => Err(error),
                    }
                }
            };
            let Ok(own_copy) = own_copy else {
                self.refuse_key(reply_to, ReplicaError::Busy);
                continue;
            };
            bytes += own_copy.iter().flatten().map(Vec::len).sum::<usize>();
            match (way, own_copy) {
                (ReadWay::OwnCopy, own_copy) if replicas.replicas.len() == 1 => {
                    let mut engine_key = Vec::new();
                    write_engine_key(partition, &key, &mut engine_key);
                    match own_copy {
                        Some(object) => {
                            self.send_only_copy(&keyspace, &engine_key, reply_to, object)
                        }
                        None => disk_reads.push((reply_to, engine_key)),
                    }
                }
                (ReadWay::OwnCopy, Some(object)) => self.send_own_copy(reply_to, object),
                (_, own_copy) => {
                    let operation = Operation::Get { request: request.clone(), own_copy };
                    self.router.start_coordinator(reply_to, &keyspace, hashed, operation);
                }
            }
        }
        if !disk_reads.is_empty() {
            let multi_gets = Rc::clone(self);
            self.context.env().spawn(TaskClass::Foreground, async move {
                multi_gets.read_keys_from_disk(&keyspace, disk_reads, bytes).await;
            });
        }
    }

    /// Reads the only copies of some keys. `bytes`: already read for the batch.
    async fn read_keys_from_disk(
        self: &Rc<Self>,
        keyspace: &OpenKeyspace<E>,
        mut reads: Vec<(ClientReply, Vec<u8>)>,
        mut bytes: usize,
    ) {
        let mut count = 4; // until the size of the objects is known
        while !reads.is_empty() && bytes < MAX_BATCH_BYTES {
            let group = reads.drain(..count.min(reads.len())).map(|(to, key)| (Some(to), key));
            let (mut waiting, keys): (Vec<_>, Vec<_>) = group.unzip();
            let mut largest = 1;
            let read = keyspace.tree.multi_get_each(&keys, |at, object| {
                let Some(reply_to) = waiting[at].take() else { return };
                let len = object.as_ref().map_or(0, Vec::len);
                bytes += len;
                largest = largest.max(len);
                if transit::has_room(self.context.env(), object.as_deref(), || {
                    reply_to.address().core
                }) {
                    self.send_only_copy(keyspace, &keys[at], reply_to, object);
                } else {
                    self.refuse_key(reply_to, ReplicaError::Busy);
                }
            });
            if let Err(error) = read.await {
                let error = to_replica_error(&error);
                waiting.into_iter().flatten().for_each(|to| self.refuse_key(to, error));
            }
            count = (MAX_BATCH_BYTES / largest).clamp(1, MAX_DISK_READ_KEYS);
        }
        reads.into_iter().for_each(|(to, _)| self.refuse_key(to, ReplicaError::Busy));
    }

    fn send_only_copy(
        self: &Rc<Self>,
        keyspace: &OpenKeyspace<E>,
        engine_key: &[u8],
        reply_to: ClientReply,
        object: Option<Vec<u8>>,
    ) {
        let Some(latest) =
            self.store.latest().find_extension(keyspace, engine_key, object.as_deref())
        else {
            return self.send_own_copy(reply_to, object);
        };
        let multi_gets = Rc::clone(self);
        self.context.env().spawn(TaskClass::Foreground, async move {
            match multi_gets.store.latest().confirm(latest).await {
                Ok(object) => multi_gets.send_own_copy(reply_to, object),
                Err(error) => multi_gets.refuse_key(reply_to, to_replica_error(&error)),
            }
        });
    }

    fn send_own_copy(&self, reply_to: ClientReply, object: Option<Vec<u8>>) {
        self.connections.explain_own_copy(reply_to.address(), object.as_deref());
        if reply_to.address().core == self.context.me() {
            let found = Success::Read(FoundObject { object, tested_at: None });
            return self.replies.complete(&reply_to, Completion::of_one_copy(found));
        }
        let acks = AckSummary { acknowledgments: 1, racks: 1, ..AckSummary::default() };
        self.send_outcome(reply_to, RequestOutcome::Read { object, acks });
    }

    fn refuse_key(&self, reply_to: ClientReply, error: ReplicaError) {
        let error = CoordinationError::Refused(error);
        if reply_to.address().core == self.context.me() {
            return self.replies.complete(&reply_to, RequestError::from(&error).into());
        }
        self.send_outcome(reply_to, RequestOutcome::Failed(error));
    }

    fn send_outcome(&self, reply_to: ClientReply, outcome: RequestOutcome) {
        let core = reply_to.address().core;
        self.context.env().send(core, CoreMessage::Outcome { reply_to: reply_to.into(), outcome });
    }

    /// Writes frames flagged MORE; false if the connection has closed.
    fn send_results(&self, multi_get: &MultiGet<E>, batch: &KeyBatch) -> bool {
        let conn_id = multi_get.reply.conn();
        let Some(mut conn) = self.connections.table().get(conn_id) else { return false };
        let acks = batch.acks.unwrap_or_default();
        let mut header =
            multi_get.reply.build_quorum_header(Status::Ok, &acks, self.context.env().now());
        header.flags = header.flags | ReplyFlags::MORE;
        let mut results = batch.indexes.iter().zip(&batch.results).peekable();
        while results.peek().is_some() {
            let mut frame = FrameWriter::reply(&mut conn.output, &header);
            let mut writer = MultiGetWriter::new(frame.body());
            while writer.len() < MAX_FRAME_BODY_BYTES
                && let Some((index, result)) = results.next()
            {
                match result {
                    Some(Ok(found)) => {
                        let key = &multi_get.keys[usize::from(*index)];
                        let hash = multi_get.keyspace.id.bind_hash(key_hash(key));
                        let view = self.replies.build_object_view(
                            &multi_get.reply,
                            hash,
                            multi_get.conflicts,
                            multi_get.read_at,
                        );
                        let view = ObjectView { now: found.tested_at.unwrap_or(view.now), ..view };
                        view.write_result(&mut writer, *index, found.object.as_deref());
                    }
                    Some(Err(code)) => writer.push_error(*index, *code),
                    None => writer.push_error(*index, ErrorCode::DeadlineExceeded),
                }
            }
            writer.finish();
            frame.finish();
        }
        self.connections.table().mark_dirty(&mut conn, conn_id);
        self.context.env().output_ready();
        true
    }
}

impl<E: NodeEnv> MultiGet<E> {
    /// Moves keys that were refused as busy to the next batch, as long as others get results.
    fn postpone_busy_keys(&mut self, batch: &mut KeyBatch) {
        self.acks = match (self.acks, batch.acks) {
            (Some(all), Some(acks)) => Some(combine_acks(all, acks)),
            (all, acks) => all.or(acks),
        };
        if batch.results.iter().all(is_busy) {
            return;
        }
        let results = std::mem::take(&mut batch.results);
        let (busy, finished): (Vec<_>, Vec<_>) = std::mem::take(&mut batch.indexes)
            .into_iter()
            .zip(results)
            .partition(|(_, result)| is_busy(result));
        (batch.indexes, batch.results) = finished.into_iter().unzip();
        busy.into_iter().rev().for_each(|(index, _)| self.remaining.push_front(index));
    }
}

fn address_key(reads: &KeyReads, index: u16) -> ClientReply {
    let mut reply = PendingReply::clone(&reads.reply);
    reply.to.waiter = Waiter::Key { batch: reads.batch, index };
    reply.to.route.is_explained &= usize::from(index) < MAX_EXPLAINED_KEYS;
    ClientReply::without_values(reply)
}

fn is_busy(result: &Option<KeyResult>) -> bool {
    matches!(result, Some(Err(ErrorCode::Busy)))
}
