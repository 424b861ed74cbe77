//! Which mutations the replicas agree on, like conditional writes (decision 0060).
//!
//! An application repeats its token after "in doubt". If a single replica had applied the first
//! attempt, the two could meet after their receipts are gone, and both would count.

use coronet_net::codec::Request;
use coronet_net::{Mutation, MutationOp, QuorumMode, RequestFlags};
use coronet_probe::{Bug, seeded};
use coronet_ring::coordinate::put::PutCoordinator;

use super::router::RoutedRequest;
use crate::node::NodeEnv;
use crate::node::shard::context::Context;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Agreement {
    /// The majority of the round is the quorum.
    Enough,
    /// The request asks for more nodes or for racks, so a retry spreads the result.
    BeforeSpread,
}

/// `None` for a plain write, also for one that is invalid or unavailable: that path says why.
#[cold]
pub(super) fn choose_agreement<E: NodeEnv>(
    context: &Context<E>,
    routed: &RoutedRequest<'_, E>,
) -> Option<Agreement> {
    let RoutedRequest { request, keyspace, key } = *routed;
    let (Request::Mutate(put), Some(_)) = (&request.body, request.token) else { return None };
    let flags = request.header.flags;
    // A retry only looks for its receipt, and twins of a removal or touch add nothing.
    let can_add_twin = !flags.contains(RequestFlags::RETRY)
        && Mutation::decode(put.value)
            .is_ok_and(|it| !it.is_removal() && it.op != MutationOp::Touch);
    if !can_add_twin || seeded(Bug::GivenTokenNotAgreed) {
        return None;
    }
    // Redis clients choose no tokens.
    let defaults = keyspace.quorum_defaults(false);
    let options = context.build_put_options(request.header, defaults, request.now);
    let set = context.replicas(key.leaf, keyspace.replication());
    let required = options.quorum.count_required(set.replicas.len())?;
    let majority = set.replicas.len() / 2 + 1;
    let is_strict = options.mode == QuorumMode::Strict || set.fallbacks.is_empty();
    // Other writes must succeed without a majority of the replicas.
    let needs_majority = is_strict && majority > 1 && required >= majority;
    if !needs_majority || !PutCoordinator::can_succeed(&options, &set) {
        return None;
    }
    let is_enough = required == majority && options.min_racks <= 1 && set.moving.is_empty();
    Some(if is_enough { Agreement::Enough } else { Agreement::BeforeSpread })
}
