//! Probability that a read misses an earlier acknowledged write where R + W <= N.
//!
//! After "Probabilistically bounded staleness for practical partial quorums" (Bailis et al., VLDB
//! 2012): message delays are drawn from measured ones, and the probability is the share of trials
//! in which no replica that is read has received the write. Coronet's requests differ from the
//! paper's:
//!
//! * one replica, the coordinator itself if it is one, applies a write first; then the coordinator
//!   sends the result to the others;
//! * a read queries exactly R replicas, the coordinator itself first, then in preference-list
//!   order;
//! * requests of a node to itself take no network time, and a copy is visible once committed.

use coronet_ring::NodeId;
use coronet_sim::Rng;

const TRIALS_PER_READ: u32 = 64;
/// Minimum commit time, and maximum of the random part that is added to it. A durable write takes
/// one write and one sync of the simulated disk, and waits up to as long for the group commit
/// before it; a buffered write does not wait for a sync.
const DURABLE_COMMIT_MICROS: (u64, u64) = (240, 240);
const BUFFERED_COMMIT_MICROS: (u64, u64) = (0, 80);

/// A read that started after a write of the same key was acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadAfterWrite {
    /// Coordinator of the write.
    pub written_by: NodeId,
    /// Coordinator of the read.
    pub read_by: NodeId,
    pub w: u8,
    /// Replicas that responded to the read.
    pub r: u8,
    pub is_durable: bool,
    /// Time from the acknowledgment to the read request, microseconds.
    pub later: u64,
}

/// Probability that the read is stale, in millionths. `delays` are measured delays of messages
/// between nodes, microseconds.
pub fn estimate_staleness(
    access: &ReadAfterWrite,
    preference_list: &[NodeId],
    delays: &[u64],
    rng: &mut Rng,
) -> u64 {
    if preference_list.is_empty() || delays.is_empty() {
        return 0;
    }
    let mut stale = 0;
    for _ in 0..TRIALS_PER_READ {
        stale += u64::from(is_stale_in_trial(access, preference_list, delays, rng));
    }
    stale * 1_000_000 / u64::from(TRIALS_PER_READ)
}

fn draw_delay(from: NodeId, to: NodeId, delays: &[u64], rng: &mut Rng) -> u64 {
    match from == to {
        true => 0,
        false => delays[rng.index(delays.len())],
    }
}

/// Simulates the write and the read once, with random delays.
fn is_stale_in_trial(
    access: &ReadAfterWrite,
    preference_list: &[NodeId],
    delays: &[u64],
    rng: &mut Rng,
) -> bool {
    let by = access.written_by;
    let (min, extra) =
        if access.is_durable { DURABLE_COMMIT_MICROS } else { BUFFERED_COMMIT_MICROS };
    let issuer = if preference_list.contains(&by) { by } else { preference_list[0] };
    let request_arrived = draw_delay(by, issuer, delays, rng);
    let issuer_responded = request_arrived + draw_delay(issuer, by, delays, rng);
    let mut visible = Vec::new();
    let mut acknowledged = Vec::new();
    for replica in preference_list {
        let arrives = if *replica == issuer {
            request_arrived
        } else {
            issuer_responded + draw_delay(by, *replica, delays, rng)
        };
        let commits = arrives + min + rng.below(extra + 1);
        visible.push(commits);
        acknowledged.push(commits + draw_delay(*replica, by, delays, rng));
    }
    acknowledged.sort_unstable();
    let acked_at = acknowledged[usize::from(access.w).clamp(1, preference_list.len()) - 1];
    let read_at = acked_at + access.later;
    let mut order: Vec<usize> = (0..preference_list.len()).collect();
    order.sort_by_key(|at| preference_list[*at] != access.read_by);
    let read_from = order.into_iter().take(usize::from(access.r));
    !read_from.into_iter().any(|at| {
        read_at + draw_delay(access.read_by, preference_list[at], delays, rng) >= visible[at]
    })
}
