//! What a client has done since it connected.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Client;

/// The counters of a client and its clones, from [`Client::counters`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClientCounters<T = u64> {
    /// Requests, without their retries.
    pub requests: T,
    /// Requests that have ended with an error.
    pub failures: T,
    /// Further attempts of requests, after a failure or "busy".
    pub retries: T,
    /// Attempts that have ended as "busy".
    pub busy_replies: T,
    /// Attempts whose node was unreachable, too slow or shutting down.
    pub node_failures: T,
    /// Reads that have asked a second node.
    pub hedges: T,
    /// Those that it has answered first.
    pub hedges_won: T,
}

impl ClientCounters {
    /// Each counter with the name of its field, as for a system of metrics.
    pub fn to_pairs(&self) -> [(&'static str, u64); 7] {
        [
            ("requests", self.requests),
            ("failures", self.failures),
            ("retries", self.retries),
            ("busy_replies", self.busy_replies),
            ("node_failures", self.node_failures),
            ("hedges", self.hedges),
            ("hedges_won", self.hedges_won),
        ]
    }
}

impl Client {
    /// Returns the counters of this client, which its clones and other keyspaces share. Sends no request.
    pub fn counters(&self) -> ClientCounters {
        let shared = &self.inner.cluster().counters;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ClientCounters {
            requests: read(&shared.requests),
            failures: read(&shared.failures),
            retries: read(&shared.retries),
            busy_replies: read(&shared.busy_replies),
            node_failures: read(&shared.node_failures),
            hedges: read(&shared.hedges),
            hedges_won: read(&shared.hedges_won),
        }
    }
}

pub(super) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}
