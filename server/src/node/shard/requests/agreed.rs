//! Which plain writes the replicas agree on, like conditional ones: deletions without a context,
//! and mutations with a token of the application (decision 0060).
//!
//! An application repeats its token after "in doubt". If a single replica had applied the first
//! attempt, the two could meet after their receipts are gone, and both would count.

use coronet_net::codec::Request;
use coronet_net::{Mutation, MutationOp, QuorumMode, RequestFlags};
use coronet_probe::{Bug, seeded};
use coronet_ring::Conflicts;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::QuorumSize;
use coronet_ring::rpc::PutOptions;

use super::router::RoutedRequest;
use crate::node::shard::context::Context;
use crate::node::shard::object_view::resolve_conflict_policy;
use crate::node::{BlindWrites, NodeEnv};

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
    let defaults = keyspace.quorum_defaults();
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

/// Whether the request deletes whatever its key has, and a majority is reachable. As a plain write it
/// would miss a simultaneous conditional one, which would then outlive it.
pub(super) fn can_order_deletion<E: NodeEnv>(
    context: &Context<E>,
    routed: &RoutedRequest<'_, E>,
) -> bool {
    let RoutedRequest { request, keyspace, key } = *routed;
    let is_blind = matches!(request.body, Request::Delete(delete) if delete.context.is_empty())
        && (context.live().blind_writes == BlindWrites::Replace
            || resolve_conflict_policy(request.header, keyspace.conflicts)
                == Conflicts::LastWriteWins);
    if !is_blind || seeded(Bug::DeletionPassesConditions) {
        return false;
    }
    let set = context.replicas(key.leaf, keyspace.replication());
    let replicas = set.replicas.len();
    let options =
        context.build_put_options(request.header, keyspace.quorum_defaults(), request.now);
    let quorum =
        if options.quorum == QuorumSize::AVAILABLE { QuorumSize::Quorum } else { options.quorum };
    // The only replica of a key decides conditions under the lock that a deletion takes, too.
    (replicas > 1 || !set.moving.is_empty())
        && quorum.count_required(replicas).is_some_and(|count| count > replicas / 2)
        && PutCoordinator::can_succeed(
            &PutOptions { quorum, mode: QuorumMode::Strict, ..options },
            &set,
        )
}
