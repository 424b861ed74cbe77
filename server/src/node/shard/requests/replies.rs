//! Gives the completion of a request to its waiter, and encodes it for a client.

use std::rc::Rc;

use coronet_lsm::env::Nanos;
use coronet_net::codec::{
    ChangeFormat, ChangedKey, ConditionalReply, Cursor, GetReplyWriter, ListEntry, ListPageWriter,
    PutReply, WatchPage,
};
use coronet_net::{ErrorCode, FrameWriter, ReplyHeader, Status};
use coronet_ring::coordinate::outcome::{FeedPage, Page};
use coronet_ring::rpc::operation::Verdict;
use coronet_ring::{Conflicts, Hlc, KeyspaceId, ObjectError, ObjectRef, PartitionId, key_hash};

use super::verdict::encode_result;
use crate::node::message::{ClientReply, ReplyDetail, Waiter};
use crate::node::overload::transit;
use crate::node::shard::completion::{Completion, Success};
use crate::node::shard::connections::Connections;
use crate::node::shard::context::Context;
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::object_view::ObjectView;
use crate::node::shard::store::EngineReader;
use crate::node::{NodeEnv, PendingReply};

pub(super) struct Replies<E: NodeEnv> {
    context: Rc<Context<E>>,
    engine: EngineReader<E>,
    connections: Rc<Connections<E>>,
}

impl<E: NodeEnv> Replies<E> {
    pub(super) fn new(
        context: &Rc<Context<E>>,
        engine: &EngineReader<E>,
        connections: &Rc<Connections<E>>,
    ) -> Self {
        Replies {
            context: Rc::clone(context),
            engine: engine.clone(),
            connections: Rc::clone(connections),
        }
    }

    /// Call on the core of the waiter.
    pub(super) fn complete(&self, client: &ClientReply, completion: Completion) {
        match client.address().waiter {
            Waiter::Client => self.connections.finish_request(client.address(), |out| {
                self.write_completion(client, &completion, out)
            }),
            Waiter::Task(id) => self.connections.tasks().complete(id, completion),
            Waiter::Key { batch, index } => {
                let (result, acks) = match completion.result {
                    Ok(Success::Read(found) | Success::Confirmed(found)) => {
                        (Ok(found), Some(completion.acks))
                    }
                    Ok(_) => (Err(ErrorCode::Internal), None),
                    Err(error) => (Err(error.code), None),
                };
                self.connections.batches().finish_key(batch, index, result, acks);
            }
        }
    }

    /// Passes what a task has got on to one of its requests, whose client may be on another core.
    pub(super) fn relay(&self, client: &ClientReply, completion: &Completion) {
        match client.address().waiter {
            Waiter::Client => self
                .connections
                .send_reply(&client.reply, |out| self.write_completion(client, completion, out)),
            Waiter::Task(_) | Waiter::Key { .. } => self.complete(client, completion.clone()),
        }
    }

    /// Like [`Self::relay`], for an object. The client gets it, or its excerpt, if there is room for that.
    pub(super) fn relay_object(
        &self,
        client: &ClientReply,
        completion: &Completion,
        excerpt: Option<&[u8]>,
    ) {
        let Ok(Success::Read(found) | Success::Confirmed(found)) = &completion.result else {
            return self.relay(client, completion);
        };
        let (reply, env) = (&client.reply, self.context.env());
        let object = excerpt.or(found.object.as_deref());
        let header = reply.build_quorum_header(Status::Ok, &completion.acks, env.now());
        self.connections.send_reply(reply, |out| {
            let written = self.check_room(reply, object).and_then(|()| {
                if reply.is_forwarded && !transit::has_room(env, object, || reply.to.core) {
                    return Err(RequestError::overloaded());
                }
                write_reply(
                    reply,
                    &header,
                    self.build_view_at(client, found.tested_at),
                    object,
                    out,
                )
            });
            if let Err(error) = written {
                write_error(out, &ReplyHeader { status: error.code.into(), ..header }, &error);
            }
        });
    }

    /// The core of a forwarded request checks when it gets the reply.
    #[inline(always)]
    pub(super) fn check_room(
        &self,
        reply: &PendingReply,
        object: Option<&[u8]>,
    ) -> Result<(), RequestError> {
        object
            .filter(|_| !reply.is_forwarded)
            .map_or(Ok(()), |it| self.connections.check_room(it.len()))
    }

    /// `hash` covers key and keyspace.
    pub(super) fn build_object_view(
        &self,
        reply: &PendingReply,
        hash: u64,
        conflicts: Conflicts,
        now: Nanos,
    ) -> ObjectView {
        ObjectView {
            hash,
            context_secret: self.context.config().context_secret,
            conflicts,
            now: self.engine.wall_micros_at(now) / 1000,
            is_redis: reply.to.route.is_redis(),
            has_peers: self.context.has_peers(),
        }
    }

    /// `millis`: since the Unix epoch; `None` for now.
    fn build_view_at(&self, client: &ClientReply, millis: Option<u64>) -> ObjectView {
        let ClientReply { reply, hash, conflicts, .. } = client;
        let view = self.build_object_view(reply, *hash, *conflicts, self.context.env().now());
        ObjectView { now: millis.unwrap_or(view.now), ..view }
    }

    /// Cutting an excerpt again would replace the index of its object.
    pub(super) fn cut_found(&self, client: &ClientReply, success: &Success) -> Option<Vec<u8>> {
        let Success::Read(found) = success else { return None };
        self.context.cut_excerpt(client.hash, found.object.as_deref(), client.selection())
    }

    fn write_completion(&self, client: &ClientReply, completion: &Completion, out: &mut Vec<u8>) {
        let now = self.context.env().now();
        let header = client.reply.build_quorum_header(Status::Ok, &completion.acks, now);
        let written = match &completion.result {
            Ok(success) => self.write_success(client, &header, success, out),
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = written {
            write_error(out, &ReplyHeader { status: error.code.into(), ..header }, &error);
        }
    }

    /// Writes nothing after an error.
    fn write_success(
        &self,
        client: &ClientReply,
        header: &ReplyHeader,
        success: &Success,
        out: &mut Vec<u8>,
    ) -> Result<(), RequestError> {
        match (success, &client.detail) {
            (Success::Written { hlc, result }, _) => {
                write_put_reply((&client.reply, header), *hlc, result, out)
            }
            (Success::Read(found) | Success::Confirmed(found), _) => {
                let object = found.object.as_deref();
                let excerpt = self.cut_found(client, success);
                let view = self.build_view_at(client, found.tested_at);
                write_reply(&client.reply, header, view, excerpt.as_deref().or(object), out)?;
            }
            (Success::Decided(verdict), _) => {
                let view = self.build_view_at(client, Some(verdict.tested_at));
                write_verdict(header, view, verdict, out)
                    .ok_or_else(RequestError::damaged_verdict)?;
            }
            (Success::Page(page), ReplyDetail::Listing { keyspace, prefix }) => {
                let mut frame = FrameWriter::reply(out, header);
                let partitions = self.context.partition_map().partitions();
                write_page(frame.body(), page, (*keyspace, prefix), partitions);
                frame.finish();
            }
            (Success::Changes(page), ReplyDetail::Watch { keyspace, format }) => {
                let mut frame = FrameWriter::reply(out, header);
                self.write_changes(frame.body(), page, client, (*keyspace, *format))
                    .map_err(|error| RequestError::from_damaged_object(&error))?;
                frame.finish();
            }
            (Success::Page(_) | Success::Changes(_), _) => {
                let text = "the page belongs to another kind of request: report this as a bug";
                return Err(RequestError::new(ErrorCode::Internal, text));
            }
        }
        Ok(())
    }

    fn write_changes(
        &self,
        body: &mut Vec<u8>,
        page: &FeedPage,
        client: &ClientReply,
        (keyspace, format): (KeyspaceId, ChangeFormat),
    ) -> Result<(), ObjectError> {
        let head = WatchPage {
            is_caught_up: page.is_caught_up,
            conflicts: client.conflicts,
            missing_nodes: u16::try_from(page.missing_nodes).unwrap_or(u16::MAX),
            position: &page.position.encode(client.hash),
            changes: Vec::new(),
        };
        head.write(body);
        for entry in &page.changes {
            let object = match format {
                ChangeFormat::Object => &entry.object,
                ChangeFormat::GetReply => {
                    let hash = keyspace.bind_hash(key_hash(&entry.key));
                    &encode_get_reply(
                        &entry.object,
                        ObjectView { hash, ..self.build_view_at(client, None) },
                    )?
                }
            };
            ChangedKey { key: &entry.key, object }.write(body);
        }
        Ok(())
    }
}

/// See [`ChangeFormat::GetReply`].
fn encode_get_reply(object: &[u8], view: ObjectView) -> Result<Vec<u8>, ObjectError> {
    let hlc = ObjectRef::decode(object)?.latest_hlc();
    let view = ObjectView { now: hlc.micros() / 1000, ..view };
    let mut encoded = hlc.0.to_le_bytes().to_vec();
    view.write_get_reply(Some(object), GetReplyWriter::new(&mut encoded))?;
    Ok(encoded)
}

#[inline]
pub(super) fn write_put_reply(
    (reply, header): (&PendingReply, &ReplyHeader),
    hlc: Hlc,
    result: &[u8],
    out: &mut Vec<u8>,
) {
    let mut frame = FrameWriter::reply(out, header);
    PutReply::write(frame.body(), hlc, |into| into.extend_from_slice(result));
    finish_reply(reply, frame);
}

#[inline(always)]
fn finish_reply(reply: &PendingReply, frame: FrameWriter<'_>) {
    match reply.is_translated() {
        true => frame.finish_without_checksum(),
        false => frame.finish(),
    };
}

/// Writes nothing if the stored object is damaged.
pub(super) fn write_reply(
    reply: &PendingReply,
    header: &ReplyHeader,
    view: ObjectView,
    stored: Option<&[u8]>,
    out: &mut Vec<u8>,
) -> Result<Status, RequestError> {
    let mut frame = FrameWriter::reply(out, header);
    match view.write_get_reply(stored, GetReplyWriter::new(frame.body())) {
        Ok(status) => {
            if status != Status::Ok {
                frame.set_reply_header(&ReplyHeader { status, ..*header });
            }
            finish_reply(reply, frame);
            Ok(status)
        }
        Err(error) => Err(RequestError::from_damaged_object(&error)),
    }
}

/// Writes nothing and returns `None` if object or context cannot be encoded.
fn write_verdict(
    header: &ReplyHeader,
    view: ObjectView,
    verdict: &Verdict,
    out: &mut Vec<u8>,
) -> Option<()> {
    let mut frame = FrameWriter::reply(out, header);
    match &verdict.written {
        Some(written) if !written.script_reply.is_empty() => {
            frame.body().extend_from_slice(&written.script_reply);
            frame.finish();
            return Some(());
        }
        Some(written) => {
            let context = &encode_result(written, view.hash, view.context_secret)?;
            ConditionalReply::write_start(
                frame.body(),
                Some(PutReply { hlc: written.hlc, context }),
            );
        }
        None => ConditionalReply::write_start(frame.body(), None),
    }
    view.write_get_reply(verdict.found.as_deref(), GetReplyWriter::new(frame.body())).ok()?;
    frame.finish();
    Some(())
}

fn write_page(
    body: &mut Vec<u8>,
    page: &Page,
    (keyspace, prefix): (KeyspaceId, &[u8]),
    partitions: u32,
) {
    let mut writer = ListPageWriter::new(body);
    for live in &page.keys {
        writer.push(ListEntry {
            key: &live.key,
            siblings: live.siblings,
            bytes: live.bytes,
            hlc: live.hlc,
        });
    }
    writer.finish(|into| {
        if let Some(next) = &page.next
            && let Ok(partition) = u16::try_from(next.partition)
        {
            let last_key = next.after.as_deref().unwrap_or_default();
            let cursor = Cursor { partition: PartitionId(partition), last_key };
            cursor.encode(keyspace, prefix, partitions, into);
        }
    });
}
