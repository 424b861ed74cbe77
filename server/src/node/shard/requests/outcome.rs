//! Completes requests that have waited for a coordinator, for the fast path or for their commit.

use coronet_lsm::Seq;
use coronet_net::{ErrorCode, Status};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::outcome::RequestOutcome;
use coronet_ring::quorum::AckSummary;
use coronet_ring::rpc::{CoordinationError, ReplicaError, strip_note};

use super::Requests;
use super::replies::{write_put_reply, write_reply};
use super::verdict::{describe_failure, interpret_verdict};
use crate::node::NodeEnv;
use crate::node::counters::count;
use crate::node::message::{
    ClientReply, FastOperation, FastRequest, ReplyDetail, RoundNews, Sequel, Ticket, Waiter,
};
use crate::node::request::Order;
use crate::node::shard::completion::{Completion, FoundObject, Success};
use crate::node::shard::error::RequestError;
use crate::node::shard::store::{ClientAck, LoneVerdict};

impl<E: NodeEnv> Requests<E> {
    pub fn on_outcome(&self, client: &ClientReply, outcome: RequestOutcome) {
        if let ReplyDetail::Inquiry(inquiry) = &client.detail {
            let Some(applied) = self.router.direct().end_inquiry(inquiry, outcome) else { return };
            return match (&inquiry.write.client, inquiry.write.forwarded_as) {
                (Some(client), _) => self.on_outcome(client, applied),
                (None, Some(id)) => self.context.reply_to_forwarder(id, applied),
                (None, None) => {}
            };
        }
        if let ReplyDetail::Sequel(sequel, request) = &client.detail
            && let Some(order) = choose_next_order(*sequel, &outcome)
        {
            return self.writes.repeat_after_round(request, client.reply.clone(), order);
        }
        match &outcome {
            RequestOutcome::Failed(
                CoordinationError::InDoubt { .. } | CoordinationError::Forgotten,
            ) => {
                count(&self.context.counters().in_doubt);
            }
            RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy))
                if client.address().waiter == Waiter::Client =>
            {
                self.connections.expect_large_reply(client.address());
            }
            RequestOutcome::Decided { verdict, .. } if let Some(written) = &verdict.written => {
                self.context.counters().count_applied_write(written.is_retry, written.has_siblings);
            }
            _ => {}
        }
        self.replies.complete(client, self.to_completion(client, outcome));
    }

    fn to_completion(&self, client: &ClientReply, outcome: RequestOutcome) -> Completion {
        let reply = &client.reply;
        let has_lost_attempt =
            matches!(outcome, RequestOutcome::Failed(CoordinationError::Forgotten));
        let (result, acks) = match outcome {
            RequestOutcome::Written { result, hlc, acks, .. } => {
                (Ok(Success::Written { hlc, result: result.into_bytes() }), acks)
            }
            RequestOutcome::Read { object, acks } => {
                (Ok(Success::Read(FoundObject { object, tested_at: None })), acks)
            }
            RequestOutcome::Excerpt { excerpt, acks } => (
                Ok(Success::Confirmed(FoundObject { object: Some(excerpt), tested_at: None })),
                acks,
            ),
            RequestOutcome::Decided { verdict, acks } => {
                (interpret_verdict(client, verdict, self.context.config().context_secret), acks)
            }
            RequestOutcome::Page(page) => (Ok(Success::Page(page)), AckSummary::default()),
            RequestOutcome::Changes(page) => (Ok(Success::Changes(page)), AckSummary::default()),
            RequestOutcome::Failed(error) if reply.to.route.is_linearizable() => {
                (Err(describe_failure(reply, &error)), count_known_acks(&error))
            }
            RequestOutcome::Failed(error) => (Err((&error).into()), count_known_acks(&error)),
        };
        let now = self.context.env().now();
        let result =
            result.map_err(|it| if has_lost_attempt { it } else { it.for_client(reply, now) });
        Completion { result, acks }
    }

    /// Completes requests that have reached their quorum on the fast path. The reply to a client is
    /// encoded straight from the batch.
    pub fn send_fast_replies(&self, replies: &[(Ticket, AckSummary)]) {
        let now = self.context.env().now();
        for (ticket, acks) in replies {
            let FastRequest { reply, hash, conflicts, operation, .. } = ticket.request();
            if reply.to.waiter != Waiter::Client {
                let completion = Completion { result: Ok(copy_success(ticket)), acks: *acks };
                self.replies.complete(&ClientReply::without_values(reply.clone()), completion);
                continue;
            }
            let header = reply.build_quorum_header(Status::Ok, acks, now);
            self.connections.finish_request(&reply.to, |out| match operation {
                FastOperation::Put(put) => {
                    write_put_reply(
                        (reply, &header),
                        put.hlc,
                        strip_note(ticket.bytes(put.context)),
                        out,
                    );
                }
                FastOperation::Get(get) => {
                    let mut view = self.replies.build_object_view(reply, *hash, *conflicts, now);
                    view.now = get.tested_at.unwrap_or(view.now);
                    if let Err(error) = write_reply(reply, &header, view, ticket.find_copy(), out) {
                        reply.write_error(&error, out);
                    }
                }
            });
        }
    }

    pub fn on_round_news(&self, ticket: &Ticket, news: RoundNews) {
        let round = ticket.round();
        match (news, &round.request.client) {
            (RoundNews::Decided(acks), Some(client)) => {
                self.on_outcome(
                    client,
                    RequestOutcome::Decided { verdict: Box::new(round.verdict.clone()), acks },
                );
            }
            (RoundNews::Decided(_), None) => {}
            (RoundNews::Outbid(ballot), _) => self.store.registers().observe_ballot(ballot),
            (RoundNews::Abandoned { is_in_doubt }, _) => {
                self.router.direct().resume(round, ticket.find_object().filter(|_| is_in_doubt))
            }
        }
    }

    pub fn complete_lone_round(&self, verdict: LoneVerdict, is_durable: bool) {
        let (client, outcome) = verdict.into_outcome(is_durable);
        match client.address().core == self.context.me() {
            true => self.on_outcome(&client, outcome),
            false => self.router.direct().send_outcome((client, outcome)),
        }
    }

    pub fn complete_write(&self, ack: Box<ClientAck>, result: coronet_lsm::Result<Seq>) {
        match (result, ack.reply.to.waiter) {
            (Ok(_), Waiter::Task(id)) => {
                let written =
                    Success::Written { hlc: ack.hlc, result: ack.encoded_context.clone() };
                self.connections.tasks().complete(id, Completion::of_one_copy(written));
            }
            (Ok(_), _) => self.connections.send_reply(&ack.reply, |out| {
                let header = ack.reply.build_header(Status::Ok);
                write_put_reply((&ack.reply, &header), ack.hlc, &ack.encoded_context, out);
            }),
            (Err(error), _) => {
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

#[inline(never)]
fn copy_success(ticket: &Ticket) -> Success {
    match &ticket.request().operation {
        FastOperation::Put(put) => Success::Written {
            hlc: put.hlc,
            result: strip_note(ticket.bytes(put.context)).to_vec(),
        },
        FastOperation::Get(get) => Success::Confirmed(FoundObject {
            object: ticket.find_copy().map(<[u8]>::to_vec),
            tested_at: get.tested_at,
        }),
    }
}

/// How a write goes on as a plain one after its round; `None` if it ends.
fn choose_next_order(sequel: Sequel, outcome: &RequestOutcome) -> Option<Order> {
    match (sequel, outcome) {
        (Sequel::Spread, RequestOutcome::Decided { verdict, .. }) if verdict.written.is_some() => {
            Some(Order::Agreed)
        }
        (Sequel::PlainDeletion, _) if seeded(Bug::DeletionNeedsMajority) => None,
        (Sequel::PlainDeletion, RequestOutcome::Failed(error)) => match error {
            CoordinationError::InDoubt { .. }
            | CoordinationError::Forgotten
            | CoordinationError::Refused(ReplicaError::TooOld) => Some(Order::AbandonedInDoubt),
            CoordinationError::Refused(it) if it.is_final() || *it == ReplicaError::Busy => None,
            _ => Some(Order::Abandoned),
        },
        _ => None,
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
        | CoordinationError::Forgotten
        | CoordinationError::Refused(_)
        | CoordinationError::PositionTooOld
        | CoordinationError::FeedUnavailable { .. }
        | CoordinationError::Unmergeable(_) => 0,
    };
    AckSummary { acknowledgments, ..AckSummary::default() }
}
