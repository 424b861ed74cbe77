use coronet_ring::causality::repetition::Repetition;
use coronet_ring::causality::rules::WriteRules;
use coronet_ring::quorum::Peer;
use coronet_ring::rpc::Durability;
use coronet_ring::{CausalContext, Conflicts, NodeId};

use super::*;
use crate::node::request::Protocol;

/// A small blind PUT at a replica of three healthy ones.
struct Case {
    write: KeyWrite<'static>,
    route: Route,
    pass: Pass,
    keyspace: KeyspaceRules,
    alive: Vec<bool>,
    role: Role,
    is_overloaded: bool,
    is_contended: bool,
}

fn build_set(alive: &[bool]) -> ReplicaSet {
    let peers =
        (0..).zip(alive).map(|(id, alive)| Peer { node: NodeId(id), rack: 0, alive: *alive });
    ReplicaSet { replicas: peers.collect(), ..ReplicaSet::default() }
}

fn plan(change: impl FnOnce(&mut Case)) -> Result<WriteWay, ErrorCode> {
    let options = PutOptions {
        quorum: QuorumSize::Quorum,
        min_racks: 0,
        mode: QuorumMode::Strict,
        durability: Durability::Durable,
        deadline: 1,
        apply_timeout: 1,
    };
    let write = KeyWrite {
        verb: Verb::Put,
        value: Mutation::increment(1).encode().into(),
        encoded_context: Vec::new().into(),
        context: None,
        rules: WriteRules { replace: true, ..WriteRules::default() },
        conflicts: Conflicts::Siblings,
        token: Some([1; 16]),
        has_given_token: false,
        is_retry: false,
        repetition: None,
        attempt: None,
        ttl: None,
        lifetime: None,
        has_named_quorum: false,
        options,
        key_hash: 0,
        hash: 0,
        bytes: 100,
    };
    let mut case = Case {
        write,
        route: Route::default(),
        pass: Pass::First,
        keyspace: KeyspaceRules { can_combine_writes: true, ..KeyspaceRules::default() },
        alive: vec![true; 3],
        role: Role::Replica,
        is_overloaded: false,
        is_contended: false,
    };
    change(&mut case);
    let Case { write, route, pass, keyspace, alive, role, is_overloaded, is_contended } = case;
    let (set, has_other_members) = (&build_set(&alive), alive.len() > 1);
    let replicas = Replicas { set, role, is_overloaded, has_other_members, is_contended };
    plan_write(&write, (route, pass), keyspace, &replicas).map_err(|error| error.code)
}

const ISSUER: Result<WriteWay, ErrorCode> = Ok(WriteWay::Issuer { can_join_group: false });
const COORDINATOR: Result<WriteWay, ErrorCode> =
    Ok(WriteWay::Coordinator { is_for_first_replica: false });

fn to_round(way: Result<WriteWay, ErrorCode>) -> (Terms, Option<Sequel>) {
    let Ok(WriteWay::Round { terms, sequel }) = way else { panic!("no round: {way:?}") };
    (terms, sequel)
}

#[test]
fn plain_write_is_issued_here_unless_something_speaks_against_it() {
    assert_eq!(plan(|_| ()), ISSUER);
    assert_eq!(plan(|it| it.alive[2] = false), ISSUER);
    assert_eq!(plan(|it| it.alive = vec![true]), Ok(WriteWay::OnlyCopy { can_join_group: false }));
    assert_eq!(plan(|it| it.alive = vec![true, false, false]), COORDINATOR);
    assert_eq!(plan(|it| it.role = Role::Outsider), COORDINATOR);
    assert_eq!(plan(|it| it.role = Role::IncompleteReplica), COORDINATOR);
    assert_eq!(plan(|it| it.is_overloaded = true), COORDINATOR);
    assert_eq!(plan(|it| it.write.repetition = Some(Repetition::Retry)), COORDINATOR);
}

#[test]
fn large_or_contended_write_waits_once_and_then_goes_to_the_first_replica() {
    let backlog = |can_be_absorbed| Ok(WriteWay::Backlog { can_be_absorbed });
    let large = |change: fn(&mut Case)| {
        plan(|it| {
            it.write.bytes = MIN_ORDERED_BYTES;
            change(it);
        })
    };
    assert_eq!(plan(|it| it.is_contended = true), backlog(true));
    assert_eq!(plan(|it| (it.is_contended, it.write.rules.replace) = (true, false)), ISSUER);
    assert_eq!(large(|_| ()), backlog(true));
    assert_eq!(large(|it| it.keyspace.can_combine_writes = false), backlog(false));
    assert_eq!(large(|it| it.keyspace.needs_round = true), backlog(false));
    assert_eq!(large(|it| it.write.context = Some(CausalContext::default())), backlog(false));
    assert_eq!(large(|it| it.route.is_explained = true), ISSUER);
    assert_eq!(large(|it| it.pass = Pass::Admitted { is_first_replica: true }), ISSUER);
    assert_eq!(
        large(|it| it.pass = Pass::Admitted { is_first_replica: false }),
        Ok(WriteWay::Coordinator { is_for_first_replica: true })
    );
}

#[test]
fn blind_deletion_takes_a_round_while_a_majority_is_reachable_and_only_once() {
    let delete = |change: fn(&mut Case)| {
        plan(|it| {
            it.write.verb = Verb::Delete;
            change(it);
        })
    };
    assert_eq!(to_round(delete(|_| ())).1, Some(Sequel::PlainDeletion));
    assert_eq!(to_round(delete(|it| it.keyspace.needs_round = true)).1, None);
    assert_eq!(delete(|it| it.write.context = Some(CausalContext::default())), ISSUER);
    assert_eq!(delete(|it| it.write.options.quorum = QuorumSize::Count(1)), ISSUER);
    assert_eq!(delete(|it| it.route.order = Order::Abandoned), ISSUER);
    assert_eq!(delete(|it| it.alive = vec![true, false, false]), COORDINATOR);
    assert_eq!(
        delete(|it| (it.route.order, it.write.token) = (Order::AbandonedInDoubt, None)),
        Err(ErrorCode::Busy)
    );
}

#[test]
fn mutation_joins_a_group_unless_its_application_has_chosen_the_token() {
    let given = |change: fn(&mut Case)| {
        plan(|it| {
            (it.write.verb, it.write.has_given_token) = (Verb::Mutate, true);
            it.write.repetition = Some(Repetition::GivenToken);
            change(it);
        })
    };
    assert_eq!(
        plan(|it| it.write.verb = Verb::Mutate),
        Ok(WriteWay::Issuer { can_join_group: true })
    );
    assert_eq!(to_round(given(|_| ())).1, None);
    assert_eq!(
        to_round(given(|it| it.write.options.quorum = QuorumSize::All)).1,
        Some(Sequel::Spread)
    );
    assert_eq!(given(|it| it.write.options.quorum = QuorumSize::Count(1)), COORDINATOR);
    assert_eq!(given(|it| it.route.order = Order::Agreed), COORDINATOR);
}

#[test]
fn ordered_write_retains_what_it_replaces_and_its_quorum() {
    let ordered = |change: fn(&mut Case)| {
        plan(|it| {
            it.keyspace.needs_round = true;
            change(it);
        })
    };
    let (blind, _) = to_round(ordered(|_| ()));
    assert!(!blind.spares_unseen && blind.is_dated && blind.can_share);
    assert!(to_round(ordered(|it| it.write.rules.replace = false)).0.spares_unseen);
    let (all, _) = to_round(ordered(|it| it.write.options.quorum = QuorumSize::All));
    assert_eq!((all.min_acks, all.can_share), (3, false));
    assert_eq!(
        ordered(|it| (it.write.options.quorum, it.alive[2]) = (QuorumSize::All, false)),
        Err(ErrorCode::NotEnoughReplicas)
    );
}

#[test]
fn only_redis_clients_send_scripts() {
    use coronet_ring::consensus::{Condition, ConditionalWrite};
    let script = |protocol| {
        plan(|it| {
            it.write.value =
                ConditionalWrite::new(Condition::Always, Action::Script(&[])).encode().into();
            (it.write.verb, it.route.protocol) = (Verb::Conditional, protocol);
        })
    };
    assert_eq!(to_round(script(Protocol::Redis)).1, None);
    assert_eq!(script(Protocol::Http), Err(ErrorCode::InvalidArgument));
}

#[test]
fn read_asks_other_replicas_only_for_its_quorum() {
    let read = |quorum, order, role, alive: &[bool]| {
        let (mode, monotonic) = (QuorumMode::Sloppy, order == Order::Implied);
        let get = GetRequest { quorum, mode, monotonic, deadline: 1, hedge_at: 1, failover_at: 1 };
        plan_read(&get, order, &build_set(alive), role)
    };
    let (one, majority, all) = (QuorumSize::Count(1), QuorumSize::Quorum, &[true; 3]);
    assert_eq!(read(one, Order::Unordered, Role::Replica, all), ReadWay::OwnCopy);
    assert_eq!(read(one, Order::Unordered, Role::Replica, &[true, false]), ReadWay::Confirmation);
    assert_eq!(read(one, Order::Unordered, Role::IncompleteReplica, all), ReadWay::Coordinator);
    assert_eq!(read(majority, Order::Implied, Role::Replica, all), ReadWay::Confirmation);
    assert_eq!(read(majority, Order::Implied, Role::Replica, &[true]), ReadWay::OwnCopy);
    assert_eq!(read(majority, Order::Requested, Role::Replica, &[true]), ReadWay::Round);
}
