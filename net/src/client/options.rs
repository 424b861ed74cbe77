//! Options of single requests and listings.

use std::time::Duration;

use crate::frame::{Consistency, Quorum, TOKEN_BYTES};
use crate::{Durability, QuorumMode};

use super::list::Position;
use super::report::ExplanationSink;

/// Idempotency token of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum TokenChoice {
    /// Generated for each write.
    #[default]
    Automatic,
    Given([u8; TOKEN_BYTES]),
    None,
}

/// Options of one request. Operations ignore options that do not concern them.
///
/// Quorums, durability and quorum mode default to the settings of the keyspace and the cluster.
///
/// ```
/// use std::time::Duration;
///
/// use coronet_net::Durability;
/// use coronet_net::client::RequestOptions;
///
/// let fast = RequestOptions::new()
///     .timeout(Duration::from_millis(50))
///     .durability(Durability::Buffered);
/// ```
#[derive(Debug, Clone, Default)]
pub struct RequestOptions {
    pub(super) r: Quorum,
    pub(super) w: Quorum,
    pub(super) consistency: Consistency,
    pub(super) timeout: Option<Duration>,
    pub(super) context: Vec<u8>,
    pub(super) token: TokenChoice,
    pub(super) max_retries: Option<u32>,
    pub(super) ttl: Option<Duration>,
    pub(super) explain: Option<ExplanationSink>,
    pub(super) is_linearizable: bool,
}

impl RequestOptions {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Read quorum: how many replicas must respond to a read.
    ///
    /// In strict mode with R + W > N, a read sees every write acknowledged before it.
    #[must_use]
    pub fn r(mut self, r: Quorum) -> Self {
        self.r = r;
        self
    }

    /// Write quorum: how many replicas must store a write before it is acknowledged. The remaining
    /// replicas receive it in the background.
    #[must_use]
    pub fn w(mut self, w: Quorum) -> Self {
        self.w = w;
        self
    }

    /// When a replica acknowledges a write: once it is synced to disk, or before, so that a power
    /// failure may lose it.
    #[must_use]
    pub fn durability(mut self, durability: Durability) -> Self {
        self.consistency.durability = Some(durability);
        self
    }

    /// Whether fallback replicas count toward the quorum.
    ///
    /// Sloppy requests succeed while replicas are unreachable, but R + W > N then guarantees
    /// nothing.
    #[must_use]
    pub fn quorum_mode(mut self, mode: QuorumMode) -> Self {
        self.consistency.mode = Some(mode);
        self
    }

    /// Lifetime of the written value, instead of that of the keyspace. Counts from the attempt
    /// that is applied. With [`Duration::MAX`] the value never expires, and with zero at once.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.ttl = Some(ttl);
        self
    }

    /// Resolves conflicts by timestamp: a read returns only the latest sibling, a write replaces
    /// all siblings. Without this option the keyspace decides.
    #[must_use]
    pub fn last_write_wins(mut self, enabled: bool) -> Self {
        self.consistency.lww = enabled;
        self
    }

    /// Makes a read monotonic: no later strict read with the same R misses what it returns.
    ///
    /// The read completes once N + 1 - R replicas have the value, which costs another round trip if
    /// replicas differ. It fails if too few can be reached.
    #[must_use]
    pub fn monotonic(mut self, enabled: bool) -> Self {
        self.consistency.monotonic = enabled;
        self
    }

    /// Fewest distinct racks that acknowledgments must come from; capped at 15.
    #[must_use]
    pub fn min_racks(mut self, racks: u8) -> Self {
        self.consistency.racks = racks.min(15);
        self
    }

    /// Longest duration of the request, retries included. Default:
    /// [`ClientBuilder::request_timeout`](super::ClientBuilder::request_timeout).
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Causal context of an earlier response for the same key. The write replaces exactly the
    /// siblings that response covers; concurrent ones survive.
    ///
    /// The node refuses a context of another key ([`ErrorCode::BadContext`](crate::ErrorCode)). An
    /// empty context makes the write blind.
    #[must_use]
    pub fn context(mut self, context: impl Into<Vec<u8>>) -> Self {
        self.context = context.into();
        self
    }

    /// Idempotency token of the write, instead of a generated one. It allows the application to
    /// repeat the write later, even from another process. Must be unique per write.
    #[must_use]
    pub fn token(mut self, token: [u8; TOKEN_BYTES]) -> Self {
        self.token = TokenChoice::Given(token);
        self
    }

    /// Sends the write without an idempotency token. The client then does not retry it once it may
    /// have been applied.
    #[must_use]
    pub fn without_token(mut self) -> Self {
        self.token = TokenChoice::None;
        self
    }

    /// Most retries of this request, instead of
    /// [`ClientBuilder::max_retries`](super::ClientBuilder::max_retries).
    ///
    /// Setting it also retries while too few replicas are reachable or no node knows the keyspace.
    /// Otherwise such a request fails once every node has refused it.
    #[must_use]
    pub fn max_retries(mut self, retries: u32) -> Self {
        self.max_retries = Some(retries);
        self
    }

    /// A copy without context and token, because an update sets both for each write.
    pub(super) fn for_update(&self) -> Self {
        let follows_w = self.r == Quorum::DEFAULT && self.w == Quorum::AVAILABLE;
        let r = if follows_w { self.w } else { self.r };
        Self { r, context: Vec::new(), token: TokenChoice::Automatic, ..self.clone() }
    }

    pub(super) fn to_linearizable(&self) -> Self {
        Self { is_linearizable: true, ..self.clone() }
    }

    pub(super) fn has_default_quorums(&self) -> bool {
        self.r == Quorum::DEFAULT && self.w == Quorum::DEFAULT
    }

    pub(super) fn context_bytes(&self) -> &[u8] {
        &self.context
    }
}

/// Options of a [`Listing`](super::Listing).
///
/// ```
/// use coronet_net::client::ListOptions;
///
/// // Fetches no more than 20 keys to return the first 10.
/// let options = ListOptions::new().page_size(10).pages_per_request(1);
/// ```
#[derive(Debug, Clone)]
pub struct ListOptions {
    pub(super) page_size: u32,
    pub(super) pages_per_request: u16,
    pub(super) start: Position,
    pub(super) request: RequestOptions,
}

impl Default for ListOptions {
    fn default() -> Self {
        Self {
            page_size: 1000,
            pages_per_request: 4,
            start: Position::default(),
            request: RequestOptions::default(),
        }
    }
}

impl ListOptions {
    /// Returns the default options: 4 pages of 1000 keys per request.
    pub fn new() -> Self {
        Self::default()
    }

    /// Most keys per page, 1 to 10,000; other values are clamped.
    #[must_use]
    pub fn page_size(mut self, keys: u32) -> Self {
        self.page_size = keys;
        self
    }

    /// Most pages per request, 1 to 64; other values are clamped. While the application consumes
    /// them, the next request is already under way.
    #[must_use]
    pub fn pages_per_request(mut self, pages: u16) -> Self {
        self.pages_per_request = pages;
        self
    }

    /// Resumes an earlier listing of the same prefix and keyspace.
    #[must_use]
    pub fn resume_from(mut self, position: Position) -> Self {
        self.start = position;
        self
    }

    /// Options of the requests that the listing sends. A timeout applies to each of them.
    #[must_use]
    pub fn request(mut self, options: RequestOptions) -> Self {
        self.request = options;
        self
    }
}
