//! Sends a request to one node, and decides whether its failure allows a retry.

use std::pin::pin;
use std::time::Duration;

use coronet_model::causality::superseded::RETRY_HORIZON_MICROS;

use super::ClientError;
use super::builder::ClientBuilder;
use super::call::{ClientInner, Target};
use super::clock::ClockReading;
use super::cluster::ClusterView;
use super::host::{Instant, TimedOut, timeout_at};
use super::link::{Link, LinkError, Replies, Turn};
use super::node::Node;
use super::options::{RequestOptions, TokenChoice};
use super::patience::Patience;
use super::stamp::Stamper;
use crate::codec::{ClusterRequest, ErrorReply, KeyspaceAction, Request};
use crate::error::{ErrorCode, Status};
use crate::frame::{RequestFlags, RequestHeader, TOKEN_BYTES};

/// Lower bound when an attempt is shortened to leave time for another node. A healthy coordinator
/// needs 100 ms to fail over to another replica.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(200);

/// The node gets 1/8 less time than the client has, but at most this much less, so that a reply
/// sent at its deadline still arrives in time.
const MAX_REPLY_RESERVE: Duration = Duration::from_millis(50);

/// Latest retry of a write in doubt, counted from its first attempt: 3/4 of the servers' retry
/// horizon, which leaves time for the last attempt.
const MAX_RETRY_AGE: Duration = Duration::from_micros(RETRY_HORIZON_MICROS * 3 / 4);

/// One request with the state that its attempts share.
#[derive(Clone)]
pub(super) struct Call<'a> {
    pub target: Target<'a>,
    pub request: &'a Request<'a>,
    pub options: &'a RequestOptions,
    pub token: Option<[u8; TOKEN_BYTES]>,
    pub began: Instant,
    pub deadline: Instant,
    pub patience: Patience,
    /// Whether an earlier attempt may have been applied.
    pub in_doubt: bool,
    /// The first attempt that may have been applied, by the servers' clock and by this client's.
    pub first_attempt: Option<ClockReading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryDecision {
    Never,
    /// Retry on any node after at least this delay.
    After(Duration),
    /// The nodes are overloaded and nothing was applied: retry on any node after at least this
    /// delay. Counts as a retry only if the application limited the retries of this request.
    Busy(Duration),
    /// The node failed: retry on another node at once, or on any node after a backoff.
    NodeFailed,
    /// The node cannot serve the request: retry at once on another, which may reach more replicas
    /// or know the keyspace. If there is none, retry only if the request sets `max_retries`.
    NodeRefused,
}

impl RetryDecision {
    fn from_node_failure(can_retry: bool) -> Self {
        if can_retry { RetryDecision::NodeFailed } else { RetryDecision::Never }
    }
}

pub(super) struct AttemptError {
    pub error: ClientError,
    pub retry: RetryDecision,
}

impl ClientInner {
    /// Sends the request to one node. If there is an alternative and the request is safe to repeat,
    /// the attempt ends after the attempt timeout, or after half of the time that is left.
    pub(super) async fn run_attempt(
        &self,
        call: &mut Call<'_>,
        view: &ClusterView,
        node: &Node,
        has_alternative: bool,
    ) -> Result<Replies, AttemptError> {
        let settings = self.cluster().settings();
        let is_write = call.request.op().is_write();
        let is_repeatable = (!is_write || call.token.is_some()) && !defines_keyspace(call.request);
        let has_effect = is_write
            || matches!(
                call.request,
                Request::Cluster(ClusterRequest::Change(_) | ClusterRequest::Create)
            );
        let mut deadline = match has_alternative && is_repeatable {
            true => {
                // A stuck node must leave time for another one.
                let time_left = call.deadline.saturating_duration_since(Instant::now());
                let budget = (time_left / 2).max(MIN_ATTEMPT_TIME);
                call.deadline.min(Instant::now() + settings.attempt_timeout.min(budget))
            }
            false => call.deadline,
        };
        let (partition, core) = node.locate_target(call.target, view.partitions());
        let link = node.acquire_link(settings, core, deadline).await.map_err(|error| {
            // Each node has its own copy of the users and authorities.
            let may_log_in = has_alternative && error.code() == Some(ErrorCode::Unauthenticated);
            let retry = RetryDecision::from_node_failure(error.is_retryable() || may_log_in);
            AttemptError { error, retry }
        })?;
        let is_linearizable = call.options.is_linearizable;
        let stamper = Stamper {
            link: &link,
            servers: &self.cluster().clock,
            op: call.request.op(),
            ttl: call.options.ttl,
            is_linearizable,
        };
        let turn = call.take_turn(&stamper, settings, &mut deadline).await?;
        let mut first_attempt = call.first_attempt.filter(|_| call.in_doubt);
        let epoch = view.epoch().or_else(|| Some(node.layout()?.epoch())).unwrap_or_default();
        let encode = |id, out: &mut _| {
            let mut header = RequestHeader {
                partition,
                epoch,
                keyspace: self.keyspace(),
                ..call.build_header(id, deadline)
            };
            stamper.stamp_header(&mut header, &mut first_attempt);
            let is_given = is_write && matches!(call.options.token, TokenChoice::Given(_));
            header.flags.set(RequestFlags::GIVEN_TOKEN, is_given);
            header.flags.set(RequestFlags::LINEARIZABLE, is_linearizable);
            call.request.encode(&header, call.token.as_ref(), out);
        };
        let result = timeout_at(deadline, pin!(link.send(turn, encode))).await;
        call.first_attempt = first_attempt;
        match result {
            Ok(Ok(mut replies)) => {
                call.options.explain.iter().for_each(|sink| sink.take_explanations(&mut replies));
                stamper.observe_reply(&replies);
                check_status(replies, is_repeatable, has_effect, deadline < call.deadline)
            }
            Ok(Err(LinkError { sent })) => Err(to_loss(sent && has_effect, !sent || is_repeatable)),
            Err(_) => Err(to_timeout(&link, settings, has_effect, deadline < call.deadline)),
        }
    }
}

impl Call<'_> {
    pub fn compute_retry_deadline(&self) -> Instant {
        match self.first_attempt {
            Some(first) if self.in_doubt => self.deadline.min(first.at + MAX_RETRY_AGE),
            _ => self.deadline,
        }
    }

    pub fn limit_wait(&self) -> Instant {
        if self.in_doubt {
            self.compute_retry_deadline()
        } else {
            self.began + self.patience.max_wait
        }
    }

    /// Waits until an attempt can be sent. The time behind other requests is added to its `deadline`.
    async fn take_turn(
        &self,
        stamper: &Stamper<'_>,
        settings: &ClientBuilder,
        deadline: &mut Instant,
    ) -> Result<Turn, AttemptError> {
        let (link, has_time) = (stamper.link, *deadline < self.deadline);
        let began = Instant::now();
        // A new reading of the clock waits behind the other requests, too.
        let mut turn = pin!(async {
            stamper.refresh_reading(settings).await?;
            link.wait_for_turn().await
        });
        let is_replying =
            || link.has_received_within(settings.attempt_timeout.min(self.began.elapsed()));
        let waited = match timeout_at(self.limit_wait().min(*deadline), turn.as_mut()).await {
            Err(TimedOut) if is_replying() => return Err(refuse_unsent()),
            // The node may hang.
            Err(TimedOut) => timeout_at(*deadline, turn).await,
            waited => waited,
        };
        let now = Instant::now();
        let extended = *deadline + now.saturating_duration_since(began);
        *deadline = self.deadline.min(extended.max(now + self.patience.min_attempt_time));
        let turn = waited.map_err(|TimedOut| to_timeout(link, settings, false, has_time))?;
        turn.map_err(|_| to_loss(false, true))
    }

    fn build_header(&self, id: u64, deadline: Instant) -> RequestHeader {
        let time_left = deadline.saturating_duration_since(Instant::now());
        let time_left = time_left - (time_left / 8).min(MAX_REPLY_RESERVE);
        let is_retry = self.in_doubt && self.request.op().is_write();
        let flags = if is_retry { RequestFlags::RETRY } else { RequestFlags::NONE };
        RequestHeader {
            flags: if self.options.explain.is_some() {
                flags | RequestFlags::EXPLAIN
            } else {
                flags
            },
            deadline_us: u32::try_from(time_left.as_micros()).unwrap_or(u32::MAX).max(1),
            r: self.options.r,
            w: self.options.w,
            consistency: self.options.consistency,
            ..RequestHeader::new(self.request.op(), id)
        }
    }
}

fn to_loss(possibly_applied: bool, can_retry: bool) -> AttemptError {
    let error = ClientError::ConnectionLost { possibly_applied };
    AttemptError { error, retry: RetryDecision::from_node_failure(can_retry) }
}

fn to_timeout(
    link: &Link,
    settings: &ClientBuilder,
    possibly_applied: bool,
    has_time: bool,
) -> AttemptError {
    link.close_if_stalled(settings.stall_timeout);
    let error = ClientError::Timeout { possibly_applied };
    AttemptError { error, retry: RetryDecision::from_node_failure(has_time) }
}

#[cold]
fn refuse_unsent() -> AttemptError {
    let text = "other requests of this client fill its connection: retry later, or send fewer";
    let error = ClientError::Server {
        code: ErrorCode::Busy,
        text: text.to_owned(),
        possibly_applied: false,
    };
    AttemptError { error, retry: RetryDecision::Busy(Duration::ZERO) }
}

/// A node that executes such a request late would undo a later one.
fn defines_keyspace(request: &Request<'_>) -> bool {
    matches!(request, Request::Keyspace(request)
        if matches!(request.action, KeyspaceAction::Create | KeyspaceAction::Alter))
}

/// Turns an error reply into an error with its retry decision. `has_time` is set if the request's
/// deadline is later than that of this attempt.
fn check_status(
    replies: Replies,
    is_repeatable: bool,
    has_effect: bool,
    has_time: bool,
) -> Result<Replies, AttemptError> {
    let Status::Error(code) = replies.status() else { return Ok(replies) };
    let reply = ErrorReply::decode(&replies.last.body).unwrap_or_default();
    let delay = Duration::from_millis(u64::from(reply.retry_after_ms));
    let after = RetryDecision::After(delay);
    let retry = match code {
        ErrorCode::ShuttingDown => RetryDecision::NodeFailed,
        // A node that was down when the keyspace was created may not know it yet.
        ErrorCode::NotEnoughReplicas | ErrorCode::UnknownKeyspace | ErrorCode::NoFeed => {
            RetryDecision::NodeRefused
        }
        ErrorCode::InDoubt if is_repeatable => after,
        ErrorCode::Busy => RetryDecision::Busy(delay),
        // The replicas that this coordinator chose are slow. A read also ends this way, long before
        // its deadline, if the link to a replica breaks.
        ErrorCode::DeadlineExceeded if !has_effect || (has_time && is_repeatable) => {
            RetryDecision::NodeRefused
        }
        // The client's own deadline is about to pass.
        ErrorCode::DeadlineExceeded => RetryDecision::Never,
        _ if code.is_retryable() => after,
        _ => RetryDecision::Never,
    };
    let possibly_applied = has_effect && code.possibly_applied();
    let error = ClientError::Server { code, text: reply.text.to_owned(), possibly_applied };
    Err(AttemptError { error, retry })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_in_doubt_is_repeated_for_45_seconds() {
        let (began, request, timeout) = (Instant::now(), &Request::Stats, Duration::from_secs(600));
        let call = Call {
            target: Target::AnyNode,
            request,
            options: &RequestOptions::new(),
            token: None,
            began,
            deadline: began + timeout,
            patience: Patience::new(request, None, timeout, timeout),
            in_doubt: true,
            first_attempt: Some(ClockReading { time: 0, at: began }),
        };
        assert_eq!(call.compute_retry_deadline(), began + Duration::from_secs(45));
        assert_eq!(Call { in_doubt: false, ..call }.compute_retry_deadline(), began + timeout);
    }
}
