//! Requests succeed in time while a majority of the replicas is healthy.
//!
//! The nemesis records when each fault may disturb a host or the network. A request that a healthy
//! node coordinates must succeed within [`MAX_LATENCY`] if fewer than N/2 hosts are disturbed in
//! the meantime. This includes hosts whose disk or data core hangs while the rest of the node
//! responds.

use std::collections::BTreeSet;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::ErrorCode;
use coronet_probe::{Mark, count_marks};

/// Bound on the virtual time of a request. A stuck replica costs a read 100 ms and a write 500 ms.
pub const MAX_LATENCY: Duration = Duration::from_millis(1_900);
/// Time after a fault until the cluster has recovered from it.
const RECOVERY_TIME: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultScope {
    Host(usize),
    /// All links.
    Network,
}

#[derive(Debug)]
struct Disturbance {
    scope: FaultScope,
    from: Nanos,
    until: Nanos,
    /// A host without which the cluster is free of this fault.
    culprit: Option<usize>,
}

impl Disturbance {
    fn is_active_during(&self, from: Nanos, until: Nanos) -> bool {
        self.from <= until && from <= self.until
    }

    fn is_open_in(&self, scope: FaultScope) -> bool {
        self.scope == scope && self.until.0 == u64::MAX
    }
}

/// When faults may disturb requests.
#[derive(Debug, Default)]
pub struct Disturbances {
    faults: Vec<Disturbance>,
    /// Set when partitions move: their data can fill the tiny buffers of the simulated engines, and
    /// clients retry the writes that are refused as busy.
    pub may_be_busy: bool,
    /// How many writes a WAL has refused, and when the last of these was noticed.
    wal_refusals: (u64, Option<Nanos>),
}

impl Disturbances {
    pub fn notice_wal_refusals(&mut self, now: Nanos) {
        let count = count_marks(Mark::WalOutrun);
        if count > self.wal_refusals.0 {
            self.wal_refusals = (count, Some(now));
        }
    }

    /// Whether a request that ends now may have been refused as busy. A simulated WAL has prepared
    /// room for some 30 syncs, which a burst can use up before a healthy disk has prepared more.
    pub(super) fn can_be_busy(&self, since: Nanos) -> bool {
        let (noticed, at) = self.wal_refusals;
        self.may_be_busy || at >= Some(since) || count_marks(Mark::WalOutrun) > noticed
    }

    /// Records a fault; `end` is `None` while its end is not known.
    pub fn begin(&mut self, scope: FaultScope, from: Nanos, end: Option<Nanos>) {
        let until = end.map_or(Nanos(u64::MAX), |end| end.after(RECOVERY_TIME));
        let culprit = match scope {
            FaultScope::Host(host) => Some(host),
            FaultScope::Network => None,
        };
        self.faults.push(Disturbance { scope, from, until, culprit });
    }

    /// The fault that was recorded last disturbs only these links.
    pub(super) fn narrow_last(&mut self, links: &[(usize, usize)]) {
        let mut ends = links.iter().take(1).flat_map(|(from, to)| [*from, *to]);
        if let Some(last) = self.faults.last_mut() {
            last.culprit = ends.find(|end| links.iter().all(|(from, to)| from == end || to == end));
        }
    }

    /// The hosts without which the cluster is healthy in the given span; `None` if unknown.
    pub(super) fn find_culprits(&self, from: Nanos, until: Nanos) -> Option<BTreeSet<usize>> {
        let meanwhile = self.faults.iter().filter(|fault| fault.is_active_during(from, until));
        meanwhile.map(|fault| fault.culprit).collect()
    }

    /// Whether the process and the disk of a host work in the given span.
    pub(super) fn is_host_healthy(&self, host: usize, from: Nanos, until: Nanos) -> bool {
        let mut meanwhile = self.faults.iter().filter(|fault| fault.is_active_during(from, until));
        meanwhile.all(|fault| fault.scope != FaultScope::Host(host))
    }

    /// Ends the faults of a scope that have no end yet.
    pub fn end(&mut self, scope: FaultScope, now: Nanos) {
        for disturbance in self.faults.iter_mut().filter(|fault| fault.is_open_in(scope)) {
            disturbance.until = now.after(RECOVERY_TIME);
        }
    }

    /// Whether every key has a majority of `replicas` on hosts that no fault disturbs in the given
    /// span, and `coordinator` is such a host.
    fn has_healthy_majority(
        &self,
        coordinator: usize,
        replicas: u8,
        from: Nanos,
        until: Nanos,
    ) -> bool {
        let meanwhile = self.faults.iter().filter(|fault| fault.is_active_during(from, until));
        let scopes: BTreeSet<FaultScope> = meanwhile.map(|disturbance| disturbance.scope).collect();
        let spare = usize::from(replicas.saturating_sub(replicas / 2 + 1));
        !scopes.contains(&FaultScope::Network)
            && !scopes.contains(&FaultScope::Host(coordinator))
            && scopes.len() <= spare
    }
}

/// A request that needs at most a majority of the replicas.
#[derive(Debug)]
pub struct MajorityRequest {
    /// "read" or "write".
    pub what: &'static str,
    /// Host of the coordinator; `None` if unknown.
    pub coordinator: Option<usize>,
    pub since: Nanos,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    Success,
    Refused(ErrorCode),
    /// The client stopped waiting, or the connection broke.
    NoResponse,
}

impl Ending {
    /// Whether the request itself is the reason for its failure.
    fn is_client_error(self) -> bool {
        let Ending::Refused(code) = self else { return false };
        // A repeated write is too old once others may have written the key.
        matches!(code, ErrorCode::InvalidArgument | ErrorCode::ValueTooLarge | ErrorCode::TooOld)
    }
}

impl Disturbances {
    /// Describes why a request should have done better.
    pub fn find_violation(
        &self,
        request: &MajorityRequest,
        ending: Ending,
        now: Nanos,
        replicas: u8,
    ) -> Option<String> {
        let took = now.since(request.since);
        let is_late = took > MAX_LATENCY;
        let is_excused =
            self.can_be_busy(request.since) && ending == Ending::Refused(ErrorCode::Busy);
        let has_failed = ending != Ending::Success && !ending.is_client_error() && !is_excused;
        // A client may stop waiting at any time.
        if !is_late && (!has_failed || ending == Ending::NoResponse) {
            return None;
        }
        self.has_healthy_majority(request.coordinator?, replicas, request.since, now).then(|| {
            let what = request.what;
            let millis = took.as_millis();
            format!(
                "availability: {ending:?} after {millis} ms for a {what} of a majority, although a \
                 majority of the replicas was healthy"
            )
        })
    }
}
