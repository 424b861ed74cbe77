//! GET. A value in memory goes from the engine's bytes to the reply without an intermediate copy.

use std::rc::Rc;

use coronet_lsm::CachedRead;
use coronet_lsm::env::{Nanos, TaskClass};
use coronet_net::codec::GetReplyWriter;
use coronet_net::{FrameWriter, Status};
use coronet_ring::Conflicts;
use coronet_ring::coordinate::get::GetRequest;
use futures_util::future::{Either, select};

use super::ShardInner;
use super::dispatch::{HashedKey, ReplyState, RoutedRequest};
use super::keyspaces::OpenKeyspace;
use super::quorums::{READ_FAILOVER_DELAY, ReadPath};
use super::reply::RequestError;
use super::wear::has_peers;
use super::write_engine_key;
use crate::node::PendingReply;
use crate::node::counters::count;
use crate::node::message::{ClientReply, Operation};
use crate::node::object_view::{ObjectView, resolve_conflict_policy};
use crate::node::{CoreId, NodeEnv, to_nanos, transit};

/// A read that this core can serve alone, once the disk has delivered the object.
struct DiskRead<E: NodeEnv> {
    keyspace: Rc<OpenKeyspace<E>>,
    engine_key: Vec<u8>,
    client: ClientReply,
    /// Goes to a coordinator if the disk is too slow; `None` if there is no other replica.
    request: Option<GetRequest>,
}

impl<E: NodeEnv> ShardInner<E> {
    /// `hash` covers key and keyspace.
    pub(super) fn build_object_view(
        &self,
        reply: &PendingReply,
        hash: u64,
        conflicts: Conflicts,
        now: Nanos,
    ) -> ObjectView {
        let now = self.engine.wall_micros_at(now) / 1000;
        ObjectView {
            hash,
            context_secret: self.config.context_secret,
            conflicts,
            now,
            has_expiry: !reply.to.tag.is_old_client,
            has_peers: has_peers(self),
        }
    }

    pub(super) fn execute_get(
        self: &Rc<Self>,
        routed: &RoutedRequest<'_, E>,
        reply: &PendingReply,
        out: &mut Vec<u8>,
    ) -> Result<ReplyState, RequestError> {
        let RoutedRequest { request, keyspace, key } = *routed;
        count(&self.counters.gets);
        let replicas = self.require_replicas(key.leaf, keyspace)?;
        let get = self.build_get_request(request.header, keyspace, reply.to.arrived, request.now);
        let path = match self.is_incomplete(key.leaf.partition, keyspace) {
            true => ReadPath::Remote,
            false => self.choose_read_path(&get, &replicas),
        };
        if path != ReadPath::Alone {
            let own_copy = match path {
                ReadPath::First => {
                    self.read_cached_copy(keyspace, key, || self.find_coordinator(key))?
                }
                ReadPath::Alone | ReadPath::Remote => None,
            };
            let operation = Operation::Get { request: get, own_copy };
            let client = request.build_client_reply(keyspace, key.hash, reply);
            self.start_coordinator(client.into(), keyspace, key, operation);
            return Ok(ReplyState::Pending);
        }
        let conflicts = resolve_conflict_policy(request.header, keyspace.conflicts);
        let view = self.build_object_view(reply, key.hash, conflicts, request.now);
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(key.leaf.partition, key.key, &mut scratch.key);
        let read = keyspace.tree.get_cached(&scratch.key, |stored| {
            let has_room =
                !reply.is_forwarded || transit::has_room(&self.env, stored, || reply.to.core);
            has_room.then(|| write_reply(reply, view, stored, out))
        });
        let has_others = replicas.replicas.len() > 1;
        match read {
            Ok(CachedRead::Done(Some(Ok(())))) => Ok(ReplyState::Written),
            Ok(CachedRead::Done(Some(Err(error)))) if !has_others => Err(error),
            Err(error) if !has_others => Err(error.into()),
            Ok(_) | Err(_) => {
                count(&self.counters.gets_from_disk);
                let read = DiskRead {
                    keyspace: Rc::clone(keyspace),
                    engine_key: std::mem::take(&mut scratch.key),
                    client: request.build_client_reply(keyspace, key.hash, reply),
                    request: has_others.then_some(get),
                };
                let shard = Rc::clone(self);
                self.env.spawn(TaskClass::Foreground, async move {
                    shard.get_from_disk(read).await;
                });
                Ok(ReplyState::Pending)
            }
        }
    }

    pub(super) fn find_coordinator(&self, key: HashedKey<'_>) -> CoreId {
        let layout = self.config.control_layout();
        layout.address_of(layout.choose_control_core(key.leaf.partition, self.me))
    }

    /// This node's copy of a key, if it is in memory. "Busy" if the core `to` has no room for it.
    pub(super) fn read_cached_copy(
        &self,
        keyspace: &OpenKeyspace<E>,
        key: HashedKey<'_>,
        to: impl FnOnce() -> CoreId,
    ) -> Result<Option<Option<Vec<u8>>>, RequestError> {
        let scratch = &mut *self.scratch.borrow_mut();
        scratch.key.clear();
        write_engine_key(key.leaf.partition, key.key, &mut scratch.key);
        let copy = keyspace.tree.get_cached(&scratch.key, |stored| {
            transit::has_room(&self.env, stored, to).then(|| stored.map(<[u8]>::to_vec))
        });
        match copy {
            Ok(CachedRead::Done(copy)) => copy.map(Some).ok_or_else(RequestError::overloaded),
            // The coordinator repeats the read with a deadline, and can fail over.
            Ok(CachedRead::NeedsIo(_)) | Err(_) => Ok(None),
        }
    }

    /// Other replicas take over if the disk is stuck or the copy is damaged.
    async fn get_from_disk(&self, read: DiskRead<E>) {
        let DiskRead { keyspace, engine_key, client, request } = read;
        let reply = &client.reply;
        let to = reply.to.core;
        let stored = match request {
            None => self.waiting_reads.read(&keyspace.tree, &engine_key, to).await,
            Some(request) => {
                let from_disk =
                    std::pin::pin!(self.waiting_reads.read(&keyspace.tree, &engine_key, to));
                let time_left = to_nanos(request.deadline).since(self.env.now());
                let delay = READ_FAILOVER_DELAY.min(time_left / 4);
                let timeout = std::pin::pin!(self.env.sleep(delay));
                match select(from_disk, timeout).await {
                    Either::Left((Ok(stored), _))
                        if !self.is_incomplete(reply.partition, &keyspace) =>
                    {
                        Ok(stored)
                    }
                    Either::Left(_) | Either::Right(_) => {
                        let key = HashedKey {
                            key: super::to_user_key(&engine_key),
                            hash: client.hash,
                            leaf: super::to_leaf(&engine_key),
                        };
                        let get = Operation::Get { request, own_copy: None };
                        return self.start_coordinator(client.into(), &keyspace, key, get);
                    }
                }
            }
        };
        if reply.is_expired(self.env.now()) {
            count(&self.counters.deadline_exceeded);
            return self.send_error(reply, &RequestError::deadline_exceeded());
        }
        let view = self.build_object_view(reply, client.hash, client.conflicts, self.env.now());
        self.send_reply(reply, |out| {
            let written = stored
                .map_err(RequestError::from)
                .and_then(|stored| write_reply(reply, view, stored.as_deref(), out));
            if let Err(error) = written {
                reply.write_error(&error, out);
            }
        });
    }
}

/// Writes nothing if the stored object is damaged.
fn write_reply(
    reply: &PendingReply,
    view: ObjectView,
    stored: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<(), RequestError> {
    let mut frame = FrameWriter::reply(out, &reply.build_header(Status::Ok));
    match view.write_get_reply(stored, GetReplyWriter::new(frame.body())) {
        Ok(status) => {
            if status != Status::Ok {
                frame.set_reply_header(&reply.build_header(status));
            }
            match reply.is_translated() {
                true => frame.finish_without_checksum(),
                false => frame.finish(),
            };
            Ok(())
        }
        Err(error) => Err(RequestError::from_damaged_object(&error)),
    }
}
