//! Executes a request: chooses nodes, enforces the timeout, retries.

use std::sync::Arc;
use std::time::Duration;

use coronet_model::keyspace::DEFAULT_NAME;
use coronet_model::{CoreId, KeyspaceId, NodeId, PartitionId};

use super::ClientError;
use super::address::Addresses;
use super::attempt::{AttemptError, Call, RetryDecision};
use super::builder::ClientBuilder;
use super::cluster::{Cluster, ClusterView};
use super::counters::count;
use super::host::{Instant, sleep_until};
use super::layout::Layout;
use super::link::Replies;
use super::options::{RequestOptions, TokenChoice};
use super::patience::Patience;
use super::token::TokenGenerator;
use super::types::PutResponse;
use crate::codec::Request;
use crate::error::ErrorCode;

/// Backoff before the first retry. Doubles up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(500);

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
        let (settings, counters) = (self.cluster.settings(), &self.cluster.counters);
        count(&counters.requests);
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
            let mut node = view.choose_node(target, &tried);
            tried.push(node.id);
            if call.can_be_hedged() && node.is_silent() && view.has_alternative(target, &tried) {
                node = view.choose_node(target, &tried);
                // The silent node remains an alternative.
                tried.pop();
                tried.push(node.id);
            }
            let mut has_alternative = view.has_alternative(target, &tried);
            let attempt = match has_alternative && call.can_be_hedged() {
                true => self.run_hedged(&mut call, &view, &node, &tried).await,
                false => self.run_attempt(&mut call, &view, &node, has_alternative).await,
            };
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
                count(&counters.node_failures);
                if !node.is_backed_off() {
                    tracing::warn!("node {} has failed: {error}", node.address);
                }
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
            if is_busy {
                count(&counters.busy_replies);
            }
            let is_free = is_busy && options.max_retries.is_none();
            let latest = if is_busy { call.limit_wait() } else { call.compute_retry_deadline() };
            match delay.map(|delay| Instant::now() + delay) {
                Some(next) if (retries_left > 0 || is_free) && next < latest => {
                    count(&counters.retries);
                    tracing::debug!(
                        "retrying {:?} after node {}: {error}",
                        request.op(),
                        node.address
                    );
                    sleep_until(next).await
                }
                _ => {
                    count(&counters.failures);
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

    pub fn draw_number(&self) -> u64 {
        self.tokens.draw_jitter()
    }

    /// Scales a delay by a random factor from 0.75 to 1.25.
    pub fn add_jitter(&self, delay: Duration) -> Duration {
        let parts = self.draw_number() % 512;
        delay * 3 / 4 + delay / 1024 * parts as u32 // below 512
    }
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
