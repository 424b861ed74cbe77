//! When reads are hedged, fail over and reply.

use super::*;
use coronet_ring::rpc::listing::{Chunk, PartitionKeys};

/// Starts a read at time 0 on the first of three replicas.
fn start_with_copy(
    request: GetRequest,
    own: Option<Vec<u8>>,
    budgets: &mut Budgets,
    effects: &mut Vec<Effect>,
) -> GetCoordinator {
    GetCoordinator::start_with_copy(request, &build_replica_set(3, 0), own, 0, budgets, effects)
}

#[test]
fn own_copy_counts_toward_r() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(5);
    let own = Some(encode_object(1));
    let other = hash_object(&encode_object(1));
    let request = build_get_request(QuorumSize::Quorum, QuorumMode::Strict);
    let mut get = start_with_copy(request, own.clone(), &mut budgets, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![2], None));
    get.on_response(NodeId(2), Reply::Digest(other), 1, &mut budgets, &mut effects);
    assert!(matches!(take_sent(&mut effects).1, Some(RequestOutcome::Read { .. })));
    // The copy alone is enough, and no other replica is left.
    let mut alone = build_replica_set(2, 0);
    alone.replicas[1].alive = false;
    let request = build_get_request(QuorumSize::Count(1), QuorumMode::Sloppy);
    GetCoordinator::start_with_copy(request, &alone, own, 0, &mut budgets, &mut effects);
    assert!(matches!(take_sent(&mut effects).1, Some(RequestOutcome::Read { .. })));
}

#[test]
fn slow_read_is_hedged_once_within_the_budget() {
    for tokens in [0, 5] {
        let mut effects = Vec::new();
        let mut budgets = build_budgets(tokens);
        let request = build_get_request(QuorumSize::Count(2), QuorumMode::Strict);
        let hedge_at = request.hedge_at;
        let mut get = GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
        assert_eq!(take_sent(&mut effects).0, [1, 2]);
        assert_eq!(get.next_tick(), Some(hedge_at));
        get.tick(hedge_at, &mut budgets, &mut effects);
        get.tick(hedge_at + 1, &mut budgets, &mut effects);
        let sent = take_sent(&mut effects).0;
        assert_eq!(sent, if tokens > 0 { vec![3] } else { vec![] });
        get.on_response(NodeId(2), Reply::Copy(None), 3, &mut budgets, &mut effects);
        let copy = Reply::Copy(Some(encode_object(1)));
        get.on_response(NodeId(3), copy, 3, &mut budgets, &mut effects);
        let (_, reply) = take_sent(&mut effects);
        let hedged = matches!(reply, Some(RequestOutcome::Read { acks, .. }) if acks.hedged);
        assert_eq!(hedged, tokens > 0);
    }
}

#[test]
fn hedge_and_failover_fetch_no_second_long_copy() {
    for (tokens, value_bytes, is_whole) in
        [(5, 1000, true), (0, 1000, true), (5, 64 << 10, false), (0, 64 << 10, false)]
    {
        let (mut effects, mut budgets) = (Vec::new(), build_budgets(tokens));
        let mut object = Object::decode(&encode_object(1)).unwrap();
        object.siblings[0].value = vec![1; value_bytes];
        let mut own = Vec::new();
        object.encode(&mut own).unwrap();
        let request = build_get_request(QuorumSize::Quorum, QuorumMode::Strict);
        let at = request.failover_at;
        let mut get = start_with_copy(request, Some(own), &mut budgets, &mut effects);
        effects.clear();
        get.tick(at, &mut budgets, &mut effects);
        let request = Call::Read { max_inline_bytes: if is_whole { u32::MAX } else { 512 } };
        assert_eq!(effects, [Effect::Send { to: NodeId(3), request }]);
    }
}

/// A fallback that serves its copy stops the collection of tombstones for six cycles.
#[test]
fn slow_read_is_never_sent_to_a_fallback() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(5);
    let request = build_get_request(QuorumSize::Quorum, QuorumMode::Sloppy);
    let ticks = [request.hedge_at, request.failover_at];
    let mut get = GetCoordinator::start(request, &build_replica_set(2, 1), &[], &mut effects);
    ticks.into_iter().for_each(|now| get.tick(now, &mut budgets, &mut effects));
    assert_eq!(take_sent(&mut effects).0, [1, 2]);
    get.on_failed(NodeId(2), ticks[1], &mut budgets, &mut effects);
    assert_eq!(take_sent(&mut effects).0, [3], "it takes the place of a replica that has failed");
}

/// One stuck replica out of three must not fail reads, even when the hedge budget is empty.
#[test]
fn read_of_a_stuck_replica_goes_to_the_others_without_budget() {
    for r in [1, 2] {
        let mut effects = Vec::new();
        let mut budgets = build_budgets(0);
        let request = build_get_request(QuorumSize::Count(r), QuorumMode::Strict);
        let failover_at = request.failover_at;
        let mut get = GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
        take_sent(&mut effects);
        get.tick(failover_at - 1, &mut budgets, &mut effects);
        assert!(effects.is_empty(), "{effects:?}");
        assert_eq!(get.next_tick(), Some(failover_at));
        get.tick(failover_at, &mut budgets, &mut effects);
        let whole = Call::Read { max_inline_bytes: u32::MAX };
        let send = |to| Effect::Send { to: NodeId(to), request: whole.clone() };
        assert_eq!(effects, (u128::from(r) + 1..=3).map(send).collect::<Vec<_>>());
        effects.clear();
        assert_eq!(get.next_tick(), Some(DEADLINE));
        for node in [2, 3] {
            let copy = Reply::Copy(Some(encode_object(1)));
            get.on_response(NodeId(node), copy, failover_at, &mut budgets, &mut effects);
        }
        let (_, reply) = take_sent(&mut effects);
        assert!(matches!(reply, Some(RequestOutcome::Read { object: Some(_), .. })), "{reply:?}");
    }
}

struct OnePartition;

impl ReplicaLookup for OnePartition {
    fn partitions(&self) -> u32 {
        1
    }

    fn splits(&self) -> u8 {
        0
    }

    fn replicas(&self, _: Subpartition) -> ReplicaSet {
        build_replica_set(3, 0)
    }
}

#[test]
fn listing_of_a_stuck_replica_continues_with_the_others() {
    let mut effects = Vec::new();
    let request = build_list_request(b"", ListPosition::default(), 10, QuorumSize::Count(2));
    let mut list = ListCoordinator::start(request, &OnePartition, 0, &mut effects);
    assert_eq!(take_sent(&mut effects).0, [1, 2]);
    let failover_at = list.next_tick().unwrap();
    assert!(failover_at < DEADLINE);
    list.tick(failover_at, &mut effects);
    assert_eq!(take_sent(&mut effects).0, [3]);
    assert_eq!(list.next_tick(), Some(DEADLINE));
    for node in [1, 3] {
        let keys = Reply::Keys(Chunk {
            requested: PartitionKeys { entries: Vec::new(), is_complete: true },
            ahead: Vec::new(),
        });
        let chunk = ChunkResponse { from: NodeId(node), partition: PartitionId(0), body: keys };
        list.on_response(chunk, failover_at, &OnePartition, &mut effects);
    }
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Page(_))), "{reply:?}");
}

#[test]
fn read_that_all_replicas_refuse_as_busy_is_busy() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(0);
    let request = build_get_request(QuorumSize::Count(1), QuorumMode::Strict);
    let mut get = GetCoordinator::start(request, &build_replica_set(2, 0), &[], &mut effects);
    for node in [1, 2] {
        get.on_response(NodeId(node), BUSY, 1, &mut budgets, &mut effects);
    }
    let busy = CoordinationError::Refused(ReplicaError::Busy);
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(busy)));
}

#[test]
fn monotonic_read_whose_write_back_is_refused_twice_as_busy_is_busy() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(0);
    let request = build_get_request(QuorumSize::Count(1), QuorumMode::Strict);
    let request = GetRequest { monotonic: true, ..request };
    let mut get = GetCoordinator::start(request, &build_replica_set(2, 0), &[], &mut effects);
    let copy = Reply::Copy(Some(encode_object(1)));
    get.on_response(NodeId(1), copy, 1, &mut budgets, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![1, 2], None));
    get.on_response(NodeId(2), BUSY, 2, &mut budgets, &mut effects);
    assert_eq!(take_sent(&mut effects), (vec![], None));
    let now = 10_002;
    get.tick(now, &mut budgets, &mut effects);
    assert!(matches!(effects[0], Effect::Send { request: Call::Merge { .. }, .. }));
    get.clone().on_response(NodeId(2), Reply::Stored, now, &mut budgets, &mut effects);
    assert!(!matches!(take_sent(&mut effects).1, None | Some(RequestOutcome::Failed(_))));
    get.on_response(NodeId(2), BUSY, now, &mut budgets, &mut effects);
    let busy = CoordinationError::Refused(ReplicaError::Busy);
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(busy)));
}

#[test]
fn stale_copy_that_arrives_after_the_reply_is_repaired() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(5);
    let request = build_get_request(QuorumSize::Count(2), QuorumMode::Strict);
    let hedge_at = request.hedge_at;
    let mut get = GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
    get.tick(hedge_at, &mut budgets, &mut effects);
    get.on_response(NodeId(2), Reply::Copy(Some(encode_object(2))), 3, &mut budgets, &mut effects);
    get.on_response(NodeId(3), Reply::Copy(Some(encode_object(2))), 3, &mut budgets, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Read { acks, .. }) if !acks.repaired));
    get.on_response(NodeId(1), Reply::Copy(None), 4, &mut budgets, &mut effects);
    let repair = Effect::Repair { to: NodeId(1), object: encode_object(2) };
    assert_eq!(effects, [repair, Effect::Done]);
}

#[test]
fn large_values_are_repaired_at_20_mb_per_second() {
    for (bytes, expected) in [(1 << 20, [true; 3]), (8_000_000, [true, false, true])] {
        let mut budgets = Budgets { repair: Budget::new(2000, 200), ..build_budgets(0) };
        let are_repaired = [0, 390_000, 410_000].map(|now| {
            let mut effects = Vec::new();
            let request = build_get_request(QuorumSize::Count(2), QuorumMode::Strict);
            let mut get =
                GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
            for (node, copy) in [(1, Some(encode_sized_object(1, bytes))), (2, None)] {
                get.on_response(NodeId(node), Reply::Copy(copy), now, &mut budgets, &mut effects);
            }
            effects.iter().any(|effect| matches!(effect, Effect::Repair { .. }))
        });
        assert_eq!(are_repaired, expected);
    }
}

#[test]
fn empty_fallback_does_not_count_while_a_replica_can_respond() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(5);
    let mut replicas = build_replica_set(3, 1);
    replicas.replicas[0].alive = false;
    let request = build_get_request(QuorumSize::Count(1), QuorumMode::Sloppy);
    let mut get = GetCoordinator::start(request, &replicas, &[], &mut effects);
    assert_eq!(take_sent(&mut effects).0, [2, 4], "also the fallback of the unreachable replica");
    get.on_response(NodeId(4), Reply::Copy(None), 1, &mut budgets, &mut effects);
    assert_eq!(take_sent(&mut effects).1, None);
    get.on_response(NodeId(2), Reply::Copy(Some(encode_object(1))), 2, &mut budgets, &mut effects);
    let (_, reply) = take_sent(&mut effects);
    assert!(matches!(reply, Some(RequestOutcome::Read { object: Some(_), .. })));
}

#[test]
fn read_fails_at_its_deadline_with_the_number_of_responses() {
    let mut effects = Vec::new();
    let mut budgets = build_budgets(0);
    let request = build_get_request(QuorumSize::Count(2), QuorumMode::Strict);
    let mut get = GetCoordinator::start(request, &build_replica_set(3, 0), &[], &mut effects);
    get.on_response(NodeId(1), Reply::Copy(None), 1, &mut budgets, &mut effects);
    get.tick(DEADLINE, &mut budgets, &mut effects);
    let few = CoordinationError::TooFewResponses { responses: 1, required: 2 };
    assert_eq!(take_sent(&mut effects).1, Some(RequestOutcome::Failed(few)));
}
