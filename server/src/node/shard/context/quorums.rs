//! Quorums and deadlines of requests, and whether this core can serve a request alone.

use std::rc::Rc;
use std::time::Duration;

use coronet_lsm::env::Nanos;
use coronet_net::{ErrorCode, Quorum, RequestHeader};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::quorum::{QuorumSize, ReplicaSet};
use coronet_ring::rpc::PutOptions;
use coronet_ring::{Replication, Subpartition};

use super::Context;
use crate::node::shard::error::RequestError;
use crate::node::{NodeEnv, to_micros};

/// Timeout of requests that carry no deadline.
pub(in crate::node::shard) const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for the issuing replica before a write tries another one.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause before a read is hedged.
pub(in crate::node::shard) const HEDGE_DELAY: Duration = Duration::from_millis(20);
/// Pause before a read goes to all replicas. Far above the latency of a healthy replica, far below
/// what a user notices: a stuck replica costs this delay.
pub(in crate::node::shard) const READ_FAILOVER_DELAY: Duration = Duration::from_millis(100);

/// Under an overload all reads take `wait`, and their hedges and failovers would only add to it. The
/// wait swings with the queue, so each read gets a quarter of its time. It retains half for a stuck replica.
pub(in crate::node::shard) fn postpone_failover(get: &mut GetRequest, wait: Duration, now: Nanos) {
    let latest = to_micros(now).midpoint(get.deadline);
    let at = to_micros(now.after(3 * wait)).max(to_micros(now).midpoint(latest)).min(latest);
    (get.hedge_at, get.failover_at) = (get.hedge_at.max(at), get.failover_at.max(at));
}

/// What a keyspace prescribes for requests that name no quorum.
#[derive(Clone, Copy)]
pub(in crate::node::shard) struct QuorumDefaults {
    pub n: u8,
    /// R and W; `None`: a majority of the replicas.
    pub quorums: Option<(u8, u8)>,
}

impl QuorumDefaults {
    pub fn has_available(self) -> bool {
        self.quorums.is_some_and(|(r, w)| [r, w].contains(&Quorum::AVAILABLE.0))
    }

    /// W of a request that names none.
    pub fn to_write_quorum(self) -> QuorumSize {
        to_quorum_size(Quorum::DEFAULT, self.quorums.map(|(_, w)| w), self.n)
    }

    /// Whether the keyspace, or else the request, asks to be served without a majority.
    pub fn is_below_majority(self, named: Quorum, replicas: usize) -> bool {
        let quorum = match named {
            Quorum::DEFAULT if self.has_available() => return true,
            Quorum::DEFAULT => self.to_write_quorum(),
            named => to_quorum_size(named, None, self.n),
        };
        quorum == QuorumSize::AVAILABLE
            || quorum.count_required(replicas).is_some_and(|count| count <= replicas / 2)
    }
}

/// `default` is R or W of the keyspace, `n` its N.
#[inline]
fn to_quorum_size(quorum: Quorum, default: Option<u8>, n: u8) -> QuorumSize {
    match quorum {
        Quorum::DEFAULT if default == Some(Quorum::AVAILABLE.0) => QuorumSize::AVAILABLE,
        Quorum::DEFAULT => {
            default.map_or(QuorumSize::Quorum, |count| QuorumSize::from_setting(count, n))
        }
        Quorum::AVAILABLE if seeded(Bug::AvailableNeedsMajority) => QuorumSize::Quorum,
        Quorum::AVAILABLE => QuorumSize::AVAILABLE,
        Quorum::MAJORITY => QuorumSize::Quorum,
        Quorum::ALL => QuorumSize::All,
        Quorum(count) => QuorumSize::Count(count),
    }
}

fn describe_missing_nodes(missing: &[String]) -> String {
    if missing.is_empty() {
        return "the cluster is not bootstrapped yet: `coronet status` says what to do".to_owned();
    }
    let missing = missing.join(", ");
    format!("the cluster is not bootstrapped yet: waiting for the initial nodes {missing}")
}

/// When the coordinator gives up, in microseconds on the node's monotonic clock.
pub(in crate::node::shard) fn compute_deadline(header: &RequestHeader, arrived: Nanos) -> u64 {
    let timeout = match header.deadline_us {
        0 => DEFAULT_REQUEST_TIMEOUT,
        micros => Duration::from_micros(u64::from(micros)),
    };
    to_micros(arrived.after(timeout))
}

impl<E: NodeEnv> Context<E> {
    pub fn resolve_read_quorum(
        &self,
        header: &RequestHeader,
        defaults: QuorumDefaults,
    ) -> QuorumSize {
        to_quorum_size(header.r, defaults.quorums.map(|(r, _)| r), defaults.n)
    }

    pub fn build_get_request(
        &self,
        header: &RequestHeader,
        defaults: QuorumDefaults,
        arrived: Nanos,
        now: Nanos,
    ) -> GetRequest {
        GetRequest {
            quorum: self.resolve_read_quorum(header, defaults),
            mode: header.consistency.mode.unwrap_or(self.live.get().quorum_mode),
            monotonic: header.consistency.monotonic,
            deadline: compute_deadline(header, arrived),
            hedge_at: to_micros(now.after(HEDGE_DELAY)),
            failover_at: to_micros(now.after(READ_FAILOVER_DELAY)),
        }
    }

    pub fn build_put_options(
        &self,
        header: &RequestHeader,
        defaults: QuorumDefaults,
        arrived: Nanos,
    ) -> PutOptions {
        PutOptions {
            quorum: to_quorum_size(header.w, defaults.quorums.map(|(_, w)| w), defaults.n),
            min_racks: header.consistency.racks,
            mode: header.consistency.mode.unwrap_or(self.live.get().quorum_mode),
            durability: header.consistency.durability.unwrap_or(self.live.get().durability),
            deadline: compute_deadline(header, arrived),
            apply_timeout: u64::try_from(APPLY_TIMEOUT.as_micros()).unwrap_or(u64::MAX),
        }
    }

    /// Fails until this node knows the placement.
    #[inline]
    pub fn require_replicas(
        &self,
        subpartition: Subpartition,
        replication: Replication,
    ) -> Result<Rc<ReplicaSet>, RequestError> {
        let replicas = self.replicas(subpartition, replication);
        if replicas.replicas.is_empty() {
            return Err(self.refuse_without_placement());
        }
        Ok(replicas)
    }

    #[cold]
    pub fn refuse_without_placement(&self) -> RequestError {
        let text = describe_missing_nodes(self.replica_sets.borrow().missing_nodes());
        RequestError::new(ErrorCode::NotEnoughReplicas, text)
    }
}

#[cfg(test)]
mod tests {
    use coronet_ring::quorum::QuorumMode;

    use super::*;

    #[test]
    fn default_majority_tolerates_a_failure_with_fewer_nodes_than_replicas() {
        let of_three_nodes =
            |default| to_quorum_size(Quorum::DEFAULT, Some(default), 5).count_required(3);
        assert_eq!([1, 3, 5].map(of_three_nodes), [Some(1), Some(2), Some(3)]);
    }

    #[test]
    fn overloaded_read_asks_other_replicas_after_three_waits_within_a_quarter_and_half_of_its_time()
    {
        for (wait_millis, expected) in [(5, [500, 500]), (200, [600, 600]), (900, [1000, 1000])] {
            let mut get = GetRequest {
                quorum: QuorumSize::AVAILABLE,
                mode: QuorumMode::Strict,
                monotonic: false,
                deadline: 2_000_000,
                hedge_at: 20_000,
                failover_at: 100_000,
            };
            postpone_failover(&mut get, Duration::from_millis(wait_millis), Nanos(0));
            assert_eq!([get.hedge_at, get.failover_at], expected.map(|millis| millis * 1000));
        }
    }
}
