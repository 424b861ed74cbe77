//! Replies to requests that have waited for a coordinator or for their commit.

use crate::node::request::Order;
use coronet_lsm::Seq;
use coronet_net::codec::{Cursor, ListEntry, ListPageWriter, PutReply};
use coronet_net::{ErrorCode, FrameWriter, Op, ReplyHeader, Status};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::outcome::{Page, RequestOutcome};
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::{CoordinationError, ReplicaError, strip_note};
use coronet_ring::{Hlc, PartitionId};

use super::Requests;
use super::read::{SHARED_CONN, write_reply};
use super::verdict::{describe_failure, write_verdict};
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::{ClientReply, FastOperation, FastRequest, ReplyTo, Ticket};
use crate::node::shard::error::{RequestError, write_error};
use crate::node::shard::store::ClientAck;

impl<E: NodeEnv> Requests<E> {
    pub fn on_outcome(&self, reply_to: ReplyTo, outcome: RequestOutcome) {
        let client = match reply_to {
            ReplyTo::Client(client) => client,
            ReplyTo::MultiGet { multi_get, index, .. } => {
                return self.multi_gets.on_key_read(multi_get, index, outcome);
            }
        };
        if client.reply.to.conn == SHARED_CONN {
            return self.reads.shared().on_outcome(&client.reply, outcome);
        }
        if let Some(order) = choose_second_pass(&client, &outcome) {
            return self.writes.repeat_after_round(&client, order);
        }
        if matches!(&outcome, RequestOutcome::Failed(CoordinationError::InDoubt { .. })) {
            count(&self.context.counters().in_doubt);
        }
        if matches!(outcome, RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy)))
        {
            self.connections.expect_large_reply(client.address());
        }
        self.connections
            .finish_request(client.address(), |out| self.write_outcome(&client, &outcome, out));
    }

    /// Replies to requests that have reached their quorum on the fast path.
    pub fn send_fast_replies(&self, replies: &[(Ticket, AckSummary)]) {
        let now = self.context.env().now();
        for (ticket, acks) in replies {
            let FastRequest { reply, hash, conflicts, operation, .. } = ticket.request();
            if let (SHARED_CONN, FastOperation::Get(get)) = (reply.to.conn, operation) {
                self.reads.shared().on_confirmation(
                    reply,
                    ticket.find_copy(),
                    *acks,
                    get.tested_at,
                );
                continue;
            }
            let header = reply.build_quorum_header(Status::Ok, acks, now);
            self.connections.finish_request(&reply.to, |out| match operation {
                FastOperation::Put(put) => {
                    write_put_reply(&header, put.hlc, strip_note(ticket.bytes(put.context)), out);
                }
                FastOperation::Get(get) => {
                    let mut view = self.reads.build_object_view(reply, *hash, *conflicts, now);
                    view.now = get.tested_at.unwrap_or(view.now);
                    if let Err(error) = write_reply(reply, &header, view, ticket.find_copy(), out) {
                        reply.write_error(&error, out);
                    }
                }
            });
        }
    }

    fn write_outcome(&self, client: &ClientReply, outcome: &RequestOutcome, out: &mut Vec<u8>) {
        let now = self.context.env().now();
        let build_header =
            |status, acks: &AckSummary| client.reply.build_quorum_header(status, acks, now);
        let write_failure = |error: &RequestError, acks: &AckSummary, out: &mut Vec<u8>| {
            let error = &error.clone().for_client(&client.reply, now);
            write_error(out, &build_header(error.code.into(), acks), error);
        };
        let is_linearizable = client.reply.to.route.is_linearizable();
        match outcome {
            RequestOutcome::Written { context: verdict, acks, .. }
            | RequestOutcome::Read { object: Some(verdict), acks }
                if is_linearizable =>
            {
                let ClientReply { reply, hash, conflicts, .. } = client;
                let view = self.reads.build_object_view(reply, *hash, *conflicts, now);
                if write_verdict(reply, &build_header(Status::Ok, acks), view, verdict, out)
                    .is_none()
                {
                    write_failure(&RequestError::damaged_verdict(), acks, out);
                }
            }
            RequestOutcome::Failed(error) if is_linearizable => {
                write_failure(
                    &describe_failure(&client.reply, error),
                    &count_known_acks(error),
                    out,
                );
            }
            RequestOutcome::Written { context, hlc, acks, .. } => {
                write_put_reply(&build_header(Status::Ok, acks), *hlc, context, out);
            }
            RequestOutcome::Read { object, acks } => {
                let ClientReply { reply, hash, conflicts, .. } = client;
                let header = build_header(Status::Ok, acks);
                let view = self.reads.build_object_view(reply, *hash, *conflicts, now);
                let excerpt = self.reads.cut_excerpt(*hash, object.as_deref(), &client.prefix);
                let object = excerpt.as_deref().or(object.as_deref());
                if let Err(error) = write_reply(reply, &header, view, object, out) {
                    write_failure(&error, acks, out);
                }
            }
            RequestOutcome::Page(page) => {
                let header = build_header(Status::Ok, &AckSummary::default());
                let mut frame = FrameWriter::reply(out, &header);
                write_page(frame.body(), page, client, self.context.partition_map().partitions());
                frame.finish();
            }
            RequestOutcome::Changes(page) => {
                let mut frame =
                    FrameWriter::reply(out, &build_header(Status::Ok, &AckSummary::default()));
                match self.watches.write_watch_page(frame.body(), page, client) {
                    Ok(()) => drop(frame.finish()),
                    Err(error) => {
                        drop(frame);
                        client.reply.write_error(&RequestError::from_damaged_object(&error), out);
                    }
                }
            }
            RequestOutcome::Failed(error) => {
                write_failure(&RequestError::from(error), &count_known_acks(error), out);
            }
        }
    }

    pub fn complete_write(&self, ack: Box<ClientAck>, result: coronet_lsm::Result<Seq>) {
        match result {
            Ok(_) => self.connections.send_reply(&ack.reply, |out| {
                let header = ack.reply.build_header(Status::Ok);
                write_put_reply(&header, ack.hlc, &ack.encoded_context, out);
            }),
            Err(error) => {
                count(&self.context.counters().in_doubt);
                self.connections.send_error(&ack.reply, &RequestError::failed_commit(&error));
            }
        }
        self.writes.recycle_ack(ack);
    }

    /// The deadline of a write has passed before its commit.
    pub fn expire_write(&self, ack: &ClientAck) {
        count(&self.context.counters().in_doubt);
        let text = "the deadline passed before the write was durable: retry with the same token";
        self.connections.send_error(&ack.reply, &RequestError::new(ErrorCode::InDoubt, text));
    }
}

/// For a write that has retained its frame during a round: how it goes on as a plain one.
fn choose_second_pass(client: &ClientReply, outcome: &RequestOutcome) -> Option<Order> {
    let op = Op::from_u8(client.reply.to.op).filter(|_| !client.prefix.is_empty())?;
    match (op, outcome) {
        (Op::Mutate, RequestOutcome::Written { .. }) => Some(Order::Agreed),
        (Op::Delete, _) if seeded(Bug::DeletionNeedsMajority) => None,
        (Op::Delete, RequestOutcome::Failed(error)) => match error {
            CoordinationError::InDoubt { .. }
            | CoordinationError::Refused(ReplicaError::TooOld) => Some(Order::AbandonedInDoubt),
            CoordinationError::Refused(it) if it.is_final() || *it == ReplicaError::Busy => None,
            _ => Some(Order::Abandoned),
        },
        _ => None,
    }
}

#[inline]
pub(super) fn write_put_reply(header: &ReplyHeader, hlc: Hlc, context: &[u8], out: &mut Vec<u8>) {
    let mut frame = FrameWriter::reply(out, header);
    PutReply::write(frame.body(), hlc, |into| into.extend_from_slice(context));
    frame.finish();
}

/// The acknowledgments that are known in spite of the error.
pub(super) fn count_known_acks(error: &CoordinationError) -> AckSummary {
    let acknowledgments = match error {
        CoordinationError::InDoubt { acknowledgments, .. } => *acknowledgments,
        CoordinationError::TooFewResponses { responses, .. } => *responses,
        CoordinationError::InvalidQuorum { .. }
        | CoordinationError::TooFewRacks { .. }
        | CoordinationError::Unavailable { .. }
        | CoordinationError::Refused(_)
        | CoordinationError::PositionTooOld
        | CoordinationError::FeedUnavailable { .. }
        | CoordinationError::Unmergeable(_) => 0,
    };
    AckSummary { acknowledgments, ..AckSummary::default() }
}

fn write_page(body: &mut Vec<u8>, page: &Page, client: &ClientReply, partitions: u32) {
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
            cursor.encode(client.keyspace, &client.prefix, partitions, into);
        }
    });
}
