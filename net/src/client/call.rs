//! Executes a request: chooses nodes, enforces the timeout, retries.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use coronet_ring::causality::superseded::RETRY_HORIZON_MICROS;
use coronet_ring::keyspace::DEFAULT_NAME;
use coronet_ring::{CoreId, KeyspaceId, NodeId, PartitionId};

use super::ClientError;
use super::address::Addresses;
use super::builder::ClientBuilder;
use super::clock::ClockReading;
use super::cluster::{Cluster, ClusterView};
use super::host::{Instant, TimedOut, sleep_until, timeout_at};
use super::layout::Layout;
use super::link::{Link, LinkError, Replies, Turn};
use super::node::Node;
use super::options::{RequestOptions, TokenChoice};
use super::patience::Patience;
use super::stamp::Stamper;
use super::token::TokenGenerator;
use super::types::PutResponse;
use crate::codec::{ClusterRequest, ErrorReply, KeyspaceAction, Request};
use crate::error::{ErrorCode, Status};
use crate::frame::{RequestFlags, RequestHeader, TOKEN_BYTES};

/// Backoff before the first retry. Doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Lower bound when an attempt is shortened to leave time for another node. A healthy coordinator
/// needs 100 ms to fail over to another replica.
const MIN_ATTEMPT_TIME: Duration = Duration::from_millis(200);

/// The node gets 1/8 less time than the client has, but at most this much less, so that a reply
/// sent at its deadline still arrives in time.
const MAX_REPLY_RESERVE: Duration = Duration::from_millis(50);

/// Latest retry of a write in doubt, counted from its first attempt: 3/4 of the servers' retry
/// horizon, which leaves time for the last attempt.
const MAX_RETRY_AGE: Duration = Duration::from_micros(RETRY_HORIZON_MICROS * 3 / 4);

/// Determines the node and core that a request is sent to.
#[derive(Debug, Clone, Copy)]
pub(super) enum Target<'a> {
    /// A replica of the key, and the core that owns the key there.
    Key(&'a [u8]),
    /// A replica of the partition, and the core that owns the partition there.
    Partition(PartitionId),
    /// A core of the node this client connected to first.
    Core(CoreId),
    /// The node this client connected to first, or another one if that fails.
    AnyNode,
}

/// A client for one keyspace.
#[derive(Debug)]
pub(super) struct ClientInner {
    cluster: Arc<Cluster>,
    tokens: TokenGenerator,
    keyspace: KeyspaceId,
    /// Used only in error messages: nodes know an unknown keyspace only by its id.
    keyspace_name: Arc<str>,
}

/// One request with the state that its attempts share.
struct Call<'a> {
    target: Target<'a>,
    request: &'a Request<'a>,
    options: &'a RequestOptions,
    token: Option<[u8; TOKEN_BYTES]>,
    began: Instant,
    deadline: Instant,
    patience: Patience,
    /// Whether an earlier attempt may have been applied.
    in_doubt: bool,
    /// The first attempt that may have been applied, by the servers' clock and by this client's.
    first_attempt: Option<ClockReading>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryDecision {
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
    retry: RetryDecision,
}

impl ClientInner {
    pub async fn connect(settings: ClientBuilder, seeds: &Addresses) -> Result<Self, ClientError> {
        let cluster = Cluster::connect(settings, seeds.parse()?).await?;
        Ok(Self::new(Arc::new(cluster), DEFAULT_NAME))
    }

    fn new(cluster: Arc<Cluster>, keyspace: &str) -> Self {
        Self {
            cluster,
            tokens: TokenGenerator::new(),
            keyspace: KeyspaceId::of(keyspace),
            keyspace_name: keyspace.into(),
        }
    }

    /// A client for another keyspace that shares this client's connections.
    pub fn with_keyspace(&self, name: &str) -> Self {
        Self::new(Arc::clone(&self.cluster), name)
    }

    pub fn keyspace(&self) -> KeyspaceId {
        self.keyspace
    }

    pub fn layout(&self) -> Arc<Layout> {
        self.cluster.layout()
    }

    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub fn check_key(&self, key: &[u8]) -> Result<(), ClientError> {
        check_size("key", key.len(), 1, self.layout().limits().max_key)
    }

    pub fn check_value(&self, value: &[u8]) -> Result<(), ClientError> {
        check_size("value", value.len(), 0, self.layout().limits().max_value)
    }

    pub async fn write(
        &self,
        key: &[u8],
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> Result<PutResponse, ClientError> {
        let replies = self.call(Target::Key(key), request, options).await?;
        PutResponse::from_replies(&replies)
    }

    /// Sends a request and retries it until it succeeds, it fails permanently, the retries are
    /// used up, or the next one would start after the deadline.
    pub async fn call(
        &self,
        target: Target<'_>,
        request: &Request<'_>,
        options: &RequestOptions,
    ) -> Result<Replies, ClientError> {
        let settings = self.cluster.settings();
        let token = match options.token {
            _ if !request.op().is_write() => None,
            TokenChoice::Automatic => Some(self.tokens.next()),
            TokenChoice::Given(token) => Some(token),
            TokenChoice::None => None,
        };
        let (now, timeout) = (Instant::now(), options.timeout.unwrap_or(settings.request_timeout));
        let deadline = now + timeout;
        let mut call = Call {
            target,
            request,
            options,
            token,
            began: now,
            deadline,
            patience: Patience::new(request, options.ttl, settings.attempt_timeout, timeout),
            in_doubt: false,
            first_attempt: None,
        };
        let mut retries_left = options.max_retries.unwrap_or(settings.max_retries);
        let mut backoff = MIN_BACKOFF;
        let mut tried: Vec<NodeId> = Vec::new();
        let mut last_server_error = None;
        let mut refused: Vec<NodeId> = Vec::new();
        let can_fail_over = !matches!(target, Target::Core(_));
        if can_fail_over && self.cluster.view().is_of_minority() {
            // A node that is cut off would serve watches and small quorums from what it has.
            let max_wait = settings.attempt_timeout / 8;
            self.cluster.probe_suspects(max_wait, deadline, |view| !view.is_of_minority()).await;
        }
        loop {
            let view = self.cluster.view();
            let node = view.choose_node(target, &tried);
            tried.push(node.id);
            let mut has_alternative = view.has_alternative(target, &tried);
            let attempt = self.run_attempt(&mut call, &view, &node, has_alternative).await;
            let AttemptError { error, retry } = match attempt {
                Ok(replies) => {
                    let epoch = replies.epoch();
                    let is_outdated = view.epoch().is_some_and(|known| known < epoch);
                    self.cluster.refresh_if_stale(&view, Some(&node), is_outdated);
                    return Ok(replies);
                }
                Err(failed) => failed,
            };
            // Without an earlier attempt nothing was applied: the node was slow, or this client's
            // clock lags. The next attempt counts as the first. For a conditional write the error
            // can also mean that its outcome is no longer known.
            let is_late = error.code() == Some(ErrorCode::TooOld)
                && !call.in_doubt
                && !options.is_linearizable;
            let mut retry = if is_late { RetryDecision::After(Duration::ZERO) } else { retry };
            call.in_doubt |= error.possibly_applied() && !is_late;
            if retry == RetryDecision::NodeFailed {
                call.patience.record_node_failure();
                node.back_off(&error);
                self.cluster.refresh_if_stale(&view, None, true);
            }
            if retry == RetryDecision::NodeRefused && can_fail_over && retries_left > 0 {
                refused.push(node.id);
                self.cluster.refresh_if_stale(&view, Some(&node), false);
                let has_other = |view: &ClusterView| view.has_alternative(target, &tried);
                has_alternative = has_other(&self.cluster.view())
                    || self
                        .cluster
                        .probe_suspects(settings.attempt_timeout, deadline, has_other)
                        .await;
                if !has_alternative && self.cluster.view().can_overrule(&refused) {
                    retry = RetryDecision::After(Duration::ZERO);
                }
            }
            let delay = match retry {
                RetryDecision::Never => None,
                RetryDecision::NodeFailed | RetryDecision::NodeRefused if has_alternative => {
                    Some(Duration::ZERO)
                }
                RetryDecision::NodeFailed => Some(self.add_jitter(backoff)),
                RetryDecision::NodeRefused => options.max_retries.map(|_| self.add_jitter(backoff)),
                RetryDecision::After(delay) | RetryDecision::Busy(delay) => {
                    Some(self.add_jitter(delay.max(backoff)))
                }
            };
            let is_busy = matches!(retry, RetryDecision::Busy(_));
            let is_free = is_busy && options.max_retries.is_none();
            let latest = if is_busy { call.limit_wait() } else { call.compute_retry_deadline() };
            match delay.map(|delay| Instant::now() + delay) {
                Some(next) if (retries_left > 0 || is_free) && next < latest => {
                    sleep_until(next).await
                }
                _ => {
                    // A node's error reply is more informative than a later connection failure.
                    let is_unreachable = matches!(error, ClientError::Connect { .. });
                    let error =
                        if is_unreachable { last_server_error.unwrap_or(error) } else { error };
                    return Err(self
                        .add_keyspace_name(error, Some(request))
                        .with_earlier_doubt(call.in_doubt));
                }
            }
            if error.code().is_some() {
                last_server_error = Some(error);
            }
            retries_left -= u32::from(!is_free);
            if delay != Some(Duration::ZERO) {
                backoff = (backoff * 2).min(MAX_BACKOFF);
            }
        }
    }

    /// Sends the request to one node. If there is an alternative and the request is safe to repeat,
    /// the attempt ends after the attempt timeout, or after half of the time that is left.
    async fn run_attempt(
        &self,
        call: &mut Call<'_>,
        view: &ClusterView,
        node: &Node,
        has_alternative: bool,
    ) -> Result<Replies, AttemptError> {
        let settings = self.cluster.settings();
        let is_write = call.request.op().is_write();
        let is_repeatable = (!is_write || call.token.is_some()) && !defines_keyspace(call.request);
        let has_effect =
            is_write || matches!(call.request, Request::Cluster(ClusterRequest::Change(_)));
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
            servers: &self.cluster.clock,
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
                keyspace: self.keyspace,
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

    /// Adds the keyspace's name to an unknown-keyspace error, because nodes only know its id.
    pub fn add_keyspace_name(
        &self,
        mut error: ClientError,
        request: Option<&Request<'_>>,
    ) -> ClientError {
        if let ClientError::Server { code: ErrorCode::UnknownKeyspace, text, .. } = &mut error {
            let name = match request {
                Some(Request::Keyspace(request)) => request.name,
                _ => &self.keyspace_name,
            };
            *text = format!(
                "no contacted node serves keyspace {name:?}: create it, or retry if it is new"
            );
        }
        error
    }

    /// Scales a delay by a random factor from 0.75 to 1.25.
    pub fn add_jitter(&self, delay: Duration) -> Duration {
        let parts = self.tokens.draw_jitter() % 512;
        delay * 3 / 4 + delay / 1024 * parts as u32 // below 512
    }
}

impl Call<'_> {
    fn compute_retry_deadline(&self) -> Instant {
        match self.first_attempt {
            Some(first) if self.in_doubt => self.deadline.min(first.at + MAX_RETRY_AGE),
            _ => self.deadline,
        }
    }

    fn limit_wait(&self) -> Instant {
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
pub(super) fn check_status(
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

pub(super) fn check_size(
    what: &'static str,
    len: usize,
    min: usize,
    max: u32,
) -> Result<(), ClientError> {
    let max = max as usize;
    if (min..=max).contains(&len) {
        return Ok(());
    }
    Err(ClientError::InvalidSize { what, len, min, max })
}

/// The error of one key in a MULTI_GET reply.
pub(super) fn to_key_error(code: ErrorCode) -> ClientError {
    ClientError::Server { code, text: String::new(), possibly_applied: false }
}
