//! When coordinators reply, retry, hedge and leave hints: driven step by step.

mod first_round;
mod parts;
mod reads;
mod second_step;
mod split_listing;

use coronet_ring::causality::update::WriteKind;
use coronet_ring::coordinate::Effect;
use coronet_ring::coordinate::budget::{Budget, Budgets};
use coronet_ring::coordinate::get::{GetCoordinator, GetRequest};
use coronet_ring::coordinate::list::{ChunkResponse, ListCoordinator, ReplicaLookup};
use coronet_ring::coordinate::outcome::{ListPosition, RequestOutcome};
use coronet_ring::coordinate::put::{IssuerResponse, PutCoordinator};
use coronet_ring::quorum::{Peer, QuorumMode, QuorumSize, ReplicaSet};
use coronet_ring::rpc::listing::hash_object;
use coronet_ring::rpc::{AppliedWrite, Call, CoordinationError, PutRequest, ReplicaError, Reply};
use coronet_ring::{
    Actor, CausalContext, Dot, Expiry, Hlc, NodeId, Object, PartitionId, Sibling, Subpartition,
};

use crate::coordinate::world::{
    DEADLINE, build_get_request, build_list_request, build_put_request,
};

const BUSY: Reply = Reply::Refused(ReplicaError::Busy);

fn build_replica_set(replicas: u128, fallbacks: u128) -> ReplicaSet {
    let peer = |n: u128| Peer { node: NodeId(n), rack: n as u16, alive: true };
    ReplicaSet {
        replicas: (1..=replicas).map(peer).collect(),
        fallbacks: (replicas + 1..=replicas + fallbacks).map(peer).collect(),
        moving: Vec::new(),
    }
}

fn encode_object(counter: u64) -> Vec<u8> {
    encode_sized_object(counter, 1)
}

fn encode_sized_object(counter: u64, bytes: usize) -> Vec<u8> {
    let dot = Dot::new(Actor(1), counter);
    let context = CausalContext::new([dot].into_iter().collect());
    let sibling = Sibling {
        dot,
        hlc: Hlc(1),
        tombstone: false,
        repeated: false,
        typed: false,
        token: None,
        expiry: Expiry::NEVER,
        value: vec![counter as u8; bytes],
    };
    let mut bytes = Vec::new();
    Object { context, siblings: vec![sibling], ..Object::default() }.encode(&mut bytes).unwrap();
    bytes
}

fn build_applied(stored: bool) -> Reply {
    Reply::Applied {
        write: AppliedWrite::new(encode_object(1), None, &[1], Hlc(1), 1),
        is_stored: stored,
    }
}

/// Removes the effects; returns the nodes that requests were sent to, and the reply.
fn take_sent(effects: &mut Vec<Effect>) -> (Vec<u128>, Option<RequestOutcome>) {
    let mut sent = Vec::new();
    let mut reply = None;
    for effect in effects.drain(..) {
        match effect {
            Effect::Send { to, .. } => sent.push(to.0),
            Effect::Reply(outcome) => reply = Some(outcome),
            Effect::Repair { .. } | Effect::Hint { .. } | Effect::Done => {}
        }
    }
    (sent, reply)
}

fn build_budgets(tokens: u32) -> Budgets {
    Budgets { repair: Budget::new(0, tokens), hedge: Budget::new(0, tokens) }
}

/// Starts a write at time 0, and returns its first effects.
fn start_put(request: PutRequest, replicas: &ReplicaSet) -> (PutCoordinator, Vec<Effect>) {
    let mut effects = Vec::new();
    (PutCoordinator::start(request, replicas, 0, &mut effects), effects)
}

/// Starts a strict write on `replicas` replicas without a fallback.
fn start_strict_put(quorum: QuorumSize, replicas: u128) -> (PutCoordinator, Vec<Effect>) {
    start_put(build_put_request(b"v", quorum, QuorumMode::Strict), &build_replica_set(replicas, 0))
}

#[test]
fn write_that_its_coordinator_has_applied_only_needs_the_others() {
    let options = build_put_request(b"v", QuorumSize::Quorum, QuorumMode::Strict).options;
    let mut effects = Vec::new();
    let start = |replicas: &ReplicaSet, effects: &mut Vec<Effect>| {
        let issuer = IssuerResponse { from: NodeId(1), body: build_applied(false) };
        PutCoordinator::start_applied(options.clone(), issuer, replicas, 0, effects)
    };
    let mut put = start(&build_replica_set(3, 0), &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![2, 3], None));
    put.on_response(NodeId(1), Reply::Stored, 1, &mut effects);
    put.on_response(NodeId(3), Reply::Stored, 2, &mut effects);
    assert!(matches!(take_sent(&mut effects).1, Some(RequestOutcome::Written { .. })));
    // If the other replicas fail after the apply, the outcome is "in doubt", never "not applied".
    let mut cut_off = build_replica_set(3, 0);
    cut_off.replicas[1..].iter_mut().for_each(|peer| peer.alive = false);
    assert!(!PutCoordinator::can_succeed(&options, &cut_off));
    start(&cut_off, &mut effects);
    let hints = effects.iter().filter(|effect| matches!(effect, Effect::Hint { .. })).count();
    assert_eq!(hints, 2, "{effects:?}");
    let doubt = CoordinationError::InDoubt { acknowledgments: 0, required: 2 };
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(doubt)));
}

#[test]
fn put_that_awaits_all_replies_with_the_last_one_or_after_half_of_its_time() {
    for has_response in [true, false] {
        let (mut put, mut effects) = start_strict_put(QuorumSize::Count(2), 3);
        put.await_all_replicas(0);
        put.on_response(NodeId(1), build_applied(true), 1, &mut effects);
        put.on_response(NodeId(2), Reply::Stored, 2, &mut effects);
        assert_eq!((take_sent(&mut effects).1, put.next_tick()), (None, Some(DEADLINE / 2)));
        match has_response {
            true => put.on_response(NodeId(3), Reply::Stored, 3, &mut effects),
            false => put.tick(DEADLINE / 2, &mut effects),
        }
        let Some(RequestOutcome::Written { acks, .. }) = take_sent(&mut effects).1 else {
            panic!("no reply");
        };
        assert_eq!(acks.acknowledgments, 2 + u8::from(has_response));
    }
}

#[test]
fn put_replies_at_w_and_late_replicas_get_hints() {
    let (mut put, mut effects) = start_strict_put(QuorumSize::Count(2), 3);
    assert_eq!(take_sent(&mut effects), (vec![1], None), "one replica applies the write");
    put.on_response(NodeId(1), build_applied(false), 1, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![2, 3], None), "the others merge it at once");
    put.on_response(NodeId(2), Reply::Stored, 2, &mut effects);
    assert_eq!(take_sent(&mut effects).1, None);
    put.on_response(NodeId(2), Reply::Stored, 2, &mut effects);
    assert_eq!(take_sent(&mut effects).1, None, "a duplicate response counts once");
    put.on_response(NodeId(1), Reply::Stored, 3, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(
        matches!(reply, Some(RequestOutcome::Written { acks, .. }) if acks.acknowledgments == 2)
    );
    assert_eq!(put.next_tick(), Some(DEADLINE));
    put.tick(DEADLINE, &mut effects);
    let hint = Effect::Hint { target: NodeId(3), object: encode_object(1) };
    assert_eq!(effects, [hint, Effect::Done]);
    assert_eq!(put.next_tick(), None);
}

#[test]
fn put_is_in_doubt_at_its_deadline() {
    let (mut put, mut effects) = start_strict_put(QuorumSize::All, 3);
    put.on_response(NodeId(1), build_applied(true), 1, &mut effects);
    put.tick(DEADLINE, &mut effects);
    let doubt = CoordinationError::InDoubt { acknowledgments: 1, required: 3 };
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(doubt)));
}

/// The issuing replica may still apply the write, so "not applied" would be wrong.
#[test]
fn put_is_in_doubt_if_replicas_fail_while_the_apply_is_pending() {
    for token in [None, Some([7; 16])] {
        let mut request = build_put_request(b"v", QuorumSize::All, QuorumMode::Strict);
        request.write.token = token;
        let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
        put.on_failed(NodeId(2), 1, &mut effects);
        let doubt = CoordinationError::InDoubt { acknowledgments: 0, required: 3 };
        assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(doubt)));
        put.on_response(NodeId(1), build_applied(true), 2, &mut effects);
        assert!(!take_sent(&mut effects).0.is_empty(), "the other replicas still get the write");
    }
}

#[test]
fn apply_timeout_retries_only_a_write_with_a_token() {
    for token in [None, Some([1; 16])] {
        let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
        request.write.token = token;
        request.options.apply_timeout = 100;
        let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
        take_sent(&mut effects);
        put.tick(100, &mut effects);
        let (sent, reply) = take_sent(&mut effects);
        assert_eq!(sent, token.map(|_| vec![2]).unwrap_or_default());
        assert_eq!(reply, None);
        if token.is_some() {
            put.on_response(NodeId(2), build_applied(true), 101, &mut effects);
            assert_eq!(
                take_sent(&mut effects).0,
                [1, 3],
                "the slow replica merges like the others"
            );
            put.on_response(NodeId(1), build_applied(true), 102, &mut effects);
            assert_eq!(take_sent(&mut effects).1, None, "its own dot of the write does not count");
        }
        put.on_failed(NodeId(1), 103, &mut effects);
        let (_, reply) = take_sent(&mut effects);
        let doubt =
            RequestOutcome::Failed(CoordinationError::InDoubt { acknowledgments: 0, required: 2 });
        assert_eq!(reply, token.is_none().then_some(doubt));
    }
}

#[test]
fn refused_apply_moves_to_the_next_replica_until_too_few_are_left() {
    let (mut put, mut effects) = start_strict_put(QuorumSize::Count(2), 3);
    put.on_response(NodeId(1), BUSY, 1, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![1, 2], None));
    put.on_response(NodeId(2), BUSY, 1, &mut effects);
    let busy = CoordinationError::Refused(ReplicaError::Busy);
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(busy)), "not applied");
}

#[test]
fn busy_first_replica_gets_the_object_if_the_quorum_needs_it() {
    let mut replicas = build_replica_set(3, 0);
    replicas.replicas[2].alive = false;
    let request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Sloppy);
    let (mut put, mut effects) = start_put(request, &replicas);
    put.on_response(NodeId(1), BUSY, 1, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![1, 2], None));
    put.clone().on_response(NodeId(2), BUSY, 2, &mut effects);
    let refusal = RequestOutcome::Failed(CoordinationError::Refused(ReplicaError::Busy));
    assert_eq!(take_sent(&mut effects), (vec![], Some(refusal)), "both are busy");
    put.on_response(NodeId(2), build_applied(true), 2, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![1], None));
    put.on_response(NodeId(1), Reply::Stored, 3, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Written { .. })), "{reply:?}");
}

#[test]
fn busy_first_replica_gets_the_object_if_the_quorum_needs_its_rack() {
    let mut replicas = build_replica_set(3, 0);
    replicas.replicas[2].rack = replicas.replicas[1].rack;
    let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
    request.options.min_racks = 2;
    let (mut put, mut effects) = start_put(request, &replicas);
    put.on_response(NodeId(1), BUSY, 1, &mut effects);
    put.on_response(NodeId(2), build_applied(true), 2, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![1, 2, 1, 3], None));
}

#[test]
fn busy_replicas_get_the_object_again_while_the_quorum_needs_them() {
    let (mut put, mut effects) = start_strict_put(QuorumSize::Count(2), 3);
    put.on_response(NodeId(1), build_applied(true), 1, &mut effects);
    take_sent(&mut effects);
    put.on_response(NodeId(2), BUSY, 1, &mut effects);
    put.on_response(NodeId(3), BUSY, 1, &mut effects);
    assert!(effects.is_empty(), "{effects:?}");
    let retry_at = put.next_tick().unwrap();
    assert!(retry_at < DEADLINE);
    put.tick(retry_at, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![2, 3], None));
    put.on_response(NodeId(3), BUSY, retry_at, &mut effects);
    put.on_response(NodeId(2), Reply::Stored, retry_at, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Written { .. })), "{reply:?}");
    put.tick(put.next_tick().unwrap(), &mut effects);
    let hint = Effect::Hint { target: NodeId(3), object: encode_object(1) };
    assert_eq!(effects, [hint, Effect::Done], "the client has its reply, so a hint is enough");
}

#[test]
fn busy_replica_is_retried_with_doubling_backoff() {
    let (mut put, mut effects) = start_strict_put(QuorumSize::Count(2), 2);
    put.on_response(NodeId(1), build_applied(true), 0, &mut effects);
    let mut now = 0;
    for delay in [10_000, 20_000, 40_000] {
        put.on_response(NodeId(2), BUSY, now, &mut effects);
        now += delay;
        assert_eq!(put.next_tick(), Some(now));
        put.tick(now, &mut effects);
    }
}

#[test]
fn late_responses_are_awaited_for_two_seconds() {
    let mut budgets = build_budgets(5);
    let quorum = QuorumSize::Count(2);
    let mode = QuorumMode::Strict;
    let minute = 60_000_000;
    let mut request = build_put_request(b"v", quorum, mode);
    request.options.deadline = minute;
    let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
    put.on_response(NodeId(1), build_applied(true), 1, &mut effects);
    assert_eq!(put.next_tick(), Some(minute));
    put.on_response(NodeId(2), Reply::Stored, 5, &mut effects);
    assert_eq!(put.next_tick(), Some(2_000_005));
    effects.clear();
    put.tick(2_000_005, &mut effects);
    let hint = Effect::Hint { target: NodeId(3), object: encode_object(1) };
    assert_eq!(effects, [hint, Effect::Done]);

    let request = GetRequest { deadline: minute, ..build_get_request(quorum, mode) };
    let hedge_at = request.hedge_at;
    let mut get = GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
    get.tick(hedge_at, &mut budgets, &mut effects);
    for node in [2, 3] {
        let copy = Reply::Copy(Some(encode_object(1)));
        get.on_response(NodeId(node), copy, hedge_at, &mut budgets, &mut effects);
    }
    assert_eq!(get.next_tick(), Some(hedge_at + 2_000_000));
    get.tick(hedge_at + 2_000_000, &mut budgets, &mut effects);
    assert_eq!((effects.last(), get.next_tick()), (Some(&Effect::Done), None));
}

#[test]
fn fallback_replaces_a_replica_that_fails_during_a_write() {
    let request = build_put_request(b"v", QuorumSize::All, QuorumMode::Sloppy);
    let (mut put, mut effects) = start_put(request, &build_replica_set(3, 1));
    put.on_response(NodeId(1), build_applied(true), 1, &mut effects);
    take_sent(&mut effects);
    put.on_failed(NodeId(3), 1, &mut effects);
    let Some(Effect::Send { to: NodeId(4), request: Call::Merge { hint_for, .. } }) =
        effects.first()
    else {
        panic!("{effects:?}")
    };
    assert_eq!(*hint_for, Some(NodeId(3)));
    effects.clear();
    put.on_response(NodeId(2), Reply::Stored, 2, &mut effects);
    put.on_response(NodeId(4), Reply::Stored, 2, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Written { acks, .. }) if acks.sloppy));
}

#[test]
fn mutation_fails_over_as_a_retry_and_falls_back_from_delta_to_object() {
    let take_request = |effects: &mut Vec<Effect>| match effects.pop() {
        Some(Effect::Send { request, .. }) => request,
        other => panic!("{other:?}"),
    };
    let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
    request.write.kind = WriteKind::Mutation;
    request.write.token = Some([1; 16]);
    let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
    put.on_failed(NodeId(1), 1, &mut effects);
    let Call::Apply { write, .. } = take_request(&mut effects) else { panic!() };
    assert_eq!(write.kind, WriteKind::RetriedMutation);
    let mut applied = build_applied(true);
    if let Reply::Applied { write: AppliedWrite { delta, .. }, .. } = &mut applied {
        *delta = Some(vec![1]);
    }
    put.on_response(NodeId(2), applied, 2, &mut effects);
    assert!(matches!(take_request(&mut effects), Call::MergeDelta { .. }));
    put.on_response(NodeId(3), Reply::Refused(ReplicaError::MissingBase), 3, &mut effects);
    assert!(matches!(take_request(&mut effects), Call::Merge { .. }));
}

#[test]
fn mutation_waits_for_its_slow_replica_if_another_has_no_receipt() {
    let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
    request.write.kind = WriteKind::Mutation;
    request.write.token = Some([1; 16]);
    let now = request.options.apply_timeout;
    let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
    put.tick(now, &mut effects);
    put.on_response(NodeId(2), Reply::Refused(ReplicaError::TooOld), now, &mut effects);
    put.on_response(NodeId(1), build_applied(true), now, &mut effects);
    put.on_response(NodeId(2), Reply::Stored, now, &mut effects);
    assert!(matches!(take_sent(&mut effects).1, Some(RequestOutcome::Written { .. })));
}

#[test]
fn write_that_is_too_old_for_its_failover_has_the_outcome_of_its_slow_replica() {
    let too_old = || Reply::Refused(ReplicaError::TooOld);
    let finish = |slow: Option<Reply>| {
        let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Strict);
        request.write.token = Some([1; 16]);
        let now = request.options.apply_timeout;
        let (mut put, mut effects) = start_put(request, &build_replica_set(3, 0));
        put.tick(now, &mut effects);
        put.on_response(NodeId(2), too_old(), now, &mut effects);
        if let Some(response) = slow {
            put.on_response(NodeId(1), response, now, &mut effects);
            put.on_response(NodeId(2), Reply::Stored, now, &mut effects);
        } else {
            put.on_failed(NodeId(1), now, &mut effects);
            put.on_response(NodeId(2), too_old(), now, &mut effects);
        }
        take_sent(&mut effects).1.unwrap()
    };
    assert!(matches!(finish(Some(build_applied(true))), RequestOutcome::Written { .. }));
    let refused = CoordinationError::Refused(ReplicaError::TooOld);
    assert_eq!(finish(Some(too_old())), RequestOutcome::Failed(refused));
    assert!(matches!(finish(None), RequestOutcome::Failed(CoordinationError::InDoubt { .. })));
}
