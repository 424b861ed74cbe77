//! Chooses the way of a request for one key. Pure functions; ARCHITECTURE.md has their table.

use coronet_net::{ErrorCode, Mutation, MutationOp, QuorumMode};
use coronet_probe::{Bug, seeded};
use coronet_ring::consensus::Action;
use coronet_ring::coordinate::get::GetRequest;
use coronet_ring::coordinate::put::PutCoordinator;
use coronet_ring::quorum::{QuorumSize, ReplicaSet};
use coronet_ring::rpc::PutOptions;
use coronet_ring::rpc::operation::Terms;

use super::key_write::{KeyWrite, Verb};
use crate::node::message::Sequel;
use crate::node::request::{Order, Route};
use crate::node::shard::connections::MIN_LARGE_BYTES;
use crate::node::shard::error::RequestError;

/// Writes from this size on go to the first replica before any collision. The reports and twins of a
/// single one take seconds at 4 MB.
const MIN_ORDERED_BYTES: usize = 1 << 20;

/// What the settings of a keyspace and of the node say about a write.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct KeyspaceRules {
    /// The request takes a round although it has not asked for one.
    pub needs_round: bool,
    pub is_linearizable: bool,
    /// Concurrent writes of a key may be stored as one.
    pub can_combine_writes: bool,
}

/// What this node is to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Replica,
    /// A replica that may have lost the key.
    IncompleteReplica,
    /// A replica whose copy may lack an ordered write. Only a request for a single copy passes it.
    DoubtingReplica,
    Outsider,
}

/// The replicas of a key, as this core sees them.
#[derive(Debug, Clone, Copy)]
pub(super) struct Replicas<'a> {
    pub set: &'a ReplicaSet,
    pub role: Role,
    /// The control core would refuse a new request.
    pub is_overloaded: bool,
    /// The node has peers, whether they are replicas of this key or not.
    pub has_other_members: bool,
    /// The blind writes of the key keep colliding.
    pub is_contended: bool,
}

/// What a write has behind it. A write that has waited is planned again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    First,
    /// It has waited in the backlog.
    Admitted {
        /// This node is the first replica of the key.
        is_first_replica: bool,
    },
    /// It has waited for the disk or for a round.
    Second,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriteWay {
    /// The write waits for its turn, and then gets another plan.
    Backlog {
        can_be_absorbed: bool,
    },
    Round {
        terms: Terms,
        sequel: Option<Sequel>,
    },
    /// If the disk is full or busy and there is a fallback replica, a coordinator takes over.
    OnlyCopy {
        can_join_group: bool,
    },
    /// This core applies the write first. If it cannot, a coordinator takes over.
    Issuer {
        can_join_group: bool,
    },
    /// The coordinator chooses the issuing replica, or refuses the write.
    Coordinator {
        is_for_first_replica: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadWay {
    Round,
    /// The copy of this node is enough.
    OwnCopy,
    /// Other replicas confirm the copy of this node. If they do not, a coordinator takes over, or for
    /// an ordered read a round.
    Confirmation,
    Coordinator,
}

/// Who gives a plain write its dot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Issuing {
    OnlyCopy,
    FirstCopy,
    Elsewhere,
}

/// Gives an ordered read its quorum.
#[inline(always)]
pub(super) fn ask_majority(get: &mut GetRequest) {
    (get.quorum, get.mode, get.monotonic) = (QuorumSize::Quorum, QuorumMode::Strict, true);
}

/// `get` has the [quorum](ask_majority) of its order.
#[inline(always)]
pub(super) fn plan_read(get: &GetRequest, order: Order, set: &ReplicaSet, role: Role) -> ReadWay {
    // Such a read also buries the proposals that it does not return.
    if order == Order::Requested {
        return ReadWay::Round;
    }
    if matches!(role, Role::IncompleteReplica | Role::Outsider) {
        return ReadWay::Coordinator;
    }
    let nodes = &set.replicas;
    // A sloppy read also goes to the fallbacks of unreachable replicas.
    let is_complete = get.mode == QuorumMode::Strict || nodes.iter().all(|peer| peer.alive);
    let is_enough = get.quorum.count_awaited(nodes.len(), nodes.len()) == Some(1) && is_complete;
    match is_enough && (!get.monotonic || has_single_copy(set)) {
        true => ReadWay::OwnCopy,
        false if role == Role::DoubtingReplica => ReadWay::Coordinator,
        false => ReadWay::Confirmation,
    }
}

#[inline(always)]
pub(super) fn plan_write(
    write: &KeyWrite<'_>,
    (route, pass): (Route, Pass),
    keyspace: KeyspaceRules,
    replicas: &Replicas<'_>,
) -> Result<WriteWay, RequestError> {
    let is_unordered = route.order == Order::Unordered;
    let is_blind_overwrite = || is_blind_overwrite(write) && !keyspace.needs_round;
    if pass == Pass::First
        && can_use_backlog(route, replicas.has_other_members)
        && (write.bytes >= MIN_LARGE_BYTES || (replicas.is_contended && is_blind_overwrite()))
    {
        let can_be_absorbed = is_blind_overwrite() && keyspace.can_combine_writes;
        return Ok(WriteWay::Backlog { can_be_absorbed });
    }
    if write.verb == Verb::Conditional
        || (is_unordered && keyspace.needs_round && !seeded(Bug::OrderedWriteIsPlain))
    {
        let terms = choose_terms(write, route, keyspace, replicas.set)?;
        return Ok(WriteWay::Round { terms, sequel: None });
    }
    if is_unordered && write.verb == Verb::Delete && can_order_deletion(write, replicas.set) {
        let terms = choose_terms(write, route, keyspace, replicas.set)?;
        return Ok(WriteWay::Round { terms, sequel: Some(Sequel::PlainDeletion) });
    }
    if is_unordered
        && write.repetition.is_some()
        && let Some(way) = plan_agreement(write, keyspace, replicas.set)
    {
        return Ok(way);
    }
    // Without a token, a leader that is late could apply the deletion a second time.
    if route.order == Order::AbandonedInDoubt && write.token.is_none() {
        return Err(RequestError::overloaded());
    }
    let can_join_group = matches!(write.verb, Verb::Mutate)
        && !write.is_retry
        && write.repetition.is_none()
        && !route.is_explained
        && keyspace.can_combine_writes;
    let is_for_first_replica = pass == Pass::Admitted { is_first_replica: false }
        && is_blind_overwrite()
        && can_avoid_collision(write, replicas);
    Ok(match choose_issuing(&write.options, replicas) {
        Issuing::OnlyCopy => WriteWay::OnlyCopy { can_join_group },
        // The coordinator of a repeated write looks for an earlier attempt first.
        Issuing::FirstCopy if write.repetition.is_none() && !is_for_first_replica => {
            WriteWay::Issuer { can_join_group }
        }
        Issuing::FirstCopy | Issuing::Elsewhere => WriteWay::Coordinator { is_for_first_replica },
    })
}

/// On a single node the engine admits large writes, and retains the order of a connection's writes.
/// An explanation shows the steps of its own write.
#[inline]
pub(super) fn can_use_backlog(route: Route, has_other_members: bool) -> bool {
    has_other_members && !route.is_explained
}

#[inline(always)]
pub(super) fn choose_issuing(options: &PutOptions, replicas: &Replicas<'_>) -> Issuing {
    match replicas.role {
        Role::Outsider => Issuing::Elsewhere,
        _ if !PutCoordinator::can_succeed(options, replicas.set) => Issuing::Elsewhere,
        _ if has_single_copy(replicas.set) => Issuing::OnlyCopy,
        // Once this core has applied a write, an overloaded control core could no longer refuse it.
        Role::Replica if !replicas.is_overloaded => Issuing::FirstCopy,
        Role::DoubtingReplica if !replicas.is_overloaded && awaits_one(options, replicas.set) => {
            Issuing::FirstCopy
        }
        Role::Replica | Role::IncompleteReplica | Role::DoubtingReplica => Issuing::Elsewhere,
    }
}

#[inline(always)]
fn has_single_copy(set: &ReplicaSet) -> bool {
    set.replicas.len() == 1 && set.moving.is_empty()
}

fn awaits_one(options: &PutOptions, set: &ReplicaSet) -> bool {
    options.quorum.count_awaited(set.replicas.len(), set.replicas.len()) == Some(1)
}

fn count_majority(set: &ReplicaSet) -> usize {
    set.replicas.len() / 2 + 1
}

/// Whether this is the first attempt of a PUT that replaces whatever its key has.
fn is_blind_overwrite(write: &KeyWrite<'_>) -> bool {
    write.verb == Verb::Put
        && write.context.is_none()
        && write.rules.replace
        && !(write.is_retry || write.has_given_token || write.rules.if_unchanged)
}

/// Whether the first replica is to issue a blind write. The write needs a token to fail over, and one
/// that asks for a single copy waits for no other node.
fn can_avoid_collision(write: &KeyWrite<'_>, replicas: &Replicas<'_>) -> bool {
    let peers = &replicas.set.replicas;
    (replicas.is_contended || write.bytes >= MIN_ORDERED_BYTES)
        && write.token.is_some()
        && write.options.quorum.count_required(peers.len()) > Some(1)
        && peers.iter().all(|peer| peer.alive)
}

/// Whether the write deletes whatever its key has, and a majority is reachable. As a plain write it
/// would miss a simultaneous conditional one, which would then outlive it.
fn can_order_deletion(write: &KeyWrite<'_>, set: &ReplicaSet) -> bool {
    let quorum = match write.options.quorum {
        QuorumSize::AVAILABLE => QuorumSize::Quorum,
        named => named,
    };
    write.context.is_none()
        && write.rules.replace
        && !seeded(Bug::DeletionPassesConditions)
        // The only replica of a key decides conditions under the lock that a deletion takes, too.
        && !has_single_copy(set)
        && quorum.count_required(set.replicas.len()) >= Some(count_majority(set))
        && PutCoordinator::can_succeed(
            &PutOptions { quorum, mode: QuorumMode::Strict, ..write.options },
            set,
        )
}

/// The replicas agree on a mutation with a token of the application (decision 0060), which repeats
/// the token after "in doubt". If a single replica had applied the first attempt, the two could meet
/// after their receipts are gone, and both would count.
///
/// `None` for a plain write, also for one that is invalid or unavailable: its coordinator says why.
#[cold]
fn plan_agreement(
    write: &KeyWrite<'_>,
    keyspace: KeyspaceRules,
    set: &ReplicaSet,
) -> Option<WriteWay> {
    // A retry only looks for its receipt, and twins of a removal or touch add nothing.
    let can_add_twin = write.verb == Verb::Mutate
        && write.has_given_token
        && !write.is_retry
        && Mutation::decode(&write.value)
            .is_ok_and(|it| !it.is_removal() && it.op != MutationOp::Touch);
    if !can_add_twin || seeded(Bug::GivenTokenNotAgreed) {
        return None;
    }
    let (options, majority) = (&write.options, count_majority(set));
    let required = options.quorum.count_required(set.replicas.len())?;
    let is_strict = options.mode == QuorumMode::Strict || set.fallbacks.is_empty();
    // Other writes must succeed without a majority of the replicas.
    let needs_majority = is_strict && majority > 1 && required >= majority;
    if !needs_majority || !PutCoordinator::can_succeed(options, set) {
        return None;
    }
    let is_enough = required == majority && options.min_racks <= 1 && set.moving.is_empty();
    let sequel = (!is_enough).then_some(Sequel::Spread);
    Some(WriteWay::Round { terms: build_terms(write, keyspace), sequel })
}

/// The terms of a round that needs only a majority.
fn build_terms(write: &KeyWrite<'_>, keyspace: KeyspaceRules) -> Terms {
    let is_restore = write.verb == Verb::Restore;
    Terms {
        lifetime: write.lifetime,
        is_linearizable: keyspace.is_linearizable,
        is_restore,
        can_share: keyspace.can_combine_writes && !is_restore,
        ..Terms::default()
    }
}

/// A plain write does to the current object what it would do to the copy of its issuing replica.
#[inline(never)]
fn choose_terms(
    write: &KeyWrite<'_>,
    route: Route,
    keyspace: KeyspaceRules,
    set: &ReplicaSet,
) -> Result<Terms, RequestError> {
    let terms = build_terms(write, keyspace);
    let invalid = |text| Err(RequestError::new(ErrorCode::InvalidArgument, text));
    let spares_unseen = match write.verb {
        Verb::Restore | Verb::Touch => true,
        Verb::Put => !write.rules.replace,
        Verb::Delete => !write.rules.replace && write.context.is_some(),
        Verb::Mutate => write.context.is_some(),
        Verb::Conditional if write.options.min_racks > 1 => return Err(refuse_racks()),
        // Only that front end checks the setting and the rights.
        Verb::Conditional
            if !route.is_redis() && matches!(write.action(), Some(Action::Script(_))) =>
        {
            return invalid("only Redis clients can send scripts");
        }
        // RESP names a W for the commands that Redis clients know as plain ones.
        Verb::Conditional if route.is_redis() && write.has_named_quorum => false,
        Verb::Conditional => return Ok(terms),
    };
    let is_dated = !spares_unseen && write.verb != Verb::Mutate;
    require_quorum(Terms { spares_unseen, is_dated, ..terms }, &write.options, set)
}

pub(super) fn refuse_racks() -> RequestError {
    let text = "a conditional request waits for a majority on any racks: omit the racks";
    RequestError::new(ErrorCode::InvalidArgument, text)
}

/// Adds what a write asks for beyond a majority, or refuses it.
fn require_quorum(
    mut terms: Terms,
    options: &PutOptions,
    set: &ReplicaSet,
) -> Result<Terms, RequestError> {
    let options = PutOptions { mode: QuorumMode::Strict, ..*options };
    let Some(required) = options.quorum.count_required(set.replicas.len()) else {
        return Err((&options.quorum.to_out_of_range_error(set.replicas.len())).into());
    };
    if required > count_majority(set) {
        terms.min_acks = u8::try_from(required).unwrap_or(u8::MAX);
    }
    if options.min_racks > 1 {
        terms.min_racks = options.min_racks;
    }
    terms.can_share &= !terms.needs_spread();
    if terms.needs_spread() && !PutCoordinator::can_succeed(&options, set) {
        let racks = match terms.min_racks {
            0 => String::new(),
            racks => format!(" on {racks} racks"),
        };
        let text = format!(
            "too few replicas are reachable for W = {required}{racks}: retry when more are back, \
             or ask for a majority, as with `--w quorum`"
        );
        return Err(RequestError::new(ErrorCode::NotEnoughReplicas, text));
    }
    Ok(terms)
}

#[cfg(test)]
mod tests;
