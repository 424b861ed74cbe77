//! The second step of a blind write beside busy replicas.

use coronet_ring::causality::second_step::FirstStep;
use coronet_ring::causality::update::{Change, apply};
use coronet_ring::rpc::{AppliedWrite, Note, Reply, WriteResult};

use super::*;

const APPLY_TIMEOUT: u64 = DEADLINE / 4;

fn build_step(is_second_step: bool) -> Reply {
    build_step_with(Some(&[1; 16]), is_second_step)
}

fn build_step_with(token: Option<&[u8; 16]>, is_second_step: bool) -> Reply {
    let change = Change { value: Some(b"v"), token, ..Change::default().with_replace(true) };
    let mut object = Vec::new();
    let applied = apply(None, &change, Dot::new(Actor(1), 0), Hlc(1), &mut object).unwrap();
    let first_step = FirstStep::describe(&change, &applied).unwrap();
    let build_note = if is_second_step { Note::after_second_step } else { Note::after_first_step };
    let note = Some(build_note(first_step).into());
    let result = WriteResult::Context(vec![1]);
    let write = AppliedWrite { object, delta: None, note, result, hlc: Hlc(1), siblings: 1 };
    Reply::Applied { write, is_stored: true }
}

/// Node 1 has got the second step. Node 3 has not answered the first.
fn start_second_step(effects: &mut Vec<Effect>) -> PutCoordinator {
    start_with_report(1, effects)
}

/// There are two fallbacks.
fn start_with_report(bytes: usize, effects: &mut Vec<Effect>) -> PutCoordinator {
    let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Sloppy);
    request.options.apply_timeout = APPLY_TIMEOUT;
    let mut put = PutCoordinator::start(request, &build_replica_set(3, 2), 0, effects);
    put.on_response(NodeId(1), build_step(false), 1, effects);
    put.on_response(NodeId(2), Reply::Report(encode_sized_object(7, bytes)), 1, effects);
    put.on_response(NodeId(2), Reply::Stored, 1, effects);
    assert_eq!(take_sent(effects), (vec![1, 2, 3, 1], None));
    put
}

fn refuse_on_all_replicas(put: &mut PutCoordinator, now: u64, effects: &mut Vec<Effect>) {
    for (node, next) in [(1, vec![2]), (2, vec![3]), (3, vec![])] {
        put.on_response(NodeId(node), BUSY, now, effects);
        assert_eq!(take_sent(effects), (next, None));
    }
}

#[test]
fn second_step_that_all_replicas_refuse_as_busy_succeeds_later() {
    let effects = &mut Vec::new();
    let mut put = start_second_step(effects);
    put.on_response(NodeId(3), BUSY, 2, effects);
    refuse_on_all_replicas(&mut put, 2, effects);
    let now = put.next_tick().unwrap();
    put.tick(now, effects);
    assert_eq!(take_sent(effects), (vec![1], None));
    put.on_response(NodeId(1), build_step(true), now, effects);
    assert_eq!(take_sent(effects), (vec![2, 3], None));
    put.on_response(NodeId(3), Reply::Stored, now, effects);
    assert!(matches!(take_sent(effects).1, Some(RequestOutcome::Written { .. })));
}

#[test]
fn second_step_that_is_refused_until_its_deadline_is_in_doubt_and_leaves_hints() {
    let effects = &mut Vec::new();
    let mut put = start_second_step(effects);
    put.on_response(NodeId(3), Reply::Stored, 2, effects);
    let mut now = 2;
    while now < DEADLINE {
        take_sent(effects);
        refuse_on_all_replicas(&mut put, now, effects);
        now = put.next_tick().unwrap();
        put.tick(now, effects);
    }
    assert_eq!(effects.iter().filter(|it| matches!(it, Effect::Hint { .. })).count(), 3);
    let reply = take_sent(effects).1;
    assert!(matches!(reply, Some(RequestOutcome::Failed(CoordinationError::InDoubt { .. }))));
}

fn tick(put: &mut PutCoordinator, effects: &mut Vec<Effect>) -> (u64, Vec<u128>) {
    let now = put.next_tick().unwrap();
    put.tick(now, effects);
    (now, take_sent(effects).0)
}

#[test]
fn second_step_avoids_a_replica_that_owes_a_response_and_pauses_for_all_its_bytes() {
    let effects = &mut Vec::new();
    let mut put = start_with_report(400_000, effects);
    put.on_response(NodeId(1), BUSY, 2, effects);
    put.on_response(NodeId(2), BUSY, 2, effects);
    assert_eq!(take_sent(effects), (vec![2], None));
    let (now, sent) = tick(&mut put, effects);
    assert_eq!((now / 1000, sent), (20, vec![1]));
}

#[test]
fn second_step_returns_to_busy_replicas_while_another_hangs() {
    let effects = &mut Vec::new();
    let mut put = start_second_step(effects);
    put.on_response(NodeId(3), Reply::Stored, 2, effects);
    [1, 2].into_iter().for_each(|node| put.on_response(NodeId(node), BUSY, 2, effects));
    assert_eq!(take_sent(effects), (vec![2, 3], None));
    assert_eq!(tick(&mut put, effects).1, []);
    for _ in 0..2 {
        let (now, sent) = tick(&mut put, effects);
        assert_eq!(sent, [1]);
        [1, 2].into_iter().for_each(|node| put.on_response(NodeId(node), BUSY, now, effects));
        assert_eq!(take_sent(effects), (vec![2], None));
    }
}

#[test]
fn second_step_goes_to_a_fallback_once_all_busy_replicas_have_failed() {
    let effects = &mut Vec::new();
    let mut put = start_second_step(effects);
    put.on_response(NodeId(3), Reply::Stored, 2, effects);
    refuse_on_all_replicas(&mut put, 2, effects);
    (1..=3).for_each(|node| put.on_failed(NodeId(node), 3, effects));
    assert_eq!(take_sent(effects), (vec![4], None));
}

#[test]
fn second_step_without_a_token_passes_only_a_node_that_has_surely_refused_it() {
    for refusal in [BUSY, Reply::Refused(coronet_ring::rpc::ReplicaError::DiskFull)] {
        let effects = &mut Vec::new();
        let mut request = build_put_request(b"v", QuorumSize::Count(2), QuorumMode::Sloppy);
        request.write.token = None;
        let mut put = PutCoordinator::start(request, &build_replica_set(3, 2), 0, effects);
        put.on_response(NodeId(1), build_step_with(None, false), 1, effects);
        put.on_response(NodeId(2), Reply::Report(encode_sized_object(7, 1)), 1, effects);
        put.on_response(NodeId(2), Reply::Stored, 1, effects);
        assert_eq!(take_sent(effects), (vec![1, 2, 3, 1], None));
        for (node, next) in [(1, 2), (2, 3)] {
            put.on_response(
                NodeId(node),
                Reply::Refused(coronet_ring::rpc::ReplicaError::DiskFull),
                2,
                effects,
            );
            assert_eq!(take_sent(effects), (vec![next], None));
        }
        // Node 3 has not answered the first step.
        put.on_response(NodeId(3), refusal, 2, effects);
        let (sent, reply) = take_sent(effects);
        assert!(sent.is_empty(), "{sent:?}");
        assert!(matches!(reply, Some(RequestOutcome::Failed(CoordinationError::InDoubt { .. }))));
    }
}
