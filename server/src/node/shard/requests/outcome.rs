//! Replies to requests that have waited for a coordinator or for their commit.

use coronet_lsm::Seq;
use coronet_net::codec::{Cursor, GetReplyWriter, ListEntry, ListPageWriter, PutReply};
use coronet_net::{ErrorCode, FrameWriter, Status};
use coronet_ring::PartitionId;
use coronet_ring::coordinate::outcome::{Page, RequestOutcome};
use coronet_ring::coordinate::quorum::{AckSummary, CoordinationError};

use super::Requests;
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::{ClientReply, ReplyTo};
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
        if matches!(&outcome, RequestOutcome::Failed(CoordinationError::InDoubt { .. })) {
            count(&self.context.counters().in_doubt);
        }
        self.connections
            .finish_request(client.address(), |out| self.write_outcome(&client, &outcome, out));
    }

    fn write_outcome(&self, client: &ClientReply, outcome: &RequestOutcome, out: &mut Vec<u8>) {
        let now = self.context.env().now();
        let build_header =
            |status, acks: &AckSummary| client.reply.build_quorum_header(status, acks, now);
        let write_failure = |error: &RequestError, acks: &AckSummary, out: &mut Vec<u8>| {
            write_error(out, &build_header(error.code.into(), acks), error);
        };
        match outcome {
            RequestOutcome::Written { context, hlc, acks, .. } => {
                let mut frame = FrameWriter::reply(out, &build_header(Status::Ok, acks));
                PutReply::write(frame.body(), *hlc, |into| into.extend_from_slice(context));
                frame.finish();
            }
            RequestOutcome::Read { object, acks } => {
                let mut frame = FrameWriter::reply(out, &build_header(Status::Ok, acks));
                let view =
                    self.reads.build_object_view(&client.reply, client.hash, client.conflicts, now);
                match view.write_get_reply(object.as_deref(), GetReplyWriter::new(frame.body())) {
                    Ok(status) => {
                        frame.set_reply_header(&build_header(status, acks));
                        frame.finish();
                    }
                    Err(error) => {
                        drop(frame);
                        write_failure(&RequestError::from_damaged_object(&error), acks, out);
                    }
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

    pub fn complete_write(&self, ack: &ClientAck, result: coronet_lsm::Result<Seq>) {
        match result {
            Ok(_) => self.connections.send_reply(&ack.reply, |out| {
                let mut frame = FrameWriter::reply(out, &ack.reply.build_header(Status::Ok));
                let write_context = |into: &mut Vec<u8>| {
                    into.extend_from_slice(&ack.encoded_context);
                };
                PutReply::write(frame.body(), ack.hlc, write_context);
                frame.finish();
            }),
            Err(error) => {
                count(&self.context.counters().in_doubt);
                self.connections.send_error(&ack.reply, &RequestError::failed_commit(&error));
            }
        }
    }

    /// The deadline of a write has passed before its commit.
    pub fn expire_write(&self, ack: &ClientAck) {
        count(&self.context.counters().in_doubt);
        let text = "the deadline passed before the write was durable: retry with the same token";
        self.connections.send_error(&ack.reply, &RequestError::new(ErrorCode::InDoubt, text));
    }
}

/// The acknowledgments that are known in spite of the error.
fn count_known_acks(error: &CoordinationError) -> AckSummary {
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
